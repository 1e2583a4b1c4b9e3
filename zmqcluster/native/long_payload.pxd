"""C interface of long payloads: see long_payload.pyx."""
cimport cython


@cython.final
cdef class Segment:
    cdef object __weakref__
    cdef char* at
    cdef int fd
    cdef int pid
    cdef readonly size_t size_bytes


@cython.final
cdef class LongPayload:
    cdef object __weakref__
    cdef char* at
    cdef size_t size_bytes
    cdef char* memory                   # that it frees; NULL if it has none of its own
    cdef object owner                   # keeps the bytes from being freed or overwritten
    cdef Segment segment                # None in private memory
    cdef LongPayload shared_copy        # made for the first peer that needs one, and used for all
    cdef int check_process(self) except -1
    cdef LongPayload rest_from(self, const char* at)


cdef LongPayload adopt_memory(char* memory, size_t size_bytes)
