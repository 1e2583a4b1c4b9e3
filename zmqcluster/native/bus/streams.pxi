# A stream is a request whose reply is preceded by items. This file has the protocol, and the server's end.
#
#    reader ── the request: STREAM, and the arguments ──> instance ──> a thread of the service, or a task
#       │  <── ITEMS without any: the function has returned a generator ──┤
#       │  ─── CREDIT: at the first read, and after each half window ────>│
#       │  <── ITEMS ─────────────────────────────────────────────────────┤
#       │  ─── CREDIT that says it has left, if it leaves early ─────────>│
#       │  <── the reply: the generator is closed ────────────────────────┘
#
# So a stream is queued, balanced, counted and drained like any request. The timeout of its call ends with the first
# ITEMS. A CREDIT has the totals of what the reader has taken, so it does no harm to send one twice.
#
# Invariant: the items precede the outcome of the call, because ``Call.settle`` sends those that are left.
# Rule: the first item, and one from a slow step, leave before the next step begins, because that step might keep the
# GIL or block the loop. Quick items share a frame. If a step blocks after them, the loop sends them within a tick.

from zmqcluster.native.codec cimport encode_item

STREAM = "stream"
STREAM_ITEMS_MAX = AHEAD_ITEMS_MAX
STREAM_BYTES_MAX = AHEAD_BYTES_MAX

cdef enum:
    AHEAD_ITEMS_MAX = 200               # the window
    AHEAD_BYTES_MAX = 512 * 1024        # the last item may exceed it, and two items always fit
    BATCH_ITEMS_BYTES = 32 * 1024       # quick items are sent at this length, or at half of AHEAD_ITEMS_MAX
    SLOW_STEP_NS = 100_000
    VARINT_BYTES_MAX = 10

cdef enum:                              # the state in ITEMS
    GOES_ON = 0
    IS_CUT_OFF = 1                      # the service stops

cdef enum:                              # the state in CREDIT
    READS_ON = 0
    HAS_LEFT = 1
    HAS_LEFT_WAITING = 2                # while it was waiting for an item

cdef enum Urgency:                      # of an item that was put
    MAY_WAIT
    ENDS_BATCH
    IS_AWAITED

cdef double ITEMS_TICK_S = 0.001
cdef double FULL_CONNECTION_TICK_S = 0.02
cdef double LOOP_CHECK_S = 5            # a thread that waits for credit looks this often whether the loop is closed
cdef uint64_t GENERATOR_TURN_NS = <uint64_t>(constants.TASK_TURN_S * 1e9)
cdef size_t ITEM_BYTES_MAX = MESSAGE_BYTES_MAX - ENVELOPE_BYTES_MAX


cdef struct Amount:
    uint64_t count
    uint64_t size_bytes


cdef inline bint is_window_open(Amount made, Amount taken) noexcept:
    """Whether a further item may follow those that were ``made``."""
    cdef uint64_t count = made.count - taken.count
    return count < 2 or (count < AHEAD_ITEMS_MAX and made.size_bytes - taken.size_bytes < AHEAD_BYTES_MAX)


