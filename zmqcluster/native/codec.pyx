# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Codec of messages: msgpack, with extension types for the Python types that msgpack lacks (see extension_types.py).

    {"n": 7}         81 a1 6e 07              a map of one pair, a string of one byte, a small number
    ("a", [])        c7 04 01 92 a1 61 90     an extension of 4 bytes, type 1 (tuple): an array of two
    Pid(node, 1, 2)  c7 .. 05 a8 ........ 01 02

Encoder: a decoded value has exactly the type that was encoded. Classes must be registered (see message_types.py),
others raise EncodeError. A value has one encoding: the shortest header, an extension length of 8 bits if it fits and
else of 32, sets sorted by the bytes of their elements. Equal values therefore have equal bytes on every node, once
their notes are removed: those have the names of fields and time zones (see notes.py). The exception is a long array in
the payload of a Bus, whose headers are widened to align its items (see encoding/arrays.pxi).

Decoder: it accepts any well-formed msgpack. It compares each length with the bytes that are left before it allocates,
so memory stays within a constant times the input. Malformed input raises DecodeError with the offset of the innermost
malformed value. ``tests/reference`` implements the same in plain Python, and tests compare the two.
"""
cimport cython
from cpython.buffer cimport PyBUF_FULL_RO, PyBUF_STRIDES, PyBUF_WRITABLE, PyBuffer_FillInfo
from cpython.buffer cimport PyBuffer_IsContiguous, PyBuffer_Release, PyBuffer_ToContiguous, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_FromStringAndSize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_AsString, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.contextvars cimport get_value
from cpython.dict cimport PyDict_Check, PyDict_Copy, PyDict_Next, PyDict_SetItem
from cpython.float cimport PyFloat_AS_DOUBLE
from cpython.list cimport PyList_GET_ITEM, PyList_GET_SIZE, PyList_New
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_AsUnsignedLongLongMask
from cpython.memoryview cimport PyMemoryView_Check, PyMemoryView_FromObject, PyMemoryView_GET_BUFFER
from cpython.object cimport Py_TYPE, PyObject, PyObject_GenericGetAttr, PyObject_GenericSetAttr, PyTypeObject
from cpython.ref cimport Py_INCREF, Py_XDECREF
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_GET_SIZE, PyTuple_New, PyTuple_SET_ITEM
from libc.stdint cimport INT32_MIN, UINT32_MAX, int8_t, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free, realloc
from libc.string cimport memchr, memcpy, memmove, memset

from zmqcluster.native.ids cimport Pid, Ref, new_pid, new_ref
from zmqcluster.native.long_payload cimport LongPayload, adopt_memory

import collections
import contextvars
import decimal
import functools
import sys
import uuid

from zmqcluster.native import declarations, message_types, newer_types, notes
from zmqcluster.native.base_values import as_base
from zmqcluster.native.declarations import (
    check_field_class, declare_by_name, declare_sent, declare_stored, declare_stored_factory, find_by_class,
    find_by_tag, find_stored, is_only_served, is_storable, unknown_tag,
)
from zmqcluster.native.encode_errors import describe_problem, not_registered, path_to_problem
from zmqcluster.native.extension_types import FROM_PAYLOAD, TO_PAYLOAD
from zmqcluster.native.long_payload import pin_slot
from zmqcluster.native.message_types import message, register_message, register_str
from zmqcluster.native.newer_types import check_newer_type, is_fingerprinting
from zmqcluster.native.notes import with_zone, zone_note
from zmqcluster.native.pandas_scalars import check_distinct, is_pandas_scalar, plain_scalar
from zmqcluster.native.shapes import model_shape
from zmqcluster.native.shapes.numpy_shapes import describe_dtype, plain_dtype
from zmqcluster.support.constants import BUFFER_BYTES_MAX, DEPTH_MAX, LONG_ENVELOPE_BYTES, MESSAGE_BYTES_MAX
from zmqcluster.errors import DecodeError, EncodeError, FrameTooLarge

__all__ = [
    "ENUM_HEADER", "decode", "decode_stored", "decode_varint", "encode", "encode_declaring", "encode_noted",
    "encode_payload", "encode_result", "encode_stored", "encode_varint", "encode_with_names", "find_decodable",
    "join_notes", "message", "register_message", "register_str", "split_notes", "split_parts", "split_values",
    "viewable", "with_enum_header", "without_notes",
]


cdef extern from *:
    """
    /* The UTF-8 bytes of a str; NULL if it has a lone surrogate. Leaves no Python error set. */
    static inline const char *zc_utf8(PyObject *text, Py_ssize_t *size_bytes) {
        if (PyUnicode_IS_COMPACT_ASCII(text)) {
            *size_bytes = PyUnicode_GET_LENGTH(text);
            return (const char *)PyUnicode_1BYTE_DATA(text);
        }
        const char *bytes = PyUnicode_AsUTF8AndSize(text, size_bytes);
        if (bytes == NULL) PyErr_Clear();
        return bytes;
    }
    static inline void zc_copy_few(char *to, const char *from, size_t size_bytes) {
        if (size_bytes > 16) memcpy(to, from, size_bytes);
        else if (size_bytes >= 8) { memcpy(to, from, 8); memcpy(to + size_bytes - 8, from + size_bytes - 8, 8); }
        else if (size_bytes >= 4) { memcpy(to, from, 4); memcpy(to + size_bytes - 4, from + size_bytes - 4, 4); }
        else if (size_bytes) {
            to[0] = from[0]; to[size_bytes / 2] = from[size_bytes / 2]; to[size_bytes - 1] = from[size_bytes - 1];
        }
    }
    static inline int zc_equal_bytes(const char *one, const char *other, size_t size_bytes) {
        if (size_bytes > 16) return memcmp(one, other, size_bytes) == 0;
        if (size_bytes >= 8) {
            size_t last = size_bytes - 8;
            return zc_load64(one) == zc_load64(other) && zc_load64(one + last) == zc_load64(other + last);
        }
        if (size_bytes >= 4) {
            size_t last = size_bytes - 4;
            return zc_load32(one) == zc_load32(other) && zc_load32(one + last) == zc_load32(other + last);
        }
        if (size_bytes >= 2 && zc_load16(one) != zc_load16(other)) return 0;
        return size_bytes == 0 || one[size_bytes - 1] == other[size_bytes - 1];
    }
    static inline int zc_is_ascii(const char *bytes, size_t size_bytes) {
        uint64_t all = 0;
        if (size_bytes >= 8) {
            const char *last = bytes + size_bytes - 8;
            for (; bytes < last; bytes += 8) all |= zc_load64(bytes);
            all |= zc_load64(last);
        } else if (size_bytes >= 4) all = zc_load32(bytes) | zc_load32(bytes + size_bytes - 4);
        else while (size_bytes--) all |= (uint8_t)*bytes++;
        return (all & 0x8080808080808080ULL) == 0;
    }
    /* The str of UTF-8 bytes; None if they are malformed. Leaves no Python error set. */
    static inline PyObject *zc_text(const char *bytes, Py_ssize_t size_bytes) {
        PyObject *text;
        if (size_bytes > 1 && zc_is_ascii(bytes, size_bytes)) {
            text = PyUnicode_New(size_bytes, 127);
            if (text != NULL) zc_copy_few((char *)PyUnicode_1BYTE_DATA(text), bytes, size_bytes);
            return text;
        }
        text = PyUnicode_DecodeUTF8(bytes, size_bytes, NULL);
        if (text == NULL) { PyErr_Clear(); Py_RETURN_NONE; }
        return text;
    }
    /* The same, but ``texts[index]`` if that is equal. Otherwise the new str replaces that one. */
    static inline PyObject *zc_repeated_text(const char *bytes, size_t size_bytes, PyObject *texts, Py_ssize_t index) {
        Py_ssize_t last_bytes;
        PyObject *text = zc_shared_item(texts, index);
        const char *last = zc_utf8(text, &last_bytes);
        if (last != NULL && last_bytes == size_bytes && zc_equal_bytes(last, bytes, size_bytes)) return text;
        Py_SETREF(text, zc_text(bytes, size_bytes));
        if (text != NULL && text != Py_None) PyList_SetItem(texts, index, Py_NewRef(text));
        return text;
    }
    /* A place is the name of a field, or the descriptor of its slot. A field that is not set gives Ellipsis. */
    #define zc_is_slot(place) Py_IS_TYPE(place, &PyMemberDescr_Type)
    static inline PyObject *zc_field_of(PyObject *value, PyObject *place) {
        PyObject *part = zc_is_slot(place) ? PyMember_GetOne((char *)value, ((PyMemberDescrObject *)place)->d_member)
            : Py_TYPE(value)->tp_getattro(value, place);
        if (part != NULL || !PyErr_ExceptionMatches(PyExc_AttributeError)) return part;
        PyErr_Clear();
        return Py_Ellipsis;
    }
    static inline int zc_set_field(PyObject *value, PyObject *place, PyObject *part) {
        return zc_is_slot(place) ? PyMember_SetOne((char *)value, ((PyMemberDescrObject *)place)->d_member, part)
            : PyObject_GenericSetAttr(value, place, part);
    }
    static inline int zc_set_pair(PyObject *pairs, PyObject *key, PyObject *part) {
        int result = PyDict_SetItem(pairs, key, part);
        Py_DECREF(part);
        return result;
    }
    static inline void zc_store_double(char *at, double value) {
        uint64_t bits; memcpy(&bits, &value, 8); zc_store64(at, bits);
    }
    static inline double zc_double(uint64_t bits) { double value; memcpy(&value, &bits, 8); return value; }
    static inline double zc_float(uint32_t bits) { float value; memcpy(&value, &bits, 4); return value; }
    /* Bytes of the number or length that follows the tags 0xc0 to 0xdf. */
    static const uint8_t ZC_FIXED_BYTES[32] = {
        0, 0, 0, 0, 1, 2, 4, 1, 2, 4, 4, 8, 1, 2, 4, 8, 1, 2, 4, 8, 0, 0, 0, 0, 0, 1, 2, 4, 2, 4, 2, 4};
    /* Read the None, bool, int or float with this tag. Any other value, or one that is cut off, gives Ellipsis. */
    static inline PyObject *zc_single(const char **cursor, const char *end, uint8_t tag) {
        const char *at = *cursor + 1;
        #define ZC_TAKE(size_bytes, made) if (end - at < size_bytes) break; *cursor = at + size_bytes; return made
        switch (tag) {
        case 0xc0: ZC_TAKE(0, Py_None);
        case 0xc2: ZC_TAKE(0, Py_False);
        case 0xc3: ZC_TAKE(0, Py_True);
        case 0xca: ZC_TAKE(4, PyFloat_FromDouble(zc_float(zc_load32(at))));
        case 0xcb: ZC_TAKE(8, PyFloat_FromDouble(zc_double(zc_load64(at))));
        case 0xcc: ZC_TAKE(1, PyLong_FromLong((uint8_t)*at));
        case 0xcd: ZC_TAKE(2, PyLong_FromLong(zc_load16(at)));
        case 0xce: ZC_TAKE(4, PyLong_FromUnsignedLong(zc_load32(at)));
        case 0xcf: ZC_TAKE(8, PyLong_FromUnsignedLongLong(zc_load64(at)));
        case 0xd0: ZC_TAKE(1, PyLong_FromLong((int8_t)*at));
        case 0xd1: ZC_TAKE(2, PyLong_FromLong((int16_t)zc_load16(at)));
        case 0xd2: ZC_TAKE(4, PyLong_FromLong((int32_t)zc_load32(at)));
        case 0xd3: ZC_TAKE(8, PyLong_FromLongLong((int64_t)zc_load64(at)));
        default: if ((int8_t)tag >= -32) { ZC_TAKE(0, PyLong_FromLong((int8_t)tag)); }
        }
        return Py_Ellipsis;
    }
    """
    ctypedef struct PyLongObject
    const char* utf8 "zc_utf8"(str text, Py_ssize_t* size_bytes) noexcept
    object text_or_none "zc_text"(const char* at, Py_ssize_t size_bytes)
    void copy_few "zc_copy_few"(char* to, const char* start, size_t size_bytes) noexcept  # fast up to 16 bytes
    bint equal_bytes "zc_equal_bytes"(const char* one, const char* other, size_t size_bytes) noexcept
    Py_ssize_t PyDict_GET_SIZE(dict) noexcept
    void store_double "zc_store_double"(char* at, double value) noexcept
    bint PyUnstable_Long_IsCompact(PyLongObject* number) noexcept
    Py_ssize_t PyUnstable_Long_CompactValue(PyLongObject* number) noexcept
    const uint8_t* FIXED_BYTES "ZC_FIXED_BYTES"

    # For the loops over the parts of a value. Cython counts a reference to each ``object`` that it passes on, which
    # takes a quarter of their time. So these functions use pointers.
    Py_ssize_t tuple_size "PyTuple_GET_SIZE"(PyObject* items) noexcept
    PyObject* tuple_item "PyTuple_GET_ITEM"(PyObject* items, Py_ssize_t index) noexcept
    size_t bytes_size "PyBytes_GET_SIZE"(PyObject* content) noexcept
    const char* bytes_at "PyBytes_AS_STRING"(PyObject* content) noexcept
    Py_ssize_t dict_size "PyDict_GET_SIZE"(PyObject* pairs) noexcept
    int set_field "zc_set_field"(object value, PyObject* place, PyObject* part) except -1
    PyObject* Py_Ellipsis
    PyObject* Py_None
    # Each of these returns a new reference, or an immortal object ...
    PyObject* field_of "zc_field_of"(object value, PyObject* place) except NULL
    PyObject* get_single "zc_single"(const char** cursor, const char* end, uint8_t tag) except NULL
    PyObject* repeated_text "zc_repeated_text"(const char* at, size_t size, PyObject* texts, size_t index) except NULL
    # ... which one of these takes over.
    object taken "(PyObject *)"(PyObject* part)
    void set_element "PyList_SET_ITEM"(object elements, Py_ssize_t index, PyObject* part) noexcept
    void set_tuple_item "PyTuple_SET_ITEM"(object items, Py_ssize_t index, PyObject* part) noexcept
    int set_pair "zc_set_pair"(object pairs, PyObject* key, PyObject* part) except -1

cdef enum:
    BUFFER_BYTES_MIN = 256
    KEPT_BYTES_MAX = 65536
    WIDE_GUESSES = 64  # see guess_of
    MODEL_NOTES_MAX = 256  # of one class
    KEY_SLOTS = 2048  # the few dozen keys of an application then seldom share a slot

cdef int depth_max = DEPTH_MAX
cdef size_t long_bytes = LONG_ENVELOPE_BYTES
cdef size_t message_bytes_max = MESSAGE_BYTES_MAX
# The send buffer of a connection at its limit, and one more message.
cdef size_t room_bytes_max = BUFFER_BYTES_MAX + MESSAGE_BYTES_MAX
cdef dict scalar_writers = TO_PAYLOAD
cdef dict scalar_readers = FROM_PAYLOAD
cdef set str_types = message_types.STR_TYPES
cdef list refusing_calls = newer_types.REFUSING_CALLS
cdef dict copies_by_tag = declarations.COPIES_BY_TAG
cdef dict message_types_by_tag = message_types.MESSAGE_TYPES_BY_TAG
cdef list unread_messages = message_types.UNREAD_MESSAGES
cdef object defaultdict = collections.defaultdict
cdef object Undecoded = notes.Undecoded
cdef str UNSET = model_shape.UNSET
cdef str FIELDS_SET = model_shape.FIELDS_SET
cdef str EXTRA = model_shape.EXTRA
cdef str PRIVATE = model_shape.PRIVATE


cdef class OwnFields:
    # Registered with ``register_signal``. Equal if the class and all fields are.

    cdef int write_fields(self, Buffer* buffer, int depth) except -1:
        raise NotImplementedError

    cdef int read_fields(self, Cursor* cursor, int depth) except -1:
        """Set the fields of a new object."""
        raise NotImplementedError

    def __eq__(self, other):
        if type(other) is not type(self):
            return NotImplemented
        return all([getattr(self, name) == getattr(other, name) for name in self.__match_args__])

    def __hash__(self):
        return hash(tuple([getattr(self, name) for name in self.__match_args__]))

    def __repr__(self):
        fields = ", ".join([f"{name}={getattr(self, name)!r}" for name in self.__match_args__])
        return f"{type(self).__name__}({fields})"

    def __reduce__(self):
        return type(self), tuple([getattr(self, name) for name in self.__match_args__])

    def __replace__(self, **changes):
        """Return a copy with other values of some fields. Called by copy.replace."""
        return type(self)(**{name: getattr(self, name) for name in self.__match_args__} | changes)


@cython.final
cdef class CompiledType:
    """A MessageType with its attributes as C fields, and the bytes that every value of it begins with."""

    cdef object message_type
    cdef object cls
    cdef tuple field_names  # None for an enum
    cdef bytes header  # of the array, and the tag
    cdef dict members  # of an enum, by name; None for other classes
    cdef dict enum_entries  # by name, see payloads.pxi; None unless the members equal an int, a float or a str
    cdef bint by_keyword
    cdef bint has_own_fields
    cdef bint has_entries
    cdef bint is_of_field
    cdef bint may_be_unstorable  # until ``is_storable`` has accepted it. Always of a defaultdict, which names a class
    cdef bint may_be_only_served  # until it is sent, or ``is_only_served`` has denied that
    cdef object shape  # None for the package's own classes, and for an enum
    cdef bytes names  # of the fields, each as a str: the start of every note
    cdef bytes plain_note  # the note that has only them
    cdef uint8_t rank  # of that note
    cdef bint is_plain  # its fields are read and set here, not by its shape
    cdef tuple places  # of the fields: those of the Shape, or else their names
    cdef bint has_places  # of the Shape
    cdef list texts  # of each field: the last short str that was decoded. Names and units often repeat
    cdef bint is_tuple
    cdef bint has_hooks
    cdef Py_ssize_t plain_size  # see Shape
    cdef dict kept
    cdef dict model_notes  # of a plain model, by its fields that were set: (rank, note). None for other classes
    cdef dict fields_sets  # the reverse: by a note, the fields that were set. None also for a root model
    cdef set all_fields
    cdef dict empty_fields  # each is None: to copy a dict is faster than to grow one
    cdef object new_array  # see Shape


cdef dict compiled_types = message_types.COMPILED_TYPES
cdef dict compiled_types_by_tag = message_types.COMPILED_TYPES_BY_TAG


cdef CompiledType compile_type(object message_type):
    cdef CompiledType compiled = CompiledType.__new__(CompiledType)
    compiled.message_type = message_type
    compiled.cls = message_type.cls
    compiled.field_names = compiled.places = message_type.field_names
    compiled.by_keyword = message_type.by_keyword
    compiled.has_entries = message_type.has_entries
    compiled.is_of_field = message_type.is_of_field
    compiled.may_be_unstorable = message_type.may_be_of_bus or message_type.cls is defaultdict
    compiled.may_be_only_served = message_type.may_be_of_bus
    compiled.has_own_fields = issubclass(message_type.cls, OwnFields)
    if compiled.field_names is None:
        compiled.members = message_type.cls._member_map_
        compiled.rank = ESSENTIAL if message_type.is_declared else LAYOUT
        if issubclass(message_type.cls, (int, float, str)):
            compiled.enum_entries = {}
    compiled.header = message_header(
        message_type.tag, 1 if compiled.field_names is None else len(compiled.field_names)
    )
    if message_type.shape is not None:
        compile_shape(compiled, message_type.shape)
    if message_types.MESSAGE_TYPES.get(message_type.cls) is message_type:  # else it was declared, then got a tag
        compiled_types[message_type.cls] = compiled
    if message_types.MESSAGE_TYPES_BY_TAG.get(message_type.tag) is message_type:  # else a newer class has this tag
        compiled_types_by_tag[message_type.tag] = compiled
    return compiled


cdef int compile_shape(CompiledType compiled, object shape) except -1:
    compiled.shape = shape
    compiled.names = b"".join([encode(name) for name in shape.names])
    compiled.plain_note = encode(list(shape.names))
    compiled.rank = shape.rank
    compiled.texts = [""] * len(shape.names)
    compiled.is_plain = shape.plain_size is not None
    compiled.has_places = compiled.is_plain and shape.places is not None
    if compiled.has_places:
        compiled.places = shape.places
    compiled.is_tuple = issubclass(shape.cls, tuple)
    compiled.has_hooks = shape.has_hooks
    compiled.plain_size = shape.plain_size or 0
    compiled.kept = shape.kept
    compiled.new_array = shape.new_array
    if shape.is_plain_model:
        compiled.model_notes = {}
        compiled.fields_sets = None if shape.is_root else {}
        compiled.all_fields = set(shape.names)
        compiled.empty_fields = dict.fromkeys(shape.names)
    return 0


include "encoding/encode.pxi"
include "encoding/payloads.pxi"
include "encoding/decode.pxi"
include "encoding/library_scalars.pxi"
include "encoding/notes.pxi"
include "encoding/type_checks.pxi"
include "encoding/arrays.pxi"
include "encoding/strip_notes.pxi"
