# Admission control: a call of ``publish`` takes the room that its message needs, in the caller's thread.
#
#    plain        publish ──nothing is full──────────────────────────────> outbox ──> the usual route
#                    └──the Limits of its scope──> takes from each Allowance ──┘
#    wait=True    publish ──> Gate of the topic ──books a place in each Window──> Booking ──> outbox ──> route_booking
#
# An *allowance* is what this node may still send to a subscription or a link that is full. A *window* is the room that
# one subscription has for this node's *protected* messages, which neither a link nor a backlog drops. The subscription
# frees that room with credit: see backlog.pxi. runtime/broadcasts/back_pressure decides on both kinds of room. A caller
# that finds no room waits in bus/waiting_calls.py, outside the outbox, so it delays nobody else.
#
# Invariant: a booking is made and put into the outbox under one lock. So when the loop has called ``invalidate`` and
# flushed the outboxes, no booking of an older gate is left.

# --- allowances

cdef class BaseAllowance:
    """The last message may exceed it. The lock of its ``Limits`` guards the counts."""
    cdef public int64_t left_count, left_bytes

    @property
    def has_room(self):
        return is_allowed(self)


cdef inline bint is_allowed(BaseAllowance allowance) noexcept:
    return allowance.left_count > 0 and allowance.left_bytes > 0


cdef class BaseLimits:
    """The allowances of one scope at one moment. A subclass defines ``groups_for``, which any thread may call.

    Attributes:
        by_topic: the cached results of ``groups_for``. A message needs one allowance of each group.
    """
    cdef ReentrantLock lock
    cdef readonly dict by_topic

    def __init__(self, ReentrantLock lock not None):
        self.lock = lock
        self.by_topic = {}


cdef bint take_allowances(BaseLimits limits, Delivery message, tuple groups) except -1:
    """Take a place in all groups or in none. None stands for the groups of the message's topic."""
    cdef BaseAllowance allowance
    if groups is None:
        groups = limits.by_topic.get(message.topic)
    if groups is None:
        groups = limits.groups_for(message.topic)
    limits.lock.acquire()
    try:
        for group in groups:
            if first_allowed(<tuple>group) is None:
                return False
        for group in groups:
            allowance = first_allowed(<tuple>group) or <BaseAllowance>(<tuple>group)[0]  # two groups may share a link
            allowance.left_count -= 1
            allowance.left_bytes -= backlog_bytes_of(message)
        return True
    finally:
        limits.lock.release()


cdef inline BaseAllowance first_allowed(tuple group):
    for allowance in group:
        if is_allowed(<BaseAllowance>allowance):
            return <BaseAllowance>allowance
    return None


cdef inline bint admit_message(BaseOutbox outbox, Delivery message) except -1:
    """Return whether a message may enter an open outbox. It must not pass an earlier one of its topic that waits."""
    if not outbox.limits and not outbox.held_topics:
        return True
    if message.can_wait and not message.is_admitted and message.topic in outbox.held_topics:
        return False
    return admit_oldest(outbox, message, None)


cdef bint admit_oldest(BaseOutbox outbox, Delivery message, tuple groups) except -1:
    if message.is_admitted or not message.can_wait:
        return True
    limits = outbox.limits.get(outbox.routes.scope)
    message.is_admitted = limits is None or take_allowances(<BaseLimits>limits, message, groups)
    return message.is_admitted


# --- windows

cdef enum:
    WINDOW_BYTES = 8 * 1024 * 1024      # the last message may exceed it

CREDIT_WINDOW_BYTES = WINDOW_BYTES


cdef class BaseWindow:
    """All counts are totals since the window was opened. The lock of its table guards those that callers read."""
    cdef public BaseMember member       # None for an ordinary subscription
    cdef public str queue
    cdef int64_t count_max
    cdef int64_t booked_count, booked_bytes
    cdef readonly int64_t sent_count, sent_bytes
    cdef readonly int64_t freed_count, freed_bytes
    cdef int64_t last_turn

    def __init__(self, int64_t count_max):
        self.count_max = count_max

    @property
    def has_room(self):
        return has_room(self)


cdef class BaseWindows:
    """The base of the table of a node's windows. A subclass defines ``on_stale_booking``."""
    cdef ReentrantLock lock
    cdef readonly int64_t version       # a gate of another version is stale
    cdef int64_t turn

    def __cinit__(self, *_):
        self.lock = ReentrantLock()

    def invalidate(self):
        with self.lock:
            self.version += 1

    def set_freed(self, BaseWindow window not None, int64_t freed_count, int64_t freed_bytes):
        with self.lock:
            window.freed_count = freed_count
            window.freed_bytes = freed_bytes


