"""Values with a note, ext 15: see notes.py. Plain records and models are handled here, others by their Shape."""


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


cdef inline int put_shaped(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    if compiled.is_plain and dict_size(<PyObject*>compiled.kept) == 0 and has_only_fields(value, compiled):
        return put_noted(buffer, value, compiled, None, compiled.rank, <PyObject*>compiled.plain_note, depth)
    return put_by_shape(buffer, value, compiled, depth)


cdef int put_by_shape(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    if compiled.model_notes is not None and not compiled.kept:
        rank, note = note_of_model(value, compiled)
        return put_noted(buffer, value, compiled, None, rank, <PyObject*>note, depth)
    parts = compiled.shape.values(value)
    rank, pairs = compiled.shape.pairs(value, encode_part, depth + 1)
    if purpose == FOR_BUS:
        pairs += compiled.shape.bus_pairs
    return put_noted(buffer, value, compiled, parts, rank, <PyObject*>pairs, depth)


cdef inline int put_noted(
    Buffer* buffer, object value, CompiledType compiled, object parts, uint8_t rank, PyObject* note, int depth,
) except -1:
    """``put_positional`` with a note, which is its bytes, or the list of what follows the names."""
    global without_layout
    cdef uint8_t* guess = guess_of(depth, bytes_size(<PyObject*>compiled.header) + 4)
    cdef bint wide = guess[0]
    cdef bint omits_layout = without_layout == buffer
    if omits_layout:
        if rank == LAYOUT:
            return put_positional(buffer, value, compiled, parts, depth)
        without_layout = NULL  # a value whose note stays keeps all the notes within it
    cdef size_t start = open_noted(buffer, rank, wide)
    put_positional(buffer, value, compiled, parts, depth)
    if type(<object>note) is bytes:
        put_content(buffer, bytes_at(note), bytes_size(note))
    else:
        put_names_and_pairs(buffer, compiled, <list>note, depth)
    guess[0] = close_extension(buffer, 15, start, wide)
    if omits_layout:
        without_layout = buffer
    return 0


cdef int put_names_and_pairs(Buffer* buffer, CompiledType compiled, list pairs, int depth) except -1:
    put_count(buffer, len(compiled.field_names) + len(pairs), 0x90, 0xdc)
    put_encoded(buffer, compiled.names)
    return put_each(buffer, pairs, depth + 1)


cdef struct Referents:
    Py_ssize_t count
    bint has_dict


cdef int count_referent(PyObject* referent, void* referents) except -1:
    (<Referents*>referents).count += 1
    (<Referents*>referents).has_dict |= PyDict_Check(<object>referent)
    return 0


cdef inline bint has_only_fields(object value, CompiledType compiled) except -1:
    """Whether a value of a plain class has no further attributes.

    Python makes the ``__dict__`` of an object only when that is read, and the object is then larger and slower. So the
    attributes are counted as by ``gc.get_referents``, which finds the class, and either them or an existing dict.
    """
    cdef Referents referents = Referents(0, False)
    if compiled.plain_size < 0:
        return True
    if compiled.has_places and not FREE_THREADED:
        Py_TYPE(value).tp_traverse(<PyObject*>value, count_referent, &referents)
        if referents.count == 1 + tuple_size(<PyObject*>compiled.places):
            if compiled.plain_size > 1 or not referents.has_dict:  # else ``__dict__`` may pass for the only field
                return True
    return len(value.__dict__) == compiled.plain_size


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


cdef inline int get_extension_header(Cursor* cursor, Cursor* payload) except -1000:
    """Skip a value that must be an extension. Set ``payload`` to its content, and return its type."""
    cdef const char* at = cursor.at
    cdef size_t size_bytes
    if cursor.end - at >= 3 and <uint8_t>at[0] == 0xc7 and <uint8_t>at[1] <= cursor.end - at - 3:  # as most are
        size_bytes = <uint8_t>at[1]
        at += 3
    else:
        size_bytes = take_extension_size(cursor)
        at = cursor.at + 1
    payload.origin = cursor.origin
    payload.at = at
    payload.end = cursor.at = at + size_bytes
    return <int8_t>(at - 1)[0]


cdef Py_ssize_t take_extension_size(Cursor* cursor) except -1:
    cdef const char* start = cursor.at
    cdef uint8_t tag = <uint8_t>start[0] if start < cursor.end else 0
    if not is_extension(tag):
        raise_decode_error(cursor, start, "not an extension")
    cursor.at += 1
    cdef size_t size_bytes = take_fixed(cursor, start, tag) if tag <= 0xc9 else <uint64_t>(1 << (tag - 0xd4))
    need(cursor, start, size_bytes + 1)
    return size_bytes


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


cdef inline object get_named(Cursor* fields, Cursor* note, const char* start, int depth):
    """Read a message whose note has the names of its fields."""
    cdef PyObject* checks = NULL
    check_nesting(fields, start, depth)
    cdef size_t count = get_count(fields)
    cdef CompiledType compiled = get_type(fields, 11)
    if count == 0 or compiled.shape is None:
        raise_decode_error(fields, start, "malformed note")
    count -= 1
    if compiled.has_places and count == <size_t>len(compiled.places) and is_plain_note(note, compiled):
        note.at = note.end
        return get_record(fields, compiled, depth + 1, &checks)
    return get_by_shape(fields, note, start, compiled, count, depth)


cdef inline object get_record(Cursor* fields, CompiledType compiled, int depth, PyObject** checks):
    """Read each field into its place. ``checks[0]`` is NULL, or a tuple with a TypeCheck for each field.

    It is set to NULL if one of those does not accept its field.
    """
    cdef PyObject* places = <PyObject*>compiled.places
    cdef Py_ssize_t i
    record = new_object(<PyTypeObject*>compiled.cls)
    for i in range(tuple_size(places)):
        part = taken(get_field(fields, compiled, i, depth))  # the class may have got a property, which drops it
        set_field(record, tuple_item(places, i), <PyObject*>part)
        if checks[0] != NULL and not accepts(tuple_item(checks[0], i), <PyObject*>part, depth):
            checks[0] = NULL
    return record


cdef object get_by_shape(
    Cursor* fields, Cursor* note, const char* start, CompiledType compiled, size_t count, int depth,
):
    cdef size_t note_count, i
    cdef dict found
    cdef set fields_set
    cdef const char* note_start = note.at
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
    cdef PyObject* plain = <PyObject*>compiled.plain_note
    return note.at + bytes_size(plain) == note.end and equal_bytes(note.at, bytes_at(plain), bytes_size(plain))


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


cdef inline object new_object(PyTypeObject* cls):
    """``object.__new__(cls)``, without the call through Python if the class has no other ``__new__``."""
    if cls.tp_new == (<PyTypeObject*>object).tp_new:
        return cls.tp_new(<type><PyObject*>cls, <PyObject*>NO_ARGUMENTS, NULL)
    return object.__new__(<object>cls)


cdef object new_plain(CompiledType compiled, tuple values):
    cdef Py_ssize_t i
    cdef tuple names = compiled.field_names
    cdef PyObject* name
    if compiled.is_tuple:
        return tuple.__new__(compiled.cls, values)
    value = new_object(<PyTypeObject*>compiled.cls)
    for i in range(PyTuple_GET_SIZE(values)):
        name = PyTuple_GET_ITEM(names, i)
        PyObject_GenericSetAttr(value, <object>name, <object>PyTuple_GET_ITEM(values, i))
    return value


# --- fast path for a pydantic model without extra or private attributes: it does what shapes/model_shape.py does
#
# The note of such a model depends only on which fields were set, so both directions cache the notes of a class.


cdef tuple note_of_model(object value, CompiledType compiled):
    """Return the rank and the bytes of the note."""
    cdef uint64_t unset = 0  # a bit for each field
    cdef Py_ssize_t i
    fields_set = PyObject_GenericGetAttr(value, FIELDS_SET)
    if type(fields_set) is set and len(compiled.field_names) <= 64:
        for i in range(len(compiled.field_names)):
            if compiled.field_names[i] not in <set>fields_set:
                unset |= <uint64_t>1 << i
        key = <object>unset
    else:
        key = frozenset(fields_set)
    found = shared_get(compiled.model_notes, key)
    if found is None:
        if len(compiled.model_notes) >= MODEL_NOTES_MAX:
            compiled.model_notes.clear()
        rank, pairs = compiled.shape.pairs(value, encode_part, 0)
        found = compiled.model_notes[key] = (rank, encode([*compiled.field_names, *pairs]))
    return found


cdef int put_model_fields(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    cdef dict fields = PyObject_GenericGetAttr(value, "__dict__")
    for name in compiled.field_names:
        part = shared_get(fields, name)
        if part is None and name not in fields:
            return raise_encode_error(f"its field {name!r} is not set")
        put_part(buffer, <PyObject*>part, depth + 1)
    return 0


cdef set fields_set_of(Cursor* note, CompiledType compiled, int depth):
    """Return the fields that were set, if the note is known to say nothing else; otherwise None."""
    if is_plain_note(note, compiled):
        return compiled.all_fields
    if depth >= depth_max:  # the list in the note is nested too deeply
        return None
    return shared_get(compiled.fields_sets, note.at[:note.end - note.at])


cdef int remember_note(CompiledType compiled, bytes note, dict found) except -1:
    """Cache a note whose parts are ``found``, if it is what the encoder writes for a model with unset fields."""
    unset = found.get(UNSET)
    if type(unset) is not list or not all([type(name) is str for name in unset]):
        return 0
    if note == encode([*compiled.field_names, UNSET, sorted(compiled.all_fields.intersection(unset))]):
        if len(compiled.fields_sets) >= MODEL_NOTES_MAX:
            compiled.fields_sets.clear()
        compiled.fields_sets[note] = compiled.all_fields.difference(unset)
    return 0


cdef object get_model(Cursor* cursor, const char* start, CompiledType compiled, set fields_set, int depth):
    cdef dict fields = PyDict_Copy(compiled.empty_fields)
    cdef bint is_decoded = True
    for name in compiled.field_names:
        part = get_or_skip(cursor, depth)
        is_decoded &= type(part) is not Undecoded
        PyDict_SetItem(fields, name, part)
    if not is_decoded:
        return build_by_name(cursor, start, compiled, fields)  # whose error names the field
    try:
        return new_model(compiled, fields, fields_set)
    except Exception as error:  # such as of an abstract class
        raise_decode_error(cursor, start, compiled.message_type.build_problem(error))


cdef object new_model(CompiledType compiled, dict fields, set fields_set):
    value = new_object(<PyTypeObject*>compiled.cls)
    PyObject_GenericSetAttr(value, "__dict__", fields)
    PyObject_GenericSetAttr(value, FIELDS_SET, set(fields_set))
    PyObject_GenericSetAttr(value, EXTRA, None)
    PyObject_GenericSetAttr(value, PRIVATE, None)
    return value