@cython.final
cdef class StreamWriter(Runnable):
    """The server's end of a stream. The generator's thread or task takes the steps, and the loop sends the items.

    Attributes:
        busy_since_s: when the current step began. It is infinite while the generator waits for its reader.
        closed_s: when the reader left, or the stream ended otherwise. It is infinite until then.
        is_step_awaited: whether the reader was waiting for the very step that ran at that time.
        stepping: on the loop of an async generator: its task, during a step.
    """
    cdef Call caller
    cdef PeerConnection connection      # None if the reader is on this node
    cdef Amount sent                    # for the node's loop
    cdef uint64_t stepped_ns            # for the generator's side: when the current step began
    cdef readonly object stepping

    cdef Mutex mutex                    # guards the following fields
    cdef list unsent                    # payloads
    cdef size_t unsent_bytes
    cdef Amount made, taken
    cdef bint is_away                   # the generator runs in another thread than the node's loop
    cdef bint has_credit
    cdef bint has_news                  # the reader has yet to hear that the stream has begun
    cdef bint awaits_flush              # the next step waits until ``unsent`` is empty
    cdef bint is_flush_queued
    cdef bint is_ticking                # the loop will send ``unsent`` without being asked
    cdef bint has_quick_items           # since the last tick
    cdef object wake                    # of the generator's side, while that waits
    cdef object on_close
    cdef readonly bint is_closed, is_step_awaited
    cdef readonly double busy_since_s, closed_s

    def __dealloc__(self):
        disarm(self)

    # --- on the node's loop

    cdef int take_credit(self, Amount taken, uint64_t state) except -1:
        if taken.count > self.sent.count or taken.size_bytes > self.sent.size_bytes:
            raise DecodeError(0, f"a credit for {taken.count} items of a stream that has sent {self.sent.count}")
        lock(&self.mutex)
        self.has_credit |= state == READS_ON
        if taken.count > self.taken.count:
            self.taken = taken
        cdef bint is_awaited = state == HAS_LEFT_WAITING and taken.count == self.made.count
        cdef bint must_tick = state == READS_ON and self.is_away and not self.is_ticking
        self.is_ticking |= must_tick
        unlock(&self.mutex)
        if state != READS_ON:
            return self.close(is_awaited)
        if must_tick:                   # now, so that a quick generator need not wake the loop for that
            arm(self, ITEMS_TICK_S)
        return self.wake_generator()

    cdef int wake_generator(self) except -1:
        wake = None
        lock(&self.mutex)
        if self.may_go_on():
            wake, self.wake = self.wake, None
        unlock(&self.mutex)
        if wake is not None:
            wake()
        return 0

    cdef int close(self, bint is_step_awaited) except -1:
        """Let the generator take no further step."""
        if self.is_closed:
            return 0
        cdef double now_s = clock_s(self.scheduler)
        lock(&self.mutex)
        self.is_closed = True
        self.is_step_awaited = is_step_awaited
        self.closed_s = now_s
        self.busy_since_s = min(self.busy_since_s, now_s)
        on_close, self.on_close = self.on_close, None
        unlock(&self.mutex)
        disarm(self)
        self.wake_generator()
        if on_close is not None:
            on_close()
        return 0

    cpdef cut_off(self, bint is_step_awaited):
        """Close it although the reader has not left. The reader learns that at once, while a step may still run."""
        if not self.is_closed:
            self.send_unsent()
            self.send([], IS_CUT_OFF)
            self.close(is_step_awaited)

    cdef int end(self) except -1:
        """The call is getting its outcome, perhaps in a direct send."""
        if self.connection is not None:
            self.connection.streams.pop(self.caller.number, None)
        self.send_unsent()
        return self.close(False)

    cdef int run(self) except -1:
        self.flush()
        return 1

    cdef int on_timer(self) except -1:
        self._flush_and_tick()
        return 0

    def _flush_and_tick(self):
        """The ticks go on for as long as quick items come."""
        lock(&self.mutex)
        self.is_flush_queued = False
        unlock(&self.mutex)
        cdef bint has_deferred = defer_turn(self.scheduler)
        cdef bint is_sent
        try:
            is_sent = self.flush()
        finally:
            if has_deferred:
                send_without_turn(self.scheduler)
        lock(&self.mutex)
        cdef bint must_tick = is_sent and self.has_quick_items and not self.is_closed
        self.is_ticking = must_tick or not is_sent
        self.has_quick_items = False
        self.awaits_flush &= PyList_GET_SIZE(self.unsent) > 0
        unlock(&self.mutex)
        if must_tick:
            arm(self, ITEMS_TICK_S)
        self.wake_generator()

    cdef bint flush(self) except -1:
        """Send what waits. If the connection is full, return False, and try again later."""
        if self.connection is not None and not (self.is_closed or self.has_news) and self.connection.is_full(REPLY):
            arm(self, FULL_CONNECTION_TICK_S)
            return False
        self.send_unsent()
        return True

    cdef int send_unsent(self) except -1:
        cdef list payloads = []
        lock(&self.mutex)
        payloads, self.unsent = self.unsent, payloads
        cdef bint has_news = self.has_news
        self.has_news = False
        self.sent = self.made
        self.unsent_bytes = 0
        unlock(&self.mutex)
        return self.send(payloads, GOES_ON) if (payloads or has_news) and not self.is_closed else 0

    cdef int send(self, list payloads, int state) except -1:
        cdef Py_ssize_t position = 0
        cdef StreamInbox inbox
        self.caller.timeout_s = -1
        if self.connection is None:
            inbox = inbox_of(self.caller)
            return 0 if inbox is None else inbox.receive(self.caller, payloads, state)
        while self.connection.status == UP:
            position = write_items(self.connection, self.caller, payloads, position, state)
            if position == len(payloads):
                break
        return 0

    # --- in the generator's thread or task

    cdef inline bint may_go_on(self) noexcept:
        """Under the mutex."""
        return self.is_closed or (self.has_credit and not self.awaits_flush and is_window_open(self.made, self.taken))

    cdef inline bint must_wait(self, object wake) except -1:
        """After True, ``wake`` is called at the end of the wait, unless it is None."""
        lock(&self.mutex)
        cdef bint must_wait = not self.may_go_on()
        if must_wait and wake is not None:
            wake, self.wake = self.wake, wake
            self.busy_since_s = INFINITY
        unlock(&self.mutex)
        return must_wait

    cdef int begin(self, object on_close, bint is_away) except -1:
        lock(&self.mutex)
        self.on_close = on_close
        self.is_away = is_away
        self.has_news = True
        unlock(&self.mutex)
        if is_away:
            return 0 if self.flush_directly() else self.flush_soon(False)
        self.flush()
        return 0

    cdef int end_steps(self) except -1:
        lock(&self.mutex)
        on_close, self.on_close = self.on_close, None
        wake, self.wake = self.wake, None
        unlock(&self.mutex)
        return 0

    cdef uint64_t end_wait(self) except? 0:
        """Return the time."""
        cdef uint64_t now_ns = clock_ns(self.scheduler)
        self.stepped_ns = now_ns
        lock(&self.mutex)
        self.busy_since_s = min(now_ns * 1e-9, self.closed_s)
        unlock(&self.mutex)
        return now_ns

    cdef int put(self, object item, object allocate) except -1:
        """Return its Urgency."""
        payload = encode_item(item, allocate)
        cdef size_t size_bytes = payload_bytes(payload)
        if size_bytes > ITEM_BYTES_MAX:
            raise FrameTooLarge(size_bytes, ITEM_BYTES_MAX)
        cdef uint64_t now_ns = clock_ns(self.scheduler)
        cdef Urgency urgency = MAY_WAIT
        lock(&self.mutex)
        try:
            self.unsent.append(payload)
            self.unsent_bytes += size_bytes
            self.made.count += 1
            self.made.size_bytes += size_bytes
            self.busy_since_s = min(now_ns * 1e-9, self.closed_s)
            if not is_window_open(self.made, self.taken):
                urgency = ENDS_BATCH
            elif self.made.count == 1 or now_ns - self.stepped_ns > SLOW_STEP_NS:
                urgency = IS_AWAITED
            elif PyList_GET_SIZE(self.unsent) >= AHEAD_ITEMS_MAX // 2 or self.unsent_bytes >= BATCH_ITEMS_BYTES:
                urgency = ENDS_BATCH
        finally:
            unlock(&self.mutex)
        self.stepped_ns = now_ns
        return urgency

    cdef int pass_to_loop(self, int urgency) except -1:
        """After ``put``, in another thread than the loop's."""
        cdef bint is_ticking
        if urgency == MAY_WAIT:
            lock(&self.mutex)
            self.has_quick_items = True
            is_ticking = self.is_ticking
            unlock(&self.mutex)
            return 0 if is_ticking else self.flush_soon(False)
        if not self.flush_directly():
            self.flush_soon(urgency == IS_AWAITED)
        self.stepped_ns = clock_ns(self.scheduler)
        return 0

    cdef bint flush_directly(self) except -1:
        if self.connection is None or not begin_direct_send(self.scheduler):
            return False
        cdef bint is_sent = False
        try:
            if self.has_short_rest() and takes_direct_send(self.connection):
                self.send_unsent()
                is_sent = True
        finally:
            end_direct_send(self.scheduler, is_sent)
        return is_sent

    cdef inline bint has_short_rest(self) noexcept:
        """Whether a direct send can take the unsent items, and a reply without a value."""
        return self.unsent_bytes + 2 * ENVELOPE_BYTES_MAX <= DIRECT_BYTES_MAX

    cdef int flush_soon(self, bint holds_next_step) except -1:
        lock(&self.mutex)
        cdef bint was_queued = self.is_flush_queued
        self.is_flush_queued = True
        self.awaits_flush = holds_next_step
        unlock(&self.mutex)
        if not was_queued:
            self.scheduler.loop.call_soon_threadsafe(self._flush_and_tick, context=self.scheduler.context.copy())
        return 0

    def run_in_thread(self, generator, on_close, allocate):
        """Take the steps of a plain generator, and raise what it raises. The caller closes it.

        The node's loop calls ``on_close`` if the stream ends meanwhile. ``allocate`` is for ``encode_item``.
        """
        cdef ThreadWaiter waiter = ThreadWaiter.__new__(ThreadWaiter)
        wake = waiter.wake
        try:
            self.begin(on_close, True)
            while True:
                if self.must_wait(None):
                    while self.must_wait(wake):
                        if not waiter.acquire(LOOP_CHECK_S) and self.scheduler.loop.is_closed():
                            return
                    self.end_wait()
                if self.is_closed:
                    return
                item = next(generator, END_OF_MESSAGES)
                if item is END_OF_MESSAGES:
                    return
                urgency = self.put(item, allocate)
                item = None
                self.pass_to_loop(urgency)
        finally:
            self.end_steps()

    async def run_in_task(self, generator, on_close, allocate):
        """``run_in_thread`` for an async generator, on any loop."""
        cdef bint is_away = running_loop() is not self.scheduler.loop
        cdef uint64_t turn_ns = 0
        cdef TaskWaiter waiter
        cdef int urgency
        task = asyncio.current_task()
        step = generator.__anext__
        try:
            self.begin(on_close, is_away)
            while True:
                while self.must_wait(None):
                    waiter = TaskWaiter.__new__(TaskWaiter)
                    if self.must_wait(waiter.wake):
                        await waiter.step
                    turn_ns = self.end_wait()
                if self.is_closed:
                    return
                self.stepping = task
                try:
                    item = await step()
                except StopAsyncIteration:
                    return
                finally:
                    self.stepping = None
                urgency = self.put(item, allocate)
                item = None
                if is_away:
                    self.pass_to_loop(urgency)
                else:
                    self.pass_on_loop(urgency)
                if (urgency == IS_AWAITED and not is_away) or self.stepped_ns - turn_ns > GENERATOR_TURN_NS:
                    await NEXT_ITERATION            # it follows the turn, whose frame other streams may share
                    self.stepped_ns = turn_ns = clock_ns(self.scheduler)
        finally:
            self.end_steps()

    cdef inline int pass_on_loop(self, int urgency) except -1:
        if urgency != ENDS_BATCH:
            return enqueue(self)
        if self.flush() and self.connection is not None:
            flush_connection(self.connection)       # the reader works during the next steps
        self.stepped_ns = clock_ns(self.scheduler)
        return 0


