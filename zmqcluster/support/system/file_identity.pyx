# cython: language_level=3
"""Reads the identity of a file without its times.

Since Linux 6.13, a query of the times makes the next write update them. On some file systems, the next sync must then
write the inode too. So a ``stat`` of a write-ahead log before each commit would slow down that commit.
Source: https://docs.kernel.org/filesystems/multigrain-ts.html
"""

from libc.stdint cimport uint64_t

import os

cdef extern from * nogil:
    """
    #include <stdint.h>
    #include <sys/stat.h>

    #if defined(__linux__)
    #include <sys/syscall.h>
    #endif

    #if defined(SYS_statx) && defined(STATX_INO) && !defined(ZC_PORTABLE)
    #include <fcntl.h>
    #include <sys/sysmacros.h>
    #include <unistd.h>
    static int zc_read_identity(const char *path, uint64_t *device, uint64_t *inode) {
        struct statx found;     /* the wrapper of the system call would need a newer C library at run time */
        if (syscall(SYS_statx, AT_FDCWD, path, 0, STATX_INO, &found) || !(found.stx_mask & STATX_INO))
            return 0;
        *device = makedev(found.stx_dev_major, found.stx_dev_minor);
        *inode = found.stx_ino;
        return 1;
    }
    #else
    static int zc_read_identity(const char *path, uint64_t *device, uint64_t *inode) { return 0; }
    #endif
    """
    bint zc_read_identity(const char *path, uint64_t *device, uint64_t *inode)


def file_id(path):
    """Return the device and inode, which distinguish a file from one that replaces it. None if there is no file."""
    cdef bytes name = path if type(path) is bytes else os.fsencode(path)
    cdef const char *characters = name
    cdef uint64_t device = 0, inode = 0
    cdef bint is_known
    with nogil:
        is_known = zc_read_identity(characters, &device, &inode)
    if is_known:
        return device, inode
    try:
        found = os.stat(name)           # which also raises the right error
    except FileNotFoundError:
        return None
    return found.st_dev, found.st_ino
