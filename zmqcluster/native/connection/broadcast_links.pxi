# The work that each broadcast between nodes needs: encoding it once for all connections, counting it, and decoding it.
#
#    Routes.broadcast ──> publish ──> BroadcastLink ══ connection ══> receive_broadcast ──> deliver_route
#
# The classes here hold the state that this needs. Their subclasses in runtime/broadcasts decide all that is rare: full
# links, losses and sessions.

cdef enum:
    OVERHEAD_BYTES = 64                 # an envelope is at most this much longer than its content
    DISCARDED_BYTES_MAX = 64 * 1024     # between two calls of ``on_discarded``
    SPARE_BYTES_MAX = 1024 * 1024
    SCOPE_END_BYTES_MAX = 300           # the name of the scope ends within so many bytes of a head


cdef class BroadcastLink:
    """The broadcasts to one node: see runtime/broadcasts/link.py."""
    cdef public PeerConnection connection
    cdef public uint64_t last_count     # the connection's ``sent_count`` after the latest broadcast
    cdef public uint64_t safe_bytes     # while no more than this waits, the link is full for nobody
    cdef public object totals           # a defaultdict: by scope, the broadcasts that were meant for the node
    cdef public dict gaps               # by publisher, the dropped broadcasts that are not reported yet


cdef class Publisher:
    """The broadcasts of this node: see runtime/broadcasts/publishing.py."""
    cdef Scheduler scheduler
    cdef Buffer spare                   # kept for the next broadcast
    cdef public int64_t links_version   # changes when the links of all routes become stale
    cdef public dict latest_s           # by scope, the time of the latest broadcast to the whole cluster
    cdef public set unkept_scopes       # ``keep`` gets the broadcasts of all others; None: of no scope
    cdef public uint64_t kept_count     # the calls of ``keep``
    cdef public bint has_visible_peer
    cdef public double published_s
    cdef public double heard_here_s     # when a broadcast last had a receiver on this node
    cdef public bint has_published_alone    # a broadcast has reached nobody, and no node has connected since
    cdef public bint is_reviewing       # broadcasts wait, so the pace of the links is reviewed

    def __init__(self, Scheduler scheduler not None):
        self.scheduler = scheduler
        self.latest_s = {}
        self.published_s = self.heard_here_s = float("-inf")

    def __dealloc__(self):
        free(self.spare.bytes)

    def now_s(self):
        """The clock of ``published_s``."""
        return clock_s(self.scheduler)

    def publish_to(self, str node not None, str scope not None, Route route not None, message):
        """Send a broadcast that is meant for one node. Raises as ``Routes.broadcast``."""
        send_on_route(self, scope, route, message, None, False, node)


cdef class BroadcastSource:
    """The broadcasts that arrive in one session: see runtime/broadcasts/source.py."""
    cdef public object totals           # a defaultdict: by scope, the broadcasts that were received or reported as lost
    cdef public double next_listening_s  # from when on ``on_heard`` is called for a delivery
    cdef public int64_t uptime_ms       # of this node, when the session began
    cdef uint64_t discarded_bytes


# --- sending

cdef int publish(Publisher publisher, str scope, Route route, object message, object skipped,
                 bint is_heard_here) except -1:
    """Send a broadcast that is meant for the whole cluster to the other nodes."""
    send_on_route(publisher, scope, route, message, skipped, is_heard_here, None)
    route.published_s = publisher.published_s
    publisher.latest_s[scope] = publisher.published_s
    if not is_heard_here and not publisher.has_visible_peer:
        publisher.has_published_alone = True
    return 0


cdef int send_on_route(Publisher publisher, str scope, Route route, object message, object skipped,
                       bint is_heard_here, object only_to) except -1:
    """Encode a broadcast if anything needs that, send it to the links of its route, and keep it if it is early."""
    cdef bint is_kept = publisher.unkept_scopes is not None and scope not in publisher.unkept_scopes
    publisher.published_s = clock_s(publisher.scheduler)
    if not route.must_encode and not route.links and not is_kept:
        return 0
    cdef Py_ssize_t head_bytes
    cdef Buffer content = publisher.spare
    publisher.spare = Buffer(bytes=NULL, used=0, room=0)    # encoding may run code of the program that broadcasts
    try:
        if route.must_encode:
            head_bytes = encode_broadcast(&content, scope, route.key, message, skipped)
        else:
            try:
                head_bytes = encode_broadcast(&content, scope, route.key, message, skipped)
            except Exception as error:
                publisher.on_unencodable(scope, route, error, only_to)
                return 0
        if route.links:
            send_to_links(publisher, route.links, scope, route.key, &content, is_heard_here)
        if is_kept:
            publisher.keep(scope, route.key, content.bytes[:content.used], head_bytes, only_to)
        return 0
    finally:
        keep_spare(publisher, content)


cdef Py_ssize_t encode_broadcast(Buffer* content, str scope, object key, object message, object skipped) except -1:
    """Write the head and the payload, and return the length of the head."""
    cdef bytes payload
    encode_value(content, (scope, key, skipped), 0)
    mark_if_of_worker(content, 0)
    cdef Py_ssize_t head_bytes = content.used
    if type(message) is Encoded:
        payload = (<Encoded>message).payload
        memcpy(reserve(content, len(payload)), <const char*>payload, len(payload))
        content.used += len(payload)
    else:
        encode_value(content, message, 0)
    if content.used + OVERHEAD_BYTES > MESSAGE_BYTES_MAX:
        raise FrameTooLarge(content.used + OVERHEAD_BYTES, MESSAGE_BYTES_MAX)
    return head_bytes


