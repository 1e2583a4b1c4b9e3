# The reader's side of a subscription: the decoder of its payloads, and the iterators over its messages.

# === the decoder
#
# Decodes the payloads of one subscription. A value that has the expected types is used as it is. bus/values.py converts
# all others by their annotations.

from zmqcluster.native.codec cimport decode_checked, passes_check, swap_reads_result
from zmqcluster.native.codec import TypeCheck


cdef class BaseDecoder:
    """A subclass defines ``convert``, ``decode_unknown`` and ``decode_by_annotations``.

    Args:
        check: the TypeCheck that accepts the values which need no conversion; None for all.
    """
    cdef object check
    cdef public bint expects_unknown    # the codec has refused the last payload, and a refusal is slow
    cdef public bint makes_views        # its arrays are read-only: see encoding/arrays.pxi
    cdef public bint reads_results      # of services, which have no class that is only served: see declarations.py
    cdef public object for_sender       # None, or it returns the decoder to use, given the scheduler and a node's name

    def __init__(self, check):
        if check is not None and not isinstance(check, TypeCheck):
            raise TypeError(f"a TypeCheck or None is needed, not {check!r}")
        self.check = check

    def decode(self, payload, str enum_values=None):
        """``enum_values`` is the codec's header, if it was kept apart from the payload. Raises only DecodeError."""
        if enum_values is None:
            return decode_payload(self, payload)
        return decode_bare_value(self, payload, enum_values)


cdef inline object decode_payload(BaseDecoder decoder, object payload):
    """Decode what ``encode_declaring`` has returned."""
    enum_values = None
    if is_bytes_with_headers(payload):
        enum_values, payload = split_enum_values(payload)
    if decoder.reads_results:
        return decode_result(decoder, payload, enum_values)
    return decode_bare_value(decoder, payload, enum_values)


cdef object decode_result(BaseDecoder decoder, object payload, object enum_values):
    cdef bint before = swap_reads_result(True)
    try:
        return decode_bare_value(decoder, payload, enum_values)
    finally:
        swap_reads_result(before)


cdef object decode_bare_value(BaseDecoder decoder, object payload, object enum_values):
    cdef bint is_accepted = False
    try:
        if decoder.makes_views:
            payload = viewable(payload)
        if decoder.expects_unknown:
            value = decoder.decode_unknown(payload)
            if value is not None:
                return value
        value = decode_checked(payload, decoder.check, &is_accepted)
        return value if is_accepted else decoder.convert(value, payload)
    except Exception:                   # the codec chooses classes by their tags, but the annotations decide
        pass
    return decoder.decode_by_annotations(payload, enum_values)


# === readers
#
# The readers of a subscription: each takes the messages of one block from its backlog, and decodes them.
#
# A message that waits costs no frame and no coroutine. The ``block`` handles gaps, errors and the end: see
# bus/subscriptions/plan.py.

import time as time_module              # the test kit replaces its ``monotonic``

cdef object END_OF_MESSAGES = object()
cdef object END_OF_TURN = object()
cdef object FOREVER = INFINITY
cdef double END_POLL_S = 0.05


cdef class Reader:
    """What does not depend on how the reader waits. ``message_class`` is the dataclass ``Message``."""
    cdef readonly object block
    cdef BaseOutbox outbox              # of its attachment. A fork retires it, which is quick to test
    cdef object check                   # for a wait outside of the loop
    cdef BaseBacklog backlog
    cdef BaseDecoder decoder
    cdef bint has_ended
    cdef bint may_put_back
    cdef object last_item               # if it ``may_put_back``: the message or gap that was read last
    cdef object message_class
    cdef Py_ssize_t topic_offset, value_offset, publisher_offset, retained_offset, number_offset, time_offset
    cdef Py_ssize_t headers_offset

    def __init__(self, block, BaseDecoder decoder not None, message_class):
        self.block = block
        self.outbox = <BaseOutbox?>block.attachment.outbox
        self.backlog = <BaseBacklog?>block.backlog
        self.may_put_back = self.backlog.queue is not None or self.backlog.taken_numbers is not None
        self.check = block.portal.check
        self.decoder = decoder
        self.message_class = message_class
        self.topic_offset = offset_of_slot(message_class, "topic")
        self.value_offset = offset_of_slot(message_class, "value")
        self.publisher_offset = offset_of_slot(message_class, "publisher")
        self.retained_offset = offset_of_slot(message_class, "retained")
        self.number_offset = offset_of_slot(message_class, "number")
        self.time_offset = offset_of_slot(message_class, "time_s")
        self.headers_offset = offset_of_slot(message_class, "_headers")

    def end(self):
        """Its block has ended."""
        self.has_ended = True

    def put_back(self):
        """Make the last item unread again, for another member of its queue or the next instance of its server."""
        if self.last_item is not None:
            put_back_item(self.backlog, self.last_item)
            self.last_item = None


