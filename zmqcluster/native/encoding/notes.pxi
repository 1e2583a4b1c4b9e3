"""Values with a note, ext 15: see notes.py. A plain dataclass or named tuple is handled here, others by their Shape."""


cdef inline size_t open_noted(Buffer* buffer, uint8_t rank, bint wide) except 0:
    global notes_count
    cdef size_t start = open_extension(buffer, wide)
    notes_count += 1
    put_byte(buffer, rank)
    return start


cdef int put_undecoded(Buffer* buffer, bytes content) except -1:
    global notes_count
    notes_count += 1
    return put_encoded(buffer, content)


cdef int put_zoned(Buffer* buffer, int code, bytes payload, list note) except -1:
    cdef size_t start = open_noted(buffer, DETAIL, False)
    put_payload(buffer, code, payload)
    put_list(buffer, note, 0)
    close_extension(buffer, 15, start, False)
    return 0


cdef int put_shaped(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    cdef uint8_t* guess = guess_of(depth, PyBytes_GET_SIZE(compiled.header) + 4)
    cdef bint wide = guess[0]
    cdef size_t start
    cdef list pairs
    if compiled.is_plain and not compiled.kept \
            and (compiled.plain_size < 0 or len(value.__dict__) == compiled.plain_size):
        start = open_noted(buffer, compiled.rank, wide)
        put_positional(buffer, value, compiled, None, depth)
        put_encoded(buffer, compiled.plain_note)
    elif compiled.model_notes is not None and not compiled.kept:
        rank, note = note_of_model(value, compiled)
        start = open_noted(buffer, rank, wide)
        put_positional(buffer, value, compiled, fields_of_model(value, compiled), depth)
        put_encoded(buffer, note)
    else:
        parts = compiled.shape.values(value)
        rank, pairs = compiled.shape.pairs(value, encode_part, depth + 1)
        start = open_noted(buffer, rank, wide)
        put_positional(buffer, value, compiled, parts, depth)
        put_count(buffer, len(compiled.field_names) + len(pairs), 0x90, 0xdc)
        put_encoded(buffer, compiled.names)
        for part in pairs:
            put_part(buffer, <PyObject*>part, depth + 1)
    guess[0] = close_extension(buffer, 15, start, wide)
    return 0


cdef tuple note_of_model(object value, CompiledType compiled):
    key = frozenset(value.__pydantic_fields_set__)
    found = shared_get(compiled.model_notes, key)
    if found is None:
        if len(compiled.model_notes) >= MODEL_NOTES_MAX:
            compiled.model_notes.clear()
        rank, pairs = compiled.shape.pairs(value, encode_part, 0)
        found = compiled.model_notes[key] = (rank, encode([*compiled.field_names, *pairs]))
    return found


cdef object fields_of_model(object value, CompiledType compiled):
    cdef dict fields = value.__dict__
    try:
        return [fields[name] for name in compiled.field_names]
    except KeyError:
        return compiled.shape.values(value)  # whose error names the field


def encode_part(value, int depth):
    """Return the bytes of a part of a value. An EncodeError has no path."""
    cdef Buffer buffer
    buffer.bytes = NULL
    buffer.used = buffer.room = 0
    try:
        put(&buffer, value, depth)
        return PyBytes_FromStringAndSize(buffer.bytes, buffer.used)
    finally:
        free(buffer.bytes)


cdef int get_extension_header(Cursor* cursor, Cursor* payload) except -1000:
    """Skip a value that must be an extension. Set ``payload`` to its content, and return its type."""
    cdef const char* start = cursor.at
    cdef uint8_t tag = <uint8_t>start[0] if start < cursor.end else 0
    cdef size_t size_bytes
    if not is_extension(tag):
        raise_decode_error(cursor, start, "not an extension")
    cursor.at += 1
    size_bytes = take_fixed(cursor, start, tag) if tag <= 0xc9 else <uint64_t>(1 << (tag - 0xd4))
    need(cursor, start, size_bytes + 1)
    payload.origin = cursor.origin
    payload.at = cursor.at + 1
    payload.end = cursor.at = payload.at + size_bytes
    return <int8_t>(payload.at - 1)[0]


cdef inline bint is_extension(uint8_t tag) noexcept:
    return 0xc7 <= tag <= 0xc9 or 0xd4 <= tag <= 0xd8


cdef object get_noted(Cursor* payload, const char* start, int depth):
    cdef Cursor inner
    cdef const char* inner_start
    cdef int code
    if get_unsigned(payload) > ESSENTIAL:
        raise_decode_error(payload, start, "malformed note")
    inner_start = payload.at
    code = get_extension_header(payload, &inner)
    if code == 11:
        value = get_named(&inner, payload, inner_start, depth)
    elif code == 10:
        value = get_message(&inner, inner_start, code, depth)
        if get_count(payload) != 0:
            raise_decode_error(payload, start, "malformed note")
    elif code == 7 or code == 13:
        value = get_scalar(&inner, inner_start, code)
        if get_count(payload) != 2:
            raise_decode_error(payload, start, "malformed note")
        key = get_text(payload)
        fold = get_unsigned(payload)
        if fold > 1:
            raise_decode_error(payload, start, "malformed note")
        value = with_zone(value, key, fold)
    else:
        raise_decode_error(payload, start, f"extension {code} has no notes")
    if inner.at != inner.end:
        raise_decode_error(payload, inner_start, f"{inner.end - inner.at} bytes too many in extension {code}")
    return value


cdef object get_named(Cursor* fields, Cursor* note, const char* start, int depth):
    """Read a message whose note has the names of its fields."""
    cdef size_t count, note_count, i
    cdef CompiledType compiled
    cdef dict found
    check_nesting(fields, start, depth)
    count = get_count(fields)
    compiled = get_type(fields, 11)
    if count == 0 or compiled.shape is None:
        raise_decode_error(fields, start, "malformed note")
    count -= 1
    if compiled.is_plain and count == <size_t>len(compiled.field_names) \
            and note.end - note.at == PyBytes_GET_SIZE(compiled.plain_note) \
            and begins_with(note, PyBytes_AS_STRING(compiled.plain_note), PyBytes_GET_SIZE(compiled.plain_note)):
        note.at = note.end
        values = get_fields(fields, compiled, count, depth + 1)
        try:
            return new_plain(compiled, values)
        except Exception as error:  # of a descriptor
            raise_decode_error(fields, start, compiled.message_type.build_problem(error))
    note_count = get_count(note)
    if note_count < count or (note_count - count) % 2:
        raise_decode_error(fields, start, "malformed note")
    found = {}
    for i in range(count + (note_count - count) // 2):
        name = get_text(note)
        found[name] = get_or_skip(fields if i < count else note, depth + 1)
    try:
        return compiled.shape.by_name(found)
    except DecodeError:
        raise
    except Exception as error:
        raise_decode_error(fields, start, compiled.message_type.build_problem(error))


cdef object get_or_skip(Cursor* cursor, int depth):
    """Read a field, which this release of its class may lack together with the class of its value."""
    cdef const char* start = cursor.at
    try:
        return decode_value(cursor, depth)
    except DecodeError as error:
        cursor.at = start
        skip_value(cursor, depth)
        return Undecoded(PyBytes_FromStringAndSize(start, cursor.at - start), error.with_traceback(None))


cdef object new_plain(CompiledType compiled, tuple values):
    cdef Py_ssize_t i
    if compiled.is_tuple:
        return tuple.__new__(compiled.cls, values)
    value = object.__new__(compiled.cls)
    for i in range(PyTuple_GET_SIZE(values)):
        PyObject_GenericSetAttr(value, compiled.field_names[i], values[i])
    return value
