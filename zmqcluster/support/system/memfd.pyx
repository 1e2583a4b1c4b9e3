# cython: language_level=3
"""The system call ``memfd_create`` of Linux.

A Python that was built for an old C library, such as that of conda-forge, has no ``os.memfd_create``.
"""

from libc.errno cimport errno

import os

cdef extern from * nogil:
    """
    #include <errno.h>

    #if defined(__linux__)
    #include <sys/syscall.h>
    #endif

    #if defined(SYS_memfd_create) && !defined(ZC_PORTABLE)
    #include <linux/memfd.h>
    #include <unistd.h>
    static int zc_create_memfd(const char *name) {
        return (int)syscall(SYS_memfd_create, name, MFD_CLOEXEC | MFD_ALLOW_SEALING);
    }
    #else
    static int zc_create_memfd(const char *name) { errno = ENOSYS; return -1; }
    #endif
    """
    int zc_create_memfd(const char *name)


def create_memfd(str name):
    """Return the descriptor of a new, empty file that can be sealed, and is closed by ``exec``. Raises OSError."""
    cdef bytes encoded = os.fsencode(name)
    cdef int fd = zc_create_memfd(encoded)
    cdef int error_number = errno
    if fd < 0:
        raise OSError(error_number, os.strerror(error_number))
    return fd
