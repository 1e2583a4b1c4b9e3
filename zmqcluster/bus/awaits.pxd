"""C types of awaits.py."""

cdef dict AWAITED_PLACES
cdef object frame_at, running_loop

cdef _caller()
cdef bint _is_awaited(caller) except -1
