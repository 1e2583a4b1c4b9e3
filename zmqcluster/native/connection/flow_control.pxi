# Flow control of a PeerConnection: the order in which envelopes are sent, how much may be in flight, and which senders
# are paused.
#
#    envelopes of a turn ──> out ──when full──> shared_frames ──┐
#                                                               ├──in turns, while the window is open──> frame_sender
#    a long envelope, and later ones ──> SenderQueue ──parts────┘
#    of the same sender
#
# ``out`` is sent at the end of the turn, or earlier when it is long: from 2 KiB on, so that the peer can start while
# the turn continues. While the peer has work, ``out`` may grow to three times the bytes that are not acknowledged, up
# to 64 KiB, or to 512 KiB of payloads if the window is large. Short broadcasts fill 126 KiB within one host.
#
# An envelope above LONG_ENVELOPE_BYTES goes into a queue of its sender, and is sent in parts between the frames of
# others, so it does not delay them. The order of its sender holds: the queue begins when the shared frames that were
# written before it are sent, and takes the sender's later envelopes too. Broadcasts that have to wait use the same
# queues: see broadcast_queues.pxi. A frame in a queue also waits for the internal messages in earlier shared frames, so
# that it overtakes no registration.
#
# congestion_window.pxi decides how many bytes may be sent without an acknowledgement.
#
# A process that sends is paused when more than BUSY_BYTES wait for the connection. It runs again when half of them are
# sent. Source: busy_dist_port of Erlang. Calls and signals pause nobody: a caller waits for the reply anyway. A sender
# of long messages is paused when its own queue is full. If many processes send long messages, each is paused after
# every message.
#
# The sequence number and the acknowledgement are written into a frame when it is handed to frame_sender, because
# neither may be lower than in the frame before.

cdef uint64_t ACK_BYTES = constants.ACK_BYTES
cdef uint64_t LONG_ENVELOPE_BYTES = constants.LONG_ENVELOPE_BYTES
cdef uint64_t BUSY_BYTES = constants.BUSY_BYTES
cdef uint64_t QUEUED_BYTES_MAX = constants.BUFFER_BYTES_MAX + constants.MESSAGE_BYTES_MAX   # above it nobody may send
cdef uint64_t BUSY_SENDERS_MAX = constants.WINDOW_BYTES_MAX // constants.BUSY_BYTES
cdef uint64_t PARTIAL_BYTES_MAX = QUEUED_BYTES_MAX + constants.MESSAGE_BYTES_MAX    # the last message may exceed it

cdef enum:
    PART_HEAD_BYTES_MAX = HEADER_BYTES + 4 + 1 + 10 + 1     # of a frame with a part: length, kind, queue number, last
    QUEUES_TURN_BYTES = 16 * 1024       # the queues send this much between two shared frames: each may have very little


@cython.final
cdef class SenderQueue:
    """A long envelope or a broadcast that has to wait, and the later envelopes of the same sender."""
    cdef uint64_t sender
    cdef object envelopes               # a deque: of each its Frame, or a DeferredEnvelope
    cdef size_t first_sent_bytes        # of the first envelope, without its length: sent in parts already
    cdef uint64_t size_bytes            # without broadcast_bytes
    cdef uint64_t broadcast_bytes       # see broadcast_queues.pxi
    cdef uint64_t after_shared_count    # it waits until the connection has sent so many shared frames
    cdef uint64_t writer_id             # the process that wrote last: a worker has several, see senders.pxi
    cdef uint64_t writer_bytes          # what it has written since another one did
    cdef uint64_t server_id             # the last writer that was a durable server


cdef int move_to_sender_queue(PeerConnection connection, uint64_t sender, Py_ssize_t mark) except -1:
    """Move the envelope that begins at ``mark`` to the queue of its sender."""
    cdef size_t size_bytes = connection.out.used - mark
    cdef Frame frame
    if size_bytes > LONG_ENVELOPE_BYTES:
        return add_to_sender_queue(connection, sender, split_out(connection, mark))
    frame = new_frame(size_bytes)
    memcpy(frame.at + HEADER_BYTES, connection.out.bytes + mark, size_bytes)
    connection.out.used = mark if mark > HEADER_BYTES else 0
    return add_to_sender_queue(connection, sender, frame)


