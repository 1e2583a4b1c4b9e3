"""C types of on_commit.py."""
cimport cython


@cython.final
cdef class OnCommit:
    cdef object _to, _method, _delay_s


cpdef checked_key(to)
cpdef bint is_awaited(caller) except -1
