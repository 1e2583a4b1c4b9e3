# The messages that wait for the reader of one subscription. A backlog is safe in any thread.
#
#    the node's loop ──put──> m4 m5 gap m9 m10 ──take──> a reader, which decodes the bytes
#                             └─ when it is full, its publishers wait; or the oldest are dropped, and a gap counts them
#
# An item of the ring is a Delivery or a Gap. With ``latest``, the Newest of a topic stands in place of its Delivery.
# The newest *huge* message does not count towards the bound in bytes: a legal one may exceed that.
#
# A *protected* message was published with ``wait=True``. It is never dropped, and counts towards no bound here, because
# its publisher keeps to a window: see admission.pxi. An account counts those messages for the credit that frees the
# window. When later messages are dropped, the protected ones before them move to the ring ``spared``, which is read
# first. A gap then follows in ``items``, so that ring is empty only if the whole backlog is.
#
# While a backlog ``holds`` its publishers, it also spares the *paced* messages, whose publishers can wait. It then
# tells its sink that it is full: see runtime/broadcasts/back_pressure. The other messages have the same bounds, by
# themselves.
#
# Invariant: the messages and the gaps add up to what was put, unless it keeps only the latest.
# Rule: the usual ``take`` runs no interpreted code under the lock. A signal handler could run there, and close the Bus.

cdef enum:
    BACKLOG_ENTRY_BYTES = 120           # the memory of a message, without its payload
    UNREAD_COUNT = 3                    # so many arrivals without a ``take`` make a backlog unread
    UNREAD_SLACK_DIVISOR = 512          # see ``on_bound_exceeded``
    POSITIONS_MAX = 10_000              # publishers. Beyond that, the one that was read longest ago is forgotten
    UNTOLD_DIVISOR = 8                  # see ``may_tell_later``

cdef uint64_t NEVER_RESUMED = sys.maxsize


@cython.final
cdef class CreditAccount:
    """The protected messages of one publisher in one backlog, whose lock guards the counts.

    A message is freed when a reader takes it, or in a queue group when it is acknowledged. Credit is due when the
    freed messages or bytes reach ``due_count`` or ``due_bytes``.
    """
    cdef readonly int64_t held_count, held_bytes
    cdef readonly int64_t freed_count, freed_bytes
    cdef int64_t due_count, due_bytes

    def __cinit__(self):
        self.due_count = self.due_bytes = sys.maxsize

    def be_due_after(self, int64_t count, int64_t size_bytes):
        """Credit is due again when so many more messages or bytes are free."""
        self.due_count = self.freed_count + count
        self.due_bytes = self.freed_bytes + size_bytes

    def set_sent(self, int64_t sent_count, int64_t sent_bytes):
        """The publisher has sent so much in all. Whatever is not held of that is free, even if it never arrived."""
        self.freed_count = sent_count - self.held_count
        self.freed_bytes = sent_bytes - self.held_bytes


cdef inline bint is_credit_due(CreditAccount account) noexcept:
    return account.freed_count >= account.due_count or account.freed_bytes >= account.due_bytes


@cython.final
@cython.no_gc
cdef class Newest:
    """The place of one topic in a backlog with ``latest``. Each later message replaces the one that waits there."""
    cdef Delivery message


