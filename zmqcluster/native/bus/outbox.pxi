# The queue from the callers of a Bus, in any thread, to its node's loop.
#
#    publish, request, subscribe ──> ring ──one wake-up for a batch──> the loop runs them in order
#
# An item is a Step, or a Delivery or a Booking, which the loop routes. One that raises LinkBusy stays first, and is
# retried when a link may have room.
#
# The queue is bounded because a caller who finds it full gets a future, and waits for it. A caller who cannot wait uses
# a reserve. Beyond that its messages are dropped, until the loop has reached the step that reports the gap.
#
# Rule: a caller runs no interpreted code under the lock. A signal handler could run there, and wait for the loop.

from copy import copy as shallow_copy

cdef enum:
    GAP_TOPICS_MAX = 1_000              # the dropped messages to further topics are counted under None
    WAKER_YIELDS_MAX = 16
    EARLY_FRAME_CALLS = 16              # a task looks for an early frame after so many messages
    EARLY_FRAMES_MAX = 3                # of one burst. A flood gets long frames, because each frame wakes three threads

cdef uint64_t EARLY_FRAME_BYTES = constants.EARLY_FRAME_BYTES

cdef enum Pushed:
    REFUSED_BY_OUTBOX = 0
    NEEDS_NO_WAKE = 1
    NEEDS_WAKE = 2


@cython.final
cdef class Step:
    """The loop calls ``function(*arguments)``, and settles ``future`` if the caller waits."""
    cdef object function
    cdef tuple arguments
    cdef Delivery message               # that it publishes, or None
    cdef object future


cdef Step new_step(object function, tuple arguments, Delivery message):
    cdef Step step = Step.__new__(Step)
    step.function = function
    step.arguments = arguments
    step.message = message
    return step


cdef inline Delivery message_in(object item):
    if type(item) is Delivery:
        return <Delivery>item
    return (<Booking>item).message if type(item) is Booking else (<Step>item).message


cdef inline size_t bytes_of_item(object item) noexcept:
    cdef Delivery message = message_in(item)
    return 0 if message is None else message.size_bytes


cdef bint is_withdrawn(object item) except -1:
    return type(item) is Step and (<Step>item).future is not None and (<Step>item).future.cancelled()


