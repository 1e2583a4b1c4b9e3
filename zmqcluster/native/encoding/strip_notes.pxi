"""Notes are removed from encoded values, and put back, without decoding them: the result is version 1 of the format.

    [noted(Entry, names), 7, 9:00+01:00]  ──split_notes──>  [Entry, 7, 9:00+01:00],  table [names],  indexes 1 0

There is an index for each datetime, time and message, in the order of the bytes: 0 if it has no note, else the number
of its note in the table. A value whose note stays is copied whole. A set is sorted again after its elements changed.
"""

cdef tuple RANKS = (b"\x00", b"\x01", b"\x02")


@cython.final
cdef class Rewriter:
    """Copies values from a cursor to a buffer of its own. It removes notes, or adds those of ``table``."""

    cdef Buffer out
    cdef int rank_max
    cdef dict numbers  # of the removed notes, each the rank and the array; None: they are dropped
    cdef list indexes
    cdef list table  # the notes to add; None: notes are removed
    cdef Cursor next_index

    def __dealloc__(self):
        free(self.out.bytes)

    cdef bytes result(self, size_t start):
        return PyBytes_FromStringAndSize(self.out.bytes + start, self.out.used - start)

    cdef inline int copy(self, const char* start, const char* end) except -1:
        memcpy(reserve(&self.out, end - start + 1), start, end - start)
        self.out.used += end - start
        return 0

    cdef int rewrite_all(self, const char* start, size_t size_bytes) except -1:
        cdef Cursor cursor = Cursor(at=start, end=start + size_bytes, origin=start)
        return self.rewrite(&cursor, 0)

    cdef int rewrite(self, Cursor* cursor, int depth) except -1:
        """Rewrite all that is left. The header of a list or dict has no length in bytes, so it is copied as it is."""
        cdef const char* copied = cursor.at
        cdef const char* start
        cdef uint8_t tag
        if depth > depth_max:
            raise_too_deep(cursor, cursor.at)
        while cursor.at < cursor.end:
            start = cursor.at
            tag = <uint8_t>start[0]
            if tag < 0xa0 or tag >= 0xe0:
                cursor.at += 1
            elif 0xdc <= tag <= 0xdf:
                cursor.at += 1
                take_fixed(cursor, start, tag)
            elif is_extension(tag):
                self.copy(copied, start)
                self.rewrite_extension(cursor, depth)
                copied = cursor.at
            else:
                skip_value(cursor, 0)
        return self.copy(copied, cursor.at)

    cdef int rewrite_extension(self, Cursor* cursor, int depth) except -1:
        cdef const char* start = cursor.at
        cdef Cursor payload, inner
        cdef int code = get_extension_header(cursor, &payload)
        cdef uint64_t rank
        if code == 15:
            rank = get_unsigned(&payload)
            if self.table is not None or rank > <uint64_t>self.rank_max:
                return self.copy(start, cursor.at)
            code = get_extension_header(&payload, &inner)
            if self.numbers is not None:
                note = RANKS[rank] + payload.at[:payload.end - payload.at]
                self.indexes.append(self.numbers.setdefault(note, len(self.numbers) + 1))
            return self.rewrite_payload(&inner, code, depth)
        if code == 7 or code == 11 or code == 13:
            if self.table is not None:
                return self.add_note(&payload, code, depth)
            if self.numbers is not None:
                self.indexes.append(0)
        return self.rewrite_payload(&payload, code, depth)

    cdef int add_note(self, Cursor* payload, int code, int depth) except -1:
        cdef uint64_t index = 0
        cdef size_t start
        cdef bytes note
        get_varint(&self.next_index, &index)
        if index == 0:
            return self.rewrite_payload(payload, code, depth)
        if index > <uint64_t>len(self.table) or not self.table[index - 1]:
            raise_decode_error(payload, payload.at, "malformed note")
        note = self.table[index - 1]
        start = open_noted(&self.out, <uint8_t>PyBytes_AS_STRING(note)[0], False)
        self.rewrite_payload(payload, code, depth)
        self.copy(PyBytes_AS_STRING(note) + 1, PyBytes_AS_STRING(note) + PyBytes_GET_SIZE(note))
        close_extension(&self.out, 15, start, False)
        return 0

    cdef int rewrite_payload(self, Cursor* payload, int code, int depth) except -1:
        cdef bint wide = payload.end - payload.at > 0xff
        cdef size_t start = open_extension(&self.out, wide)
        if (code == 2 or code == 3) and self.table is None:
            self.rewrite_set(payload, depth + 1)
        elif code == 1 or code == 2 or code == 3 or code == 11:
            self.rewrite(payload, depth + 1)
        else:
            self.copy(payload.at, payload.end)
        close_extension(&self.out, code, start, wide)
        return 0

    cdef int rewrite_set(self, Cursor* payload, int depth) except -1:
        cdef size_t count = get_count(payload), start, _
        cdef Cursor element = payload[0]
        cdef list pieces = [], indexes = self.indexes
        put_count(&self.out, count, 0x90, 0xdc)
        start = self.out.used
        for _ in range(count):
            element.at = payload.at
            skip_value(payload, depth)
            element.end = payload.at
            self.indexes = []
            self.rewrite(&element, depth)
            pieces.append((self.result(start), self.indexes))
            self.out.used = start
        pieces.sort()
        self.indexes = indexes
        for piece, own_indexes in pieces:
            put_encoded(&self.out, piece)
            if self.numbers is not None:
                self.indexes.extend(own_indexes)
        return 0


