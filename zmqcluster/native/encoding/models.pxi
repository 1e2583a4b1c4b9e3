"""Fast path for a pydantic model without extra or private attributes: it does what shapes/model_shape.py does.

The note of such a model depends only on which fields were set, so both directions cache the notes of a class.
"""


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
