# Long envelopes between nodes of one host: their bytes lie in shared memory, and the frame says where.
#
#    the first long envelope    OFFER, then its parts ──>    maps the sender's segment
#                               <── ACCEPT                   no answer if it cannot
#    from then on               REFERENCE ──>                locks the slot, and handles the envelope
#    lets go of the slot        <── acknowledgement
#
# A reference takes the place of an envelope's parts, also of those that were sent already. The bytes in the slot count
# as bytes of its frame, so order, window and acknowledgements are as on the socket. Without a free slot the parts are
# sent. network/transport/shared_memory has the slots and the locks.

cdef enum:
    MEMORY_OFFER = 0                    # + a value
    MEMORY_ACCEPT = 1
    MEMORY_REFERENCE = 2                # + u64 number of the sender queue, u32 offset, u32 length, head of its envelope
    REFERENCE_BYTES = 18                # from the kind to that head
    REFERENCE_HEAD_BYTES_MAX = 16 * 1024


# --- sending

cdef bint send_by_memory(PeerConnection connection, SenderQueue queue, Frame frame) except -1:
    """Send the offer, or a reference to the first envelope of ``queue``. False: the envelope needs the socket."""
    sharing = connection.sharing
    if not sharing.has_offered:
        offer = sharing.offer()
        if offer is not None:
            send_memory_notice(connection, MEMORY_OFFER, encode(offer))
            connection.queues_turn_end_bytes = 0
        return True
    if sharing.accepted_segment is None:
        return False
    cdef size_t envelope_bytes = frame.size_bytes - HEADER_BYTES - 4
    cdef LongPayload payload = payload_of(frame)
    cdef LongPayload slot = None
    if payload is None:
        slot = copy_to_slot(sharing, frame.at + HEADER_BYTES + 4, envelope_bytes)
    elif envelope_bytes - payload.size_bytes <= REFERENCE_HEAD_BYTES_MAX:
        slot = slot_with(sharing, payload)
    if slot is None:
        return False
    if push_reference(connection, queue, frame, slot) and connection.status == UP:
        if queue.first_sent_bytes:
            connection.begun_bytes -= envelope_bytes
        subtract_sent(connection, queue, frame, 4 + envelope_bytes - queue.first_sent_bytes)
        queue.first_sent_bytes = 0
        queue.envelopes.popleft()
        next_queue(connection, queue)
    return True


cdef LongPayload slot_with(object sharing, LongPayload payload):
    if payload.segment is sharing.accepted_segment:
        return payload
    if payload.shared_copy is None or payload.shared_copy.segment is not sharing.accepted_segment:
        payload.shared_copy = copy_to_slot(sharing, payload.at, payload.size_bytes)
    return payload.shared_copy


cdef LongPayload copy_to_slot(object sharing, const char* at, size_t size_bytes):
    cdef LongPayload slot = sharing.allocate(size_bytes)
    if slot is not None:
        memcpy(slot.at, at, size_bytes)
        slot.size_bytes = size_bytes
    return slot


cdef bint push_reference(PeerConnection connection, SenderQueue queue, Frame frame, LongPayload slot) except -1:
    cdef FrameSender frame_sender = connection.frame_sender
    cdef char start[HEADER_BYTES + 4 + REFERENCE_BYTES]
    cdef char* reference = start + HEADER_BYTES + 4
    cdef size_t head_bytes = frame.size_bytes - HEADER_BYTES - 4 - slot.size_bytes
    cdef size_t counted_bytes = sizeof(start) + head_bytes + slot.size_bytes
    write_header(connection, start, connection.sequence + 1)
    store32(start + HEADER_BYTES, <uint32_t>(REFERENCE_BYTES + head_bytes))
    reference[0] = MEMORY
    reference[1] = MEMORY_REFERENCE
    store64(reference + 2, queue.sender)
    store32(reference + 10, <uint32_t>(slot.at - slot.segment.at))
    store32(reference + 14, <uint32_t>slot.size_bytes)
    connection.lent_slots = connection.sharing.lent_slots
    cdef list lent = connection.lent_slots
    lent.append((connection.sent_bytes + counted_bytes, slot))      # first, because the push may end the session
    cdef bint was_taken = frame_sender.push_two(start, sizeof(start), frame.at + HEADER_BYTES + 4, head_bytes)
    if not was_taken:
        lent.pop()
    return count_frame(connection, was_taken, counted_bytes)


cdef int send_memory_notice(PeerConnection connection, char notice, bytes content) except -1:
    cdef Py_ssize_t mark = connection.begin_envelope(MEMORY, None)
    cdef char* at = reserve(&connection.out, 1 + len(content))
    at[0] = notice
    memcpy(at + 1, <const char*>content, len(content))
    connection.out.used += 1 + len(content)
    connection.sent_count -= 1          # like a part, it counts as no envelope
    return connection.end_envelope_of(NO_SENDER, mark, None)


cdef int release_acked_slots(PeerConnection connection) except -1:
    while connection.lent_slots and connection.lent_slots[0][0] <= connection.acked_bytes:
        del connection.lent_slots[0]
    if not connection.lent_slots:
        connection.lent_slots = None
    return 0


cdef int end_sharing(PeerConnection connection) except -1:
    if connection.sharing is not None:
        connection.sharing.close()
    connection.sharing = connection.lent_slots = None
    return 0


# --- receiving

cdef int receive_by_memory(Scheduler scheduler, PeerConnection connection, const char* at, uint32_t length) except -1:
    if length >= REFERENCE_BYTES and at[1] == MEMORY_REFERENCE:
        receive_reference(scheduler, connection, at, length)
    elif length > 2 and at[1] == MEMORY_OFFER:
        if connection.sharing.accept(decode(at[2:length])):
            send_memory_notice(connection, MEMORY_ACCEPT, b"")
    elif length == 2 and at[1] == MEMORY_ACCEPT:
        connection.sharing.on_accepted()
    else:
        raise FramingError("a malformed envelope about shared memory")
    return 0


cdef int receive_reference(Scheduler scheduler, PeerConnection connection, const char* at, uint32_t length) except -1:
    cdef uint32_t size_bytes = load32(at + 14)
    cdef bint has_head = length > REFERENCE_BYTES
    if not 0 < size_bytes <= MESSAGE_BYTES_MAX or (has_head and <uint8_t>at[REFERENCE_BYTES] not in (BROADCAST, ITEMS)):
        raise FramingError("a malformed reference to shared memory")
    cdef LongPayload slot = connection.sharing.borrow(load32(at + 10), size_bytes)
    cdef PartialEnvelope replaced = connection.partial_envelopes.pop(load64(at + 2), None)
    if replaced is not None:
        connection.partial_bytes -= replaced.buffer.used
    if has_head:
        receive_long(scheduler, connection, at + REFERENCE_BYTES, length - REFERENCE_BYTES, slot)
    else:
        receive_long(scheduler, connection, slot.at, size_bytes, slot)
    connection.received_bytes += size_bytes
    return 0
