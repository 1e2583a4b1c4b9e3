"""C types of letter.py."""
cimport cython

from zmqcluster.durable.commit.pending_rows cimport PendingRows


@cython.final
cdef class Body:
    cdef public object method, arguments, life, once_key, has_once_key, attempts, is_running, retry_ms
    cdef public object delays, problem, error, format, trace, unknown
    cdef public bint _is_plain

    cpdef encoded(self)
    cpdef tuple decoded_arguments(self)


cpdef Body new_body(method, arguments, keywords, once_key=*, life=*, to=*)
cpdef new_letter(sender, life, list clock, to, Body body, now_ms, due_ms=*)


@cython.locals(rows=PendingRows)
cpdef post(state, to, method, arguments, keywords, delay_s=*, once_key=*)


@cython.locals(rows=PendingRows, entries=dict)
cpdef post_body(state, to, body, due_ms=*)
