"""C types of server_jobs.py."""
cimport cython

from zmqcluster.otp.durable.feature cimport Feature
from zmqcluster.otp.durable.jobs.attempt cimport Attempt


@cython.final
cdef class ServerJobs(Feature):
    cdef readonly object outcomes
    cdef object _state, _entries, _node_jobs
    cdef dict _attempts
    cdef bint _is_moving, _is_new

    cpdef check_room(self)
    cpdef bint is_current(self, job_id, number) except -1

    @cython.locals(attempt=Attempt)
    cdef _begin_attempt(self, function, job_id, number, origin)

    cpdef on_attempt_ended(self, Attempt attempt)
    cpdef end(self, job_id, ending, attempt)

    @cython.locals(table=dict)
    cpdef on_change(self, bint is_awake=*)
