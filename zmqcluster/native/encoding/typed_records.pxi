"""Decodes a record of single values whose class is known in advance, and checks their types on the way.

    ext 15 | rank | ext 11 | count, tag | field ... | names of the fields
                             └─ header ─┘             └─ plain_note ─────┘

The general decoder looks the tag up, collects the fields, and leaves their types to its caller. Once that has given the
expected class, a RecordReader only compares the header and the note with those that it has seen. A short text that
repeats in a field, such as a name or a unit, is not made again.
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
            if fields.at < fields.end and 0xa0 <= <uint8_t>fields.at[0] < 0xc0:
                part = get_repeated_str(&fields, self.texts, index)
            else:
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
    reader.texts = [None] * len(reader.classes)
    return reader


cdef inline object get_repeated_str(Cursor* cursor, list texts, Py_ssize_t index):
    """Read a fixstr. It is ``texts[index]`` if that is equal, and else replaces it."""
    cdef size_t size_bytes = <uint8_t>cursor.at[0] & 31
    cdef Py_ssize_t last_bytes
    cdef const char* last_text
    cursor.at += 1
    text = shared_item(texts, index)
    if text is not None:
        last_text = utf8(<str>text, &last_bytes)
        if last_text != NULL and <size_t>last_bytes == size_bytes and begins_with(cursor, last_text, size_bytes):
            cursor.at += size_bytes
            return text
    text = get_str(cursor, cursor.at - 1, size_bytes)
    texts[index] = text
    return text


cdef inline bint split_record(bytes payload, Cursor* fields, Cursor* note) except -1:
    """Return whether the payload is a message with a note, and if so set the cursors to both."""
    cdef Cursor whole
    whole.origin = whole.at = PyBytes_AS_STRING(payload)
    whole.end = whole.at + PyBytes_GET_SIZE(payload)
    if not enter_extension(&whole, 15, note) or whole.at != whole.end:
        return False
    if note.at == note.end or <uint8_t>note.at[0] > ESSENTIAL:
        return False
    note.at += 1
    return enter_extension(note, 11, fields)


cdef inline bint enter_extension(Cursor* cursor, int code, Cursor* content) except -1:
    """``get_extension_header`` that returns whether there is an extension of this type. Most have the short form."""
    cdef Py_ssize_t left_bytes = cursor.end - cursor.at
    if left_bytes >= 3 and <uint8_t>cursor.at[0] == 0xc7 and <uint8_t>cursor.at[1] <= left_bytes - 3:
        content.origin = cursor.origin
        content.at = cursor.at + 3
        content.end = cursor.at = content.at + <uint8_t>cursor.at[1]
        return (content.at - 1)[0] == code
    return left_bytes > 0 and is_extension(<uint8_t>cursor.at[0]) and get_extension_header(cursor, content) == code


cdef inline bint has_one_of(object value, PyObject* classes) noexcept:
    cdef Py_ssize_t index
    for index in range(PyTuple_GET_SIZE(<object>classes)):
        if <object>PyTuple_GET_ITEM(<object>classes, index) is type(value):
            return True
    return False
