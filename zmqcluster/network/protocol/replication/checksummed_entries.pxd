"""C interface of checksummed_entries.pyx."""
cimport cython
from libc.stdint cimport uint64_t


@cython.final
cdef class ChecksummedEntries:
    cdef readonly dict by_key
    cdef readonly dict undecoded
    cdef uint64_t sum

    cpdef apply_one(self, tuple change)