@cython.final
cdef class NextIteration:
    """``asyncio.sleep(0)`` without a frame."""

    def __await__(self):
        return iter((None,))


cdef NextIteration NEXT_ITERATION = NextIteration()


cdef StreamWriter open_stream(Call caller):
    cdef StreamWriter writer = StreamWriter.__new__(StreamWriter)
    writer.scheduler = caller.scheduler
    writer.caller = caller
    writer.connection = caller.connection
    writer.unsent = []
    writer.busy_since_s = writer.closed_s = INFINITY
    if caller.connection is not None:
        caller.connection.streams[caller.number] = writer
    caller.stream = writer
    return writer


# --- the envelopes

cdef Py_ssize_t write_items(PeerConnection connection, Call call, list payloads, Py_ssize_t start,
                            int state) except -1:
    """Write one envelope, and return the position of the first payload that it lacks."""
    if start < len(payloads) and type(payloads[start]) is LongPayload:
        queue_long_item(connection, call, <LongPayload>payloads[start])
        return start + 1
    cdef Py_ssize_t position, end = start
    cdef size_t size_bytes = 2 * VARINT_BYTES_MAX
    while end < len(payloads):
        if end > start and size_bytes + payload_bytes(payloads[end]) + VARINT_BYTES_MAX >= LONG_ENVELOPE_BYTES:
            break
        size_bytes += payload_bytes(payloads[end]) + VARINT_BYTES_MAX
        end += 1
    cdef Py_ssize_t mark = connection.begin_envelope(ITEMS, None)
    reserve_for_envelope(connection, mark, size_bytes)
    put_varint(&connection.out, call.number)
    put_varint(&connection.out, state)
    for position in range(start, end):
        payload = payloads[position]
        size_bytes = payload_bytes(payload)
        put_varint(&connection.out, size_bytes)
        memcpy(connection.out.bytes + connection.out.used, start_of_payload(payload), size_bytes)
        connection.out.used += size_bytes
    connection.end_envelope_of(call.replier_id, mark, None)
    return end


