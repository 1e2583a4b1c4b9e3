# Frames from peers: split into envelopes, which become messages and signals.

cdef uint64_t BATCH_NS_MAX = constants.BATCH_NS_MAX


cdef class FramingError(Exception):
    """The peer sent an invalid frame: its session ends."""


cdef int begin_batch(Scheduler scheduler) except -1:
    """Begin a batch of frames. ``end_batch`` runs the processes that they wake, so this needs no turn of its own."""
    scheduler.turn_requested = 1
    scheduler.batch_has_starts = 0
    scheduler.batch_began_ns = 0 if scheduler.virtual else monotonic_ns()
    begin_collecting_wakes()
    return PyContext_Enter(scheduler.context)


cdef bint feed_frame(Scheduler scheduler, const char* source, size_t source_bytes,
                     const char* data, size_t data_bytes) except -1:
    """Handle one frame; return whether the batch has taken BATCH_NS_MAX.

    A frame can hold a thousand messages. The answers to them have to be sent, and other processes need their turn.
    """
    scheduler.frame_began_s = -1
    try:
        receive_frame(scheduler, source, source_bytes, data, data_bytes)
    except Exception as error:                      # the batch must continue, and be ended
        scheduler.report_error("zmqcluster: a frame failed", error)
    return not scheduler.virtual and monotonic_ns() - scheduler.batch_began_ns > (
        STRAINED_BATCH_NS_MAX if reads_ahead(scheduler) else BATCH_NS_MAX)


cdef inline double frame_clock_s(Scheduler scheduler) except? -1:
    """``clock_s``, read once for each frame."""
    if scheduler.frame_began_s < 0:
        scheduler.frame_began_s = clock_s(scheduler)
    return scheduler.frame_began_s


cdef inline bint reads_ahead(Scheduler scheduler) noexcept:
    """Whether messages bring more work than it takes to read them. They must then wait here, and not in sockets."""
    return scheduler.strain == STRAINED or scheduler.batch_has_starts


cdef int end_batch(Scheduler scheduler) except -1:
    try:
        drain(scheduler)
        return 0 if scheduler.busy_poll is None else scheduler.busy_poll.end_batch()
    finally:
        end_collecting_wakes()
        PyContext_Exit(scheduler.context)


cdef int acknowledge_connections(Scheduler scheduler) except -1:
    """Acknowledge what was received since the last time. The node calls this at each tick."""
    cdef PeerConnection connection
    for connection in list(scheduler.connections.values()):
        acknowledge_now(connection)


cdef int receive_frame(Scheduler scheduler, const char* source, size_t source_bytes,
                       const char* frame, size_t frame_bytes) except -1:
    """Handle a frame: data for processes of this node, or a control frame for the session."""
    cdef PeerConnection connection
    if frame_bytes == 0 or frame[0] != DATA:
        scheduler.call_hook("on_control", (source[:source_bytes], frame[:frame_bytes]))
        return 0
    connection = scheduler.connections_by_epoch.get(load64(frame + 1)) if frame_bytes >= HEADER_BYTES else None
    if connection is None or <size_t>len(connection.source) != source_bytes \
            or memcmp(<const char*>connection.source, source, source_bytes):
        scheduler.foreign_frames += 1
        return 0
    try:
        receive_data(scheduler, connection, frame, frame_bytes)
    except FramingError as problem:
        scheduler.call_hook("on_connection_broken", (connection, str(problem)))
    except Exception as error:                      # such as MemoryError: the peer would wait for its acknowledgement
        scheduler.call_hook("on_connection_broken", (connection, f"a frame could not be taken: {error!r}"))
    return 0


