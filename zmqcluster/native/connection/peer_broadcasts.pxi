# Broadcasts between nodes: their counts by scope, how the publisher writes them, and how a peer reads them.

# === totals
#
# What the ledger of losses needs to know of each broadcast, by scope: how many there were, and when the latest was.
#
# To Python these are dicts. Consecutive broadcasts in one scope change only a C field, because a dict would take a
# lookup and a new number for each.

cdef class ByScope:
    cdef dict numbers
    cdef str latest_scope               # its number is in a field of the subclass; None if all are saved

    def __cinit__(self):
        self.numbers = {}

    cdef int save_latest(self) except -1:
        raise NotImplementedError

    cdef inline int select(self, str scope) except -1:
        if scope is not self.latest_scope:
            self.saved()
            self.latest_scope = scope
        return 0

    cdef dict saved(self):
        if self.latest_scope is not None:
            self.save_latest()
            self.latest_scope = None
        return self.numbers

    def get(self, scope, default):
        return self.saved().get(scope, default)

    def setdefault(self, scope, number):
        return self.saved().setdefault(scope, number)

    def copy(self):
        return self.saved().copy()

    def __setitem__(self, scope, number):
        self.saved()[scope] = number

    def __contains__(self, scope):
        return scope in self.saved()

    def __iter__(self):
        return iter(self.copy())

    def __len__(self):
        return len(self.saved())


@cython.final
cdef class Totals(ByScope):
    """Counts, which a backlog also keeps by publisher. One that is read begins at 0, as in a ``defaultdict``."""
    cdef uint64_t unsaved_count

    cdef inline int add_one(self, str scope) except -1:
        self.select(scope)
        self.unsaved_count += 1
        return 0

    cdef int save_latest(self) except -1:
        self.numbers[self.latest_scope] = self.numbers.get(self.latest_scope, 0) + self.unsaved_count
        self.unsaved_count = 0
        return 0

    def __getitem__(self, scope):
        return self.setdefault(scope, 0)


@cython.final
cdef class LatestTimes(ByScope):
    cdef double unsaved_s

    cdef inline int note(self, str scope, double time_s) except -1:
        self.select(scope)
        self.unsaved_s = time_s
        return 0

    cdef int save_latest(self) except -1:
        self.numbers[self.latest_scope] = self.unsaved_s
        return 0


# === sending
#
# The work that each broadcast between nodes needs: encoding it once for all connections, and counting it.
#
#    Routes.broadcast ──> publish ──> BroadcastLink ══ connection ══> receive_broadcast
#
#    BROADCAST | uptime | stamp | head | payload
#
#    uptime    only of a first broadcast: see runtime/broadcasts/publishing.py
#    stamp     0xc1, u64 number, u64 nanoseconds of the wall clock. Only of a Bus's message
#    head      (scope, key, skipped pid or None), with the address of a subscription as a fourth field; or a notice.
#              That of a protected message has an address or None, and then True: see bus/admission.pxi.
#              With False instead, the publisher does not wait for a subscription that is full
#    payload   the value, after its headers if it has any: see bus/deliveries.pxi
#
# The classes here hold the state that this needs. Their subclasses in runtime/broadcasts decide all that is rare: full
# links, losses and sessions.

cdef enum:
    OVERHEAD_BYTES = 64                 # an envelope is at most this much longer than its content
    SPARE_BYTES_MAX = 1024 * 1024
    STAMP = 0xc1                        # the only byte with which no value begins
    STAMP_BYTES = 17


cdef struct Content:                    # of an envelope. The caller keeps all of it alive
    char stamp[STAMP_BYTES]
    size_t stamp_bytes
    const char* head                    # it may include the payload
    size_t head_bytes
    const char* payload                 # a short one
    size_t payload_bytes
    PyObject* long_payload              # or NULL


