"""Fast path for an array of numpy whose dtype has no fields: it does what shapes/numpy_shapes.py does.

It uses only the buffer protocol, so the build needs no numpy. Other arrays, and malformed ones, are left to the shape.
"""

cdef enum:
    ARRAY_SLOTS = 61  # a prime, because addresses and sizes are multiples of 16
    DTYPE_TEXT_LENGTH_MAX = 31
    ARRAY_DIMENSIONS_MAX = 32  # as in numpy 1

# Successive arrays are alike. Each slot holds the last entry that hashed to it, and entries never change.
cdef list dtype_texts = [None] * ARRAY_SLOTS  # (dtype, text) by identity: equal dtypes may differ in their metadata
cdef list array_headers = [None] * ARRAY_SLOTS  # by the size of the fields


@cython.final
cdef class ArrayHeader:
    """The bytes between the tag and the items of a well-formed array, and what they say."""

    cdef bytes content
    cdef object dtype
    cdef tuple lengths
    cdef size_t items_bytes


cdef str text_of_dtype(object dtype):
    """Return the description of ``dtype``; None if it has fields, whose names can change. Raises EncodeError."""
    cdef size_t slot = <size_t><PyObject*>dtype % ARRAY_SLOTS
    cdef tuple found = shared_item(dtype_texts, slot)
    if found is None or found[0] is not dtype:
        if dtype.names is not None:
            return None
        found = (dtype, describe_dtype(dtype))
        dtype_texts[slot] = found
    return found[1]


cdef int put_array(Buffer* buffer, object array, CompiledType compiled, int depth) except -1:
    cdef Py_buffer view
    if refusing_calls:
        check_newer_type(array)
    if FREE_THREADED:  # numpy records an export in the array, which other threads may be encoding too
        array = array.view()
    dtype_text = text_of_dtype(array.dtype)
    if dtype_text is None or compiled.kept:
        return put_shaped(buffer, array, compiled, depth)
    PyObject_GetBuffer(array, &view, PyBUF_STRIDES)
    try:
        if <size_t>view.len > message_bytes_max:  # before it is copied: a view may be far larger than its memory
            raise FrameTooLarge(view.len, message_bytes_max)
        check_depth(depth + 1)  # of the list of lengths
        if PyBuffer_IsContiguous(&view, c"C"):
            return put_contiguous(buffer, &view, dtype_text, compiled)
        return put_array(buffer, array.copy(), compiled, depth)
    finally:
        PyBuffer_Release(&view)


cdef int put_contiguous(Buffer* buffer, Py_buffer* view, str dtype_text, CompiledType compiled) except -1:
    cdef bint wide = view.len > 0xff
    cdef size_t noted = open_noted(buffer, compiled.rank, wide)
    cdef size_t start = open_extension(buffer, wide)
    cdef char* at
    cdef int i
    put_encoded(buffer, compiled.header)
    put_str(buffer, dtype_text)
    put_count(buffer, view.ndim, 0x90, 0xdc)
    for i in range(view.ndim):
        put_unsigned(buffer, view.shape[i])
    if view.len >= VIEW_BYTES_MIN and is_payload_buffer(buffer):
        align_items(buffer, view, start, start + len(compiled.header))
    at = put_length(reserve(buffer, view.len + 5), view.len, 0, -1, 0xc4, 0xc5)
    memcpy(at, view.buf, view.len)
    buffer.used = at + view.len - buffer.bytes
    close_extension(buffer, 11, start, wide)
    put_encoded(buffer, compiled.plain_note)
    close_extension(buffer, 15, noted, wide)
    return 0


cdef int align_items(Buffer* buffer, Py_buffer* view, size_t fields_offset, size_t dtype_offset) except -1:
    """Widen the headers that were just written, so that a subscriber can use the items where they are.

    msgpack has no padding, but each length has longer forms. Three of them add any number of bytes from 0 to 7.
    """
    cdef size_t items_offset = buffer.used + (5 if view.len > 0xffff else 3)
    cdef size_t alignment = 8
    while view.itemsize % alignment:
        alignment //= 2
    cdef size_t padding = (alignment - items_offset % alignment) % alignment
    cdef size_t text_bytes = <uint8_t>buffer.bytes[dtype_offset] - 0xa0
    if text_bytes > 31 or view.ndim > 15:  # its header is wide already
        return 0
    if padding & 2:
        widen_header(buffer, dtype_offset + 1 + text_bytes, 0xdc, view.ndim)
    if padding & 1:
        widen_header(buffer, dtype_offset, 0xd9, text_bytes)
    if padding & 4:
        widen_header(buffer, fields_offset, 0xdd, buffer.bytes[fields_offset] & 15)
    return 0


