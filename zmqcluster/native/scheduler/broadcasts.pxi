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

# --- Delivery of a broadcast to the mailboxes of this node.
#
# A receiver that may be behind is first shown to ``Receivers.admit``, which counts what it loses: see
# runtime/subscribers.py.

cdef int64_t SUBSCRIBER_PERCENT = constants.SUBSCRIBER_PERCENT
cdef int64_t EVICTABLE_PERCENT = 10             # of the budget: while all mailboxes have less, no origins are needed
cdef int64_t BROADCAST_SAMPLE_INTERVAL = 61     # deliveries; a prime
cdef Py_ssize_t PUBLISHER_REFERENCES = 10       # that variables and arguments may hold while a message is broadcast


cdef class Receivers:
    """The processes of this node that have one subscription. They are never changed, but replaced as a whole.

    A subclass defines ``admit`` and ``add_loss``.

    Args:
        subscription: the origin of their messages, see eviction.pxi.
        pids: each process once for each time that it has subscribed.
        has_pattern: they get ``(key, message)`` instead of the message.
        backlog_maxes: for the processes that have one, the number of messages at which their mailbox is full.
    """
    cdef readonly object subscription
    cdef readonly list pids
    cdef readonly bint has_pattern
    cdef readonly dict backlog_maxes

    def __init__(self, subscription not None, list pids not None, bint has_pattern, dict backlog_maxes):
        self.subscription = subscription
        self.pids = pids
        self.has_pattern = has_pattern
        self.backlog_maxes = backlog_maxes or None

    def deliver(self, Scheduler scheduler not None, message, Ref alias):
        """Deliver an event of this node. If the subscription has an alias, it has ended with that."""
        if alias is None or alias in scheduler.aliases:
            deliver_to_receivers(scheduler, self, message, None)


cdef int deliver_route(Scheduler scheduler, tuple route, object key, object message, object skipped) except -1:
    cdef Receivers receivers
    for receivers in route:
        deliver_to_receivers(scheduler, receivers, (key, message) if receivers.has_pattern else message, skipped)
    return 0


cdef int deliver_to_receivers(Scheduler scheduler, Receivers receivers, object message, object skipped) except -1:
    for pid in receivers.pids:
        if skipped is None or pid != skipped:
            deliver_to_receiver(scheduler, receivers, <Pid?>pid, message)
    return 0


cdef int deliver_to_receiver(Scheduler scheduler, Receivers receivers, Pid pid, object message) except -1:
    """Deliver to one process of ``receivers``, within all of its bounds."""
    cdef Backlogs backlogs = scheduler.backlogs
    cdef PyObject* found = table_find(&scheduler.table, pid.id)
    backlogs.until_broadcast_sample -= 1
    if found != NULL and ((<Process>found).mailbox_rules & (HAS_BOUND | HAS_ORIGINS)
                          or backlogs.until_broadcast_sample <= 0 or is_above(backlogs, EVICTABLE_PERCENT)
                          or (<Process>found).flags & NEEDS_ORIGINS or may_lag(scheduler, receivers, pid)):
        return deliver_within_bounds(scheduler, receivers, pid, message)
    return deliver_unpaused(scheduler, pid, message)


cdef int deliver_within_bounds(Scheduler scheduler, Receivers receivers, Pid pid, object message) except -1:
    cdef Process process = scheduler.find_pid(pid)
    if process is None or not is_admitted(process, receivers, pid, message):
        return 0
    if is_undroppable(process, message):            # a Lagged that the program passes on
        return deliver_unpaused(scheduler, pid, message)
    cdef bint drops_old = process.mailbox_rules & HAS_BOUND and process.extras.policy == DROP_OLD
    cdef bint has_origins = process.mailbox_rules & HAS_ORIGINS and process.mailbox.used
    if drops_old:
        push_dropping_old(process, copy_for(process, message), receivers)
    elif has_origins or process.flags & NEEDS_ORIGINS or is_above(scheduler.backlogs, EVICTABLE_PERCENT):
        push_with_origin(process, copy_for(process, message), receivers)
    else:
        push_with_origin(process, copy_for(process, message), None)
    return measure_broadcast(process, receivers)


cdef int push_dropping_old(Process process, object message, Receivers receivers) except -1:
    if make_room(process, message):
        push_with_origin(process, message, receivers)
    return 0


cdef bint is_admitted(Process process, Receivers receivers, Pid pid, object message) except -1:
    cdef Scheduler scheduler = process.scheduler
    if (process.mailbox_rules & HAS_BOUND and process.extras.policy != DROP_OLD
            and queued_at(<PyObject*>process) >= process.extras.bound and not is_undroppable(process, message)):
        bound = process.extras.bound
        report_full(process)
        return receivers.admit(scheduler, pid, bound)
    if is_above(scheduler.backlogs, SUBSCRIBER_PERCENT) or may_lag(scheduler, receivers, pid):
        return receivers.admit(scheduler, pid, None)
    return True