cdef int receive_data(Scheduler scheduler, PeerConnection connection, const char* frame, size_t frame_bytes) except -1:
    cdef uint64_t sequence = load64(frame + 9)
    cdef uint64_t bytes_acked = load64(frame + 17)
    cdef uint64_t count_acked = load64(frame + 25)
    cdef const char* at = frame + HEADER_BYTES
    cdef const char* end = frame + frame_bytes
    cdef uint32_t length
    if connection.status != UP:
        return 0
    if not connection.acked_bytes <= bytes_acked <= connection.sent_bytes \
            or not connection.acked_count <= count_acked <= connection.sent_count:
        raise FramingError(f"acknowledges {bytes_acked} bytes, we sent {connection.sent_bytes}")
    if is_timing(connection):
        time_ack(connection, bytes_acked)
    connection.acked_bytes = bytes_acked
    connection.acked_count = count_acked
    if connection.lent_slots is not None:
        release_acked_slots(connection)
    if not connection.blocked and has_unsent(connection):
        connection.mark_dirty()
    if sequence == 0:
        return 0
    if sequence != connection.received_sequence + 1:
        raise FramingError(f"frame {sequence} follows frame {connection.received_sequence}")
    connection.received_sequence = sequence
    note_traffic(scheduler)
    while at < end:
        if end - at < 5:
            raise FramingError("a truncated envelope")
        length = load32(at)
        if length < 1 or <size_t>(end - at - 4) < length:
            raise FramingError("an envelope longer than its frame")
        if at[4] == PART:
            receive_part(scheduler, connection, at + 4, length)
        elif at[4] == MEMORY and connection.sharing is not None:
            receive_by_memory(scheduler, connection, at + 4, length)
        else:
            receive_envelope(scheduler, connection, at + 4, length)
            connection.received_count += 1
        at = receive_run(connection, at + 4 + length, end) if at[4] == BROADCAST else at + 4 + length
        if scheduler.ready.used and connection.received_count & 63 == 0 and not reads_ahead(scheduler):
            run_ready(scheduler)                    # fewer messages exist at a time, so fewer garbage collections run
        if connection.status != UP:
            return 0
    connection.received_bytes += frame_bytes
    if connection.received_bytes - connection.received_acked_bytes >= ACK_BYTES:
        connection.mark_dirty()
    return 0


@cython.final
cdef class PartialEnvelope:
    """The parts received so far of an envelope."""
    cdef Buffer buffer

    def __dealloc__(self):
        free(self.buffer.bytes)


cdef int receive_part(Scheduler scheduler, PeerConnection connection, const char* at, uint32_t length) except -1:
    cdef Cursor cursor
    cdef uint64_t number = 0
    cdef PartialEnvelope partial
    cdef LongPayload whole
    cdef size_t part_bytes
    cursor.origin = at
    cursor.at = at + 1
    cursor.end = at + length
    try:
        get_varint(&cursor, &number)
    except DecodeError as error:
        raise FramingError(f"a malformed part: {error}")
    if cursor.end - cursor.at < 2:
        raise FramingError("an empty part")
    is_last = cursor.at[0] != 0
    part_bytes = cursor.end - cursor.at - 1
    if is_last and number not in connection.partial_envelopes:      # the whole envelope: read it where it is
        receive_envelope(scheduler, connection, cursor.at + 1, <uint32_t>part_bytes)
        connection.received_count += 1
        return 0
    if connection.partial_bytes + part_bytes > connection.partial_bytes_max:
        raise FramingError(f"more than {connection.partial_bytes_max} bytes of unfinished envelopes")
    partial = connection.partial_envelopes.get(number)
    if partial is None:
        partial = connection.partial_envelopes[number] = PartialEnvelope.__new__(PartialEnvelope)
    if partial.buffer.used + part_bytes > MESSAGE_BYTES_MAX:
        raise FramingError(f"an envelope of more than {MESSAGE_BYTES_MAX} bytes in parts")
    memcpy(reserve(&partial.buffer, part_bytes), cursor.at + 1, part_bytes)
    partial.buffer.used += part_bytes
    connection.partial_bytes += part_bytes
    if is_last:
        del connection.partial_envelopes[number]
        connection.partial_bytes -= partial.buffer.used
        whole = adopt_memory(partial.buffer.bytes, partial.buffer.used)
        partial.buffer.bytes = NULL
        receive_long(scheduler, connection, whole.at, <uint32_t>whole.size_bytes, whole)
    return 0