cdef class BroadcastLink:
    """The broadcasts to one node: see runtime/broadcasts/link.py."""
    cdef public PeerConnection connection
    cdef public uint64_t last_count     # the connection's ``sent_count`` after the latest broadcast
    cdef public uint64_t safe_bytes     # while no more than this waits, the link is full for nobody
    cdef public Totals totals           # the broadcasts that were meant for the node
    cdef public dict gaps               # by publisher, the dropped broadcasts that are not reported yet
    cdef public Conflation conflation
    cdef public bint gives_credit       # the node tells a waiting publisher of its subscriptions, and of their room

    def send(self, bytes head not None, Delivery message not None, uint64_t sender, bytes before not None=b""):
        """Send a broadcast, whether or not the link is full. The caller counts it."""
        cdef Content content = content_of(head, message)
        if before:                      # it precedes the stamp
            head = before + content.stamp[:content.stamp_bytes] + head
            content = content_of(head, message)
            content.stamp_bytes = 0
        send_to_link(self, sender, &content)

    def send_unless_full(self, str scope not None, key, bytes head not None, Delivery message not None,
                         uint64_t sender):
        """Send what is counted in ``totals``, and return True; or drop it as one of ``key``, if the link is full."""
        return send_unless_full(self, scope, key, head, message, sender)

    def send_all(self, list broadcasts not None):
        """Send what ``conflation`` has released."""
        for broadcast in broadcasts:
            send_held(self, <Held?>broadcast)


cdef class Publisher:
    """The broadcasts of this node: see runtime/broadcasts/publishing.py. It becomes the scheduler's ``publisher``."""
    cdef Scheduler scheduler
    cdef Buffer spare                   # kept for the next broadcast
    cdef public int64_t links_version   # changes when the links of all routes become stale
    cdef public LatestTimes latest_s    # of the latest broadcast to the whole cluster
    cdef readonly LatestTimes promised_s    # the same, without those that are best effort
    cdef readonly Histories histories
    cdef public bint has_visible_peer
    cdef public double published_s
    cdef public double heard_here_s     # when a broadcast last had a receiver on this node
    cdef readonly bint has_paced            # it has sent a message whose publisher can wait: see bus/admission.pxi
    cdef public bint has_published_alone    # a broadcast has reached nobody, and no node has connected since
    cdef public bint is_reviewing       # broadcasts wait, so the pace of the links is reviewed
    cdef readonly dict refused          # the callbacks of the publishers that got LinkBusy, and will try again

    def __init__(self, Scheduler scheduler not None, Histories histories not None):
        self.scheduler = scheduler
        self.histories = histories
        self.latest_s = LatestTimes()
        self.promised_s = LatestTimes()
        self.refused = {}
        self.published_s = self.heard_here_s = float("-inf")
        scheduler.publisher = self

    def __dealloc__(self):
        free(self.spare.bytes)

    def now_s(self):
        """The clock of ``published_s``."""
        return clock_s(self.scheduler)

    cpdef wake_refused(self):
        """A link may have room."""
        if self.refused:
            retries, self.refused = self.refused, {}
            for retry in retries:
                self.scheduler.loop.call_soon(retry, context=PyContext_Copy(self.scheduler.context))

    def keep(self, str scope, key, bytes content, Py_ssize_t head_bytes, only_to):
        """Keep a first broadcast of the running code."""
        self.histories.keep_first(scope, self.published_s, running_id(), key, content, head_bytes, only_to)

    def publish_to(self, str node not None, str scope not None, Route route not None, message):
        """Send a broadcast that is meant for one node. Raises as ``Routes.broadcast``."""
        send_on_route(self, scope, route, message, None, False, node)


cdef int publish(Publisher publisher, Routes routes, Route route, object message, object skipped,
                 bint is_heard_here) except -1:
    """Send a broadcast that is meant for the whole cluster to the other nodes."""
    cdef Py_ssize_t size_bytes = send_on_route(publisher, routes.scope, route, message, skipped, is_heard_here, None)
    if size_bytes == 0 and type(message) is Delivery:
        size_bytes = (<Delivery>message).size_bytes
    if routes.history is not None:
        routes.history.unnumbered_s = publisher.published_s
    return note_published(publisher, routes, route, size_bytes, is_heard_here)


