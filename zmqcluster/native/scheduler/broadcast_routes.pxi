# The routes of broadcasts: who gets those of a topic or group.
#
#    scheduler.routes[scope] ── Routes ── key ──> Route ─┬─ receivers   on this node: of the key, and of each pattern
#                                                        ├─ sinks       on this node, which take the bytes
#                                                        └─ links       to the other nodes that get it
#
# The subclasses of ``Routes`` know who receives what: see runtime/broadcasts/routes.py. The core asks them only for the
# parts of a route that are stale, so the cost of a message does not depend on the subscriptions that it does not match.

from libc.math cimport INFINITY

cdef enum:
    STALE_LINKS = -1
    LOCAL_CLOCK_EVERY = 16              # a local broadcast is too cheap to read the clock each time


@cython.final
@cython.no_gc
cdef class Encoded:
    """In place of a message: its bytes."""
    cdef readonly object payload

    def __init__(self, payload):
        if type(payload) is not bytes and type(payload) is not LongPayload:
            raise TypeError(f"a payload is bytes, not {type(payload).__name__}")
        self.payload = payload

    @staticmethod
    def of(message):
        cdef Buffer buffer = Buffer(bytes=NULL, used=0, room=0)
        try:
            encode_value(&buffer, message, 0)
            return Encoded(buffer.bytes[:buffer.used])
        finally:
            free(buffer.bytes)


@cython.final
cdef class Route:
    """Who gets the broadcasts to one key."""
    cdef readonly object key
    cdef bytes head                     # of its broadcasts that skip nobody; None until the first one
    cdef tuple receivers                # None while they are stale
    cdef readonly tuple sinks           # stale with the receivers
    cdef readonly tuple latest_links    # stale with the links
    cdef bint has_queues
    cdef readonly tuple links
    cdef int64_t links_version          # they are stale unless this is the ``links_version`` of the Publisher
    cdef bint must_encode               # a message that cannot be encoded is an error of its publisher
    cdef readonly double published_s    # when this node last broadcast to the key
    cdef Tally published
    cdef Tally received                 # from the latest publisher

    def __init__(self, key):
        self.key = key
        self.links = self.latest_links = self.sinks = ()
        self.links_version = STALE_LINKS
        self.published_s = -INFINITY

    def set_links(self, tuple links not None, *, bint must_encode, int64_t version=STALE_LINKS,
                  tuple latest_links not None=(), bint has_queues=False):
        self.latest_links = latest_links
        self.has_queues = has_queues
        self.links = links
        self.must_encode = must_encode
        self.links_version = version

    def invalidate(self):
        self.receivers = None
        self.links_version = STALE_LINKS


cdef class Routes:
    """Broadcasts in one scope. A subclass finds the routes, and handles the cases that need a payload.

    Attributes:
        cache: the routes, by keys that are exactly ``str`` or ``bytes``.
        published, received: the counts of this node's broadcasts, and of those of other nodes. Groups have None.
    """
    cdef Scheduler scheduler
    cdef readonly str scope
    cdef readonly dict cache
    cdef public Tallies published, received

    def __init__(self, Scheduler scheduler not None, str scope not None):
        self.scheduler = scheduler
        self.scope = scope
        self.cache = {}

    def broadcast(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on all nodes, except ``skipped``.

        Raises:
            EncodeError, FrameTooLarge, LinkBusy: nobody gets it.
        """
        broadcast_in(self, key, message, skipped)

    def try_broadcast(self, key, payload):
        """``broadcast`` bytes, in the node's context. Any thread may call this while the loop runs.

        Returns:
            False, and sends nothing, in another thread or in a process, and in place of LinkBusy.
        """
        if self.scheduler.thread != current_thread() or running_id() != 0:
            return False
        cdef Encoded message = Encoded.__new__(Encoded)
        message.payload = payload
        context = PyContext_Copy(self.scheduler.context)
        PyContext_Enter(context)
        try:
            broadcast_in(self, key, message, None)
        except LinkBusy:
            return False
        finally:
            PyContext_Exit(context)
        return True

    def deliver(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on this node, except ``skipped``."""
        cdef Route route = route_of(self, key)
        receivers_of(self, route)
        count_local(self, route)
        if route.sinks:
            self.deliver_with_payload(route, message, skipped, None)
        else:
            self.deliver_to_processes(route, message, skipped)

    def send(self, Route route not None, message, skipped):
        """The part of ``broadcast`` for the links."""
        cdef bint is_heard_here = len(receivers_of(self, route)) > 0
        if self.scheduler.publisher is not None:
            publish(self.scheduler.publisher, self, route, message, skipped, is_heard_here)

    def deliver_to_processes(self, Route route not None, message, skipped):
        """The part of ``broadcast`` for the receivers. Raises DecodeError."""
        cdef tuple receivers = receivers_of(self, route)
        if type(message) is not Encoded:
            deliver_local(self.scheduler, receivers, route.key, message, skipped)
            return
        if not receivers:
            return
        cdef bytes payload = bytes((<Encoded>message).payload)
        cdef const char* at = payload
        decoded = decode(payload)
        deliver_decoded(self, receivers, route.key, decoded, skipped, b"", at, at + len(payload))

    def receivers_of(self, key):
        return receivers_of(self, route_of(self, key))


cdef int broadcast_in(Routes routes, object key, object message, object skipped) except -1:
    cdef Route route = route_of(routes, key)
    cdef tuple receivers = receivers_of(routes, route)
    cdef Publisher publisher = routes.scheduler.publisher
    if publisher is not None and route.links_version != publisher.links_version:
        routes.find_links(route)
    if route.sinks or route.latest_links or route.has_queues or (receivers and type(message) is Encoded):
        routes.broadcast_with_payload(route, message, skipped)
        return 0
    if publisher is not None:
        publish(publisher, routes, route, message, skipped, len(receivers) > 0)
    return deliver_local(routes.scheduler, receivers, route.key, message, skipped)


cdef inline int count_published(Routes routes, Route route, size_t size_bytes, double now_s) except -1:
    if routes.published is None:
        return 0
    if route.published is None or route.published.is_evicted:
        route.published = find_tally(routes.published, routes.scheduler.node, route.key)
    add_to_tally(route.published, size_bytes, now_s)
    return 0


cdef inline int count_local(Routes routes, Route route) except -1:
    if routes.published is None:
        return 0
    if route.published is None or route.published.count % LOCAL_CLOCK_EVERY == 0:
        return count_published(routes, route, 0, clock_s(routes.scheduler))
    return count_published(routes, route, 0, route.published.last_s)


cdef inline int count_received(Routes routes, Route route, str node, size_t size_bytes, double now_s) except -1:
    if routes.received is None:
        return 0
    if route.received is None or route.received.is_evicted or route.received.node != node:
        route.received = find_tally(routes.received, node, route.key)
    add_to_tally(route.received, size_bytes, now_s)
    return 0


cdef inline Route route_of(Routes routes, object key):
    route = None
    if type(key) is str or type(key) is bytes:
        route = routes.cache.get(key)
    if route is None:
        route = routes.add_route(key)
    return <Route?>route


cdef inline tuple receivers_of(Routes routes, Route route):
    if route.receivers is None:
        route.sinks = routes.find_sinks(route.key)
        route.receivers = routes.find_receivers(route.key)
    return route.receivers
