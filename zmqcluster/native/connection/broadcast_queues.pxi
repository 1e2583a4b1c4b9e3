# Broadcasts on a PeerConnection: where they wait, and which publishers are paused for them.
#
#    BROADCAST | content          peer_broadcasts.pxi encodes the content, once for all nodes, and decodes it
#
# While the connection keeps up, a broadcast shares its frame with all other envelopes. When it falls behind, the
# broadcasts of each publisher wait in that publisher's SenderQueue (flow_control.pxi). The publisher's later messages
# wait behind them, so its order holds, but the calls, replies and broadcasts of all other processes pass.
#
# The bytes of waiting broadcasts are counted apart from those of direct messages, so that neither takes the room of the
# other. This file sets no bound on them, and pauses a publisher only while ``paces_publishers`` is set:
# runtime/broadcasts decides both. It also holds the queues until the peer has said what it wants, because the first
# part of a long broadcast commits the connection to all the others.
#
# One legal broadcast may exceed those bounds. The newest *huge* one that waits therefore does not count for them.

cdef uint64_t HUGE_BROADCAST_BYTES = constants.HUGE_BROADCAST_BYTES

# Broadcasts in shared frames count as direct messages. This is little enough never to keep a sender of those paused.
cdef uint64_t SHARED_BROADCAST_BYTES_MAX = constants.BUSY_BYTES // 2 - constants.LONG_ENVELOPE_BYTES

# A frame of short broadcasts is sent at this length. It stays short enough for ``out`` to keep its memory.
cdef uint64_t BROADCASTS_BYTES_FLUSH = constants.LONG_ENVELOPE_BYTES - constants.FRAME_BYTES_FIRST

cdef enum:
    QUEUE_BYTES = 1024                  # the memory of an empty SenderQueue, with its deque
    BATCH_BYTES_MAX = 16 * 1024         # short broadcasts share a frame up to this size, which is never sent in parts


cdef struct EnvelopePlace:
    uint64_t frame                      # see ``current_frame``
    size_t start, end                   # offsets in that frame


cdef class PayloadFrame(Frame):
    """In a SenderQueue: an envelope whose end need not lie in the frame."""
    cdef LongPayload payload            # if not None, the last bytes of ``size_bytes``: all connections share them


@cython.final
cdef class BroadcastFrame(PayloadFrame):
    """One broadcast, or a batch of short ones."""


cdef inline LongPayload payload_of(Frame frame):
    if isinstance(frame, PayloadFrame):
        return (<PayloadFrame>frame).payload
    return None


def running_sender():
    """Return the id under which a connection keeps the order of what the running code sends; 0 outside a process."""
    return running_id()


cdef inline Py_ssize_t write_broadcast(PeerConnection connection, Content* content) except -1:
    """Begin an envelope with this content, and return its offset."""
    cdef Py_ssize_t mark = connection.begin_envelope(BROADCAST, None)
    cdef size_t size_bytes = STAMP_BYTES + content.head_bytes + content.payload_bytes
    if connection.out.room - connection.out.used < size_bytes:
        reserve_for_envelope(connection, mark, size_bytes)
    cdef char* at = connection.out.bytes + connection.out.used
    if content.stamp_bytes:
        memcpy(at, content.stamp, STAMP_BYTES)
        at += STAMP_BYTES
    memcpy(at, content.head, content.head_bytes)
    at += content.head_bytes
    memcpy(at, content.payload, content.payload_bytes)
    connection.out.used = at + content.payload_bytes - connection.out.bytes
    return mark


cdef int reserve_for_envelope(PeerConnection connection, Py_ssize_t mark, size_t size_bytes) except -1:
    try:
        reserve(&connection.out, size_bytes)
    except BaseException:
        connection.discard_envelope(mark)
        raise
    return 0


cdef bint send_broadcast(PeerConnection connection, uint64_t sender, Content* content) except -1:
    """Send a broadcast. Return whether it has to wait in a queue."""
    cdef Py_ssize_t mark
    if connection.status != UP:
        return False
    if content.long_payload != NULL:
        return queue_long_broadcast(connection, sender, content)
    mark = write_broadcast(connection, content)
    if not must_queue(connection, sender, mark):
        end_shared_broadcast(connection, sender, mark)
        return False
    queue_broadcast(connection, sender, mark)
    return True