cdef class BaseOutbox:
    """A subclass defines ``new_future``, ``settle``, ``on_failure`` and ``on_link_busy``: see bus/outbox.py."""
    cdef ReentrantLock lock             # guards the fields down to ``runs_count``
    cdef Ring items
    cdef size_t size_bytes
    cdef object refusal                 # what ``put`` raises, or None
    cdef dict dropped                   # numbers of messages, by topic
    cdef uint64_t runs_count

    cdef uint32_t count_max, reserve_count_max
    cdef size_t bytes_max, reserve_bytes_max
    cdef bint is_scheduled
    cdef bint is_waking
    cdef bint is_flushing
    cdef bint has_first_waited          # for a busy link
    cdef bint is_retired
    cdef unsigned int forks_count       # of the process that made it
    cdef readonly bint has_published    # it was given a message
    cdef readonly dict gates            # for the callers that need not wait: see ``gate_of`` in admission.pxi
    cdef dict limits                    # by scope, while anything is full: see admission.pxi. None until it is open
    cdef dict held_topics               # by topic, the number of tasks that wait for an allowance
    cdef public object before_flush     # None, or a function that finishes what callers did before they added items
    cdef public object unfinished       # None, or a collection that is empty while that function has nothing to do
    cdef uint64_t published_ns          # these three are about the messages of other threads: see direct_sends.pxi
    cdef uint64_t series_length
    cdef bint was_series_long

    cdef bint is_open                   # the fields below are set by ``open``
    cdef readonly double opened_s
    cdef Scheduler scheduler
    cdef readonly Routes routes
    cdef object is_loop_running
    cdef bint has_own_thread            # its loop runs until the Bus has ended
    cdef object context                 # for ``route_at_once``
    cdef bint is_in_context
    cdef readonly Turns turns           # of the tasks that publish
    cdef int early_frames_count         # since those tasks have last paused

    def __init__(self, uint32_t count_max, size_t bytes_max, uint32_t reserve_count_max, size_t reserve_bytes_max):
        self.lock = ReentrantLock()
        self.dropped = {}
        self.gates = {}
        self.held_topics = {}
        self.forks_count = forks_count
        self.count_max = count_max
        self.bytes_max = bytes_max
        self.reserve_count_max = reserve_count_max
        self.reserve_bytes_max = reserve_bytes_max
        self.is_scheduled = True        # so nobody wakes the loop before ``open``

    def __dealloc__(self):
        ring_clear(&self.items)

    @property
    def is_refusing(self):
        return self.refusal is not None

    @property
    def is_empty(self):
        return self.items.used == 0

    def open(self, Routes routes not None, bint has_own_thread):
        """On the loop: run the items that wait, and all later ones."""
        self.routes = routes
        self.limits = {} if routes.addressing is None else routes.addressing.limits
        self.has_own_thread = has_own_thread
        self.scheduler = routes.scheduler
        self.opened_s = clock_s(self.scheduler)
        self.is_loop_running = self.scheduler.loop.is_running
        self.context = PyContext_Copy(self.scheduler.context)
        self.turns = Turns(self.scheduler.loop)
        with self.lock:
            self.is_open = True
        self.scheduler.loop.call_soon(self._run, context=PyContext_Copy(self.scheduler.context))

    # --- for callers

    def route_at_once(self, Delivery message not None):
        """Return whether a message was routed. Only a plain task on the loop can do so, if nothing has to wait."""
        if not self.is_open or running_loop() is not self.scheduler.loop:
            return False
        return route_at_once(self, message, clock_s(self.scheduler), False)

    def admit(self, Delivery message not None):
        """Return whether a plain message need not wait for any subscription."""
        return self.limits is None or admit_message(self, message)

    def admit_oldest(self, Delivery message not None, tuple groups not None):
        """``admit`` for the first of the messages that wait in one line, which needs these groups of allowances."""
        return admit_oldest(self, message, groups)

    def hold_topic(self, str topic not None, int change):
        """A task begins or ends a wait for an allowance, with a ``change`` of 1 or -1."""
        with self.lock:
            count = self.held_topics.get(topic, 0) + change
            if count:
                self.held_topics[topic] = count
            else:
                del self.held_topics[topic]

    def offer_booked(self, Delivery message not None, queue):
        """Return whether a message with ``wait=True`` has room everywhere, and is on its way."""
        return is_usable(self) and offer_waiting_message(self, message, queue, clock_s(self.scheduler))

    def route_booking(self, Booking booking not None):
        """On the loop, outside a process."""
        self.has_published = True
        booking.message.time_ns = wall_clock_ns()
        route_booking(self.routes, booking, clock_s(self.scheduler))

    cpdef put(self, function, tuple arguments=(), bint confirm=False):
        """Add a step. If it returns a future, the caller must wait for it, or cancel it to withdraw the step."""
        return self.put_step(new_step(function, arguments, None), confirm)

    def put_message(self, publish, Delivery message not None, bint confirm):
        """``put`` for the step ``publish(message)``."""
        return self.put_step(new_step(publish, (message,), message), confirm)

    def put_or_drop(self, publish, Delivery message not None, report_gap):
        """``put_message`` for a caller who cannot wait. ``report_gap`` gets the numbers of the dropped, by topic."""
        cdef Step step = new_step(publish, (message,), message)
        cdef Step end_of_gap = new_step(self._end_gap, (report_gap,), None)
        with self.lock:
            is_in_gap = len(self.dropped) > 0
            is_full = self.items.used > 0 and exceeds(self, step, self.reserve_count_max, self.reserve_bytes_max)
            if self.refusal is None and (is_in_gap or is_full):
                self.has_published = True
                count_unsent(self.dropped, message.topic)
                if is_in_gap:
                    return
                step = end_of_gap
        self.append_or_raise(step)

    def _end_gap(self, report_gap):
        empty = {}
        with self.lock:
            dropped = self.dropped
            self.dropped = empty
        report_gap(dropped)

    cdef object put_step(self, Step step, bint confirm):
        if confirm or exceeds(self, step, self.count_max, self.bytes_max):
            step.future = self.new_future()
        self.append_or_raise(step)
        return step.future

    cdef int append_or_raise(self, Step step) except -1:
        if append_item(self, step):
            return 0
        with self.lock:
            refusal = self.refusal
        raise shallow_copy(refusal)

    # --- the end

    def retire(self):
        """Its Bus goes on with another attachment. This takes no lock, because a forked child calls it too."""
        self.is_retired = True

    def refuse(self, error):
        """Let ``put`` raise from now on."""
        with self.lock:
            self.refusal = error
        if self.items.used and self.is_open:    # a signal handler may have interrupted ``put`` before its wake-up
            wake_loop(self)

    def abandon(self, error):
        """Drop what waits. Return the numbers of the messages whose publishers cannot be told, by topic."""
        cdef list items = []
        cdef dict unsent = {}
        with self.lock:
            self.refusal = error
            while self.items.used:
                items.append(pop_item(self))
            unsent, self.dropped = self.dropped, unsent
        for item in items:
            if type(item) is Step and (<Step>item).future is not None:
                self.settle((<Step>item).future, shallow_copy(error))
            elif message_in(item) is not None:
                count_unsent(unsent, message_in(item).topic)
            if type(item) is Booking:
                cancel_booking(<Booking>item)
        return unsent

    # --- on the loop

    def waiting_topics(self):
        with self.lock:
            items = ring_list(&self.items)
        return {message_in(item).topic for item in items if message_in(item) is not None}

    cpdef bint flush(self) except -1:
        """Run the items that wait now, unless one of them is the caller. Return False if a link is busy."""
        if self.is_flushing:
            return True
        self.is_flushing = True
        try:
            return self.run_items()
        finally:
            self.is_flushing = False

    cdef bint run_items(self) except -1:
        """Return False if a link is busy.

        Consecutive messages share one reading of the clock. It is read again when the links change, or the ledger
        would take a message that a lost node has missed for one from before that loss.
        """
        cdef double now_s = -1
        cdef int64_t version = 0
        cdef uint32_t count = self.items.used
        cdef uint32_t _
        if self.before_flush is not None:
            try:
                self.before_flush()
            except Exception as error:
                self.on_failure(error)
        for _ in range(count):
            item = first_item(self)
            if item is None:
                break
            failure = None
            try:
                if type(item) is Delivery:
                    if now_s < 0 or version != links_version_of(self.scheduler):
                        now_s = clock_s(self.scheduler)
                        version = links_version_of(self.scheduler)
                    publish_message(self.routes, <Delivery>item, now_s)
                elif type(item) is Booking:
                    if now_s < 0 or version != links_version_of(self.scheduler):
                        now_s = clock_s(self.scheduler)
                        version = links_version_of(self.scheduler)
                    route_booking(self.routes, <Booking>item, now_s)
                elif not is_withdrawn(item):
                    now_s = -1
                    (<Step>item).function(*(<Step>item).arguments)
            except LinkBusy as busy:
                if not self.has_first_waited:
                    self.has_first_waited = True
                    self.on_link_busy(self.scheduler, busy.node)
                return False
            except Exception as error:
                failure = error
            if not remove_first(self, item):    # another thread has given up on this loop, and abandoned the items
                break
            if type(item) is Step and (<Step>item).future is not None:
                self.settle((<Step>item).future, failure)
            elif failure is not None:
                self.on_failure(failure)
        return True

    def _run(self):
        cdef bint has_more
        if not flush_and_send(self):
            drop_withdrawn(self)
            self.scheduler.publisher.call_when_room(self._run)
            return
        yield_to_waker(self)
        self.lock.acquire()
        self.runs_count += 1
        has_more = self.is_scheduled = self.items.used > 0
        self.lock.release()
        if has_more:
            self.scheduler.loop.call_soon(self._run)


