"""C types of running_step.py."""


cdef class RunningStep:
    cdef readonly object name, retry
    cdef public bint is_running
    cdef object _repeat, _server, _job_id
    cdef dict _counts, _senders