cdef int measure_broadcast(Process process, Receivers receivers) except -1:
    """Unlike ``sample_arrival`` this counts a single message too: thousands of stuck listeners may have one each."""
    if process.exited or not process.mailbox.used:
        return 0
    cdef Backlogs backlogs = process.scheduler.backlogs
    if backlogs.until_broadcast_sample > 0 and process.mailbox.used > 1 and process.mailbox.used & 15 != 15:
        return 0
    cdef Py_ssize_t count = len(receivers.pids)
    cdef int64_t whole_bytes = charged_bytes(process, process.mailbox.used - 1, PUBLISHER_REFERENCES + count)
    cdef int64_t size_bytes = max(whole_bytes // count, last_message_bytes(process))   # more, if it is its own copy
    if size_bytes >= BACKLOG_BYTES_MIN:             # after a large one, the next is measured too
        backlogs.until_broadcast_sample = 0
    elif backlogs.until_broadcast_sample <= 0:
        backlogs.until_broadcast_sample = BROADCAST_SAMPLE_INTERVAL
    add_arrivals(process, size_bytes, 1)
    return 0


cdef inline bint is_above(Backlogs backlogs, int64_t percent) except -1:
    """Whether all mailboxes together have more than this part of the budget. A recount can only lower their sum."""
    cdef int64_t limit = backlogs.budget_bytes * percent
    return backlogs.all_bytes * 100 > limit and recent_bytes(backlogs) * 100 > limit


cdef inline bint may_lag(Scheduler scheduler, Receivers receivers, Pid pid) except -1:
    """Whether a receiver is losing messages already, or has reached its own bound."""
    if scheduler.lagging and pid in scheduler.lagging:
        return True
    if receivers.backlog_maxes is None:
        return False
    backlog_max = receivers.backlog_maxes.get(pid)
    return backlog_max is not None and queued_at(table_find(&scheduler.table, pid.id)) >= <uint64_t>backlog_max


# --- Routes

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


# --- Which subscribers of a node share the object of a broadcast, and which get a copy each.
#
#    the broadcast                                          its subscribers get
#    of a durable worker, on any node                       a copy each, unless it is immutable
#    from another node, with an array or a bytearray in it  a copy each
#    any other from another node                            one decoded object
#    any other of this node                                 the publisher's object; with ``copy_messages``, one copy
#
# With many subscribers, each copy is made when its subscriber takes the message. Until then their mailboxes share one
# PendingCopy, so a subscriber that is stuck or lags costs neither memory nor decoding.
#
# Between nodes, the head of a worker's broadcast has a length of 32 bits, where the encoder writes one of 8 bits. Nodes
# of 0.4 read both, but no further field. A head above 255 bytes has that form anyway, which only costs copies.

cdef extern from "string.h":
    void* memmem(const void* text, size_t text_bytes, const void* part, size_t part_bytes) noexcept nogil
    void* memmove(void* target, const void* source, size_t size_bytes) noexcept nogil

cdef enum:
    EXTENSION_8 = 0xc7                  # tags of msgpack
    EXTENSION_32 = 0xc9
    MARK_BYTES = 3                      # by which the second form is longer
    EAGER_COPIES_MAX = 2                # a PendingCopy holds the message twice

cdef tuple ARRAY_TAGS = (b"numpy.ndarray", b"numpy.void", b"bytearray")     # one is in each encoded writable buffer


@cython.final
cdef class PendingCopy:
    """Stands for a broadcast in mailboxes. Whatever takes a message from a mailbox calls ``as_taken``."""
    cdef object preview                 # what a selective receive examines
    cdef object make_copy
    cdef bint has_pattern


cdef inline object as_taken(object message):
    if type(message) is not PendingCopy:
        return message
    cdef PendingCopy pending = <PendingCopy>message
    if pending.has_pattern:
        return (pending.preview[0], pending.make_copy())
    return pending.make_copy()


cdef inline PyObject* preview_of(PyObject* message) noexcept:
    if type(<object>message) is PendingCopy:
        return <PyObject*>(<PendingCopy>message).preview
    return message


cdef int mark_if_of_worker(Buffer* buffer, size_t head_offset) except -1:
    """Mark the broadcast that fills ``buffer`` from ``head_offset`` on, if a worker is running."""
    if <uint8_t>buffer.bytes[head_offset] != EXTENSION_8 or not is_worker_running():
        return 0
    reserve(buffer, MARK_BYTES)
    cdef char* head = buffer.bytes + head_offset
    cdef uint8_t head_bytes = <uint8_t>head[1]
    memmove(head + 5, head + 2, buffer.used - head_offset - 2)
    head[0] = <char>EXTENSION_32
    store32(head + 1, head_bytes)
    buffer.used += MARK_BYTES
    return 0


cdef int deliver_local(Scheduler scheduler, tuple route, object key, object message, object skipped) except -1:
    """Deliver a broadcast of the running code."""
    if not route:
        return 0
    if scheduler.copy_messages and count_receivers(route, skipped) > 0:
        message = copy_message(message)
    if is_worker_running() and not is_immutable(message):
        make_copy = copier_of(message)
        return deliver_copies(scheduler, route, key, make_copy(), make_copy, skipped)
    return deliver_shared(scheduler, route, key, message, skipped)


cdef int deliver_decoded(Routes routes, tuple route, object key, object message, object skipped, const char* head,
                         const char* payload, const char* end) except -1:
    """Deliver a broadcast of another node. ``message`` was decoded from the bytes between ``payload`` and ``end``."""
    if has_one_receiver(route) or is_immutable(message):
        return deliver_shared(routes.scheduler, route, key, message, skipped)
    if <uint8_t>head[0] == EXTENSION_32 or may_have_array(payload, end - payload):
        return deliver_copies(routes.scheduler, route, key, message, partial(decode, payload[:end - payload]), skipped)
    return deliver_shared(routes.scheduler, route, key, message, skipped)


cdef inline int deliver_shared(Scheduler scheduler, tuple route, object key, object message, object skipped) except -1:
    if not scheduler.copy_messages:
        return deliver_route(scheduler, route, key, message, skipped)
    scheduler.copy_messages = False     # a copy for each would hide from a test that its subscribers share the object
    try:
        return deliver_route(scheduler, route, key, message, skipped)
    finally:
        scheduler.copy_messages = True


cdef int deliver_copies(Scheduler scheduler, tuple route, object key, object first, object make_copy,
                        object skipped) except -1:
    """Deliver ``first`` to one receiver, and a result of ``make_copy()`` to each other one."""
    cdef Receivers receivers
    cdef bint is_first = True
    if count_receivers(route, None) > EAGER_COPIES_MAX and not is_read_by_mailbox(first):
        return deliver_pending(scheduler, route, key, first, make_copy, skipped)
    for receivers in route:
        for pid in receivers.pids:
            if skipped is not None and pid == skipped:
                continue
            message = first if is_first else make_copy()
            is_first = False
            if receivers.has_pattern:
                message = (key, message)
            deliver_to_receiver(scheduler, receivers, <Pid?>pid, message)
    return 0


cdef int deliver_pending(Scheduler scheduler, tuple route, object key, object preview, object make_copy,
                         object skipped) except -1:
    cdef Receivers receivers
    cdef PendingCopy pending
    for receivers in route:
        pending = PendingCopy.__new__(PendingCopy)
        pending.preview = (key, preview) if receivers.has_pattern else preview
        pending.make_copy = make_copy
        pending.has_pattern = receivers.has_pattern
        deliver_to_receivers(scheduler, receivers, pending, skipped)
    return 0


cdef bint is_read_by_mailbox(object message) except -1:
    """Whether the class of a message decides how it is queued or dispatched."""
    return isinstance(without_topic(message), (Call, Cast, Down, Exit, LocalMessage, UndroppableMessage))


cdef object copier_of(object message):
    """Return a function that makes a copy of a local message."""
    if isinstance(message, LocalMessage):
        return partial(copy_value, message)
    try:
        encoded = encode(message)
        if not is_partial(encoded) and type(decode(encoded)) is type(message):
            return partial(decode, encoded)
    except ClusterError:
        pass                            # within a node, a message need not be encodable
    return partial(copy_data, copy_data(message))   # the worker may change its own before the last copy is made


cdef inline bint is_immutable(object message) except -1:
    return count_parts(message, IMMUTABLE_PARTS_MAX) >= 0


cdef bint may_have_array(const char* payload, size_t size_bytes) except -1:
    """Whether an encoded value has an array at any depth. A text that names one counts too."""
    cdef bytes tag
    for tag in ARRAY_TAGS:
        if memmem(payload, size_bytes, <const char*>tag, len(tag)) != NULL:
            return True
    return False


cdef inline bint has_one_receiver(tuple route) except -1:
    return len(route) == 1 and len((<Receivers?>route[0]).pids) == 1


cdef Py_ssize_t count_receivers(tuple route, object skipped) except -1:
    cdef Receivers receivers
    cdef Py_ssize_t count = 0
    for receivers in route:
        count += len(receivers.pids)
        if skipped is not None:
            count -= receivers.pids.count(skipped)
    return count