cdef class BaseBacklog:
    """Its observer is called in the reader's thread, and except for ``on_reader_ready`` under the lock.

    Attributes:
        error: why it was closed, unless that was the end of the subscription.
        lock: hold it to combine several calls.
        last_messages: None until ``remember`` is called, which ``latest`` does.
        dropped_count: the messages for which it had no room. Those of ``missed_count`` were lost on their way.
        protects: whether it keeps protected messages.
        holds: whether it keeps paced messages.
        alarm_bytes: while it is full of paced messages, each one beyond this size calls ``on_full`` of its sink.
        read_count: the messages that readers have taken.
        is_credit_due: whether an account has become due since ``take_due``.
        rejected_count: the messages that a reader has found invalid.
    """
    cdef readonly object topic, queue, error
    cdef readonly bint is_pattern, latest, is_closed
    cdef readonly bint protects, is_credit_due
    cdef readonly bint holds
    cdef public size_t alarm_bytes
    cdef readonly size_t count_max, bytes_max
    cdef readonly uint64_t read_count
    cdef uint64_t stopped_count         # ``read_count`` when it has stopped holding
    cdef uint64_t resume_count          # it holds again when ``read_count`` reaches this
    cdef double read_s                  # when a reader has last taken a message; infinite if that is not known
    cdef double busy_s, busy_since_s    # of a consumer. The second is negative while it is idle
    cdef bint is_alarm_due, has_spared_paced
    cdef size_t unpaced_count, unpaced_bytes    # among those of ``live_count`` and ``droppable_bytes``
    cdef dict accounts                  # by publisher
    cdef readonly uint64_t put_count, dropped_count, missed_count, rejected_count
    cdef readonly ReentrantLock lock
    cdef readonly LastMessages last_messages
    cdef CreditAccount last_account     # that of ``last_publisher``, which may be None
    cdef str last_publisher
    cdef Ring items, spared
    cdef size_t droppable_bytes         # of all messages that are not protected
    cdef readonly size_t protected_bytes
    cdef dict newest                    # with ``latest``: a Newest for each topic
    cdef Newest last_newest             # the one that was last written, while it waits: a burst needs no lookups
    cdef Delivery huge                  # the newest huge message, while it waits
    cdef size_t messages_count
    cdef size_t live_count              # retained values do not count, or one subscription could never get them all
    cdef uint64_t arrivals_count        # through its sink, since the last ``take``
    cdef double unread_s                # when that has reached UNREAD_COUNT, on the node's clock
    cdef list wakes
    cdef Ring unacked                   # for a queue, the messages that readers are handling
    cdef Totals finished                # by publisher, the messages that were handled; None without any
    cdef size_t finished_count          # the sum of those
    cdef BacklogSink observer
    cdef dict taken_numbers             # see ``positions``. None unless they are tracked
    cdef str taken_publisher            # its entry in that dict is outdated by ``taken_number``
    cdef uint64_t taken_number

    def __init__(self, topic, bint is_pattern, bint latest, queue, size_t count_max, size_t bytes_max,
                 ReentrantLock shared_lock=None):
        self.topic = topic
        self.is_pattern = is_pattern
        self.latest = latest
        self.queue = queue
        self.count_max = count_max
        self.bytes_max = bytes_max
        self.lock = shared_lock or ReentrantLock()
        self.last_messages = LastMessages() if latest else None
        self.newest = {}
        self.wakes = []
        self.accounts = {}
        self.resume_count = NEVER_RESUMED
        self.read_s = INFINITY
        self.busy_since_s = -1

    def __dealloc__(self):
        ring_clear(&self.items)
        ring_clear(&self.spared)
        ring_clear(&self.unacked)

    def __len__(self):
        return self.items.used + self.spared.used

    def __bool__(self):
        return True

    @property
    def size_bytes(self):
        return self.droppable_bytes + self.protected_bytes

    @property
    def has_unacked(self):
        return self.unacked.used > 0

    @property
    def unread_since_s(self):
        """Since when messages arrive and none is taken, on the node's clock; or None."""
        with self.lock:
            return self.unread_s if self.arrivals_count >= UNREAD_COUNT else None

    @property
    def last_read_s(self):
        """No message has been read since this time of the node's clock. It is infinite if nothing is known."""
        with self.lock:
            return min(self.read_s, self.unread_s if self.arrivals_count >= UNREAD_COUNT else INFINITY)

    @property
    def paced(self):
        """The number and the size of its paced messages."""
        with self.lock:
            return self.live_count - self.unpaced_count, paced_bytes(self)

    @property
    def has_waiting_reader(self):
        """Whether a reader has found it empty, and nothing has arrived since."""
        return len(self.wakes) > 0

    @property
    def protected_count(self):
        """The protected messages that are unread or unacknowledged."""
        with self.lock:
            return sum([(<CreditAccount>account).held_count for account in self.accounts.values()])

    @property
    def positions(self):
        """After ``track_positions``: by publisher, the greatest number that a reader has taken."""
        with self.lock:
            store_position(self)
            return self.taken_numbers.copy()

    def work_until(self, double now_s):
        """In a queue group: return how many messages were handled, and for how long its readers were busy."""
        with self.lock:
            running_s = 0.0 if self.busy_since_s < 0 else now_s - self.busy_since_s
            return self.read_count - self.unacked.used, self.busy_s + running_s

    # --- for readers

    def take(self, wake=None):
        """Return the oldest message or gap. After None, any thread calls ``wake`` at a change."""
        return take_item(self, wake)

    def finish(self):
        """Count the oldest unacknowledged message as handled. Return whether any waits for ``take_finished``."""
        with self.lock:
            return finish_unacked(self)

    def reject(self, Delivery delivery not None):
        """A message that was just taken is invalid, and so is a gap."""
        with self.lock:
            self.rejected_count += 1
            if self.last_messages is not None:
                note_rejected(self.last_messages, delivery)
                note_gap_read(self)
            if self.observer is not None:
                self.observer.on_rejected(delivery)

    def close(self, error=None):
        """End all waits. What is queued can still be taken."""
        with self.lock:
            if not self.is_closed:
                self.error = error
                self.is_closed = True
            wake_readers(self)

    def wake(self):
        """End the present waits, so that a reader notices its own end."""
        with self.lock:
            wake_readers(self)

    # --- for the node

    def track_positions(self):
        """Before the first message: keep ``positions``, and let a reader put its last item back."""
        self.taken_numbers = {}

    def put_gap_first(self, Gap gap not None):
        """The last message that a reader has taken is lost."""
        with self.lock:
            self.missed_count += gap.count
            unspare(self)
            ring_push_front(&self.items, gap)
            wake_readers(self)

    def observe(self, BacklogSink observer):
        with self.lock:
            self.observer = observer

    def protect(self):
        """Before the first message: never drop a protected one."""
        self.protects = True

    def hold(self, double now_s):
        """Before the first message: keep the paced ones."""
        with self.lock:
            self.holds = True
            if not self.wakes:
                self.read_s = now_s

    def stop_holding(self):
        """Drop the oldest messages as any other backlog does, until half of its messages have been read."""
        with self.lock:
            self.holds = False
            self.stopped_count = self.read_count
            self.resume_count = self.read_count + max(1, self.messages_count // 2)

    def resume_holding(self, bint at_once=False):
        """After ``stop_holding``: return whether it holds again, which ``at_once`` forces."""
        with self.lock:
            if at_once and self.resume_count != NEVER_RESUMED:
                self.resume_count = 0
            return resume_holding(self)

    def reads_until_little(self, str publisher not None, size_t count_max, size_t bytes_max):
        """Return how many items a reader must take until less than these bounds are left of one publisher."""
        cdef size_t count = 0, size_bytes = 0, place
        cdef PyObject* item
        with self.lock:
            for place in range(self.spared.used + self.items.used, 0, -1):
                if place > self.spared.used:
                    item = <PyObject*>ring_at(&self.items, place - 1 - self.spared.used)
                else:
                    item = <PyObject*>ring_at(&self.spared, place - 1)
                if type(<object>item) is Delivery and (<Delivery>item).publisher == publisher:
                    count += 1
                    size_bytes += backlog_bytes_of(<Delivery>item)
                    if count >= count_max or size_bytes >= bytes_max:
                        return place
        return 0

    def drop_oldest(self, size_t bytes_max):
        """``shrink`` that spares only the protected messages, and counts only bytes."""
        with self.lock:
            return shrink_backlog(self, sys.maxsize, bytes_max, <size_t><PyObject*>self.huge, False)

    def account_of(self, str publisher not None):
        with self.lock:
            return account_of(self, publisher)

    def drop_empty_accounts(self, kept):
        """Forget the publishers of which it holds no message, except those in ``kept``."""
        with self.lock:
            self.last_publisher = None
            for publisher, account in list(self.accounts.items()):
                if (<CreditAccount>account).held_count == 0 and publisher not in kept:
                    del self.accounts[publisher]

    def take_due(self):
        """Return the publishers to which credit is due."""
        with self.lock:
            self.is_credit_due = False
            return [node for node, account in self.accounts.items() if is_credit_due(<CreditAccount>account)]

    def remember(self):
        """Keep ``last_messages`` from now on."""
        with self.lock:
            if self.last_messages is None:
                self.last_messages = LastMessages()

    def put(self, Delivery delivery not None):
        """Add a message, and return those that were dropped to make room, or None."""
        with self.lock:
            return add_to_backlog(self, delivery)

    def put_gap(self, Gap gap not None):
        cdef uint32_t last
        with self.lock:
            self.missed_count += gap.count
            last = self.items.used - 1
            if self.items.used and type(<object>ring_at(&self.items, last)) is Gap:
                gap = gap.merged(<Gap>steal(ring_take(&self.items, last)))
            ring_push(&self.items, gap)
            wake_readers(self)

    def bytes_without(self, size_t huge_id):
        """Return the size of what it may drop, without its newest huge message if that has this ``id``."""
        with self.lock:
            return bytes_without(self, huge_id, self.holds)

    def shrink(self, size_t bytes_max, size_t huge_id):
        """Replace the oldest messages by a gap until ``bytes_without`` is within ``bytes_max``, and return them."""
        with self.lock:
            return shrink_backlog(self, self.count_max, bytes_max, huge_id, self.holds)

    def take_finished(self):
        """Return the numbers of the messages that were handled since the last call, by publisher."""
        with self.lock:
            finished = self.finished
            self.finished = None
            self.finished_count = 0
        return {} if finished is None else finished.copy()

    def take_all(self):
        with self.lock:
            items = [pop_oldest(self) for _ in range(len(self))]
            for item in items:
                if type(item) is Delivery and is_protected_in(self, <Delivery>item):
                    free_protected(self, <Delivery>item)
            return items


cdef inline size_t backlog_bytes_of(Delivery delivery) noexcept:
    return BACKLOG_ENTRY_BYTES + delivery.size_bytes


cdef inline bint is_protected_in(BaseBacklog backlog, Delivery delivery) noexcept:
    return delivery.is_protected and backlog.protects


# --- taking. These lock the backlog themselves

cdef object take_item(BaseBacklog backlog, object wake):
    if backlog.queue is not None:
        ask_for_next(backlog)
    item = take_oldest(backlog, wake)
    if backlog.is_credit_due:
        tell_observer(backlog)
    return item


cdef inline object take_oldest(BaseBacklog backlog, object wake):
    backlog.lock.acquire()
    try:
        if backlog.items.used == 0:
            if wake is not None and not backlog.is_closed:
                backlog.wakes.append(wake)
            backlog.read_s = INFINITY
            if backlog.busy_since_s >= 0:
                end_busy_time(backlog)
            return None
        backlog.arrivals_count = 0
        prefetch_oldest(&backlog.items)
        item = pop_oldest(backlog)
        if backlog.items.used == 0 and backlog.holds and backlog.observer is not None:
            backlog.read_s = clock_s(backlog.observer.budget.scheduler)
        else:                           # a reading of the clock for each message of a burst would cost too much
            backlog.read_s = INFINITY
        if type(item) is not Delivery:
            if backlog.last_messages is not None:
                note_gap_read(backlog)
            if backlog.observer is not None:
                backlog.observer.on_gap_read()
            return item
        backlog.read_count += 1
        if backlog.queue is not None:
            ring_push(&backlog.unacked, item)
            if backlog.busy_since_s < 0 and backlog.observer is not None:
                backlog.busy_since_s = clock_s(backlog.observer.budget.scheduler)
        elif is_protected_in(backlog, <Delivery>item):
            free_protected(backlog, <Delivery>item)
        if backlog.last_messages is not None:
            note_taken(backlog.last_messages, <Delivery>item)
        if backlog.taken_numbers is not None:
            note_position(backlog, <Delivery>item)
        return item
    finally:
        backlog.lock.release()


cdef int ask_for_next(BaseBacklog backlog) except -1:
    """A member of a queue asks for a message, so it has handled the last one."""
    cdef BacklogSink observer
    backlog.lock.acquire()
    try:
        observer = backlog.observer
        if observer is None or not finish_unacked(backlog) or may_tell_later(backlog):
            return 0
    finally:
        backlog.lock.release()
    if not observer.is_telling:
        observer.on_reader_ready()
    return 0


cdef inline bint may_tell_later(BaseBacklog backlog) noexcept:
    """Waiting publishers keep a backlog long. They need not hear of each handled message, which would wake them."""
    return backlog.droppable_bytes == 0 and backlog.finished_count * UNTOLD_DIVISOR < backlog.messages_count


cdef int tell_observer(BaseBacklog backlog) except -1:
    cdef BacklogSink observer
    with backlog.lock:
        observer = backlog.observer
    if observer is not None and not observer.is_telling:
        observer.on_reader_ready()
    return 0


cdef int put_back_item(BaseBacklog backlog, object item) except -1:
    """Undo the last ``take`` of the only reader."""
    with backlog.lock:
        unspare(backlog)
        if type(item) is Delivery:
            put_back_message(backlog, <Delivery>item)
        else:
            ring_push_front(&backlog.items, item)
    return 0


cdef int put_back_message(BaseBacklog backlog, Delivery delivery) except -1:
    cdef CreditAccount account
    if backlog.queue is not None:
        if backlog.unacked.used == 0:   # it has been reported as a gap
            return 0
        steal(ring_pop(&backlog.unacked))
    elif backlog.latest and delivery.topic in backlog.newest:
        return 0
    elif is_protected_in(backlog, delivery):
        hold_protected(backlog, delivery)
        account = account_of(backlog, delivery.publisher)
        account.freed_count -= 1
        account.freed_bytes -= backlog_bytes_of(delivery)
    ring_push_front(&backlog.items, add_newest(backlog, delivery) if backlog.latest else <object>delivery)
    add_to_counts(backlog, delivery)
    if 0 < delivery.number == backlog.taken_number:
        backlog.taken_number -= 1
    return 0


cdef int forget_wake(BaseBacklog backlog, object wake) except -1:
    backlog.lock.acquire()
    try:
        if wake in backlog.wakes:
            backlog.wakes.remove(wake)
    finally:
        backlog.lock.release()
    return 0


# --- the callers of these hold the lock

cdef inline int note_position(BaseBacklog backlog, Delivery delivery) except -1:
    if delivery.publisher is not backlog.taken_publisher:
        store_position(backlog)
        backlog.taken_number = backlog.taken_numbers.pop(delivery.publisher, 0)
        backlog.taken_publisher = delivery.publisher
    if delivery.number > backlog.taken_number:
        backlog.taken_number = delivery.number
    return 0


cdef int store_position(BaseBacklog backlog) except -1:
    if backlog.taken_publisher is not None:
        backlog.taken_numbers[backlog.taken_publisher] = backlog.taken_number
        if len(backlog.taken_numbers) > POSITIONS_MAX:
            del backlog.taken_numbers[next(iter(backlog.taken_numbers))]
    return 0


cdef int end_busy_time(BaseBacklog backlog) except -1:
    if backlog.observer is not None:
        backlog.busy_s += clock_s(backlog.observer.budget.scheduler) - backlog.busy_since_s
    backlog.busy_since_s = -1
    return 0


cdef inline bint finish_unacked(BaseBacklog backlog) except -1:
    cdef Delivery delivery
    if backlog.unacked.used:
        if backlog.finished is None:
            backlog.finished = Totals.__new__(Totals)
        delivery = <Delivery>steal(ring_pop(&backlog.unacked))
        backlog.finished.add_one(delivery.publisher)
        backlog.finished_count += 1
        if is_protected_in(backlog, delivery):
            free_protected(backlog, delivery)
    return backlog.finished is not None


cdef inline CreditAccount account_of(BaseBacklog backlog, str publisher):
    if publisher is not backlog.last_publisher:
        account = backlog.accounts.get(publisher)
        if account is None:
            account = backlog.accounts[publisher] = CreditAccount.__new__(CreditAccount)
        backlog.last_account = <CreditAccount>account
        backlog.last_publisher = publisher
    return backlog.last_account


cdef int hold_protected(BaseBacklog backlog, Delivery delivery) except -1:
    cdef CreditAccount account = account_of(backlog, delivery.publisher)
    account.held_count += 1
    account.held_bytes += backlog_bytes_of(delivery)
    return 0


cdef int free_protected(BaseBacklog backlog, Delivery delivery) except -1:
    cdef CreditAccount account = account_of(backlog, delivery.publisher)
    account.held_count -= 1
    account.held_bytes -= backlog_bytes_of(delivery)
    account.freed_count += 1
    account.freed_bytes += backlog_bytes_of(delivery)
    if is_credit_due(account):
        backlog.is_credit_due = True
    return 0


cdef int note_gap_read(BaseBacklog backlog) except -1:
    """Only the messages that wait remain current."""
    if not backlog.latest:
        backlog.last_messages.current_place = backlog.put_count - backlog.messages_count
        return 0
    backlog.last_messages.current_place = backlog.put_count
    for newest in backlog.newest.values():
        note_current(backlog.last_messages, (<Newest>newest).message)
    return 0


cdef inline Newest add_newest(BaseBacklog backlog, Delivery delivery):
    cdef Newest newest = Newest.__new__(Newest)
    newest.message = delivery
    backlog.newest[delivery.topic] = newest
    return newest


cdef inline int replace_newest(BaseBacklog backlog, Delivery delivery) except -1:
    if backlog.last_newest is None or backlog.last_newest.message.topic is not delivery.topic:
        backlog.last_newest = <Newest>backlog.newest.get(delivery.topic)
    if backlog.last_newest is None:
        ring_push(&backlog.items, add_newest(backlog, delivery))
    else:
        subtract_from_backlog(backlog, backlog.last_newest.message)
        backlog.last_newest.message = delivery
    return 0


cdef list add_to_backlog(BaseBacklog backlog, Delivery delivery):
    """Return the messages that were dropped to make room, or None."""
    if backlog.latest:
        replace_newest(backlog, delivery)
    else:
        ring_push(&backlog.items, delivery)
    add_to_counts(backlog, delivery)
    if is_protected_in(backlog, delivery):
        hold_protected(backlog, delivery)
    elif backlog_bytes_of(delivery) > HUGE_BROADCAST_BYTES:
        backlog.huge = delivery
    if backlog.last_messages is not None:
        note_arrived(backlog.last_messages, delivery, backlog.put_count)
    backlog.put_count += 1
    if backlog.wakes:
        wake_readers(backlog)
    if backlog.live_count > backlog.count_max or backlog.droppable_bytes > backlog.bytes_max:
        return on_bound_exceeded(backlog) or None
    return None


cdef list on_bound_exceeded(BaseBacklog backlog):
    """One that has stopped holding drops a batch. A report of each message would slow the other readers of its node."""
    cdef size_t count_max = backlog.count_max, bytes_max = backlog.bytes_max
    if resume_holding(backlog):
        if paced_bytes(backlog) > backlog.alarm_bytes:
            backlog.is_alarm_due = (
                backlog.live_count - backlog.unpaced_count > count_max or paced_bytes(backlog) > bytes_max)
    elif backlog.resume_count != NEVER_RESUMED:
        count_max -= count_max // UNREAD_SLACK_DIVISOR
        bytes_max -= bytes_max // UNREAD_SLACK_DIVISOR
    return shrink_backlog(backlog, count_max, bytes_max, <size_t><PyObject*>backlog.huge, backlog.holds)


cdef inline bint resume_holding(BaseBacklog backlog) noexcept:
    if backlog.read_count >= backlog.resume_count:
        backlog.holds = True
    return backlog.holds


cdef inline size_t paced_bytes(BaseBacklog backlog) noexcept:
    cdef size_t huge_id = <size_t><PyObject*>backlog.huge
    return bytes_without(backlog, huge_id, False) - bytes_without(backlog, huge_id, True)


cdef inline size_t bytes_without(BaseBacklog backlog, size_t huge_id, bint spares_paced) noexcept:
    cdef size_t size_bytes = backlog.unpaced_bytes if spares_paced else backlog.droppable_bytes
    if backlog.huge is None or <size_t><PyObject*>backlog.huge != huge_id or (spares_paced and backlog.huge.can_wait):
        return size_bytes
    return size_bytes - backlog_bytes_of(backlog.huge)


cdef int unspare(BaseBacklog backlog) except -1:
    while backlog.spared.used:
        ring_push_front(&backlog.items, steal(ring_take(&backlog.spared, backlog.spared.used - 1)))
    backlog.has_spared_paced = False
    return 0


cdef list shrink_backlog(BaseBacklog backlog, size_t count_max, size_t bytes_max, size_t huge_id, bint spares_paced):
    cdef list dropped = []
    cdef Gap gap = None
    if backlog.has_spared_paced and not spares_paced:
        unspare(backlog)
    while ((backlog.unpaced_count if spares_paced else backlog.live_count) > count_max
           or bytes_without(backlog, huge_id, spares_paced) > bytes_max):
        item = <object>ring_at(&backlog.items, 0)
        if type(item) is Delivery and (
                is_protected_in(backlog, <Delivery>item) or (spares_paced and (<Delivery>item).can_wait)):
            backlog.has_spared_paced |= spares_paced
            if gap is not None:
                ring_push(&backlog.spared, gap)
                gap = None
            ring_push(&backlog.spared, steal(ring_pop(&backlog.items)))
            continue
        item = pop_from(backlog, &backlog.items)
        if type(item) is Delivery:
            dropped.append(item)
            item = new_gap(1, "slow", (<Delivery>item).publisher)
        gap = (<Gap>item).merged(gap)
    backlog.dropped_count += len(dropped)
    if not backlog.holds and backlog.resume_count != NEVER_RESUMED:     # half of what is left
        backlog.resume_count = min(backlog.resume_count, backlog.stopped_count + max(1, backlog.messages_count // 2))
    if gap is not None:
        ring_push_front(&backlog.items, gap)
    return dropped


cdef inline object pop_oldest(BaseBacklog backlog):
    return pop_from(backlog, &backlog.spared if backlog.spared.used else &backlog.items)


cdef inline object pop_from(BaseBacklog backlog, Ring* ring):
    item = steal(ring_pop(ring))
    if type(item) is Newest:
        item = (<Newest>item).message
        del backlog.newest[(<Delivery>item).topic]
        backlog.last_newest = None
    if type(item) is Delivery:
        subtract_from_backlog(backlog, <Delivery>item)
    return item


cdef inline void add_to_counts(BaseBacklog backlog, Delivery delivery) noexcept:
    backlog.messages_count += 1
    if is_protected_in(backlog, delivery):
        backlog.protected_bytes += backlog_bytes_of(delivery)
        return
    backlog.droppable_bytes += backlog_bytes_of(delivery)
    backlog.live_count += not delivery.is_retained
    if not delivery.can_wait:
        backlog.unpaced_bytes += backlog_bytes_of(delivery)
        backlog.unpaced_count += not delivery.is_retained


cdef inline void subtract_from_backlog(BaseBacklog backlog, Delivery delivery) noexcept:
    backlog.messages_count -= 1
    if is_protected_in(backlog, delivery):
        backlog.protected_bytes -= backlog_bytes_of(delivery)
        return
    backlog.droppable_bytes -= backlog_bytes_of(delivery)
    backlog.live_count -= not delivery.is_retained
    if not delivery.can_wait:
        backlog.unpaced_bytes -= backlog_bytes_of(delivery)
        backlog.unpaced_count -= not delivery.is_retained
    if delivery is backlog.huge:
        backlog.huge = None


cdef int wake_readers(BaseBacklog backlog) except -1:
    cdef list wakes = []
    wakes, backlog.wakes = backlog.wakes, wakes
    for wake in wakes:
        wake()
    return 0
