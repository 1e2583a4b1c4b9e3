"""Encoder: ``put`` appends any value to a buffer, ``put_x`` a value of one type."""

# Whether the last extension of a depth and count was wide: its length had 32 bits. A wrong guess costs a memmove.
cdef uint8_t wide_guesses[WIDE_GUESSES]
# The buffer of the last encode(), for the next one. An encode() within an encode() finds it empty.
# Without the GIL it stays empty.
cdef Buffer kept_buffer

cdef enum Purpose:  # decides about a class that the program does not declare
    FOR_MESSAGE  # it is written if a Bus has met it
    FOR_BUS      # it is written, or else its base is: see base_values.py
    FOR_STORE    # it is written if the next OS process can find it by its name

cdef extern from *:
    """
    static ZC_THREAD_LOCAL uint64_t zc_notes_count, zc_layouts_count, zc_missing_count;
    static ZC_THREAD_LOCAL void *zc_without_layout;
    static __thread int zc_purpose, zc_writes_result;
    """
    bint writes_result "zc_writes_result"  # this thread is within encode_result() or encode_item()
    int purpose "zc_purpose"  # of what this thread encodes: a Purpose
    # Grows with whatever may write a note; bytes without one need not be searched.
    uint64_t notes_count "zc_notes_count"
    uint64_t layouts_count "zc_layouts_count"  # the same for notes of the rank LAYOUT
    uint64_t missing_count "zc_missing_count"  # grows with each NaT or NA of pandas, which is written as None
    # The buffer in which such notes need not be written, because encode() would remove them. Only the code that writes
    # a buffer enters it here. Another encode() may clear this at any time; the notes are then written and removed.
    void* without_layout "zc_without_layout"


def encode(value):
    """Return the bytes of ``value`` without the notes of the rank LAYOUT, so fields count by their positions."""
    return encoded(value, False)


def encode_with_names(value):
    """Serialise a value to bytes in the format of messages between nodes. ``decode`` turns the bytes back into an equal
    value.

    The bytes include the names of fields, so they can still be decoded after a class has reordered or gained fields.

    Args:
        value: Any value that can be sent to another node.
    Raises:
        EncodeError: A part of the value cannot be encoded. The error names the path to that part.
        FrameTooLarge: The result exceeds the size limit of a message.
    """
    # This is ``zc.encode``, which the ``encode`` function of a class may call. Fingerprints must stay without names.
    return encoded(value, not (refusing_calls and is_fingerprinting()))


def encode_noted(value):
    """Return the bytes of ``value`` with all notes, as a connection sends them, and whether there may be any."""
    cdef uint64_t before = notes_count
    return encoded(value, True), notes_count != before


cpdef encode_declaring(value):
    """Return ``value`` as the payload of a Bus, and declare each class in it that is not declared yet.

    The payload has all notes, and begins with a header if it needs one: see payloads.pxi.
    """
    cdef PyObject* outer_entries = begin_enum_entries()
    try:
        content = encoded_for(FOR_BUS, value)
        return content if enum_entries == NULL else prefix_with_entries(b"", *<dict>enum_entries) + content
    finally:
        end_enum_entries(outer_entries)


def encode_result(value):
    """``encode_declaring`` for the result of a service. It declares no class for this program's requests."""
    global writes_result
    cdef bint before = writes_result
    writes_result = True
    try:
        return encode_declaring(value)
    finally:
        writes_result = before


def encode_stored(value):
    """``encode_noted`` for a store: a class needs no declaration, but must have a name in its module."""
    cdef uint64_t before = notes_count
    return encoded_for(FOR_STORE, value), notes_count != before


cdef bytes encoded_for(Purpose wanted, object value):
    global purpose
    cdef int before = purpose
    purpose = wanted
    try:
        return encoded(value, True)
    finally:
        purpose = before


