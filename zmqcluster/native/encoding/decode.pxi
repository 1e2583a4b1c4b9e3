"""Decoder: ``get_x`` reads a value of one type. ``start`` is the position of its tag byte, ``cursor.at`` the next one.

Order of checks, the same in tests/reference: number or length after the tag, depth, size, elements.
"""

# Dict keys and node names repeat. Each slot holds the last short string that hashed to it.
cdef list key_cache = [""] * KEY_SLOTS


cdef extern from *:
    """
    static __thread int zc_reads_store, zc_reads_result;
    """
    bint reads_result "zc_reads_result"  # see swap_reads_result()
    bint reads_store "zc_reads_store"  # this thread is within decode_stored()


ctypedef PyObject* (*get_pointer)(Cursor* cursor, int depth) except NULL


def decode(data):
    """Deserialise the bytes that ``encode`` has returned, and return the value.

    Args:
        data: The encoded value, as bytes, a bytearray or a memoryview.
    Raises:
        DecodeError: The data is not exactly one well-formed value. The error's ``offset`` is where the innermost
            malformed value begins.
    """
    cdef bytes held
    cdef Cursor cursor
    if type(data) is LongPayload:
        (<LongPayload>data).check_process()
        cursor.origin = cursor.at = (<LongPayload>data).at
        cursor.end = cursor.origin + (<LongPayload>data).size_bytes
    elif is_viewable(data):
        return decode_viewable(data)
    else:
        held = data if type(data) is bytes else bytes(memoryview(data))
        cursor.origin = cursor.at = PyBytes_AS_STRING(held)
        cursor.end = cursor.origin + PyBytes_GET_SIZE(held)
    return decode_to_end(&cursor)


cdef inline object decode_to_end(Cursor* cursor):
    value = decode_value(cursor, 0)
    check_end(cursor)
    return value


cdef inline int check_end(Cursor* cursor) except -1:
    return raise_too_long(cursor) if cursor.at != cursor.end else 0


cdef int raise_too_long(Cursor* cursor) except -1:
    return raise_decode_error(cursor, cursor.at, f"{cursor.end - cursor.at} bytes after the value")


def decode_stored(data):
    """``decode`` for what a store has kept. Its classes need only be imported: see ``find_stored``."""
    global reads_store
    cdef bint before = reads_store
    reads_store = True
    try:
        return decode(data)
    finally:
        reads_store = before


cdef bint swap_reads_result(bint value) noexcept:
    """Return the earlier value. While it is set, a class that is only served counts as unknown: see declarations.py."""
    global reads_result
    cdef bint before = reads_result
    reads_result = value
    return before


def find_decodable(tag):
    """Return the MessageType that this thread's ``decode`` would use for ``tag``, or None."""
    found = find_by_tag(tag)
    return None if found is not None and reads_result and is_only_served(found.cls) else found


def encode_varint(uint64_t value):
    """Return ``value`` in LEB128: see ``put_varint``."""
    cdef char room[10]
    cdef Buffer buffer
    buffer.bytes = room
    buffer.used = 0
    buffer.room = sizeof(room)
    put_varint(&buffer, value)
    return PyBytes_FromStringAndSize(buffer.bytes, buffer.used)


def decode_varint(bytes data not None):
    """Return the number whose bytes ``data`` is.

    Raises:
        DecodeError: it is not exactly one number of at most 64 bits.
    """
    cdef uint64_t value = 0
    cdef Cursor cursor
    cursor.origin = cursor.at = PyBytes_AS_STRING(data)
    cursor.end = cursor.origin + PyBytes_GET_SIZE(data)
    get_varint(&cursor, &value)
    check_end(&cursor)
    return value


cdef int raise_decode_error(Cursor* cursor, const char* at, object problem) except -1:
    raise DecodeError(at - cursor.origin, problem)


cdef int raise_cut_off(Cursor* cursor, const char* start, size_t size_bytes) except -1:
    return raise_decode_error(cursor, start, f"cut off: {size_bytes} bytes needed, {cursor.end - cursor.at} left")


cdef inline int need(Cursor* cursor, const char* start, size_t size_bytes) except -1:
    return raise_cut_off(cursor, start, size_bytes) if <size_t>(cursor.end - cursor.at) < size_bytes else 0


