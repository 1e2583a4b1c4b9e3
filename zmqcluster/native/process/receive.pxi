# The awaitables that receive() returns. They yield the process itself, which means: wait for the mailbox.
#
# Each one is its own iterator, so that ``yield from awaitable.__await__()`` works. See awaitable.pxi.

cdef inline bint count_await(Process process) except -1:
    """Count an await that has its result already. False: the process must yield, and is resumed in a later turn.

    The clock is read after 1, 2, 4 ... such awaits of a step. Without this a loop around them would stop the node.
    """
    cdef uint32_t taken = process.scheduler.receives_max - process.receives_left
    if process.receives_left and not (taken != 0 and taken & (taken - 1) == 0 and is_turn_over(process.scheduler)):
        process.receives_left -= 1
        return not has_lost_lease(process)
    enqueue(process)
    return False


cdef inline PySendResult return_message(Process process, PyObject* message, PyObject** result) except PYGEN_ERROR:
    """End the await with ``message``, an owned reference. A call fails if the process ends without replying."""
    if type(<object>message) is Call:
        add_open_call(process, <Call>message)
    elif type(<object>message) is PendingCopy:
        return return_copy(message, result)
    result[0] = message
    return PYGEN_RETURN


cdef PySendResult return_copy(PyObject* pending, PyObject** result) except PYGEN_ERROR:
    message = as_taken(steal(pending))
    Py_INCREF(message)
    result[0] = <PyObject*>message
    return PYGEN_RETURN


@cython.final
@cython.no_gc                   # every process has one, and each tracked object brings the next collection nearer
@cython.freelist(64)
cdef class Receive:
    """Waits for the next message, whatever it is. Each process has one, made on first use."""
    cdef PyObject* process      # borrowed, and only compared; NULL after the process ended
    cdef Thread thread          # of the process, without the GIL: in another one the pointer may be stale

    def __await__(self):
        return self

    def __iter__(self):
        return self


cdef inline PySendResult wait_for_mailbox(Process process, PyObject** result) noexcept:
    Py_INCREF(process)
    result[0] = <PyObject*>process
    return PYGEN_NEXT


