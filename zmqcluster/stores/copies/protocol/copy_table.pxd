"""C types for compiling copy_table.py."""
cimport cython

cdef Py_ssize_t KIND, NAME, REVISION, WRITER, STATE, WAKE_MS  # as C integers, these index a tuple directly


@cython.final
cdef class CopyTable:
    cdef readonly dict rows
    cdef readonly object revision_max
    cdef readonly object _keys, _alarms, _tombstones

    @cython.locals(held=tuple)
    cdef tuple _write_one(self, tuple change, term_start)

    @cython.locals(row=tuple, held=tuple)
    cpdef put(self, rows)
    cdef _replace(self, tuple key, tuple held, tuple row)
