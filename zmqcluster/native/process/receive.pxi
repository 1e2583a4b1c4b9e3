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