cdef Frame new_frame(size_t envelopes_bytes):
    """Return a frame whose header and envelopes are to be written."""
    cdef Frame frame = Frame.__new__(Frame)
    frame.size_bytes = HEADER_BYTES + envelopes_bytes
    frame.memory = frame.at = <char*>malloc(frame.size_bytes)
    if frame.memory == NULL:
        raise MemoryError
    return frame


cdef Frame split_out(PeerConnection connection, size_t mark):
    """Return the envelopes from ``mark`` on as a frame, in the memory of ``out``. Those before it are copied."""
    cdef Frame frame = Frame.__new__(Frame)
    cdef Buffer before
    before.bytes = NULL
    before.used = before.room = 0
    if mark > HEADER_BYTES:
        memcpy(reserve(&before, mark), connection.out.bytes, mark)
        before.used = mark
    frame.memory = connection.out.bytes
    frame.at = frame.memory + mark - HEADER_BYTES
    frame.size_bytes = connection.out.used - mark + HEADER_BYTES
    connection.out = before
    return frame


cdef SenderQueue append_to_queue(PeerConnection connection, uint64_t sender, object envelope):
    """Return the queue of ``sender``, with ``envelope`` at its end. The caller counts the bytes."""
    cdef SenderQueue queue
    if connection.sender_queues is None:
        connection.sender_queues = {}
    queue = connection.sender_queues.get(sender)
    if queue is None:
        queue = connection.sender_queues[sender] = SenderQueue.__new__(SenderQueue)
        queue.sender = sender
        queue.after_shared_count = (
            connection.shared_count + len(connection.shared_frames) + (connection.out.used > HEADER_BYTES))
        queue.envelopes = collections.deque((envelope,))
        schedule_queue(connection, queue)
    else:
        queue.envelopes.append(envelope)
    if type(envelope) is not DeferredEnvelope:
        (<Frame>envelope).after_shared_count = connection.internal_end_count
    return queue


cdef int add_to_sender_queue(PeerConnection connection, uint64_t sender, object envelope) except -1:
    cdef SenderQueue queue = append_to_queue(connection, sender, envelope)
    cdef uint64_t before_bytes = queue.size_bytes
    if type(envelope) is DeferredEnvelope:
        queue.size_bytes += (<DeferredEnvelope>envelope).size_bytes
        connection.deferred_bytes += (<DeferredEnvelope>envelope).size_bytes
    else:
        queue.size_bytes += (<Frame>envelope).size_bytes - HEADER_BYTES
        connection.queued_bytes += (<Frame>envelope).size_bytes - HEADER_BYTES
    note_writer(queue, queue.size_bytes - before_bytes)
    return 0


cdef int schedule_queue(PeerConnection connection, SenderQueue queue) except -1:
    """Put a queue behind the others, which are served round robin; remove an empty one."""
    if not queue.envelopes:
        del connection.sender_queues[queue.sender]
        if not connection.sender_queues:
            connection.sender_queues = None
    elif type(queue.envelopes[0]) is DeferredEnvelope:
        connection.deferred_queues.append(queue)
    else:
        connection.ready_queues.append(queue)
    return 0


cdef bint is_queue_full(PeerConnection connection, int kind) except -1:
    """Whether the running process must not queue more. Calls and replies are limited by the number of callers."""
    cdef SenderQueue queue
    if connection.queued_bytes > QUEUED_BYTES_MAX:
        return True
    if kind == CALL or kind == CALL_METHOD or kind == REPLY:
        return False
    if connection.sender_queues is None:            # pending
        return connection.queued_bytes + connection.deferred_bytes > BUFFER_BYTES_MAX
    queue = connection.sender_queues.get(running_id())
    return queue is not None and queue.size_bytes > BUFFER_BYTES_MAX and not is_filled_by_others(queue)


cdef int finish_frame(PeerConnection connection) except -1:
    """Move the full buffer to shared_frames."""
    connection.shared_bytes += connection.out.used
    connection.shared_frames.append(split_out(connection, HEADER_BYTES))
    return 0


cdef int release_out(PeerConnection connection) except -1:
    """Free a large buffer that is empty."""
    if connection.out.used == 0 and connection.out.room > 4 * FRAME_BYTES_FLUSH:
        free(connection.out.bytes)
        connection.out.bytes = NULL
        connection.out.room = 0
    return 0


# --- sending frames
cdef inline bint may_send(PeerConnection connection) noexcept:
    return connection.status == UP and not connection.blocked \
        and connection.sent_bytes - connection.acked_bytes < connection.window_bytes


