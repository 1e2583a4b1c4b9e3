# Running a coroutine, as asyncio.Task does: step it until it waits, and again when the result is there.
#
# It waits for its mailbox, for a Call, or for an asyncio future. The first two wake it through the run queue. A future
# wakes it in a callback of the loop, and there it is stepped at once, because code written for asyncio depends on the
# number of loop iterations. ``pending_exception`` is raised in the coroutine at its next step, whatever it waits for.

cdef int step(Process process) except -1:
    """Run the coroutine until it waits or ends. Returns the work done, in messages."""
    cdef Scheduler scheduler = process.scheduler
    cdef PyObject* result = NULL                    # yielded, returned or raised
    cdef PySendResult status
    cdef Process outer = running_process()
    cdef uint8_t outer_stepping = process.stepping
    cdef uint32_t spent
    if process.waiting_for is not None and process.pending_exception is None:
        return 1                                    # woken by a message while it waits for something else
    if has_lost_lease(process):
        return 1
    context = None if process.in_context else process.context
    outer_task = None if outer is None else scheduler.current_task
    if context is not None:
        PyContext_Enter(context)
    set_current_task(scheduler, process)
    set_running(process)
    process.waiting = 0
    process.stepping = 1
    process.receives_left = scheduler.receives_max
    if process.phase == COROUTINE:
        process.bits.hibernated = 0
    if process.pending_exception is not None:
        status = throw_into(process, &result)
    else:
        status = PyIter_Send(<PyObject*>process.coroutine, Py_None, &result)
        if status == PYGEN_ERROR:
            result = PyErr_GetRaisedException()
    process.stepping = outer_stepping
    set_running(outer)
    value = steal(result)
    if scheduler.is_inherited:
        scheduler.call_hook("on_child_back", (value if status == PYGEN_ERROR else None, status == PYGEN_NEXT))
    if context is not None:
        PyContext_Exit(context)
    if outer is not None:
        set_current_task(scheduler, outer_task)
    spent = scheduler.receives_max + 1 - process.receives_left
    handle_step(process, status, value)
    return spent


cdef PySendResult throw_into(Process process, PyObject** result) noexcept:
    """Raise ``pending_exception`` in the coroutine. Like PyIter_Send, but ``result`` may be an exception."""
    cdef PySendResult status = PYGEN_NEXT
    disarm(process)
    process.timed_out = 0
    pending_exception, process.pending_exception = process.pending_exception, None
    process.waiting_for = None                      # a future that refused to be cancelled
    process.bits.must_cancel = 0
    try:
        value = process.coroutine.throw(pending_exception)
    except StopIteration as stop:
        value = stop.value
        status = PYGEN_RETURN
    except BaseException as raised:
        value = raised
        status = PYGEN_ERROR
    Py_INCREF(value)
    result[0] = <PyObject*>value
    return status


cdef inline int handle_step(Process process, PySendResult status, object value) except -1:
    """Handle what the coroutine yielded, returned or raised."""
    if process.exiting:
        if status != PYGEN_NEXT:                    # it ended by itself, but was told to exit before that
            take_coroutine(process)
        return enqueue(process)
    if process.flags & CLEANING_UP:
        return handle_cleanup_step(process, status, value)
    if status == PYGEN_NEXT:
        if value is process and not process.bits.blocking and process.pending_exception is None:
            return 0                                # it waits for its mailbox, as most processes do
        if type(value) is Call and (<Call>value).waiter is None:
            return wait_for_call(process, <Call>value)
        return wait_for(process, value)
    return coroutine_returned(process, value) if status == PYGEN_RETURN else coroutine_raised(process, value)


# --- waiting

cdef int wait_for(Process process, object yielded) except -1:
    """Arrange that what the coroutine yielded wakes the process."""
    if yielded is process:                          # the mailbox
        if process.bits.blocking:                        # ``await`` of the process itself, see ProcessResult
            process.bits.blocking = 0
            process.pending_exception = RuntimeError(f"{process!r} cannot await itself")
        if process.pending_exception is not None:
            enqueue(process)
    elif type(yielded) is Call and (<Call>yielded).waiter is None:
        wait_for_call(process, <Call>yielded)
    elif yielded is None:                           # asyncio.sleep(0): one iteration of the loop
        process.scheduler.loop.call_soon(process.step_in_context, context=process.get_context())
    else:
        wait_for_future(process, yielded)
    return 0


cdef inline int wait_for_call(Process process, Call call) except -1:
    call._asyncio_future_blocking = False
    if call.state != OPEN:
        return enqueue(process)
    call.waiter = process
    process.waiting_for = call
    if process.bits.must_cancel:
        process.bits.must_cancel = 0
        process.pending_exception = None
        call.cancel()
    return 0