cdef inline int check_nesting(Cursor* cursor, const char* start, int depth) except -1:
    return raise_too_deep(cursor, start) if depth >= depth_max else 0


cdef int raise_too_deep(Cursor* cursor, const char* start) except -1:
    return raise_decode_error(cursor, start, f"nested deeper than {depth_max}")


cdef inline uint64_t take_fixed(Cursor* cursor, const char* start, uint8_t tag) except? 0xffffffffffffffff:
    """The number or length that follows a tag from 0xc0 to 0xdf; 0 if the tag has none."""
    cdef size_t size_bytes = FIXED_BYTES[tag - 0xc0]
    need(cursor, start, size_bytes)
    cdef const char* at = cursor.at
    cursor.at += size_bytes
    if size_bytes == 1:
        return <uint8_t>at[0]
    if size_bytes == 2:
        return load16(at)
    if size_bytes == 4:
        return load32(at)
    return load64(at) if size_bytes == 8 else 0


cdef object decode_value(Cursor* cursor, int depth):
    return taken(get_part(cursor, depth))


cdef inline PyObject* get_part(Cursor* cursor, int depth) except NULL:
    """``decode_value`` for the loops over the parts of a value. Most parts need no further call."""
    cdef PyObject* part
    if cursor.at < cursor.end:
        part = get_single(&cursor.at, cursor.end, <uint8_t>cursor.at[0])
        if part != Py_Ellipsis:
            return part
    return (<get_pointer>get_sized)(cursor, depth)


cdef object get_sized(Cursor* cursor, int depth):
    """Read a value that has a length, or raise the error for what is no value."""
    cdef const char* start = cursor.at
    if start >= cursor.end:
        raise_decode_error(cursor, start, "a value is missing")
    cdef uint8_t tag = <uint8_t>start[0]
    if is_extension(tag):
        return get_extension(cursor, depth)
    cursor.at += 1
    if tag < 0x90:
        return get_dict(cursor, start, tag & 15, depth)
    if tag < 0xa0:
        return get_list(cursor, start, tag & 15, depth)
    if tag < 0xc0:
        return get_str(cursor, start, tag & 31)
    cdef uint64_t length = take_fixed(cursor, start, tag)
    if 0xd9 <= tag <= 0xdb:
        return get_str(cursor, start, length)
    if 0xc4 <= tag <= 0xc6:
        return get_bytes(cursor, start, length)
    if tag == 0xdc or tag == 0xdd:
        return get_list(cursor, start, length, depth)
    if tag == 0xde or tag == 0xdf:
        return get_dict(cursor, start, length, depth)
    raise_decode_error(cursor, start, "0xc1 is the tag of nothing")


cdef int skip_value(Cursor* cursor, int depth) except -1:
    """Skip a value that is read later, or never. What is in an extension is not checked."""
    cdef const char* start = cursor.at
    cdef uint8_t tag
    cdef uint64_t size_bytes = 0, count = 0
    if start >= cursor.end:
        raise_decode_error(cursor, start, "a value is missing")
    tag = <uint8_t>start[0]
    cursor.at += 1
    if 0x80 <= tag < 0x90:
        count = 2 * (tag & 15)
    elif 0x90 <= tag < 0xa0:
        count = tag & 15
    elif 0xa0 <= tag < 0xc0:
        size_bytes = tag & 31
    elif 0xc0 <= tag < 0xe0:
        count = take_fixed(cursor, start, tag)
        if 0xd4 <= tag <= 0xd8:  # an extension of a fixed size; its type takes one byte
            size_bytes, count = (1 << (tag - 0xd4)) + 1, 0
        elif 0xc7 <= tag <= 0xc9:
            size_bytes, count = count + 1, 0
        elif 0xc4 <= tag <= 0xc6 or 0xd9 <= tag <= 0xdb:
            size_bytes, count = count, 0
        elif tag == 0xde or tag == 0xdf:
            count *= 2
        elif tag != 0xdc and tag != 0xdd:
            count = 0  # it was a number
    need(cursor, start, size_bytes + count)
    cursor.at += size_bytes
    if count:
        check_nesting(cursor, start, depth)
    while count:
        skip_value(cursor, depth + 1)
        count -= 1
    return 0


