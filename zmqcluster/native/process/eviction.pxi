# Dropping messages that are in a mailbox already: for the policy drop_old, and from a subscriber that is stuck.
#
# Freeing a message may run code of the program, so each function holds what it drops until the mailbox is consistent.

# --- The origins of the messages in a mailbox: the subscription that each one came from, or None for a direct message.
#
#    mailbox   [ . m m m m m . . ]
#    by_slot   [ ? - A A - B ? ? ]      written at each delivery, so taking a message costs nothing here
#
# A broadcast may be dropped from a mailbox only if its origin is known, because its subscriber must get ``Lagged``.
# Origins are recorded from when broadcasts.pxi asks for them until a delivery finds the mailbox empty.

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


# --- Dropping messages

cdef int drop_oldest(Process process, object arriving) except -1:
    """Drop the first message that is not undroppable. A broadcast leaves a ``Lagged`` in its place."""
    cdef Origins origins = origins_of(process)
    cdef uint32_t start = 0
    cdef uint32_t position = find_droppable(process, 0)
    if origins is not None and position < process.mailbox.used:
        notice_reading(process, origins)
        if origins.has_read and ring_at(&process.mailbox, position) == <PyObject*>origins.after_gap:
            # It has just taken a Lagged. If this message became the next one, it would read nothing else in a flood.
            start = position + 1
            position = find_droppable(process, start)
    if position == process.mailbox.used:
        return 0
    dropped = <object>ring_at(&process.mailbox, position)
    process.extras.dropped_count += 1
    if origin_at(process, position) is None:
        remove_slot(process, position)
    else:
        replace_by_lagged(process, start, position)
        if start == 0:
            mark_gap(process, arriving)
    if type(dropped) is Call:
        (<Call>dropped).fail_with(MailboxFull(process.pid(), process.extras.bound))
    return 0


cdef int64_t find_droppable(Process process, uint32_t start) except -1:
    """The position of the first message from ``start`` on that may be dropped; without one, the end of the mailbox."""
    cdef uint32_t position
    cdef PyObject* message
    for position in range(start, process.mailbox.used):
        message = ring_at(&process.mailbox, position)
        if message != NULL and not is_undroppable(process, <object>message):
            return position
    return process.mailbox.used


cdef int replace_by_lagged(Process process, uint32_t start, uint32_t position) except -1:
    """Count the broadcast at ``position`` in the ``Lagged`` of its subscription from ``start`` on, or in a new one."""
    cdef Ring* ring = &process.mailbox
    cdef uint32_t earlier
    add_loss = origins_of(process).add_loss
    subscription = origin_at(process, position)
    for earlier in range(start, position):
        if origin_at(process, earlier) == subscription:
            ring_replace(ring, earlier, add_loss(subscription, <object>ring_at(ring, earlier)))
            return remove_slot(process, position)
    ring_replace(ring, position, add_loss(subscription, None))
    return 0


cdef int mark_gap(Process process, object arriving) except -1:
    cdef Origins origins = origins_of(process)
    cdef uint32_t position = find_droppable(process, 0)
    origins.has_read = False
    if position < process.mailbox.used:
        origins.after_gap = <object>ring_at(&process.mailbox, position)
    else:
        origins.after_gap = arriving
    return 0


cdef int remove_slot(Process process, uint32_t position) except -1:
    """Remove a message, and move up those before it. Holes behind a message that stays would add up without a bound."""
    cdef Ring* ring = &process.mailbox
    cdef Origins origins = origins_of(process)
    cdef PyObject* removed = ring_at(ring, position)
    while position:
        ring.slots[ring_slot(ring, position)] = ring_at(ring, position - 1)
        if origins is not None:
            origins.by_slot[ring_slot(ring, position)] = origins.by_slot[ring_slot(ring, position - 1)]
        position -= 1
    ring_pop(ring)
    if origins is not None:
        origins.length -= 1
    Py_XDECREF(removed)
    return 0


def evict_broadcasts(Scheduler scheduler not None, Pid pid not None):
    """Drop the broadcasts of known origin, which are the newest, from a mailbox. Return their count by subscription."""
    cdef Process process = scheduler.find_pid(pid)
    cdef uint32_t position
    cdef dict counts = {}
    cdef list kept = []
    if process is None or not process.mailbox_rules & HAS_ORIGINS:
        return counts
    held = ring_list(&process.mailbox)
    for position in range(process.mailbox.used):
        if ring_at(&process.mailbox, position) == NULL:
            continue
        message = <object>ring_at(&process.mailbox, position)
        subscription = origin_at(process, position)
        if subscription is None or is_undroppable(process, message):
            kept.append(message)
        else:
            counts[subscription] = counts.get(subscription, 0) + 1
    end_origins(process)
    replace_mailbox(process, kept)
    process.extras.dropped_count += 1               # a selective receive starts again
    scan(process, ensure_backlog(process))
    return counts


def evictable_backlogs(Scheduler scheduler not None, bint have_shares_changed):
    """Measure the mailboxes that have origins, and return the pids of their processes."""
    cdef MailboxBacklog backlog
    cdef Process process
    cdef list pids = []
    for backlog in list(scheduler.backlogs.by_id.values()):
        process = scheduler.find_any(backlog.id)
        if process is None or process.exiting or process.bits.never_paused or not process.mailbox_rules & HAS_ORIGINS:
            continue
        if have_shares_changed or backlog.added_bytes > backlog.scanned_bytes // 8:
            rescan(process, backlog)
        pids.append(process.pid())
    refresh_all(scheduler.backlogs)
    return pids


def behind_for_s(Scheduler scheduler not None, Pid pid not None):
    """An estimate of how long the oldest message of a process has waited, at most since its origins began."""
    cdef Process process = scheduler.find_pid(pid)
    if process is None or not process.mailbox_rules & HAS_ORIGINS:
        return 0.0
    notice_reading(process, process.extras.origins)
    return clock_s(scheduler) - process.extras.origins.behind_since_s
