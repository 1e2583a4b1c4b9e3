"""Checks a decoded value against an annotation. The converters of zmqcluster/values make the checks.

    list[Line] | None    UnionCheck ──> ItemsCheck ──> RecordCheck ──> TypeCheck(str), TypeCheck(int)

Rule: a check accepts only a value that its converter would return unchanged. It need not accept all of those, because
the converter gets each value that is not accepted, and it alone converts values and words errors.
"""

cdef enum:
    LEARNING_INTERVAL = 16  # payloads: if their kinds alternate, to learn each would cost more than it saves


cdef class TypeCheck:
    """Accepts the values whose class is in ``exact``; all values if that is None.

    A subclass also accepts the values of ``classes`` whose parts are accepted by ``parts``. That attribute is set
    afterwards, because an annotation may contain itself.
    """

    cdef tuple exact
    cdef tuple classes
    cdef public tuple parts
    cdef list known  # of the outermost check: one KnownRecord or None. Threads share it
    cdef uint32_t unknown_count

    def __init__(self, exact=(), classes=()):
        self.exact = None if exact is None else tuple(exact)
        self.classes = tuple(classes)
        self.parts = ()
        self.known = [None]

    cdef bint accepts_parts(self, object value, int depth) except -1:
        return False

    cdef tuple checks_of_fields(self, CompiledType compiled):
        """Return a check for each field of such a record, or None."""
        return None


cdef inline bint accepts(PyObject* check, PyObject* value, int depth) except -1:
    if (<TypeCheck>check).exact is None or has_one_of(value, <PyObject*>(<TypeCheck>check).exact):
        return True
    return accepts_by_parts(check, value, depth)


cdef bint accepts_by_parts(PyObject* check, PyObject* value, int depth) except -1:
    if depth >= depth_max or not has_one_of(value, <PyObject*>(<TypeCheck>check).classes):  # hooks may make a cycle
        return False
    return (<TypeCheck>check).accepts_parts(<object>value, depth + 1)


cdef inline bint has_one_of(PyObject* value, PyObject* classes) noexcept:
    cdef Py_ssize_t i
    for i in range(tuple_size(classes)):
        if tuple_item(classes, i) == <PyObject*>value.ob_type:
            return True
    return False


@cython.final
cdef class ItemsCheck(TypeCheck):
    """One part, for all items of a collection."""

    cdef bint accepts_parts(self, object value, int depth) except -1:
        check = self.parts[0]
        for item in value:
            if not accepts(<PyObject*>check, <PyObject*>item, depth):
                return False
        return True


@cython.final
cdef class PositionsCheck(TypeCheck):
    """A part for each item of a tuple."""

    cdef bint accepts_parts(self, object value, int depth) except -1:
        cdef Py_ssize_t i
        if len(<tuple?>value) != len(self.parts):
            return False
        for i in range(len(self.parts)):
            if not accepts(tuple_item(<PyObject*>self.parts, i), PyTuple_GET_ITEM(value, i), depth):
                return False
        return True


@cython.final
cdef class PairsCheck(TypeCheck):
    """Two parts, for the keys and for the values of a dict."""

    cdef bint accepts_parts(self, object value, int depth) except -1:
        key_check, item_check = self.parts
        if (<TypeCheck>key_check).exact is None and (<TypeCheck>item_check).exact is None:
            return True
        for key, item in (<dict?>value).items():
            if not accepts(<PyObject*>key_check, <PyObject*>key, depth):
                return False
            if not accepts(<PyObject*>item_check, <PyObject*>item, depth):
                return False
        return True


@cython.final
cdef class KeysCheck(TypeCheck):
    """A part for each of the ``names`` of a TypedDict. A dict with further keys is left to the converter."""

    cdef tuple names
    cdef frozenset required

    def __init__(self, names, required):
        super().__init__((), (dict,))
        self.names = tuple(names)
        self.required = frozenset(required)

    cdef bint accepts_parts(self, object value, int depth) except -1:
        cdef Py_ssize_t i, found_count = 0
        for i in range(len(self.parts)):
            item = (<dict>value).get(self.names[i], ...)
            if item is ...:
                if self.names[i] in self.required:
                    return False
            elif accepts(tuple_item(<PyObject*>self.parts, i), <PyObject*>item, depth):
                found_count += 1
            else:
                return False
        return found_count == len(<dict>value)


@cython.final
cdef class RecordCheck(TypeCheck):
    """A part for each of the fields ``names`` of ``cls``."""

    cdef tuple names

    def __init__(self, cls, names):
        super().__init__((), (cls,))
        self.names = tuple(names)

    cdef bint accepts_parts(self, object value, int depth) except -1:
        cdef Py_ssize_t i
        for i in range(len(self.parts)):
            part = taken(field_of(value, tuple_item(<PyObject*>self.names, i)))
            if part is ... or not accepts(tuple_item(<PyObject*>self.parts, i), <PyObject*>part, depth):
                return False
        return True

    cdef tuple checks_of_fields(self, CompiledType compiled):
        return self.parts if self.classes[0] is compiled.cls and self.names == compiled.field_names else None