@cython.final
cdef class Gate:
    """The windows that a message to one topic needs: all of ``windows``, and one of each tuple in ``groups``."""
    cdef BaseWindows table
    cdef readonly int64_t version
    cdef readonly tuple windows
    cdef readonly tuple groups
    cdef frozenset links                # to the nodes of ``windows``

    def __init__(self, BaseWindows table not None, windows, groups, links):
        self.table = table
        self.version = table.version
        self.windows = tuple([<BaseWindow?>window for window in windows])
        self.groups = tuple([tuple([<BaseWindow?>window for window in group]) for group in groups])
        self.links = frozenset(links)

    def book(self, Delivery message not None):
        """Return a Booking, which the caller must route or cancel, or None if there is no room."""
        cdef Booking booking = new_booking(self, message)
        with self.table.lock:
            return booking if book(booking) else None


@cython.final
@cython.no_gc                           # only the ring of an outbox keeps it, which hides it from the collector anyway
@cython.freelist(1024)
cdef class Booking:
    """A message that has a place in the windows of its gate."""
    cdef Delivery message
    cdef Gate gate
    cdef BaseWindow first_chosen        # of the first group; None without groups
    cdef list further_chosen            # of each further group; None without any
    cdef bint is_settled                # it was routed or cancelled

    def cancel(self):
        cancel_booking(self)


cdef inline Booking new_booking(Gate gate, Delivery message):
    cdef Booking booking = Booking.__new__(Booking)
    booking.gate = gate
    booking.message = message
    if len(gate.groups) > 1:
        booking.further_chosen = [None] * (len(gate.groups) - 1)        # ``book`` allocates nothing under the lock
    return booking


cdef inline BaseWindow chosen_at(Booking booking, Py_ssize_t index):
    return booking.first_chosen if index == 0 else <BaseWindow>booking.further_chosen[index - 1]


cdef inline bint has_room(BaseWindow window) noexcept:
    return (window.booked_count - window.freed_count < window.count_max
            and window.booked_bytes - window.freed_bytes < WINDOW_BYTES)


cdef bint book(Booking booking) except -1:
    """Take a place in all windows or in none. The caller holds the lock."""
    cdef Gate gate = booking.gate
    cdef Py_ssize_t index
    if gate.version != gate.table.version:
        return False
    for window in gate.windows:
        if not has_room(<BaseWindow>window):
            return False
    for index in range(len(gate.groups)):
        window = least_busy_window(<tuple>gate.groups[index])
        if window is None:
            return False
        if index == 0:
            booking.first_chosen = <BaseWindow>window
        else:
            booking.further_chosen[index - 1] = window
    return add_to_booked(booking, 1) == 0


cdef BaseWindow least_busy_window(tuple group):
    """Of the windows that have room, return the one with the least outstanding work. Equal ones take turns."""
    cdef BaseWindow best = None, window
    cdef int64_t count, best_count = 0
    for each in group:
        window = <BaseWindow>each
        if has_room(window):
            count = window.member.outstanding_count + window.booked_count - window.sent_count
            if best is None or count < best_count or (count == best_count and window.last_turn < best.last_turn):
                best = window
                best_count = count
    return best


cdef int add_to_booked(Booking booking, int64_t count) except -1:
    cdef Py_ssize_t index
    cdef BaseWindow chosen
    cdef int64_t size_bytes = count * <int64_t>backlog_bytes_of(booking.message)
    for window in booking.gate.windows:
        (<BaseWindow>window).booked_count += count
        (<BaseWindow>window).booked_bytes += size_bytes
    for index in range(len(booking.gate.groups)):
        chosen = chosen_at(booking, index)
        chosen.booked_count += count
        chosen.booked_bytes += size_bytes
        booking.gate.table.turn += 1
        chosen.last_turn = booking.gate.table.turn
    return 0


cdef int cancel_booking(Booking booking) except -1:
    """Give its places back, unless it was routed."""
    if booking.is_settled:
        return 0
    booking.is_settled = True
    with booking.gate.table.lock:
        return add_to_booked(booking, -1)


# --- callers

cdef inline Gate gate_of(BaseOutbox outbox, Delivery message, object queue):
    """A call that requires a queue group has a gate of its own."""
    return <Gate>outbox.gates.get(message.topic if queue is None else (message.topic, queue))


cdef bint offer_booked(BaseOutbox outbox, Delivery message, object queue) except -1:
    """Return whether a message for which all subscriptions have room is sent, or the outbox has taken it."""
    if may_publish_directly(outbox, message) and publish_directly(outbox, message, True, queue):
        return True
    cdef Gate gate = gate_of(outbox, message, queue)
    if gate is None or exceeds(outbox, message, outbox.count_max, outbox.bytes_max):
        return False
    cdef Booking booking = new_booking(gate, message)
    cdef Pushed pushed = REFUSED_BY_OUTBOX
    gate.table.lock.acquire()
    try:
        if book(booking):
            pushed = push_item(outbox, booking)
            if pushed == REFUSED_BY_OUTBOX:
                add_to_booked(booking, -1)
    finally:
        gate.table.lock.release()
    if pushed == NEEDS_WAKE:
        schedule_run(outbox)
    return pushed != REFUSED_BY_OUTBOX


