# cython: language_level=3
"""A reentrant lock for short sections of compiled code, which takes it without a call into the interpreter.

A thread that finds it taken gives up the GIL, and tries again when it has that back. If the lock were handed to a
waiting thread instead, that one would hold it while it waits for the GIL, and from then on the two threads would
alternate at every message. Compiled code keeps the GIL, so with the GIL a thread seldom finds it taken.
"""
cimport cython
from cpython.pythread cimport PyThread_get_thread_ident
from posix.unistd cimport usleep

cdef extern from "<sched.h>" nogil:
    """
    #define zc_owner(owner) __atomic_load_n(owner, __ATOMIC_RELAXED)
    #define zc_take(owner, thread) __sync_bool_compare_and_swap(owner, 0, thread)
    #define zc_give_up(owner) __atomic_store_n(owner, 0, __ATOMIC_RELEASE)
    """
    unsigned long zc_owner(unsigned long* owner)
    bint zc_take(unsigned long* owner, unsigned long thread)
    void zc_give_up(unsigned long* owner)
    int sched_yield()

cdef enum:
    YIELDS_MAX = 16     # then a waiting thread sleeps between its tries
    SLEEP_US = 50


def yield_thread():
    """Let other threads run. ``os.sched_yield`` keeps the GIL in Python 3.11."""
    with nogil:
        sched_yield()


@cython.final
cdef class ReentrantLock:
    cpdef void acquire(self) noexcept:
        cdef unsigned long thread = PyThread_get_thread_ident()
        cdef unsigned long tries_count = 0
        while zc_owner(&self.owner) != thread and not zc_take(&self.owner, thread):
            tries_count += 1
            with nogil:
                if tries_count <= YIELDS_MAX:
                    sched_yield()
                else:
                    usleep(SLEEP_US)
        self.depth += 1

    cpdef void release(self) noexcept:
        self.depth -= 1
        if self.depth == 0:
            zc_give_up(&self.owner)

    def __enter__(self):
        self.acquire()

    def __exit__(self, *error):
        self.release()
