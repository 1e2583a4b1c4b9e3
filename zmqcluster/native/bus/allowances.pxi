# Flow control for a plain ``publish``: the caller's side. runtime/broadcasts/allowances.py decides who is full.
#
#    any thread     publish ──nothing is full──────────────────────────────> outbox ──> the usual route
#                      └──the Limits of its scope──> takes from each Allowance ──┘
#
# An *allowance* is what this node may still send to a subscription or a link that is full. A caller that finds one used
# up waits in bus/waiting_calls.py, outside the outbox, so it delays nobody else.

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


cdef bint take_allowances(BaseLimits limits, Delivery message) except -1:
    """Take a place in all groups or in none."""
    cdef BaseAllowance allowance
    cdef tuple groups = limits.by_topic.get(message.topic)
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
    return admit_oldest(outbox, message)


cdef bint admit_oldest(BaseOutbox outbox, Delivery message) except -1:
    if message.is_admitted or not message.can_wait:
        return True
    limits = outbox.limits.get(outbox.routes.scope)
    message.is_admitted = limits is None or take_allowances(<BaseLimits>limits, message)
    return message.is_admitted