cdef int widen_header(Buffer* buffer, size_t offset, uint8_t tag, uint8_t length) except -1:
    """Replace the header of one byte at ``offset`` by ``tag`` and its length."""
    cdef size_t added_bytes = FIXED_BYTES[tag - 0xc0]
    reserve(buffer, added_bytes)
    cdef char* at = buffer.bytes + offset
    memmove(at + added_bytes, at, buffer.used - offset)
    memset(at, 0, added_bytes)
    at[0] = <char>tag
    at[added_bytes] = <char>length
    buffer.used += added_bytes
    return 0


cdef object get_array(Cursor fields, CompiledType compiled, int depth):
    """Return the array whose three fields are all of ``fields``, or None if the shape must read them."""
    cdef size_t slot = <size_t>(fields.end - fields.at) % ARRAY_SLOTS
    cdef ArrayHeader header = <ArrayHeader>shared_item(array_headers, slot)
    if depth >= depth_max:
        return None
    if header is None or not has_header(&fields, header):
        header = get_array_header(fields)
        if header is None:
            return None
        array_headers[slot] = header
    cdef ViewSource source = source_of(&fields)
    if source is not None:
        return read_only_array(source, compiled, header, fields.end - header.items_bytes)
    return copied_array(compiled, header, fields.end - header.items_bytes)


cdef inline object copied_array(CompiledType compiled, ArrayHeader header, const char* items):
    cdef Py_buffer view
    array = compiled.new_array(header.lengths, header.dtype)
    PyObject_GetBuffer(array, &view, PyBUF_WRITABLE)
    memcpy(view.buf, items, header.items_bytes)
    PyBuffer_Release(&view)
    return array


cdef inline bint has_header(Cursor* fields, ArrayHeader header) noexcept:
    cdef size_t header_bytes = PyBytes_GET_SIZE(header.content)
    if <size_t>(fields.end - fields.at) != header_bytes + header.items_bytes:
        return False
    return equal_bytes(fields.at, PyBytes_AS_STRING(header.content), header_bytes)


cdef ArrayHeader get_array_header(Cursor fields):
    cdef const char* header_start = fields.at
    cdef const char* start
    cdef size_t size_bytes
    try:
        dtype_text = get_text(&fields)
        lengths = get_lengths(&fields)
        start = fields.at
        if lengths is None or start == fields.end or not 0xc4 <= <uint8_t>start[0] <= 0xc6:
            return None
        fields.at += 1
        size_bytes = take_fixed(&fields, start, <uint8_t>start[0])
    except DecodeError:  # the shape's error names the field
        return None
    if size_bytes != <size_t>(fields.end - fields.at) or len(dtype_text) > DTYPE_TEXT_LENGTH_MAX:
        return None
    dtype = plain_dtype(dtype_text)
    if dtype is None or not fills(lengths, dtype.itemsize, size_bytes):
        return None
    cdef ArrayHeader header = ArrayHeader.__new__(ArrayHeader)
    header.content = header_start[:fields.at - header_start]
    header.dtype = dtype
    header.lengths = lengths
    header.items_bytes = size_bytes
    return header


cdef tuple get_lengths(Cursor* cursor):
    """Read a list of unsigned numbers. Return None if they are too many."""
    cdef size_t count = get_count(cursor), i
    if count > ARRAY_DIMENSIONS_MAX:
        return None
    cdef tuple lengths = PyTuple_New(count)
    for i in range(count):
        length = <object>get_unsigned(cursor)
        Py_INCREF(length)
        PyTuple_SET_ITEM(lengths, i, length)
    return lengths


cdef bint fills(tuple lengths, uint64_t item_bytes, uint64_t size_bytes) except -1:
    """Whether an array with these lengths is not empty, and has exactly ``size_bytes``, a number of 32 bits."""
    cdef uint64_t total = item_bytes
    cdef uint64_t length
    for length in lengths:
        if length > size_bytes or total > size_bytes:  # so the product cannot overflow
            return False
        total *= length
    return 0 < total == size_bytes


