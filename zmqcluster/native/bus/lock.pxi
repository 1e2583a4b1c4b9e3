# A reentrant lock for short sections, which the core takes without a call into the interpreter.
#
# A thread that finds it taken gives up the GIL, and tries again when it has that back. If the lock were handed to a
# waiting thread instead, that one would hold it while it waits for the GIL, and from then on the two threads would
# alternate at every message. Compiled code keeps the GIL, so with the GIL a thread seldom finds it taken.

from posix.unistd cimport usleep

cdef extern from "<sched.h>" nogil:
    """
    #ifdef Py_GIL_DISABLED
    #define zc_take(owner, thread) __sync_bool_compare_and_swap(owner, NULL, thread)
    #else
    #define zc_take(owner, thread) (*(owner) == NULL && (*(owner) = (thread), 1))
    #endif
    #define zc_owner(owner) __atomic_load_n(owner, __ATOMIC_RELAXED)
    #define zc_give_up(owner) __atomic_store_n(owner, NULL, __ATOMIC_RELEASE)
    """
    Thread zc_owner(Thread* owner)
    bint zc_take(Thread* owner, Thread thread)
    void zc_give_up(Thread* owner)
    int sched_yield()

cdef enum:
    LOCK_YIELDS_MAX = 16                # then a waiting thread sleeps between its tries
    LOCK_SLEEP_US = 50


@cython.final
cdef class ReentrantLock:
    cdef Thread owner                   # the thread that holds it, or NULL
    cdef unsigned long depth

    cdef inline void acquire(self) noexcept:
        if zc_owner(&self.owner) != current_thread() and not zc_take(&self.owner, current_thread()):
            wait_for_lock(self)
        self.depth += 1

    cdef inline void release(self) noexcept:
        self.depth -= 1
        if self.depth == 0:
            zc_give_up(&self.owner)

    def __enter__(self):
        self.acquire()

    def __exit__(self, *error):
        self.release()


cdef void wait_for_lock(ReentrantLock taken) noexcept:
    cdef unsigned long tries_count = 0
    while not zc_take(&taken.owner, current_thread()):
        tries_count += 1
        with nogil:
            if tries_count <= LOCK_YIELDS_MAX:
                sched_yield()
            else:
                usleep(LOCK_SLEEP_US)
