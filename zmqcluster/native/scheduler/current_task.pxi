# The process that asyncio.current_task() returns.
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
