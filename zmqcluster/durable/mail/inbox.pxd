"""C types of inbox.py."""
cimport cython

from zmqcluster.durable.state.feature cimport Feature
from zmqcluster.durable.mail.letter cimport Body
from zmqcluster.durable.commit.pending_rows cimport PendingRows, WriteSet


@cython.final
cdef class InboxLetter:
    cdef object _state, refusal
    cdef readonly object letter
    cdef Body body
    cdef bint is_counted

    @cython.locals(arguments=tuple, keywords=dict)
    cpdef handler(self, server)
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
    cdef delay(self, error)

    @cython.locals(rows=PendingRows)
    cdef WriteSet _writes(self)
    cdef _retry_ms(self, attempts)
    cdef tuple _about(self)


cdef _text_of(error)


@cython.final
cdef class Inbox(Feature):
    cdef object _state, _writer, _paused_until_s, _read_until_id
    cdef list _letters
    cdef dict _held, _misfits
    cdef bint _is_yielding, _is_hinted, _is_waiting, _was_full, _expects_carried, _has_had_delayed, _is_read_outdated
    cdef double _asked_s
    cdef readonly double complete_s
    cdef Py_ssize_t _turns_count, _suspects_count
    cdef InboxLetter _prepared
    cdef readonly InboxLetter running
    cdef readonly bint is_open
    cdef readonly bint is_bulk

    cpdef on_hint(self)

    @cython.locals(delivery=InboxLetter)
    cpdef on_turn(self, server)

    @cython.locals(others_count=Py_ssize_t)
    cdef _ask_for_turns(self)
    cdef _read(self)
    cdef _without_delayed(self, letters)
    cdef _add(self, letters)
    cpdef _resume(self)
    cdef _rest(self)

    @cython.locals(delivery=InboxLetter)
    cdef InboxLetter _take(self)
    cdef _park_malformed(self, letter, error)
    cdef _deliver(self, server, InboxLetter delivery)
    cdef bint _may_run(self, InboxLetter delivery, attempts_max) except -1

    @cython.locals(rows=PendingRows)
    cpdef _finish(self, server, InboxLetter delivery, result)

    @cython.locals(delivery=InboxLetter)
    cpdef on_failure(self, server, reason)
