# The routes of broadcasts: who gets those of a topic or group.
#
#    scheduler.routes[scope] ── Routes ── key ──> Route ─┬─ receivers   on this node: of the key, and of each pattern
#                                                        ├─ sinks       on this node, which take the bytes
#                                                        ├─ links       to the other nodes that get it
#                                                        └─ queues      of which one member each gets it
#
# The subclasses of ``Routes`` know who receives what: see runtime/broadcasts/routes.py. The core asks them only for the
# parts of a route that are stale, so the cost of a message does not depend on the subscriptions that it does not match.
# This file sends the broadcasts of PubSub and groups, and bus/routing.pxi the messages of a Bus.

from libc.math cimport INFINITY

cdef enum:
    STALE_LINKS = -1
    LOCAL_CLOCK_EVERY = 16              # a local broadcast is too cheap to read the clock each time


@cython.final
cdef class Route:
    """Who gets the broadcasts to one key."""
    cdef readonly object key
    cdef bint is_cached                 # the cache of its scope has it, so whoever holds it need not look it up
    cdef bytes head                     # of its broadcasts that skip nobody; None until the first one
    cdef HeadCache addressed_heads      # those of its addressed broadcasts; None until the first one
    cdef HeadCache protected_heads      # the same for protected messages, whose address may be None
    cdef HeadCache unpaced_heads        # and for the messages whose publishers do not wait
    cdef tuple receivers                # None while they are stale
    cdef readonly tuple sinks           # stale with the receivers
    cdef readonly tuple latest_links    # stale with the links
    cdef readonly dict queues           # by name, their members
    cdef int64_t queues_version         # they are stale unless this is the ``version`` of the table of members
    cdef readonly tuple links
    cdef int64_t links_version          # they are stale unless this is the ``links_version`` of the Publisher
    cdef bint must_encode               # a message that cannot be encoded is an error of its publisher
    cdef readonly double published_s    # when this node last broadcast to the key
    cdef readonly double promised_s     # the same, without the messages of ``offer``
    cdef bint is_best_effort            # it serves one message of ``offer``
    cdef Tally published
    cdef Tally received                 # from the latest publisher

    def __init__(self, key):
        self.key = key
        self.links = self.latest_links = self.sinks = ()
        self.links_version = self.queues_version = STALE_LINKS
        self.published_s = self.promised_s = -INFINITY

    def set_links(self, tuple links not None, *, bint must_encode, int64_t version=STALE_LINKS,
                  tuple latest_links not None=()):
        self.latest_links = tuple([<BroadcastLink?>link for link in latest_links])
        self.links = tuple([<BroadcastLink?>link for link in links])
        self.must_encode = must_encode
        self.links_version = version

    def set_queues(self, dict queues not None):
        self.queues = queues

    def invalidate(self):
        self.receivers = None
        self.links_version = STALE_LINKS

    def remove_sink(self, ended):
        """Do not keep a subscription that has ended, with its messages, until the next broadcast to the key.

        The other sinks stay, even if they are stale, because a broadcast on this route may be under way.
        """
        self.sinks = tuple([sink for sink in self.sinks if sink is not ended])