cdef inline int64_t links_version_of(Scheduler scheduler) noexcept:
    return 0 if scheduler.publisher is None else scheduler.publisher.links_version


cdef inline bint exceeds(BaseOutbox outbox, object item, uint32_t count_max, size_t bytes_max) noexcept:
    return outbox.items.used >= count_max or outbox.size_bytes + bytes_of_item(item) > bytes_max


cdef int count_unsent(dict counts, object topic) except -1:
    if len(counts) >= GAP_TOPICS_MAX and topic not in counts:
        topic = None
    counts[topic] = counts.get(topic, 0) + 1
    return 0


# --- adding

cdef inline bint is_usable(BaseOutbox outbox) except -1:
    """Whether it is open, and its loop runs. That may have been stopped or closed without notice."""
    if outbox is None or not outbox.is_open or outbox.is_retired or outbox.refusal is not None:
        return False
    if outbox.forks_count != forks_count:       # the slow path calls ``check_fork``
        return False
    return (outbox.has_own_thread and outbox.is_scheduled) or outbox.is_loop_running()


cdef inline bint is_drained(BaseOutbox outbox) except -1:
    """Whether the loop would run a new item at once, and nothing before it."""
    return outbox.items.used == 0 and outbox.refusal is None and not outbox.is_retired and not outbox.unfinished


