# The life cycle of a PeerConnection: open (pending), up, down.
#
# What is sent to a node before its session is established waits. Then it is sent, unless it is for a process of another
# incarnation of the node. When the session ends, each link, monitor and call across it gets NoConnection, once.

cdef PeerConnection open_connection(Scheduler scheduler, str node):
    """Return a pending connection to ``node``: what is sent to it waits for ``connection_up``."""
    cdef PeerConnection connection = PeerConnection.__new__(PeerConnection)
    if node in scheduler.connections:
        raise InternalError(f"there is a connection to {node} already")
    connection.scheduler = scheduler
    connection.node = node
    connection.pending_envelopes = collections.deque()
    connection.shared_frames = collections.deque()
    connection.encoded_bytes_max = ENCODED_BYTES_MAX
    connection.ready_queues = collections.deque()
    connection.deferred_queues = collections.deque()
    connection.paused_senders = {}
    connection.paused_publishers = {}
    connection.partial_envelopes = {}
    connection.partial_bytes_max = PARTIAL_BYTES_MAX
    open_window(connection)
    connection.calls = OpenCalls.__new__(OpenCalls)
    connection.streams = {}
    connection.remote_links = {}
    connection.pending_unlinks = {}
    connection.outgoing_monitors = {}
    connection.incoming_monitors = {}
    scheduler.connections[node] = connection
    return connection


cdef int add_pending(PeerConnection connection, object dest, uint64_t sender, object envelope) except -1:
    """Let an envelope wait for the session. It keeps its place among the first broadcasts of the node."""
    cdef Publisher publisher = connection.scheduler.publisher
    cdef uint64_t last_number = 0 if publisher is None else publisher.histories.last_number
    connection.pending_envelopes.append((last_number, incarnation_of(dest), sender, envelope))
    return 0


cdef int connection_up(Scheduler scheduler, PeerConnection connection, FrameSender frame_sender, uint64_t epoch,
                       bytes source, uint64_t incarnation, object on_opening) except -1:
    """The session is established: call ``on_opening``, and send what has waited."""
    if connection.status != PENDING:
        raise InternalError(f"{connection!r} cannot come up")
    if epoch in scheduler.connections_by_epoch:
        raise InternalError(f"epoch {epoch} is in use")
    connection.status = UP
    connection.frame_sender = frame_sender
    frame_sender.run_callback = partial(call_or_postpone, scheduler)
    connection.epoch = epoch
    connection.source = source
    connection.incarnation = incarnation
    connection.shared_bytes = connection.queued_bytes = connection.deferred_bytes = 0
    scheduler.connections_by_epoch[epoch] = connection
    if on_opening is not None:
        connection.blocked = 1          # no frame is sent before the caller has set the session up
        try:
            on_opening()
        finally:
            connection.blocked = 0
    send_pending(connection, <uint64_t>-1)
    encode_deferred(connection)
    fail_other_incarnations(scheduler, connection)
    connection.mark_dirty()


cdef int send_pending(PeerConnection connection, uint64_t kept_number) except -1:
    """Send what was written before a kept broadcast, except to processes of another incarnation."""
    cdef char* at
    cdef Py_ssize_t mark
    while connection.pending_envelopes and connection.pending_envelopes[0][0] < kept_number:
        _, wanted_incarnation, sender, envelope = connection.pending_envelopes.popleft()
        if wanted_incarnation and wanted_incarnation != connection.incarnation:
            continue
        if type(envelope) is DeferredEnvelope:
            connection.sent_count += 1
            add_to_sender_queue(connection, sender, envelope)
            continue
        if connection.out.used == 0:
            reserve(&connection.out, HEADER_BYTES)
            connection.out.used = HEADER_BYTES
        mark = connection.out.used
        at = reserve(&connection.out, len(envelope))
        memcpy(at, <const char*><bytes>envelope, len(envelope))
        connection.out.used += len(envelope)
        connection.sent_count += 1
        if connection.out.used - mark > <size_t>LONG_ENVELOPE_BYTES \
                or (connection.sender_queues is not None and sender in connection.sender_queues):
            move_to_sender_queue(connection, sender, mark)
        elif connection.out.used >= FRAME_BYTES_FLUSH:
            finish_frame(connection)
    return 0


cdef int fail_other_incarnations(Scheduler scheduler, PeerConnection connection) except -1:
    """Fail the calls, links and monitors whose process belongs to an earlier incarnation of the peer."""
    cdef Call call
    for call in connection.calls.as_list():
        if connection.is_other_incarnation(call.server):
            call.fail_with(NoProcessError(call.server))
    for entry in list(connection.remote_links):
        if connection.is_other_incarnation(entry[1]):
            del connection.remote_links[entry]
            deliver_exit(scheduler.find(entry[0]), entry[1], NoProcess(), True)
    for ref, (watcher, what) in list(connection.outgoing_monitors.items()):
        if connection.is_other_incarnation(what):
            receive_down(scheduler, connection, ref, NoProcess())
    return 0


