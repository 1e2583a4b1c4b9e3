# The senders for which a connection has rules beyond flow_control.pxi: durable workers, the senders to a full mailbox
# of the peer, and the package's own processes.

# === durable workers
#
# A durable worker as one sender. A connection keeps the order of envelopes that have the same ``Process.sender_id``.
#
#    any process                                                         its own id
#    each instance of a durable server, its jobs and commit callbacks    a hash of the server's key
#
# The order of a worker therefore outlasts its processes, without a table of the workers that sleep. Two workers with
# the same hash would only wait for each other. Other nodes see a sender id only as the number of a queue.

cdef uint64_t WORKER_SENDER = <uint64_t>1 << 63
cdef object IS_OF_WORKER = contextvars.ContextVar("zmqcluster.is_of_worker")    # for the tasks that a worker starts


cdef uint64_t sender_id_of_worker(object store_key) except 0:
    kind, name = store_key
    return WORKER_SENDER | (key_hash(f"{kind}/{name}".encode("utf-8", "surrogatepass")) >> 2)


def send_as_worker(store_key):
    """From now on, what the running process sends and broadcasts counts as that of this durable server."""
    require_running("send_as_worker()").sender_id = sender_id_of_worker(store_key)
    IS_OF_WORKER.set(True)


cdef object context_for_worker(object context):
    marked = PyContext_Copy(context)
    marked.run(IS_OF_WORKER.set, True)
    return marked


cdef extern from *:
    """
    #define zc_current_context() (PyThreadState_Get()->context)
    """
    PyObject* zc_current_context() noexcept


@cython.final
cdef class WorkerContext:
    """The context of the plain handlers of workers. It is reused, because setting a variable is slow."""
    cdef object outer                   # a copy of the context that it was made from
    cdef object unchanged               # shows whether a handler has set a variable
    cdef object context


cdef WorkerContext enter_worker_context(Scheduler scheduler):
    """Enter a marked copy of the current context, which the tasks that a handler starts inherit."""
    cdef WorkerContext worker = scheduler.worker_context
    cdef PyObject* current = zc_current_context()
    scheduler.worker_context = None     # a nested turn needs another one
    if (worker is None or current == NULL or not zc_are_contexts_equal(current, <PyObject*>worker.outer)
            or not zc_are_contexts_equal(<PyObject*>worker.context, <PyObject*>worker.unchanged)):
        worker = WorkerContext.__new__(WorkerContext)
        worker.outer = PyContext_CopyCurrent()
        worker.unchanged = context_for_worker(worker.outer)
        worker.context = PyContext_Copy(worker.unchanged)
    PyContext_Enter(worker.context)
    return worker


cdef inline int exit_worker_context(Scheduler scheduler, WorkerContext worker) except -1:
    PyContext_Exit(worker.context)
    scheduler.worker_context = worker
    return 0


cdef str CALL_INIT = "otp.call_init"    # its key in ``node_local``: see otp/server/init_origin.py


cpdef object run_init(object server, tuple arguments, dict keywords):
    """Call ``init`` of the running server. If that has a context of its own, ``new_server`` has marked it."""
    cdef Process running = running_process()
    assert running is not None
    cdef Scheduler scheduler = running.scheduler
    cdef WorkerContext entered = None
    if is_durable(running) and not running.behaviour.isolated:
        entered = enter_worker_context(scheduler)
    try:
        if CALL_INIT in scheduler.node_local:
            return scheduler.node_local[CALL_INIT](server, arguments, keywords)
        if keywords is None:
            return server.init(*arguments)
        return server.init(*arguments, **keywords)
    finally:
        if entered is not None:
            exit_worker_context(scheduler, entered)


cdef inline bint is_worker_running() except -1:
    """Whether the running code is a handler, a job or a commit callback of a durable server, or a task of these."""
    cdef Process running = running_process()
    if running is not None and running.id != 0:
        return running.sender_id != running.id
    return get_value(IS_OF_WORKER) is not None


