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
    CACHED_HEAD_BYTES_MAX = 128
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
    cdef public object first            # the FirstBroadcasts
    cdef public uint64_t kept_count     # the calls of ``keep``
    cdef public bint has_visible_peer
    cdef public size_t kept_bytes_max   # a longer payload cannot be kept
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

    def keep(self, str scope, key, bytes content, Py_ssize_t head_bytes, only_to):
        """Keep a first broadcast of the running code."""
        self.kept_count += 1
        self.first.keep((self.kept_count, self.published_s, running_id(), scope, key, content, head_bytes, only_to))

    def publish_to(self, str node not None, str scope not None, Route route not None, message):
        """Send a broadcast that is meant for one node. Raises as ``Routes.broadcast``."""
        send_on_route(self, scope, route, message, None, False, node)


cdef class BroadcastSource:
    """The broadcasts that arrive in one session: see runtime/broadcasts/source.py."""
    cdef public object totals           # a defaultdict: by scope, the broadcasts that were received or reported as lost
    cdef public double next_listening_s  # from when on ``on_heard`` is called for a delivery
    cdef public int64_t uptime_ms       # of this node, when the session began
    cdef uint64_t discarded_bytes
    cdef tuple last_head                # of a topic; it is not decoded again while its bytes repeat
    cdef size_t last_head_bytes
    cdef char last_head_content[CACHED_HEAD_BYTES_MAX]


# --- sending

cdef int publish(Publisher publisher, Routes routes, Route route, object message, object skipped,
                 bint is_heard_here) except -1:
    """Send a broadcast that is meant for the whole cluster to the other nodes."""
    cdef Py_ssize_t size_bytes = send_on_route(publisher, routes.scope, route, message, skipped, is_heard_here, None)
    if size_bytes == 0 and type(message) is Encoded:
        size_bytes = len((<Encoded>message).payload)
    count_published(routes, route, size_bytes, publisher.published_s)
    route.published_s = publisher.published_s
    publisher.latest_s[routes.scope] = publisher.published_s
    if not is_heard_here and not publisher.has_visible_peer:
        publisher.has_published_alone = True
    return 0


cdef Py_ssize_t send_on_route(Publisher publisher, str scope, Route route, object message, object skipped,
                              bint is_heard_here, object only_to) except -1:
    """Encode a broadcast if anything needs that, send it to the links of its route, and keep it if it is early.

    Returns the size of the payload, or 0 if it was not encoded.
    """
    cdef bint is_kept = publisher.unkept_scopes is not None and scope not in publisher.unkept_scopes
    publisher.published_s = clock_s(publisher.scheduler)
    if not route.must_encode and not route.links and not is_kept:
        return 0
    cdef Py_ssize_t head_bytes
    cdef LongPayload payload = None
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
        if content.used == <size_t>head_bytes or content.used - head_bytes > LONG_ENVELOPE_BYTES:
            payload = split_payload(&content, head_bytes, message)
        if route.links:
            send_to_links(publisher, route.links, scope, route.key, &content, payload, is_heard_here)
        if is_kept and payload is not None and payload.size_bytes > publisher.kept_bytes_max:
            publisher.kept_count += 1   # as ``keep`` would, after a copy
            publisher.unkept_scopes.add(scope)
        elif is_kept:
            publisher.keep(scope, route.key, joined(&content, payload), head_bytes, only_to)
        if payload is not None:
            return payload.size_bytes
        return content.used - head_bytes
    finally:
        keep_spare(publisher, content)


cdef Py_ssize_t encode_broadcast(Buffer* content, str scope, Route route, object message, object skipped) except -1:
    """Write the head, and the payload unless it is a LongPayload. Return the length of the head."""
    cdef bytes payload
    cdef size_t other_bytes = OVERHEAD_BYTES
    encode_head(content, scope, route, skipped)
    mark_if_of_worker(content, 0)
    cdef Py_ssize_t head_bytes = content.used
    if type(message) is not Encoded:
        encode_value(content, message, 0)
    elif type((<Encoded>message).payload) is LongPayload:
        other_bytes += len((<Encoded>message).payload)
    else:
        payload = <bytes?>(<Encoded>message).payload
        memcpy(reserve(content, len(payload)), <const char*>payload, len(payload))
        content.used += len(payload)
    if content.used + other_bytes > MESSAGE_BYTES_MAX:
        raise FrameTooLarge(content.used + other_bytes, MESSAGE_BYTES_MAX)
    return head_bytes