cdef inline bint is_message(Reader reader, object item) noexcept:
    return type(item) is reader.message_class


cdef object take_message(Reader reader, object wake):
    """Return a Message, a Lagged or END_OF_MESSAGES. After None, ``wake`` is called when there is one of these."""
    if reader.outbox.is_retired and reader.block.attachment.is_inherited:
        raise UsageError("this subscription belongs to the parent process: subscribe again after the fork")
    if reader.has_ended:
        reader.backlog.finish()         # the end of the block may wait for the unacknowledged message
        return END_OF_MESSAGES
    cdef bint was_closed = reader.backlog.is_closed
    item = take_item(reader.backlog, wake)
    if reader.may_put_back:
        reader.last_item = item
    if type(item) is Delivery:
        return message_of(reader, <Delivery>item)
    if item is not None:
        return reader.block.on_gap(item)
    if not reader.backlog.is_closed:
        return None
    if not was_closed:                  # a last message may have arrived in between
        return take_message(reader, None)
    reader.block.on_closed()
    return END_OF_MESSAGES


cdef inline object message_of(Reader reader, Delivery delivery):
    cdef dict headers = None
    cdef BaseDecoder decoder = reader.decoder
    payload = delivery.payload
    enum_values = None
    try:
        if may_have_headers(payload):
            headers = decode_headers(payload)
            payload = without_headers(payload)
            if headers is not None:
                enum_values = headers.pop(ENUM_HEADER, None)
        if decoder.for_sender is not None:
            decoder = decoder.for_sender(reader.outbox.scheduler, delivery.publisher)
        value = decode_bare_value(decoder, payload, enum_values)
    except DecodeError as error:
        return reader.block.on_rejected(delivery, error)
    message = PyType_GenericAlloc(<PyTypeObject*>reader.message_class, 0)   # its constructor would be interpreted
    zc_init_slot(message, reader.topic_offset, delivery.topic)
    zc_init_slot(message, reader.value_offset, value)
    zc_init_slot(message, reader.publisher_offset, delivery.publisher)
    zc_init_slot(message, reader.retained_offset, delivery.is_retained)
    zc_init_slot(message, reader.number_offset, <object>delivery.number if delivery.number else None)
    zc_init_slot(message, reader.time_offset, <object>(delivery.time_ns / 1e9) if delivery.number else None)
    if headers:
        zc_init_slot(message, reader.headers_offset, headers)
    return message


@cython.final
cdef class ThreadReader(Reader):
    cdef list idle_waiters              # each with its method ``wake``

    def __cinit__(self, *_):
        self.idle_waiters = []

    cpdef read(self, timeout_s):
        """Return the next message. Raises TimeoutError, and StopIteration at the end."""
        item = take_message(self, None)
        if is_message(self, item):
            return item
        return self.read_after(item, timeout_s, None)

    cdef object read_after(self, object item, timeout_s, ReadingLoop loop):
        cdef double until_s = time_module.monotonic() + timeout_s
        while not is_message(self, item):
            if item is END_OF_MESSAGES:
                raise StopIteration
            if item is None:
                item = self.wait(until_s - time_module.monotonic(), timeout_s, loop)
                continue
            self.block.report(item)
            if timeout_s > 0 and time_module.monotonic() > until_s:
                raise self.block.timeout(timeout_s)
            item = take_message(self, None)
        return item

    cdef object wait(self, double left_s, timeout_s, ReadingLoop loop):
        cdef Scheduler scheduler = self.outbox.scheduler
        cdef ThreadWaiter waiter
        check = self.check
        if scheduler is None or scheduler.virtual or not is_other_thread(scheduler):
            check = self.block.check_of_thread()
        idle = self.idle_waiter()
        waiter, wake = idle
        try:
            item = take_message(self, wake)
            if item is not None:
                return item
            if loop is not None and loop.may_read is not None:      # a signal handler that sets it later also wakes
                loop.may_read()
            if not waiter.wait(left_s, check):
                raise self.block.timeout(timeout_s)
        finally:
            forget_wake(self.backlog, wake)
        waiter.renew()
        self.idle_waiters.append(idle)
        return take_message(self, None)

    cdef tuple idle_waiter(self):
        """A new lock for each wait would cost as much as the message."""
        try:
            return self.idle_waiters.pop()
        except IndexError:
            waiter = ThreadWaiter()
            return waiter, waiter.wake


