"""C types of pending_rows.py."""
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


@cython.final
cdef class PendingRows:
    cdef object _state, _writer
    cdef readonly WriteSet _settled, _sent
    cdef long long _number
    cdef readonly WriteSet unsettled
    cdef readonly object delivered, reads, created
    cdef readonly bint is_collecting
    cdef readonly double began_s
    cdef readonly object life, instance_name
    cdef readonly Py_ssize_t sent_bytes, settled_count

    cpdef WriteSet writes(self)

    @cython.locals(added_bytes=Py_ssize_t)
    cpdef WriteSet reserve(self, Py_ssize_t size_bytes, what, name)

    cpdef on_delivered(self, delivery)

    @cython.locals(writes=WriteSet)
    cpdef settle(self)

    @cython.locals(sent=WriteSet)
    cpdef attach(self, change)

    @cython.locals(sent=WriteSet)
    cpdef on_saved(self)