cdef inline int end_shared_broadcast(PeerConnection connection, uint64_t sender, Py_ssize_t mark) except -1:
    if ends_frame(connection, connection.out.used, connection.out.used - mark):
        return connection.end_envelope_of(sender, mark, None)
    store32(connection.out.bytes + mark, <uint32_t>(connection.out.used - mark - 4))
    connection.writing = 0
    connection.sent_count += 1
    return connection.mark_dirty()


cdef inline bint ends_frame(PeerConnection connection, size_t frame_bytes, size_t broadcast_bytes) noexcept:
    """Whether a broadcast may cause an early frame. Nobody awaits an answer, and each frame wakes three threads.

    Only within one host are the parts long enough for BROADCASTS_BYTES_FLUSH. Any other link may be slow.
    """
    if broadcast_bytes >= FRAME_BYTES_FIRST:
        return True
    if frame_bytes < FRAME_BYTES_FLUSH:
        return False
    return frame_bytes >= min(BROADCASTS_BYTES_FLUSH, connection.frame_sender.part_bytes_max // 4)


cdef inline uint64_t current_frame(PeerConnection connection) except? 0:
    """Return the number of shared frames before the one in ``out``."""
    return connection.shared_count + len(connection.shared_frames)


cdef inline bint is_last_unsent(PeerConnection connection, EnvelopePlace* place) except -1:
    """Whether an envelope is still in ``out``, and nothing has followed it."""
    if connection.status != UP or connection.writing or connection.flushing or connection.sender_queues is not None:
        return False
    return connection.out.used == place.end and current_frame(connection) == place.frame


cdef int overwrite_broadcast(PeerConnection connection, EnvelopePlace* place, Content* content) except -1:
    """Replace the envelope for which ``is_last_unsent`` holds. If there is no memory for that, it stays."""
    reserve(&connection.out, STAMP_BYTES + content.head_bytes + content.payload_bytes)
    connection.out.used = place.start
    write_broadcast(connection, content)
    place.end = connection.out.used
    store32(connection.out.bytes + place.start, <uint32_t>(place.end - place.start - 4))
    connection.writing = 0
    return 0


cdef int send_broadcast_notice(PeerConnection connection, bytes head, uint64_t sender) except -1:
    """Send a short envelope without a payload, in order with the envelopes of ``sender``. It is always accepted."""
    cdef Content content = plain_content(head, len(head), None)
    if connection.status != UP:
        return 0
    cdef Py_ssize_t mark = write_broadcast(connection, &content)
    connection.end_envelope_of(sender, mark, None)
    if sender == NO_SENDER:             # as for internal traffic: no later broadcast in a queue passes it
        connection.internal_end_count = last_shared_frame(connection)
    return 0


cdef inline bint must_queue(PeerConnection connection, uint64_t sender, Py_ssize_t mark) except -1:
    if connection.out.used - mark > LONG_ENVELOPE_BYTES:
        return True
    if queue_of(connection, sender) is not None:
        return True
    return connection.shared_bytes + mark > SHARED_BROADCAST_BYTES_MAX


cdef int queue_broadcast(PeerConnection connection, uint64_t sender, Py_ssize_t mark) except -1:
    """End the envelope that begins at ``mark``, and move it to the queue of its publisher."""
    cdef size_t size_bytes = connection.out.used - mark
    cdef const char* envelope = connection.out.bytes + mark
    cdef SenderQueue queue = queue_of(connection, sender)
    cdef BroadcastFrame frame
    store32(connection.out.bytes + mark, <uint32_t>(size_bytes - 4))
    connection.discard_envelope(mark if mark > HEADER_BYTES else 0)     # its bytes stay until the next one is written
    last = None if queue is None else last_of(queue.envelopes)
    if may_extend(connection, last, size_bytes):
        append_envelope(<BroadcastFrame>last, envelope, size_bytes)
    else:
        frame = BroadcastFrame.__new__(BroadcastFrame)
        frame.size_bytes = HEADER_BYTES
        append_envelope(frame, envelope, size_bytes)
        queue = append_to_queue(connection, sender, frame)
    return count_queued_broadcast(connection, queue, size_bytes)


cdef bint queue_long_broadcast(PeerConnection connection, uint64_t sender, Content* content) except -1:
    """``send_broadcast`` that does not copy the payload."""
    cdef char start[5]
    cdef LongPayload payload = <LongPayload>content.long_payload
    cdef size_t length = 1 + content.stamp_bytes + content.head_bytes + payload.size_bytes
    if connection.writing:
        raise LinkBusy(connection.node, "a value sent a message while it was encoded")
    payload.check_process()
    store32(start, <uint32_t>length)
    start[4] = BROADCAST
    cdef BroadcastFrame frame = BroadcastFrame.__new__(BroadcastFrame)
    frame.size_bytes = HEADER_BYTES
    append_envelope(frame, start, sizeof(start))
    append_envelope(frame, content.stamp, content.stamp_bytes)
    append_envelope(frame, content.head, content.head_bytes)
    frame.payload = payload
    frame.size_bytes += payload.size_bytes
    count_queued_broadcast(connection, append_to_queue(connection, sender, frame), 4 + length)
    if payload.segment is not None:     # a reference is short, so it seldom has to wait
        flush_connection(connection)
    return queue_of(connection, sender) is not None


cdef inline int count_queued_broadcast(PeerConnection connection, SenderQueue queue, size_t size_bytes) except -1:
    """Count the broadcast at the end of ``queue``."""
    if size_bytes > HUGE_BROADCAST_BYTES:
        connection.huge_frame = last_of(queue.envelopes)
        connection.huge_sender = queue.sender
        connection.huge_bytes = size_bytes
    note_writer(queue, size_bytes)
    queue.broadcast_bytes += size_bytes
    connection.broadcast_bytes += size_bytes
    connection.sent_count += 1
    return connection.mark_dirty()


cdef inline bint is_batch(object frame) noexcept:
    """Whether ``frame`` may hold several envelopes."""
    return type(frame) is BroadcastFrame and (<Frame>frame).size_bytes <= BATCH_BYTES_MAX


cdef inline bint may_extend(PeerConnection connection, object frame, size_t size_bytes) noexcept:
    """Whether a broadcast of ``size_bytes`` may be added to ``frame``, the last one of its queue."""
    if type(frame) is not BroadcastFrame or connection.flushing:        # the frame may be in the hands of frame_sender
        return False
    if (<Frame>frame).after_shared_count < connection.internal_end_count:       # it would overtake a registration
        return False
    return (<Frame>frame).size_bytes + size_bytes <= BATCH_BYTES_MAX


cdef int append_envelope(BroadcastFrame frame, const char* envelope, size_t size_bytes) except -1:
    cdef char* memory = <char*>realloc(frame.memory, frame.size_bytes + size_bytes)
    if memory == NULL:
        raise MemoryError
    memcpy(memory + frame.size_bytes, envelope, size_bytes)
    frame.memory = frame.at = memory
    frame.size_bytes += size_bytes
    return 0


cdef inline int subtract_broadcast(PeerConnection connection, SenderQueue queue, Frame frame,
                                   size_t size_bytes) except -1:
    queue.broadcast_bytes -= size_bytes
    connection.broadcast_bytes -= size_bytes
    if frame is connection.huge_frame:
        connection.huge_bytes -= size_bytes
        if connection.huge_bytes == 0:
            connection.huge_frame = None
    return 0


cdef int replace_broadcasts(PeerConnection connection, SenderQueue queue, object replacement_for) except -1:
    """Offer each broadcast for replacement that has a frame of its own, and of which no part is sent."""
    for index, frame in enumerate(queue.envelopes):
        if type(frame) is BroadcastFrame and not is_batch(frame) and (index > 0 or queue.first_sent_bytes == 0):
            replace_broadcast(connection, queue, frame, replacement_for)
    return 0


cdef int replace_broadcast(PeerConnection connection, SenderQueue queue, BroadcastFrame frame,
                           object replacement_for) except -1:
    """The notice takes the place of the stamp, the head and the payload, in the same envelope."""
    cdef size_t before_bytes = frame.size_bytes
    cdef size_t apart_bytes = 0 if frame.payload is None else frame.payload.size_bytes
    cdef const char* head_at = frame.at + HEADER_BYTES + 5
    cdef Cursor cursor = Cursor(at=head_at, end=frame.at + before_bytes - apart_bytes, origin=head_at)
    try:
        skip_stamp(&cursor)
        head = decode_value(&cursor, 0)
        if type(head) is int:           # the condition of a kept broadcast holds for the notice too
            head_at = cursor.at
            skip_stamp(&cursor)
            head = decode_value(&cursor, 0)
    except DecodeError:                 # the peer judges it, and reports it if it cannot decode it either
        return 0
    cdef bytes notice = replacement_for(head)
    if notice is None or len(notice) >= frame.at + before_bytes - head_at:
        return 0
    frame.payload = None
    frame.size_bytes = head_at - frame.at
    append_envelope(frame, notice, len(notice))
    store32(frame.at + HEADER_BYTES, <uint32_t>(frame.size_bytes - HEADER_BYTES - 4))
    return subtract_broadcast(connection, queue, frame, before_bytes - frame.size_bytes)


cdef uint64_t broadcast_bytes_of(PeerConnection connection, uint64_t sender) except? 0:
    cdef SenderQueue queue = queue_of(connection, sender)
    return 0 if queue is None else queue.broadcast_bytes


cdef uint64_t charged_broadcast_bytes(PeerConnection connection, uint64_t sender) except? 0:
    """What counts towards the bound of one publisher. It stays within that if the running process is paused instead."""
    cdef SenderQueue queue = queue_of(connection, sender)
    if queue is None:
        return 0
    cdef uint64_t size_bytes = queue.broadcast_bytes
    if sender == connection.huge_sender:
        size_bytes -= connection.huge_bytes
    if connection.paces_publishers and is_filled_by_others(queue):
        return min(size_bytes, BUFFER_BYTES_MAX)
    return size_bytes


cdef inline uint64_t broadcast_memory_bytes(PeerConnection connection) except? 0:
    cdef Py_ssize_t queues_count = 0 if connection.sender_queues is None else len(connection.sender_queues)
    return connection.broadcast_bytes - connection.huge_bytes + QUEUE_BYTES * queues_count


# --- pausing publishers
cdef bint is_publisher_ahead(PeerConnection connection, uint64_t sender, uint64_t limit_bytes) except -1:
    """Whether too many of its broadcasts wait. If those of many publishers do, each may have only one."""
    cdef uint64_t own_bytes = broadcast_bytes_of(connection, sender)
    return own_bytes > limit_bytes or (own_bytes > 0 and connection.broadcast_bytes > BUSY_SENDERS_MAX * limit_bytes)


cdef int pause_if_ahead(PeerConnection connection, uint64_t sender) except -1:
    if connection.paces_publishers and may_pause(None) and is_publisher_ahead(connection, sender, BUSY_BYTES):
        pause_publisher(connection, running_process())
    return 0


cdef int pause_publisher(PeerConnection connection, Process process) except -1:
    if process not in connection.paused_publishers:
        connection.paused_publishers[process] = None
        process.pause_count += 1
        connection.scheduler.call_hook("on_overload", ("sender_paused", connection.node, 1))
    return 0


cdef int resume_publishers(PeerConnection connection) except -1:
    """Resume those whose broadcasts have been sent to the half of the limit; all if the connection paces none."""
    cdef Process process
    for process in list(connection.paused_publishers):
        if process.exited or not connection.paces_publishers \
                or not is_publisher_ahead(connection, process.sender_id, BUSY_BYTES // 2):
            del connection.paused_publishers[process]
            resume_process(process)
    return 0
