"""C types of steps.py."""

from zmqcluster.otp.durable.jobs.attempt cimport Attempt
from zmqcluster.otp.durable.jobs.history cimport History
from zmqcluster.otp.durable.jobs.open_step cimport OpenStep
from zmqcluster.otp.durable.jobs.sequencer cimport Sequencer


cdef class Steps:
    cdef readonly Attempt attempt
    cdef readonly History history
    cdef readonly Sequencer order
    cdef public object permits
    cdef readonly dict unawaited
    cdef dict _waits

    cpdef bint is_ready_for(self, OpenStep step) except -1
    cpdef begin_try(self, OpenStep step, retry)
    cdef OpenStep _open(self, name, asked)


cdef _checked(name)