cdef str get_str(Cursor* cursor, const char* start, size_t size_bytes):
    need(cursor, start, size_bytes)
    text = text_or_none(cursor.at, size_bytes)
    if text is None:
        raise_decode_error(cursor, start, "not UTF-8")
    cursor.at += size_bytes
    return <str>text


cdef bytes get_bytes(Cursor* cursor, const char* start, size_t size_bytes):
    need(cursor, start, size_bytes)
    cursor.at += size_bytes
    return PyBytes_FromStringAndSize(cursor.at - size_bytes, size_bytes)


cdef list get_list(Cursor* cursor, const char* start, size_t count, int depth):
    cdef size_t i
    check_nesting(cursor, start, depth)
    need(cursor, start, count)
    cdef list parts = PyList_New(count)
    for i in range(count):
        set_element(parts, i, get_part(cursor, depth + 1))
    return parts


cdef tuple get_parts(Cursor* cursor, size_t count, int depth):
    cdef size_t i
    cdef tuple parts = PyTuple_New(count)
    for i in range(count):
        set_tuple_item(parts, i, get_part(cursor, depth))
    return parts


cdef dict get_pairs(Cursor* cursor, size_t count, int depth):
    cdef size_t i
    cdef uint8_t tag
    cdef dict value = {}
    for i in range(count):
        tag = <uint8_t>cursor.at[0] if cursor.at < cursor.end else 0
        if 0xa0 <= tag < 0xc0:
            key = get_short_key(cursor, tag & 31)
            set_pair(value, <PyObject*>key, get_part(cursor, depth))
        else:
            get_other_pair(value, cursor, depth)
    return value


cdef int get_other_pair(dict value, Cursor* cursor, int depth) except -1:
    """Read a pair whose key is not a short string. Its ``__hash__`` may be the user's code."""
    cdef const char* start = cursor.at
    key = decode_value(cursor, depth)
    try:
        hash(key)
    except Exception:
        raise_decode_error(cursor, start, f"{type(key).__name__} cannot be a key")
    part = decode_value(cursor, depth)
    try:
        value[key] = part
    except Exception:
        raise_decode_error(cursor, start, f"{type(key).__name__} cannot be a key")
    return 0


cdef inline uint32_t slot_of(const char* at, size_t size_bytes) noexcept:
    """The cache slot of a key: a hash of its first 8 and last 8 bytes."""
    cdef uint64_t first, last
    if size_bytes >= 8:
        first = load64(at)
        last = load64(at + size_bytes - 8)
    elif size_bytes >= 4:
        first = load32(at)
        last = load32(at + size_bytes - 4)
    elif size_bytes > 0:
        first = <uint8_t>at[0]
        last = (<uint64_t><uint8_t>at[size_bytes >> 1] << 8) | <uint8_t>at[size_bytes - 1]
    else:
        return 0
    return <uint32_t>(((first * 0x9E3779B97F4A7C15ULL) ^ ((last + size_bytes) * 0xC2B2AE3D27D4EB4FULL)) >> 53)


cdef str get_short_key(Cursor* cursor, size_t size_bytes):
    """Read a fixstr, from the cache if it is there."""
    cursor.at += 1
    return get_cached_str(cursor, cursor.at - 1, size_bytes)


cdef inline str get_cached_str(Cursor* cursor, const char* start, size_t size_bytes):
    need(cursor, start, size_bytes)
    text = taken(repeated_text(cursor.at, size_bytes, <PyObject*>key_cache, slot_of(cursor.at, size_bytes)))
    if text is None:
        raise_decode_error(cursor, start, "not UTF-8")
    cursor.at += size_bytes
    return <str>text


cdef str get_text(Cursor* cursor):
    """Read a value that must be a str."""
    cdef const char* start = cursor.at
    if start >= cursor.end:
        raise_decode_error(cursor, start, "a value is missing")
    cdef uint8_t tag = <uint8_t>start[0]
    if 0xa0 <= tag < 0xc0:
        return get_short_key(cursor, tag & 31)
    if not 0xd9 <= tag <= 0xdb:
        raise_decode_error(cursor, start, "not a str")
    cursor.at += 1
    return get_str(cursor, start, take_fixed(cursor, start, tag))


