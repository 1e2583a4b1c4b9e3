"""C types of service_queue.py."""
cimport cython

from zmqcluster.native.reentrant_lock cimport ReentrantLock


@cython.final
cdef class Request:
    cdef readonly object caller, arguments
    cdef readonly double deadline_s, began_s
    cdef long long number, size_bytes


@cython.final
cdef class ServiceQueue:
    cdef readonly object waiting
    cdef dict _running
    cdef object _concurrency, _now_s, _on_late, _on_no_room
    cdef ReentrantLock _lock
    cdef long long _waiting_bytes, _added_count, _released_count
    cdef double _mean_s

    @cython.locals(request=Request)
    cpdef bint add(self, caller, tuple arguments, double deadline_s) except -1

    @cython.locals(request=Request)
    cpdef take(self)

    @cython.locals(duration_s=double)
    cpdef finish(self, Request request)

    @cython.locals(request=Request)
    cpdef remove_due(self, double until_s)


cdef double SMOOTHING
cdef int ARGUMENT_OVERHEAD_BYTES
