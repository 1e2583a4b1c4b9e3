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
