"""Decodes a record of single values whose class is known in advance, and checks their types on the way.

    ext 15 | rank | ext 11 | count, tag | field ... | names of the fields
                             └─ header ─┘             └─ plain_note ─────┘

The general decoder looks the tag up, collects the fields, and leaves their types to its caller. Once that has given the
expected class, a RecordReader only compares the header and the note with those that it has seen.
"""


@cython.final
cdef class RecordReader:
    cdef object read(self, bytes payload):
        """Return the record, or None if the payload is of another kind. It may raise for a malformed one."""
        cdef CompiledType compiled = <CompiledType>self.compiled
        cdef Cursor fields, note
        cdef Py_ssize_t index
        if not split_record(payload, &fields, &note) or not is_plain_note(&note, compiled):
            return None
        if not begins_with(&fields, PyBytes_AS_STRING(self.header), PyBytes_GET_SIZE(self.header)):
            return None
        fields.at += PyBytes_GET_SIZE(self.header)
        record = new_object(compiled.cls)
        for index in range(PyTuple_GET_SIZE(self.classes)):
            part = decode_value(&fields, 1)
            if not has_one_of(part, PyTuple_GET_ITEM(self.classes, index)):
                return None
            PyObject_GenericSetAttr(record, <object>PyTuple_GET_ITEM(compiled.field_names, index), part)
        return record if fields.at == fields.end else None


cdef RecordReader record_reader(bytes payload, object cls, dict classes):
    """Return a reader for payloads like this one, which ``decode`` has made an instance of ``cls``; or None.

    ``classes`` has by the name of each field the classes that it may have.
    """
    cdef Cursor fields, note
    cdef CompiledType compiled = <CompiledType>shared_get(compiled_types, cls)
    if compiled is None or not compiled.is_plain or compiled.is_tuple or hasattr(cls, "__del__"):
        return None
    if classes.keys() != set(compiled.field_names) or not split_record(payload, &fields, &note):
        return None
    cdef const char* header = fields.at
    if not is_plain_note(&note, compiled) or get_count(&fields) != 1 + <size_t>len(compiled.field_names):
        return None
    get_text(&fields)
    cdef RecordReader reader = RecordReader.__new__(RecordReader)
    reader.compiled = compiled
    reader.header = header[:fields.at - header]
    reader.classes = tuple([tuple(classes[name]) for name in compiled.field_names])
    return reader


cdef inline bint split_record(bytes payload, Cursor* fields, Cursor* note) except -1:
    """Return whether the payload is a message with a note, and if so set the cursors to both."""
    cdef Cursor whole
    whole.origin = whole.at = PyBytes_AS_STRING(payload)
    whole.end = whole.at + PyBytes_GET_SIZE(payload)
    if not is_extension(<uint8_t>whole.at[0]) or get_extension_header(&whole, note) != 15 or whole.at != whole.end:
        return False
    if note.end - note.at < 2 or <uint8_t>note.at[0] > ESSENTIAL or not is_extension(<uint8_t>note.at[1]):
        return False
    note.at += 1
    return get_extension_header(note, fields) == 11


cdef inline bint has_one_of(object value, PyObject* classes) noexcept:
    cdef Py_ssize_t index
    for index in range(PyTuple_GET_SIZE(<object>classes)):
        if <object>PyTuple_GET_ITEM(<object>classes, index) is type(value):
            return True
    return False
