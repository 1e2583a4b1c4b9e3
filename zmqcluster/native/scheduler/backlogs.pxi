# The bytes in the mailboxes of a node, and the pressure that each mailbox puts on its senders.
#
# Taking a message costs nothing here, and delivering one only a count: arrivals are sampled. Large messages are sampled
# often, and every one is when room is short. A mailbox with more than BACKLOG_BYTES_MIN gets a MailboxBacklog. Its size
# grows by the samples, and shrinks in proportion to the length. Before that estimate stops a sender, all messages are
# read.
#
# The limits of a mailbox are fractions of the room that the node has left, so a single mailbox may be large, and many
# share the budget. Source: Choudhury and Hahne, dynamic thresholds for the queues of a switch.
#
#    pressure     a mailbox that is alone     its senders (back_pressure.pxi)
#    FULL         a quarter of the budget     are paused
#    REFUSING     four fifths of it           get MailboxOverloaded
#
# A process that is paused cannot read, so it passes the pressure on, one level lower, as soon as it has a small
# backlog: a pipeline slows down at its source. In a cycle the level falls with each pause, to none, or for a full
# mailbox to IN_CIRCLE. Source: the muted actors of Pony.
#
# A message above a sixteenth of the budget is huge. More than that sixteenth counts only of memory that nothing else
# refers to, and not for one message of the node: neither a reference to the program's state nor a single message of
# any size closes a mailbox.
#
# A process that takes no message may wait for one that a paused sender has yet to send, so its limit for FULL rises.

cdef enum Pressure:
    NO_PRESSURE = 0                 # the levels up to FULL are passed on
    IN_CIRCLE = 1
    FULL = 5
    REFUSING = 6

cdef uint32_t SHORT_MAILBOX = 64    # with a huge message, it is read again at each look
cdef int64_t RESCANNED_MAX = 16_384  # messages of all mailboxes together
cdef int64_t BACKLOG_BYTES_MIN = constants.BACKLOG_BYTES_MIN
cdef int64_t SAMPLE_BYTES = constants.SAMPLE_BYTES
cdef int64_t SAMPLE_INTERVAL_MAX = constants.SAMPLE_INTERVAL_MAX
cdef uint64_t SENDER_PAUSE_NS_MAX = constants.SENDER_PAUSE_NS_MAX
cdef double PRESSURE_POLL_S = constants.PRESSURE_POLL_S


@cython.final
@cython.no_gc
cdef class MailboxBacklog:
    """The messages that wait for one process; with the id 0, for all of them."""
    cdef uint64_t id
    cdef int64_t size_bytes
    cdef int64_t counted_bytes          # in the total: what one mailbox holds beyond its limit closes no other
    cdef uint32_t length                # for which the size holds
    cdef int64_t scanned_bytes          # when all messages were last read
    cdef uint32_t scanned_length
    cdef int64_t added_bytes            # since then
    cdef int64_t probed_bytes           # the largest message for which ``probe_shares`` has read them
    cdef int64_t extra_bytes            # by which its limit for FULL has risen
    cdef uint64_t review_ns             # when extra_bytes changes next
    cdef uint64_t full_turn             # of the scheduler, in which it became full
    cdef uint64_t stop_search_ns        # when the mailbox may next be searched for a request to stop
    cdef bint is_stopping               # one was found
    cdef bint has_huge                  # message, at the last scan
    cdef bint has_shrunk                # since the last review
    cdef bint is_full                   # its pressure may still be a lower one that it passes on
    cdef uint8_t pressure
    cdef uint8_t passed_pressure        # of the mailbox that has paused this process, less one
    cdef uint64_t passed_until_ns       # 0: it passes none on
    cdef dict told                      # (PeerConnection, key) -> None: who knows the pressure, see senders.pxi