cdef bytes encoded(object value, bint keeps_layout):
    global kept_buffer, without_layout
    cdef Buffer buffer = kept_buffer
    cdef uint64_t before = layouts_count
    without_layout = NULL if keeps_layout else &buffer
    if not FREE_THREADED:
        kept_buffer.bytes = NULL
        kept_buffer.used = kept_buffer.room = 0
    try:
        encode_value(&buffer, value, 0)
        if layouts_count != before and not keeps_layout:
            strip_notes(&buffer, 0, LAYOUT)
        return PyBytes_FromStringAndSize(buffer.bytes, buffer.used)
    finally:
        without_layout = NULL
        buffer.used = 0
        if not FREE_THREADED and kept_buffer.room == 0 and buffer.room <= KEPT_BYTES_MAX:
            kept_buffer = buffer
        else:
            free(buffer.bytes)


cdef inline int encode_value(Buffer* buffer, object value, int depth) except -1:
    """Append ``value``. After an error ``used`` is as before; an EncodeError has the path to the value at fault."""
    cdef size_t start = buffer.used
    if (<unchecked_put>put)(buffer, value, depth) < 0:
        buffer.used = start
        return raise_with_path(value, depth)
    if buffer.used - start > message_bytes_max:
        size_bytes, buffer.used = buffer.used - start, start
        raise FrameTooLarge(size_bytes, message_bytes_max)
    return 0


cdef int raise_with_path(object value, int depth) except -1:
    """Raise the error that is set. An EncodeError gets the path to the value at fault."""
    try:
        raise_current_error()
    except EncodeError as error:
        problem = error.problem
    raise EncodeError(path_to_problem(value, depth, is_unencodable, is_for_bus=purpose == FOR_BUS), problem)


cdef int raise_current_error() except -1:
    return -1


def is_unencodable(value, int depth):
    """Whether ``value``, at nesting ``depth``, raises EncodeError."""
    try:
        encode_part(value, depth)
    except EncodeError:
        return True
    return False


cdef int grow(Buffer* buffer, size_t need) except -1:
    cdef size_t total = buffer.used + need
    cdef size_t room = buffer.room * 2 if buffer.room else BUFFER_BYTES_MIN
    cdef char* grown
    if total > room_bytes_max:
        raise FrameTooLarge(total, room_bytes_max)
    if is_payload_buffer(buffer):
        return grow_payload(<PayloadBuffer*>buffer, total)
    while room < total:
        room *= 2
    grown = <char*>realloc(buffer.bytes, room)
    if grown == NULL:
        raise MemoryError
    buffer.bytes = grown
    buffer.room = room
    return 0


cdef int raise_encode_error(object problem) except -1:
    raise EncodeError("message", problem)


cdef int put(Buffer* buffer, object value, int depth) except -1:
    if type(value) is str:
        return put_str(buffer, <str>value)
    if type(value) is dict:
        return put_dict(buffer, <dict>value, depth)
    if type(value) is tuple:
        return put_tuple(buffer, <tuple>value, depth)
    if type(value) is int:
        return put_int(buffer, value)
    if value is None:
        return put_byte(buffer, 0xc0)
    if type(value) is bool:
        return put_byte(buffer, 0xc3 if value is True else 0xc2)
    if type(value) is float:
        return put_float(buffer, value)
    if type(value) is list:
        return put_list(buffer, <list>value, depth)
    if type(value) is bytes:
        return put_bytes(buffer, <bytes>value)
    if type(value) is Pid:
        return put_identifier(buffer, 5, (<Pid>value).node, (<Pid>value).incarnation, (<Pid>value).id)
    if type(value) is Ref:
        return put_identifier(buffer, 6, (<Ref>value).node, (<Ref>value).incarnation, (<Ref>value).id)
    compiled = shared_get(compiled_types, <object>Py_TYPE(value))
    if compiled is not None:
        return put_message(buffer, value, <CompiledType>compiled, depth)
    return put_other(buffer, value, type(value), depth)


