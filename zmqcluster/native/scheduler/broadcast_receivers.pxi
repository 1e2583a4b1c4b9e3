# Delivery of a broadcast to the mailboxes of this node.
#
# A receiver that may be behind is first shown to ``Receivers.admit``, which counts what it loses: see
# runtime/subscribers.py.

cdef int64_t SUBSCRIBER_PERCENT = constants.SUBSCRIBER_PERCENT


cdef class Receivers:
    """The processes of this node that have one subscription. They are never changed, but replaced as a whole.

    Args:
        pids: each process once for each time that it has subscribed.
        has_pattern: they get ``(key, message)`` instead of the message.
        backlog_maxes: for the processes that have one, the number of messages at which their mailbox is full.
    """
    cdef readonly list pids
    cdef readonly bint has_pattern
    cdef readonly dict backlog_maxes

    def __init__(self, list pids not None, bint has_pattern, dict backlog_maxes):
        self.pids = pids
        self.has_pattern = has_pattern
        self.backlog_maxes = backlog_maxes or None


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
    cdef bint is_short_of_memory = (
        recent_bytes(scheduler.backlogs) * 100 > scheduler.backlogs.budget_bytes * SUBSCRIBER_PERCENT)
    if (is_short_of_memory or may_lag(scheduler, receivers, pid)) and not receivers.admit(pid):
        return 0
    try:
        deliver_unpaused(scheduler, pid, message)
    except MailboxFull:                             # a mailbox with a bound of its own, which has reported that
        pass
    return 0


cdef inline bint may_lag(Scheduler scheduler, Receivers receivers, Pid pid) except -1:
    """Whether a receiver is losing messages already, or has reached its own bound."""
    if scheduler.lagging and pid in scheduler.lagging:
        return True
    if receivers.backlog_maxes is None:
        return False
    backlog_max = receivers.backlog_maxes.get(pid)
    return backlog_max is not None and queued_at(table_find(&scheduler.table, pid.id)) >= <uint64_t>backlog_max