cdef int note_published(Publisher publisher, Routes routes, Route route, size_t size_bytes,
                        bint is_heard_here) except -1:
    count_published(routes, route, size_bytes, publisher.published_s)
    route.published_s = publisher.published_s
    publisher.latest_s.note(routes.scope, publisher.published_s)
    if route.is_best_effort:
        return 0
    route.promised_s = publisher.published_s
    publisher.promised_s.note(routes.scope, publisher.published_s)
    if not is_heard_here and not publisher.has_visible_peer:
        publisher.has_published_alone = True
    return 0


cdef Py_ssize_t send_on_route(Publisher publisher, str scope, Route route, object message, object skipped,
                              bint is_heard_here, object only_to) except -1:
    """Encode a broadcast if anything needs that, send it to the links of its route, and keep it if it is early.

    Returns the size of the payload, or 0 if it was not encoded.
    """
    cdef bint is_kept = keeps_first(publisher.histories, scope)
    publisher.published_s = clock_s(publisher.scheduler)
    if not route.must_encode and not route.links and not is_kept:
        return 0
    cdef Py_ssize_t head_bytes
    cdef LongPayload payload = None
    cdef Content parts
    cdef Buffer content = publisher.spare
    publisher.spare = Buffer(bytes=NULL, used=0, room=0)    # encoding may run code of the program that broadcasts
    try:
        if route.must_encode:
            head_bytes = encode_broadcast(&content, scope, route, message, skipped)
        else:
            try:
                head_bytes = encode_broadcast(&content, scope, route, message, skipped)
            except Exception as error:
                publisher.on_unencodable(scope, route, error, only_to)
                return 0
        if content.used - head_bytes > LONG_ENVELOPE_BYTES:
            payload = split_payload(&content, head_bytes)
        if route.links:
            parts = plain_content(content.bytes, content.used, payload)
            send_to_links(publisher, route.links, scope, route.key, &parts, is_heard_here, False)
        if is_kept and payload is not None and payload.size_bytes > publisher.histories.scope_bytes_max:
            publisher.histories.last_number += 1        # as ``keep`` would, after a copy
            end_completeness(publisher.histories.of(scope))
        elif is_kept:
            publisher.keep(scope, route.key, joined(&content, payload), head_bytes, only_to)
        if payload is not None:
            return payload.size_bytes
        return content.used - head_bytes
    finally:
        keep_spare(publisher, content)


cdef Py_ssize_t encode_broadcast(Buffer* content, str scope, Route route, object message, object skipped) except -1:
    """Write the head and the payload, which a Delivery has already. Return the length of the head."""
    cdef bytes payload
    encode_head(content, scope, route, skipped)
    mark_if_of_worker(content, 0)
    cdef Py_ssize_t head_bytes = content.used
    if type(message) is not Delivery:
        encode_value(content, message, 0)
    else:
        payload = <bytes?>(<Delivery>message).payload
        memcpy(reserve(content, len(payload)), <const char*>payload, len(payload))
        content.used += len(payload)
    if content.used + OVERHEAD_BYTES > MESSAGE_BYTES_MAX:
        raise FrameTooLarge(content.used + OVERHEAD_BYTES, MESSAGE_BYTES_MAX)
    return head_bytes


cdef LongPayload split_payload(Buffer* content, size_t head_bytes):
    """Return the payload of a long broadcast, and leave only its head in ``content``."""
    cdef LongPayload whole = adopt_memory(content.bytes, content.used)
    content[0] = Buffer(bytes=NULL, used=0, room=0)
    memcpy(reserve(content, head_bytes), whole.at, head_bytes)
    content.used = head_bytes
    return whole.rest_from(whole.at + head_bytes)


cdef bytes joined(Buffer* content, LongPayload payload):
    if payload is None:
        return content.bytes[:content.used]
    return b"".join((content.bytes[:content.used], payload))


cdef inline int encode_head(Buffer* content, str scope, Route route, object skipped) except -1:
    if skipped is not None or type(route.key) is not str:
        return encode_value(content, (scope, route.key, skipped), 0)
    cdef bytes head = head_of(scope, route)
    memcpy(reserve(content, len(head)), <const char*>head, len(head))
    content.used += len(head)
    return 0


