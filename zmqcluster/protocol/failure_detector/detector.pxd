"""C types of detector.py. Numbers stay Python objects: peers send all 64 bits, and differences may be negative."""
cimport cython

from zmqcluster.protocol.failure_detector.local_health cimport LocalHealth


@cython.final
cdef class WatchedPeer:
    cdef readonly object incarnation
    cdef readonly bint can_help
    cdef public object seen_ms, frame_ms, heartbeat, turned
    cdef public bint is_stalled, is_watched


@cython.final
cdef class FailureDetector:
    cdef readonly LocalHealth health
    cdef readonly dict peers, suspicions
    cdef object _next_search_ms, _limits, _sample, _ping_requests

    @cython.locals(watched=WatchedPeer)
    cpdef list on_heartbeat(self, peer, number, lag_ms, now_ms)

    @cython.locals(watched=WatchedPeer)
    cdef list _find_suspects(self, now_ms)
