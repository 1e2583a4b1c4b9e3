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
