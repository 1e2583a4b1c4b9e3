# The reader's end of a stream: see streams.pxi.
#
#    the node's loop ──> StreamInbox ──> StreamReader ── decodes ──> the program's thread or task
#                             └── CREDIT <───┘
#
# Invariant: the iteration ends without an error only after the generator has returned.
# Rule: an item leaves the inbox as the last step of a read, after all that can wait or run interpreted code. So neither
# Ctrl-C nor a cancellation loses it.

cdef enum StreamGoal:                   # of a wait
    GOAL_BEGINNING
    GOAL_ITEM
    GOAL_OUTCOME

STREAM_BEGINNING = GOAL_BEGINNING
STREAM_OUTCOME = GOAL_OUTCOME


@cython.final
cdef class StreamInbox:
    """What the node's loop shares with the reader of the stream that ``request`` asks for."""
    cdef object portal
    cdef object items                   # a deque of payloads. The window bounds it
    cdef Call call                      # set once, before ``has_begun``
    cdef Amount received                # for the node's loop
    cdef readonly str node              # the server's, once it has begun

    cdef Mutex mutex                    # guards the following fields
    cdef object wake                    # of the reader, while that waits: a function, or a promise
    cdef uint64_t arrived_count         # the items that were added to ``items``
    cdef Amount taken                   # and those that were removed
    cdef bint is_awaited                # the reader has asked for the next one in vain
    cdef Amount credited                # what the next CREDIT says
    cdef int state                      # the same
    cdef readonly bint has_begun, has_outcome
    cdef bint is_cut_off

    def __cinit__(self, PendingRequest request not None, portal):
        self.portal = portal
        self.items = collections.deque()
        request.inbox = self

    # --- on the node's loop

    cdef int receive(self, Call call, list payloads, uint64_t state) except -1:
        if not self.has_begun:
            disarm(call)                # from now on the reader keeps the time, for each item
            call.timeout_s = -1
            self.call = call
            self.node = call.scheduler.node if call.connection is None else call.connection.node
        lock(&self.mutex)
        cdef Amount credited = self.credited
        cdef bint is_wanted = self.state == READS_ON and not self.is_cut_off
        unlock(&self.mutex)
        if is_wanted:
            for payload in payloads:
                if not is_window_open(self.received, credited):
                    raise DecodeError(0, "a stream has more items than its reader has asked for")
                self.received.count += 1
                self.received.size_bytes += payload_bytes(payload)
                self.items.append(payload)
        lock(&self.mutex)
        self.arrived_count = self.received.count
        self.has_begun = True
        self.is_cut_off |= state != GOES_ON
        unlock(&self.mutex)
        return self.wake_reader()

    cpdef send_credit(self):
        """Also in a direct send."""
        cdef Call call = self.call
        if call is None or call.state != OPEN:
            return
        lock(&self.mutex)
        cdef Amount credited = self.credited
        cdef int state = self.state
        unlock(&self.mutex)
        cdef PeerConnection connection = call.connection
        if connection is None:
            call.stream.take_credit(credited, state)
            return
        cdef bint has_deferred = defer_turn(call.scheduler)
        try:
            write_credit(connection, call.number, credited, state)
            flush_connection(connection)            # the generator works while the reader takes the other items
        finally:
            if has_deferred:
                send_without_turn(call.scheduler)

    # --- in any thread

    def on_outcome(self):
        """The ``wake`` of its request."""
        lock(&self.mutex)
        self.has_outcome = True
        unlock(&self.mutex)
        self.wake_reader()

    def leave(self):
        """Take no further items. Return whether the loop has to call ``send_credit``."""
        lock(&self.mutex)
        if self.state == READS_ON:
            self.state = HAS_LEFT_WAITING if self.is_awaited else HAS_LEFT
        cdef bint must_send = self.has_begun and not self.has_outcome
        self.credited = self.taken
        unlock(&self.mutex)
        self.wake_reader()
        return must_send

    cdef int wake_reader(self) except -1:
        lock(&self.mutex)
        wake, self.wake = self.wake, None
        unlock(&self.mutex)
        if type(wake) is not Call:
            if wake is not None:
                wake()
        elif running_loop() is (<Call>wake).scheduler.loop:
            (<Call>wake).reply_with(None)
        else:
            self.portal.call_soon(wake.reply, None)
        return 0

    cdef bint must_wait(self, StreamGoal goal, object wake) except -1:
        """After True, ``wake`` is called when that may have changed, unless it is None."""
        lock(&self.mutex)
        cdef bint is_reached = self.has_outcome
        if goal == GOAL_BEGINNING:
            is_reached |= self.has_begun
        elif goal == GOAL_ITEM:
            is_reached |= self.is_cut_off or self.state != READS_ON or self.arrived_count > self.taken.count
            self.is_awaited |= not is_reached
        if not is_reached and wake is not None:
            wake, self.wake = self.wake, wake
        unlock(&self.mutex)
        return not is_reached

    cdef int forget_wake(self, object wake) except -1:
        lock(&self.mutex)
        if self.wake is wake:
            self.wake = None
        unlock(&self.mutex)
        return 0


