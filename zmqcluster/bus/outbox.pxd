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
    cdef object _scheduler, _loop, _context, _refusal
    cdef ReentrantLock _lock
    cdef long long _added_bytes, _removed_bytes, _runs_count
    cdef bint _is_scheduled, _is_waking

    cpdef bint is_accepting(self) except -1

    @cython.locals(entry=Entry, waiting_bytes=cython.longlong)
    cpdef put(self, function, tuple arguments=*, Py_ssize_t size_bytes=*, bint confirm=*)

    cdef _schedule(self)
    cdef _wake_loop(self)
    cdef _yield_to_waker(self)

    @cython.locals(entry=Entry)
    cpdef abandon(self, error)

    @cython.locals(entry=Entry)
    cpdef bint flush(self) except -1

    @cython.locals(entry=Entry)
    cdef _drop_withdrawn(self)


cdef int YIELDS_MAX
