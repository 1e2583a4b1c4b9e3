# The routes of broadcasts: who gets those of a topic or group.
#
#    scheduler.routes[scope] ── Routes ── key ──> route: (Receivers, Receivers, ...)      one for the key itself,
#                                                                                         and one for each pattern
#
# The subclasses of ``Routes`` in cluster/ know who receives what. The core asks them once for each key, if they
# cache the answer, so the cost of a message does not depend on the number of subscriptions that it does not match.


cdef class Routes:
    """Broadcasts in one scope, from this node and to it. A subclass defines ``find(key)``, which returns the route.

    Attributes:
        cache: the routes that ``find`` need not be asked for, by keys that are exactly ``str``.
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

    def broadcast(self, key, message, skipped=None, nodes=None):
        """Send to the receivers of ``key`` except ``skipped``: here, and on ``nodes``, by default on all nodes.

        Raises:
            EncodeError, FrameTooLarge, LinkBusy: nobody gets it. After ``LinkBusy`` for a node of 0.3, all others do.
        """
        cdef tuple route = route_of(self, key)
        cdef Publisher publisher = self.scheduler.publisher
        busy = None if publisher is None else publish(publisher, self.scope, key, message, skipped, nodes, len(route))
        deliver_local(self.scheduler, route, key, message, skipped)
        if busy is not None:
            raise busy

    def deliver(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on this node, except ``skipped``."""
        deliver_local(self.scheduler, route_of(self, key), key, message, skipped)


cdef inline tuple route_of(Routes routes, object key):
    route = routes.cache.get(key) if type(key) is str else None
    return <tuple?>routes.find(key) if route is None else <tuple?>route