cdef uint64_t get_unsigned(Cursor* cursor) except? 0xffffffffffffffff:
    """Read a value that must be an unsigned number of up to 64 bits."""
    cdef const char* start = cursor.at
    if start >= cursor.end:
        raise_decode_error(cursor, start, "a value is missing")
    cdef uint8_t tag = <uint8_t>start[0]
    if tag >= 0x80 and not 0xcc <= tag <= 0xcf:
        raise_decode_error(cursor, start, "not an unsigned number")
    cursor.at += 1
    return tag if tag < 0x80 else take_fixed(cursor, start, tag)


cdef int64_t get_number(Cursor* cursor, int depth) except? -1:
    """Read a value that must be an int of at most 63 bits. Raises TypeError or OverflowError if it is not."""
    cdef uint64_t number
    cdef uint8_t tag = <uint8_t>cursor.at[0] if cursor.at < cursor.end else 0
    if tag < 0x80 or 0xcc <= tag <= 0xcf:
        number = get_unsigned(cursor)
        if number >> 63:
            raise OverflowError
        return number
    value = decode_value(cursor, depth)
    if type(value) is not int:
        raise TypeError
    return value


cdef size_t get_count(Cursor* cursor) except? 0xffffffffffffffff:
    """Read the header of a value that must be an array; return the number of its elements."""
    cdef const char* start = cursor.at
    cdef size_t count
    if start >= cursor.end:
        raise_decode_error(cursor, start, "a value is missing")
    cdef uint8_t tag = <uint8_t>start[0]
    if not 0x90 <= tag < 0xa0 and tag != 0xdc and tag != 0xdd:
        raise_decode_error(cursor, start, "not an array")
    cursor.at += 1
    count = tag & 15 if tag < 0xa0 else take_fixed(cursor, start, tag)
    need(cursor, start, count)
    return count


cdef object get_extension(Cursor* cursor, int depth):
    cdef const char* start = cursor.at
    cdef Cursor payload
    cdef int code = get_extension_header(cursor, &payload)
    value = get_noted(&payload, start, depth) if code == 15 else get_payload(&payload, start, code, depth)
    if payload.at != payload.end:
        raise_decode_error(&payload, start, f"{payload.end - payload.at} bytes too many in extension {code}")
    return value


cdef object get_payload(Cursor* payload, const char* start, int code, int depth):
    if code == 1:
        check_nesting(payload, start, depth)
        return get_parts(payload, get_count(payload), depth + 1)
    if code == 5 or code == 6:
        return get_identifier(payload, code)
    if code == 10 or code == 11:
        return get_message(payload, start, code, depth)
    if code == 2:
        return get_set(payload, start, depth)
    if code == 3:
        return frozenset(get_set(payload, start, depth))
    return get_scalar(payload, start, code)


cdef object get_identifier(Cursor* payload, int code):
    cdef str node = get_text(payload)
    cdef uint64_t incarnation = get_unsigned(payload)
    cdef uint64_t id = get_unsigned(payload)
    return new_pid(node, incarnation, id) if code == 5 else new_ref(node, incarnation, id)


cdef object int_from_bytes = int.from_bytes


cdef object get_scalar(Cursor* payload, const char* start, int code):
    cdef bytes content
    if code != 4 and (value := read_common_scalar(code, payload.at, payload.end - payload.at)) is not None:
        payload.at = payload.end
        return value
    if code != 4 and code not in scalar_readers:
        raise_decode_error(payload, start, f"unknown extension {code}")
    content = get_bytes(payload, start, payload.end - payload.at)
    if code == 4:
        if not content:
            raise_decode_error(payload, start, "a number without digits")
        return int_from_bytes(content) if <uint8_t>content[0] < 0x80 else int_from_bytes(content, signed=True)
    try:
        return scalar_readers[code](content)
    except ValueError as error:
        raise_decode_error(payload, start, str(error))


cdef set get_set(Cursor* payload, const char* start, int depth):
    cdef size_t count, i
    cdef set value = set()
    cdef const char* element_start
    check_nesting(payload, start, depth)
    count = get_count(payload)
    for i in range(count):
        element_start = payload.at
        element = decode_value(payload, depth + 1)
        try:
            value.add(element)
        except Exception:
            raise_decode_error(payload, element_start, f"{type(element).__name__} cannot be in a set")
    return value


