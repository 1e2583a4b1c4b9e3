"""C types of waiting.py."""
cimport cython


@cython.final
cdef class ThreadWaiter:
    cdef object _lock, _condition
    cdef bint _is_woken


@cython.final
cdef class TaskWaiter:
    cdef object _loop, _step
    cdef bint _is_woken

    cpdef _end_step(self)


@cython.final
cdef class Turns:
    cdef readonly object now_s
    cdef double _began_s
    cdef int _calls_count

    cpdef begin(self)
    cpdef bint is_over(self) except -1


cdef double TURN_S
cdef int TURN_CALLS_MAX
