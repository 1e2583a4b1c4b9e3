"""C types of posting.py."""
cimport cython

from zmqcluster.durable.mail.body cimport Body
from zmqcluster.durable.commit.pending_rows cimport PendingRows

cpdef Body new_body(method, arguments, keywords, once_key=*, life=*, to=*)
cpdef new_letter(sender, life, list clock, to, Body body, now_ms, due_ms=*)


@cython.locals(rows=PendingRows)
cpdef post(state, to, method, arguments, keywords, delay_s=*, once_key=*)


@cython.locals(rows=PendingRows, entries=dict)
cpdef post_body(state, to, body, due_ms=*)
