# A durable server: a reply is sent only after the changes that it may show are committed.
#
#    handler ──> settle(server, call, reply) ──False──> reply now: all is saved
#                          └────True──> held ──> on_saved() ──> the reply leaves
#
# ``settle`` compares the state with the one that was saved last, so it is called after every message. The server keeps
# handling messages during the commit. When it is told to stop, ``on_exit(server, reason)`` waits for the rest, within
# the time of any cleanup.
#
# The servers that have changed wait in the ``ChangeQueue`` of their node, and the state writer commits them in batches.
# The memory that they hold meanwhile is bounded: see the last section.
#
# A server that may be stale waits there even without a change, so that the writer checks its revision before it
# replies. That check is numbered like a change. See durable/commit/staleness.py for when this applies.

cdef extern from *:
    """
    #define zc_is_unhashable(object) (Py_TYPE(object)->tp_hash == PyObject_HashNotImplemented)
    #define zc_has_heap_type(object) PyType_HasFeature(Py_TYPE(object), Py_TPFLAGS_HEAPTYPE)
    #define zc_is_frozen_collection(object) \\
        (PyTuple_Check(object) || PyFrozenSet_Check(object) || PyFrozenDict_Check(object))
    #define zc_class_of(object) ((PyObject*)Py_TYPE(object))
    #define zc_has_instance_dict(object) (Py_TYPE(object)->tp_dictoffset != 0)
    """
    bint zc_is_unhashable(PyObject* value)
    bint zc_has_heap_type(PyObject* value)
    bint zc_is_frozen_collection(PyObject* value)
    bint zc_has_instance_dict(PyObject* value)
    PyObject* zc_class_of(PyObject* value)
    int zc_visit_parts "zc_visit_referents"(object value, int (*visit)(PyObject*, void*) except -1, void* arg) except -1

STATE_WRITER = "durable.state_writer"       # its key in ``node_local``


cdef object reply_of_now(object value):
    """Return a copy of a reply, which may be a part of the state: it must show no change that may still be lost."""
    if is_scalar(value) or isinstance(value, ServerAction):
        return value
    try:
        return copy_message(value)
    except ClusterError:                        # a part of the state can be encoded
        return value


cdef inline bint is_durable(Process process) noexcept:
    return process is not None and process.behaviour is not None and process.behaviour.is_durable


cdef inline CommitTracker state_of(object server):
    cdef PyObject* found = slot_of_server(server, SAVED_OFFSET)
    return server._saved if found == NULL else <object>found


cdef bint settle_result(Process process, object message, object value) except -1:
    """Save what the handler of ``message`` has changed. Returns whether nothing is left to do for its result."""
    cdef Call call = None
    cdef CommitTracker state = state_of(process.server)
    cdef bint is_settled = True
    cdef uint64_t changes_before = state.change_number
    cdef bint has_reply = type(message) is Call and (
        is_scalar(value) or not (isinstance(value, ServerAction) or is_action_class(value)))
    if has_reply and (<Call>message).state == OPEN and not (<Call>message).is_held:
        call = message
    if type(value) is not Refusal:
        state.kept_objects = None
    try:
        if state.rows is not None and state.rows.reads is not None:
            state.rows.reads.check(value)       # see durable/rows/collection.py
        if call is not None and PySet_Contains(process.behaviour.read_only, call.method):
            is_settled = state.is_exclusive
            is_held = settle_read(process, state, call, value)
        else:
            is_held = state.settle(process.server, call, value)
            if state.receipt is not None:
                send_receipt(state)
            elif message is not None and type(message) is not Call and not isinstance(message, LocalMessage):
                state.unretried_count += state.change_number != changes_before and is_unretried(message)
                state.check_if_due()            # it has no reply to hold, but a stale server must not keep running
        if has_reply and (<Call>message).is_held and value is not None:
            raise AlreadyReplied(repr(message))
    except Exception as error:
        handle_exception(process, message, error)
        return 1
    if call is not None:
        call.is_held = is_held
    state.kept_objects = None
    state.is_exclusive = is_settled and has_exclusive_state(process, state)
    if holds_too_much(state):
        pause_until_saved(process, state)
    return has_reply and (<Call>message).is_held


cdef enum:                                      # the first three are those of native/mutability.py
    PART_ATOMIC = 0
    PART_FROZEN = 1
    PART_MUTABLE = 2
    PART_UNCLASSIFIED = 3


cdef dict mutabilities = {}                     # by the id of a hashable class: its mutability, and the class


cdef int known_mutability(PyObject* value) except -1:
    """It runs no Python code."""
    if zc_is_unhashable(value):
        return PART_MUTABLE
    if zc_is_frozen_collection(value):
        return PART_FROZEN
    if not zc_has_heap_type(value):
        return PART_ATOMIC
    known = mutabilities.get(<size_t>zc_class_of(value))
    if known is None:
        return PART_UNCLASSIFIED
    return (<tuple>known)[0]