cdef inline bytes head_of(str scope, Route route):
    if route.head is None:
        route.head = encode((scope, route.key, None))
    return route.head


@cython.final
cdef class HeadCache:
    """The heads of one route by their address. ``suffix`` has the fields that follow the address."""
    cdef tuple suffix
    cdef dict heads
    cdef object last_address
    cdef bytes last_head

    def __cinit__(self, tuple suffix):
        self.suffix = suffix
        self.heads = {}

    cdef inline bytes get(self, str scope, Route route, object address):
        if self.last_head is None or address is not self.last_address:
            head = self.heads.get(address)
            if head is None:
                head = self.heads[address] = encode((scope, topic_of(route), None, address) + self.suffix)
            self.last_address = address
            self.last_head = <bytes>head
        return self.last_head


cdef inline bytes addressed_head(str scope, Route route, object address):
    if route.addressed_heads is None:
        route.addressed_heads = HeadCache(())
    return route.addressed_heads.get(scope, route, address)


cdef inline bytes protected_head(str scope, Route route, object address):
    if route.protected_heads is None:
        route.protected_heads = HeadCache((True,))
    return route.protected_heads.get(scope, route, address)


cdef inline HeadCache unpaced_heads_of(Route route):
    if route.unpaced_heads is None:
        route.unpaced_heads = HeadCache((False,))
    return route.unpaced_heads


cdef inline Content plain_content(const char* head, size_t head_bytes, LongPayload payload) noexcept:
    cdef Content content
    content.stamp_bytes = content.payload_bytes = 0
    content.head = content.payload = head
    content.head_bytes = head_bytes
    content.long_payload = NULL if payload is None else <PyObject*>payload
    return content


cdef inline Content content_of(bytes head, Delivery message) noexcept:
    cdef Content content = plain_content(PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head), None)
    if type(message.payload) is bytes:
        content.payload = PyBytes_AS_STRING(message.payload)
        content.payload_bytes = message.size_bytes
    else:
        content.long_payload = <PyObject*>message.payload
    if message.number:
        write_stamp(content.stamp, message)
        content.stamp_bytes = STAMP_BYTES
    return content


cdef inline void write_stamp(char* at, Delivery message) noexcept:
    at[0] = <char>STAMP
    store64(at + 1, message.number)
    store64(at + 9, message.time_ns)


cdef int send_to_links(Publisher publisher, tuple links, str scope, object key, Content* content,
                       bint is_heard_here, bint can_wait) except -1:
    """Send to all ``links``, or raise LinkBusy and send to none."""
    cdef BroadcastLink link
    cdef uint64_t sender = running_id()
    if content.long_payload != NULL:
        (<LongPayload>content.long_payload).check_process()
    if is_heard_here:
        publisher.heard_here_s = publisher.published_s
    full = None
    if publisher.is_reviewing and may_have_full_link(links):
        full = publisher.full_links(links, is_heard_here, scope, key if can_wait else None)
    for each in links:
        link = <BroadcastLink>each
        link.totals.add_one(scope)
        if full is not None and link in full and link.drops(sender, scope, key):
            publisher.scheduler.call_hook("on_overload", ("broadcast_dropped", link.connection.node, 1))
            link.last_count = link.connection.sent_count
        elif send_to_link(link, sender, content):
            pause_if_ahead(link.connection, sender)
            if not publisher.is_reviewing:
                publisher.review_soon()
    return 0


cdef bint send_unless_full(BroadcastLink link, str scope, object key, bytes head, Delivery message,
                           uint64_t sender) except -1:
    if has_lane(link, head, message):
        write_in_lane(link, head, message)
        return True
    cdef Publisher publisher = link.connection.scheduler.publisher
    cdef Content content = content_of(head, message)
    cdef bint is_dropped = may_be_full(link) and link.may_drop() and link.drops(sender, scope, key)
    if not is_dropped:
        send_to_link(link, sender, &content)
    if not publisher.is_reviewing and (link.connection.broadcast_bytes or link.gaps):
        publisher.review_soon()
    return not is_dropped