cdef inline StreamInbox inbox_of(Call call):
    return (<PendingRequest>call.listener).inbox if type(call.listener) is PendingRequest else None


cdef tuple request_for_stream(PendingRequest request):
    if request.inbox.has_begun:         # whatever its server says, the generator may have run
        raise DecodeError(0, "the server of a stream has handed it back after its start")
    return (STREAM,) + request.arguments


cdef class StreamReader:
    """Iterates over a stream. The subclasses in bus/services/streams.py have its block, and make the errors."""
    cdef readonly PendingRequest _request
    cdef BaseDecoder decoder
    cdef double limit_s                 # for each item
    cdef object attachment              # these three are set once, when the block begins
    cdef object portal
    cdef StreamInbox inbox
    cdef readonly object _error         # that has ended the stream
    cdef BusyPoll poll                  # None, unless a thread reads it in a chain: see requests.pxi

    cdef Mutex mutex                    # guards the next two fields. ``is_reading`` guards those after them
    cdef readonly bint _is_in_block
    cdef bint is_reading
    cdef bint has_credited
    cdef Amount credited                # as far as the CREDIT is on its way
    cdef uint64_t yielded_count         # the items that were taken when a task last let its loop run

    def __init__(self, PendingRequest request not None, BaseDecoder decoder not None):
        self._request = request
        self.decoder = decoder
        self.limit_s = INFINITY if request.timeout_s is None else request.timeout_s

    def _begin_reading(self, attachment, StreamInbox inbox not None):
        cdef RequestRoute route = attachment.request_route
        if route is not None and route.should_spin():
            self.poll = route.poll
        self.attachment = attachment
        self.portal = attachment.portal
        self.inbox = inbox
        self._is_in_block = True

    def _end_reading(self):
        """Idempotent. The next request or stream of this thread may continue its chain."""
        lock(&self.mutex)
        self._is_in_block = False
        cdef bint has_reader = self.is_reading
        unlock(&self.mutex)
        if not has_reader:
            self.inbox.items.clear()
        cdef RequestRoute route = self.attachment.request_route
        if route is not None:
            route.replied_ns = monotonic_ns()

    # --- waits

    cpdef bint _wait(self, StreamGoal goal, double limit_s) except -1:
        """Return whether ``goal`` was reached in time."""
        cdef StreamInbox inbox = self.inbox
        cdef ThreadWaiter waiter
        while inbox.must_wait(goal, None):
            check = self.portal.check_of_wait()
            waiter = ThreadWaiter.__new__(ThreadWaiter)
            wake = waiter.wake
            try:
                if not inbox.must_wait(goal, wake):
                    break
                if self.poll is not None and inbox.taken.count < AHEAD_ITEMS_MAX // 2:      # as short as a request
                    waiter.spin(self.poll)
                if not waiter.wait(limit_s, check):
                    return not inbox.must_wait(goal, None)
            finally:
                inbox.forget_wake(wake)
        return True

    async def _wait_in_task(self, StreamGoal goal, double limit_s):
        """``_wait`` on any loop. A promise wakes its task in the very turn in which the frame arrives."""
        cdef StreamInbox inbox = self.inbox
        cdef TaskWaiter waiter
        while inbox.must_wait(goal, None):
            if goal != GOAL_BEGINNING and inbox.has_begun and running_loop() is inbox.call.scheduler.loop:
                waiter = None
                wake = new_promise(inbox.call.scheduler, self._request.name, None if limit_s == INFINITY else limit_s)
            else:
                waiter = TaskWaiter.__new__(TaskWaiter)
                wake = waiter.wake
            try:
                if not inbox.must_wait(goal, wake):
                    break
                if waiter is None:
                    await wake
                elif not await waiter.wait(limit_s, self.portal.check_of_wait()):
                    return not inbox.must_wait(goal, None)
            except CallTimeout:
                return not inbox.must_wait(goal, None)
            finally:
                inbox.forget_wake(wake)
        return True

    # --- reading

    def __iter__(self):
        return self

    def __next__(self):
        self.begin_read()
        try:
            if self.inbox.must_wait(GOAL_ITEM, None):
                if not runs_in_other_thread(self.attachment):
                    self.portal.check_may_block()
                self.before_wait()
                if not self._wait(GOAL_ITEM, self.limit_s):
                    self.time_out()
            return self.take(StopIteration)
        finally:
            self.end_read()

    def __aiter__(self):
        return self

    def __anext__(self):
        return quick_coroutine("AsyncServiceStream.__anext__", read_stream_item, self, None)

    async def _read_after_wait(self):
        self.begin_read()
        try:
            self.yielded_count = self.inbox.taken.count
            self.before_wait()
            if not await self._wait_in_task(GOAL_ITEM, self.limit_s):
                self.time_out()
            return self.take(StopAsyncIteration)
        finally:
            self.end_read()

    cdef inline int begin_read(self) except -1:
        lock(&self.mutex)
        cdef bint may_read = self._is_in_block and not self.is_reading
        self.is_reading |= may_read
        unlock(&self.mutex)
        if not may_read:
            raise self._misuse()
        return 0

    cdef inline void end_read(self) noexcept:
        lock(&self.mutex)
        self.is_reading = False
        unlock(&self.mutex)

    cdef inline int before_wait(self) except -1:
        if self.portal.error is not None:           # in a forked child, no wait would end
            raise shallow_copy(self.portal.error)
        return 0 if self.has_credited else self.credit(self.credited)

    cdef int time_out(self) except -1:
        self._error = self._timeout_error()
        self._on_timeout()
        return 0

    cdef object take(self, object end_class):
        """After the wait: return the next item, or raise."""
        cdef StreamInbox inbox = self.inbox
        if self._error is not None or not self._is_in_block or not inbox.items:
            self.check_end()
            raise end_class
        payload = inbox.items[0]
        cdef Amount taken = Amount(inbox.taken.count + 1, inbox.taken.size_bytes + payload_bytes(payload))
        if taken.count - self.credited.count >= AHEAD_ITEMS_MAX // 2 \
                or taken.size_bytes - self.credited.size_bytes >= AHEAD_BYTES_MAX // 2:
            self.credit(taken)
        enum_values = None
        try:
            if may_have_headers(payload):
                enum_values, payload = split_enum_values(payload)
            value = decode_result(self.decoder, payload, enum_values)
        except DecodeError:
            self.remove_first(taken)
            raise
        PyErr_CheckSignals()            # otherwise a handler that became due during the decoding runs after the return
        self.remove_first(taken)
        return value

    cdef inline int remove_first(self, Amount taken) except -1:
        cdef StreamInbox inbox = self.inbox
        inbox.items.popleft()
        lock(&inbox.mutex)
        inbox.taken = taken
        inbox.is_awaited = False
        unlock(&inbox.mutex)
        return 0

    cdef int check_end(self) except -1:
        """No item is left. Return only if the generator has returned."""
        if not self._is_in_block:
            raise self._misuse()
        if self._error is None and self.inbox.is_cut_off:
            self._error = self._cut_off_error()
        if self._error is None and type(self._request.outcome) is not bytes:
            try:
                self._request.result()
            except BaseException as error:
                self._error = error
        if self._error is not None:
            raise self._error
        return 0

    cdef int credit(self, Amount taken) except -1:
        """After an interrupt, the next read repeats this."""
        cdef StreamInbox inbox = self.inbox
        lock(&inbox.mutex)
        cdef bint is_needed = inbox.has_begun and not inbox.has_outcome and inbox.state == READS_ON
        if is_needed:
            inbox.credited = taken
        unlock(&inbox.mutex)
        if is_needed and self.portal.error is None:
            if running_loop() is inbox.call.scheduler.loop:
                inbox.send_credit()
            elif not credit_directly(inbox):
                self.portal.call_soon(inbox.send_credit)
        self.credited = taken
        self.has_credited = True
        return 0


cdef bint credit_directly(StreamInbox inbox) except -1:
    cdef Scheduler scheduler = inbox.call.scheduler
    if not begin_direct_send(scheduler):
        return False
    cdef bint is_sent = False
    try:
        if takes_direct_send(inbox.call.connection):
            inbox.send_credit()
            is_sent = True
    finally:
        end_direct_send(scheduler, is_sent)
    return is_sent


cdef object read_stream_item(QuickCoroutine call):
    """A task that never has to wait still lets its loop run, after each window."""
    cdef StreamReader reader = <StreamReader>call.owner
    reader.begin_read()
    try:
        if reader.inbox.must_wait(GOAL_ITEM, None):
            call.rest = reader._read_after_wait()
        elif reader.inbox.taken.count - reader.yielded_count > AHEAD_ITEMS_MAX:
            reader.yielded_count = reader.inbox.taken.count
            call.next_step = read_stream_item
        else:
            return reader.take(StopAsyncIteration)
    finally:
        reader.end_read()