cdef inline bint is_clear_for_task(BaseOutbox outbox) noexcept:
    """On the loop, or in a direct send.

    A process never skips the outbox: links order messages by process, and the outbox is none.
    """
    return running_id() == 0 and outbox.items.used == 0 and outbox.refusal is None


# For a caller that handles the error itself: a ``try`` would take as long as the lookup of the route.
ctypedef int (*unchecked_publish)(Routes, Delivery, double) noexcept


cdef bint route_at_once(BaseOutbox outbox, Delivery message, double now_s, bint is_last) except -1:
    """On the loop, or in a direct send: route a message in the node's context, unless it has to wait.

    After the last message of a task's turn, the frames are sent too.
    """
    if outbox.is_in_context or not is_clear_for_task(outbox):
        return False
    cdef unchecked_publish route = <unchecked_publish>(publish_and_send if is_last else publish_message)
    PyContext_Enter(outbox.context)
    outbox.is_in_context = outbox.has_published = True
    cdef bint is_routed = route(outbox.routes, message, now_s) == 0
    outbox.is_in_context = False
    PyContext_Exit(outbox.context)
    return is_routed or ignore_link_busy()


cdef int publish_and_send(Routes routes, Delivery message, double now_s) except -1:
    cdef bint has_deferred = defer_turn(routes.scheduler)
    try:
        return publish_message(routes, message, now_s)
    finally:
        if has_deferred:
            send_without_turn(routes.scheduler)


cdef int send_early_frames(BaseOutbox outbox) except -1:
    """After ``route_at_once`` in a task: send the beginning of a burst, so that its readers work during the rest."""
    if outbox.early_frames_count == EARLY_FRAMES_MAX or not has_frame_of(outbox.scheduler, EARLY_FRAME_BYTES):
        return 0
    outbox.early_frames_count += 1
    PyContext_Enter(outbox.context)
    outbox.is_in_context = True
    try:
        return flush_connections(outbox.scheduler)
    finally:
        outbox.is_in_context = False
        PyContext_Exit(outbox.context)


cdef inline bint has_frame_of(Scheduler scheduler, size_t size_bytes) except -1:
    for connection in scheduler.dirty:
        if (<PeerConnection>connection).out.used >= size_bytes:
            return True
    return False


cdef bint ignore_link_busy() except -1:
    """Clear the error that is set if it is LinkBusy, and return False."""
    try:
        raise_current_error()
    except LinkBusy:
        return False


cdef inline bint offer_message(BaseOutbox outbox, Delivery message) except -1:
    """Return whether the message is sent or the outbox has taken it, without a wait."""
    if may_publish_directly(outbox, message) and publish_directly(outbox, message, False, None):
        return True
    return not exceeds(outbox, message, outbox.count_max, outbox.bytes_max) and append_item(outbox, message)


