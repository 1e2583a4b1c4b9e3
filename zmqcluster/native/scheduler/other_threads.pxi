# Other threads. A node belongs to the thread of its loop, which therefore needs no locks. Another thread may:
#
#    use the process API                 no: it has no running process, and require_scheduler raises UsageError
#    reply to a call, fail or cancel it  yes: that is handed over to the loop
#    read what the metrics need          yes: see Scheduler.table_lock
#    use any other attribute             without the GIL, no: ``getattr`` and ``setattr`` raise UsageError
#    free an object, or collect it       yes: without the GIL the wheel owns its entries, see timers.pxi
#
# Without the GIL a new attribute of these classes is refused until it is in ANY_THREAD. It belongs there only if it
# reads numbers, or objects that the loop never replaces: to read a pointer and to count the reference are two steps.

cdef extern from *:
    """
    static void zc_guard_attributes(PyTypeObject *type, getattrofunc get, setattrofunc set) {
        type->tp_getattro = get;
        type->tp_setattro = set;
        PyType_Modified(type);
    }
    """
    ctypedef object (*getattrofunc)(object, object)
    ctypedef int (*setattrofunc)(object, object, PyObject*) except -1
    void zc_guard_attributes(PyTypeObject*, getattrofunc, setattrofunc)
    object PyObject_GenericGetAttr(object, object)
    int PyObject_GenericSetAttr(object, object, PyObject*) except -1

cdef str FUTURE_NAMES = "cancel cancelled done get_loop _loop _asyncio_future_blocking"
cdef dict ANY_THREAD = {
    Scheduler: frozenset(
        "loop node incarnation hooks owner node_local context virtual has_left turns process_count dropped_messages "
        "open_calls_count mailbox_bytes_max mailboxes_bytes sum_queues call_counts connection_to whereis server_of "
        "check_thread".split()),
    Call: frozenset(f"{FUTURE_NAMES} reply fail close throw method request keywords node incarnation".split()),
    Process: frozenset(f"{FUTURE_NAMES} id".split()),
    PeerConnection: frozenset(
        "node state sent_bytes received_bytes sent_count received_count unacked_count buffered_bytes "
        "paused_count".split()),
}


cdef inline bint runs_elsewhere(Scheduler scheduler) except -1:
    """Whether the loop is running, in another thread than this one."""
    return is_other_thread(scheduler) and is_loop_elsewhere(scheduler.loop)


cdef bint is_loop_elsewhere(object loop) except -1:
    return loop is not None and loop.is_running() and asyncio._get_running_loop() is not loop


cdef object wrong_thread(str subject):
    return UsageError(f"{subject} runs in another thread than the loop's: "
                      "with a Bus, use its own methods, or call this in a served async function; "
                      "with zc.Background write background.run(function, 1), not run(function(1)); else "
                      "loop.call_soon_threadsafe(function, 1), or run_coroutine_threadsafe of an async function")


cdef int check_attribute(object owner, object name, bint is_read) except -1:
    cdef Scheduler scheduler
    cls = type(owner)
    if cls is Scheduler:
        scheduler = <Scheduler>owner
    else:
        scheduler = (<PeerConnection>owner).scheduler if cls is PeerConnection else (<Runnable>owner).scheduler
    if scheduler is None or not is_other_thread(scheduler) or (is_read and name in ANY_THREAD[cls]):
        return 0
    if not name.startswith("__") and hasattr(cls, name) and runs_elsewhere(scheduler):
        raise wrong_thread(f"{cls.__name__}.{name}")
    return 0


cdef object get_guarded(object owner, object name):
    check_attribute(owner, name, True)
    return PyObject_GenericGetAttr(owner, name)


cdef int set_guarded(object owner, object name, PyObject* value) except -1:
    check_attribute(owner, name, False)
    return PyObject_GenericSetAttr(owner, name, value)


cdef int guard_attributes() except -1:
    for cls in ANY_THREAD:
        zc_guard_attributes(<PyTypeObject*>cls, get_guarded, set_guarded)
    return 0


if FREE_THREADED:
    guard_attributes()
