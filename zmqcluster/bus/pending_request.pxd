"""C types of pending_request.py."""
cimport cython


@cython.final
cdef class PendingRequest:
    cdef object _name, _arguments, _timeout_s, _limit_s, _began_s
    cdef object _session, _wake, _queued, _work, _outcome
    cdef bint _is_over

    cdef _on_reply(self, call, reply)
    cdef _withdraw(self)
    cdef _decoded(self)
    cdef _settle(self, outcome)
    cdef _start_task(self, failed)