cdef int receive_down(Scheduler scheduler, PeerConnection connection, Ref ref, object reason) except -1:
    """Fire a monitor of a remote process."""
    entry = connection.outgoing_monitors.pop(ref, None)
    return 0 if entry is None else lose_monitor(connection, reason, (ref, entry))


cdef int lose_monitor(object connection, object reason, object monitor) except -1:
    cdef Process watcher
    ref, (watcher_id, what) = monitor
    watcher = (<PeerConnection>connection).scheduler.find(watcher_id)
    if watcher is not None and watcher.extras.monitors.pop(ref, None) is not None:
        deliver_down(watcher, ref, what, reason)
    return 0


cdef int connection_down(Scheduler scheduler, PeerConnection connection, object reason) except -1:
    """The session has ended: fail its calls, send NoConnection to its links and monitors, drop what was not sent."""
    if connection.status == CONNECTION_DOWN:
        return 0
    connection.status = CONNECTION_DOWN
    if scheduler.connections.get(connection.node) is connection:
        del scheduler.connections[connection.node]
    scheduler.connections_by_epoch.pop(connection.epoch, None)
    connection.pending_unlinks = {}
    notify_of_loss(connection, "it went down before the reply" if reason is None else str(reason))
    report_pending(connection)
    connection.shared_frames.clear()
    connection.pending_envelopes.clear()
    connection.sender_queues = None
    connection.ready_queues.clear()
    connection.deferred_queues.clear()
    connection.partial_envelopes = {}
    connection.shared_bytes = connection.queued_bytes = connection.deferred_bytes = connection.partial_bytes = 0
    connection.deferred_reply_bytes = connection.broadcast_bytes = connection.huge_bytes = 0
    connection.huge_frame = None
    if not connection.writing:
        connection.out.used = 0
        release_out(connection)
    connection.frame_sender = connection.pressures = None
    connection.internal = connection.pacer = None
    end_sharing(connection)
    resume_senders(connection)
    resume_publishers(connection)


cdef int report_pending(PeerConnection connection) except -1:
    """Report the messages and casts that waited for a session that never came up. Calls fail with an error."""
    cdef Py_ssize_t count = 0
    for _, _, _, envelope in connection.pending_envelopes:
        head = (<DeferredEnvelope>envelope).head if type(envelope) is DeferredEnvelope else envelope
        if head[4] & 31 in (SEND, CAST, CAST_METHOD):
            count += 1
    if count:
        connection.scheduler.call_hook("on_overload", ("node_unreachable", connection.node, count))
    return 0


# --- the end of a session, see process_exit.pxi

cdef int notify_of_loss(PeerConnection connection, str problem) except -1:
    """Fail the calls to the lost node, send NoConnection over links and monitors, and forget those of its processes."""
    cdef Scheduler scheduler = connection.scheduler
    lost = NoConnection(connection.node)
    calls, connection.calls = connection.calls, OpenCalls.__new__(OpenCalls)
    notify_all(scheduler, connection, problem, calls.take_all(connection.last_number), fail_lost_call)
    links, connection.remote_links = connection.remote_links, {}
    notify_all(scheduler, connection, lost, entries_of(links), cut_link)
    monitors, connection.outgoing_monitors = connection.outgoing_monitors, {}
    notify_all(scheduler, connection, lost, entries_of(monitors), lose_monitor)
    monitors, connection.incoming_monitors = connection.incoming_monitors, {}
    notify_all(scheduler, connection, lost, entries_of(monitors), forget_watcher)
    return 0


cdef int fail_lost_call(object connection, object problem, object call) except -1:
    return (<Call>call).fail_with(NoConnectionError((<PeerConnection>connection).node, problem))


cdef int cut_link(object connection, object reason, object entry) except -1:
    """Send the exit signal, unless the two were unlinked, and linked again over a new connection."""
    cdef Scheduler scheduler = (<PeerConnection>connection).scheduler
    cdef PeerConnection newer = scheduler.connections.get((<PeerConnection>connection).node)
    local, pid = link = entry[0]
    if newer is not None and link in newer.remote_links:
        return 0
    return deliver_exit(scheduler.find(local), pid, reason, True)


cdef int forget_watcher(object connection, object reason, object monitor) except -1:
    cdef Process watched = (<PeerConnection>connection).scheduler.find(monitor[1])
    if watched is not None and watched.extras is not None and watched.extras.watchers is not None:
        watched.extras.watchers.pop(monitor[0], None)
    return 0