@cython.final
cdef class Backlogs(Runnable):
    """All backlogs of a node, and the processes that are paused for a mailbox. Its timer runs under pressure."""
    cdef int64_t budget_bytes
    cdef dict by_id                     # id of the process -> MailboxBacklog
    cdef MailboxBacklog total
    cdef int64_t all_bytes              # with what the total leaves out
    cdef uint64_t recount_ns            # when all_bytes is next corrected for a reader
    cdef int64_t filled_count           # of backlogs that are not empty
    cdef int64_t sample_interval        # in messages
    cdef int64_t until_broadcast_sample  # in deliveries: see broadcasts.pxi
    cdef int64_t peak_bytes             # under pressure, since memory was last returned to the system
    cdef MailboxBacklog spared          # has the huge message that does not count in full
    cdef int64_t spared_bytes           # of that message, which are not counted
    cdef bint is_polling
    cdef dict pauses                    # Process -> Pause

    def __cinit__(self):
        self.budget_bytes = constants.MAILBOX_BYTES_MAX
        self.by_id = {}
        self.total = MailboxBacklog.__new__(MailboxBacklog)
        self.sample_interval = 1
        self.pauses = {}

    def __dealloc__(self):
        disarm(self)

    cdef int on_timer(self) except -1:
        self.is_polling = False
        if self.pauses:
            poll_later(self)                        # first, so that no error below leaves a process paused forever
        if refresh_all(self):
            poll_later(self)
        end_pauses(self)
        return 0 if self.is_polling else trim_when_drained(self)


cdef int poll_later(Backlogs backlogs) except -1:
    backlogs.peak_bytes = max(backlogs.peak_bytes, backlogs.total.size_bytes)
    if not backlogs.is_polling and not backlogs.scheduler.closing:
        backlogs.is_polling = True
        arm(backlogs, PRESSURE_POLL_S + 2e-6 * (len(backlogs.by_id) + len(backlogs.pauses)))
    return 0


cdef int trim_when_drained(Backlogs backlogs) except -1:
    """The allocator of glibc keeps the memory of freed messages until it is asked to return it."""
    if backlogs.scheduler.virtual or backlogs.scheduler.closing or backlogs.peak_bytes < backlogs.budget_bytes // 8:
        return 0
    if backlogs.total.size_bytes > backlogs.peak_bytes // 8:
        return arm(backlogs, 1)
    backlogs.peak_bytes = 0
    trim_heap()
    return 0


# --- measuring

cdef inline bint is_sample_due(Process process) noexcept:
    """Count an arrival; return whether ``sample_arrival`` is to follow its delivery."""
    process.scheduler.until_sample -= 1
    return process.scheduler.until_sample <= 0 or process.mailbox_rules & HAS_PRESSURE


cdef MailboxBacklog sample_arrival(Process process):
    """Measure the message that was just delivered. Return the backlog of the process, if it has one."""
    cdef Backlogs backlogs = process.scheduler.backlogs
    cdef int64_t size_bytes = 0
    cdef MailboxBacklog backlog = None
    if is_behind(process):
        size_bytes = last_message_bytes(process)
        backlog = add_arrivals(process, size_bytes,
                               1 if process.mailbox_rules & HAS_PRESSURE else backlogs.sample_interval)
    if process.scheduler.until_sample <= 0:
        plan_sample(backlogs, size_bytes)
    return backlog


cdef inline bint is_behind(Process process) noexcept:
    """False if the process is about to take its only message."""
    return process.mailbox.used > process.queued or process.mailbox_rules & HAS_PRESSURE and process.mailbox.used


cdef int plan_sample(Backlogs backlogs, int64_t size_bytes) except -1:
    """After a large message the next sample follows at once; after small ones the interval grows slowly."""
    cdef bint is_spread = backlogs.filled_count > 16 and backlogs.total.size_bytes > backlogs.budget_bytes // 128
    cdef int64_t wanted = (BACKLOG_BYTES_MIN if is_spread else SAMPLE_BYTES) // max(1, size_bytes)
    cdef int64_t longer = backlogs.sample_interval + backlogs.sample_interval // 4 + 1
    backlogs.sample_interval = 1 if backlogs.total.pressure else max(1, min(wanted, longer, SAMPLE_INTERVAL_MAX))
    backlogs.scheduler.until_sample = backlogs.sample_interval
    return 0


