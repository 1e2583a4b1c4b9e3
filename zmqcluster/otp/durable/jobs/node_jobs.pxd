"""C types of node_jobs.py."""
cimport cython

from zmqcluster.otp.durable.jobs.attempt cimport Attempt


@cython.final
cdef class NodeJobs:
    cdef readonly object running, events, orphans, drain
    cdef readonly dict queued
    cdef object _scheduler, _running_count
    cdef dict _attempts

    cpdef on_committed(self, Attempt attempt)
    cpdef on_exit(self, Attempt attempt)
    cdef _give_place(self, Attempt attempt, steps)
    cpdef give_up_place(self, Attempt attempt)
    cpdef count(self, kind, event)