cdef PySendResult resume_receive(PyObject* receive, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    cdef Process process = running_process()
    cdef PyObject* asking = (<Receive>receive).process
    if FREE_THREADED and (<Receive>receive).thread != current_thread():
        raise NotInProcess("receive()")
    if asking != NULL:
        (<Process>asking).receive_unawaited = 0
    if <PyObject*>process != asking:
        raise NotInProcess("receive()")
    if process.mailbox.used == 0:
        process.waiting = 1
    elif count_await(process):
        return return_message(process, ring_pop(&process.mailbox), result)
    return wait_for_mailbox(process, result)


zc_set_resume(<PyTypeObject*>Receive, resume_receive)


@cython.final
@cython.freelist(64)
cdef class SelectiveReceive:
    """Waits for the first message that matches, or raises TimeoutError. Other messages stay, in their order."""
    cdef Process process
    cdef object match
    cdef double timeout_s           # negative: wait forever
    cdef uint32_t position          # slots examined so far
    cdef uint32_t dropped_count     # of the mailbox, when it was examined
    cdef uint8_t armed

    def __await__(self):
        return self

    def __iter__(self):
        return self

    cdef PyObject* find(self) except? NULL:
        """Take the first message that matches; NULL without an exception when there is none yet."""
        cdef Ring* ring = &self.process.mailbox
        cdef PyObject* message
        cdef uint32_t head
        if self.process.extras is not None and self.dropped_count != self.process.extras.dropped_count:
            self.dropped_count = self.process.extras.dropped_count
            self.position = 0                   # dropping a message moved the others
        while self.position < ring.used:
            message = ring_at(ring, self.position)
            if message != NULL and may_match(self.match, preview_of(message)):
                if is_durable(self.process) and is_reserved(self.process, <object>message):
                    self.position += 1
                    continue
                if self.match is None:
                    return ring_take(ring, self.position)
                if type(self.match) is MessageAbout:    # runs no code of the program
                    if is_about(<MessageAbout>self.match, <object>preview_of(message)):
                        return ring_take(ring, self.position)
                    self.position += 1
                    continue
                head = ring.head
                held = <object>message              # owned, because the predicate may remove it from the mailbox
                found = matches(self.match, <object>preview_of(<PyObject*>held))
                if ring.head != head or self.position >= ring.used or ring_at(ring, self.position) != message:
                    self.position = 0               # the predicate changed the mailbox: start again
                    continue
                if found:
                    return ring_take(ring, self.position)
            self.position += 1
        return NULL

    cdef PySendResult resume(self, PyObject** result) except PYGEN_ERROR:
        cdef Process process = self.process
        process.receive_unawaited = 0
        if running_process() is not process:
            raise NotInProcess("receive()")
        if not count_await(process):
            return wait_for_mailbox(process, result)
        try:
            result[0] = self.find()
        except BaseException:                       # raised by the predicate
            disarm(process)
            process.timed_out = 0
            raise
        if result[0] != NULL:
            disarm(process)
            process.timed_out = 0
            return return_message(process, result[0], result)
        if process.timed_out or self.timeout_s == 0:
            process.timed_out = 0
            raise TimeoutError(f"no matching message within {self.timeout_s} s")
        if self.timeout_s > 0 and not self.armed:
            self.armed = 1
            arm(process, self.timeout_s)
        process.waiting = 1
        return wait_for_mailbox(process, result)


cdef bint is_reserved(Process process, object message) except -1:
    """Whether a durable server needs ``message`` for its own work, so that no handler may receive it."""
    state = getattr(process.server, "_saved", None)     # None until its load has begun
    return state is not None and state.is_reserved(message)


cdef PySendResult resume_selective(PyObject* receive, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    return (<SelectiveReceive>receive).resume(result)


zc_set_resume(<PyTypeObject*>SelectiveReceive, resume_selective)


@cython.final
cdef class ProcessResult:
    """``await process``: waits for the result of the process, as for a Task."""
    cdef Process process

    def __await__(self):
        return self

    def __iter__(self):
        return self


cdef PySendResult resume_process_result(PyObject* outcome, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    cdef Process process = (<ProcessResult>outcome).process
    if process.exited:
        value = process.result()
        Py_INCREF(value)
        result[0] = <PyObject*>value
        return PYGEN_RETURN
    process.bits.blocking = 1
    return wait_for_mailbox(process, result)


zc_set_resume(<PyTypeObject*>ProcessResult, resume_process_result)


# --- Patterns of receive: which messages it takes.

@cython.final
cdef class MessageAbout:
    """A pattern for the package itself: a Down, or a message of the class ``kind``, whose ``ref`` is among ``refs``.

    It skips 200,000 other messages in 1 ms. A function that does the same takes 24 ms.
    """
    cdef object kind
    cdef object refs
    cdef Ref only_ref               # None: there may be several, and ``refs`` may change

    def __init__(self, type kind not None, refs):
        self.kind = kind
        self.refs = refs
        self.only_ref = refs[0] if type(refs) is tuple and len(refs) == 1 else None


cdef inline bint may_match(object match, PyObject* message) noexcept:
    """Whether ``matches`` must be asked: a MessageAbout needs only the class of most messages."""
    return (type(match) is not MessageAbout or Py_TYPE(message) == <PyTypeObject*>Down
            or <PyObject*>Py_TYPE(message) == <PyObject*>(<MessageAbout>match).kind)


cdef inline bint is_about(MessageAbout match, object message) except -1:
    """Whether ``message``, for which ``may_match`` is true, has one of the refs. Many tasks leave many of them."""
    ref = (<Down>message).ref if type(message) is Down else message.ref
    return ref in match.refs if match.only_ref is None else is_same_ref(ref, match.only_ref)


cdef inline bint is_same_ref(object one, Ref other) except -1:
    """``one == other``, which compares the ids first: a long mailbox has many refs."""
    return type(one) is Ref and (<Ref>one).id == other.id and one == other


cpdef bint matches(object match, object message) except -1:
    """Return whether ``message`` matches the pattern ``match``.

    A type matches its instances, and so does a union of types. ``...`` matches anything. A tuple matches a tuple of the
    same length whose parts match. A function is a predicate. Any other value matches an equal value of the same type.
    """
    cdef Py_ssize_t position
    if isinstance(match, type):
        return isinstance(message, match)
    if match is ...:
        return True
    if type(match) is tuple:
        if type(message) is not tuple or len(<tuple>message) != len(<tuple>match):
            return False
        for position in range(len(<tuple>match)):
            if not matches((<tuple>match)[position], (<tuple>message)[position]):
                return False
        return True
    if type(match) is MessageAbout:
        return may_match(match, <PyObject*>message) and is_about(<MessageAbout>match, message)
    if callable(match):
        try:
            decided = match(message)
        except StopIteration as stop:               # would end the await of the receive without a message
            raise RuntimeError(f"{match!r} raised StopIteration") from stop
        if PyCoro_CheckExact(decided):
            decided.close()
            raise ConfigError(f"{match!r} is async: a pattern's function decides at once")
        return bool(decided)
    if type(match) is UnionType:
        return isinstance(message, match)
    return type(message) is type(match) and bool(message == match)


cdef inline bint is_coroutine_function(object function) noexcept:
    """Whether ``function``, a plain Python function, is an ``async def``."""
    return (<PyCodeObject*>PyFunction_GET_CODE(function)).co_flags & CO_COROUTINE


cpdef int check_pattern(object match) except -1:
    """Raise ConfigError for a pattern that would match everything or nothing by mistake."""
    if match is None or match is ... or (isinstance(match, type) and match is not Any):
        return 0
    if type(match) is tuple:
        for part in <tuple>match:
            check_pattern(part)
        return 0
    if PyFunction_Check(match):
        if is_coroutine_function(match):
            raise ConfigError(f"{match!r} is async: a pattern's function decides at once")
        return 0
    if type(match) is UnionType:
        for part in match.__args__:
            if not isinstance(part, type) or part is Any:       # a name in quotes, list[int], Any
                raise no_pattern(part)
    elif type(match) is GenericAlias or type(match).__module__ == "typing":
        raise no_pattern(match)
    return 0


cdef object no_pattern(object match):
    return ConfigError(f"{match!r} is no pattern: write a type, a union such as int | str, or ... for anything")


# --- Reading the mailbox of a process from a plain asyncio task, for cluster/pubsub/handle.py.
#
# The process takes no message. It only awaits ``Arrival``, to wake the task. So the messages stay where the bounds of
# mailboxes apply to them, and reading one costs no iteration of the event loop.

cdef uint64_t READING_NS_MAX = constants.TURNS_MAX * constants.LONG_TURN_NS_MAX     # as long as a process may run
cdef uint32_t READS_MAX = 32_768        # the same on a virtual clock, which stands still


@cython.final
cdef class MailboxReader:
    """Takes the messages of a process of this node that does not receive them itself. It has none until ``open``."""
    cdef Process process
    cdef uint32_t reads_left
    cdef uint64_t yield_at_ns

    def open(self, Pid pid not None):
        """Begin to read the mailbox of ``pid``, and discard what it holds now."""
        self.process = require_scheduler("listen()").find_pid(pid)
        self.take_all()
        self.renew()

    def close(self):
        self.process = None

    @property
    def has_messages(self):
        return self.process is not None and self.process.mailbox.used > 0

    def take(self, default):
        """Remove and return the first message. Return ``default`` without one, or if other tasks need their turn."""
        cdef Process process = self.process
        if process is None:
            return default
        if FREE_THREADED and is_other_thread(process.scheduler):
            raise wrong_thread("listen()")
        if not process.mailbox.used or not self.reads_left or clock_ns(process.scheduler) > self.yield_at_ns:
            return default
        self.reads_left -= 1
        return as_taken(steal(ring_pop(&process.mailbox)))

    def take_all(self):
        """Remove and return all messages."""
        cdef list messages = []
        while self.process is not None and self.process.mailbox.used:
            messages.append(as_taken(steal(ring_pop(&self.process.mailbox))))
        return messages

    def renew(self):
        """Call this after other tasks have had their turn."""
        if self.process is not None:
            self.reads_left = READS_MAX
            self.yield_at_ns = clock_ns(self.process.scheduler) + READING_NS_MAX


@cython.final
cdef class Arrival:
    """``await Arrival()`` in a process waits until another message has arrived, and leaves it in the mailbox."""
    cdef bint has_waited

    def __await__(self):
        return self

    def __iter__(self):
        return self


cdef PySendResult resume_arrival(PyObject* arrival, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    cdef Process running = running_process()
    if running is None:
        raise NotInProcess("Arrival()")
    if (<Arrival>arrival).has_waited:
        Py_INCREF(None)
        result[0] = Py_None
        return PYGEN_RETURN
    (<Arrival>arrival).has_waited = True
    running.waiting = 1
    return wait_for_mailbox(running, result)


zc_set_resume(<PyTypeObject*>Arrival, resume_arrival)
