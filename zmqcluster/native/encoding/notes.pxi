"""Values with a note, ext 15: see notes.py. A plain dataclass or named tuple is handled here, others by their Shape."""


cdef inline size_t open_noted(Buffer* buffer, uint8_t rank, bint wide) except 0:
    global notes_count, layouts_count
    cdef size_t start = open_extension(buffer, wide)
    notes_count += 1
    layouts_count += rank == LAYOUT
    put_byte(buffer, rank)
    return start


cdef int put_undecoded(Buffer* buffer, bytes content) except -1:
    global notes_count, layouts_count
    notes_count += 1
    layouts_count += 1
    return put_encoded(buffer, content)


cdef int put_zoned(Buffer* buffer, int code, bytes payload, list note) except -1:
    cdef size_t start = open_noted(buffer, DETAIL, False)
    put_payload(buffer, code, payload)
    put_list(buffer, note, 0)
    close_extension(buffer, 15, start, False)
    return 0


cdef int put_shaped(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    global without_layout
    cdef uint8_t* guess = guess_of(depth, PyBytes_GET_SIZE(compiled.header) + 4)
    cdef bint wide = guess[0]
    cdef bint omits_layout = without_layout == buffer
    cdef size_t start
    cdef uint8_t rank
    cdef bytes note = None
    cdef list pairs = None
    parts = None
    if compiled.is_plain and not compiled.kept \
            and (compiled.plain_size < 0 or attributes_count(value, compiled) == compiled.plain_size):
        rank = compiled.rank
        note = compiled.plain_note
    elif compiled.model_notes is not None and not compiled.kept:
        rank, note = note_of_model(value, compiled)
    else:
        parts = compiled.shape.values(value)
        rank, pairs = compiled.shape.pairs(value, encode_part, depth + 1)
        if purpose == FOR_BUS:
            pairs += compiled.shape.bus_pairs
    if omits_layout:
        if rank == LAYOUT:
            return put_positional(buffer, value, compiled, parts, depth)
        without_layout = NULL  # a value whose note stays keeps all the notes within it
    start = open_noted(buffer, rank, wide)
    put_positional(buffer, value, compiled, parts, depth)
    if note is not None:
        put_encoded(buffer, note)
    else:
        put_count(buffer, len(compiled.field_names) + len(pairs), 0x90, 0xdc)
        put_encoded(buffer, compiled.names)
        for part in pairs:
            put_part(buffer, <PyObject*>part, depth + 1)
    guess[0] = close_extension(buffer, 15, start, wide)
    if omits_layout:
        without_layout = buffer
    return 0


cdef inline Py_ssize_t attributes_count(object value, CompiledType compiled) except -1:
    if compiled.has_dict_fields:
        return len(PyObject_GenericGetDict(value, NULL))
    return len(value.__dict__)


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
    cdef const char* local_time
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
        local_time = inner.at
        value = get_scalar(&inner, inner_start, code)
        if get_count(payload) != 2:
            raise_decode_error(payload, start, "malformed note")
        key = get_text(payload)
        fold = get_unsigned(payload)
        if fold > 1:
            raise_decode_error(payload, start, "malformed note")
        value = in_zone(value, local_time, key, fold)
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
    cdef set fields_set
    cdef const char* note_start = note.at
    check_nesting(fields, start, depth)
    count = get_count(fields)
    compiled = get_type(fields, 11)
    if count == 0 or compiled.shape is None:
        raise_decode_error(fields, start, "malformed note")
    count -= 1
    if compiled.is_plain and count == <size_t>len(compiled.field_names) and is_plain_note(note, compiled):
        note.at = note.end
        values = get_fields(fields, compiled, count, depth + 1)
        try:
            return new_plain(compiled, values)
        except Exception as error:  # of a descriptor
            raise_decode_error(fields, start, compiled.message_type.build_problem(error))
    if compiled.fields_sets is not None and count == <size_t>len(compiled.field_names):
        fields_set = fields_set_of(note, compiled, depth + 1)
        if fields_set is not None:
            note.at = note.end
            return get_model(fields, start, compiled, fields_set, depth + 1)
    cdef bint is_array = compiled.new_array is not None
    if is_array and count == <size_t>len(compiled.field_names) and is_plain_note(note, compiled):
        array = get_array(fields[0], compiled, depth + 1)
        if array is not None:
            fields.at = fields.end
            note.at = note.end
            return array
    note_count = get_count(note)
    if note_count < count or (note_count - count) % 2:
        raise_decode_error(fields, start, "malformed note")
    found = {}
    for i in range(count + (note_count - count) // 2):
        name = get_text(note)
        if is_array and i < count and fields.at < fields.end and 0xc4 <= <uint8_t>fields.at[0] <= 0xc6:
            found[name] = get_items(fields)
        else:
            found[name] = get_or_skip(fields if i < count else note, depth + 1)
    if compiled.fields_sets is not None:
        remember_note(compiled, note_start[:note.end - note_start], found)
    return build_by_name(fields, start, compiled, found)


cdef inline bint is_plain_note(Cursor* note, CompiledType compiled) noexcept:
    cdef Py_ssize_t size_bytes = PyBytes_GET_SIZE(compiled.plain_note)
    return note.end - note.at == size_bytes and equal_bytes(note.at, PyBytes_AS_STRING(compiled.plain_note), size_bytes)


cdef object build_by_name(Cursor* fields, const char* start, CompiledType compiled, dict found):
    if compiled.cls is defaultdict and reads_store:
        declare_stored_factory(found.get("factory"))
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


cdef inline object new_object(object cls):
    """``object.__new__(cls)``, without the call through Python if the class has no other ``__new__``."""
    if (<PyTypeObject*>cls).tp_new == (<PyTypeObject*>object).tp_new:
        return (<PyTypeObject*>cls).tp_new(cls, <PyObject*>NO_ARGUMENTS, NULL)
    return object.__new__(cls)


cdef object new_plain(CompiledType compiled, tuple values):
    cdef Py_ssize_t i
    cdef tuple names = compiled.field_names
    cdef PyObject* name
    if compiled.is_tuple:
        return tuple.__new__(compiled.cls, values)
    value = new_object(compiled.cls)
    for i in range(PyTuple_GET_SIZE(values)):
        name = PyTuple_GET_ITEM(names, i)
        PyObject_GenericSetAttr(value, <object>name, <object>PyTuple_GET_ITEM(values, i))
    return value