cdef int send_protected(BroadcastLink link, bytes head, Delivery message, uint64_t sender) except -1:
    """Send what is counted in ``totals``, even if the link is full."""
    if has_lane(link, head, message):
        write_in_lane(link, head, message)
        return 0
    cdef Publisher publisher = link.connection.scheduler.publisher
    cdef Content content = content_of(head, message)
    if link.gaps:                       # the report of each gap keeps its place
        link.close_gaps(at_once=True)
    if send_to_link(link, sender, &content) and not publisher.is_reviewing:
        publisher.review_soon()
    return 0


cdef inline bint send_to_link(BroadcastLink link, uint64_t sender, Content* content) except -1:
    """Return whether it has to wait in a queue."""
    cdef bint is_queued = send_broadcast(link.connection, sender, content)
    link.last_count = link.connection.sent_count
    return is_queued


cdef inline bint may_be_full(BroadcastLink link) except -1:
    """A quick test that never misses a full link."""
    return not keeps_up(link) and (len(link.gaps) > 0 or broadcast_memory_bytes(link.connection) > link.safe_bytes)


cdef inline bint keeps_up(BroadcastLink link) except -1:
    """Whether a short broadcast would be neither dropped nor queued, and no gap has to be reported before it."""
    return is_flowing(link.connection) and not link.gaps


# The *lane* is the usual case within a burst: the link keeps up, and the frame of this turn has room for the message.

cdef inline bint has_lane(BroadcastLink link, bytes head, Delivery message) except -1:
    cdef PeerConnection connection = link.connection
    cdef size_t size_bytes = 5 + STAMP_BYTES + PyBytes_GET_SIZE(head) + message.size_bytes
    cdef size_t frame_bytes = connection.out.used + size_bytes
    if not connection.dirty or connection.out.used == 0 or frame_bytes > connection.out.room:
        return False
    return (message.number != 0 and type(message.payload) is bytes and keeps_up(link)
            and not ends_frame(connection, frame_bytes, size_bytes))


cdef inline void write_in_lane(BroadcastLink link, bytes head, Delivery message) noexcept:
    cdef PeerConnection connection = link.connection
    cdef size_t head_bytes = PyBytes_GET_SIZE(head), size_bytes = 5 + STAMP_BYTES + head_bytes + message.size_bytes
    cdef char* at = connection.out.bytes + connection.out.used
    store32(at, <uint32_t>(size_bytes - 4))
    at[4] = BROADCAST
    write_stamp(at + 5, message)
    memcpy(at + 5 + STAMP_BYTES, PyBytes_AS_STRING(head), head_bytes)
    memcpy(at + 5 + STAMP_BYTES + head_bytes, PyBytes_AS_STRING(message.payload), message.size_bytes)
    connection.out.used += size_bytes
    connection.sent_count += 1
    link.last_count = connection.sent_count


cdef bint may_have_full_link(tuple links) except -1:
    for link in links:
        if may_be_full(<BroadcastLink>link):
            return True
    return False


cdef inline void keep_spare(Publisher publisher, Buffer buffer) noexcept:
    if publisher.spare.bytes == NULL and buffer.room <= SPARE_BYTES_MAX:
        buffer.used = 0
        publisher.spare = buffer
    else:
        free(buffer.bytes)


# === receiving
#
# Broadcasts from a peer: each is counted, and given to the sinks and processes of its route. A message without a
# receiver on this node is not decoded.

cdef enum:
    DISCARDED_BYTES_MAX = 64 * 1024     # between two calls of ``on_discarded``
    CACHED_HEAD_BYTES_MAX = 128
    CACHED_HEADS_BITS = 6
    SCOPE_END_BYTES_MAX = 300           # the name of the scope ends within so many bytes of a head


