"""C interface of the codec, for the other compiled modules: see codec.pyx.

The caller owns the Buffer and frees ``bytes``. An error of ``encode_value`` leaves the Buffer as it was before.
"""
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t


cdef extern from *:
    """
    #ifndef ZMQCLUSTER_BIG_ENDIAN
    #define ZMQCLUSTER_BIG_ENDIAN
    #include <stdint.h>
    #include <string.h>
    #ifdef Py_GIL_DISABLED
    #define ZC_FREE_THREADED 1
    #define ZC_THREAD_LOCAL __thread
    #define zc_shared_item(list, index) PyList_GetItemRef(list, index)
    static inline PyObject *zc_shared_get(PyObject *dict, PyObject *key) {
        PyObject *value;
        return PyDict_GetItemRef(dict, key, &value) == 0 ? Py_None : value;
    }
    #else
    #define ZC_FREE_THREADED 0
    #define ZC_THREAD_LOCAL
    #define zc_shared_item(list, index) Py_NewRef(PyList_GET_ITEM(list, index))
    static inline PyObject *zc_shared_get(PyObject *dict, PyObject *key) {
        PyObject *value = PyDict_GetItemWithError(dict, key);
        return value == NULL && PyErr_Occurred() ? NULL : Py_NewRef(value == NULL ? Py_None : value);
    }
    #endif
    #if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    #define zc_swap16(value) (value)
    #define zc_swap32(value) (value)
    #define zc_swap64(value) (value)
    #else
    #define zc_swap16(value) __builtin_bswap16(value)
    #define zc_swap32(value) __builtin_bswap32(value)
    #define zc_swap64(value) __builtin_bswap64(value)
    #endif
    static inline void zc_store16(char *at, uint16_t value) { value = zc_swap16(value); memcpy(at, &value, 2); }
    static inline void zc_store32(char *at, uint32_t value) { value = zc_swap32(value); memcpy(at, &value, 4); }
    static inline void zc_store64(char *at, uint64_t value) { value = zc_swap64(value); memcpy(at, &value, 8); }
    static inline uint16_t zc_load16(const char *at) { uint16_t value; memcpy(&value, at, 2); return zc_swap16(value); }
    static inline uint32_t zc_load32(const char *at) { uint32_t value; memcpy(&value, at, 4); return zc_swap32(value); }
    static inline uint64_t zc_load64(const char *at) { uint64_t value; memcpy(&value, at, 8); return zc_swap64(value); }
    #endif
    """
    const bint FREE_THREADED "ZC_FREE_THREADED"  # Python has no GIL. A constant, so the other branch is not compiled
    # ``items[index]`` and ``items.get(key)`` of what other threads change. Cython's own code borrows the reference.
    object shared_item "zc_shared_item"(list items, Py_ssize_t index)
    object shared_get "zc_shared_get"(dict items, object key)
    void store16 "zc_store16"(char* at, uint16_t value) noexcept nogil
    void store32 "zc_store32"(char* at, uint32_t value) noexcept nogil
    void store64 "zc_store64"(char* at, uint64_t value) noexcept nogil
    uint16_t load16 "zc_load16"(const char* at) noexcept nogil
    uint32_t load32 "zc_load32"(const char* at) noexcept nogil
    uint64_t load64 "zc_load64"(const char* at) noexcept nogil


cdef struct Buffer:  # a growing byte buffer: bytes[:used] is written, bytes[used:room] is free
    char* bytes
    size_t used
    size_t room


cdef struct Cursor:  # the bytes left to decode are at..end; offsets in errors count from origin
    const char* at
    const char* end
    const char* origin


cdef enum Rank:  # of a note: see notes.py
    LAYOUT = 0
    DETAIL = 1
    ESSENTIAL = 2


cdef class OwnFields:
    """A message of the core that writes and reads its own fields, instead of the codec by their names."""
    cdef int write_fields(self, Buffer* buffer, int depth) except -1
    cdef int read_fields(self, Cursor* cursor, int depth) except -1


cpdef encode_declaring(value)
cpdef encode_payload(value, allocate, bytes prefix=*)
cdef object encode_item(object value, object allocate)
cdef int grow(Buffer* buffer, size_t need) except -1
cdef int put(Buffer* buffer, object value, int depth) except -1  # encode_value for a part of a value
cdef int put_byte(Buffer* buffer, uint8_t byte) except -1
cdef int put_number(Buffer* buffer, int64_t number) except -1
cdef size_t open_extension(Buffer* buffer, bint wide) except 0
cdef int close_extension(Buffer* buffer, int code, size_t start, bint wide) except -1
cdef int skip_value(Cursor* cursor, int depth) except -1
cdef int encode_value(Buffer* buffer, object value, int depth) except -1
# The type of ``put`` and ``encode_value`` for a caller that handles their error itself. Cython does not check the
# result, and a ``try`` would take as long as encoding a short string. raise_current_error() raises the error.
ctypedef int (*unchecked_put)(Buffer* buffer, object value, int depth) noexcept
cdef int raise_current_error() except -1
cdef object decode_value(Cursor* cursor, int depth)
# ``check`` is a TypeCheck, or None for any value: see encoding/type_checks.pxi.
cdef bint passes_check(object check, object value) except -1
cdef object decode_checked(object payload, object check, bint* is_accepted)
cdef bint swap_reads_result(bint value) noexcept  # whether this thread decodes the result of a service
cdef int64_t get_number(Cursor* cursor, int depth) except? -1
cdef str get_text(Cursor* cursor)  # a str; short ones come from a cache, because names repeat
cdef int put_varint(Buffer* buffer, uint64_t value) except -1
cdef int get_varint(Cursor* cursor, uint64_t* value) except -1


cdef inline char* reserve(Buffer* buffer, size_t need) except NULL:
    """Return the position to write at, with room for ``need`` bytes. The caller then increases ``used``."""
    if buffer.room - buffer.used < need:
        grow(buffer, need)
    return buffer.bytes + buffer.used