cdef inline bint is_flowing(PeerConnection connection) noexcept:
    """Whether a new envelope would follow only those in ``out``."""
    return connection.status == UP and not connection.writing and connection.sender_queues is None \
        and connection.shared_bytes == 0


cdef inline bint has_unsent(PeerConnection connection):
    return connection.out.used > HEADER_BYTES or connection.sender_queues is not None \
        or len(connection.shared_frames) > 0


cdef int flush_connections(Scheduler scheduler) except -1:
    """Send what the processes have written in this turn, to all nodes."""
    cdef PeerConnection connection
    dirty, scheduler.dirty = scheduler.dirty, []
    for connection in dirty:
        connection.dirty = 0
        flush_connection(connection)
        release_out(connection)
    return 0


cdef int flush_connection(PeerConnection connection) except -1:
    """Send what is buffered, as far as frame_sender and the window allow.

    If frame_sender raises, frames may be missing, so the session has to end.
    """
    if connection.flushing or connection.writing or connection.status != UP:
        return 0
    cdef uint64_t broadcast_bytes = connection.broadcast_bytes
    connection.flushing = 1
    try:
        send_frames(connection)
        send_ack(connection)
    except Exception as error:
        connection.blocked = 1
        connection.scheduler.call_hook("on_connection_broken", (connection, f"the connection failed: {error!r}"))
    finally:
        connection.flushing = 0
    if connection.paused_senders:
        resume_senders(connection)
    if connection.internal is not None:
        report_sent(connection)
    if connection.paused_publishers:
        resume_publishers(connection)
    if connection.broadcast_bytes < broadcast_bytes and connection.scheduler.publisher is not None:
        connection.scheduler.publisher.wake_refused()
    return 0


cdef int send_frames(PeerConnection connection) except -1:
    cdef bint is_shared
    while may_send(connection):
        is_shared = connection.out.used > HEADER_BYTES or len(connection.shared_frames) > 0
        if connection.sender_queues is not None and not (connection.holds_broadcasts and connection.broadcast_bytes) \
                and (not is_shared or is_turn_of_queue(connection)):
            send_from_queue(connection)
        elif is_shared:
            send_shared(connection)
            connection.queues_turn_end_bytes = connection.sent_bytes + QUEUES_TURN_BYTES
        else:
            break
    return 0


cdef inline bint is_turn_of_queue(PeerConnection connection) except -1:
    if connection.sent_bytes >= connection.queues_turn_end_bytes:
        return False
    cdef SenderQueue queue = connection.ready_queues[0]
    return max(queue.after_shared_count, (<Frame>queue.envelopes[0]).after_shared_count) <= connection.shared_count


cdef int send_shared(PeerConnection connection) except -1:
    cdef FrameSender frame_sender = connection.frame_sender     # a reference: push may end the session
    cdef Frame frame
    cdef size_t used_bytes = connection.out.used
    if used_bytes > LONG_ENVELOPE_BYTES and frame_sender.keeps_frames and not connection.shared_frames:
        finish_frame(connection)                                # payloads: ``push`` would copy them once more
        reserve(&connection.out, used_bytes)
    if connection.shared_frames:
        frame = <Frame>connection.shared_frames[0]
        if push_frame(connection, frame) and connection.status == UP:
            connection.shared_frames.popleft()
            connection.shared_bytes -= frame.size_bytes
            connection.shared_count += 1
    else:
        write_header(connection, connection.out.bytes, connection.sequence + 1)
        if count_frame(connection, frame_sender.push(connection.out.bytes, connection.out.used), connection.out.used):
            connection.out.used = 0
            connection.shared_count += 1
    return 0