cdef uint64_t sender_id_here(Scheduler scheduler, uint64_t process_id) noexcept:
    cdef PyObject* process = table_find(&scheduler.table, process_id)
    return process_id if process == NULL else (<Process>process).sender_id


cdef uint64_t sender_id_of(PeerConnection connection, uint64_t process_id) except? 0:
    """The sender id for a signal in the name of a local process, which may have exited."""
    cdef SenderQueue queue
    if table_find(&connection.scheduler.table, process_id) != NULL:
        return sender_id_here(connection.scheduler, process_id)
    if process_id != 0 and connection.sender_queues is not None:
        for queue in connection.sender_queues.values():
            if queue.server_id == process_id:
                return queue.sender
    return process_id


cdef inline void note_writer(SenderQueue queue, uint64_t size_bytes) noexcept:
    """Count an envelope that was added to a queue, if one of the sender's processes is running."""
    cdef Process running = running_process()
    if running is None or running.sender_id != queue.sender:
        return
    if is_durable(running):
        queue.server_id = running.id
    if queue.writer_id != running.id:
        queue.writer_id = running.id
        queue.writer_bytes = 0
    queue.writer_bytes += size_bytes


cdef inline bint is_filled_by_others(SenderQueue queue) noexcept:
    """Whether the running process shares this queue, and has not exceeded the bound of one sender by itself.

    That bound refuses code that escapes its pause. The callbacks of one commit start together, and may exceed it with
    one message each. Only the bound of the whole connection applies to them.
    """
    cdef Process running = running_process()
    if running is None or running.sender_id == running.id:
        return False
    return queue.writer_id != running.id or queue.writer_bytes <= BUFFER_BYTES_MAX


# === full mailboxes
#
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


# === internal traffic
#
# Internal traffic: the messages of the package's own processes, such as replicas, to their counterparts on a peer.
#
# They keep their order with the messages of users, but not their bound: a full connection neither refuses them nor
# pauses their sender. So each sender bounds them itself, in one of three ways:
#
#    by the peer's answers       deliver_internal, call_internal     requests, and changes within a ReaderWindow
#    by waiting for room         has_internal_room, when_sent        transfers, see network/protocol/core_driver.py
#    by sending again later      offer_internal                      hints
#
# Room depends only on the internal bytes that are not sent yet, because users may keep a connection full for ever.

cdef uint64_t INTERNAL_BYTES_MAX = constants.INTERNAL_BYTES_MAX
cdef uint64_t HINT_SENDER = <uint64_t>-2        # hints keep their order, and wait behind no long message of a process


@cython.final
cdef class InternalTraffic:
    """The internal envelopes of one connection that are not sent yet, and who waits until they are."""
    cdef object frames                  # a deque of [number of a shared frame, its internal bytes]
    cdef uint64_t shared_bytes          # their sum
    cdef dict senders                   # id -> None: the senders that have had a SenderQueue
    cdef object callback                # of ``when_sent``, or None
    cdef uint64_t awaited_count         # it waits until so many shared frames are sent,
    cdef list awaited_envelopes         # and for each (SenderQueue, envelope)


cdef InternalTraffic internal_traffic(PeerConnection connection):
    if connection.internal is None:
        connection.internal = InternalTraffic.__new__(InternalTraffic)
        connection.internal.frames = collections.deque()
        connection.internal.senders = {}
    return connection.internal


cdef inline uint64_t last_shared_frame(PeerConnection connection) except? 0:
    """Return the value of ``shared_count`` at which all short envelopes written so far are sent."""
    if connection.status == PENDING:
        return 1
    return connection.shared_count + len(connection.shared_frames) + (connection.out.used > HEADER_BYTES)


cdef inline SenderQueue queue_of(PeerConnection connection, uint64_t sender):
    return None if connection.sender_queues is None else connection.sender_queues.get(sender)