cdef LongPayload split_payload(Buffer* content, size_t head_bytes, object message):
    """Return the payload of a long broadcast, and leave only its head in ``content``."""
    cdef LongPayload whole
    if content.used == head_bytes:
        if type((<Encoded?>message).payload) is not LongPayload:
            return None
        whole = (<Encoded>message).payload
        whole.check_process()
        return whole
    whole = adopt_memory(content.bytes, content.used)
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
    if route.head is None:
        route.head = encode((scope, route.key, None))
    memcpy(reserve(content, len(route.head)), <const char*>route.head, len(route.head))
    content.used += len(route.head)
    return 0


cdef int send_to_links(Publisher publisher, tuple links, str scope, object key, Buffer* content, LongPayload payload,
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
        elif send_to_link(link.connection, sender, content, payload):
            pause_if_ahead(link.connection, sender)
            if not publisher.is_reviewing:
                publisher.review_soon()
        link.last_count = link.connection.sent_count
    return 0


cdef inline bint send_to_link(PeerConnection connection, uint64_t sender, Buffer* content,
                              LongPayload payload) except -1:
    if payload is None:
        return send_broadcast(connection, sender, content.bytes, content.used)
    return queue_long_broadcast(connection, sender, content.bytes, content.used, payload)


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
    cdef size_t head_bytes = cursor.at - head_at
    if connection.arriving is not None and cursor.origin != connection.arriving.at:     # the payload lies apart
        cursor.origin = cursor.at = connection.arriving.at
        cursor.end = cursor.at + connection.arriving.size_bytes
    if not receivers and not route.sinks and not is_addressed:
        return count_discarded(source, head_bytes + (cursor.end - cursor.at))
    cdef double now_s = clock_s(scheduler)
    if cursor.at != cursor.end:         # an empty payload stands for a gap
        count_received(routes, route, connection.node, cursor.end - cursor.at, now_s)
    if now_s >= source.next_listening_s:
        source.on_heard(now_s)
    if is_addressed:
        source.on_addressed(scope, <str?>key, (<tuple>head)[3], payload_to_keep(connection, cursor))
        return 0
    if route.sinks:
        deliver_to_sinks(route, payload_to_keep(connection, cursor), connection.node)
        if not receivers:
            return 0
    cdef const char* payload_at = cursor.at
    try:
        message = decode_message(cursor)
    except (DecodeError, TypeError, ValueError) as error:
        source.on_undecodable(scope, key, error)
        return 0
    return deliver_decoded(routes, receivers, key, message, skipped, head_at, payload_at, cursor.end)


cdef inline object payload_to_keep(PeerConnection connection, Cursor* cursor):
    """Return the rest of the envelope, for a reader that decodes it later."""
    if connection.arriving is not None and <size_t>(cursor.end - cursor.at) > LONG_ENVELOPE_BYTES:
        if connection.arriving.segment is None or (connection.sharing is not None and connection.sharing.may_keep()):
            return connection.arriving.rest_from(cursor.at)
    return cursor.at[:cursor.end - cursor.at]


cdef int deliver_to_sinks(Route route, object payload, str publisher) except -1:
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
    cdef size_t head_bytes = source.last_head_bytes
    if 0 < head_bytes <= <size_t>size_bytes and memcmp(head_at, source.last_head_content, head_bytes) == 0:
        cursor.at += head_bytes
        return source.last_head
    try:
        head = decode_value(cursor, 0)
    except DecodeError:
        source.on_undecodable_head(head_at[:size_bytes])
        raise
    head_bytes = cursor.at - head_at
    if type(head) is tuple and len(<tuple>head) >= 3 and type(head[1]) is str and head_bytes <= CACHED_HEAD_BYTES_MAX:
        source.last_head = head
        source.last_head_bytes = head_bytes
        memcpy(source.last_head_content, head_at, head_bytes)
    return head


cdef inline object decode_message(Cursor* cursor):
    cursor.origin = cursor.at
    message = decode_value(cursor, 0)
    if cursor.at != cursor.end:
        raise DecodeError(cursor.at - cursor.origin, f"{cursor.end - cursor.at} bytes after the value")
    return message
