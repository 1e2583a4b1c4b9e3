"""Templates for decoding dicts: a dict is copied from a similar one, and only the values that differ are decoded.

    template  {"op": "credit", "id": 7, "currency": "USD"}    its bytes, and where each key and each value ends
    received  {"op": "credit", "id": 8, "currency": "USD"}    a copy of the template, then id = 8

Messages of one kind have the same keys in the same order, and some of their values rarely change. CPython copies a dict
in a third of the time that it takes to fill one.

Invariant: a template contains only immutable values. After DIFFERENCES_MAX differences it is replaced by the latest
dict, so it follows values that change now and then. Kinds of messages that share a slot replace each other's template.
"""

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