cdef int wait_for_future(Process process, object future) except -1:
    try:
        check_future(process, future)
        future._asyncio_future_blocking = False
        process.waiting_for = future
        future.add_done_callback(process.wakeup, context=process.get_context())
        if process.bits.must_cancel and future.cancel(
                msg=process.pending_exception.args[0] if process.pending_exception.args else None):
            process.bits.must_cancel = 0
            process.pending_exception = None
    except Exception as error:                      # raised by check_future, or by a future of a foreign class
        process.waiting_for = None
        process.pending_exception = error
        enqueue(process)
    return 0


cdef int check_future(Process process, object future) except -1:
    """Raise RuntimeError, with asyncio's text, for an object that a Task could not await either."""
    blocking = getattr(future, "_asyncio_future_blocking", None)
    if blocking is None:
        raise RuntimeError(f"Process got bad yield: {future!r}")
    if future.get_loop() is not process.scheduler.loop:
        raise RuntimeError(f"Process {process!r} got Future {future!r} attached to a different loop")
    if not blocking:
        raise RuntimeError(f"yield was used instead of yield from in process {process!r} with {future!r}")
    return 0


cdef int future_done(Process process, object future) except -1:
    """Step the process, in a callback of the loop, because the future that it waited for is done."""
    if future is not process.waiting_for:
        return 0
    process.waiting_for = None
    try:
        future.result()
    except BaseException as error:
        if process.pending_exception is None:
            process.pending_exception = error
    return step_now(process)


cdef int step_now(Process process) except -1:
    """Step in a callback of the loop, unless the process has ended or waits for something else by now."""
    if process.exited or process.stepping or process.waiting_for is not None:
        return 0
    if process.exiting:
        return enqueue(process)
    if process.pause_count:
        process.bits.ready_while_paused = 1
        return 0
    cdef object outer_task = process.scheduler.current_task     # None, unless a process runs the loop: nest_asyncio
    process.in_context = 1
    try:
        step(process)
    finally:
        process.in_context = 0
        set_current_task(process.scheduler, outer_task)
    return 0


# --- the end of a coroutine

cdef int coroutine_returned(Process process, object value) except -1:
    if process.phase != COROUTINE:
        return handler_returned(process, value)
    if process.bits.must_cancel:
        process.bits.was_cancelled = 1
        return end_as_task(process, process.pending_exception, Shutdown("cancelled"), 1)
    return end_as_task(process, value, NORMAL, 0)


cdef int coroutine_raised(Process process, object error) except -1:
    if process.phase != COROUTINE:
        return handler_raised(process, error)
    end = find_process_exit(error)
    if end is not None:
        return end_as_task(process, error, end.reason, 1)
    if isinstance(error, CancelledError):
        process.bits.was_cancelled = 1
        return end_as_task(process, error, Shutdown("cancelled"), 1)
    end_as_task(process, error, NORMAL if process.id == 0 else process.scheduler.crash_reason(process, error), 1)
    if isinstance(error, KeyboardInterrupt) or (isinstance(error, SystemExit) and not process.flags & FOR_PEER):
        raise error
    return 0


cdef int end_as_task(Process process, object outcome, object reason, uint8_t failed) except -1:
    """End with ``reason`` for links and monitors, and with ``outcome`` for whoever awaits the process."""
    take_coroutine(process)
    if failed:
        process.pending_exception = outcome
    end_process(process, reason)
    process.outcome = outcome
    process.bits.failed = failed
    return 0


# --- The process that asyncio.current_task() returns.
#
# The task is in the state of the thread, where only a function of asyncio can set it. The scheduler remembers the
# process that it has set, and so calls that function only when another one runs.

cdef object _swap_current_task
from _asyncio import _swap_current_task


cdef inline int set_current_task(Scheduler scheduler, object process) except -1:
    """Set the process that asyncio.current_task() returns, or None."""
    if process is not scheduler.current_task:
        swap_task(<PyObject*>scheduler.loop, <PyObject*>process)
        scheduler.current_task = process
    return 0


cdef inline int swap_task(PyObject* loop, PyObject* task) except -1:
    cdef PyObject* left = invoke(<PyObject*>_swap_current_task, loop, task, NULL)
    if left == NULL:
        return raise_if_running(<object>loop)
    Py_XDECREF(left)
    return 0


cdef int raise_if_running(object loop) except -1:
    """Raise the error that is set, unless it is that ``loop`` does not run.

    Then, as in a forked child or a closed simulation, asyncio.current_task() raises, so there is nothing to set.
    """
    try:
        raise_current_error()
    except RuntimeError:
        if asyncio._get_running_loop() is loop:
            raise
    return 0
