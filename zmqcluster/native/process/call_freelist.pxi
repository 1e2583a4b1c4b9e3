# Freelist of calls. A call that was replied to keeps its empty fields, and only those are reset that it has used.
#
# @cython.freelist does not work for a class with a base. And to clear all fields and set them again took a twelfth of
# the time of a call.

cdef extern from *:
    """
    static destructor zc_free_call_slowly;
    static void zc_replace_call_destructor(PyTypeObject *type, destructor recycle) {
        zc_free_call_slowly = type->tp_dealloc;
        type->tp_dealloc = recycle;
    }
    """
    ctypedef void (*destructor)(PyObject*) noexcept
    destructor zc_free_call_slowly
    void zc_replace_call_destructor(PyTypeObject*, destructor)

cdef enum:
    FREE_CALLS_MAX = 1024

cdef PyObject* free_calls[FREE_CALLS_MAX]
cdef int free_calls_count = 0


cdef inline Call new_call(Scheduler scheduler):
    global free_calls_count
    cdef Call call
    if free_calls_count:
        free_calls_count -= 1
        call = <Call>free_calls[free_calls_count]   # its only reference
        PyObject_GC_Track(<PyObject*>call)
    else:
        call = Call.__new__(Call)
    call.scheduler = scheduler
    return call


cdef void recycle_call(PyObject* call) noexcept:
    """The destructor of Call."""
    global free_calls_count
    if not is_recyclable(call):
        zc_free_call_slowly(call)
        return
    PyObject_GC_UnTrack(call)
    (<Call>call).state = OPEN
    (<Call>call).counts = NULL
    (<Call>call).began_ns = (<Call>call).number = (<Call>call).changes_before = (<Call>call).timeout_s = 0
    (<Call>call).incoming = (<Call>call).is_promise = (<Call>call).is_held = (<Call>call)._asyncio_future_blocking = 0
    (<Call>call).method = None
    (<Call>call).request = (<Call>call).server = (<Call>call).value = None     # this may free other calls
    (<Call>call).scheduler = None
    if free_calls_count == FREE_CALLS_MAX:
        zc_free_call_slowly(call)
        return
    free_calls[free_calls_count] = call
    free_calls_count += 1


cdef inline bint is_recyclable(PyObject* call) noexcept:
    """Whether all fields are empty that ``recycle_call`` does not reset. ``Call.settle`` has emptied most of them."""
    return ((<Call>call).state == REPLIED and not (<Call>call).unawaited and (<Call>call).keywords is None
            and (<Call>call).origin is None and (<Call>call).callbacks is None and (<Call>call).waiter is None
            and (<Call>call).callee is None and (<Call>call).connection is None and (<Call>call).deferred is None
            and (<Call>call).timer.next == NULL and not (<Call>call).queued)


zc_replace_call_destructor(<PyTypeObject*>Call, recycle_call)
