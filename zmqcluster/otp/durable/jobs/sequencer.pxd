"""C types of sequencer.py."""
cimport cython

from zmqcluster.otp.durable.jobs.attempt cimport Attempt
from zmqcluster.otp.durable.jobs.history cimport History
from zmqcluster.otp.durable.jobs.open_step cimport OpenStep


@cython.final
cdef class Sequencer:
    cdef readonly Attempt attempt
    cdef readonly History history
    cdef readonly dict open, names, details
    cdef readonly set working
    cdef readonly object loop, process, ending, delivered_number, timeouts, last_asked
    cdef public double began_s, answered_s, delivered_s, permit_asked_s
    cdef public object overdue, replayed_ms, on_removed, inspect
    cdef public bint is_reacting
    cdef int _turns_left
    cdef dict _ended
    cdef list _unbegun
    cdef object _ending_by_s, _made_rests, _made_turns, _timer, __weakref__

    @cython.locals(step=OpenStep, oldest=OpenStep)
    cdef OpenStep add(self, name, fingerprint, saved)

    cpdef bint is_replaying(self) except -1
    cpdef bint may_be_stale(self) except -1

    @cython.locals(history=History)
    cpdef save_end(self, OpenStep step, status, value)
    cpdef bint needs_turn(self, OpenStep step) except -1
    cpdef remove(self, OpenStep step)
    cpdef poke(self)
