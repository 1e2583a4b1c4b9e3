# The work that each broadcast between nodes needs: encoding it once for all connections, counting it, and decoding it.
#
#    Routes.broadcast ──> publish ──> BroadcastLink ══ connection ══> receive_broadcast ──> deliver_route
#
# The classes here hold the state that this needs. Their subclasses in runtime/broadcasts decide all that is rare: full
# links, losses, sessions, and nodes of 0.3.

cdef enum:
    OVERHEAD_BYTES = 64                 # an envelope is at most this much longer than its content, also as a Fanout
    KEPT_CONTENT_BYTES_MAX = 1024 * 1024


cdef class BroadcastLink:
    """The broadcasts to one node: see runtime/broadcasts/link.py."""
    cdef public PeerConnection connection
    cdef public bint reads_notices      # a node of 0.3 does not, so it must lose nothing
    cdef public uint64_t last_count     # the connection's ``sent_count`` after the latest broadcast
    cdef public uint64_t safe_bytes     # while no more than this waits, the link is full for nobody
    cdef public object totals           # a defaultdict: by scope, the broadcasts that were meant for the node
    cdef public dict gaps               # by publisher, the dropped broadcasts that are not reported yet


cdef class Publisher:
    """The broadcasts of this node: see runtime/broadcasts/publishing.py."""
    cdef Scheduler scheduler
    cdef Buffer spare                   # kept for the next broadcast
    cdef public tuple audience          # the links that get each broadcast of a PubSub
    cdef readonly uint64_t number       # of the latest broadcast to the whole cluster
    cdef readonly dict latest           # the same for each scope
    cdef public double published_s
    cdef public double heard_here_s     # when a broadcast last had a receiver on this node
    cdef public bint has_published_alone    # a broadcast has reached nobody, and no node has connected since
    cdef public bint is_joining         # this is a client that may still be connecting to the nodes
    cdef public bint is_reviewing       # broadcasts wait, so the pace of the links is reviewed

    def __init__(self, Scheduler scheduler not None):
        self.scheduler = scheduler
        self.audience = ()
        self.latest = {}
        self.published_s = self.heard_here_s = float("-inf")

    def __dealloc__(self):
        free(self.spare.bytes)

    def now_s(self):
        """The clock of ``published_s``."""
        return clock_s(self.scheduler)

    def send_to_link(self, BroadcastLink link not None, str scope not None, key, message):
        """Send a broadcast to one node. Raises as ``Routes.broadcast``."""
        busy = send_to_links(self, (link,), scope, key, message, None, False)
        if busy is not None:
            raise busy


cdef class BroadcastSource:
    """The broadcasts from one incarnation of a node: see runtime/broadcasts/inbound.py."""
    cdef public object totals           # a defaultdict: by scope, the broadcasts that were received or reported as lost
    cdef public double next_listening_s  # from when on ``on_heard`` is called for a delivery


# --- sending

cdef object publish(Publisher publisher, str scope, object key, object message, object skipped, object nodes,
                    bint is_heard_here):
    """Send a broadcast that is meant for the whole cluster to the other nodes. Returns as ``send_to_links``."""
    cdef tuple links = publisher.audience if nodes is None else <tuple?>publisher.links_to(nodes)
    publisher.published_s = clock_s(publisher.scheduler)
    busy = send_to_links(publisher, links, scope, key, message, skipped, is_heard_here) if links else None
    publisher.number += 1
    publisher.latest[scope] = publisher.number
    if publisher.is_joining:
        publisher.send_to_awaited_nodes(scope, key, message, skipped)
    if not is_heard_here and not publisher.audience:
        publisher.has_published_alone = True
    return busy


cdef object send_to_links(Publisher publisher, tuple links, str scope, object key, object message, object skipped,
                          bint is_heard_here):
    """Send to all ``links``, or raise and send to none. Return the LinkBusy of a node of 0.3 whose queue is full."""
    cdef Buffer content = publisher.spare
    cdef BroadcastLink link
    publisher.spare = Buffer(bytes=NULL, used=0, room=0)    # encoding may run code of the program that broadcasts
    try:
        encode_value(&content, (scope, key, skipped), 0)
        encode_value(&content, message, 0)
        if content.used + OVERHEAD_BYTES > MESSAGE_BYTES_MAX:
            raise FrameTooLarge(content.used + OVERHEAD_BYTES, MESSAGE_BYTES_MAX)
        if is_heard_here:
            publisher.heard_here_s = publisher.published_s
        full = None
        if publisher.is_reviewing and may_have_full_link(links):
            full = publisher.full_links(links, is_heard_here)
        busy = None
        for link in links:
            link.totals[scope] += 1
            if not link.reads_notices:
                busy = publisher.send_to_old_node(link, scope, key, message, skipped) or busy
            elif full is not None and link in full and link.drops(running_id(), scope, key):
                publisher.scheduler.call_hook("on_overload", ("broadcast_dropped", link.connection.node, 1))
            elif send_broadcast(link.connection, content.bytes, content.used) and not publisher.is_reviewing:
                publisher.review_soon()
            link.last_count = link.connection.sent_count
        return busy
    finally:
        keep_spare(publisher, content)


cdef bint may_have_full_link(tuple links) except -1:
    """A quick test that never misses a full link."""
    cdef BroadcastLink link
    for link in links:
        if link.gaps or broadcast_memory_bytes(link.connection) > link.safe_bytes:
            return True
    return False


cdef inline void keep_spare(Publisher publisher, Buffer buffer) noexcept:
    if publisher.spare.bytes == NULL and buffer.room <= KEPT_CONTENT_BYTES_MAX:
        buffer.used = 0
        publisher.spare = buffer
    else:
        free(buffer.bytes)


# --- receiving

cdef int receive_broadcast(Scheduler scheduler, PeerConnection connection, Cursor* cursor) except -1:
    """Deliver a broadcast, or hand on a notice. A message without a receiver on this node is not decoded."""
    cdef BroadcastSource source = connection.broadcast_source
    cdef Routes routes
    cdef tuple route
    cdef const char* head_at = cursor.at
    head = decode_value(cursor, 0)
    if scheduler.closed or source is None:
        return 0
    if type(head) is not tuple:
        source.on_notice(head)
        return 0
    scope, key, skipped = <tuple>head
    source.totals[scope] += 1
    routes = scheduler.routes.get(scope)
    if routes is None:
        return 0
    route = route_of(routes, key)
    if not route:
        return 0
    cdef double now_s = clock_s(scheduler)
    if now_s >= source.next_listening_s:
        source.on_heard(now_s)
    cdef const char* payload_at = cursor.at
    try:
        message = decode_message(routes, cursor)
    except (DecodeError, TypeError, ValueError) as error:
        source.on_undecodable(scope, key, error)
        return 0
    return deliver_decoded(routes, route, key, message, skipped, head_at, payload_at, cursor.end)


cdef inline object decode_message(Routes routes, Cursor* cursor):
    if routes.decoder is not None:
        return routes.decoder(cursor.at[:cursor.end - cursor.at])
    cursor.origin = cursor.at
    message = decode_value(cursor, 0)
    if cursor.at != cursor.end:
        raise DecodeError(cursor.at - cursor.origin, f"{cursor.end - cursor.at} bytes after the value")
    return message
