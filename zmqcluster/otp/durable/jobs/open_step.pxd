"""C types of open_step.py."""
cimport cython


@cython.final
cdef class OpenStep:
    cdef readonly object name, fingerprint, task
    cdef readonly double asked_s
    cdef public object saved, function, status, permit, lag_ms, seen, number, cancels_count, tries_count
    cdef public bint is_alone, is_delivered, has_result, has_timed_out, is_replayed, is_reopened