cdef bint may_have_notes(const char* start, size_t size_bytes) noexcept:
    return memchr(start, 15, size_bytes) != NULL


cdef int strip_notes(Buffer* buffer, size_t start, int rank_max) except -1:
    """Remove the notes up to a rank from the values after ``start``."""
    cdef Rewriter rewriter
    if not may_have_notes(buffer.bytes + start, buffer.used - start):
        return 0
    rewriter = Rewriter.__new__(Rewriter)
    rewriter.rank_max = rank_max
    rewriter.rewrite_all(buffer.bytes + start, buffer.used - start)
    buffer.used = start
    memcpy(reserve(buffer, rewriter.out.used), rewriter.out.bytes, rewriter.out.used)
    buffer.used += rewriter.out.used
    return 0


def without_notes(bytes encoded not None, int rank_max):
    """Return encoded values without their notes up to this rank."""
    cdef Rewriter rewriter
    if not may_have_notes(encoded, len(encoded)):
        return encoded
    rewriter = Rewriter.__new__(Rewriter)
    rewriter.rank_max = rank_max
    rewriter.rewrite_all(encoded, len(encoded))
    return rewriter.result(0)


def split_notes(bytes encoded not None):
    """Return an encoded value without the notes that are not essential, the table of these, and the indexes."""
    cdef Rewriter rewriter = Rewriter.__new__(Rewriter)
    rewriter.rank_max = DETAIL
    rewriter.numbers = {}
    rewriter.indexes = []
    rewriter.rewrite_all(encoded, len(encoded))
    plain = rewriter.result(0)
    rewriter.out.used = 0
    for index in rewriter.indexes:
        put_varint(&rewriter.out, index)
    return plain, list(rewriter.numbers), rewriter.result(0)


def join_notes(bytes encoded not None, list table not None, bytes indexes not None):
    """Return an encoded value with the notes that ``split_notes`` has removed. Raises DecodeError."""
    cdef Rewriter rewriter = Rewriter.__new__(Rewriter)
    rewriter.table = table
    rewriter.next_index.origin = rewriter.next_index.at = PyBytes_AS_STRING(indexes)
    rewriter.next_index.end = rewriter.next_index.at + PyBytes_GET_SIZE(indexes)
    rewriter.rewrite_all(encoded, len(encoded))
    return rewriter.result(0)


def split_parts(encoded):
    """Return the bytes of each element of an encoded list, or of each key and value of a dict. Raises DecodeError."""
    cdef Cursor cursor = cursor_of(encoded)
    cdef const char* start = cursor.at
    cdef uint8_t tag = <uint8_t>start[0] if start < cursor.end else 0
    if not 0x80 <= tag < 0xa0 and not 0xdc <= tag <= 0xdf:
        raise_decode_error(&cursor, start, "neither a list nor a dict")
    cursor.at += 1
    cdef uint64_t count = tag & 15 if tag < 0xa0 else take_fixed(&cursor, start, tag)
    return split_rest(encoded, &cursor, 2 * count if tag < 0x90 or tag >= 0xde else count)


def split_values(encoded, uint64_t count):
    """``split_parts`` for ``count`` values without a header."""
    cdef Cursor cursor = cursor_of(encoded)
    return split_rest(encoded, &cursor, count)


cdef Cursor cursor_of(object encoded) except *:
    """``encoded`` is bytes, or a viewable."""
    if is_viewable(encoded):
        return cursor_of_view(encoded)
    cdef const char* start = PyBytes_AsString(encoded)
    return Cursor(at=start, end=start + PyBytes_GET_SIZE(encoded), origin=start)


cdef list split_rest(object encoded, Cursor* cursor, uint64_t count):
    cdef const char* start
    cdef uint64_t _
    cdef list parts = []
    for _ in range(count):
        start = cursor.at
        skip_value(cursor, 1)
        if type(encoded) is bytes:
            parts.append(start[:cursor.at - start])
        else:
            parts.append(encoded[start - cursor.origin:cursor.at - cursor.origin])
    if cursor.at != cursor.end:
        raise_decode_error(cursor, cursor.at, f"{cursor.end - cursor.at} bytes after the value")
    return parts
