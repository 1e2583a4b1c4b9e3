# Back pressure between nodes: a node reports to a peer the pressure of each mailbox that the peer sends to.
#
#    PRESSURE | key | level | length of the mailbox
#
# The key is the id of the process, its name, or minus the id of an alias; 0 is the node as a whole.
# The first message that meets a pressure is answered with it, and each change follows until it is none again. The peer
# treats its senders as if the mailbox were its own (back_pressure.pxi). The connection itself keeps flowing, so other
# processes get their messages, and messages in flight are delivered.

cdef object NODE_KEY = 0
cdef uint64_t NO_SENDER = <uint64_t>-1
cdef uint64_t UNACKED_MESSAGES_MAX = constants.UNACKED_MESSAGES_MAX


# --- the node of the mailbox

cdef int press_peer(PeerConnection connection, Process process, const char* envelope, const char* end) except -1:
    """Measure the message that ``envelope`` has just delivered, and report any pressure to the peer."""
    cdef MailboxBacklog backlog = sample_arrival(process)
    if backlog is None:
        return 0
    if backlog.pressure:
        tell_once(backlog, connection, key_in(envelope, end))
    if process.scheduler.backlogs.total.pressure:
        tell_once(process.scheduler.backlogs.total, connection, NODE_KEY)
    return 0


cdef object key_in(const char* envelope, const char* end):
    cdef Cursor cursor = Cursor(at=envelope + 1, end=end, origin=envelope)
    cdef uint64_t id = 0
    if envelope[0] & BY_NAME:
        return get_text(&cursor)
    get_varint(&cursor, &id)
    return -<object>id if envelope[0] & BY_ALIAS else id


cdef int tell_once(MailboxBacklog backlog, PeerConnection connection, object key) except -1:
    if backlog.told is None:
        backlog.told = {}
    if (connection, key) not in backlog.told:
        backlog.told[(connection, key)] = None
        send_pressure(connection, key, backlog)
    return 0


cdef bint can_tell(MailboxBacklog backlog) except -1:
    """False in code that runs while a message for one of the peers is encoded, such as a finalizer."""
    for connection, _ in backlog.told:
        if (<PeerConnection>connection).writing:
            return False
    return True


cdef int tell_change(MailboxBacklog backlog) except -1:
    told = list(backlog.told)
    if not backlog.pressure:
        backlog.told = None
    for connection, key in told:
        send_pressure(connection, key, backlog)
    return 0


cdef int send_pressure(PeerConnection connection, object key, MailboxBacklog backlog) except -1:
    """It is sent in the name of no process, so it does not wait behind the long messages of one."""
    cdef Py_ssize_t mark
    if connection.status != UP:
        return 0
    mark = connection.begin_envelope(PRESSURE, None)
    connection.put(mark, key)
    put_varint(&connection.out, backlog.pressure)
    put_varint(&connection.out, backlog.length)
    return connection.end_envelope_of(NO_SENDER, mark, None)


# --- the node of the sender

cdef int receive_pressure(PeerConnection connection, Cursor* cursor) except -1:
    cdef uint64_t pressure = 0, length = 0
    key = decode_value(cursor, 0)
    get_varint(cursor, &pressure)
    get_varint(cursor, &length)
    if pressure:
        if connection.pressures is None:
            connection.pressures = {}
        connection.pressures[key] = (min(pressure, <uint64_t>REFUSING), length)
    elif connection.pressures is not None:
        connection.pressures.pop(key, None)
        connection.pressures = connection.pressures or None
    return 0


cdef uint8_t peer_pressure(PeerConnection connection, object key) except? 255:
    return NO_PRESSURE if connection.pressures is None else connection.pressures.get(key, (0,))[0]


cdef object admit_remote(PeerConnection connection, object dest, object message):
    """Pause the running process if the mailbox at ``dest`` says so. Return the error if it refuses, or None."""
    cdef Pause pause
    cdef uint8_t pressure
    key = (<Pid>dest).id if type(dest) is Pid else -<object>(<Ref>dest).id if type(dest) is Ref else dest[0]
    if key == NODE_KEY or not isinstance(key, (int, str)) or connection.is_other_incarnation(dest):
        return None
    pressure = peer_pressure(connection, key)
    if peer_pressure(connection, NODE_KEY) > pressure and is_large(message):
        key, pressure = NODE_KEY, peer_pressure(connection, NODE_KEY)
    if not pressure or is_exempt(connection.scheduler, message):
        return None
    if (pressure == REFUSING or is_huge_behind_others(connection, pressure, message)) and not is_forwarding(message):
        return overloaded_error(connection.scheduler, message, dest, connection.pressures[key][1], connection.node)
    pause = begin_pause(pressure, connection.node) if may_pause(message) else None
    if pause is not None:
        pause.connection, pause.key = connection, key
    return None


cdef bint is_huge_behind_others(PeerConnection connection, uint8_t pressure, object message) noexcept:
    """For a full mailbox, the huge messages in flight may be all that fits. A process is paused instead."""
    return (pressure == FULL and connection.queued_bytes > BUSY_BYTES and not may_pause(message)
            and estimate_bytes(<PyObject*>message, AS_COPY) > huge_bytes(connection.scheduler.backlogs))


cdef inline int limit_burst(PeerConnection connection) except -1:
    """A loop that never awaits gets no pressure reports, and tiny messages take far more memory than on the wire."""
    return refuse_burst(connection) if connection.shared_bytes + connection.queued_bytes > 2 * BUSY_BYTES else 0


cdef int refuse_burst(PeerConnection connection) except -1:
    cdef uint64_t count
    if connection.status == PENDING:
        count = len(connection.pending_envelopes)
    else:
        count = connection.sent_count - connection.acked_count
    cdef Process running = running_process()
    if count < UNACKED_MESSAGES_MAX or (running is not None and running.bits.never_paused):
        return 0
    return connection.refuse_send(f"{count} messages wait")


cdef int press_remote(PeerConnection connection, object dest, object message) except -1:
    error = admit_remote(connection, dest, message)
    if error is not None:
        raise error
    return 0
