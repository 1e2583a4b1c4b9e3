"""C types of attempt.py."""
cimport cython


@cython.final
cdef class Attempt:
    cdef public bint is_launched, is_over, has_exited, has_place, is_draining
    cdef public object state, order, origin, trace, result_waits
    cdef readonly object id, number, key, writer, kind, places, function, cls, life, ending, last_rows
    cdef readonly dict signals, received, grants
    cdef object _pid, __weakref__
    cdef list _held_casts

    cpdef spawn(self)
    cpdef check(self)
