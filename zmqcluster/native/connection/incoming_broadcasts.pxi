# Broadcasts from a peer: each is counted, and given to the sinks and processes of its route. A message without a
# receiver on this node is not decoded. broadcast_links.pxi has the format.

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
    cdef uint8_t is_protected, can_wait
    cdef Routes routes                  # these two are valid while the route is in the cache of a scope of topics
    cdef Route route


cdef int receive_broadcast(Scheduler scheduler, PeerConnection connection, Cursor* cursor) except -1:
    """Deliver a broadcast, or hand on a notice."""
    cdef BroadcastSource source = connection.broadcast_source
    cdef bint is_first = False, was_running = True
    if source is None:
        return 0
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
    source.totals.add_one((<Head>head).scope)
    if stamp != NULL:
        source.last_number = max(source.last_number, load64(stamp + 1))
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
        head.scope = head.routes.scope  # one object for all topics: see broadcast_totals.pxi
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
    if head.address is not None:
        return receive_addressed(head, arriving_delivery(connection, head, route, stamp, cursor))
    if route.sinks:
        deliver_to_sinks(route, arriving_delivery(connection, head, route, stamp, cursor))
    return decode_for_processes(source, head, receivers, head_at, cursor) if receivers else 0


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


cdef int receive_addressed(Head head, Delivery delivery) except -1:
    if head.address == ALL_LATEST:
        return deliver_to_latest(head.route, delivery)
    return deliver_to_address(head.routes, head.address, delivery)


cdef inline Delivery arriving_delivery(PeerConnection connection, Head head, Route route, const char* stamp,
                                       Cursor* cursor):
    cdef Delivery delivery = new_delivery(topic_of(route), payload_to_keep(connection, cursor), connection.node)
    delivery.is_protected = head.is_protected
    delivery.can_wait = head.can_wait and (stamp != NULL or head.address is not None)     # a PubSub never waits
    if stamp != NULL:
        delivery.number = load64(stamp + 1)
        delivery.time_ns = load64(stamp + 9)
    return delivery


cdef inline object payload_to_keep(PeerConnection connection, Cursor* cursor):
    """Return the rest of the envelope, for a reader that decodes it later."""
    if connection.arriving is not None and <size_t>(cursor.end - cursor.at) > LONG_ENVELOPE_BYTES:
        if connection.arriving.segment is None or (connection.sharing is not None and connection.sharing.may_keep()):
            return connection.arriving.rest_from(cursor.at)
    return cursor.at[:cursor.end - cursor.at]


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
