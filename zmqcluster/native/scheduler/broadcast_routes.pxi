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


@cython.final
cdef class Encoded:
    """In place of a message: its bytes."""
    cdef readonly bytes payload

    def __init__(self, bytes payload not None):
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
    cdef tuple receivers                # None while they are stale
    cdef readonly tuple sinks           # stale with the receivers
    cdef readonly tuple latest_links    # stale with the links
    cdef bint has_queues
    cdef readonly tuple links
    cdef int64_t links_version          # they are stale unless this is the ``links_version`` of the Publisher
    cdef bint must_encode               # a message that cannot be encoded is an error of its publisher
    cdef readonly double published_s    # when this node last broadcast to the key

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
        decoder: decodes the messages from other nodes in place of ``decode``, if it is not None.
    """
    cdef Scheduler scheduler
    cdef readonly str scope
    cdef readonly dict cache
    cdef public object decoder

    def __init__(self, Scheduler scheduler not None, str scope not None):
        self.scheduler = scheduler
        self.scope = scope
        self.cache = {}

    def broadcast(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on all nodes, except ``skipped``.

        Raises:
            EncodeError, FrameTooLarge, LinkBusy: nobody gets it.
        """
        cdef Route route = route_of(self, key)
        cdef tuple receivers = receivers_of(self, route)
        cdef Publisher publisher = self.scheduler.publisher
        if publisher is not None and route.links_version != publisher.links_version:
            self.find_links(route)
        if route.sinks or route.latest_links or route.has_queues or (receivers and type(message) is Encoded):
            self.broadcast_with_payload(route, message, skipped)
            return
        if publisher is not None:
            publish(publisher, self.scope, route, message, skipped, len(receivers) > 0)
        deliver_local(self.scheduler, receivers, route.key, message, skipped)

    def deliver(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on this node, except ``skipped``."""
        cdef Route route = route_of(self, key)
        receivers_of(self, route)
        if route.sinks:
            self.deliver_with_payload(route, message, skipped, None)
        else:
            self.deliver_to_processes(route, message, skipped)

    def send(self, Route route not None, message, skipped):
        """The part of ``broadcast`` for the links."""
        cdef bint is_heard_here = len(receivers_of(self, route)) > 0
        if self.scheduler.publisher is not None:
            publish(self.scheduler.publisher, self.scope, route, message, skipped, is_heard_here)

    def deliver_to_processes(self, Route route not None, message, skipped):
        """The part of ``broadcast`` for the receivers. Raises DecodeError."""
        cdef tuple receivers = receivers_of(self, route)
        if type(message) is not Encoded:
            deliver_local(self.scheduler, receivers, route.key, message, skipped)
            return
        cdef bytes payload = (<Encoded>message).payload
        cdef const char* at = payload
        if receivers:
            decoded = (self.decoder or decode)(payload)
            deliver_decoded(self, receivers, route.key, decoded, skipped, b"", at, at + len(payload))

    def receivers_of(self, key):
        return receivers_of(self, route_of(self, key))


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
