"""C types of backlog.py."""
cimport cython

from zmqcluster.native.reentrant_lock cimport ReentrantLock


@cython.final
cdef class Backlog:
    cdef readonly object scope, topic, queue, error, in_hand
    cdef readonly bint is_pattern, latest, is_closed
    cdef readonly Py_ssize_t size_bytes
    cdef readonly long long put_count, dropped_count, missed_count, rejected_count
    cdef object _rejection
    cdef public ReentrantLock lock
    cdef public bint is_observed
    cdef Py_ssize_t _backlog_max, _bytes_max, _huge_bytes_min, _live_count
    cdef object _items, _append, _popleft, _huge, _observer
    cdef dict _newest
    cdef list _wakes, _finished

    cpdef take(self, wake=*)
    cdef _take(self, wake)
    cpdef forget(self, wake)

    @cython.locals(size_bytes=Py_ssize_t)
    cpdef put(self, tuple delivery)

    cdef Py_ssize_t bytes_of(self, tuple delivery) except -1
    cpdef Py_ssize_t bytes_without(self, huge_id) except -1
    cdef _pop(self)
    cdef _subtract(self, tuple delivery)
    cdef _wake_readers(self)


cdef Py_ssize_t ENTRY_BYTES
