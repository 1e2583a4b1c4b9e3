"""C types of delivery.py."""
cimport cython

from zmqcluster.otp.durable.letters.body cimport Body
from zmqcluster.otp.durable.pending_rows cimport PendingRows, WriteSet


@cython.final
cdef class Delivery:
    cdef object _state, letter, refusal
    cdef Body body
    cdef bint is_counted

    @cython.locals(arguments=tuple, keywords=dict)
    cdef handler(self, server)
    cdef run_traced(self, tracer, handler)
    cdef _returned_error(self)

    cdef consume(self)
    cdef mark(self)
    cdef unmark(self)
    cdef on_lost(self)
    cdef give_up_unhandled(self)
    cdef hold(self, error)
    cdef fail(self, error, trace, attempts_max)
    cdef give_up(self, error, is_declared=*)

    @cython.locals(rows=PendingRows)
    cdef WriteSet _writes(self)
    cdef _retry_ms(self, attempts)
    cdef tuple _about(self)


cdef _text_of(error)
