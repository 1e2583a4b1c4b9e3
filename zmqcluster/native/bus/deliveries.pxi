# A message on its way through one node: its topic and its encoded value.
#
# Rule: it refers only to texts and payloads. So the rings that hold it can hide it from the garbage collector.

from posix.time cimport CLOCK_REALTIME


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


cdef inline uint64_t wall_clock_ns() noexcept:
    cdef timespec now
    clock_gettime(CLOCK_REALTIME, &now)
    return <uint64_t>now.tv_sec * 1000000000ULL + <uint64_t>now.tv_nsec