# --- read-only arrays that are views of the payload from which they are decoded, for ``copy=False``
#
#     array ──> ViewSource ──> the payload, and a SlotPin if that is in shared memory
#
# ``viewable(payload)`` is a memoryview. ``decode`` makes such arrays of it and of each of its slices, so a value may be
# decoded in parts. An array is a read-only copy if it is short or misaligned, or if its slot gets no pin.

cdef enum:
    VIEW_BYTES_MIN = 16 * 1024  # a shorter array is quickly copied, and should not keep a long payload in memory

# The memoryview that is being decoded. The program's code may run meanwhile, and switch to another greenlet.
cdef object decoded_view = contextvars.ContextVar("decoded_view")


@cython.final
@cython.no_gc
cdef class ViewSource:
    """The ``base`` of the views of one message. Unlike a LongPayload, it stays readable in a forked child."""

    cdef object payload
    cdef const char* at
    cdef size_t size_bytes
    cdef bint is_shared
    cdef object pin  # from the first view of shared memory

    def __getbuffer__(self, Py_buffer* view, int flags):
        PyBuffer_FillInfo(view, self, <void*>self.at, self.size_bytes, True, flags)


def viewable(payload):
    """Return the bytes of a payload in a form whose arrays are decoded as read-only, and if possible as views."""
    cdef ViewSource source = ViewSource.__new__(ViewSource)
    source.payload = payload
    source.size_bytes = len(payload)
    if type(payload) is LongPayload:
        (<LongPayload>payload).check_process()
        source.at = (<LongPayload>payload).at
        source.is_shared = (<LongPayload>payload).segment is not None
        # Keep only the owner of private memory. A payload that is also sent may have a copy in a slot.
        while not source.is_shared and (<LongPayload>source.payload).owner is not None:
            source.payload = (<LongPayload>source.payload).owner
    else:
        source.at = PyBytes_AsString(payload)
    return PyMemoryView_FromObject(source)


cdef inline bint is_viewable(object content) except -1:
    return PyMemoryView_Check(content) and type(content.obj) is ViewSource and content.c_contiguous


cdef Cursor cursor_of_view(object content) noexcept:
    cdef Py_buffer* view = PyMemoryView_GET_BUFFER(content)
    cdef const char* start = <const char*>view.buf
    return Cursor(at=start, end=start + view.len, origin=start)


cdef object decode_viewable(object content):
    cdef Cursor cursor = cursor_of_view(content)
    token = decoded_view.set(content)
    try:
        return decode_to_end(&cursor)
    finally:
        decoded_view.reset(token)


cdef inline ViewSource source_of(Cursor* cursor):
    """Return None unless the cursor reads a viewable. A hook of one of its classes may decode something else."""
    content = get_value(decoded_view)
    if content is None or PyMemoryView_GET_BUFFER(content).buf != <void*>cursor.origin:
        return None
    return content.obj


cdef bint allows_view(ViewSource source, size_t size_bytes) except -1:
    if size_bytes < VIEW_BYTES_MIN:
        return False
    if source.is_shared and source.pin is None:
        source.pin = pin_slot(source.payload)
        return source.pin is not None
    return True


cdef object read_only_array(ViewSource source, CompiledType compiled, ArrayHeader header, const char* items):
    cdef size_t alignment = header.dtype.alignment
    if <size_t>items % alignment == 0 and allows_view(source, header.items_bytes):
        return compiled.cls(header.lengths, header.dtype, source, items - source.at)
    array = copied_array(compiled, header, items)
    array.setflags(False)
    return array


cdef object get_items(Cursor* cursor):
    """Read the bytes of an array for its shape: a bytearray, or a memoryview if the array is to be read-only."""
    cdef const char* start = cursor.at
    cursor.at += 1
    cdef size_t size_bytes = take_fixed(cursor, start, <uint8_t>start[0])
    need(cursor, start, size_bytes)
    cdef const char* items = cursor.at
    cursor.at += size_bytes
    cdef ViewSource source = source_of(cursor)
    if source is None:
        return PyByteArray_FromStringAndSize(<char*>items, size_bytes)
    if allows_view(source, size_bytes):
        return PyMemoryView_FromObject(source)[items - source.at:cursor.at - source.at]
    return PyMemoryView_FromObject(PyBytes_FromStringAndSize(items, size_bytes))
