# A message on its way through one node: its topic and its encoded value.
#
# Rule: it refers only to texts and payloads. So the rings that hold it can hide it from the garbage collector.

from posix.time cimport CLOCK_REALTIME

cdef extern from *:
    void prefetch "__builtin_prefetch"(const void* address) noexcept

cdef enum:
    PREFETCHED_ENTRIES = 4


@cython.final
@cython.no_gc
@cython.freelist(1024)
cdef class Delivery:
    """A message whose value is encoded. An empty payload stands for a gap."""
    cdef readonly str topic
    cdef readonly object payload        # bytes or a LongPayload: its headers, if any, and its value
    cdef readonly str publisher         # its node
    cdef readonly uint64_t number       # among the messages of that node; 0 if it has none, as that of a PubSub
    cdef readonly uint64_t time_ns      # of ``publish``, by the wall clock there; only together with a number
    cdef readonly double routed_s       # on the publisher's node, by the history's clock
    cdef uint32_t size_bytes            # of the payload
    cdef readonly bint is_retained
    cdef uint8_t is_in_budget           # see sinks.pxi
    cdef readonly uint8_t is_protected  # it was published with ``wait=True``: see admission.pxi
    cdef readonly uint8_t can_wait      # its publisher waits for a subscription that is full: see admission.pxi
    cdef uint8_t is_admitted

    def __init__(self, str topic not None, payload, str publisher not None="", *, bint is_retained=False,
                 uint64_t number=0, uint64_t time_ns=0, double routed_s=0.0, bint is_protected=False,
                 bint can_wait=False):
        if type(payload) is not bytes and type(payload) is not LongPayload:
            raise TypeError(f"a payload is bytes, not {type(payload).__name__}")
        self.topic = topic
        self.payload = payload
        self.size_bytes = payload_bytes(payload)
        self.publisher = publisher
        self.is_retained = is_retained
        self.is_protected = is_protected
        self.can_wait = can_wait
        self.number = number
        self.time_ns = time_ns
        self.routed_s = routed_s

    def never_wait(self):
        """Before it is routed: its caller cannot wait for a subscription after all."""
        self.can_wait = False

    @property
    def encoded_value(self):
        """The payload without the headers."""
        return without_headers(self.payload)


cdef inline Delivery new_delivery(str topic, object payload, str publisher):
    cdef Delivery delivery = Delivery.__new__(Delivery)
    delivery.topic = topic
    delivery.payload = payload
    delivery.size_bytes = payload_bytes(payload)
    delivery.publisher = publisher
    return delivery


cdef inline void copy_stamp(Delivery target, Delivery message) noexcept:
    target.number = message.number
    target.time_ns = message.time_ns
    target.routed_s = message.routed_s


cdef inline size_t payload_bytes(object payload) noexcept:
    if type(payload) is bytes:
        return PyBytes_GET_SIZE(payload)
    return (<LongPayload>payload).size_bytes


cdef inline bint is_gap(Delivery delivery) noexcept:
    return delivery.size_bytes == 0


cdef inline void prefetch_oldest(Ring* ring) noexcept:
    """Before a pop: the oldest messages of a long ring have left the processor's caches."""
    cdef PyObject* entry
    if ring.used > 2 * PREFETCHED_ENTRIES:
        prefetch(ring_at(ring, 2 * PREFETCHED_ENTRIES))
        entry = ring_at(ring, PREFETCHED_ENTRIES)
        if Py_TYPE(entry) == <PyTypeObject*>Delivery:
            prefetch(<PyObject*>(<Delivery>entry).payload)


cdef inline uint64_t wall_clock_ns() noexcept:
    cdef timespec now
    clock_gettime(CLOCK_REALTIME, &now)
    return <uint64_t>now.tv_sec * 1000000000ULL + <uint64_t>now.tv_nsec


# === headers
#
# The headers of a message. They are the beginning of its payload, so whatever keeps, counts or sends that has them too.
#
#    payload    0xc1 | u16 length | a map of texts | value           or the value alone
#
# A subscription's reader decodes them. They are cut off for mailboxes and tools.
# One header is the codec's, and the program does not see it: see native/encoding/payloads.pxi. It is the only one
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


# === gaps
#
# A gap stands in a backlog for the messages that a subscription has lost at that place. Its reader gets ``Lagged``.

cdef tuple GAP_CAUSES = ("slow", "invalid", "lost", "unreachable", "crashed")   # the gravest last


@cython.final
@cython.no_gc
cdef class Gap:
    """``count`` is a lower bound. ``publisher`` is None if it is not known, or if there are several."""
    cdef readonly object count
    cdef readonly str cause
    cdef readonly str publisher

    def __init__(self, count, str cause not None, publisher=None):
        if cause not in GAP_CAUSES:
            raise ValueError(f"{cause!r} is no cause of a gap")
        self.count = int(count)
        self.cause = cause
        self.publisher = None if publisher is None else str.__str__(publisher)

    def __repr__(self):
        return f"Gap({self.count}, {self.cause!r}, {self.publisher!r})"

    def __eq__(self, other):
        if type(other) is not Gap:
            return NotImplemented
        return (self.count, self.cause, self.publisher) == (other.count, other.cause, other.publisher)

    cpdef Gap merged(self, Gap earlier):
        """Return one gap for this and an earlier one, if there is any. It has the graver cause."""
        if earlier is None:
            return self
        cdef Gap both = new_gap(self.count + earlier.count, self.cause, None)
        if self.cause != earlier.cause and GAP_CAUSES.index(earlier.cause) > GAP_CAUSES.index(self.cause):
            both.cause = earlier.cause
        if self.publisher == earlier.publisher:
            both.publisher = self.publisher
        return both


cdef inline Gap new_gap(object count, str cause, str publisher):
    cdef Gap gap = Gap.__new__(Gap)
    gap.count = count
    gap.cause = cause
    gap.publisher = publisher
    return gap