cdef int send_from_queue(PeerConnection connection) except -1:
    """Send the first envelope of the next queue, or a part of it; together with those after it if they are short."""
    cdef SenderQueue queue = connection.ready_queues[0]
    cdef Frame first = <Frame>queue.envelopes[0]
    cdef size_t left_bytes = first.size_bytes - HEADER_BYTES - 4 - queue.first_sent_bytes
    cdef size_t part_bytes = min(connection.frame_sender.part_bytes_max, connection.window_bytes // 4)
    if connection.sharing is not None and left_bytes > LONG_ENVELOPE_BYTES and send_by_memory(connection, queue, first):
        return 0
    cdef LongPayload payload = payload_of(first)
    cdef const char* part
    if payload is None and queue.first_sent_bytes == 0 and (left_bytes + 4 <= part_bytes or is_batch(first)):
        return send_whole_envelopes(connection, queue, part_bytes)
    if queue.first_sent_bytes == 0 and connection.begun_bytes + left_bytes > connection.partial_bytes_max:
        return next_queue(connection, queue)        # until one of the others is complete
    part_bytes = min(part_bytes, left_bytes)
    if payload is not None and left_bytes <= payload.size_bytes:
        part = payload.at + payload.size_bytes - left_bytes
    else:
        part = first.at + HEADER_BYTES + 4 + queue.first_sent_bytes
        if payload is not None:                     # the head is a part of its own
            part_bytes = min(part_bytes, left_bytes - payload.size_bytes)
    if not push_part(connection, queue, part, part_bytes, part_bytes == left_bytes):
        return 0
    if connection.sender_queues is None:            # push ended the session
        return 0
    if queue.first_sent_bytes == 0:
        connection.begun_bytes += left_bytes
    queue.first_sent_bytes += part_bytes
    subtract_sent(connection, queue, first, part_bytes)
    if part_bytes == left_bytes:
        queue.envelopes.popleft()
        connection.begun_bytes -= queue.first_sent_bytes
        queue.first_sent_bytes = 0
        subtract_sent(connection, queue, first, 4)
    return next_queue(connection, queue)


cdef bint push_part(PeerConnection connection, SenderQueue queue, const char* part, size_t part_bytes,
                    bint is_last) except -1:
    cdef FrameSender frame_sender = connection.frame_sender
    cdef char head[PART_HEAD_BYTES_MAX]
    cdef Buffer buffer
    buffer.bytes = head
    buffer.used = HEADER_BYTES + 5
    buffer.room = PART_HEAD_BYTES_MAX
    put_varint(&buffer, queue.sender)
    head[buffer.used] = <char>is_last
    buffer.used += 1
    store32(head + HEADER_BYTES, <uint32_t>(buffer.used - HEADER_BYTES - 4 + part_bytes))
    head[HEADER_BYTES + 4] = PART
    write_header(connection, head, connection.sequence + 1)
    return count_frame(connection, frame_sender.push_two(head, buffer.used, part, part_bytes), buffer.used + part_bytes)


cdef int send_whole_envelopes(PeerConnection connection, SenderQueue queue, size_t bytes_max) except -1:
    cdef Frame frame = <Frame>queue.envelopes[0]
    cdef list short = []
    cdef size_t total_bytes = 0
    for queued in queue.envelopes:
        if type(queued) is DeferredEnvelope or (<Frame>queued).size_bytes > LONG_ENVELOPE_BYTES \
                or total_bytes + (<Frame>queued).size_bytes > bytes_max \
                or (<Frame>queued).after_shared_count > connection.shared_count:
            break
        short.append(queued)
        total_bytes += (<Frame>queued).size_bytes - HEADER_BYTES
    if len(short) > 1:
        frame = join_frames(short, total_bytes)
    if not push_frame(connection, frame) or connection.sender_queues is None:
        return 0
    for _ in range(max(len(short), 1)):
        frame = <Frame>queue.envelopes.popleft()
        subtract_sent(connection, queue, frame, frame.size_bytes - HEADER_BYTES)
    return next_queue(connection, queue)


cdef Frame join_frames(list frames, size_t envelopes_bytes):
    cdef Frame joined = new_frame(envelopes_bytes)
    cdef Frame frame
    cdef char* at = joined.at + HEADER_BYTES
    for frame in frames:
        memcpy(at, frame.at + HEADER_BYTES, frame.size_bytes - HEADER_BYTES)
        at += frame.size_bytes - HEADER_BYTES
    return joined


cdef inline int subtract_sent(PeerConnection connection, SenderQueue queue, Frame frame, size_t size_bytes) except -1:
    if type(frame) is BroadcastFrame:
        return subtract_broadcast(connection, queue, frame, size_bytes)
    queue.size_bytes -= size_bytes
    connection.queued_bytes -= size_bytes
    return 0


cdef int next_queue(PeerConnection connection, SenderQueue queue) except -1:
    connection.ready_queues.popleft()
    schedule_queue(connection, queue)
    return encode_deferred(connection) if connection.deferred_queues else 0


cdef int write_header(PeerConnection connection, char* at, uint64_t sequence) except -1:
    at[0] = <char>DATA
    store64(at + 1, connection.epoch)
    store64(at + 9, sequence)
    store64(at + 17, connection.received_bytes)
    store64(at + 25, connection.received_count)
    connection.header_acked_bytes = connection.received_bytes
    return 0


cdef bint push_frame(PeerConnection connection, Frame frame) except -1:
    """Hand the next frame to frame_sender; return whether that took it."""
    cdef FrameSender frame_sender = connection.frame_sender
    write_header(connection, frame.at, connection.sequence + 1)
    return count_frame(connection, frame_sender.push_frame(frame), frame.size_bytes)


cdef bint count_frame(PeerConnection connection, bint was_taken, size_t frame_bytes) except -1:
    """Count a frame that frame_sender has taken, or wait until it has room."""
    note_traffic(connection.scheduler)
    if not was_taken:
        connection.blocked = 1
        return False
    connection.sequence += 1
    connection.sent_bytes += frame_bytes
    connection.received_acked_bytes = connection.header_acked_bytes
    time_frame(connection, frame_bytes)
    return True


# --- acknowledging
cdef inline int note_traffic(Scheduler scheduler) except -1:
    """Wake a node that rests, because its ticks send acknowledgements and notice those that are overdue."""
    if scheduler.on_traffic is not None:
        wake, scheduler.on_traffic = scheduler.on_traffic, None
        call_or_postpone(scheduler, wake)
    return 0


cdef int acknowledge_now(PeerConnection connection) except -1:
    """Acknowledge what was dispatched, in a frame of its own, because no other frame may be sent soon."""
    try:
        send_ack(connection)
    except Exception as error:
        connection.blocked = 1
        connection.scheduler.call_hook("on_connection_broken", (connection, f"the connection failed: {error!r}"))
    return 0


cdef int send_ack(PeerConnection connection) except -1:
    cdef char header[HEADER_BYTES]
    cdef FrameSender frame_sender = connection.frame_sender
    if connection.status != UP or connection.blocked or connection.received_acked_bytes == connection.received_bytes:
        return 0
    write_header(connection, header, 0)
    if frame_sender.push(header, HEADER_BYTES):
        connection.received_acked_bytes = connection.header_acked_bytes
    else:
        connection.blocked = 1
    return 0


# --- pausing senders
cdef inline int throttle(PeerConnection connection) except -1:
    """Pause the running process, which has just written a message, if too many bytes wait."""
    if connection.out.used + connection.shared_bytes <= BUSY_BYTES and connection.queued_bytes == 0:
        return 0
    cdef Process running = running_process()
    if running_id() == 0 or running.bits.never_paused or not is_busy_for(connection, running, BUSY_BYTES):
        return 0
    return pause_sender(connection, running)


cdef bint is_busy_for(PeerConnection connection, Process process, uint64_t limit_bytes) except -1:
    cdef SenderQueue queue
    if connection.out.used + connection.shared_bytes > limit_bytes:
        return True
    if connection.sender_queues is None:
        return connection.queued_bytes > limit_bytes    # pending
    queue = connection.sender_queues.get(process.sender_id)
    return queue is not None \
        and (queue.size_bytes > limit_bytes or connection.queued_bytes > BUSY_SENDERS_MAX * limit_bytes)


cdef int pause_sender(PeerConnection connection, Process process) except -1:
    if process not in connection.paused_senders:
        connection.paused_senders[process] = None
        process.pause_count += 1
        connection.scheduler.call_hook("on_overload", ("sender_paused", connection.node, 1))
    return 0


cdef int resume_senders(PeerConnection connection) except -1:
    """Resume the processes whose bytes have been sent to the half of the limit; all when the session has ended."""
    cdef Process process
    for process in list(connection.paused_senders):
        if process.exited or connection.status == CONNECTION_DOWN \
                or not is_busy_for(connection, process, BUSY_BYTES // 2):
            del connection.paused_senders[process]
            resume_process(process)
    return 0


# === deferred encoding
#
# Deferred encoding of long envelopes. When many bytes are queued, a further long one waits as the values in it.
#
#    long envelope ──queued_bytes > encoded_bytes_max──> DeferredEnvelope in a SenderQueue ──room──> bytes ──> parts
#
# A peer that has stopped reading thus costs the same memory whether one process sends to it or a thousand. The values
# exist anyway, because the sender or the caller refers to them; an encoded copy of each would be additional.
# A reply is the exception: usually nothing else refers to it, so a service waits for room: see services.pxi.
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