cdef class Routes:
    """Broadcasts in one scope. A subclass finds the routes.

    Attributes:
        cache: the routes, by keys that are exactly ``str`` or ``bytes``.
        published, received: the counts of this node's broadcasts, and of those of other nodes. Groups have None.
        addressing: knows the members of queues. Groups have None.
        addressed: the sinks that have an address, by that.
        histories, history: those of the node, and that of this scope. Groups have None.
    """
    cdef Scheduler scheduler
    cdef readonly str scope
    cdef readonly dict cache
    cdef public Tallies published, received
    cdef public BaseAddressing addressing
    cdef readonly dict addressed
    cdef Route last_route
    cdef readonly Histories histories
    cdef readonly History history

    def __init__(self, Scheduler scheduler not None, str scope not None):
        self.scheduler = scheduler
        self.scope = scope
        self.cache = {}
        self.addressed = {}

    def use_histories(self, Histories histories not None):
        self.histories = histories
        self.history = histories.of(self.scope)

    def broadcast(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on all nodes, except ``skipped``.

        Raises:
            EncodeError, FrameTooLarge, LinkBusy: nobody gets it.
        """
        broadcast_in(self, key, message, skipped)

    def publish(self, Delivery message not None):
        """Send a message of a Bus, after ``use_histories``. Raises as ``broadcast``."""
        if self.history is None:
            raise TypeError("the scope has no history")
        publish_message(self, message, clock_s(self.scheduler))

    def offer(self, Delivery message not None, narrow):
        """``publish``, but no close waits for it. ``narrow(route)`` may first remove links and queues."""
        if self.history is None:
            raise TypeError("the scope has no history")
        offer_on_route(self, message, narrow)

    def deliver(self, key, message, skipped=None):
        """Send to the receivers of ``key`` on this node, except ``skipped``."""
        cdef Route route = route_of(self, key)
        receivers_of(self, route)
        count_local(self, route)
        if route.sinks:
            share_with_sinks(route, delivery_of_broadcast(self, route, message))
        deliver_local(self.scheduler, receivers_of(self, route), route.key, message, skipped)

    def clear_cache(self):
        cdef Route route
        for route in self.cache.values():
            route.is_cached = False
        self.cache.clear()
        self.last_route = None

    def receivers_of(self, key):
        return receivers_of(self, route_of(self, key))


cdef int broadcast_in(Routes routes, object key, object message, object skipped) except -1:
    cdef Route route = fresh_route(routes, key)
    cdef tuple receivers = route.receivers
    cdef Publisher publisher = routes.scheduler.publisher
    if route.sinks or route.latest_links or route.queues:
        share_with_buses(routes, route, message, skipped)
    elif publisher is not None:
        publish(publisher, routes, route, message, skipped, len(receivers) > 0)
    return deliver_local(routes.scheduler, receivers, route.key, message, skipped)


cdef int share_with_buses(Routes routes, Route route, object message, object skipped) except -1:
    """Send a broadcast whose bytes are needed beyond the links that want all."""
    cdef Publisher publisher = routes.scheduler.publisher
    cdef bint is_heard_here = len(route.receivers) > 0
    if route.queues:
        check_room_of_queues(routes, route, False)
    cdef Delivery encoded = delivery_of_broadcast(routes, route, message)
    if publisher is not None:           # it raises if the message must be encoded, and cannot be
        publish(publisher, routes, route, message if is_gap(encoded) else encoded, skipped, is_heard_here)
    send_addressed_copies(routes, route, encoded)
    return share_with_sinks(route, encoded)


cdef int share_with_sinks(Route route, Delivery encoded) except -1:
    if not is_gap(encoded):
        return deliver_to_sinks(route, encoded)
    for sink in route.sinks:
        if not sink.is_member:
            sink.report_gap(new_gap(1, "invalid", encoded.publisher))
    return 0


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
    if routes.last_route is not None and routes.last_route.key is key:
        return routes.last_route
    return look_up_route(routes, key)


cdef Route look_up_route(Routes routes, object key):
    cdef bint is_plain = type(key) is str or type(key) is bytes
    cdef Route route = routes.cache.get(key) if is_plain else None
    if route is None:
        route = routes.add_route(key)
        if route is None or not is_plain or routes.cache.get(key) is not route:
            return <Route?>route
    route.is_cached = True
    routes.last_route = route
    return route


cdef inline Route fresh_route(Routes routes, object key):
    """Return the route for a broadcast of this node, with no stale part."""
    cdef Route route = route_of(routes, key)
    cdef Publisher publisher = routes.scheduler.publisher
    if publisher is not None and route.links_version != publisher.links_version:
        routes.find_links(route)
    if routes.addressing is not None and route.queues_version != routes.addressing.table.version:
        route.queues = routes.addressing.table.queues_of(routes.scope, topic_of(route)) or None
        route.queues_version = routes.addressing.table.version
        route.addressed_heads = route.protected_heads = route.unpaced_heads = None
    receivers_of(routes, route)
    return route


cdef inline bint is_fresh(Routes routes, Route route) noexcept:
    """Whether ``fresh_route`` would return a route of a Bus as it is."""
    return (route.links_version == links_version_of(routes.scheduler) and route.receivers is not None
            and route.queues_version == routes.addressing.table.version)


cdef inline tuple receivers_of(Routes routes, Route route):
    if route.receivers is None:
        route.sinks = tuple([<Sink?>sink for sink in routes.find_sinks(route.key)])
        route.receivers = routes.find_receivers(route.key)
    return route.receivers