cdef class BroadcastSource:
    """The broadcasts that arrive in one session: see runtime/broadcasts/driver.py."""
    cdef public Totals totals           # the broadcasts that were received or reported as lost
    cdef public double next_listening_s  # from when on ``on_heard`` is called for a delivery
    cdef public int64_t uptime_ms       # of this node, when the session began
    cdef readonly uint64_t last_number  # the greatest of the messages that have arrived
    cdef uint64_t discarded_bytes
    cdef Head run_head                  # see ``receive_run``
    cdef list heads                     # Head or None, by a hash of its bytes

    def __cinit__(self, *_):
        self.totals = Totals()
        self.heads = [None] * (1 << CACHED_HEADS_BITS)


@cython.final
cdef class Head:
    """The head of a broadcast. That of a topic is not decoded again while its bytes repeat."""
    cdef bytes content                  # None unless it is cached
    cdef str scope
    cdef object key, skipped
    cdef object address                 # or None
    cdef uint8_t is_for_latest, is_protected, can_wait
    cdef Routes routes                  # these two are valid while the route is in the cache of a scope of topics
    cdef Route route


cdef int receive_broadcast(Scheduler scheduler, PeerConnection connection, Cursor* cursor) except -1:
    """Deliver a broadcast, or hand on a notice."""
    cdef BroadcastSource source = connection.broadcast_source
    cdef bint is_first = False, was_running = True
    if source is None:
        return 0
    source.run_head = None
    cdef const char* stamp = skip_stamp(cursor)
    cdef const char* head_at = cursor.at
    head = decode_head(source, cursor)
    if type(head) is int and stamp == NULL:     # the envelope is from before the session, for a node of that uptime
        is_first = True
        was_running = source.uptime_ms >= head
        stamp = skip_stamp(cursor)
        head_at = cursor.at
        head = decode_head(source, cursor)
    if type(head) is not Head:
        source.on_notice(head, is_first, was_running)
        return 0
    count_broadcast(source, <Head>head, stamp)
    if not was_running or scheduler.closed or not find_route(scheduler, <Head>head):
        return 0
    return deliver_arrival(connection, source, <Head>head, head_at, stamp, cursor)


cdef inline bint find_route(Scheduler scheduler, Head head) except -1:
    """Return whether the scope runs on this node."""
    if head.route is None or not head.route.is_cached or head.routes.addressing is None:
        head.route = None
        head.routes = scheduler.routes.get(head.scope)
        if head.routes is None:
            return False
        head.route = route_of(head.routes, head.key)
        head.scope = head.routes.scope  # one object for all topics: see ``ByScope``
    return True


cdef inline int deliver_arrival(PeerConnection connection, BroadcastSource source, Head head, const char* head_at,
                                const char* stamp, Cursor* cursor) except -1:
    cdef Route route = head.route
    cdef tuple receivers = receivers_of(head.routes, route)
    cdef size_t head_bytes = cursor.at - head_at
    if connection.arriving is not None and cursor.origin != connection.arriving.at:     # the payload lies apart
        cursor.origin = cursor.at = connection.arriving.at
        cursor.end = cursor.at + connection.arriving.size_bytes
    if not receivers and not route.sinks and head.address is None:
        return count_discarded(source, head_bytes + (cursor.end - cursor.at))
    cdef double now_s = frame_clock_s(connection.scheduler)
    if cursor.at != cursor.end:         # an empty payload stands for a gap
        count_received(head.routes, route, connection.node, cursor.end - cursor.at, now_s)
    if now_s >= source.next_listening_s:
        source.on_heard(now_s)
    if head.address is not None or route.sinks:
        deliver_encoded(head, route, arriving_delivery(connection, head, route, stamp, cursor.at, cursor.end))
    if not receivers:
        source.run_head = head
    elif head.address is None:
        decode_for_processes(source, head, receivers, head_at, cursor)
    return 0


