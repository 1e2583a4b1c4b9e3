"""C types of ticker.py."""
cimport cython


@cython.final
cdef class Ticker:
    cdef object _time, _call_later, _tick_s, _check_sessions, _check_peers, _sessions_due_ms, _timer
    cdef object _resting_tick_s, _try_rest, _rests_until_s, _context
    cdef tuple _each
    cdef bint _is_aligned
    cdef readonly object delay_s
