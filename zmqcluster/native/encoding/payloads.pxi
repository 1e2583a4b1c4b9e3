"""Encodes the payload of a broadcast. A long one stays where it was written, if possible in shared memory."""

# A Buffer whose room is odd is the first field of a PayloadBuffer. ``grow`` gives all others a power of two.
cdef struct PayloadBuffer:
    Buffer buffer
    PyObject* allocate
    PyObject* slot  # a reference to the LongPayload that has the bytes; NULL while they are from ``malloc``


cdef inline bint is_payload_buffer(Buffer* buffer) noexcept:
    return buffer.room & 1


cpdef encode_payload(value, allocate, bytes prefix=None):
    """``encode_declaring`` that returns a LongPayload above LONG_ENVELOPE_BYTES. ``prefix`` precedes the value.

    ``allocate(size_bytes)`` returns an unused LongPayload of an even length that is at least this, or None.
    It must let no code of the program run, because the encoder holds borrowed references while its buffer grows.
    """
    global purpose, kept_buffer
    cdef int purpose_before = purpose
    cdef PayloadBuffer target = PayloadBuffer(kept_buffer, <PyObject*>allocate, NULL)
    cdef Buffer* buffer = &target.buffer
    if not FREE_THREADED:
        kept_buffer = Buffer(NULL, 0, 0)
    reserve(buffer, 1)
    buffer.room -= 1
    purpose = FOR_BUS
    cdef PyObject* outer_entries = begin_enum_entries()
    try:
        if prefix is not None:
            put_encoded(buffer, prefix)
        encode_value(buffer, value, 0)
        if enum_entries != NULL:
            insert_enum_header(buffer, prefix or b"")
        if buffer.used <= long_bytes:
            return PyBytes_FromStringAndSize(buffer.bytes, buffer.used)
        return take_payload(&target)
    finally:
        purpose = purpose_before
        end_enum_entries(outer_entries)
        if not FREE_THREADED and kept_buffer.room == 0 and buffer.room < KEPT_BYTES_MAX:
            kept_buffer = Buffer(buffer.bytes, 0, buffer.room + 1)
        else:
            release_memory(&target)


cdef object encode_item(object value, object allocate):
    """``encode_payload`` for the item of a stream, which declares classes as ``encode_result`` does."""
    global writes_result
    cdef bint before = writes_result
    writes_result = True
    try:
        return encode_payload(value, allocate, None)
    finally:
        writes_result = before


cdef LongPayload take_payload(PayloadBuffer* target):
    cdef LongPayload payload
    if target.slot == NULL:
        payload = adopt_memory(target.buffer.bytes, target.buffer.used)
        target.buffer.bytes = NULL
    else:
        payload = <LongPayload>target.slot
        payload.size_bytes = target.buffer.used
    return payload


cdef void release_memory(PayloadBuffer* target) noexcept:
    if target.slot == NULL:
        free(target.buffer.bytes)
    Py_XDECREF(target.slot)
    target.slot = NULL


cdef int grow_payload(PayloadBuffer* target, size_t total) except -1:
    cdef Buffer grown = Buffer(NULL, 0, 0)
    cdef LongPayload slot = None
    if total > long_bytes:
        slot = (<object>target.allocate)(total + 1)
    if slot is None:
        grow(&grown, total + 1)
    else:
        grown = Buffer(slot.at, 0, slot.size_bytes)
    memcpy(grown.bytes, target.buffer.bytes, target.buffer.used)
    release_memory(target)
    if slot is not None:
        Py_INCREF(slot)
        target.slot = <PyObject*>slot
    target.buffer.bytes = grown.bytes
    target.buffer.room = grown.room - 1
    return 0


# --- the values of the enum members in a payload of a Bus, which a receiver needs if it lacks the enum
#
#     0xc1 | u16 length | {"zc.enums": '{"shop:Status.PAID":"paid"}'} | the value, with ["shop:Status", "PAID"] in it
#
# A member is encoded as its tag and its name. Fingerprints hash those bytes, and release 0.9 accepts no further field
# there. So a member that equals an int, a float or a str has that value in a header: see native/bus/deliveries.pxi.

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