cdef inline int64_t last_message_bytes(Process process) noexcept:
    return charged_bytes(process, process.mailbox.used - 1, SENDER_REFERENCES)


cdef inline int64_t charged_bytes(Process process, uint32_t position, Py_ssize_t passing_references) noexcept:
    """The size of a message, without what makes it huge."""
    cdef PyObject* message = ring_at(&process.mailbox, position)
    if message == NULL:
        return 0
    cdef int64_t bytes_max = huge_bytes(process.scheduler.backlogs)
    return min(estimate_bytes(message, passing_references, bytes_max), bytes_max)


cdef inline int64_t huge_bytes(Backlogs backlogs) noexcept:
    return backlogs.budget_bytes // 16


cdef MailboxBacklog add_arrivals(Process process, int64_t each_bytes, int64_t count):
    """At least ``count`` messages have arrived since the last time, and have taken the place of older ones."""
    cdef Backlogs backlogs = process.scheduler.backlogs
    cdef int64_t length = queued_at(<PyObject*>process)
    cdef MailboxBacklog backlog = backlogs.by_id.get(process.id)
    if backlog is None:
        if length * max(each_bytes, charged_bytes(process, 0, 0)) < BACKLOG_BYTES_MIN:
            return None
        backlog = ensure_backlog(process)
    count = min(length, max(count, length - <int64_t>backlog.length))
    shrink(backlogs, backlog, length - count)
    resize(backlogs, backlog, backlog.size_bytes + count * each_bytes)
    backlog.length = length
    backlog.added_bytes += count * each_bytes
    backlogs.total.added_bytes += count * each_bytes
    if each_bytes == huge_bytes(backlogs) or has_gained_shares(process, backlog):
        scan(process, backlog)
    if backlogs.total.added_bytes > backlogs.budget_bytes // 32:
        refresh_all(backlogs)                       # the others may have drained since
        backlogs.by_id[process.id] = backlog
    update_pressure(process, backlog)
    update_node_pressure(backlogs)
    return backlog