cdef bint route_booked_at_once(BaseOutbox outbox, Delivery message, object queue, double now_s) except -1:
    """``offer_booked`` on the loop or in a direct send, where the message skips the outbox."""
    cdef Gate gate = gate_of(outbox, message, queue)
    if gate is None or outbox.is_in_context or not is_clear_for_task(outbox):
        return False
    cdef Booking booking = new_booking(gate, message)
    gate.table.lock.acquire()
    try:
        if not book(booking):
            return False
    finally:
        gate.table.lock.release()
    PyContext_Enter(outbox.context)
    outbox.is_in_context = True
    try:
        route_booking(outbox.routes, booking, now_s)
    finally:
        outbox.is_in_context = False
        PyContext_Exit(outbox.context)
    return True


# --- on the loop

cdef int route_booking(Routes routes, Booking booking, double now_s) except -1:
    """``publish_on_route`` for a booked message. It never raises LinkBusy: the windows bound what waits in a link.

    Raises FrameTooLarge, and then nobody gets the message.
    """
    cdef Delivery message = booking.message
    cdef Publisher publisher = routes.scheduler.publisher
    if routes.addressing.has_unassigned:        # earlier messages must not follow this one
        routes.addressing.assign_first_broadcasts()
    cdef Route route = route_for(routes, message)
    cdef bint is_heard_here = len(route.receivers) > 0, goes_further = has_further_receivers(route)
    cdef size_t envelope_bytes = PyBytes_GET_SIZE(head_of(routes.scope, route)) + message.size_bytes + OVERHEAD_BYTES
    if envelope_bytes > MESSAGE_BYTES_MAX:
        cancel_booking(booking)
        raise FrameTooLarge(envelope_bytes, MESSAGE_BYTES_MAX)
    message.publisher = routes.scheduler.node
    message.is_retained = False
    message.is_protected = booking.is_settled = True
    count_as_sent(booking)
    if publisher is not None:
        publisher.published_s = now_s
        send_booked(publisher, routes, route, booking)
        note_published(publisher, routes, route, message.size_bytes, is_heard_here)
    else:
        stamp_message(routes.histories, message, now_s)
        record_message(routes.histories, routes.history, message, 0)
    if route.queues:
        assign_booked(routes, route, booking)
    if goes_further:
        serve_further_receivers(routes, route, message, is_heard_here)
    if booking.gate.version != booking.gate.table.version:
        chosen = [chosen_at(booking, index) for index in range(len(booking.gate.groups))]
        booking.gate.table.on_stale_booking(message, booking.gate, chosen, route.queues)
    return 0


cdef inline int count_as_sent(Booking booking) except -1:
    cdef Py_ssize_t index
    cdef BaseWindow chosen
    cdef int64_t size_bytes = backlog_bytes_of(booking.message)
    for window in booking.gate.windows:
        (<BaseWindow>window).sent_count += 1
        (<BaseWindow>window).sent_bytes += size_bytes
    for index in range(len(booking.gate.groups)):
        chosen = chosen_at(booking, index)
        chosen.sent_count += 1
        chosen.sent_bytes += size_bytes
    return 0


cdef int send_booked(Publisher publisher, Routes routes, Route route, Booking booking) except -1:
    """``send_numbered``. A node without a window makes nobody wait, so its link drops the message if it is full."""
    cdef Delivery message = booking.message
    cdef bytes head = head_of(routes.scope, route)
    cdef BroadcastLink link
    stamp_message(publisher.histories, message, publisher.published_s)
    for each in route.links:
        link = <BroadcastLink>each
        link.totals.add_one(routes.scope)
        own_head = protected_head(routes.scope, route, None) if link.gives_credit else head
        if link in booking.gate.links:
            send_protected(link, own_head, message, running_id())
        elif not send_unless_full(link, routes.scope, route.key, own_head, message, running_id()):
            publisher.scheduler.call_hook("on_overload", ("broadcast_dropped", link.connection.node, 1))
    return record_message(publisher.histories, routes.history, message, PyBytes_GET_SIZE(head))


cdef int assign_booked(Routes routes, Route route, Booking booking) except -1:
    """Give the message to the chosen member of each queue group, or to another one if that member has left."""
    cdef BaseWindow window
    cdef bint is_current = booking.gate.version == booking.gate.table.version
    note_assigned(routes, route.queues)
    for queue, members in route.queues.items():
        window = chosen_in(booking, <str>queue)
        if window is None or not (is_current or window.member in members) or not is_reachable(routes, window.member):
            assign_to_member(routes.addressing, routes.scope, route, <list>members, booking.message, running_id(),
                             window is not None)
        else:
            window.member.outstanding_count += 1
            send_to_member(routes.addressing, routes.scope, route, window.member, booking.message, running_id(), True)
    return 0


cdef inline BaseWindow chosen_in(Booking booking, str queue):
    cdef Py_ssize_t index
    for index in range(len(booking.gate.groups)):
        window = chosen_at(booking, index)
        if window.queue == queue:
            return window
    return None


cdef inline bint is_reachable(Routes routes, BaseMember member) except -1:
    """An earlier send may have ended the session."""
    return link_of(routes.addressing, member) is not None or member.node == routes.scheduler.node