cdef int send_to_links(Publisher publisher, tuple links, str scope, object key, Buffer* content,
                       bint is_heard_here) except -1:
    """Send to all ``links``, or raise LinkBusy and send to none."""
    cdef BroadcastLink link
    cdef uint64_t sender = running_id()
    if is_heard_here:
        publisher.heard_here_s = publisher.published_s
    full = None
    if publisher.is_reviewing and may_have_full_link(links):
        full = publisher.full_links(links, is_heard_here)
    for link in links:
        link.totals[scope] += 1
        if full is not None and link in full and link.drops(sender, scope, key):
            publisher.scheduler.call_hook("on_overload", ("broadcast_dropped", link.connection.node, 1))
        elif send_broadcast(link.connection, sender, content.bytes, content.used):
            pause_if_ahead(link.connection, sender)
            if not publisher.is_reviewing:
                publisher.review_soon()
        link.last_count = link.connection.sent_count
    return 0


cdef bint may_have_full_link(tuple links) except -1:
    """A quick test that never misses a full link."""
    cdef BroadcastLink link
    for link in links:
        if link.gaps or broadcast_memory_bytes(link.connection) > link.safe_bytes:
            return True
    return False


cdef inline void keep_spare(Publisher publisher, Buffer buffer) noexcept:
    if publisher.spare.bytes == NULL and buffer.room <= SPARE_BYTES_MAX:
        buffer.used = 0
        publisher.spare = buffer
    else:
        free(buffer.bytes)


# --- receiving

cdef int receive_broadcast(Scheduler scheduler, PeerConnection connection, Cursor* cursor) except -1:
    """Deliver a broadcast, or hand on a notice. A message without a receiver on this node is not decoded."""
    cdef BroadcastSource source = connection.broadcast_source
    cdef Routes routes
    cdef tuple receivers
    cdef bint was_running = True
    if source is None:
        return 0
    cdef const char* head_at = cursor.at
    head = decode_head(source, cursor)
    if type(head) is int:               # the envelope is from before the session, for a node that has run that long
        was_running = source.uptime_ms >= head
        head_at = cursor.at
        head = decode_head(source, cursor)
    if type(head) is not tuple or len(<tuple>head) < 3:     # a later release may add fields
        source.on_notice(head, was_running)
        return 0
    scope = <str?>(<tuple>head)[0]
    key = (<tuple>head)[1]
    skipped = (<tuple>head)[2]
    source.totals[scope] += 1
    routes = scheduler.routes.get(scope)
    if routes is None or not was_running or scheduler.closed:
        return 0
    cdef Route route = route_of(routes, key)
    receivers = receivers_of(routes, route)
    cdef bint is_addressed = len(<tuple>head) > 3 and type((<tuple>head)[3]) is int
    if not receivers and not route.sinks and not is_addressed:
        return count_discarded(source, cursor.end - head_at)
    cdef double now_s = clock_s(scheduler)
    if now_s >= source.next_listening_s:
        source.on_heard(now_s)
    if is_addressed:
        source.on_addressed(scope, <str?>key, (<tuple>head)[3], cursor.at[:cursor.end - cursor.at])
        return 0
    if route.sinks:
        deliver_to_sinks(route, cursor.at[:cursor.end - cursor.at], connection.node)
        if not receivers:
            return 0
    cdef const char* payload_at = cursor.at
    try:
        message = decode_message(routes, cursor)
    except (DecodeError, TypeError, ValueError) as error:
        source.on_undecodable(scope, key, error)
        return 0
    return deliver_decoded(routes, receivers, key, message, skipped, head_at, payload_at, cursor.end)


cdef int deliver_to_sinks(Route route, bytes payload, str publisher) except -1:
    topic = route.key if type(route.key) is str else "".join((route.key, ""))     # the text of an enum's member
    delivery = (topic, payload, publisher, False)
    for sink in route.sinks:
        sink.put(delivery)
    return 0


cdef inline int count_discarded(BroadcastSource source, size_t size_bytes) except -1:
    source.discarded_bytes += size_bytes
    if source.discarded_bytes > DISCARDED_BYTES_MAX:
        source.discarded_bytes = 0
        source.on_discarded()
    return 0


cdef inline object decode_head(BroadcastSource source, Cursor* cursor):
    cdef const char* head_at = cursor.at
    cdef Py_ssize_t size_bytes = min(cursor.end - head_at, <Py_ssize_t>SCOPE_END_BYTES_MAX)
    try:
        return decode_value(cursor, 0)
    except DecodeError:
        source.on_undecodable_head(head_at[:size_bytes])
        raise


cdef inline object decode_message(Routes routes, Cursor* cursor):
    if routes.decoder is not None:
        return routes.decoder(cursor.at[:cursor.end - cursor.at])
    cursor.origin = cursor.at
    message = decode_value(cursor, 0)
    if cursor.at != cursor.end:
        raise DecodeError(cursor.at - cursor.origin, f"{cursor.end - cursor.at} bytes after the value")
    return message
