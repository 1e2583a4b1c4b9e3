"""C interface of reentrant_lock.pyx."""
cimport cython


@cython.final
cdef class ReentrantLock:
    cdef unsigned long owner    # the thread that holds it, or 0
    cdef unsigned long depth

    cpdef void acquire(self) noexcept
    cpdef void release(self) noexcept