cdef const char* receive_run(PeerConnection connection, const char* at, const char* end) except NULL:
    """After a broadcast in a frame: take the *run* of further messages with its head, and return where that ends.

    ``deliver_arrival`` has decided that the first one is only for subscriptions. That holds until the route changes.
    """
    cdef BroadcastSource source = connection.broadcast_source
    if source is None or source.run_head is None or source.run_head.content is None or source.run_head.route is None:
        return at
    cdef Head head = source.run_head
    cdef Routes routes = head.routes
    cdef Route route = head.route
    cdef Scheduler scheduler = connection.scheduler
    cdef str node = connection.node
    cdef const char* head_at = PyBytes_AS_STRING(head.content)
    cdef Py_ssize_t head_bytes = PyBytes_GET_SIZE(head.content), before_bytes = 5 + STAMP_BYTES + head_bytes
    cdef double now_s = frame_clock_s(scheduler)
    cdef const char* envelope
    try:
        while is_in_run(at, end, head_at, head_bytes) and connection.status == UP and not scheduler.ready.used:
            if not route.is_cached or route.receivers is None or route.receivers or scheduler.closed:
                break
            envelope = at
            at += 4 + <size_t>load32(at)
            count_broadcast(source, head, envelope + 5)
            count_received(routes, route, node, at - envelope - before_bytes, now_s)
            delivery = arriving_delivery(connection, head, route, envelope + 5, envelope + before_bytes, at)
            deliver_encoded(head, route, delivery)
            connection.received_count += 1
    except Exception as error:
        connection.received_count += 1
        report_envelope_error(scheduler, connection, error)
    return at


cdef inline bint is_in_run(const char* at, const char* end, const char* head, Py_ssize_t head_bytes) noexcept:
    """Whether a whole envelope follows that has a stamp, this head and a payload."""
    cdef Py_ssize_t before_bytes = 5 + STAMP_BYTES + head_bytes
    if end - at <= before_bytes or at[4] != BROADCAST or <uint8_t>at[5] != STAMP:
        return False
    return before_bytes < 4 + <Py_ssize_t>load32(at) <= end - at and memcmp(at + 5 + STAMP_BYTES, head, head_bytes) == 0


cdef inline int count_broadcast(BroadcastSource source, Head head, const char* stamp) except -1:
    if stamp != NULL:
        source.last_number = max(source.last_number, load64(stamp + 1))
    return source.totals.add_one(head.scope)


cdef int decode_for_processes(BroadcastSource source, Head head, tuple receivers, const char* head_at,
                              Cursor* cursor) except -1:
    cursor.at += value_offset(cursor.at, cursor.end - cursor.at)
    cdef const char* payload_at = cursor.at
    try:
        message = decode_message(cursor)
    except (DecodeError, TypeError, ValueError) as error:
        source.on_undecodable(head.scope, head.key, error)
        return 0
    return deliver_decoded(head.routes, receivers, head.key, message, head.skipped, head_at, payload_at, cursor.end)


cdef inline int deliver_encoded(Head head, Route route, Delivery delivery) except -1:
    if head.address is None:
        return deliver_to_sinks(route, delivery)
    if head.is_for_latest:
        return deliver_to_latest(route, delivery)
    return deliver_to_address(head.routes, head.address, delivery)


cdef inline Delivery arriving_delivery(PeerConnection connection, Head head, Route route, const char* stamp,
                                       const char* at, const char* end):
    cdef Delivery delivery = new_delivery(topic_of(route), payload_to_keep(connection, at, end), connection.node)
    delivery.is_protected = head.is_protected
    delivery.can_wait = head.can_wait and (stamp != NULL or head.address is not None)     # a PubSub never waits
    if stamp != NULL:
        delivery.number = load64(stamp + 1)
        delivery.time_ns = load64(stamp + 9)
    return delivery


cdef inline object payload_to_keep(PeerConnection connection, const char* at, const char* end):
    """Return the rest of the envelope, for a reader that decodes it later."""
    if connection.arriving is not None and <size_t>(end - at) > LONG_ENVELOPE_BYTES:
        if connection.arriving.segment is None or (connection.sharing is not None and connection.sharing.may_keep()):
            return connection.arriving.rest_from(at)
    return at[:end - at]


cdef inline int count_discarded(BroadcastSource source, size_t size_bytes) except -1:
    source.discarded_bytes += size_bytes
    if source.discarded_bytes > DISCARDED_BYTES_MAX:
        source.discarded_bytes = 0
        source.on_discarded()
    return 0