cdef int receive_long(Scheduler scheduler, PeerConnection connection, const char* at, uint32_t length,
                      LongPayload memory) except -1:
    """Handle an envelope that fills ``memory``, or the head of one whose payload does."""
    scheduler.until_sample = scheduler.backlogs.sample_interval = 1     # a long message is always measured
    connection.arriving = memory
    try:
        receive_envelope(scheduler, connection, at, length)
    finally:
        connection.arriving = None
    connection.received_count += 1
    return 0


# For a caller that handles the error itself: a ``try`` would take a fiftieth of the time of a message.
ctypedef int (*unchecked_receive)(Scheduler, PeerConnection, const char*, uint32_t) noexcept


cdef inline int receive_envelope(Scheduler scheduler, PeerConnection connection, const char* at,
                                 uint32_t length) except -1:
    """Handle an envelope. An error is reported, because the next one may be for another process."""
    if (<unchecked_receive>open_envelope)(scheduler, connection, at, length) < 0:
        return report_envelope(scheduler, connection)
    return 0


cdef int report_envelope(Scheduler scheduler, PeerConnection connection) except -1:
    try:
        raise_current_error()
    except Exception as error:
        return report_envelope_error(scheduler, connection, error)


cdef int report_envelope_error(Scheduler scheduler, PeerConnection connection, object error) except -1:
    if isinstance(error, MailboxFull):              # counted by make_room; a remote sender is not notified
        return 0
    if isinstance(error, (DecodeError, TypeError, ValueError)):
        scheduler.call_hook("on_undecodable", (connection.node, error))
    else:
        scheduler.report_error("zmqcluster: an envelope failed", error)
    return 0


cdef int open_envelope(Scheduler scheduler, PeerConnection connection, const char* at, uint32_t length) except -1:
    cdef Cursor cursor
    cdef uint8_t kind = <uint8_t>at[0]
    cdef Process process = None
    cdef uint64_t id = 0
    cdef bint by_name = kind & BY_NAME != 0
    cdef bint by_alias = kind & BY_ALIAS != 0
    cursor.origin = at
    cursor.at = at + 1
    cursor.end = at + length
    kind &= 63
    if kind == REPLY or kind == FAIL:
        return receive_outcome(connection, &cursor, kind)
    if kind == DOWN or kind == DEMONITOR:
        return receive_monitor_signal(scheduler, connection, &cursor, kind)
    if by_alias:
        if kind != SEND:
            raise DecodeError(0, f"an envelope of kind {kind} for an alias")
        get_varint(&cursor, &id)
        return receive_for_alias(connection, &cursor, new_ref(scheduler.node, scheduler.incarnation, id))
    if kind == PRESSURE:
        return receive_pressure(connection, &cursor)
    if kind == BROADCAST:
        return receive_broadcast(scheduler, connection, &cursor)
    if kind == ITEMS:
        return receive_items(connection, &cursor)
    if kind == CREDIT:
        return receive_credit(connection, &cursor)
    if by_name:
        name = get_text(&cursor)
        process = scheduler.names.get(name)
        if process is None and scheduler.addresses is not None:
            if kind & ~TRACE == CALL_METHOD:
                carrier = <dict?>decode_value(&cursor, 0) if kind & TRACE else None
                return receive_call(scheduler, connection, &cursor, CALL_METHOD, None, False, carrier, name)
            if SEND <= kind & ~TRACE <= CAST_METHOD:
                process = find_worker(scheduler, name)
    else:
        get_varint(&cursor, &id)
        process = scheduler.find_any(id)
    if process is not None and process.exiting and kind != LINK and kind != MONITOR:
        process = None
    if SEND <= kind <= CAST_METHOD:
        return receive_message(scheduler, connection, &cursor, kind, process, id == 0 and not by_name, None)
    if kind & TRACE and CALL <= kind & ~TRACE <= CAST_METHOD:
        return receive_message(scheduler, connection, &cursor, kind & ~TRACE, process, id == 0 and not by_name,
                               <dict?>decode_value(&cursor, 0))
    return receive_signal(scheduler, connection, &cursor, kind, process, id)