cdef int classify_mutability(object cls) except -1:
    mutabilities[<size_t><PyObject*>cls] = (int(mutability_of(cls)), cls)
    return 0


cdef inline bint is_mutable(object value) except -1:
    if is_scalar(value):
        return False
    if known_mutability(<PyObject*>value) == PART_UNCLASSIFIED:
        classify_mutability(type(value))
    return known_mutability(<PyObject*>value) == PART_MUTABLE


cdef bint has_exclusive_state(Process process, CommitTracker state) except -1:
    """Whether no task or callback has the server, a Log or Table of it, or the mutable value of a field."""
    cdef PyObject* value
    if Py_REFCNT(<PyObject*>process.server) != 1:
        return False
    if state.rows is not None:
        source = state.rows.reads               # each Log and Table refers to it
        if source is not None and Py_REFCNT(<PyObject*>source) > 2:
            return False
    attributes = state.hidden_attributes or process.server.__dict__
    for name in <tuple>state.fields.names:
        value = PyDict_GetItemWithError(<PyObject*>attributes, <PyObject*>name)
        if value != NULL and Py_REFCNT(value) > 1 and is_mutable(<object>value):
            return False
    return True


cdef struct PartSearch:
    PyObject* found                             # a set of ids
    PyObject* unclassified                      # NULL, or a reference to a class whose mutability is not known yet
    int depth
    bint has_found                              # within the object whose parts are being visited
    bint is_in_shared_frozen                    # whoever has that object, such as a tuple, also has its parts


cdef enum:
    PART_DEPTH_MAX = 256                        # twice the encoder's limit, because an instance may have a dict


cpdef set shared_parts(object value):
    """Return the ids of the mutable objects within ``value`` that have a second reference, and of their containers."""
    cdef set found
    cdef PartSearch search
    while True:
        found = set()
        search = PartSearch(<PyObject*>found, NULL, 0, False, False)
        search_parts(value, &search)
        if end_search(&search):
            return found


cdef bint end_search(PartSearch* search) except -1:
    """Return whether the search is complete. If not, classify the class that it has skipped."""
    if search.unclassified == NULL:
        return True
    cls = <object>search.unclassified
    Py_DECREF(cls)
    classify_mutability(cls)
    return False


cdef int search_parts(object value, PartSearch* search) except -1:
    if search.depth == PART_DEPTH_MAX or not PyObject_IS_GC(<PyObject*>value) or zc_is_code(value):
        return 0
    search.depth += 1
    with cython.critical_section(value):
        zc_visit_parts(value, visit_part, search)
    search.depth -= 1
    return 0


cdef int visit_part(PyObject* part, void* argument) except -1:
    """It runs no Python code, so the container cannot change. It visits a shared object once, so a cycle ends."""
    cdef PartSearch* search = <PartSearch*>argument
    cdef bint has_found = search.has_found
    if not PyObject_IS_GC(part) and not zc_is_unhashable(part) and not zc_has_heap_type(part):
        return 0
    search.has_found = False
    if Py_REFCNT(part) > 1 or search.is_in_shared_frozen:
        visit_shared_part(part, search)
    else:
        search_parts(<object>part, search)
        if search.has_found:
            (<set>search.found).add(<size_t>part)
    search.has_found = search.has_found or has_found
    return 0


cdef int visit_shared_part(PyObject* part, PartSearch* search) except -1:
    """A frozen part counts only if it contains a mutable one, because constants are shared all the time."""
    cdef bint was_in_shared_frozen = search.is_in_shared_frozen
    cdef int mutability = known_mutability(part)
    if mutability == PART_UNCLASSIFIED and search.unclassified == NULL:
        search.unclassified = zc_class_of(part)
        Py_INCREF(<object>search.unclassified)
    if mutability == PART_UNCLASSIFIED or mutability == PART_ATOMIC:
        return 0
    if <size_t>part in <set>search.found:
        search.has_found = True
        return 0
    (<set>search.found).add(<size_t>part)
    search.is_in_shared_frozen = mutability == PART_FROZEN
    search_parts(frozen_contents(<object>part) if mutability == PART_FROZEN else <object>part, search)
    search.is_in_shared_frozen = was_in_shared_frozen
    if mutability == PART_MUTABLE:
        search.has_found = True
    elif not search.has_found:
        (<set>search.found).discard(<size_t>part)
    return 0


cdef object frozen_contents(object value):
    """Return the dict with the fields of a frozen record, which is no mutable part of the record; or else ``value``."""
    if zc_is_frozen_collection(<PyObject*>value) or not zc_has_instance_dict(<PyObject*>value):
        return value
    return PyObject_GenericGetDict(value, NULL) or value