cdef inline int put_part(Buffer* buffer, PyObject* part, int depth) except -1:
    """``put`` for a borrowed part of a value. Most parts are strings and numbers, which take this fast path."""
    if type(<object>part) is str:
        return put_str(buffer, <str>part)
    if type(<object>part) is int:
        return put_int(buffer, <object>part)
    if type(<object>part) is float:
        return put_float(buffer, <object>part)
    held = <object>part
    return put(buffer, held, depth)


cdef int put_other(Buffer* buffer, object value, object cls, int depth) except -1:
    if PyDateTime_CheckExact(value):
        return put_datetime(buffer, value)
    if cls is UUID:
        return put_uuid(buffer, value)
    if cls is Decimal:
        return put_decimal(buffer, value)
    if PyDate_CheckExact(value):
        return put_date(buffer, value)
    if PyDelta_CheckExact(value):
        return put_timedelta(buffer, value)
    if cls in message_types.MESSAGE_TYPES:
        return put_message(buffer, value, compile_type(message_types.MESSAGE_TYPES[cls]), depth)
    if cls is set:
        return put_set(buffer, value, 2, len(value), depth)
    if cls is frozenset:
        return put_set(buffer, value, 3, len(value), depth)
    if cls in scalar_writers:
        return put_scalar(buffer, value, scalar_writers[cls])
    if cls in str_types:
        return put_str(buffer, <str>value)
    if cls is memoryview:
        return put_view(buffer, value)
    if cls is Undecoded:
        return put_undecoded(buffer, value.content)
    if is_pandas_scalar(cls) and not is_fingerprinting():
        return put_pandas_scalar(buffer, value, depth)
    if find_by_class(cls, declares=purpose == FOR_BUS) is not None or cls in scalar_writers:
        return put(buffer, value, depth)
    if purpose == FOR_STORE and declare_by_name(cls):
        return put(buffer, value, depth)
    if purpose == FOR_BUS and (base := as_base(value)) is not None:
        return put(buffer, base, depth)
    return raise_encode_error(describe_problem(value))


cdef int put_pandas_scalar(Buffer* buffer, object value, int depth) except -1:
    global missing_count
    scalar = plain_scalar(value)
    missing_count += scalar is None
    return put(buffer, scalar, depth)


cdef int put_byte(Buffer* buffer, uint8_t byte) except -1:
    reserve(buffer, 1)[0] = <char>byte
    buffer.used += 1
    return 0


cdef inline char* put_length(
    char* at, Py_ssize_t length, uint8_t short_tag, Py_ssize_t short_max, uint8_t tag8, uint8_t tag16,
) noexcept:
    """Write the shortest header: the length in the tag, or in 8 (if ``tag8``), 16 or 32 bits. Return its end."""
    if length <= short_max:
        at[0] = <char>(short_tag | length)
        return at + 1
    if tag8 and length <= 0xff:
        at[0] = <char>tag8
        at[1] = <char>length
        return at + 2
    if length <= 0xffff:
        at[0] = <char>tag16
        store16(at + 1, <uint16_t>length)
        return at + 3
    at[0] = <char>(tag16 + 1)
    store32(at + 1, <uint32_t>length)
    return at + 5


cdef inline int put_count(Buffer* buffer, Py_ssize_t count, uint8_t short_tag, uint8_t tag16) except -1:
    if count > UINT32_MAX:
        raise_encode_error(f"{count} elements are too many")
    cdef char* at = reserve(buffer, 5)
    buffer.used += put_length(at, count, short_tag, 15, 0, tag16) - at
    return 0


cdef inline int put_str(Buffer* buffer, str value) except -1:
    cdef Py_ssize_t size_bytes
    cdef const char* text = utf8(value, &size_bytes)
    cdef char* at
    if text == NULL:
        return raise_encode_error("a str with a lone surrogate has no UTF-8 form")
    at = reserve(buffer, size_bytes + 5)
    at = put_length(at, size_bytes, 0xa0, 31, 0xd9, 0xda)
    copy_few(at, text, size_bytes)
    buffer.used = at + size_bytes - buffer.bytes
    return 0


