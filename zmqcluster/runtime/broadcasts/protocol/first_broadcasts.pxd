"""C types of first_broadcasts.py."""
cimport cython


cdef class FirstBroadcasts:
    cdef readonly bint is_open
    cdef readonly set incomplete_scopes
    cdef list _kept
    cdef dict _bytes_by_scope, _is_assigned
    cdef Py_ssize_t _size_bytes

    @cython.locals(size_bytes=Py_ssize_t)
    cpdef keep(self, tuple broadcast)
