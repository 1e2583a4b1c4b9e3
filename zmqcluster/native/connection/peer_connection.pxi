# PeerConnection: the core's side of a session with another node. It holds the outgoing envelopes, and the calls, links
# and monitors that depend on the session.
#
# A frame is one ZeroMQ message, a batch of envelopes (big endian):
#
#    u8 DATA | u64 epoch | u64 sequence | u64 bytes acked | u64 envelopes acked | envelope ...
#    envelope:  u32 length | u8 kind | destination | ...      length is that of all fields after it
#
# The destination is the varint id of a process or, with a flag in the kind, an encoded name or the id of an alias. The
# id 0 is the node itself: a call to it goes to the hook on_node_call. With the flag TRACE, a call or cast has the
# carrier of its trace after the destination: see tracing.pxi.
#
# A frame with sequence 0 contains only an acknowledgement. A frame of an unknown epoch, or from another ZeroMQ
# connection than the session's, is dropped and counted. A gap in the sequence ends the session, so no process ever
# notices that ZeroMQ can lose frames or deliver them twice.
#
# This file writes envelopes. flow_control.pxi sends them, incoming_frames.pxi reads those of the peer, and
# connection_lifecycle.pxi begins and ends the session.
#
# When more than BUFFER_BYTES_MAX are buffered, sending messages, calls and casts raises LinkBusy; for long ones see
# flow_control.pxi. Signals (LINK, EXIT, DOWN, ...) are always accepted: a process could wait forever for a lost
# one, and their number is limited by that of links and monitors.
#
# LinkBusy promises that a call did not run, so it never takes the place of a reply. While a connection is full, servers
# begin none of the peer's calls: those fail with LinkBusy. The replies to calls that have begun are accepted up to
# REPLIES_BYTES_MAX. Above that the caller gets UnsendableReply, unless the reply is as short as that error.
#
# A process that has sent UNLINK ignores each LINK from the other process until that has answered with UNLINKED. Such a
# LINK was sent before the UNLINK arrived, which removes it. Without the answer, two processes that link and unlink at
# the same time could disagree forever on whether they are linked. Source: UNLINK_ID and UNLINK_ID_ACK of Erlang's
# distribution protocol.

cdef enum:
    DATA = 1
    HEADER_BYTES = 33
    SHORT_REPLY_BYTES = 128

cdef enum Kind:
    SEND = 1
    CALL = 2            # + number, request; then its timeout, if it has a deadline: see load_shedding.pxi
    CALL_METHOD = 3     # + number, method, positional, keywords; then the same
    CAST = 4
    CAST_METHOD = 5
    REPLY = 6           # number, value: no destination
    FAIL = 7            # number, code, detail
    LINK = 8            # + id of the sender
    UNLINK = 9          # + id of the sender, number
    EXIT_LINKED = 10    # + id of the sender, reason
    EXIT = 11           # + id of the sender or 0, reason: exit(pid, reason)
    MONITOR = 12        # + id of the watcher, ref
    DEMONITOR = 13      # ref: no destination
    DOWN = 14           # ref, reason
    PART = 15           # number of the sender queue, is last, some bytes of an envelope: no destination
    UNLINKED = 16       # + id of the sender, number: the answer to UNLINK
    BROADCAST = 17      # head, payload: no destination, see peer_broadcasts.pxi
    MEMORY = 18         # no destination, see shared_memory.pxi
    ITEMS = 19          # number of a call, state, payloads: no destination, see bus/streams.pxi
    CREDIT = 20         # number of a call, state, items, bytes: the same
    PRESSURE = 24       # key of a mailbox, level, length: no destination, see senders.pxi
    TRACE = 32
    BY_NAME = 64
    BY_ALIAS = 128

cdef enum ConnectionStatus:
    PENDING
    UP
    CONNECTION_DOWN