cdef inline object decode_message(Cursor* cursor):
    cursor.origin = cursor.at
    message = decode_value(cursor, 0)
    if cursor.at != cursor.end:
        raise DecodeError(cursor.at - cursor.origin, f"{cursor.end - cursor.at} bytes after the value")
    return message


# --- stamps and heads

cdef inline const char* skip_stamp(Cursor* cursor) except? NULL:
    """Return the position of the stamp, or NULL if there is none."""
    cdef const char* stamp = cursor.at
    if stamp == cursor.end or <uint8_t>stamp[0] != STAMP:
        return NULL
    if cursor.end - stamp < STAMP_BYTES:
        raise DecodeError(stamp - cursor.origin, "the number and the time of a message are cut off")
    cursor.at += STAMP_BYTES
    return stamp


cdef inline object decode_head(BroadcastSource source, Cursor* cursor):
    """Return a Head, or whatever else stands in its place."""
    cdef size_t head_bytes = cacheable_bytes(cursor)
    cdef size_t slot = 0
    cdef Head cached
    if head_bytes:
        slot = hash_of_head(cursor.at, head_bytes) >> (64 - CACHED_HEADS_BITS)
        cached = <Head>source.heads[slot]
        if cached is not None and <size_t>PyBytes_GET_SIZE(cached.content) == head_bytes \
                and memcmp(cursor.at, PyBytes_AS_STRING(cached.content), head_bytes) == 0:
            cursor.at += head_bytes
            return cached
    return decode_new_head(source, cursor, <Py_ssize_t>slot if head_bytes else -1)


cdef object decode_new_head(BroadcastSource source, Cursor* cursor, Py_ssize_t slot):
    """``slot`` is its place in the cache, or negative."""
    cdef const char* head_at = cursor.at
    try:
        fields = decode_value(cursor, 0)
    except DecodeError:
        source.on_undecodable_head(head_at[:min(cursor.end - head_at, <Py_ssize_t>SCOPE_END_BYTES_MAX)])
        raise
    if type(fields) is not tuple or len(<tuple>fields) < 3:     # a later release may add fields
        return fields
    if type(fields[0]) is not str:
        raise TypeError(f"the scope of a broadcast is {type(fields[0]).__name__}")
    cdef Head head = Head.__new__(Head)
    head.scope, head.key, head.skipped = fields[:3]
    if len(<tuple>fields) > 3 and type(fields[3]) is int:
        if type(head.key) is not str:
            raise TypeError(f"the topic of an addressed broadcast is {type(head.key).__name__}")
        head.address = fields[3]
        head.is_for_latest = head.address == ALL_LATEST
    head.is_protected = len(<tuple>fields) > 4 and fields[4] is True
    head.can_wait = len(<tuple>fields) <= 4
    if slot >= 0 and type(head.key) is str:
        head.content = head_at[:cursor.at - head_at]
        source.heads[slot] = head
    return head


cdef inline size_t cacheable_bytes(Cursor* cursor) noexcept:
    """Return the length of the head at the cursor if that is an extension which suits the cache, and else 0."""
    cdef size_t size_bytes = 0
    if cursor.end - cursor.at < 8:
        return 0
    if <uint8_t>cursor.at[0] == EXTENSION_8:
        size_bytes = 3 + <uint8_t>cursor.at[1]
    elif <uint8_t>cursor.at[0] == EXTENSION_32:
        size_bytes = 6 + <size_t>load32(cursor.at + 1)
    if size_bytes < 8 or size_bytes > CACHED_HEAD_BYTES_MAX or size_bytes > <size_t>(cursor.end - cursor.at):
        return 0
    return size_bytes


cdef inline uint64_t hash_of_head(const char* head, size_t size_bytes) noexcept:
    """``size_bytes`` is at least 8."""
    cdef const char* last = head + size_bytes - 8
    cdef uint64_t mixed = load64(last)
    while head < last:
        mixed = mixed * 31 + load64(head)
        head += 8
    return (mixed ^ (mixed >> 32)) * <uint64_t>0x9E3779B97F4A7C15
