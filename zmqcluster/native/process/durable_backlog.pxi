# Bounds of the memory that waits for the store: held replies with their requests, and what unsaved states have grown.
#
#                               the store answers               a request to the store is late
#    below the bounds           the server takes its messages   the same; replies without a caller are dropped
#    above one of them          it pauses until its commit      it refuses calls with Overloaded
#
# A burst on a healthy store is therefore only slowed down, and a pause never outlasts the time after which a store is
# late.
#
# Committed replies to another node leave TURN_REPLY_BYTES at a time, while its connection has room. All at once would
# fill the connection, and a replica that cannot send ends the session. The rest waits in a ``ReplyBacklog``.

cdef Py_ssize_t SERVER_HELD_BYTES_MAX = 8 * 1024 * 1024     # so one server does not use up the bound of its node
cdef Py_ssize_t NODE_HELD_BYTES_MAX = 32 * 1024 * 1024      # also of the committed replies to one peer
cdef Py_ssize_t TURN_REPLY_BYTES = 1024 * 1024              # about a millisecond of encoding
cdef Py_ssize_t HELD_CALL_BYTES = 100                       # of an entry in a list of held replies
cdef double BACKLOG_PAUSE_S = 0.002                         # while a connection has no room
cdef double BACKLOG_LATE_S = 1.0


cdef inline Py_ssize_t held_bytes_of(Call call, object reply) noexcept:
    return HELD_CALL_BYTES + estimate_bytes(<PyObject*>call, AS_COPY) + estimate_bytes(<PyObject*>reply, AS_COPY)


cdef inline bint holds_too_much(CommitTracker state) noexcept:
    return state.held_bytes > SERVER_HELD_BYTES_MAX or state.writer.held_bytes > NODE_HELD_BYTES_MAX


# --- while the store answers

cdef int pause_until_saved(Process process, CommitTracker state) except -1:
    """Let a server that holds too much take no message until its next commit, or until the store is late."""
    cdef bint awaits_answer = state.saved_number < state.change_number and state.sent_number <= state.change_number
    if awaits_answer and state.paused is None and not state.writer.is_late:
        state.paused = process
        process.pause_count += 1
    return 0


cdef int end_store_pause(CommitTracker state) except -1:
    cdef Process process = state.paused
    state.paused = None
    return resume_process(process)


# --- while it is late

def on_store_late(states):
    """Drop the held replies whose callers have gone, and let paused servers continue: they refuse calls now."""
    cdef CommitTracker state
    for state in states:
        if state.may_skip_check:
            state.skip_check()
        if state.paused is not None:
            end_store_pause(state)
        if state.held is None:
            continue
        kept = []
        for entry in state.held:
            if has_caller_gone(<Call>entry[1]):
                state.count_held(-<Py_ssize_t>entry[3])
            else:
                kept.append(entry)
        state.held = kept or None


cdef bint refuse_if_full(Process process, CommitTracker state, Call call) except -1:
    """Refuse a call if its reply could be neither sent nor held; return whether it was refused."""
    cdef ChangeQueue writer = state.writer
    cdef ReplyBacklog backlog = writer.backlogs.get(call.connection) if call.incoming else None
    if is_system_call(call):
        return False
    if backlog is not None and backlog.size_bytes > NODE_HELD_BYTES_MAX \
            and writer.now_s() - backlog.since_s > BACKLOG_LATE_S:
        reason, cause, count = "call_refused", "the caller's node takes its replies too slowly", len(backlog.replies)
    elif writer.is_late and holds_too_much(state) and not needs_no_store(process, state, call):
        reason, count = "store_backlog", len(state.held or ())
        cause = f"too many changes wait for the store ({writer.problem().rstrip('.') or 'it is slow'})"
    else:
        return False
    if process.flags & TRACED:
        leave_trace(process, None)
    process.scheduler.call_hook("on_overload", (reason, process.behaviour.name, 1))
    call.fail_with(errors.Overloaded(call.server, None, count, cause))
    return True


cdef bint needs_no_store(Process process, CommitTracker state, Call call) except -1:
    return (call.method in process.behaviour.read_only and state.change_number == state.saved_number
            and not state.may_be_stale())


# --- after the commit

@cython.final
cdef class ReplyBacklog:
    """Committed replies that wait for the connection to one peer, the oldest first."""
    cdef ChangeQueue writer
    cdef PeerConnection connection
    cdef object replies                 # a deque of (call, reply, bytes)
    cdef Py_ssize_t size_bytes
    cdef double since_s

    def send_next(self):
        """Called by the loop until none is left."""
        cdef Call call
        cdef Py_ssize_t left_bytes = TURN_REPLY_BYTES
        while self.replies and left_bytes > 0:
            call, reply, size_bytes = self.replies[0]
            is_wanted = not has_caller_gone(call)
            if is_wanted and not has_room_for_replies(self.connection):
                break
            self.replies.popleft()
            self.size_bytes -= size_bytes
            left_bytes -= size_bytes
            if is_wanted:
                call.is_held = 0
                call.reply_with(reply)
        if not self.replies or self.connection.scheduler.closed:
            del self.writer.backlogs[self.connection]
        else:
            self.connection.scheduler.loop.call_later(BACKLOG_PAUSE_S if left_bytes > 0 else 0, self.send_next)


cdef inline bint has_room_for_replies(PeerConnection connection) noexcept:
    """The limit is far above that at which senders pause, so they cannot keep replies out."""
    return connection.out.used + connection.shared_bytes < BUFFER_BYTES_MAX // 4


cdef int send_committed(ChangeQueue writer, Call call, object reply, Py_ssize_t size_bytes) except -1:
    """Send a reply whose change is saved, now or in a later turn."""
    cdef PeerConnection connection = call.connection if call.incoming else None
    cdef ReplyBacklog backlog = writer.backlogs.get(connection) if writer.backlogs else None
    if backlog is None:
        if connection is None or (writer.replied_bytes < TURN_REPLY_BYTES and has_room_for_replies(connection)):
            if connection is not None:
                writer.replied_bytes += size_bytes
            call.is_held = 0
            return call.reply_with(reply)
        backlog = writer.backlogs[connection] = ReplyBacklog.__new__(ReplyBacklog)
        backlog.writer, backlog.connection, backlog.replies = writer, connection, collections.deque()
        backlog.since_s = writer.now_s()
        connection.scheduler.loop.call_soon(backlog.send_next, context=connection.scheduler.context.copy())
    backlog.replies.append((call, reply, size_bytes))
    backlog.size_bytes += size_bytes
    return 0