cdef inline object last_of(object items):
    return items[len(items) - 1]                    # the core is compiled without negative indexes


cdef int send_internal(Scheduler scheduler, uint64_t sender, object dest, object message) except -1:
    """Send a message to another node, in order with the other envelopes of ``sender``."""
    cdef PeerConnection connection = connection_for(scheduler, dest)
    if connection is None:
        return drop_unreachable(scheduler, dest, message)
    if connection.is_other_incarnation(dest):
        return 0
    cdef Py_ssize_t mark = connection.begin_envelope(EXIT, dest)        # as a signal, which is always accepted
    connection.out.bytes[mark + 4] ^= EXIT ^ SEND
    connection.put(mark, message)
    cdef uint64_t size_bytes = connection.out.used - mark
    connection.end_envelope_of(sender, mark, dest)
    if queue_of(connection, sender) is not None:
        internal_traffic(connection).senders[sender] = None
        return 0
    connection.internal_end_count = last_shared_frame(connection)
    if connection.shared_bytes or connection.status == PENDING:         # otherwise less than one frame waits
        count_shared_internal(connection, size_bytes)
    return 0


cdef int count_shared_internal(PeerConnection connection, uint64_t size_bytes) except -1:
    cdef InternalTraffic internal = internal_traffic(connection)
    cdef uint64_t number = last_shared_frame(connection)
    forget_sent_internal(connection, internal)
    if not internal.frames or last_of(internal.frames)[0] != number:
        internal.frames.append([number, 0])
    last_of(internal.frames)[1] += size_bytes
    internal.shared_bytes += size_bytes
    return 0


cdef int forget_sent_internal(PeerConnection connection, InternalTraffic internal) except -1:
    while internal.frames and internal.frames[0][0] <= connection.shared_count:
        internal.shared_bytes -= internal.frames.popleft()[1]
    for sender in list(internal.senders):
        if queue_of(connection, sender) is None:
            del internal.senders[sender]
    return 0


cdef bint has_internal_room(PeerConnection connection) except -1:
    cdef InternalTraffic internal = connection.internal
    if internal is None:
        return True
    forget_sent_internal(connection, internal)
    cdef uint64_t unsent_bytes = internal.shared_bytes
    for sender in internal.senders:
        unsent_bytes += queue_of(connection, sender).size_bytes
    return unsent_bytes < INTERNAL_BYTES_MAX


cdef bint offer_internal(Scheduler scheduler, object dest, object message) except -1:
    """Send a hint to another node, unless too much internal traffic waits or the mailbox there refuses it."""
    cdef PeerConnection connection = scheduler.connections.get(node_of(dest))
    if connection is not None:
        key = (<Pid>dest).id if type(dest) is Pid else dest[0]
        if not has_internal_room(connection) or peer_pressure(connection, key) == REFUSING:
            return False
    send_internal(scheduler, HINT_SENDER, dest, message)
    return True


cdef int call_when_sent(PeerConnection connection, list senders, object callback) except -1:
    cdef InternalTraffic internal = internal_traffic(connection)
    cdef SenderQueue queue
    internal.callback = callback
    internal.awaited_count = last_shared_frame(connection)
    internal.awaited_envelopes = []
    for sender in senders:
        queue = queue_of(connection, (<Pid?>sender).id)
        if queue is not None:
            internal.awaited_envelopes.append((queue, last_of(queue.envelopes)))
    return report_sent(connection)


cdef int report_sent(PeerConnection connection) except -1:
    """Schedule the callback of ``when_sent`` if its envelopes are sent."""
    cdef InternalTraffic internal = connection.internal
    if internal.callback is None or connection.shared_count < internal.awaited_count:
        return 0
    for queue, envelope in internal.awaited_envelopes:
        if envelope in (<SenderQueue>queue).envelopes:
            return 0
    connection.scheduler.loop.call_soon(internal.callback, context=connection.scheduler.context)
    internal.callback = internal.awaited_envelopes = None
    return 0
