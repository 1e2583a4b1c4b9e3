# The work that each broadcast between nodes needs: encoding it once for all connections, and counting it.
#
#    Routes.broadcast ──> publish ──> BroadcastLink ══ connection ══> incoming_broadcasts.pxi
#
#    BROADCAST | uptime | stamp | head | payload
#
#    uptime    only of a first broadcast: see runtime/broadcasts/publishing.py
#    stamp     0xc1, u64 number, u64 nanoseconds of the wall clock. Only of a Bus's message
#    head      (scope, key, skipped pid or None), with the address of a subscription as a fourth field; or a notice.
#              That of a protected message has an address or None, and then True: see bus/admission.pxi.
#              With False instead, the publisher does not wait for a subscription that is full
#    payload   the value, after its headers if it has any: see bus/headers.pxi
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
        content.stamp[0] = <char>STAMP
        store64(content.stamp + 1, message.number)
        store64(content.stamp + 9, message.time_ns)
        content.stamp_bytes = STAMP_BYTES
    return content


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
    return len(link.gaps) > 0 or broadcast_memory_bytes(link.connection) > link.safe_bytes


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