cdef bint append_item(BaseOutbox outbox, object item) except -1:
    """Return False if the outbox refuses it."""
    cdef Pushed pushed = push_item(outbox, item)
    if pushed == NEEDS_WAKE:
        schedule_run(outbox)
    return pushed != REFUSED_BY_OUTBOX


cdef inline Pushed push_item(BaseOutbox outbox, object item) except? REFUSED_BY_OUTBOX:
    cdef bint is_scheduled
    outbox.lock.acquire()
    try:
        if outbox.refusal is not None:
            return REFUSED_BY_OUTBOX
        ring_push(&outbox.items, item)
        outbox.size_bytes += bytes_of_item(item)
        if type(item) is not Step or (<Step>item).message is not None:
            outbox.has_published = True
        is_scheduled = outbox.is_scheduled
    finally:
        outbox.lock.release()
    return NEEDS_NO_WAKE if is_scheduled else NEEDS_WAKE


cdef int schedule_run(BaseOutbox outbox) except -1:
    """Until the loop is surely woken, other callers wake it too. A surplus run is harmless."""
    cdef uint64_t runs_count = outbox.runs_count
    outbox.is_waking = True
    try:
        wake_loop(outbox)
    except BaseException:               # such as Ctrl-C. The item is queued, and the end of the Bus would wait for it.
        wake_loop(outbox)
        raise
    finally:
        outbox.is_waking = False
    outbox.lock.acquire()
    if outbox.runs_count == runs_count:
        outbox.is_scheduled = True
    outbox.lock.release()
    return 0


cdef int wake_loop(BaseOutbox outbox) except -1:
    try:
        outbox.scheduler.loop.call_soon_threadsafe(outbox._run, context=PyContext_Copy(outbox.scheduler.context))
    except RuntimeError:
        if outbox.refusal is None:      # otherwise the Bus has ended meanwhile, and has run or abandoned the item
            raise
    return 0


# --- removing

cdef bint flush_and_send(BaseOutbox outbox) except -1:
    cdef bint has_deferred = defer_turn(outbox.scheduler)
    try:
        return outbox.flush()
    finally:
        if has_deferred:
            send_without_turn(outbox.scheduler)


cdef inline object first_item(BaseOutbox outbox):
    outbox.lock.acquire()
    prefetch_oldest(&outbox.items)
    item = <object>ring_at(&outbox.items, 0) if outbox.items.used else None
    outbox.lock.release()
    return item


cdef inline object pop_item(BaseOutbox outbox):
    """The caller holds the lock."""
    item = steal(ring_pop(&outbox.items))
    outbox.size_bytes -= bytes_of_item(item)
    return item


cdef inline bint remove_first(BaseOutbox outbox, object item) noexcept:
    outbox.lock.acquire()
    cdef bint is_first = outbox.items.used > 0 and ring_at(&outbox.items, 0) == <PyObject*>item
    if is_first:
        pop_item(outbox)
        outbox.has_first_waited = False
    outbox.lock.release()
    return is_first


cdef int drop_withdrawn(BaseOutbox outbox) except -1:
    """Callers that give up and try again must not fill the queue."""
    cdef uint32_t _
    with outbox.lock:
        items = ring_list(&outbox.items)
    cdef set withdrawn = {item for item in items if is_withdrawn(item)}
    if not withdrawn:
        return 0
    with outbox.lock:
        for _ in range(outbox.items.used):
            item = pop_item(outbox)
            if item not in withdrawn:
                ring_push(&outbox.items, item)
                outbox.size_bytes += bytes_of_item(item)
    return 0


cdef void yield_to_waker(BaseOutbox outbox) noexcept:
    """The wake-up has taken the GIL from its caller. In a burst, that would need another for each few messages."""
    cdef int _
    for _ in range(WAKER_YIELDS_MAX):
        if not outbox.is_waking:
            return
        with nogil:
            sched_yield()
