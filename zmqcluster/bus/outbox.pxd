"""C types of outbox.py."""
cimport cython

from zmqcluster.native.reentrant_lock cimport ReentrantLock


@cython.final
cdef class Entry:
    cdef object function, future
    cdef tuple arguments
    cdef Py_ssize_t size_bytes
    cdef bint has_waited


@cython.final
cdef class Outbox:
    cdef readonly object steps
    cdef object _scheduler, _loop, _context, _refusal, _failures
    cdef dict _dropped
    cdef ReentrantLock _lock
    cdef long long _added_bytes, _removed_bytes, _runs_count
    cdef bint _is_scheduled, _is_waking

    cpdef bint is_accepting(self) except -1

    @cython.locals(entry=Entry)
    cpdef put(self, function, tuple arguments=*, Py_ssize_t size_bytes=*, bint confirm=*)

    cpdef bint offer(self, function, tuple arguments, Py_ssize_t size_bytes) except -1

    @cython.locals(entry=Entry)
    cpdef put_or_drop(self, function, tuple arguments, Py_ssize_t size_bytes, report_gap)

    cdef bint _is_full(self, Py_ssize_t size_bytes, Py_ssize_t count_max, long long bytes_max) except -1
    cdef bint _append(self, Entry entry) except -1
    cdef _schedule(self)
    cdef _wake_loop(self)
    cdef _yield_to_waker(self)

    @cython.locals(entry=Entry)
    cpdef abandon(self, error)

    @cython.locals(entry=Entry)
    cpdef bint flush(self) except -1

    @cython.locals(entry=Entry)
    cdef _drop_withdrawn(self)


@cython.locals(entry=Entry)
cdef Entry _new_entry(function, tuple arguments, Py_ssize_t size_bytes)


cdef int YIELDS_MAX
