# How the methods of a Bus meet ``await``: the check for a missing or surplus one, and a coroutine without a frame.

# === await checks
#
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


# === the quick coroutine
#
# A coroutine whose first step is a function in C. Usually that has the result, and no frame is ever made. If it has to
# wait, it leaves an ordinary coroutine in ``rest``, which gets all further steps. Or it names its ``next_step``,
# and returns what to yield: a future, or None as ``asyncio.sleep(0)`` does.
#
# To asyncio, AnyIO and ``collections.abc`` it is a coroutine like any other. See process/awaitable.pxi for ``await``.

cdef extern from "Python.h":
    """
    #define zc_has_weak_references(value) (*(PyObject **)((char *)(value) + Py_TYPE(value)->tp_weaklistoffset) != NULL)
    """
    bint has_weak_references "zc_has_weak_references"(PyObject* value) noexcept
    int PyErr_WarnFormat(object category, Py_ssize_t stack_level, const char* format, ...) except -1

ctypedef object (*QuickStep)(QuickCoroutine)


@cython.final
@cython.freelist(128)
cdef class QuickCoroutine:
    cdef QuickStep next_step            # or NULL
    cdef QuickStep on_interrupt         # or NULL; it replaces ``next_step`` at a cancellation or a close
    cdef bint has_begun
    cdef bint is_awaited
    cdef bint explains_misuse           # if it is taken for its result, it raises ``owner.missing_await()``
    cdef const char* name
    cdef object owner, argument         # for those steps
    cdef object rest
    cdef object __weakref__

    def __dealloc__(self):
        if not self.has_begun:
            PyErr_WarnFormat(RuntimeWarning, 1, "coroutine '%s' was never awaited", self.name)

    def __await__(self):
        self.is_awaited = True
        return self

    def __next__(self):
        return self.send(None)

    def send(self, value):
        cdef PyObject* result = NULL
        if value is not None and not self.has_begun:
            raise TypeError("can't send non-None value to a just-started coroutine")
        if resume_quickly(<PyObject*>self, <PyObject*>value, &result) == PYGEN_RETURN:
            raise StopIteration(steal(result))
        return steal(result)

    def throw(self, *error):
        return self.without_quick_steps().throw(*error)

    def close(self):
        self.without_quick_steps().close()

    cdef object without_quick_steps(self):
        if self.rest is None:
            self.has_begun = True
            if self.next_step != NULL:
                self.next_step = NULL
                if self.on_interrupt != NULL:
                    self.on_interrupt(self)
            self.argument = None
            self.rest = empty_coroutine()
        return self.rest

    # --- for tasks and debuggers

    @property
    def __name__(self):
        return self.__qualname__.rpartition(".")[2]

    @property
    def __qualname__(self):
        return self.name.decode()

    @property
    def cr_frame(self):
        return None

    @property
    def cr_running(self):
        return self.rest is not None and self.rest.cr_running

    @property
    def cr_await(self):
        return None if self.rest is None else self.rest.cr_await

    @property
    def cr_suspended(self):
        return self.cr_await is not None or (self.has_begun and self.next_step != NULL)

    def __repr__(self):
        return f"<coroutine object {self.__qualname__} at {id(self):#x}>"

    # --- what a program does with a result

    def __iter__(self):
        if self.explains_misuse and not self.is_awaited:    # otherwise this is ``yield from coroutine.__await__()``
            raise self.owner.missing_await()
        return self

    def __getattr__(self, name):
        if self.explains_misuse and not name.startswith(("_", "cr_", "gi_", "ag_")):    # asyncio looks for these
            raise self.owner.missing_await()
        raise AttributeError(f"'coroutine' object has no attribute {name!r}")

    def __getitem__(self, key):
        if self.explains_misuse:
            raise self.owner.missing_await()
        raise TypeError("'coroutine' object is not subscriptable")


# The last one that has finished without a ``rest``. It is used again if nothing else refers to it, as ``zip`` does.
cdef QuickCoroutine finished_coroutine = None


cdef inline bint may_reuse_finished() noexcept:
    """The program may have closed it since, which gives it a ``rest``."""
    if Py_REFCNT(<PyObject*>finished_coroutine) != 1:
        return False
    return finished_coroutine.rest is None and not has_weak_references(<PyObject*>finished_coroutine)


async def empty_coroutine():
    pass


cdef inline QuickCoroutine quick_coroutine(const char* name, QuickStep first_step, object owner, object argument):
    global finished_coroutine
    cdef QuickCoroutine coroutine
    if not FREE_THREADED and finished_coroutine is not None and may_reuse_finished():
        coroutine = finished_coroutine
        finished_coroutine = None
        coroutine.has_begun = coroutine.is_awaited = False
        coroutine.on_interrupt = NULL
    else:
        coroutine = QuickCoroutine.__new__(QuickCoroutine)
    coroutine.name = name
    coroutine.next_step = first_step
    coroutine.owner = owner
    coroutine.argument = argument
    return coroutine


cdef PySendResult resume_quickly(PyObject* awaited, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    global finished_coroutine
    cdef QuickCoroutine coroutine = <QuickCoroutine>awaited
    cdef QuickStep step = coroutine.next_step
    result[0] = NULL
    if step != NULL:
        coroutine.has_begun = True
        coroutine.next_step = NULL
        value = step(coroutine)
        if coroutine.next_step == NULL:
            coroutine.owner = coroutine.argument = None     # a task keeps its coroutine
            coroutine.explains_misuse = False
            if not FREE_THREADED and coroutine.rest is None and not has_weak_references(awaited):
                finished_coroutine = coroutine
        if coroutine.rest is None:
            Py_INCREF(value)
            result[0] = <PyObject*>value
            return PYGEN_RETURN if coroutine.next_step == NULL else PYGEN_NEXT
    elif coroutine.rest is None:
        raise RuntimeError("cannot reuse already awaited coroutine")
    if PyIter_Send(<PyObject*>coroutine.rest, sent, result) == PYGEN_NEXT:
        return PYGEN_NEXT
    if result[0] == NULL:
        raise_current_error()
    return PYGEN_RETURN


zc_set_resume(<PyTypeObject*>QuickCoroutine, resume_quickly)