@cython.final
cdef class TaskReader(Reader):
    cdef Turns turns

    def __cinit__(self, *_):
        self.turns = Turns(asyncio.get_running_loop())

    def read(self, timeout_s):
        """Return a coroutine for the next message. It raises TimeoutError, and StopAsyncIteration at the end."""
        return quick_coroutine("AsyncSubscription.get", read_waiting_message, self, timeout_s)

    cdef inline object take_in_turn(self):
        return END_OF_TURN if self.turns.is_over_at(self.turns.now_s()) else take_message(self, None)

    async def _read_after(self, item, timeout_s, ReadingLoop loop=None):
        """Go on after ``take_in_turn`` has returned something other than a message."""
        cdef double until_s = INFINITY if timeout_s is FOREVER else self.turns.now_s() + timeout_s
        cdef TaskWaiter waiter
        while True:
            if item is END_OF_TURN:
                await self.turns.pass_on(catch_up=self.backlog.latest)
                item = take_message(self, None)
            if item is None:
                if loop is not None and loop.may_read is not None and not loop.may_read():
                    await self._wait_for_end()
                waiter = TaskWaiter.__new__(TaskWaiter)
                wake = waiter.wake
                try:
                    item = take_message(self, wake)
                    if item is None and not await self.wait_for(waiter, until_s):
                        raise self.block.timeout(timeout_s)
                finally:
                    forget_wake(self.backlog, wake)
                if item is None:
                    self.turns.begin()
                    item = take_message(self, None)
            if is_message(self, item):
                return item
            if item is END_OF_MESSAGES:
                raise StopAsyncIteration
            if item is not None:
                reported = self.block.report(item)
                if inspect.isawaitable(reported):
                    await reported
                if timeout_s > 0 and self.turns.now_s() > until_s:
                    raise self.block.timeout(timeout_s)
            item = self.take_in_turn()

    async def _read_if_allowed(self, ReadingLoop loop):
        if not loop.may_read():
            await self._wait_for_end()
        return await self._read_after(self.take_in_turn(), FOREVER, loop)

    async def _wait_for_end(self):
        """A loop gets no further message. Its task is usually cancelled before the subscription ends."""
        while not (self.has_ended or self.backlog.is_closed):
            await asyncio.sleep(END_POLL_S)
        raise StopAsyncIteration

    cdef object wait_for(self, TaskWaiter waiter, double until_s):
        """Return an awaitable whose result says whether the waiter was woken in time."""
        check = None if waiter.loop is self.outbox.scheduler.loop else self.block.portal.check_of_wait()
        if check is None and until_s == INFINITY:
            return waiter.step
        return waiter.wait(until_s - self.turns.now_s(), check)


# A *loop* is the iterator of one ``for`` statement. Python frees it at a ``break`` or an exception, so a weak reference
# tells whether the loop has ended. Its thread or task is the last one that has called ``iter`` on it.

cdef class ReadingLoop:
    """What SIGTERM needs of a loop: see bus/lifecycle/signals.py."""
    cdef readonly tuple enclosing
    cdef object may_read
    cdef object __weakref__

    def __cinit__(self, *_):
        self.enclosing = ()

    def begin_within(self, tuple enclosing not None):
        self.enclosing = enclosing

    def ask_first(self, may_read):
        """Call ``may_read`` before each further message or wait. False stops a task, and an exception a thread."""
        self.may_read = may_read


@cython.final
cdef class ThreadLoop(ReadingLoop):
    cdef ThreadReader reader

    def __cinit__(self, ThreadReader reader not None):
        self.reader = reader

    def __iter__(self):
        self.reader.backlog.on_loop(self)
        return self

    def __next__(self):
        if self.may_read is not None:
            self.may_read()
        item = take_message(self.reader, None)
        return item if is_message(self.reader, item) else self.reader.read_after(item, FOREVER, self)


@cython.final
cdef class TaskLoop(ReadingLoop):
    cdef TaskReader reader

    def __cinit__(self, TaskReader reader not None):
        self.reader = reader

    def __aiter__(self):
        self.reader.backlog.on_loop(self)
        return self

    def __anext__(self):
        if self.may_read is not None:
            return self.reader._read_if_allowed(self)
        return quick_coroutine("AsyncSubscription.__anext__", read_waiting_message, self.reader, self)


cdef object read_waiting_message(QuickCoroutine call):
    cdef TaskReader reader = <TaskReader>call.owner
    item = reader.take_in_turn()
    if item is END_OF_TURN and not reader.backlog.latest:
        call.next_step = read_in_next_turn
        return None
    return item if is_message(reader, item) else read_after(call, item)


cdef object read_in_next_turn(QuickCoroutine call):
    cdef TaskReader reader = <TaskReader>call.owner
    reader.turns.begin()
    item = take_message(reader, None)
    return item if is_message(reader, item) else read_after(call, item)


cdef object read_after(QuickCoroutine call, object item):
    """The argument of ``call`` is a loop, or else a timeout."""
    if type(call.argument) is TaskLoop:
        call.rest = (<TaskReader>call.owner)._read_after(item, FOREVER, call.argument)
    else:
        call.rest = (<TaskReader>call.owner)._read_after(item, call.argument)