cdef int put_bytes(Buffer* buffer, bytes value) except -1:
    cdef Py_ssize_t size_bytes = PyBytes_GET_SIZE(value)
    cdef char* at = reserve(buffer, size_bytes + 5)
    at = put_length(at, size_bytes, 0, -1, 0xc4, 0xc5)
    memcpy(at, PyBytes_AS_STRING(value), size_bytes)
    buffer.used = at + size_bytes - buffer.bytes
    return 0


cdef bint has_objects(const char* format) noexcept:
    """Whether the format of a buffer has a Python object, also in a field. Names of fields stand between colons."""
    cdef bint is_in_name = False
    while format[0] != 0:
        if format[0] == c":":
            is_in_name = not is_in_name
        elif format[0] == c"O" and not is_in_name:
            return True
        format += 1
    return False


cdef int put_view(Buffer* buffer, object value) except -1:
    """Write ``bytes(value)`` of a memoryview, without making that copy."""
    cdef Py_buffer view
    cdef char* at
    check_newer_type(value)
    try:
        PyObject_GetBuffer(value, &view, PyBUF_FULL_RO)
    except ValueError:
        return raise_encode_error("the memoryview is released")
    try:
        if has_objects(view.format):
            return raise_encode_error("a memoryview of objects has only their addresses")
        at = put_length(reserve(buffer, view.len + 5), view.len, 0, -1, 0xc4, 0xc5)
        PyBuffer_ToContiguous(at, &view, view.len, c"C")
        buffer.used = at + view.len - buffer.bytes
    finally:
        PyBuffer_Release(&view)
    return 0


cdef inline int put_float(Buffer* buffer, object value) except -1:
    cdef char* at = reserve(buffer, 9)
    at[0] = <char>0xcb
    store_double(at + 1, PyFloat_AS_DOUBLE(value))
    buffer.used += 9
    return 0


cdef inline int put_int(Buffer* buffer, object value) except -1:
    cdef int overflow = 0
    if PyUnstable_Long_IsCompact(<PyLongObject*>value) and PyUnstable_Long_CompactValue(<PyLongObject*>value) >= 0:
        return put_unsigned(buffer, PyUnstable_Long_CompactValue(<PyLongObject*>value))
    cdef int64_t number = PyLong_AsLongLongAndOverflow(value, &overflow)
    return put_big_int(buffer, value) if overflow != 0 else put_number(buffer, number)


cdef int put_number(Buffer* buffer, int64_t number) except -1:
    if number >= 0:
        return put_unsigned(buffer, number)
    cdef char* at = reserve(buffer, 9)
    if number >= -32:
        at[0] = <char>number
        buffer.used += 1
    elif number >= -0x80:
        at[0] = <char>0xd0
        at[1] = <char>number
        buffer.used += 2
    elif number >= -0x8000:
        at[0] = <char>0xd1
        store16(at + 1, <uint16_t>number)
        buffer.used += 3
    elif number >= INT32_MIN:
        at[0] = <char>0xd2
        store32(at + 1, <uint32_t>number)
        buffer.used += 5
    else:
        at[0] = <char>0xd3
        store64(at + 1, <uint64_t>number)
        buffer.used += 9
    return 0


cdef inline int put_unsigned(Buffer* buffer, uint64_t number) except -1:
    cdef char* at = reserve(buffer, 9)
    if number < 0x80:
        at[0] = <char>number
        buffer.used += 1
    elif number <= 0xff:
        at[0] = <char>0xcc
        at[1] = <char>number
        buffer.used += 2
    elif number <= 0xffff:
        at[0] = <char>0xcd
        store16(at + 1, <uint16_t>number)
        buffer.used += 3
    elif number <= UINT32_MAX:
        at[0] = <char>0xce
        store32(at + 1, <uint32_t>number)
        buffer.used += 5
    else:
        at[0] = <char>0xcf
        store64(at + 1, number)
        buffer.used += 9
    return 0


