"""C types of history.py."""

from zmqcluster.otp.durable.jobs.attempt cimport Attempt


cdef class History:
    cdef readonly Attempt _attempt
    cdef readonly dict steps, tries, tries_counts, unsaved
    cdef readonly object number, size_bytes
    cdef object _saving

    cpdef new_row(self, status, fingerprint, value, tuple others=*)
    cdef save_result(self, name, row)