cdef object get_message(Cursor* payload, const char* start, int code, int depth):
    cdef size_t count
    cdef CompiledType compiled
    check_nesting(payload, start, depth)
    count = get_count(payload)
    compiled = get_type(payload, code)
    if count != 1 + (1 if compiled.field_names is None else <size_t>len(compiled.field_names)) \
            and (count == 0 or not compiled.message_type.takes_count(count - 1)):
        raise_wrong_count(payload, start, compiled, count)
    if compiled.field_names is None:
        return get_enum_member(payload, compiled)
    if compiled.has_own_fields:
        return get_own_fields(payload, start, compiled, depth + 1)
    if compiled.shape is not None:
        value = build_message(payload, start, compiled, get_fields(payload, compiled, count - 1, depth + 1))
        if compiled.new_array is not None and source_of(payload) is not None:
            value.setflags(False)
        return value
    if compiled.has_entries:
        return build_message(payload, start, compiled, get_fields_and_entries(payload, count - 1, depth + 1))
    return build_message(payload, start, compiled, get_parts(payload, count - 1, depth + 1))


cdef tuple get_fields_and_entries(Cursor* payload, size_t count, int depth):
    """``get_parts`` for a class whose last field is a list of entries: see ``with_entries`` in message_types.py."""
    cdef tuple fields = get_parts(payload, count - 1, depth)
    cdef size_t entries_count, _
    check_nesting(payload, payload.at, depth)
    entries_count = get_count(payload)
    return fields + ([get_entry(payload, depth + 1) for _ in range(entries_count)],)


cdef tuple get_entry(Cursor* cursor, int depth):
    """Read a value that must be a tuple. An element that cannot be decoded becomes an Undecoded."""
    cdef const char* start = cursor.at
    cdef Cursor payload
    cdef size_t count, i
    if get_extension_header(cursor, &payload) != 1:
        raise_decode_error(cursor, start, "not a tuple")
    check_nesting(cursor, start, depth)
    count = get_count(&payload)
    cdef tuple entry = PyTuple_New(count)
    for i in range(count):
        part = get_or_skip(&payload, depth + 1)
        Py_INCREF(part)
        PyTuple_SET_ITEM(entry, i, part)
    if payload.at != payload.end:
        raise_decode_error(cursor, start, f"{payload.end - payload.at} bytes too many in extension 1")
    return entry


cdef int raise_wrong_count(Cursor* payload, const char* start, CompiledType compiled, Py_ssize_t count) except -1:
    return raise_decode_error(payload, start, f"wrong number of fields for {compiled.message_type.tag!r}: {count - 1}")


cdef inline CompiledType get_type(Cursor* payload, int code):
    """Read a tag."""
    cdef const char* start = payload.at
    if payload.end - start >= 2 and <uint8_t>start[0] == 0xd9:  # with its module, a tag is often too long for a fixstr
        payload.at += 2
        tag = get_cached_str(payload, start, <uint8_t>start[1])
    else:
        tag = get_text(payload)
    found = shared_get(compiled_types_by_tag, tag)
    if found is None:
        found = known_copy(tag)
    if found is None:
        message_type = find_stored(tag) if reads_store else find_by_tag(tag)
        if message_type is None:
            raise_decode_error(payload, start, unknown_tag(tag))
        found = shared_get(compiled_types_by_tag, message_type.tag)
        if found is None or (<CompiledType>found).message_type is not message_type:
            found = compile_type(message_type)
    if ((<CompiledType>found).field_names is None) != (code == 10):
        raise_decode_error(payload, start, f"{tag!r} is another kind of tag")
    if (<CompiledType>found).may_be_only_served and reads_result:
        if is_only_served((<CompiledType>found).cls):
            raise_decode_error(payload, start, f"unknown tag {tag!r}")
        (<CompiledType>found).may_be_only_served = False
    if (<CompiledType>found).may_be_unstorable and reads_store and (<CompiledType>found).cls is not defaultdict:
        declare_stored((<CompiledType>found).cls)
        (<CompiledType>found).may_be_unstorable = False
    return <CompiledType>found


cdef object known_copy(str tag):
    """Return the CompiledType that ``find_by_tag`` would give again for another program's class, or None."""
    if unread_messages or tag in message_types_by_tag:
        return None
    return shared_get(compiled_types, shared_get(copies_by_tag, tag))


