"""Read-only arrays that are views of the payload from which they are decoded, for ``copy=False``.

    array ──> ViewSource ──> the payload, and a SlotPin if that is in shared memory

``viewable(payload)`` is a memoryview. ``decode`` makes such arrays of it and of each of its slices, so a value may be
decoded in parts. An array is a read-only copy if it is short or misaligned, or if its slot gets no pin.
"""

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