cdef Process find_worker(Scheduler scheduler, str address):
    """The worker of a shard, which is started unless it runs; None if it cannot take a message."""
    pid = scheduler.addresses.find(address)
    cdef Process process = None if pid is None else scheduler.find_any_pid(<Pid?>pid)
    if process is None or process.exiting:
        return None
    if is_waking(process):
        scheduler.batch_has_starts = 1
    return process


cdef int receive_for_alias(PeerConnection connection, Cursor* cursor, Ref alias) except -1:
    cdef Process process = find_receiver_of(connection.scheduler, alias)
    send_to_alias(connection.scheduler, alias, decode_value(cursor, 0))
    return 0 if process is None else count_arrival(connection, process, cursor)


cdef inline int count_arrival(PeerConnection connection, Process process, Cursor* cursor) except -1:
    return press_peer(connection, process, cursor.origin, cursor.end) if is_sample_due(process) else 0


cdef int receive_message(Scheduler scheduler, PeerConnection connection, Cursor* cursor, int kind, Process process,
                         bint to_node, dict carrier) except -1:
    to_node = to_node and not scheduler.closed      # a node that says goodbye has no processes any more
    if kind == SEND:
        if process is not None:
            deliver(process, decode_value(cursor, 0))
            count_arrival(connection, process, cursor)
        elif to_node:
            scheduler.call_hook("on_node_message", (decode_value(cursor, 0),))
        return 0
    if kind == CALL or kind == CALL_METHOD:
        return receive_call(scheduler, connection, cursor, kind, process, to_node, carrier, None)
    method = get_text(cursor) if kind == CAST_METHOD else None
    request = decode_value(cursor, 0)
    keywords = None
    if kind == CAST_METHOD:
        request = <tuple?>request
        keywords = as_keywords(decode_value(cursor, 0))
    if process is None:
        return 0
    if carrier is None or process.behaviour is None:
        deliver(process, new_cast(request, method, keywords))
    else:
        deliver_or_drop(process, cast_with(new_cast(request, method, keywords), carrier))
    return count_arrival(connection, process, cursor)


cdef int receive_call(Scheduler scheduler, PeerConnection connection, Cursor* cursor, int kind, Process process,
                      bint to_node, dict carrier, str address) except -1:
    """With an ``address``, the call is for a worker of a shard. Its deadline decides whether that is started."""
    cdef Call call = new_call(scheduler)
    call.connection = connection
    call.incoming = 1
    call.replier_id = 0 if process is None else process.sender_id
    if scheduler.busy_poll is not None:
        scheduler.busy_poll.received_count += 1
    get_varint(cursor, &call.number)
    if process is None and address is None and not to_node:
        call.fail_with(NoProcessError(None))        # undecoded, because an unknown tag would import its feature
        return 0
    try:
        if kind == CALL_METHOD:
            call.method = get_text(cursor)
            if begins_with(call.method, "@"):
                as_written(call)
        call.request = decode_value(cursor, 0)
        if kind == CALL_METHOD:
            call.request = <tuple?>call.request
            call.keywords = as_keywords(decode_value(cursor, 0))
        if cursor.at < cursor.end:
            read_deadline(call, cursor)
        if address is not None:
            if scheduler.long_start_queues_count and refuse_start(scheduler, address, call):
                return 0
            process = find_worker(scheduler, address)
            call.replier_id = 0 if process is None else process.sender_id
    except Exception as error:
        call.fail_with(error)
        raise
    if carrier is not None:
        ensure_origin(call).context = carrier
        if process is not None:
            mark_traced(process)
    if to_node:
        call.server = scheduler.node
        scheduler.call_hook("on_node_call", (call,))
    elif process is None:
        call.fail_with(NoProcessError(None))
    else:
        call.server = process.behaviour.name if process.behaviour is not None else None
        deliver_call(process, call)
        count_arrival(connection, process, cursor)
    return 0


cdef dict as_keywords(object value):
    """Check keyword arguments from a peer: None, or a dict whose keys are strings."""
    if value is None:
        return None
    for key in <dict?>value:
        if type(key) is not str:
            raise TypeError(f"a keyword is a string, not {key!r}")
    return <dict>value