cdef bint has_shared_parts(Process process, CommitTracker state) except -1:
    """Whether a task, a callback or another attribute may have a mutable object that is nested within a field."""
    cdef PyObject* value
    cdef PartSearch search
    cdef set found
    attributes = state.hidden_attributes or process.server.__dict__
    for name in <tuple>state.fields.names:
        value = PyDict_GetItemWithError(<PyObject*>attributes, <PyObject*>name)
        if value != NULL and PyObject_IS_GC(value):
            found = set()
            search = PartSearch(<PyObject*>found, NULL, 0, False, False)
            visit_part(value, &search)
            if not end_search(&search) or search.has_found:
                return True
    return False


cdef inline bint may_roll_back(Process process, CommitTracker state, Call call) except -1:
    return state.fields.roll_back_refusals and not PySet_Contains(process.behaviour.read_only, call.method)


cdef int prepare_rollback(Process process, CommitTracker state) except -1:
    """Before a call, settle what a task has changed since the last message, so that a refusal does not undo that.

    This is a second encoding for the call, which a server avoids if its state was exclusive after its last message,
    and has no shared parts now.
    """
    state.kept_objects = None
    state.settle(process.server, None, None)
    state.is_exclusive = has_exclusive_state(process, state) and not has_shared_parts(process, state)
    if not state.is_exclusive:
        state.on_shared_call(process.server)
    return 0


cdef bint settle_read(Process process, CommitTracker state, Call call, object value) except -1:
    """As ``settle``, after a method that is declared read-only. Only the test kit compares the state then."""
    if (process.scheduler.virtual or process.scheduler.copy_messages) and state.has_changed(process.server):
        raise UsageError(f"{process.behaviour.name}.{call.method} is declared read-only, and has changed the state: "
                         "remove read_only=True, or the change")
    state.mark_used()
    return state.hold(call, value)


cdef inline bint may_show_state(Call call) noexcept:
    """Whether an explicit ``reply()`` may show the state of a durable server: the replying or the called one."""
    return is_durable(running_process()) or is_durable(call.callee)


cdef bint hold_reply(Call call, object value) except -1:
    """As ``settle_result``, for an explicit ``reply()`` for which ``may_show_state`` is true."""
    cdef CommitTracker state
    cdef Process running = running_process()
    if is_durable(running):
        state = state_of(running.server)
        call.is_held = state.withhold(running.server, call, value) or state.settle(running.server, call, value)
    else:
        state = state_of(call.callee.server)
        state.writer.read_clock()
        call.is_held = state.hold(call, value)
    return call.is_held


cdef bint waits_for_store(Process process) except -1:
    """Keep a server whose handler was ended until its earlier changes are saved; return whether there are any."""
    state = getattr(process.server, "_saved", None)     # None: it was being loaded
    if state is None or not state.has_unsaved():
        return False
    process.coroutine = state.wait()
    process.phase = SLOW_PATH
    enqueue(process)
    return True


cdef int end_state(Process process) except -1:
    """Tell the state of a durable server that its process has exited. An end callback would take 270 bytes."""
    cdef CommitTracker state = getattr(process.server, "_saved", None)
    if state is not None and state.order is not None:
        try:
            if state.is_refused and type(process.outcome) is Superseded:
                fail_interrupted_call(process, state)
            state.on_exit()
        except Exception as error:
            process.scheduler.report_error(f"zmqcluster: the state of {process!r} failed at its exit", error)
    return 0


cdef Call running_call(Process process, CommitTracker state):
    """The call whose handler is running, or the receipt of such a cast."""
    return process.current_message if process is not None and type(process.current_message) is Call else state.receipt


cdef int fail_interrupted_call(Process process, CommitTracker state) except -1:
    """A stale instance has stopped in a handler. Its call can be retried as a held one is, if none of it is saved."""
    cdef Call call = running_call(process, state)
    if call is not None and call.state == OPEN and not call.is_held and state.stored_number <= call.changes_before:
        call.fail_with(errors.NotSaved(*state.store_key))
    return 0


cdef int begin_last_save(Process process) except -1:
    """Keep an exiting server until its state is saved."""
    process.exiting = 0
    process.flags |= CLEANING_UP
    process.coroutine = process.behaviour.on_exit(process.server, process.outcome)
    process.phase = SLOW_PATH
    step(process)
    return 0


# --- The queue of durable servers that wait for the next transaction. Its subclass, in durable/commit/committer.py,
# talks to the store.

cdef double SAME_FILES_S = 0.002        # how often reads from memory make sure that the store's files are not replaced


