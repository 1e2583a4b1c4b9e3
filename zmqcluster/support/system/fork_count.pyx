# cython: language_level=3
"""Counts forks in the C library, which also sees those that bypass Python's hooks. See support/forks.py.

Reading the count costs no system call, unlike ``getpid``. glibc, musl and macOS all have ``pthread_atfork``.
"""

cdef extern from "<pthread.h>" nogil:
    int pthread_atfork(void (*before)() noexcept, void (*in_parent)() noexcept, void (*in_child)() noexcept)

cdef unsigned int forks_count = 0


def fork_depth():
    """Return the number of forks between the process that imported this module and the current process."""
    return forks_count


cdef void count_fork() noexcept nogil:
    global forks_count
    forks_count += 1


if pthread_atfork(NULL, NULL, count_fork):
    raise MemoryError