cdef int queue_long_item(PeerConnection connection, Call call, LongPayload payload) except -1:
    """It has an envelope of its own, into which it is not copied."""
    cdef PayloadFrame frame = PayloadFrame.__new__(PayloadFrame)
    cdef Buffer head = Buffer(NULL, 0, 0)
    frame.memory = frame.at = reserve(&head, HEADER_BYTES + 5 + 3 * VARINT_BYTES_MAX)
    head.used = HEADER_BYTES + 5
    put_varint(&head, call.number)
    put_varint(&head, GOES_ON)
    put_varint(&head, payload.size_bytes)
    frame.payload = payload
    frame.size_bytes = head.used + payload.size_bytes
    store32(frame.at + HEADER_BYTES, <uint32_t>(frame.size_bytes - HEADER_BYTES - 4))
    frame.at[HEADER_BYTES + 4] = ITEMS
    connection.sent_count += 1
    add_to_sender_queue(connection, call.replier_id, frame)
    return connection.mark_dirty()


cdef int receive_items(PeerConnection connection, Cursor* cursor) except -1:
    """A malformed envelope ends its stream, which would otherwise lack items."""
    cdef uint64_t number = 0, state = 0, size_bytes = 0
    cdef list payloads = []
    get_varint(cursor, &number)
    cdef Call call = connection.calls.find(number)
    cdef StreamInbox inbox = None if call is None else inbox_of(call)
    if inbox is None:       # it was given up, perhaps without a withdrawal, and an open stream has no deadline
        return write_credit(connection, number, Amount(0, 0), HAS_LEFT)
    try:
        get_varint(cursor, &state)
        while cursor.at < cursor.end:
            get_varint(cursor, &size_bytes)
            if connection.arriving is not None and cursor.origin != connection.arriving.at:     # the payload lies apart
                cursor.origin = cursor.at = connection.arriving.at
                cursor.end = cursor.at + connection.arriving.size_bytes
            if size_bytes > <uint64_t>(cursor.end - cursor.at):
                raise DecodeError(0, "an item of a stream is longer than its envelope")
            if cursor.at + size_bytes == cursor.end:
                payloads.append(payload_to_keep(connection, cursor.at, cursor.end))
            else:
                payloads.append(cursor.at[:size_bytes])
            cursor.at += size_bytes
            if len(payloads) > AHEAD_ITEMS_MAX:
                break
        return inbox.receive(call, payloads, state)
    except Exception as error:
        call.fail_with(error)
        connection.scheduler.call_hook("on_undecodable", (connection.node, error))
        return write_credit(connection, number, Amount(0, 0), HAS_LEFT)


cdef int write_credit(PeerConnection connection, uint64_t number, Amount taken, int state) except -1:
    if connection.status != UP:
        return 0
    cdef Py_ssize_t mark = connection.begin_envelope(CREDIT, None)
    reserve_for_envelope(connection, mark, 4 * VARINT_BYTES_MAX)
    put_varint(&connection.out, number)
    put_varint(&connection.out, state)
    put_varint(&connection.out, taken.count)
    put_varint(&connection.out, taken.size_bytes)
    return connection.end_envelope_of(NO_SENDER, mark, None)


cdef int receive_credit(PeerConnection connection, Cursor* cursor) except -1:
    cdef uint64_t number = 0, state = 0
    cdef Amount taken = Amount(0, 0)
    get_varint(cursor, &number)
    get_varint(cursor, &state)
    get_varint(cursor, &taken.count)
    get_varint(cursor, &taken.size_bytes)
    cdef StreamWriter writer = connection.streams.get(number)
    return 0 if writer is None else writer.take_credit(taken, state)
