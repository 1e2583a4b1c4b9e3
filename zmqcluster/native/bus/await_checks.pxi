# Finds out whether the caller of a method awaits its result. bus/awaits.py reads the caller's code, and has the errors.
#
# The answer is kept for each place in the program, so a correct call costs a look at its frame. The core has no frames:
# the innermost one is that of the method, and the one before it that of its caller.

cdef extern from "Python.h":
    ctypedef struct PyFrameObject:
        pass
    PyObject* PyObject_CallOneArg(object callable, object argument)
    int PyFrame_GetLasti(PyFrameObject*)
    object code_of_frame "(PyObject *)PyFrame_GetCode"(PyFrameObject*)

cdef enum:
    CALL_PLACES_MAX = 256               # a power of two

cdef object frame_at = sys._getframe
cdef object running_loop = asyncio._get_running_loop


@cython.final
cdef class CallPlace:
    cdef object code
    cdef int position
    cdef bint is_awaited


cdef class BaseAwaitChecks:
    """A subclass defines ``is_awaited``, ``on_awaited`` and ``on_unawaited``."""
    cdef list places                    # by a hash of the place

    def __cinit__(self):
        self.places = [None] * CALL_PLACES_MAX

    def refuse_await(self, str call):
        """In a blocking method: raise UsageError if its caller is about to await the result."""
        refuse_await(self, call)

    def require_await(self, str call):
        """In a method that returns a coroutine: raise UsageError if its caller is about to drop the result."""
        require_await(self, call)


cdef int refuse_await(BaseAwaitChecks checks, str call) except -1:
    if running_loop() is None:
        return 0
    caller = caller_frame()
    if caller is not None and awaits_result(checks, caller):
        checks.on_awaited(call)
    return 0


cdef int require_await(BaseAwaitChecks checks, str call) except -1:
    caller = caller_frame()
    if caller is not None and not awaits_result(checks, caller):
        checks.on_unawaited(call, frame_at(0), caller)
    return 0


cdef inline object caller_frame():
    cdef PyObject* frame = PyObject_CallOneArg(frame_at, 1)
    if frame != NULL:
        return steal(frame)
    try:
        raise_current_error()
    except ValueError:                  # the method was called from C
        return None


cdef bint awaits_result(BaseAwaitChecks checks, object caller) except -1:
    code = code_of_frame(<PyFrameObject*>caller)
    cdef int position = PyFrame_GetLasti(<PyFrameObject*>caller)
    cdef size_t slot = ((<size_t><PyObject*>code >> 4) ^ (<size_t>position >> 1)) & (CALL_PLACES_MAX - 1)
    cdef CallPlace place = <CallPlace>shared_item(checks.places, slot)
    if place is None or place.code is not code or place.position != position:
        place = CallPlace.__new__(CallPlace)
        place.code = code
        place.position = position
        place.is_awaited = checks.is_awaited(caller)
        checks.places[slot] = place
    return place.is_awaited
