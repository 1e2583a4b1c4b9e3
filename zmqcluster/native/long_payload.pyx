# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
"""``LongPayload``: encoded bytes that are passed on without a copy, and the shared memory in which they may lie.

network/transport/shared_memory decides what a segment holds. A forked child inherits no mapping and releases no lock,
so it can neither read nor change what its parent shares. It gets copies of the slots that have views: see
viewed_slots.pxi.
"""
cimport cython
from cpython.buffer cimport PyBuffer_FillInfo
from cpython.exc cimport PyErr_SetFromErrno
from libc.stdint cimport int64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy
from posix.mman cimport MAP_ANON, MAP_FAILED, MAP_PRIVATE, MAP_SHARED, PROT_NONE, PROT_READ, PROT_WRITE
from posix.mman cimport madvise, mmap, mprotect, munlock, munmap
from posix.stat cimport fstat, struct_stat
from posix.types cimport ino_t
from posix.unistd cimport close, getpid

from zmqcluster.support.system.c_library cimport F_RDLCK, F_UNLCK, F_WRLCK, fallocate, lock_range, move_pages
from zmqcluster.support.system.c_library cimport (
    MADV_DOFORK, MADV_DONTDUMP, MADV_DONTFORK, MADV_POPULATE_WRITE, MADV_REMOVE,
)

from os import sysconf

from zmqcluster.errors import UsageError


@cython.final
@cython.no_gc
cdef class LongPayload:
    """Immutable bytes with ``len`` and the buffer protocol. A weak reference lasts as long as they are in use."""

    def __dealloc__(self):
        free(self.memory)

    def __len__(self):
        return self.size_bytes

    def __getbuffer__(self, Py_buffer* view, int flags):
        self.check_process()
        PyBuffer_FillInfo(view, self, self.at, self.size_bytes, True, flags)

    cdef int check_process(self) except -1:
        if self.segment is not None and self.segment.pid != getpid():
            raise UsageError("this message belongs to the process that forked this one")
        return 0

    cdef LongPayload rest_from(self, const char* at):
        cdef LongPayload rest = LongPayload.__new__(LongPayload)
        rest.at = <char*>at
        rest.size_bytes = self.at + self.size_bytes - at
        rest.owner = self
        rest.segment = self.segment
        return rest


Payload = bytes | LongPayload  # for annotations


cdef LongPayload adopt_memory(char* memory, size_t size_bytes):
    """Return a payload that frees ``memory``, which is from ``malloc``.

    The memory has an owner of its own, so that a view can keep it without the payload's ``shared_copy``.
    """
    cdef LongPayload owner = LongPayload.__new__(LongPayload)
    owner.at = memory
    owner.size_bytes = size_bytes
    cdef LongPayload payload = owner.rest_from(memory)
    owner.memory = memory               # last, because the caller frees it after an exception
    return payload


@cython.final
cdef class Segment:
    """A mapped file. It closes ``fd``, unless its constructor raises OSError."""

    def __cinit__(self, int fd, size_t size_bytes, *, bint is_writable):
        cdef int protection = PROT_READ
        if is_writable:
            protection |= PROT_WRITE
        self.fd = -1
        # After mlockall, an accessible mapping would take all its pages at once, and never return them.
        cdef void* at = mmap(NULL, size_bytes, PROT_NONE, MAP_SHARED, fd, 0)
        if at == MAP_FAILED:
            PyErr_SetFromErrno(OSError)
        self.at = <char*>at
        self.size_bytes = size_bytes
        self.pid = getpid()
        munlock(at, size_bytes)
        madvise(at, size_bytes, MADV_DONTDUMP)      # a core dump would take all pages too
        if madvise(at, size_bytes, MADV_DONTFORK) < 0 or mprotect(at, size_bytes, protection) < 0:
            PyErr_SetFromErrno(OSError)
        self.fd = fd

    def __dealloc__(self):
        if self.pid == getpid():
            munmap(self.at, self.size_bytes)
            if self.fd >= 0:
                close(self.fd)

    def fileno(self):
        return self.fd

    def payload(self, size_t offset, size_t size_bytes, ReadLock lock=None):
        """Return these bytes as a payload, which holds ``lock``."""
        cdef LongPayload payload = LongPayload.__new__(LongPayload)
        payload.at = address_in(self, offset, size_bytes)
        payload.size_bytes = size_bytes
        payload.segment = self
        payload.owner = lock
        return payload

    def reserve(self, size_t offset, size_t size_bytes):
        """Take these pages from the system, and return whether it has them. If not, a write would raise SIGBUS."""
        return fallocate(self.fd, offset, size_bytes) == 0

    def prefault(self, size_t offset, size_t size_bytes):
        """Map these pages in one step. Before Linux 5.14 this does nothing, and each is mapped at its first use."""
        madvise(address_in(self, offset, size_bytes), size_bytes, MADV_POPULATE_WRITE)

    def discard(self, size_t offset, size_t size_bytes):
        """Return these pages to the system, and whether that has succeeded."""
        return madvise(address_in(self, offset, size_bytes), size_bytes, MADV_REMOVE) == 0

    def is_locked(self, int64_t start, int64_t count):
        """Whether a reader may have a ReadLock at one of these positions."""
        return lock_range(self.fd, True, F_WRLCK, start, count) != F_UNLCK


cdef char* address_in(Segment segment, size_t offset, size_t size_bytes) except NULL:
    if offset > segment.size_bytes or size_bytes > segment.size_bytes - offset:
        raise ValueError(f"{size_bytes} bytes at {offset} are outside the shared memory")
    return segment.at + offset


@cython.final
@cython.no_gc
cdef class ReadLock:
    """A lock on one position of a segment's file. It ends with this object, or with its process."""
    cdef object __weakref__
    cdef Segment segment
    cdef int64_t position

    def __cinit__(self, Segment segment not None, int64_t position):
        if lock_range(segment.fd, False, F_RDLCK, position, 1) < 0:
            PyErr_SetFromErrno(OSError)
        self.segment = segment
        self.position = position

    def __dealloc__(self):
        if self.segment is not None and self.segment.pid == getpid():
            lock_range(self.segment.fd, False, F_UNLCK, self.position, 1)


include "viewed_slots.pxi"
