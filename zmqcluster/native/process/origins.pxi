# The origins of the messages in a mailbox: the subscription that each one came from, or None for a direct message.
#
#    mailbox   [ . m m m m m . . ]
#    by_slot   [ ? - A A - B ? ? ]      written at each delivery, so taking a message costs nothing here
#
# A broadcast may be dropped from a mailbox only if its origin is known, because its subscriber must get ``Lagged``.
# Origins are recorded from when broadcast_receivers.pxi asks for them until a delivery finds the mailbox empty.

@cython.final
cdef class Origins:
    cdef list by_slot               # as long as the capacity of the ring
    cdef object add_loss            # see Receivers
    cdef uint32_t length            # of the mailbox, when it was last seen
    cdef double behind_since_s      # about when the oldest message arrived
    cdef object after_gap           # the message behind the Lagged that the policy drop_old has left
    cdef bint has_read              # since ``after_gap`` was set


cdef inline Origins origins_of(Process process):
    return process.extras.origins if process.mailbox_rules & HAS_ORIGINS else None


cdef int begin_origins(Process process, object add_loss) except -1:
    cdef Origins origins = Origins.__new__(Origins)
    origins.by_slot = [None] * process.mailbox.capacity
    origins.add_loss = add_loss
    origins.behind_since_s = clock_s(process.scheduler)
    process.ensure_extras()
    process.extras.origins = origins
    process.mailbox_rules |= HAS_ORIGINS
    return 0


cdef int end_origins(Process process) except -1:
    if process.mailbox_rules & HAS_ORIGINS:
        process.mailbox_rules &= ~HAS_ORIGINS
        process.extras.origins = None
    return 0


cdef int record_origin(Process process, object subscription) except -1:
    """Record the origin of the message that is pushed next."""
    cdef Ring* ring = &process.mailbox
    cdef Origins origins = origins_of(process)
    cdef list in_order
    notice_reading(process, origins)
    if ring.used == ring.capacity:
        in_order = origins.by_slot[ring.head:] + origins.by_slot[:ring.head]
        ring_grow(ring)
        origins.by_slot = in_order + [None] * (ring.capacity - ring.used)
    origins.by_slot[ring_slot(ring, ring.used)] = subscription
    origins.length += 1
    return 0


cdef int notice_reading(Process process, Origins origins) except -1:
    cdef uint32_t length = queued_at(<PyObject*>process)
    cdef double now_s
    if length < origins.length:
        now_s = clock_s(process.scheduler)
        origins.behind_since_s = now_s - (now_s - origins.behind_since_s) * length / origins.length
        origins.has_read = True
    origins.length = length
    return 0


cdef object origin_at(Process process, uint32_t position):
    cdef Origins origins = origins_of(process)
    if origins is None or ring_at(&process.mailbox, position) == NULL:
        return None
    return origins.by_slot[ring_slot(&process.mailbox, position)]


def keep_origins():
    """Record the origin of each further message of the running server, for ``taken_origin``."""
    cdef Process running = running_process()
    if running is not None and running.behaviour is not None:
        running.ensure_extras()
        running.flags |= NEEDS_ORIGINS


def taken_origin():
    """The origin of the message that the running server is handling."""
    cdef Process running = running_process()
    if running is None or not running.flags & NEEDS_ORIGINS:
        return None
    return running.extras.taken_origin


cdef dict save_origins(Process process):
    """Call this before a mailbox is rebuilt, and ``restore_origins`` with the result afterwards."""
    cdef uint32_t position
    if not process.mailbox_rules & HAS_ORIGINS:
        return None
    cdef dict by_address = {}
    for position in reversed(range(process.mailbox.used)):
        by_address.setdefault(<size_t>ring_at(&process.mailbox, position), []).append(origin_at(process, position))
    return by_address


cdef int restore_origins(Process process, dict by_address) except -1:
    cdef uint32_t position
    cdef Origins origins = origins_of(process)
    if origins is None:
        return 0
    origins.by_slot = [None] * process.mailbox.capacity
    origins.length = process.mailbox.used
    for position in range(process.mailbox.used):
        subscriptions = by_address.get(<size_t>ring_at(&process.mailbox, position))
        if subscriptions:
            origins.by_slot[ring_slot(&process.mailbox, position)] = subscriptions.pop()
    return 0
