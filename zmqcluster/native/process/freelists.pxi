# Freelists of calls and casts. A freed object keeps its empty fields; only the fields that it used are reset.
#
# @cython.freelist does not work for a class with a base, and it clears all fields and sets them again. That took a
# twelfth of the time of a call, and a twentieth of that of a cast.
#
# Without the GIL any thread may free a call, so the destructors are not replaced, and the lists stay empty.

cdef extern from *:
    """
    static destructor zc_replace_destructor(PyTypeObject *type, destructor recycle) {
        destructor replaced = type->tp_dealloc;
        type->tp_dealloc = recycle;
        return replaced;
    }
    """
    ctypedef void (*destructor)(PyObject*) noexcept
    destructor zc_replace_destructor(PyTypeObject*, destructor)

cdef enum:
    FREE_CALLS_MAX = 1024
    FREE_CASTS_MAX = 2048

cdef PyObject* free_calls[FREE_CALLS_MAX]
cdef PyObject* free_casts[FREE_CASTS_MAX]
cdef int free_calls_count = 0, free_casts_count = 0
cdef destructor free_call, free_cast
if not FREE_THREADED:
    free_call = zc_replace_destructor(<PyTypeObject*>Call, recycle_call)
    free_cast = zc_replace_destructor(<PyTypeObject*>Cast, recycle_cast)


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
        free_call(call)
        return
    PyObject_GC_UnTrack(call)
    (<Call>call).state = OPEN
    (<Call>call).is_kept = (<Call>call).is_of_bus = (<Call>call)._was_direct = 0
    (<Call>call).counts = NULL
    (<Call>call).began_ns = (<Call>call).number = (<Call>call).changes_before = (<Call>call).timeout_s = 0
    (<Call>call).incoming = (<Call>call).is_promise = (<Call>call).is_held = (<Call>call)._asyncio_future_blocking = 0
    (<Call>call).method = None
    (<Call>call).request = (<Call>call).server = (<Call>call).value = None     # this may free other calls
    (<Call>call).scheduler = None
    if free_calls_count == FREE_CALLS_MAX:
        free_call(call)
        return
    free_calls[free_calls_count] = call
    free_calls_count += 1


cdef inline bint is_recyclable(PyObject* call) noexcept:
    """Whether all fields are empty that ``recycle_call`` does not reset. ``Call.settle`` has emptied most of them."""
    return ((<Call>call).state == REPLIED and not (<Call>call).unawaited and (<Call>call).keywords is None
            and (<Call>call).origin is None and (<Call>call).callbacks is None and (<Call>call).waiter is None
            and (<Call>call).callee is None and (<Call>call).connection is None and (<Call>call).deferred is None
            and (<Call>call).timer.next == NULL and not (<Call>call).queued)


cdef inline Cast new_cast(object request, str method, dict keywords):
    global free_casts_count
    cdef Cast cast
    if free_casts_count:
        free_casts_count -= 1
        cast = <Cast>free_casts[free_casts_count]   # its only reference
    else:
        cast = Cast.__new__(Cast)
    cast.request = request
    if method is not None:
        cast.method, cast.keywords = method, keywords
    return cast


cdef void recycle_cast(PyObject* cast) noexcept:
    """The destructor of Cast."""
    global free_casts_count
    (<Cast>cast).request = None                     # this may free other casts
    if (<Cast>cast).method is not None:
        (<Cast>cast).method = (<Cast>cast).keywords = None
    if free_casts_count == FREE_CASTS_MAX or Py_TYPE(cast) != <PyTypeObject*>Cast:
        free_cast(cast)
        return
    free_casts[free_casts_count] = cast
    free_casts_count += 1