cdef class ChangeQueue:
    """Durable servers with a change that is in no transaction yet, in the order of their first such change."""
    cdef list queue
    cdef public object now_s            # returns the time of the loop
    cdef public double asked_s          # start of the open request to the store
    cdef double clock_s                 # the last result of read_clock
    cdef public double trusted_from_s   # a server that the store has not confirmed since may be stale
    cdef public double awake_until_s    # if the clock is past it, the node was paused: ``on_pause`` is called
    cdef bint is_alone                  # the node has no peers: see CommitTracker.check_for_reply
    cdef CommitWatch watch              # None if the store has no means to show the commits of other programs
    cdef double news_s                  # when the watch last had news
    cdef double same_files_until_s
    cdef public bint is_late            # the open request to the store has taken long, or is being retried
    cdef readonly Py_ssize_t held_bytes  # of all servers
    cdef readonly dict backlogs         # PeerConnection -> ReplyBacklog
    cdef Py_ssize_t replied_bytes       # to other nodes, since the last changes were taken

    def __cinit__(self, *_):
        self.queue = []
        self.backlogs = {}

    cdef double read_clock(self) except? -1:
        cdef double now_s = self.now_s()
        self.clock_s = now_s
        if now_s > self.awake_until_s:
            self.on_pause()
        return now_s

    def distrust_until(self, double until_s):
        """Until then, have each reply wait for the store, because any server may be stale."""
        self.trusted_from_s = until_s

    def set_alone(self, bint is_alone):
        """Say whether the node has no peers. Each reply then waits for the store, unless that is late or watched."""
        self.is_alone = is_alone

    def start_watch(self):
        """Return a watch for the store to attach. While that has no news, replies need no revision check."""
        self.watch = CommitWatch()
        return self.watch

    def is_running_now(self):
        """Whether the caller is the process that commits the changes of this queue."""
        return is_in_process() and running_process().pid() == self.pid

    cdef inline bint has_no_news_since(self, double since_s) except -1:
        """Whether the watch shows that no other program has committed since a request that began at ``since_s``."""
        if self.watch is None:
            return False
        if self.watch.take_news():
            self.news_s = self.now_s()
            return False
        if since_s <= self.news_s:
            return False
        if self.clock_s > self.same_files_until_s:
            if not self.watch.has_same_files():
                return False
            self.same_files_until_s = self.clock_s + SAME_FILES_S
        return True

    def expect_tick_by(self, double due_s):
        """Count the node as paused if the clock passes ``due_s`` before the next call."""
        self.awake_until_s = due_s

    cpdef save(self, CommitTracker state):
        """Save ``state`` with the next transaction."""
        self.queue.append(state)
        if len(self.queue) == 1:             # else the state writer knows that there is something to save
            self.wake()

    def add_change(self, change, Py_ssize_t size_bytes, answer):
        """Save a change that no server has made. The future ``answer`` is set to whether the store has accepted it."""
        cdef Submission submission = Submission.__new__(Submission)
        submission.change, submission.size_bytes, submission.answer = change, size_bytes, answer
        submission.store_key, submission.writer = change.key, self
        self.save(submission)

    def take_changes(self, Py_ssize_t count_max, Py_ssize_t bytes_max, change_type):
        """Remove the next servers from the queue. Return their states and a ``change_type`` of each to be saved, then
        the same of those that are only to be checked.

        Args:
            bytes_max: the last change may exceed it.
        """
        cdef CommitTracker state
        states, changes, unchanged, checks = [], [], [], []
        self.replied_bytes = 0
        for state in self.queue[:count_max]:
            state.sent_number = state.change_number
            state.is_change_sent = not state.only_checks
            state.sent_unretried_count = state.unretried_count
            if state.only_checks:
                unchanged.append(state)
                checks.append(CommitTracker.last_change(state, change_type))
                continue
            states.append(state)
            if type(state) is Submission:
                change = (<Submission>state).change
                bytes_max -= (<Submission>state).size_bytes
            else:
                change = CommitTracker.last_change(state, change_type)
                bytes_max -= len(state.encoded)
            if state.entries is not None:
                change = state.attach_entries(change, state.entries)
                state.entries = None
            if state.rows is not None:
                change = state.rows.attach(change)
                bytes_max -= state.rows.sent_bytes
            changes.append(change)
            if bytes_max < 0:
                break
        del self.queue[:len(states) + len(unchanged)]
        return states, changes, unchanged, checks

    def put_back(self, list unchanged):
        """Undo ``take_changes`` for revision checks whose answer is lost: these servers are queued first."""
        self.queue = list(dict.fromkeys(unchanged + self.queue))

    def discard(self, states):
        """Remove these servers from the queue, so that their changes are not saved."""
        if states:
            self.queue = [state for state in self.queue if state not in states]

    def queued(self):
        """Return the waiting servers, the oldest first."""
        return self.queue.copy()

    @property
    def queued_count(self):
        return len(self.queue)


# --- Bounds of the memory that waits for the store: held replies with their requests, and what unsaved states have
# grown.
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