cdef tuple get_fields(Cursor* payload, CompiledType compiled, size_t count, int depth):
    """``get_parts`` for the fields of a program's class: an error names the field."""
    cdef size_t i
    cdef tuple parts = PyTuple_New(count)
    for i in range(count):
        set_tuple_item(parts, i, get_field(payload, compiled, i, depth))
    return parts


cdef inline PyObject* get_field(Cursor* cursor, CompiledType compiled, size_t index, int depth) except NULL:
    cdef PyObject* part
    cdef uint8_t tag
    if cursor.at < cursor.end:
        tag = <uint8_t>cursor.at[0]
        if not 0xa0 <= tag < 0xc0:
            part = get_single(&cursor.at, cursor.end, tag)
            if part != Py_Ellipsis:
                return part
        elif tag & 31 < cursor.end - cursor.at:
            part = repeated_text(cursor.at + 1, tag & 31, <PyObject*>compiled.texts, index)
            if part != Py_None:
                cursor.at += 1 + (tag & 31)
                return part
    return get_sized_field(cursor, compiled, index, depth)


cdef PyObject* get_sized_field(Cursor* cursor, CompiledType compiled, size_t index, int depth) except NULL:
    try:
        return (<get_pointer>get_sized)(cursor, depth)
    except DecodeError as error:
        place = f"{compiled.cls.__qualname__}.{compiled.field_names[index]}"
        raise DecodeError(error.offset, f"{error.problem}, in {place}") from None


cdef object get_enum_member(Cursor* payload, CompiledType compiled):
    cdef const char* start = payload.at
    name = get_text(payload)
    member = compiled.members.get(name)
    if member is None and (member := compiled.message_type.flags_of(name)) is None:
        raise_decode_error(payload, start, compiled.message_type.member_problem(name))
    return member


cdef tuple NO_ARGUMENTS = ()


cdef object get_own_fields(Cursor* payload, const char* start, CompiledType compiled, int depth):
    value = (<PyTypeObject*>compiled.cls).tp_new(compiled.cls, <PyObject*>NO_ARGUMENTS, NULL)
    try:
        (<OwnFields>value).read_fields(payload, depth)
    except DecodeError:
        raise
    except Exception as error:  # a field has another type
        raise_decode_error(payload, start, compiled.message_type.build_problem(error))
    return value


cdef object build_message(Cursor* payload, const char* start, CompiledType compiled, tuple values):
    try:
        if compiled.shape is None and not compiled.by_keyword:
            return compiled.cls(*values)
        if compiled.is_plain and not compiled.has_hooks and len(values) == len(compiled.field_names):
            return new_plain(compiled, values)
        if compiled.fields_sets is not None and len(values) == len(compiled.field_names):
            fields = {compiled.field_names[i]: values[i] for i in range(len(values))}
            return new_model(compiled, fields, compiled.all_fields)
        return compiled.message_type.build(values)
    except Exception as error:
        raise_decode_error(payload, start, compiled.message_type.build_problem(error))


cdef int put_varint(Buffer* buffer, uint64_t value) except -1:
    """Append ``value`` in 7-bit groups, lowest first; all but the last have the top bit set (LEB128)."""
    cdef char* at = reserve(buffer, 10)
    while value >= 0x80:
        at[0] = <char>(value | 0x80)
        at += 1
        value >>= 7
    at[0] = <char>value
    buffer.used = at + 1 - buffer.bytes
    return 0


cdef int get_varint(Cursor* cursor, uint64_t* value) except -1:
    cdef const char* start = cursor.at
    cdef uint64_t result = 0
    cdef uint8_t byte
    cdef int shift
    for shift in range(0, 70, 7):
        if cursor.at >= cursor.end:
            raise_decode_error(cursor, start, "a number is cut off")
        byte = <uint8_t>cursor.at[0]
        cursor.at += 1
        result |= <uint64_t>(byte & 0x7f) << shift
        if byte < 0x80:
            if shift == 63 and byte > 1:
                break
            value[0] = result
            return 0
    return raise_decode_error(cursor, start, "a number exceeds 64 bits")


