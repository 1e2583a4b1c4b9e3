# Delivery of a broadcast to the mailboxes of this node.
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
        subscription: the origin of their messages, see origins.pxi.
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