cdef int receive_outcome(PeerConnection connection, Cursor* cursor, int kind) except -1:
    cdef uint64_t number = 0
    cdef Call call
    get_varint(cursor, &number)
    call = connection.calls.find(number)
    if call is None:
        return 0                                    # the call has timed out
    if connection.scheduler.busy_poll is not None:
        connection.scheduler.busy_poll.has_reply = True
    try:
        if kind == REPLY:
            call.reply_with(decode_value(cursor, 0))
        else:
            code = decode_value(cursor, 0)
            failure = error_of_call(call, code, decode_value(cursor, 0))
            if type(failure) is NoSuchMethod:
                failure.with_details(node=connection.node)
            call.fail_with(failure)
    except Exception as error:
        call.fail_with(error)
        raise
    return 0


cdef object get_reason(Cursor* cursor):
    """Read an exit reason. A signal must arrive, so a reason of a class that this node lacks is the error's text."""
    try:
        return decode_value(cursor, 0)
    except DecodeError as error:
        return str(error)


cdef int receive_monitor_signal(Scheduler scheduler, PeerConnection connection, Cursor* cursor, int kind) except -1:
    cdef uint64_t number = 0
    cdef Process process
    cdef Ref ref
    get_varint(cursor, &number)
    if kind == DOWN:
        return receive_down(scheduler, connection, new_ref(scheduler.node, scheduler.incarnation, number),
                            get_reason(cursor))
    ref = new_ref(connection.node, connection.incarnation, number)
    id = connection.incoming_monitors.pop(ref, None)
    if id is not None:
        process = scheduler.find(id)
        if process is not None and process.extras is not None and process.extras.watchers is not None:
            process.extras.watchers.pop(ref, None)
    return 0


cdef int receive_signal(Scheduler scheduler, PeerConnection connection, Cursor* cursor, int kind, Process process,
                        uint64_t id) except -1:
    cdef uint64_t number = 0, unlink_number = 0, ref_number = 0
    cdef Pid sender
    cdef Ref ref
    get_varint(cursor, &number)
    sender = new_pid(connection.node, connection.incarnation, number)
    if kind == EXIT:
        deliver_exit(process, sender, get_reason(cursor), False)
        return 0
    if kind == LINK:
        if process is None:
            gone = new_pid(scheduler.node, scheduler.incarnation, id)
            send_no_process(connection, gone, sender)
        elif (process.id, sender) not in connection.pending_unlinks:
            if process.ensure_extras().links is None:
                process.extras.links = dict_of_ids()
            process.extras.links[sender] = None
            connection.remote_links[(process.id, sender)] = None
    elif kind == UNLINK:
        get_varint(cursor, &unlink_number)
        connection.remote_links.pop((id, sender), None)
        if process is not None and process.extras is not None and process.extras.links is not None:
            process.extras.links.pop(sender, None)
        connection.send_unlinked(id, sender, unlink_number)
    elif kind == UNLINKED:
        get_varint(cursor, &unlink_number)
        if connection.pending_unlinks.get((id, sender)) == unlink_number:
            del connection.pending_unlinks[(id, sender)]
    elif kind == EXIT_LINKED:
        reason = get_reason(cursor)
        connection.remote_links.pop((id, sender), None)
        deliver_exit(process, sender, reason, True)
    elif kind == MONITOR:
        get_varint(cursor, &ref_number)
        ref = new_ref(connection.node, connection.incarnation, ref_number)
        if process is None:
            connection.send_down(sender_id_of(connection, id), ref, NoProcess())
        else:
            if process.ensure_extras().watchers is None:
                process.extras.watchers = dict_of_ids()
            process.extras.watchers[ref] = sender
            connection.incoming_monitors[ref] = process.id
    else:
        raise DecodeError(0, f"unknown envelope kind {kind}")
    return 0


cdef int send_no_process(PeerConnection connection, Pid gone, Pid sender) except -1:
    """Answer the LINK of a remote process to a process that does not exist."""
    cdef Py_ssize_t mark = connection.begin_envelope(EXIT_LINKED, sender)
    put_varint(&connection.out, gone.id)
    connection.put_reason(mark, NoProcess())
    return connection.end_envelope_of(sender_id_of(connection, gone.id), mark, sender)