cdef int put_big_int(Buffer* buffer, object value) except -1:
    if 0 <= value <= 0xffffffffffffffff:
        return put_unsigned(buffer, value)
    # One bit for the sign; -2**71 needs no more bytes than 2**71 - 1.
    if value > 0:                                   # such as each revision of a copy; keywords take long to parse
        return put_payload(buffer, 4, value.to_bytes(value.bit_length() // 8 + 1))
    return put_payload(buffer, 4, value.to_bytes((~value).bit_length() // 8 + 1, signed=True))


cdef int put_scalar(Buffer* buffer, object value, tuple writer) except -1:
    code, write = writer
    try:
        payload = write(value)
    except ValueError as error:
        return raise_encode_error(str(error))
    if (code == 7 or code == 13) and value.tzinfo is not None and (note := zone_note(value)) is not None:
        return put_zoned(buffer, code, payload, note)
    return put_payload(buffer, code, payload)


cdef int put_payload(Buffer* buffer, int code, bytes payload) except -1:
    cdef size_t size_bytes = PyBytes_GET_SIZE(payload)
    cdef bint wide = size_bytes > 0xff
    cdef size_t start = open_extension(buffer, wide)
    put_encoded(buffer, payload)
    close_extension(buffer, code, start, wide)
    return 0


cdef int put_identifier(Buffer* buffer, int code, str node, uint64_t incarnation, uint64_t id) except -1:
    cdef size_t start = open_extension(buffer, False)
    put_str(buffer, node)
    put_unsigned(buffer, incarnation)
    put_unsigned(buffer, id)
    close_extension(buffer, code, start, False)
    return 0


cdef inline size_t open_extension(Buffer* buffer, bint wide) except 0:
    """Leave space for the header of an extension; return the offset of its payload."""
    reserve(buffer, 6)
    buffer.used += 6 if wide else 3
    return buffer.used


cdef inline int close_extension(Buffer* buffer, int code, size_t start, bint wide) except -1:
    """Write the header; move the payload if ``wide`` was guessed wrong. Return whether the extension is wide."""
    cdef size_t size_bytes = buffer.used - start
    if wide != (size_bytes > 0xff):
        wide = not wide
        start = move_payload(buffer, start, 3 if wide else -3)
    cdef char* at = buffer.bytes + start - (6 if wide else 3)
    if wide:
        at[0] = <char>0xc9
        store32(at + 1, <uint32_t>size_bytes)
        at[5] = <char>code
    else:
        at[0] = <char>0xc7
        at[1] = <char>size_bytes
        at[2] = <char>code
    return wide


cdef size_t move_payload(Buffer* buffer, size_t start, int distance) except 0:
    reserve(buffer, 3)
    memmove(buffer.bytes + start + distance, buffer.bytes + start, buffer.used - start)
    buffer.used += distance
    return start + distance


cdef inline int check_depth(int depth) except -1:
    return raise_encode_error(f"nested deeper than {depth_max}, or it contains itself") if depth >= depth_max else 0


cdef inline uint8_t* guess_of(int depth, Py_ssize_t count) noexcept:
    """The guess for an extension of this depth and count: successive messages are alike."""
    return &wide_guesses[((depth & 7) << 3) | (count & 7)]


cdef int put_tuple(Buffer* buffer, tuple value, int depth) except -1:
    cdef Py_ssize_t count = PyTuple_GET_SIZE(value), i
    cdef uint8_t* guess = guess_of(depth, count)
    cdef bint wide = guess[0]
    cdef size_t start
    check_depth(depth)
    start = open_extension(buffer, wide)
    put_count(buffer, count, 0x90, 0xdc)
    for i in range(count):
        put_part(buffer, PyTuple_GET_ITEM(value, i), depth + 1)
    guess[0] = close_extension(buffer, 1, start, wide)
    return 0


# A tzinfo or a property among the values is the user's code. It runs during the encoding and may change the list or
# dict that contains it. Each element is therefore referenced while it is written, and the count is checked at the end.
# Without the GIL another thread may change it at any moment, so a copy is written.
cdef inline int put_list(Buffer* buffer, list value, int depth) except -1:
    return put_copy(buffer, value, depth) if FREE_THREADED else put_elements(buffer, value, depth)


cdef inline int put_dict(Buffer* buffer, dict value, int depth) except -1:
    return put_copy(buffer, value, depth) if FREE_THREADED else put_pairs(buffer, value, depth)


cdef int put_copy(Buffer* buffer, object value, int depth) except -1:
    copy = value.copy()
    if type(copy) is list:
        put_elements(buffer, <list>copy, depth)
    else:
        put_pairs(buffer, <dict>copy, depth)
    return raise_encode_error("it changed while it was being encoded") if len(value) != len(copy) else 0


cdef int put_elements(Buffer* buffer, list value, int depth) except -1:
    cdef Py_ssize_t count = PyList_GET_SIZE(value), i
    check_depth(depth)
    put_count(buffer, count, 0x90, 0xdc)
    for i in range(count):
        if i >= PyList_GET_SIZE(value):
            break
        put_part(buffer, PyList_GET_ITEM(value, i), depth + 1)
    if PyList_GET_SIZE(value) != count:
        raise_encode_error("it changed while it was being encoded")
    return 0


cdef int put_pairs(Buffer* buffer, dict value, int depth) except -1:
    cdef Py_ssize_t count = PyDict_GET_SIZE(value), written = 0, at = 0
    cdef PyObject* key
    cdef PyObject* part
    cdef uint64_t missing_before = missing_count
    check_depth(depth)
    put_count(buffer, count, 0x80, 0xde)
    while PyDict_Next(value, &at, &key, &part):
        if type(<object>key) is str:
            put_str(buffer, <str>key)
            put_part(buffer, part, depth + 1)
        else:
            held = <object>part  # while its key is written
            put_part(buffer, key, depth + 1)
            put_part(buffer, <PyObject*>held, depth + 1)
        written += 1
    if written != count:
        raise_encode_error("it changed while it was being encoded")
    if missing_count != missing_before:
        check_distinct(value)
    return 0


cdef int put_set(Buffer* buffer, object value, int code, Py_ssize_t count, int depth) except -1:
    cdef size_t start, elements
    cdef list pieces = []
    cdef uint64_t missing_before = missing_count
    check_depth(depth)
    start = open_extension(buffer, False)
    put_count(buffer, count, 0x90, 0xdc)
    elements = buffer.used
    for element in value:
        put(buffer, element, depth + 1)
        pieces.append(PyBytes_FromStringAndSize(buffer.bytes + elements, buffer.used - elements))
        buffer.used = elements
    if len(pieces) != count:
        raise_encode_error("it changed while it was being encoded")
    if missing_count != missing_before:
        check_distinct(value)
    # The order of a set differs from one OS process to another; the order of the bytes does not.
    pieces.sort()
    for piece in pieces:
        put_encoded(buffer, piece)
    close_extension(buffer, code, start, False)
    return 0


cdef bytes message_header(str tag, int parts):
    cdef Buffer buffer
    buffer.bytes = NULL
    buffer.used = buffer.room = 0
    try:
        put_count(&buffer, parts + 1, 0x90, 0xdc)
        put_str(&buffer, tag)
        return PyBytes_FromStringAndSize(buffer.bytes, buffer.used)
    finally:
        free(buffer.bytes)


cdef int put_message(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    check_depth(depth)
    if compiled.is_of_field and refusing_calls and purpose != FOR_BUS:  # a logging handler may publish meanwhile
        check_field_class(compiled.cls)
    if compiled.may_be_unstorable and purpose == FOR_STORE:
        check_storable(compiled, value)
    if compiled.may_be_only_served and purpose == FOR_BUS and not writes_result:
        declare_sent(compiled.cls)
        compiled.may_be_only_served = False
    if compiled.shape is not None:
        if compiled.new_array is not None:
            return put_array(buffer, value, compiled, depth)
        return put_shaped(buffer, value, compiled, depth)
    if compiled.field_names is None:
        return put_enum_member(buffer, value, compiled)
    return put_positional(buffer, value, compiled, None, depth)


cdef int check_storable(CompiledType compiled, object value) except -1:
    cls = value.default_factory if compiled.cls is defaultdict else compiled.cls
    if not is_storable(cls):
        raise_encode_error(not_registered(cls))
    compiled.may_be_unstorable = compiled.cls is defaultdict
    return 0


cdef inline int put_encoded(Buffer* buffer, bytes content) except -1:
    return put_content(buffer, PyBytes_AS_STRING(content), PyBytes_GET_SIZE(content))


cdef inline int put_content(Buffer* buffer, const char* content, size_t size_bytes) except -1:
    memcpy(reserve(buffer, size_bytes), content, size_bytes)
    buffer.used += size_bytes
    return 0


cdef int put_positional(Buffer* buffer, object value, CompiledType compiled, object parts, int depth) except -1:
    """Write the tag and the fields, which are ``parts`` unless that is None."""
    cdef PyObject* header = <PyObject*>compiled.header
    cdef uint8_t* guess = guess_of(depth, bytes_size(header))
    cdef bint wide = guess[0]
    cdef size_t start = open_extension(buffer, wide)
    put_content(buffer, bytes_at(header), bytes_size(header))
    if parts is not None:
        put_each(buffer, parts, depth + 1)
    elif compiled.has_own_fields and isinstance(value, OwnFields):  # else the class is a stand-in
        (<OwnFields>value).write_fields(buffer, depth + 1)
    elif compiled.model_notes is not None:
        put_model_fields(buffer, value, compiled, depth)
    else:
        put_fields(buffer, value, compiled, depth)
    guess[0] = close_extension(buffer, 11, start, wide)
    return 0


cdef int put_each(Buffer* buffer, object parts, int depth) except -1:
    for part in parts:
        put_part(buffer, <PyObject*>part, depth)
    return 0


cdef inline int put_fields(Buffer* buffer, object value, CompiledType compiled, int depth) except -1:
    cdef PyObject* places = <PyObject*>compiled.places
    cdef Py_ssize_t i
    for i in range(tuple_size(places)):
        part = taken(field_of(value, tuple_item(places, i)))
        if part is ...:
            check_field_is_set(value, compiled, i)
        put_part(buffer, <PyObject*>part, depth + 1)
    return 0


cdef int check_field_is_set(object value, CompiledType compiled, Py_ssize_t index) except -1:
    name = compiled.field_names[index]
    return 0 if hasattr(value, name) else raise_encode_error(f"its field {name!r} is not set")


cdef int put_enum_member(Buffer* buffer, object value, CompiledType compiled) except -1:
    cdef size_t noted = 0, start
    name = value._name_
    if compiled.members.get(name) is not value:
        name = compiled.message_type.flags_name(value)
        if name is None:
            return raise_encode_error(f"{value!r} is no member of its enum")
        noted = open_noted(buffer, ESSENTIAL, False)
    elif compiled.rank == ESSENTIAL:
        noted = open_noted(buffer, ESSENTIAL, False)
    start = open_extension(buffer, False)
    put_encoded(buffer, compiled.header)
    put_str(buffer, name)
    close_extension(buffer, 10, start, False)
    if noted:
        put_byte(buffer, 0x90)
        close_extension(buffer, 15, noted, False)
    if compiled.enum_entries is not None and purpose == FOR_BUS:
        add_enum_entry(compiled, name, value)
    return 0
