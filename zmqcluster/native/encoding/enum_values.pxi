"""The values of the enum members in a payload of a Bus, which a receiver needs if it lacks the enum.

    0xc1 | u16 length | {"zc.enums": '{"shop:Status.PAID":"paid"}'} | the value, with ["shop:Status", "PAID"] in it

A member is encoded as its tag and its name. Fingerprints hash those bytes, and release 0.9 accepts no further field
there. So a member that equals an int, a float or a str has that value in a header: see native/bus/deliveries.pxi.
"""

cdef enum:
    ENUM_VALUES_CHARS_MAX = 32768  # with the program's own headers, this fits the u16
    ALIGNMENT_BYTES_MAX = 8  # of the items of an array

cdef extern from *:
    """
    static __thread PyObject *zc_enum_entries;
    """
    # A reference to a dict, whose keys are the JSON of the members in this thread's payload. NULL without any.
    PyObject* enum_entries "zc_enum_entries"

ENUM_HEADER = "zc.enums"


cdef int add_enum_entry(CompiledType compiled, str name, object member) except -1:
    global enum_entries
    entry = shared_get(compiled.enum_entries, name)
    if entry is None:
        import json  # slow to import

        entry = f"{json.dumps(f'{compiled.message_type.tag}.{name}')}:{json.dumps(member)}"
        if name in compiled.members:  # flags have too many combinations to keep
            compiled.enum_entries[name] = entry
    if enum_entries == NULL:
        entries = {}
        Py_INCREF(entries)
        enum_entries = <PyObject*>entries
    (<dict>enum_entries)[entry] = None
    return 0


cdef inline PyObject* begin_enum_entries() noexcept:
    """Return those of an outer payload, because the program's code may publish while a value is being encoded."""
    global enum_entries
    cdef PyObject* outer = enum_entries
    enum_entries = NULL
    return outer


cdef inline void end_enum_entries(PyObject* outer) noexcept:
    global enum_entries
    Py_XDECREF(enum_entries)
    enum_entries = outer


cdef int insert_enum_header(Buffer* buffer, bytes prefix) except -1:
    """Replace the ``prefix`` with which the buffer begins by one that also has the values of the members."""
    cdef bytes longer = prefix_with_entries(prefix, *<dict>enum_entries)
    cdef size_t added_bytes = len(longer) - len(prefix)
    reserve(buffer, added_bytes)
    memmove(buffer.bytes + added_bytes, buffer.bytes, buffer.used)
    memcpy(buffer.bytes, PyBytes_AS_STRING(longer), len(longer))
    buffer.used += added_bytes
    return 0


@functools.lru_cache(256)
def prefix_with_entries(bytes prefix, *entries):
    return with_enum_header(prefix, f"{{{','.join(entries)}}}")


def with_enum_header(bytes prefix not None, str enum_values not None):
    """Return the headers of a payload, or empty bytes, with ``enum_values`` added. Raises EncodeError.

    Spaces after the JSON make the result longer than ``prefix`` by a multiple of 8 bytes, so that arrays stay aligned.
    """
    if len(enum_values) > ENUM_VALUES_CHARS_MAX:
        raise_encode_error("it has too many different enum members: send their values, or split the message")
    headers = decode(prefix[3:]) if prefix else {}
    headers[ENUM_HEADER] = enum_values
    while True:
        content = encode(headers)
        longer = b"\xc1" + len(content).to_bytes(2, "big") + content
        if len(longer) >= len(prefix) and (len(longer) - len(prefix)) % ALIGNMENT_BYTES_MAX == 0:
            return longer
        headers[ENUM_HEADER] += " "
