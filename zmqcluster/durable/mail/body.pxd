"""C types of body.py."""
cimport cython


@cython.final
cdef class Body:
    cdef public object method, arguments, life, once_key, has_once_key, attempts, is_running, retry_ms
    cdef public object problem, error, format, trace, unknown
    cdef public bint _is_plain

    cpdef encoded(self)
    cpdef tuple decoded_arguments(self)
