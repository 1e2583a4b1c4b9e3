# The scheduler of one node: its state, and the methods that the layers above call. Most of them only call a function of
# the files that follow.

cdef object SCHEDULER = contextvars.ContextVar("zmqcluster.scheduler")
cdef object OPEN_SCHEDULERS = weakref.WeakSet()     # searched by code that runs without that context variable
cdef list LAST_FOUND = []                           # a weak reference to the result of that search, until another opens


cdef object without_node(str what):
    """Return the error for code that needs a node, and whose event loop has none."""
    others = [each for each in OPEN_SCHEDULERS if each.owner and not each.has_left and not each.loop.is_closed()]
    nodes = [(getattr(each.owner, "is_of_bus", False), each.node) for each in others]
    is_of_bus, name = min(nodes, default=(False, ""))
    return NotInProcess(what).with_details(other_node=name, is_of_bus=is_of_bus)


@cython.final
cdef class Scheduler(FrameReceiver):
    """Drives the processes of one node on one event loop.

    Args:
        loop: the event loop; all calls come from its thread.
        node: the node's full name.
        incarnation: a number that differs for each start of the node.
        hooks: called for events and errors; see runtime/scheduler_hooks.py.
        virtual: the loop has a virtual clock; then a turn is limited by its number of messages.
        owner, busy_poll, mailbox_bytes_max, copy_messages: see the attributes. Only tests change the last three later.
    """
    cdef readonly object loop
    cdef readonly str node
    cdef readonly uint64_t incarnation
    cdef public object hooks
    cdef readonly object owner          # the runtime's Node
    cdef readonly dict node_local       # storage per node for the layers above
    cdef readonly object context        # that of the node
    cdef WorkerContext worker_context   # for the next plain handler of a durable server
    cdef object handler_context         # a copy of it for plain handlers, made for each turn: see _core.pyx
    cdef object turn_context            # the loop calls us in it: ``context``, or a copy, see allow_nested_loops
    cdef readonly bint virtual
    cdef bint debug                     # the loop is in asyncio's debug mode
    cdef uint8_t closing            # processes are unwound by force
    cdef public bint copy_messages      # encode and decode local messages too, as if they went to another node
    cdef readonly object start_observer  # called with the Pid of each process and the Ref of each timer that starts
    cdef readonly uint64_t dropped_messages
    cdef readonly uint64_t open_calls_count     # calls that servers have taken and not replied to
    cdef readonly bint has_left         # the node has left its cluster; its processes may run on
    cdef bint closed
    cdef Thread thread                  # that of the loop
    cdef uint64_t next_ref
    cdef object __weakref__

    # _core.pyx
    cdef Ring ready
    cdef readonly uint64_t turns
    cdef uint8_t turn_requested         # a turn runs, or will run
    cdef uint32_t turns_waiting         # that the loop will run: its calls of drain_callback
    cdef uint8_t turn_over
    cdef uint8_t is_inherited                       # this is its copy in a forked child
    cdef uint64_t turn_began_ns
    cdef uint64_t turn_ended_ns
    cdef uint64_t turn_ns_max           # of this one
    cdef uint32_t server_messages_max
    cdef uint32_t receives_max
    cdef object call_soon
    cdef object drain_callback
    cdef object current_task            # see run_coroutine.pxi

    # load_shedding.pxi
    cdef uint8_t strain
    cdef NodeLoad load                  # None until it is needed

    # timers.pxi
    cdef Wheel wheel
    cdef uint64_t started_ns            # tick 0
    cdef object tick_handle             # of the call_later for the next timer
    cdef uint64_t tick_due              # its tick
    cdef dict timers                    # Ref -> SendAfter
    cdef bint is_calling_internally     # inside ``call_internal``
    cdef bint sender_waits              # inside ``send_or_pause``

    # process_table.pxi and names.pxi
    cdef Table table
    cdef Mutex table_lock               # held to change the table or counts_by_method, and by other threads to read
    cdef readonly bint hides_processes  # from the garbage collector, for a node that will be stopped in any case
    cdef dict names                     # str -> Process
    cdef readonly object addresses      # finds or starts the workers of shards: see durable/workers/directory.py
    cdef readonly uint32_t long_start_queues_count  # of its shards; without one, no start is refused
    cdef dict aliases                   # Ref -> (Process, AliasEnd)

    # tracing.pxi
    cdef bint has_sentry                # the program has imported it

    # server_flags.pxi
    cdef dict lease_guards
    cdef int64_t leases_due_ms          # no lease ends before

    # counts.pxi
    cdef CallCounts** counts_by_method  # by number of the method; NULL for one that was not called here
    cdef uint32_t counts_capacity

    # send.pxi
    cdef uint64_t unsent_turn           # in which a call could not be sent
    cdef uint32_t unsent_count          # of such calls in it

    # backlogs.pxi and back_pressure.pxi
    cdef int64_t until_sample           # arrivals at mailboxes
    cdef Backlogs backlogs
    cdef bint is_sending_accepted       # sending a message whose refusal could be reported to nobody

    # broadcasts.pxi and peer_broadcasts.pxi
    cdef readonly dict routes           # name of a scope -> Routes
    cdef readonly dict lagging          # by Pid, the subscribers that are losing messages: see runtime/subscribers.py
    cdef readonly Publisher publisher   # None on a node without a name

    # peer_connection.pxi, flow_control.pxi and incoming_frames.pxi
    cdef dict connections               # node -> PeerConnection
    cdef dict connections_by_epoch      # epoch of the session -> PeerConnection
    cdef list dirty                     # the connections with something to send
    cdef object last_remote_node        # the last one sent to: the str object itself, compared with ``is``
    cdef PeerConnection last_connection
    cdef uint64_t batch_began_ns        # of incoming frames
    cdef double frame_began_s           # negative until it is needed
    cdef bint batch_has_starts          # it has started a worker, or refused to
    cdef readonly uint64_t foreign_frames
    cdef public BusyPoll busy_poll      # None: the loop sleeps whenever it has nothing to do
    cdef readonly object on_traffic     # called once, when envelopes are next sent or received; then it is None

    def __cinit__(self, loop, str node not None="nonode@nohost", uint64_t incarnation=0, hooks=None, *,
                  bint virtual=False, owner=None, BusyPoll busy_poll=None, mailbox_bytes_max=None,
                  bint copy_messages=False):
        self.loop = loop
        self.node = node
        self.incarnation = incarnation
        self.hooks = hooks
        self.virtual = virtual
        self.owner = owner
        self.busy_poll = busy_poll
        self.copy_messages = copy_messages
        self.debug = loop.get_debug()
        self.context = contextvars.copy_context()
        self.context.run(SCHEDULER.set, self)
        self.turn_context = self.context
        OPEN_SCHEDULERS.add(self)
        LAST_FOUND.clear()
        self.thread = current_thread()
        self.call_soon = loop.call_soon
        self.drain_callback = self.drain
        self.server_messages_max = constants.SERVER_MESSAGES_MAX
        self.receives_max = constants.RECEIVES_MAX
        self.started_ns = clock_ns(self)
        wheel_reset(&self.wheel, 0)
        self.timers = {}
        self.lease_guards = {}
        self.names = {}
        self.aliases = {}
        self.connections = {}
        self.connections_by_epoch = {}
        self.dirty = []
        self.node_local = {}
        self.routes = {}
        self.lagging = {}
        self.backlogs = Backlogs.__new__(Backlogs)
        self.backlogs.scheduler = self
        if mailbox_bytes_max is not None:
            self.mailbox_bytes_max = mailbox_bytes_max

    def __dealloc__(self):
        ring_clear(&self.ready)
        table_clear(&self.table)
        free_call_counts(self)

    def __repr__(self):
        return f"<Scheduler of {self.node} with {self.process_count} processes>"

    # --- what the layers above report, or ask for
    def on_left_cluster(self):
        self.has_left = True

    def hide_processes(self):
        """Hide the processes from the garbage collector: see ``hides_processes``."""
        self.hides_processes = True

    def observe_starts(self, observer):
        """Replace the ``start_observer``; None removes it."""
        self.start_observer = observer

    def call_on_traffic(self, callback):
        """Call it once, when envelopes are next sent or received. None withdraws the last one."""
        self.on_traffic = callback

    def find_workers_in(self, addresses):
        """From now on the node may host the workers of shards."""
        self.addresses = addresses

    def count_long_start_queues(self, int difference):
        self.long_start_queues_count += difference

    # --- finding processes
    cdef inline bint is_local(self, Pid pid) noexcept:
        return pid.node is self.node or (pid.node is not self.last_remote_node and pid.node == self.node)

    cdef inline Process find(self, uint64_t id):
        """The live process of this id, or None."""
        cdef PyObject* found = table_find(&self.table, id)
        if found == NULL or (<Process>found).exiting:
            return None
        return <Process>found

    cdef inline Process find_any(self, uint64_t id):
        """Like ``find``, but also an exiting process: a link or monitor of it gets its real exit reason."""
        cdef PyObject* found = table_find(&self.table, id)
        if found == NULL:
            return None
        return <Process>found

    cdef inline Process find_pid(self, Pid pid):
        """The live process of a local pid, or None: it has ended, or belongs to an earlier incarnation."""
        if pid.incarnation != self.incarnation:
            return None
        return self.find(pid.id)

    cdef inline Process find_any_pid(self, Pid pid):
        if pid.incarnation != self.incarnation:
            return None
        return self.find_any(pid.id)

    cdef Ref make_ref(self):
        self.next_ref += 1
        return new_ref(self.node, self.incarnation, self.next_ref)

    # --- hooks, and errors that nobody else can handle
    cdef int report_error(self, str problem, object error) noexcept:
        """Report an error to the exception handler of the loop."""
        try:
            self.loop.call_exception_handler({"message": problem, "exception": error})
        except Exception:
            pass
        return 0

    cdef object call_hook(self, str hook, tuple arguments):
        """Call a hook; return None when it raises, or if a direct send has to postpone it."""
        if is_direct_sender():
            postpone(self, partial(getattr(self.hooks, hook), *arguments))
            return None
        try:
            return getattr(self.hooks, hook)(*arguments)
        except Exception as error:
            self.report_error(f"zmqcluster: the hook {hook} failed", error)
            return None

    cdef object crash_reason(self, object process, object error):
        try:
            return self.hooks.on_crash(process, error)
        except Exception as problem:
            self.report_error("zmqcluster: the hook on_crash failed", problem)
            return Crashed(type(error).__name__, "", "", error)

    def check_thread(self, str what not None):
        """Without the GIL, raise UsageError if the loop runs in another thread. For code that uses its sockets."""
        if FREE_THREADED and runs_elsewhere(self):
            raise wrong_thread(what)

    # --- callbacks of the loop
    def drain(self):
        """Run one turn, then send what the processes wrote to other nodes."""
        if self.turns_waiting:                      # else it was asked for before a nested loop
            self.turns_waiting -= 1
        drain(self)

    def on_tick(self):
        """Fire the timers that are due."""
        fire_timers(self)

    # --- starting
    def spawn(self, coroutine, *, bint link=False, bint monitor=False, str name=None, label=None, bound=None,
              str policy not None="drop_new"):
        """Start a process that runs ``coroutine``; return its pid, or (pid, ref) with ``monitor``."""
        return start_process(self, coroutine, link, monitor, name, label, bound, policy)

    def spawn_for_peer(self, coroutine, *, str name=None, bound=None, str policy not None="drop_new"):
        """``spawn`` on behalf of another node."""
        cdef Pid pid = start_process(self, coroutine, False, False, name, None, bound, policy)
        cdef Process process = self.find_pid(pid)
        process.flags |= FOR_PEER
        return pid

    def spawn_task(self, coroutine, *, name=None, context=None):
        """Run ``coroutine`` as a Process that stands in for an asyncio Task."""
        return start_task(self, coroutine, name, context)

    def start_server(self, Behaviour behaviour not None, server, init_coroutine, *, Call promise=None, bint link=False,
                     bint monitor=False, Pid parent=None, label=None):
        """Start a server process that first runs ``init_coroutine``, which initialises ``server``.

        ``promise`` fails with ServerExited when the process ends before ``init_coroutine`` has replied to it.
        """
        return start_server(self, behaviour, server, init_coroutine, promise, link, monitor, parent, label)

    def start_child(self, Behaviour behaviour not None, server, register, tuple arguments, dict keywords,
                    continue_init):
        """Start a server as a child of the running process. Its ``init`` is called at once, as the new process.

        The server has started when ``init(*arguments, **keywords)`` returns None. Otherwise
        ``continue_init(pid, result, error)`` returns the coroutine that the new process runs, and a promise that fails
        when the process ends. ``register(pid)`` is called first, unless it is None. If it raises AlreadyRegistered,
        ``init`` is not called, and the error takes the place of its result. Nor is it if ``arguments`` is None.

        Returns:
            its pid, and whether it has started.
        """
        return start_child(self, behaviour, server, register, arguments, keywords, continue_init)

    def promise(self, server=None, timeout_s=None):
        """A call that is sent to no server: ``reply`` or ``fail`` settles it, or it is passed to ``start_server``."""
        return new_promise(self, server, timeout_s)

    # --- names
    def register(self, str name not None, Pid pid not None):
        """Give a live process of this node a name. Raises AlreadyRegistered, NoProcessError, ConfigError."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        check_name_free(self, name)
        if process is None:
            raise NoProcessError(pid)
        add_name(process, name)

    def unregister(self, str name not None):
        """Remove a name. Raises NotRegistered."""
        if not remove_name(self, name):
            raise NotRegistered(name)

    def whereis(self, str name not None):
        """The pid registered under ``name``, or None."""
        cdef Process holder = shared_get(self.names, name)
        return None if holder is None or holder.exiting else holder.pid()

    def registered(self):
        """The names in use, sorted."""
        return sorted([name for name, process in self.names.items() if not (<Process>process).exiting])

    def live_entry(self, dict entries not None, key):
        """``entries.get(key)`` of a cluster's registry, or None if its process is of this node and not alive.

        The registry removes the entry of a killed process when that is unwound, which is later in the run queue.
        """
        entry = entries.get(key)
        if entry is None:
            return None
        cdef Pid pid = <Pid?>entry[1]
        return None if self.is_local(pid) and self.find_pid(pid) is None else entry

    def exiting_pids(self):
        """Return the processes that are no longer alive, and wait to be unwound. Cost: O(processes that are ready)."""
        ready = [*ring_list(&self.ready), running_process()]
        return [(<Process>each).pid() for each in ready if isinstance(each, Process) and (<Process>each).exiting]

    # --- leases, see server_flags.pxi
    def lease_clock_ms(self):
        """The time in ms of a clock that never jumps. Unlike that of the loop, it counts while the host sleeps."""
        return lease_clock_ms(self)

    def mark_leased(self, Pid pid not None):
        """Let a process of this node check the leases before each of its steps, for the rest of its life."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        if process is not None:
            process.flags |= LEASED

    def guard_leases(self, key, guard, int64_t due_ms):
        """Call ``guard(now_ms)`` before the first step that a marked process takes from ``due_ms`` on.

        It kills the holders whose lease is over, and returns when it is due next; None removes it. A guard with the
        same ``key`` is replaced.
        """
        self.lease_guards[key] = guard
        self.leases_due_ms = min(self.leases_due_ms, due_ms)

    # --- sending, also from outside of a process
    def deliver(self, dest, message):
        """Send ``message``. Raises NotRegistered for a local name that does not exist."""
        send_to(self, dest, message)

    def deliver_unpaused(self, dest, message):
        """``deliver`` without back pressure: a full mailbox neither pauses the sender nor refuses the message."""
        deliver_unpaused(self, dest, message)

    def deliver_internal(self, Pid sender, dest, message):
        """Send a message of the package, which a full connection accepts too.

        It keeps its order with the other messages of ``sender``; None stands for the running process.
        """
        if is_remote(self, dest):
            send_internal(self, running_id() if sender is None else sender_id_here(self, sender.id), dest, message)
        else:
            deliver_unpaused(self, dest, message)

    def call_internal(self, dest, request, timeout_s, str method):
        """Send a call of the package, which a full connection accepts too."""
        self.is_calling_internally = True
        try:
            return self.call(dest, request, timeout_s, method)
        finally:
            self.is_calling_internally = False

    def offer_internal(self, dest, message):
        """Send a hint of the package to another node; return False if there is no room for it. It pauses nobody."""
        return offer_internal(self, dest, message)

    def call(self, dest, request, timeout_s, str method=None, dict keywords=None):
        """Send a request to ``dest``; await the returned Call for the reply.

        Raises:
            CallingSelf: the caller is the server.
            NoProcessError: no such process or name.
        """
        return call_to(self, dest, request, timeout_s, method, keywords, HANDLE_CALL if method is None else OTHER_CALL)

    def cast(self, dest, request, str method=None, dict keywords=None):
        """Send a request without a reply. A destination that does not exist is no error. Raises LinkBusy."""
        cast_to(self, dest, request, method, keywords)

    def exit(self, sender, Pid pid not None, reason):
        """Send an exit signal to ``pid``, with the pid ``sender`` as its source."""
        send_exit(self, sender, pid, reason)

    def send_after(self, double delay_s, dest, message):
        """Send ``message`` to ``dest`` after ``delay_s`` seconds; the ref cancels it."""
        return send_after(self, delay_s, dest, message)

    def cancel_timer(self, Ref ref not None):
        """Return the seconds that were left, or None when the timer has fired or does not exist."""
        cdef SendAfter send_timer = self.timers.pop(ref, None)
        left_s = seconds_left(send_timer)
        if send_timer is not None:
            disarm(send_timer)
        return left_s

    def read_timer(self, Ref ref not None):
        """Return the seconds left, or None when the timer has fired or does not exist."""
        return seconds_left(self.timers.get(ref))

    # --- sessions with other nodes
    def open_connection(self, node):
        """Return a pending connection to ``node``: what is sent to it waits for ``connection_up``."""
        return open_connection(self, str(node))

    def connection_up(self, PeerConnection connection not None, FrameSender frame_sender not None, uint64_t epoch,
                      bytes source not None, uint64_t incarnation, on_opening=None):
        """The session is established: send what ``on_opening`` writes, and what has waited."""
        connection_up(self, connection, frame_sender, epoch, source, incarnation, on_opening)

    def connection_down(self, PeerConnection connection not None, reason=None):
        """The session has ended: its links, monitors and calls get NoConnection."""
        connection_down(self, connection, reason)

    def connection_to(self, node):
        """The connection to ``node``, pending or up, or None."""
        return shared_get(self.connections, node)

    def acknowledge(self):
        """Acknowledge to every peer what was received since the last time. The node calls this at each tick."""
        acknowledge_connections(self)

    cdef int begin(self) except -1:
        return begin_batch(self)

    cdef int feed(self, const char* source, size_t source_bytes, const char* data, size_t data_bytes) except -1:
        return feed_frame(self, source, source_bytes, data, data_bytes)

    cdef int end(self) except -1:
        return end_batch(self)

    # --- inspection, see process.pxi
    @property
    def process_count(self):
        return self.table.used

    def is_alive(self, Pid pid not None):
        """Whether a process of this node is alive."""
        if not self.is_local(pid):
            raise ConfigError(f"{pid!r} is a process of another node: monitor it instead")
        return self.find_pid(pid) is not None

    def call_counts(self):
        """The methods that processes of this node have called, as (name, outcomes, durations, sum of them in ns).

        ``outcomes`` are counts in the order of CALL_OUTCOMES. ``durations`` are counts of the calls that were timed, by
        the limits CALL_DURATIONS_S; the last one has none.
        """
        return list_call_counts(self)

    @property
    def mailbox_bytes_max(self):
        """The budget of all mailboxes, see backlogs.pxi."""
        return self.backlogs.budget_bytes

    @mailbox_bytes_max.setter
    def mailbox_bytes_max(self, budget_bytes):
        if budget_bytes < 1:
            raise ConfigError(f"the budget of the mailboxes is at least 1 byte, not {budget_bytes!r}")
        self.backlogs.budget_bytes = min(budget_bytes, 2 ** 56)

    @property
    def mailboxes_bytes(self):
        """An estimate of the memory of all messages. It may still include some that were just taken."""
        return read_bytes(self) if FREE_THREADED and is_other_thread(self) else recent_bytes(self.backlogs)

    def mailbox_bytes(self, dest):
        """An estimate of the memory of the messages at a pid, name or alias of this node; 0 if it is very little."""
        cdef Process process = find_receiver_of(self, dest)
        cdef MailboxBacklog backlog = None if process is None else refreshed_backlog(process)
        return 0 if backlog is None else backlog.size_bytes

    def mailbox_length(self, Pid pid not None):
        """The number of messages that wait for a process of this node."""
        return queued_at(table_find(&self.table, pid.id))

    def sum_queues(self, uint32_t first, uint32_t count):
        """Count the messages in the mailboxes of ``count`` slots of the process table.

        Returns:
            all of them, those in the longest mailbox, and the next slot, which is 0 at the end. A thread that reads a
            large table in parts does not hold the event loop for long.
        """
        return sum_queues(&self.table, &self.table_lock, first, count)

    def longest_queues(self, Py_ssize_t count):
        """The ``count`` processes with the most messages in their mailboxes, as (messages, Pid), the longest first."""
        return find_longest_queues(self, count)

    def pids(self, tuple skipped=()):
        """The pids of the live processes, in the order of their slots, except those of ``skipped`` Behaviours."""
        cdef uint32_t slot
        cdef PyObject* process
        cdef list found = []
        for slot in range(1, self.table.capacity):
            process = table_at(&self.table, slot)
            if process != NULL and (<Process>process).behaviour not in skipped:
                found.append((<Process>process).pid())
        return found

    def busy_pids(self):
        """Those of them that have a coroutine, unlike a server that waits for a message."""
        cdef Process process
        return [process.pid() for process in table_list(&self.table) if process.coroutine is not None]

    def children_of(self, Pid parent not None):
        """The live servers that were started by ``parent``, in the order of their slots."""
        return [(<Process>process).pid() for process in table_list(&self.table) if is_child(process, parent)]

    def parent_of(self, Pid pid not None):
        """The process that started a live process of this node, or None."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        return None if process is None else process.parent

    def describe(self, Pid pid not None):
        """The state of a live process of this node, or None: see monitoring.inspect.ProcessInfo."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        return None if process is None else description(process)

    def server_of(self, Pid pid not None):
        """The server object of a live server process of this node, or None."""
        if not self.is_local(pid):
            return None
        lock(&self.table_lock)
        try:
            process = self.find_pid(pid)
            return None if process is None else process.server
        finally:
            unlock(&self.table_lock)

    def is_idle(self, Pid pid not None):
        """Whether a live server of this node has nothing to do: no message, no running handler, no deferred reply."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        return (process is not None and process.waiting and process.coroutine is None and not process.mailbox.used
                and process.open_calls is None)

    def waiting_at(self, dest):
        """The Pid of a process of this node, the name of its code, and the call or future that it awaits; or None."""
        cdef Process process = find_local(self, dest)
        if process is None or process.waiting_for is None:
            return None
        return process.pid(), code_of(process), process.waiting_for

    def messages_at(self, Pid pid not None):
        """The messages in the mailbox of a live process of this node. They stay there."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        if process is None:
            return []
        return [<object>preview_of(<PyObject*>message) for message in ring_list(&process.mailbox)]

    def coroutine_at(self, Pid pid not None):
        """The coroutine of a live process of this node: its function, or an unfinished async handler; or None."""
        cdef Process process = self.find_pid(pid) if self.is_local(pid) else None
        return None if process is None else process.coroutine

    # --- closing
    def exit_all(self):
        """Tell every process to end, also those that trap exits. ``close`` ends by force what is left after a while."""
        for process in table_list(&self.table):
            (<Process>process).flags |= HAS_STOPPER
            request_terminate(process)
            begin_exit(process, Shutdown("node stopped"))

    def close(self):
        """End every process with Shutdown. Their coroutines are unwound, but run no further.

        An asyncio task may call this. It is not the current task meanwhile, because other tasks may run.
        """
        caller = asyncio.current_task(self.loop) if running_process() is None else None
        if caller is not None:
            asyncio._leave_task(self.loop, caller)
        self.closing = 1
        try:
            self.end_all()
        finally:
            if caller is not None:
                asyncio._enter_task(self.loop, caller)
        if self.tick_handle is not None:
            self.tick_handle.cancel()
            self.tick_handle = None
        OPEN_SCHEDULERS.discard(self)
        self.closed = 1

    cdef int end_all(self) except -1:
        while living := [process for process in table_list(&self.table) if not (<Process>process).exiting]:
            for process in living:
                (<Process>process).flags &= ~CLEANING_UP
                begin_exit(process, Shutdown("node stopped"))
            while self.ready.used:                  # unwinding may start new processes
                drain(self)
        return 0
