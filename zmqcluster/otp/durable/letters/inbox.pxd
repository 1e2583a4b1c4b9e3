"""C types of inbox.py."""
cimport cython

from zmqcluster.otp.durable.feature cimport Feature
from zmqcluster.otp.durable.letters.delivery cimport Delivery
from zmqcluster.otp.durable.pending_rows cimport PendingRows


@cython.final
cdef class Inbox(Feature):
    cdef object _state, _writer, _paused_until_s
    cdef list _letters
    cdef dict _held, _misfits
    cdef bint _is_yielding, _is_hinted, _is_waiting, _was_full
    cdef Py_ssize_t _turns_count, _suspects_count
    cdef Delivery _prepared
    cdef readonly Delivery running
    cdef readonly bint is_open
    cdef public bint is_bulk

    cpdef on_hint(self)

    @cython.locals(delivery=Delivery)
    cpdef on_turn(self, server)

    @cython.locals(others_count=Py_ssize_t)
    cdef _ask_for_turns(self)
    cdef _read(self)
    cpdef _resume(self)
    cdef _rest(self)

    @cython.locals(delivery=Delivery)
    cdef Delivery _take(self)
    cdef _park_malformed(self, letter, error)
    cdef _deliver(self, server, Delivery delivery)
    cdef bint _may_run(self, Delivery delivery, attempts_max) except -1

    @cython.locals(rows=PendingRows)
    cpdef _finish(self, server, Delivery delivery, result)

    @cython.locals(delivery=Delivery)
    cpdef on_failure(self, server, reason)
