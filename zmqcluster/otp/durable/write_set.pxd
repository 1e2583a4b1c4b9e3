"""C types of write_set.py."""
cimport cython


@cython.final
cdef class WriteSet:
    cdef list _deleted, _consumed, _sent, _callbacks
    cdef dict _written, _replaced
    cdef readonly Py_ssize_t size_bytes, added_bytes

    cpdef bint has_writes(self) except -1
    cpdef send(self, letter)
    cpdef consume(self, letter_id)
    cpdef extend(self, WriteSet later)
    cpdef for_store(self, number, life)
    cdef run_callbacks(self)


cdef list _appended(list items, item)
cdef list _joined(list items, list more)
cdef dict _merged(dict entries, dict more)
