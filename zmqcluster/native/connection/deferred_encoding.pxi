# Deferred encoding of long envelopes. When many bytes are queued, a further long one waits as the values in it.
#
#    long envelope ──queued_bytes > encoded_bytes_max──> DeferredEnvelope in a SenderQueue ──room──> bytes ──> parts
#
# A peer that has stopped reading thus costs the same memory whether one process sends to it or a thousand. The values
# exist anyway, because the sender or the caller refers to them; an encoded copy of each would be additional.
# A reply is the exception: usually nothing else refers to it, so a service waits for room: see service_queue.pxi.
#
# Rule: only immutable values are deferred: bytes, str, numbers, pids, and tuples of them; and a copy of a dict that has
# only such values. Everything else is encoded at once, up to QUEUED_BYTES_MAX.

cdef uint64_t ENCODED_BYTES_MAX = 2 * constants.WINDOW_BYTES_MAX       # fills the window at once when it opens
cdef frozenset IMMUTABLE_TYPES = frozenset((bytes, str, int, float, bool, type(None), Pid, Ref))
cdef enum:
    IMMUTABLE_PARTS_MAX = 64            # parts checked per message; one with more parts is encoded at once


@cython.final
cdef class DeferredEnvelope:
    """An envelope that is not encoded yet: its first bytes, and the values after them; None if it is not needed."""
    cdef bytes head
    cdef tuple values
    cdef uint64_t timeout_ms            # of a call, after its values; 0: none
    cdef size_t size_bytes
    cdef bint is_reply


cdef int defer_envelope(PeerConnection connection, uint64_t sender, Py_ssize_t mark, Py_ssize_t start, object dest,
                        tuple values, Call call) except -1:
    """End the envelope that begins at ``mark``. If ``values``, encoded from ``start`` on, are immutable, defer it."""
    cdef DeferredEnvelope deferred
    if connection.out.used - mark - 4 > MESSAGE_BYTES_MAX or not are_immutable(values):
        return connection.end_envelope_of(sender, mark, dest)
    deferred = DeferredEnvelope.__new__(DeferredEnvelope)
    deferred.head = connection.out.bytes[mark:start]
    deferred.values = tuple([(<dict>value).copy() if type(value) is dict else value for value in values])
    deferred.size_bytes = connection.out.used - mark
    deferred.is_reply = connection.out.bytes[mark + 4] == <char>REPLY
    if deferred.is_reply:
        connection.deferred_reply_bytes += deferred.size_bytes
    connection.discard_envelope(mark)
    if mark == HEADER_BYTES:
        connection.out.used = 0
    if call is not None:
        call.deferred = deferred
        deferred.timeout_ms = timeout_to_send(call)
    if connection.status == PENDING:
        add_pending(connection, dest, sender, deferred)
        connection.deferred_bytes += deferred.size_bytes
        return 0
    connection.sent_count += 1
    add_to_sender_queue(connection, sender, deferred)
    return connection.mark_dirty()


cdef bint are_immutable(tuple values) except -1:
    """Whether these values cannot change, once the dicts among them are copied."""
    cdef int parts_left = IMMUTABLE_PARTS_MAX
    for value in values:
        if type(value) is dict:
            if count_parts(tuple(<dict>value), IMMUTABLE_PARTS_MAX) < 0:
                return False
            value = tuple((<dict>value).values())
        parts_left = count_parts(value, parts_left)
        if parts_left < 0:
            return False
    return True


cdef int count_parts(object value, int parts_left) except -2:
    """Return how many more parts may be checked; -1 if one is mutable, or there are too many."""
    if parts_left == 0:
        return -1
    if type(value) is tuple:
        for part in <tuple>value:
            parts_left = count_parts(part, parts_left)
            if parts_left < 0:
                return -1
        return parts_left
    return parts_left - 1 if type(value) in IMMUTABLE_TYPES else -1


cdef int encode_deferred(PeerConnection connection) except -1:
    """Encode deferred envelopes while there is room; at least one if no encoded one is ready to be sent."""
    cdef SenderQueue queue
    cdef DeferredEnvelope deferred
    while connection.deferred_queues \
            and (connection.queued_bytes <= connection.encoded_bytes_max or not connection.ready_queues):
        queue = connection.deferred_queues.popleft()
        deferred = queue.envelopes.popleft()
        queue.size_bytes -= deferred.size_bytes
        connection.deferred_bytes -= deferred.size_bytes
        if deferred.is_reply:
            connection.deferred_reply_bytes -= deferred.size_bytes
        if deferred.values is None:
            connection.sent_count -= 1
        else:
            queue.envelopes.appendleft(encode_envelope(deferred))
            queue.size_bytes += deferred.size_bytes
            connection.queued_bytes += deferred.size_bytes
        schedule_queue(connection, queue)
    return 0


cdef Frame encode_envelope(DeferredEnvelope deferred):
    cdef Frame frame = Frame.__new__(Frame)
    cdef Buffer buffer
    buffer.bytes = NULL
    buffer.used = buffer.room = 0
    try:
        reserve(&buffer, HEADER_BYTES + deferred.size_bytes)
        memcpy(buffer.bytes + HEADER_BYTES, <const char*>deferred.head, len(deferred.head))
        buffer.used = HEADER_BYTES + len(deferred.head)
        for value in deferred.values:
            encode_value(&buffer, value, 0)
        if deferred.timeout_ms:
            put_varint(&buffer, deferred.timeout_ms)
        store32(buffer.bytes + HEADER_BYTES, <uint32_t>(buffer.used - HEADER_BYTES - 4))
    finally:
        frame.memory = frame.at = buffer.bytes      # the frame frees it
        frame.size_bytes = buffer.used
    return frame