cdef uint64_t BUFFER_BYTES_MAX = constants.BUFFER_BYTES_MAX
cdef uint64_t REPLIES_BYTES_MAX = constants.REPLIES_BYTES_MAX
cdef uint64_t FRAME_BYTES_FLUSH = constants.FRAME_BYTES_FLUSH
cdef uint64_t FRAME_BYTES_FIRST = constants.FRAME_BYTES_FIRST
cdef uint64_t PAYLOADS_BYTES_FLUSH = constants.PAYLOADS_BYTES_FLUSH
cdef uint64_t PAYLOAD_BYTES = constants.PAYLOAD_BYTES
cdef uint64_t MESSAGE_BYTES_MAX = constants.MESSAGE_BYTES_MAX


@cython.final
cdef class PeerConnection:
    """One session with a peer: pending from the first use of the node, then up, then down. It is never reused."""
    cdef Scheduler scheduler
    cdef readonly str node
    cdef readonly uint64_t incarnation      # 0 while pending
    cdef readonly uint64_t epoch
    cdef bytes source                       # the identity of the peer's connection to our ROUTER socket
    cdef FrameSender frame_sender
    cdef Buffer out                         # the frame that is being written
    cdef object pending_envelopes           # a deque, while pending: see add_pending
    cdef object shared_frames               # a deque of finished frames that are not sent yet
    cdef uint64_t shared_bytes              # in shared_frames, and in short pending envelopes
    cdef uint64_t shared_count              # frames that were sent from shared_frames or from ``out``
    cdef dict sender_queues                 # id of the sender -> SenderQueue; None when there is none
    cdef object ready_queues                # a deque of the queues whose first envelope is encoded
    cdef object deferred_queues             # a deque of the queues whose first envelope is deferred
    cdef uint64_t queued_bytes              # of encoded envelopes in sender_queues, and of long pending ones
    cdef uint64_t deferred_bytes            # of deferred envelopes
    cdef uint64_t deferred_reply_bytes      # of the replies among them
    cdef public uint64_t encoded_bytes_max  # while queued_bytes is above it, long envelopes are deferred
    cdef uint64_t queues_turn_end_bytes     # until sent_bytes reaches it, the sender queues send before shared_frames
    cdef readonly uint64_t broadcast_bytes  # in sender_queues, and not counted in queued_bytes
    cdef object huge_frame                  # the newest huge broadcast among them, or None: see broadcast_queues.pxi
    cdef uint64_t huge_sender, huge_bytes   # its publisher, and what is not sent of it
    cdef readonly bint paces_publishers     # a process is paused while too many of its broadcasts wait
    cdef readonly bint holds_broadcasts     # sender_queues send nothing while a broadcast is among them
    cdef readonly BroadcastSource broadcast_source  # the peer as a publisher; None until the session is up
    cdef dict paused_publishers             # Process -> None
    cdef dict paused_senders                # Process -> None: they have filled the connection, and run when it has room
    cdef dict partial_envelopes             # number of the peer's sender queue -> PartialEnvelope
    cdef uint64_t partial_bytes
    cdef uint64_t begun_bytes               # the whole length of our envelopes of which some parts are sent
    cdef public uint64_t partial_bytes_max  # the limit of both: the peer keeps the parts until it has the last one
    cdef readonly uint64_t window_bytes     # the limit of what is sent and not acknowledged
    cdef CongestionWindow window
    cdef uint64_t last_number               # of calls and UNLINKs
    cdef uint64_t sequence                  # of the last frame sent
    cdef uint64_t received_sequence
    cdef readonly uint64_t sent_bytes, acked_bytes
    cdef readonly uint64_t received_bytes, received_acked_bytes
    cdef uint64_t header_acked_bytes        # that the last written header acknowledges
    cdef readonly uint64_t sent_count, acked_count, received_count     # in envelopes
    cdef uint8_t status
    cdef uint8_t blocked                    # frame_sender is full
    cdef uint8_t dirty                      # is in scheduler.dirty
    cdef uint8_t writing                    # between begin_envelope and end_envelope
    cdef uint8_t flushing
    cdef OpenCalls calls                    # from this node
    cdef dict streams                       # number of a call from the peer -> StreamWriter
    cdef dict remote_links                  # (local id, remote Pid) -> None
    cdef dict pending_unlinks               # (local id, remote Pid) -> number of the UNLINK that is not answered yet
    cdef dict outgoing_monitors             # Ref -> (id of the local watcher, destination)
    cdef dict incoming_monitors             # Ref of the peer -> id of the local process
    cdef dict pressures                     # key of a mailbox of the peer -> (level, length); None if empty
    cdef InternalTraffic internal           # None until internal messages have had to wait
    cdef uint64_t internal_end_count        # at this shared_count, the internal messages in shared frames are sent
    cdef readonly object pacer              # the TransferPacer of this session, if it has had a transfer
    cdef readonly object sharing            # the Sharing of this session; None if it cannot use shared memory
    cdef list lent_slots                    # those of ``sharing``; None while there are none
    cdef LongPayload arriving               # has the end of the long envelope that is being handled

    def __dealloc__(self):
        free(self.out.bytes)

    @property
    def state(self):
        return ("pending", "up", "down")[self.status]

    @property
    def unacked_count(self):
        """Envelopes sent that the peer has not acknowledged."""
        return self.sent_count - self.acked_count

    @property
    def is_awaited(self):
        """Whether this node waits for the peer: for an acknowledgement, or for the reply to a call."""
        return self.sent_count != self.acked_count or self.calls.used > 0

    @property
    def has_open_calls(self):
        """Whether this node waits for a reply of the peer."""
        return self.calls.used > 0

    @property
    def paused_count(self):
        """Processes that wait because they have filled this connection."""
        return len(self.paused_senders.keys() | self.paused_publishers.keys())

    @property
    def direct_bytes(self):
        """Bytes that are not sent yet, without the broadcasts that other messages pass."""
        return self.buffered_bytes - self.broadcast_bytes

    @property
    def broadcast_memory_bytes(self):
        """``broadcast_bytes`` without the newest huge one, and the memory of the queues: each may hold a few bytes."""
        return broadcast_memory_bytes(self)

    @property
    def has_paused_publishers(self):
        return len(self.paused_publishers) > 0

    @property
    def buffered_bytes(self):
        """Bytes that are not sent yet."""
        return self.out.used + self.shared_bytes + self.queued_bytes + self.deferred_bytes + self.broadcast_bytes

    cdef inline bint is_full(self, int kind) except -1:
        """Whether the running process must not send another envelope of this kind."""
        if self.out.used + self.shared_bytes > BUFFER_BYTES_MAX:
            return True
        return self.queued_bytes > 0 and is_queue_full(self, kind)

    cdef int refuse_send(self, str problem) except -1:
        """Raise LinkBusy. It is reported as a refusal, unless the sender waits and tries again."""
        if not self.scheduler.sender_waits:
            self.scheduler.call_hook("on_overload", ("send_refused", self.node, 1))
        raise LinkBusy(self.node, problem)

    # --- writing envelopes
    cdef Py_ssize_t begin_envelope(self, int kind, object dest) except -1:
        """Begin an envelope to a Pid, a Ref or (name, node). Returns its offset, for discard_envelope."""
        cdef Py_ssize_t mark
        if self.status == CONNECTION_DOWN:
            raise NoConnectionError(self.node, "the connection was lost")
        if self.writing:                            # called by the __str__ or __repr__ of a value that is being encoded
            raise LinkBusy(self.node, "a value sent a message while it was encoded")
        if kind <= CAST_METHOD and self.is_full(kind) and not self.scheduler.is_calling_internally:
            self.refuse_send(f"{self.buffered_bytes} bytes wait")
        if self.out.used == 0:
            reserve(&self.out, HEADER_BYTES)
            self.out.used = HEADER_BYTES
        mark = self.out.used
        reserve(&self.out, 5)
        self.out.used += 5
        self.writing = 1
        if type(dest) is Pid:
            self.out.bytes[mark + 4] = <char>kind
            put_varint(&self.out, (<Pid>dest).id)
        elif dest is None:
            self.out.bytes[mark + 4] = <char>kind
        elif type(dest) is Ref:
            self.out.bytes[mark + 4] = <char>(kind | BY_ALIAS)
            put_varint(&self.out, (<Ref>dest).id)
        else:
            self.out.bytes[mark + 4] = <char>(kind | BY_NAME)
            try:
                if type(dest[0]) is not str:
                    raise ConfigError(f"{dest!r} is not a destination: a process is called by a string")
                encode_value(&self.out, dest[0], 0)
            except BaseException:
                self.discard_envelope(mark)
                raise
        return mark

    cdef int discard_envelope(self, Py_ssize_t mark) except -1:
        self.out.used = mark
        self.writing = 0
        return 0

    cdef int put(self, Py_ssize_t mark, object value) except -1:
        """Encode a value. On an error the envelope is discarded, and the error names the path to the value."""
        if (<unchecked_put>encode_value)(&self.out, value, 0) < 0:
            return self.discard_unencodable(mark, value)
        return 0

    cdef int discard_unencodable(self, Py_ssize_t mark, object value) except -1:
        try:
            raise_current_error()
        except BaseException:
            self.discard_envelope(mark)
            encode(value)                           # its error names the size of this value alone
            raise

    cdef int put_carrier(self, Py_ssize_t mark, dict carrier) except -1:
        if carrier:
            self.out.bytes[mark + 4] |= <char>TRACE
            self.put(mark, carrier)
        return 0

    cdef int put_reason(self, Py_ssize_t mark, object reason) except -1:
        """Encode an exit reason, or its repr where it cannot be sent: signals must always arrive."""
        cdef size_t before = self.out.used
        try:
            encode_value(&self.out, reason, 0)
            if self.out.used - before <= REASON_BYTES_MAX:
                return 0
        except Exception:
            pass
        self.out.used = before
        encode_value(&self.out, text_of(repr, reason), 0)
        return 0

    cdef inline int end_envelope(self, Py_ssize_t mark, object dest) except -1:
        return self.end_envelope_of(running_id(), mark, dest)

    cdef int end_envelope_of(self, uint64_t sender, Py_ssize_t mark, object dest) except -1:
        """``sender``: the sender id among whose envelopes this one keeps its order; 0: no local process."""
        cdef size_t length = self.out.used - mark - 4
        self.writing = 0
        if length > MESSAGE_BYTES_MAX:
            self.out.used = mark
            raise FrameTooLarge(length, MESSAGE_BYTES_MAX)
        store32(self.out.bytes + mark, <uint32_t>length)
        if self.status == PENDING:
            add_pending(self, dest, sender, self.out.bytes[mark:mark + 4 + length])
            if length > LONG_ENVELOPE_BYTES:
                self.queued_bytes += length + 4
            else:
                self.shared_bytes += length + 4
            self.out.used = 0
            return 0
        self.sent_count += 1
        if length > LONG_ENVELOPE_BYTES or (self.sender_queues is not None and sender in self.sender_queues):
            move_to_sender_queue(self, sender, mark)
        self.mark_dirty()
        if self.out.used >= FRAME_BYTES_FIRST and self.out.used >= self.flush_bytes(length):
            flush_connection(self)
            if self.out.used >= FRAME_BYTES_FLUSH:
                finish_frame(self)
        return 0

    cdef inline uint64_t flush_bytes(self, size_t last_bytes) noexcept:
        """When ``out``, whose last envelope has ``last_bytes``, is this long, it is sent before the end of the turn."""
        cdef uint64_t limit_bytes = 3 * (self.sent_bytes - self.acked_bytes)
        if limit_bytes < FRAME_BYTES_FLUSH or last_bytes < PAYLOAD_BYTES:
            return min(limit_bytes, FRAME_BYTES_FLUSH)
        limit_bytes = min(PAYLOADS_BYTES_FLUSH, self.frame_sender.part_bytes_max, self.window_bytes // 4)
        return max(limit_bytes, FRAME_BYTES_FLUSH)

    cdef inline bint must_defer(self, Py_ssize_t mark) noexcept:
        """Whether the envelope that begins at ``mark`` is to be deferred: it is long, and many bytes are queued."""
        return self.out.used - mark > <size_t>LONG_ENVELOPE_BYTES and self.queued_bytes > self.encoded_bytes_max

    cdef inline int mark_dirty(self) except -1:
        """Flush this connection at the end of the turn."""
        if not self.dirty:
            self.dirty = 1
            self.scheduler.dirty.append(self)
            request_turn(self.scheduler)
        return 0

    cdef inline bint is_other_incarnation(self, object dest) except -1:
        """Whether ``dest`` is a pid or alias of another incarnation of the peer."""
        cdef uint64_t incarnation = incarnation_of(dest)
        return self.status == UP and incarnation != 0 and incarnation != self.incarnation

    cdef int send_message(self, object dest, object message) except -1:
        cdef Py_ssize_t mark, start
        if self.is_other_incarnation(dest):
            encode(message)
            return 0
        if self.status == CONNECTION_DOWN:
            return 0
        mark = self.begin_envelope(SEND, dest)
        start = self.out.used
        self.put(mark, message)
        if self.must_defer(mark):
            defer_envelope(self, running_id(), mark, start, dest, (message,), None)
        else:
            self.end_envelope(mark, dest)
        return throttle(self)

    cdef int send_cast(self, object dest, object request, str method, dict keywords, dict carrier) except -1:
        cdef Py_ssize_t mark, start
        if self.is_other_incarnation(dest):
            encode((method, request, keywords))
            return 0
        if self.status == CONNECTION_DOWN:
            return 0
        mark = self.begin_envelope(CAST if method is None else CAST_METHOD, dest)
        if carrier is not None:
            self.put_carrier(mark, carrier)
        start = self.out.used
        if method is not None:
            self.put(mark, method)
        self.put(mark, request)
        if method is not None:
            self.put(mark, keywords)
        if self.must_defer(mark):
            values = (request,) if method is None else (method, request, keywords)
            defer_envelope(self, running_id(), mark, start, dest, values, None)
        else:
            self.end_envelope(mark, dest)
        return throttle(self)

    cdef int send_call(self, object dest, Call call) except -1:
        cdef Py_ssize_t mark, start
        cdef uint64_t timeout_ms = timeout_to_send(call)
        if self.is_other_incarnation(dest):
            return not_sent(call, NoProcessError(dest))
        mark = self.begin_envelope(CALL if call.method is None else CALL_METHOD, dest)
        if call.origin is not None:
            self.put_carrier(mark, call.origin.context)
        self.last_number = self.calls.free_number(self.last_number)
        put_varint(&self.out, self.last_number)
        start = self.out.used
        if call.method is not None:
            self.put(mark, call.method)
        self.put(mark, call.request)
        if call.method is not None:
            self.put(mark, call.keywords)
        if timeout_ms:
            put_varint(&self.out, timeout_ms)
        call.connection = self
        call.number = self.last_number
        self.calls.add(call)
        try:
            if self.must_defer(mark):
                values = (call.request,) if call.method is None else (call.method, call.request, call.keywords)
                defer_envelope(self, running_id(), mark, start, dest, values, call)
            else:
                self.end_envelope(mark, dest)
        except BaseException:
            self.calls.remove(call)
            call.connection = None
            raise
        return 0

    cdef int send_outcome(self, uint64_t sender, Call call) except -1:
        """Send the reply or error of a call from the peer. An error while sending is not raised in the server."""
        if self.status != UP:
            return 0
        if call.state != REPLIED:
            if is_own_refusal(call):
                return self.send_refusal(sender, call, call.value.queue_length, call.value.cause,
                                         call.value.store_problem)
            return self.send_failure(sender, call.number, call.failure(), call.is_refused, call.is_declared)
        try:
            return self.send_reply(sender, call)
        except Exception as error:
            self.scheduler.call_hook("on_unsendable_reply", (call.server, error))
            return self.send_failure(sender, call.number, unsendable_reply(call.server, error))

    cdef int send_reply(self, uint64_t sender, Call call) except -1:
        cdef Py_ssize_t mark = self.begin_envelope(REPLY, None)
        put_varint(&self.out, call.number)
        cdef Py_ssize_t start = self.out.used
        self.put(mark, call.value)
        if self.shared_bytes + self.queued_bytes > REPLIES_BYTES_MAX and self.out.used - start > SHORT_REPLY_BYTES:
            self.discard_envelope(mark)
            self.scheduler.call_hook("on_overload", ("send_refused", self.node, 1))
            return self.send_failure(sender, call.number, UnsendableReply(call.server, REPLY_DROPPED))
        if self.must_defer(mark):
            return defer_envelope(self, sender, mark, start, None, (call.value,), None)
        return self.end_envelope_of(sender, mark, None)

    cdef int send_failure(self, uint64_t sender, uint64_t number, object error, bint is_refusal=False,
                          bint is_declared=False) except -1:
        code, detail = failure_code(error, is_refusal, is_declared)
        return self.send_failure_code(sender, number, code, detail)

    cdef int send_refusal(self, uint64_t sender, Call call, queue_length, cause, store_problem) except -1:
        detail = (queue_length, cause, store_problem, call.server or "")
        return self.send_failure_code(sender, call.number, "overloaded", detail)

    cdef int send_failure_code(self, uint64_t sender, uint64_t number, str code, object detail) except -1:
        cdef Py_ssize_t mark
        if self.status != UP:
            return 0
        mark = self.begin_envelope(FAIL, None)
        put_varint(&self.out, number)
        self.put(mark, code)
        self.put_reason(mark, detail)
        return self.end_envelope_of(sender, mark, None)

    cdef int send_link(self, Process process, Pid pid) except -1:
        cdef Py_ssize_t mark
        if self.is_other_incarnation(pid):
            deliver_exit(process, pid, NoProcess(), True)
            return 0
        mark = self.begin_envelope(LINK, pid)
        put_varint(&self.out, process.id)
        self.remote_links[(process.id, pid)] = None
        self.pending_unlinks.pop((process.id, pid), None)
        return self.end_envelope_of(process.sender_id, mark, pid)

    cdef int send_unlink(self, Process process, Pid pid) except -1:
        cdef Py_ssize_t mark
        if self.remote_links.pop((process.id, pid), NOTHING) is NOTHING:
            return 0
        self.last_number += 1
        self.pending_unlinks[(process.id, pid)] = self.last_number
        mark = self.begin_envelope(UNLINK, pid)
        put_varint(&self.out, process.id)
        put_varint(&self.out, self.last_number)
        return self.end_envelope_of(process.sender_id, mark, pid)

    cdef int send_unlinked(self, uint64_t id, Pid pid, uint64_t number) except -1:
        cdef Py_ssize_t mark = self.begin_envelope(UNLINKED, pid)
        put_varint(&self.out, id)
        put_varint(&self.out, number)
        return self.end_envelope_of(sender_id_of(self, id), mark, pid)

    cdef int send_exit(self, uint64_t sender, uint64_t id, Pid pid, object reason, bint linked) except -1:
        cdef Py_ssize_t mark
        if self.is_other_incarnation(pid) or self.status == CONNECTION_DOWN:
            return 0
        if linked:
            self.remote_links.pop((id, pid), None)
        mark = self.begin_envelope(EXIT_LINKED if linked else EXIT, pid)
        put_varint(&self.out, id)
        self.put_reason(mark, reason)
        return self.end_envelope_of(sender, mark, pid)

    cdef int send_monitor(self, Process watcher, Ref ref, object dest) except -1:
        cdef Py_ssize_t mark
        if watcher.ensure_extras().monitors is None:
            watcher.extras.monitors = dict_of_ids()
        if self.is_other_incarnation(dest):
            deliver_down(watcher, ref, dest, NoProcess())
            return 0
        mark = self.begin_envelope(MONITOR, dest)
        put_varint(&self.out, watcher.id)
        put_varint(&self.out, ref.id)
        watcher.extras.monitors[ref] = dest
        self.outgoing_monitors[ref] = (watcher.id, dest)
        return self.end_envelope_of(watcher.sender_id, mark, dest)

    cdef int send_demonitor(self, Process watcher, Ref ref) except -1:
        cdef Py_ssize_t mark
        entry = self.outgoing_monitors.pop(ref, None)
        if entry is None:
            return 0
        mark = self.begin_envelope(DEMONITOR, None)
        put_varint(&self.out, ref.id)
        return self.end_envelope_of(watcher.sender_id, mark, None)

    cdef int send_down(self, uint64_t sender, Ref ref, object reason) except -1:
        cdef Py_ssize_t mark
        if self.status != UP:
            return 0
        mark = self.begin_envelope(DOWN, None)
        put_varint(&self.out, ref.id)
        self.put_reason(mark, reason)
        return self.end_envelope_of(sender, mark, None)

    # --- internal traffic, see senders.pxi
    @property
    def shared_buffered_bytes(self):
        """Bytes that are not sent yet, and that a short message would wait for."""
        return self.out.used + self.shared_bytes

    def has_internal_room(self):
        """Whether less than INTERNAL_BYTES_MAX of internal messages are not sent yet."""
        return has_internal_room(self)

    def when_sent(self, list senders not None, callback):
        """Call ``callback`` once all that the processes ``senders`` have written so far is sent, if the session lasts.

        It replaces an earlier callback.
        """
        call_when_sent(self, senders, callback)

    # --- broadcasts, see broadcast_queues.pxi
    def send_broadcast(self, bytes content not None, uint64_t sender=0):
        """Send the content of a broadcast that is encoded already. Nobody is paused for it."""
        cdef Content parts = plain_content(content, len(content), None)
        send_broadcast(self, sender, &parts)

    def send_pending(self, uint64_t kept_number):
        """In ``on_opening``: send the envelopes that were written before the kept broadcast with this number."""
        send_pending(self, kept_number)

    def send_broadcast_notice(self, bytes head not None, sender=None):
        """Send a head alone, in order with the envelopes of ``sender``, if one is given."""
        send_broadcast_notice(self, head, NO_SENDER if sender is None else sender)

    @property
    def round_trip_s(self):
        """The time of the fastest acknowledgement, or 0 before the first."""
        return 0.0 if self.window.rtt_ns == UNKNOWN_RTT_NS else self.window.rtt_ns * 1e-9

    def broadcast_bytes_of(self, uint64_t sender):
        """The bytes of the broadcasts of one publisher that wait, as far as they count towards its bound."""
        return charged_broadcast_bytes(self, sender)

    def direct_bytes_before(self, uint64_t sender):
        """The unsent bytes that the next envelope of ``sender`` would follow, without its waiting broadcasts."""
        cdef SenderQueue queue = queue_of(self, sender)
        return self.out.used + self.shared_bytes + (0 if queue is None else queue.size_bytes)

    def queued_senders(self):
        """The senders that have a queue: an envelope in the name of any other may pass theirs."""
        return [] if self.sender_queues is None else list(self.sender_queues)

    def receive_broadcasts_with(self, BroadcastSource source):
        """Pass the peer's broadcasts to ``source``; None when the session has ended."""
        self.broadcast_source = source

    def share_memory(self, sharing):
        """Both ends can use shared memory. Call this before the session is up."""
        self.sharing = sharing

    def pace_transfers_with(self, pacer):
        """The session has its first transfer. It keeps ``pacer`` until it ends."""
        self.pacer = pacer

    def hold_broadcasts(self):
        """Send no broadcast that has to wait, until ``release_broadcasts``."""
        self.holds_broadcasts = True

    def release_broadcasts(self, replacement_for):
        """End ``holds_broadcasts``. ``replacement_for(head)`` returns an encoded notice for a long one, or None."""
        self.holds_broadcasts = False
        if self.sender_queues is not None:
            self.mark_dirty()
            for queue in self.sender_queues.values():
                replace_broadcasts(self, queue, replacement_for)

    def pace_publishers(self, bint paces):
        """Set whether publishers are paused for their waiting broadcasts. False resumes them."""
        self.paces_publishers = paces
        resume_publishers(self)

    def writable(self):
        """Called when frame_sender has room again."""
        self.blocked = 0
        flush_connection(self)

    def __repr__(self):
        return f"<PeerConnection to {self.node}, {self.state}>"


cdef inline uint64_t incarnation_of(object dest) except? 0:
    """The incarnation of the node that ``dest`` belongs to; 0 for a name, which is valid in any."""
    if type(dest) is Pid:
        return (<Pid>dest).incarnation
    return (<Ref>dest).incarnation if type(dest) is Ref else 0
