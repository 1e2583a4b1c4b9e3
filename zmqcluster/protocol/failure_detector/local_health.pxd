"""C types of local_health.py."""


cdef class LocalHealth:
    cdef readonly int score
    cdef readonly object ticked_ms
    cdef object _resumed_ms
    cdef long long _changed_ms, _tick_ms, _beat_ms, _silence_ms, _rest_ms

    cpdef long long on_tick(self, now_ms) except -1