@cython.final
cdef class ChoiceCheck(TypeCheck):
    """The choices of a Literal. Their classes count too, because 1 equals True."""

    cdef tuple choices

    def __init__(self, choices):
        self.choices = tuple(choices)
        super().__init__((), map(type, self.choices))

    cdef bint accepts_parts(self, object value, int depth) except -1:
        for choice in self.choices:
            if type(choice) is type(value) and choice == value:
                return True
        return False


@cython.final
cdef class UnionCheck(TypeCheck):
    """A part for each of the ``classes``."""

    cdef bint accepts_parts(self, object value, int depth) except -1:
        cdef Py_ssize_t i
        for i in range(len(self.parts)):
            if self.classes[i] is type(value):
                return accepts(tuple_item(<PyObject*>self.parts, i), <PyObject*>value, depth - 1)
        return False

    cdef tuple checks_of_fields(self, CompiledType compiled):
        if compiled.cls not in self.classes:
            return None
        return (<TypeCheck>self.parts[self.classes.index(compiled.cls)]).checks_of_fields(compiled)


cdef bint passes_check(object check, object value) except -1:
    return check is None or accepts(<PyObject*>check, <PyObject*>value, 0)


@cython.final
cdef class KnownRecord:
    """A kind of payload that was accepted. The next one needs no look-up of its tag, and is checked while it is read.

        ext 15 | rank | ext 11 | count, tag | field ... | names of the fields
                                 └─ header ─┘             └─ plain_note ─────┘
    """

    cdef CompiledType compiled
    cdef bytes header
    cdef tuple checks


cdef object decode_checked(object payload, object check, bint* is_accepted):
    """``decode`` that also tells whether ``check`` accepts the value."""
    cdef Cursor cursor, fields, note
    cdef bint is_record = False
    if type(payload) is bytes:
        cursor.origin = cursor.at = PyBytes_AS_STRING(payload)
        cursor.end = cursor.at + PyBytes_GET_SIZE(payload)
        is_record = check is not None and split_record(cursor, &fields, &note)
        if is_record:
            known = shared_item((<TypeCheck>check).known, 0)
            if known is not None and skip_header(&fields, &note, <KnownRecord>known):
                return get_known(&fields, <KnownRecord>known, is_accepted)
        value = taken(get_part(&cursor, 0))
        check_end(&cursor)
    else:
        value = decode(payload)
    is_accepted[0] = check is None or accepts(<PyObject*>check, <PyObject*>value, 0)
    if is_record and is_accepted[0]:
        learn_record(<TypeCheck>check, &fields, &note, type(value))
    return value


cdef inline object get_known(Cursor* fields, KnownRecord known, bint* is_accepted):
    cdef PyObject* checks = <PyObject*>known.checks
    record = get_record(fields, known.compiled, 1, &checks)
    check_end(fields)
    is_accepted[0] = checks != NULL
    return record


cdef inline bint split_record(Cursor whole, Cursor* fields, Cursor* note) except -1:
    """Return whether these bytes are a message with a note, and if so set the cursors to both."""
    if not enter_extension(&whole, 15, note) or whole.at != whole.end:
        return False
    if note.at == note.end or <uint8_t>note.at[0] > ESSENTIAL:
        return False
    note.at += 1
    return enter_extension(note, 11, fields)


cdef inline bint enter_extension(Cursor* cursor, int code, Cursor* content) except -1:
    if cursor.at == cursor.end or not is_extension(<uint8_t>cursor.at[0]):
        return False
    return get_extension_header(cursor, content) == code


cdef inline bint skip_header(Cursor* fields, Cursor* note, KnownRecord known) noexcept:
    cdef PyObject* header = <PyObject*>known.header
    if not begins_with(fields, bytes_at(header), bytes_size(header)) or not is_plain_note(note, known.compiled):
        return False
    fields.at += bytes_size(header)
    return True


cdef int learn_record(TypeCheck check, Cursor* fields, Cursor* note, object cls) except -1:
    """``fields`` and ``note`` have been decoded as an instance of ``cls``."""
    cdef const char* header = fields.at
    check.unknown_count += 1
    if check.unknown_count % LEARNING_INTERVAL != 0:
        return 0
    cdef CompiledType compiled = <CompiledType>shared_get(compiled_types, cls)
    if compiled is None or not compiled.has_places or not is_plain_note(note, compiled):
        return 0
    cdef KnownRecord known = KnownRecord.__new__(KnownRecord)
    known.compiled = compiled
    known.checks = check.checks_of_fields(compiled)
    if known.checks is not None and get_count(fields) == 1 + <size_t>len(compiled.places):
        get_text(fields)
        known.header = header[:fields.at - header]
        check.known[0] = known
    return 0