# --- templates for decoding dicts: a dict is copied from a similar one, and only the values that differ are decoded
#
#     template  {"op": "credit", "id": 7, "currency": "USD"}    its bytes, and where each key and each value ends
#     received  {"op": "credit", "id": 8, "currency": "USD"}    a copy of the template, then id = 8
#
# Messages of one kind have the same keys in the same order, and some of their values rarely change. CPython copies a
# dict in a third of the time that it takes to fill one.
#
# Invariant: a template contains only immutable values. After DIFFERENCES_MAX differences it is replaced by the latest
# dict, so it follows values that change now and then. Kinds of messages that share a slot replace each other's
# template.

cdef enum:
    PAIRS_MAX = 15  # a dict with more has a longer header
    SLOT_BITS = 8
    TEMPLATE_BYTES_MAX = 255
    DIFFERENCES_MAX = 1000

cdef list templates = [None] * (1 << SLOT_BITS)  # by a hash of the first 8 bytes: the count of pairs and the first key
cdef tuple IMMUTABLE = (str, int, float, bool, bytes, type(None))


@cython.final
cdef class Template:
    cdef dict value  # None: the dict was not suitable
    cdef tuple keys
    cdef char content[TEMPLATE_BYTES_MAX]  # the bytes of the pairs
    cdef uint8_t ends[2 * PAIRS_MAX]  # in content: of the first key, its value, the second key ...
    cdef uint32_t differences_count


cdef dict get_dict(Cursor* cursor, const char* start, size_t count, int depth):
    cdef uint32_t slot
    cdef Template template
    cdef const char* pairs = cursor.at
    cdef dict value = None
    check_nesting(cursor, start, depth)
    need(cursor, start, 2 * count)
    if not 0 < count <= PAIRS_MAX or cursor.end - start < 8:
        return get_pairs(cursor, count, depth + 1)
    slot = <uint32_t>(load64(start) * <uint64_t>0x9E3779B97F4A7C15 >> (64 - SLOT_BITS))
    template = <Template>shared_item(templates, slot)
    if template is not None and template.value is not None and <size_t>dict_size(<PyObject*>template.value) == count:
        value = get_by_template(template, cursor, count, depth + 1)
    if value is None:
        value = get_pairs(cursor, count, depth + 1)
        if template is not None:
            template.differences_count += <uint32_t>count
    if template is None or template.differences_count > DIFFERENCES_MAX:
        templates[slot] = make_template(pairs, cursor.at, count, value)
    return value


cdef dict get_by_template(Template template, Cursor* cursor, size_t count, int depth):
    """Read the dict at the cursor. If its keys are not those of the template, return None and read nothing."""
    cdef const char* pairs = cursor.at
    cdef const char* expected = template.content
    cdef size_t i, key_bytes, pair_bytes
    cdef dict value = None
    for i in range(count):
        key_bytes = template.content + template.ends[2 * i] - expected
        pair_bytes = template.content + template.ends[2 * i + 1] - expected
        if begins_with(cursor, expected, pair_bytes):
            cursor.at += pair_bytes
        elif begins_with(cursor, expected, key_bytes):
            cursor.at += key_bytes
            if value is None:
                value = PyDict_Copy(template.value)
            set_pair(value, tuple_item(<PyObject*>template.keys, i), get_part(cursor, depth))
            template.differences_count += 1
        else:
            cursor.at = pairs
            return None
        expected += pair_bytes
    return PyDict_Copy(template.value) if value is None else value


cdef inline bint begins_with(Cursor* cursor, const char* expected, size_t size_bytes) noexcept:
    return <size_t>(cursor.end - cursor.at) >= size_bytes and equal_bytes(cursor.at, expected, size_bytes)


cdef Template make_template(const char* start, const char* end, size_t count, dict value):
    """The template made of ``value``, whose bytes are those from ``start`` to ``end``."""
    cdef Template template = Template.__new__(Template)
    cdef Cursor pairs = Cursor(at=start, end=end, origin=start)
    cdef size_t i
    if end - start > TEMPLATE_BYTES_MAX or <size_t>len(value) != count:
        return template
    for part in (*value, *value.values()):
        if type(part) not in IMMUTABLE:
            return template
    memcpy(template.content, start, end - start)
    for i in range(2 * count):
        decode_value(&pairs, 0)
        template.ends[i] = <uint8_t>(pairs.at - start)
    template.keys = tuple(value)
    template.value = PyDict_Copy(value)
    return template
