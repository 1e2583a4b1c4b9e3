# The headers of a message. They are the beginning of its payload, so whatever keeps, counts or sends that has them too.
#
#    payload    0xc1 | u16 length | a map of texts | value           or the value alone
#
# A subscription's reader decodes them. They are cut off for mailboxes and tools.
# One header is the codec's, and the program does not see it: see native/encoding/enum_values.pxi. It is the only one
# that the arguments and results of services have.
# Rule: a payload whose headers leave no value counts as a value, which nobody can decode.

from zmqcluster.native.codec import ENUM_HEADER

cdef enum:
    HEADERS = 0xc1                      # the only byte with which no value begins
    HEADERS_START_BYTES = 3


def headers_prefix(bytes encoded not None):
    """Return what precedes the value, for an encoded map of less than 64 KiB."""
    return bytes([HEADERS]) + len(encoded).to_bytes(2, "big") + encoded


cdef inline size_t value_offset(const char* payload, size_t size_bytes) noexcept:
    if size_bytes <= HEADERS_START_BYTES or <uint8_t>payload[0] != HEADERS:
        return 0
    cdef size_t offset = HEADERS_START_BYTES + load16(payload + 1)
    return offset if offset < size_bytes else 0


cdef inline bint may_have_headers(object payload) noexcept:
    """A quick test that never misses any."""
    return type(payload) is not bytes or <uint8_t>PyBytes_AS_STRING(payload)[0] == HEADERS


cdef const char* start_of_payload(object payload) except NULL:
    if type(payload) is bytes:
        return PyBytes_AS_STRING(payload)
    (<LongPayload>payload).check_process()
    return (<LongPayload>payload).at


cdef object without_headers(object payload):
    cdef const char* start = start_of_payload(payload)
    cdef size_t offset = value_offset(start, payload_bytes(payload))
    if offset == 0:
        return payload
    if type(payload) is bytes:
        return (<bytes>payload)[offset:]
    return (<LongPayload>payload).rest_from(start + offset)


cdef dict decode_headers(object payload):
    """Return None if it has none. Raises DecodeError."""
    cdef const char* start = start_of_payload(payload)
    cdef size_t offset = value_offset(start, payload_bytes(payload))
    if offset == 0:
        return None
    cdef Cursor cursor = Cursor(at=start + HEADERS_START_BYTES, end=start + offset, origin=start)
    try:
        headers = decode_message(&cursor)
    except Exception as error:          # also that of a class which the bytes name
        raise DecodeError(0, "its headers are malformed") from error
    if type(headers) is not dict:
        raise DecodeError(0, "its headers are no map")
    for name, text in (<dict>headers).items():
        if type(name) is not str or type(text) is not str:
            raise DecodeError(0, "its headers are not all texts")
    return <dict>headers


cdef inline bint is_bytes_with_headers(object payload) noexcept:
    return type(payload) is bytes and <uint8_t>PyBytes_AS_STRING(payload)[0] == HEADERS


cpdef tuple split_enum_values(object payload):
    """Return the codec's header of a payload, or None, and the value without any headers. Raises DecodeError."""
    cdef dict headers = decode_headers(payload)
    if headers is None:
        return None, payload
    return headers.get(ENUM_HEADER), without_headers(payload)