cdef bint has_gained_shares(Process process, MailboxBacklog backlog) noexcept:
    """Whether an older message is much larger than the estimate says: others that shared it have dropped it since."""
    return (backlog.length > backlog.scanned_length + backlog.scanned_length // 8
            and charged_bytes(process, process.mailbox.used // 2, 0) * backlog.length
            > backlog.size_bytes + backlog.size_bytes // 16 + process.scheduler.backlogs.budget_bytes // 128)


cdef void probe_shares(Process process, MailboxBacklog backlog) noexcept:
    """``has_gained_shares`` for a mailbox at which nothing arrives. Each scan needs a larger message than the last."""
    if not process.mailbox.used or not backlog.length:
        return
    cdef int64_t size_bytes = charged_bytes(process, process.mailbox.used // 2, 0)
    if size_bytes > max(backlog.size_bytes // backlog.length, backlog.probed_bytes) * 3 // 2:
        backlog.probed_bytes = size_bytes
        rescan(process, backlog)


cdef MailboxBacklog ensure_backlog(Process process):
    cdef MailboxBacklog backlog = process.scheduler.backlogs.by_id.get(process.id)
    if backlog is None:
        backlog = process.scheduler.backlogs.by_id[process.id] = MailboxBacklog.__new__(MailboxBacklog)
        backlog.id = process.id
    return backlog


cdef inline void resize(Backlogs backlogs, MailboxBacklog backlog, int64_t size_bytes) noexcept:
    cdef int64_t counted_bytes = min(size_bytes, backlogs.budget_bytes * 13 // 16)
    backlogs.total.size_bytes += counted_bytes - backlog.counted_bytes
    backlogs.all_bytes += size_bytes - backlog.size_bytes
    backlog.counted_bytes = counted_bytes
    backlogs.filled_count += (size_bytes > 0) - (backlog.size_bytes > 0)
    backlog.size_bytes = size_bytes


cdef inline void shrink(Backlogs backlogs, MailboxBacklog backlog, uint32_t length) noexcept:
    if length < backlog.length:
        resize(backlogs, backlog, <int64_t>(<double>backlog.size_bytes * length / backlog.length))
        backlog.length = length
        backlog.scanned_length = min(backlog.scanned_length, length)
        backlog.has_shrunk = True


cdef void scan(Process process, MailboxBacklog backlog) noexcept:
    """Replace the estimate by the sum of all messages."""
    cdef Backlogs backlogs = process.scheduler.backlogs
    cdef int64_t size_bytes = 0, largest_bytes = 0, each_bytes
    cdef uint32_t position
    cdef bint is_last, is_next_of_flood
    backlog.has_huge = False
    for position in range(process.mailbox.used):
        each_bytes = charged_bytes(process, position, 0)
        is_last = position == process.mailbox.used - 1
        if (last_message_bytes(process) if is_last else each_bytes) == huge_bytes(backlogs):
            backlog.has_huge = True
            is_next_of_flood = is_last and largest_bytes > huge_bytes(backlogs)     # its sender is about to drop it
            each_bytes = max(each_bytes, estimate_bytes(ring_at(&process.mailbox, position),
                                                        SENDER_REFERENCES if is_next_of_flood else AS_OWNED))
        size_bytes += each_bytes
        largest_bytes = max(largest_bytes, each_bytes)
    size_bytes -= spare(backlogs, backlog, max(0, largest_bytes - huge_bytes(backlogs)))
    set_scanned(process, backlog, size_bytes)


cdef void rescan(Process process, MailboxBacklog backlog) noexcept:
    """``scan`` for when it is the turn of all mailboxes, which may have millions of messages: it reads only some."""
    cdef Backlogs backlogs = process.scheduler.backlogs
    cdef uint32_t used = process.mailbox.used
    cdef uint32_t count = max(16, RESCANNED_MAX // max(1, backlogs.filled_count))
    cdef uint64_t index
    cdef int64_t size_bytes = 0
    if used <= count or backlog.has_huge:
        scan(process, backlog)
        return
    for index in range(count):                      # in steps of a prime, from which no regular pattern hides
        size_bytes += charged_bytes(process, (process.id + index * 2_147_483_647) % used, 0)
    set_scanned(process, backlog, size_bytes * used // count)


cdef void set_scanned(Process process, MailboxBacklog backlog, int64_t size_bytes) noexcept:
    resize(process.scheduler.backlogs, backlog, size_bytes)
    backlog.length = queued_at(<PyObject*>process)
    backlog.scanned_bytes = size_bytes
    backlog.scanned_length = backlog.length
    backlog.added_bytes = 0


cdef int64_t spare(Backlogs backlogs, MailboxBacklog backlog, int64_t wanted_bytes) noexcept:
    """Return how much of the largest message of this backlog is not counted: nothing while another one is spared."""
    if backlogs.spared is not backlog and spared_bytes(backlogs):
        return 0
    backlogs.spared, backlogs.spared_bytes = backlog, wanted_bytes
    return wanted_bytes


cdef inline int64_t spared_bytes(Backlogs backlogs) noexcept:
    return backlogs.spared_bytes if backlogs.spared is not None and backlogs.spared.length else 0


cdef MailboxBacklog refreshed_backlog(Process process):
    """The backlog of the process as it is now, or None."""
    cdef MailboxBacklog backlog = process.scheduler.backlogs.by_id.get(process.id)
    if backlog is not None:
        shrink(process.scheduler.backlogs, backlog, queued_at(<PyObject*>process))
        update_pressure(process, backlog)
    return backlog


cdef int64_t recent_bytes(Backlogs backlogs) except -1:
    """The bytes of all mailboxes. Without pressure no timer subtracts what was taken, so a reader does."""
    cdef MailboxBacklog backlog
    if backlogs.all_bytes and clock_ns(backlogs.scheduler) >= backlogs.recount_ns:
        backlogs.recount_ns = clock_ns(backlogs.scheduler) + 20_000 * <uint64_t>len(backlogs.by_id)
        for backlog in backlogs.by_id.values():
            shrink(backlogs, backlog, queued_at(table_find(&backlogs.scheduler.table, backlog.id)))
    return backlogs.all_bytes


cdef int64_t read_bytes(Scheduler scheduler) except -1:
    """``recent_bytes`` for another thread without the GIL, which must change nothing."""
    cdef MailboxBacklog backlog
    cdef uint32_t queued, length
    cdef double size_bytes = scheduler.backlogs.all_bytes
    for backlog in scheduler.backlogs.by_id.copy().values():
        lock(&scheduler.table_lock)
        queued, length = queued_at(table_find(&scheduler.table, backlog.id)), backlog.length
        unlock(&scheduler.table_lock)
        if queued < length:
            size_bytes -= <double>backlog.size_bytes * (length - queued) / length
    return max(0, <int64_t>size_bytes)


cdef bint refresh_all(Backlogs backlogs) except -1:
    """Subtract what was taken, and forget the backlogs that are gone. Return whether any pressure is left."""
    cdef MailboxBacklog backlog
    cdef Process process
    cdef bint has_pressure = False
    cdef list known = list(backlogs.by_id.values())
    backlogs.total.added_bytes = 0
    for backlog in known:
        shrink(backlogs, backlog, queued_at(table_find(&backlogs.scheduler.table, backlog.id)))
    for backlog in known:
        process = backlogs.scheduler.find_any(backlog.id)
        if process is None:
            backlog.passed_until_ns = 0
            set_pressure(backlogs, backlog, NO_PRESSURE)
        else:
            probe_shares(process, backlog)
            update_pressure(process, backlog)
        if backlog.pressure or backlog.passed_until_ns:
            has_pressure = True
        elif backlog.size_bytes == 0:
            backlogs.by_id.pop(backlog.id, None)
    update_node_pressure(backlogs)
    return has_pressure or backlogs.total.pressure


# --- the pressure

cdef inline int64_t full_bytes(Backlogs backlogs) noexcept:
    return max((backlogs.budget_bytes * 3 // 4 - backlogs.total.size_bytes) // 2, fair_bytes(backlogs) // 64,
               BACKLOG_BYTES_MIN)


cdef inline int64_t refusing_bytes(Backlogs backlogs) noexcept:
    return max(4 * (backlogs.budget_bytes - backlogs.total.size_bytes), fair_bytes(backlogs) // 16,
               2 * BACKLOG_BYTES_MIN)


cdef inline int64_t fair_bytes(Backlogs backlogs) noexcept:
    return backlogs.budget_bytes // max(1, backlogs.filled_count)


cdef int update_pressure(Process process, MailboxBacklog backlog) except -1:
    cdef Backlogs backlogs = process.scheduler.backlogs
    cdef uint8_t pressure
    if process.bits.never_paused:                        # it limits its mailbox itself
        return 0
    if must_scan(backlogs, backlog):
        scan(process, backlog)
    if backlog.is_full or backlog.extra_bytes:
        review_extra(process, backlog)
    if backlog.passed_until_ns and clock_ns(process.scheduler) > backlog.passed_until_ns:
        backlog.passed_pressure = backlog.passed_until_ns = 0
    update_fullness(backlogs, backlog)
    pressure = pressure_of(backlogs, backlog)
    if pressure or backlog.has_huge:                # then each arrival is measured
        process.mailbox_rules |= HAS_PRESSURE
    else:
        process.mailbox_rules &= ~HAS_PRESSURE
    return set_pressure(backlogs, backlog, pressure)


cdef bint must_scan(Backlogs backlogs, MailboxBacklog backlog) noexcept:
    """Whether an estimate that may stop senders has changed much. This limits how often a message is read."""
    if backlog.has_huge and backlog.length <= SHORT_MAILBOX:
        return True
    if max(backlog.size_bytes, backlog.scanned_bytes) <= full_bytes(backlogs):
        return False
    if backlog.pressure != REFUSING and backlog.size_bytes > refusing_bytes(backlogs):
        return backlog.added_bytes > backlog.scanned_bytes // 8
    return backlog.added_bytes > backlog.scanned_bytes // 2 or backlog.size_bytes < backlog.scanned_bytes // 2


cdef int update_fullness(Backlogs backlogs, MailboxBacklog backlog) except -1:
    """A mailbox stays full until a sixteenth is taken, so that its senders are not woken for each message."""
    cdef int64_t limit_bytes = full_bytes(backlogs) + backlog.extra_bytes
    cdef bint was_full = backlog.is_full
    limit_bytes = min(limit_bytes - limit_bytes // 16 if was_full else limit_bytes, refusing_bytes(backlogs))
    backlog.is_full = backlog.size_bytes > limit_bytes
    if backlog.is_full and not was_full:
        backlog.full_turn = backlogs.scheduler.turns
    if backlog.is_full and not was_full and not backlog.extra_bytes:
        backlog.has_shrunk = False
        backlog.review_ns = clock_ns(backlogs.scheduler) + SENDER_PAUSE_NS_MAX
    return 0


cdef uint8_t pressure_of(Backlogs backlogs, MailboxBacklog backlog) noexcept:
    if backlog.size_bytes > refusing_bytes(backlogs):
        return REFUSING
    if backlog.is_full:
        return max(backlog.passed_pressure, <uint8_t>IN_CIRCLE) if backlog.passed_until_ns else <uint8_t>FULL
    return backlog.passed_pressure if backlog.size_bytes > backlogs.budget_bytes // 512 else NO_PRESSURE


cdef int review_extra(Process process, MailboxBacklog backlog) except -1:
    """Raise the limit of a full mailbox from which nothing is taken: fast for a selective receive. Else lower it."""
    cdef int64_t step_bytes = fair_bytes(process.scheduler.backlogs) // 64
    cdef uint64_t now_ns = clock_ns(process.scheduler)
    if now_ns < backlog.review_ns:
        return 0
    if backlog.has_shrunk and not process.waiting:
        backlog.extra_bytes = max(0, backlog.extra_bytes - step_bytes)
    elif backlog.is_full and backlog.pressure != REFUSING:
        backlog.extra_bytes += 8 * step_bytes if process.waiting else step_bytes
    backlog.has_shrunk = False
    backlog.review_ns = now_ns + SENDER_PAUSE_NS_MAX
    return 0


cdef int update_node_pressure(Backlogs backlogs) except -1:
    """The node as a whole stops large messages: a flood spread over new mailboxes fills none of them."""
    cdef int64_t sixteenths = 16 * backlogs.total.size_bytes // backlogs.budget_bytes
    if sixteenths < 15:
        return set_pressure(backlogs, backlogs.total, NO_PRESSURE)
    backlogs.scheduler.until_sample = backlogs.sample_interval = 1
    if sixteenths >= 17 and backlogs.total.pressure != REFUSING:
        backlogs.total.length = sum([(<MailboxBacklog>backlog).length for backlog in backlogs.by_id.values()])
    return set_pressure(backlogs, backlogs.total, FULL if sixteenths < 17 else REFUSING)


cdef int set_pressure(Backlogs backlogs, MailboxBacklog backlog, uint8_t pressure) except -1:
    if pressure == backlog.pressure:
        return 0
    if backlog.told is not None and not can_tell(backlog):
        return poll_later(backlogs)
    backlog.pressure = pressure
    if backlog.told is not None:
        tell_change(backlog)
    return poll_later(backlogs)
