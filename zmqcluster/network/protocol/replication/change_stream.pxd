"""C types for compiling change_stream.py."""
cimport cython

from zmqcluster.network.protocol.replication.checksummed_entries cimport ChecksummedEntries


@cython.final
cdef class ChangeStream:
    cdef readonly object pid, changes
    cdef readonly ChecksummedEntries entries
    cdef readonly dict held, changed_holders
    cdef readonly Py_ssize_t sequence, unsent_count
    cdef Py_ssize_t _changes_min

    @cython.locals(count=Py_ssize_t)
    cpdef append(self, tuple change)
