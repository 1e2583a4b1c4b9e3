# The process API. These functions act on the running process.

# --- the running process, and its scheduler

cdef inline bint is_other_thread(Scheduler scheduler) noexcept:
    """Whether this is another thread than the loop's. There ``running`` says nothing about the caller."""
    return scheduler.thread != current_thread()


cdef inline bint is_in_process() noexcept:
    """Whether this code runs in a process."""
    if <Process>running_object is None:
        return False
    return (<Scheduler><PyObject*>(<Process>running_object).scheduler).thread == current_thread()


cdef inline Process require_running(str what):
    if not is_in_process():
        raise NotInProcess(what)
    return running_process()


cdef inline Scheduler require_scheduler(str what):
    """The scheduler of the running process; in a plain task that a process has started, that of its node."""
    if is_in_process():
        return running_process().scheduler
    return scheduler_of_context(what)


# Set for a logging handler that runs outside the node's thread: see program/host/log_relay.py.
SEND_RELAY = contextvars.ContextVar("zmqcluster.send_relay")
cdef object send_relay = SEND_RELAY


cdef inline bint has_send_relay() except -1:
    return not is_in_process() and get_value(send_relay) is not None


def relay_send(function, /, *arguments, **keywords):
    """Let the node's loop make a one-way send for a logging handler. Return False for any other caller."""
    return has_send_relay() and get_value(send_relay)(function, arguments, keywords)


cdef Scheduler scheduler_of_context(str what):
    scheduler = get_value(SCHEDULER)
    if scheduler is None or ((<Scheduler>scheduler).closed and not scheduler.process_count):
        scheduler = scheduler_without_context(what) or scheduler
    if scheduler is None:
        raise without_node(what)
    if is_other_thread(<Scheduler>scheduler):
        raise wrong_thread("this" if what == "current_scheduler()" else what)
    notice_nest_asyncio(<Scheduler>scheduler)
    return <Scheduler>scheduler


cdef object scheduler_without_context(str what):
    """The scheduler of the node on the running loop. In a thread without a loop, that of any other thread.

    The context variable is missing in threads of ``run_in_executor``, whose context is empty, and in callbacks of
    ``call_soon_threadsafe``, which use the context of the calling thread. A notebook has none either: there a node that
    was started again replaces the earlier one of its name.
    """
    loop = asyncio._get_running_loop()
    if loop is None:
        found = [each for each in OPEN_SCHEDULERS if is_other_thread(<Scheduler>each) and not each.loop.is_closed()]
        return found[0] if found else None
    cdef Scheduler last = LAST_FOUND[0]() if LAST_FOUND else None   # each call of a web process comes this way
    if last is not None and last.loop is loop and not (last.closed or last.has_left):
        return last
    found = [each for each in OPEN_SCHEDULERS if (<Scheduler>each).loop is loop]
    found = [each for each in found if not (<Scheduler>each).has_left] or found
    found = [each for each in found if not getattr(each.owner, "is_of_bus", False)] or found
    names = sorted({each.node for each in found})
    if len(names) > 1:
        raise SeveralNodes(what, ", ".join(names))
    last = max(found, key=start_of, default=None)
    LAST_FOUND[:] = [] if last is None else [weakref.ref(last)]
    return last


def start_of(scheduler):
    return scheduler.incarnation


def current_scheduler():
    """The scheduler of the running process; in a plain task that a process has started, that of its node."""
    return require_scheduler("current_scheduler()")


def is_in_init():
    """Whether the running process is a server that has not begun to handle messages."""
    cdef Process running = running_process()
    if not is_in_process() or running.behaviour is None or running.phase != SLOW_PATH:
        return False
    message = running.current_message
    return message is None or (type(message) is Call and (<Call>message).is_promise != 0)


def call_outside(function):
    """Call ``function`` as plain code of the loop, also from a process. All other processes may run meanwhile.

    For the test kit, whose functions run the loop that they are called in.
    """
    cdef Process outer = running_process()
    cdef Scheduler scheduler
    if outer is None:
        return call_outside_task(function)
    scheduler = outer.scheduler
    cdef object task = scheduler.current_task
    cdef object context = scheduler.context
    set_current_task(scheduler, None)
    set_running(None)
    scheduler.context = PyContext_Copy(context)     # the other one is entered, and cannot be entered twice
    scheduler.turn_requested = scheduler.turns_waiting = 0
    try:
        request_turn(scheduler)
        return function()
    finally:
        scheduler.turn_requested = 1
        scheduler.context = context
        set_running(outer)
        set_current_task(scheduler, task)


cdef object call_outside_task(object function):
    loop = asyncio._get_running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    if task is None:
        return function()
    asyncio._leave_task(loop, task)
    try:
        return function()
    finally:
        asyncio._enter_task(loop, task)


def reset_after_fork():
    """Forget the running process and all schedulers, in a forked child: they belong to the loop of its parent."""
    set_running(None)
    SCHEDULER.set(None)
    for scheduler in OPEN_SCHEDULERS:
        (<Scheduler>scheduler).is_inherited = 1
    OPEN_SCHEDULERS.clear()
    LAST_FOUND.clear()
    forget_host_activity()
    forget_direct_sends()


def get_node_local(key):
    """Return ``node_local[key]`` of this node, or None."""
    return require_scheduler("get_node_local()").node_local.get(key)


# --- messages

def self():
    """Return the pid of the current process.

    Raises:
        NotInProcess: The caller is not a process. For example, it is a plain asyncio task.
    """
    return require_running("self()").pid()


def send(dest, message):
    """Send a message to a process, without waiting.

    The message arrives at most once, and after all earlier messages from this process to the same receiver. A message
    to the pid of a process that has exited is dropped.

    Args:
        dest: The receiver: a pid, a handle, a local name, ``(name, node)``, an alias, or a name in a registry.
        message: The message. For another node, it must be a value that can be encoded.
    Raises:
        NotRegistered: No process has this local name.
        EncodeError: The message cannot be encoded for another node. The error names the path to the offending value.
        LinkBusy: Too many bytes are waiting to be sent to the receiver's node.
        MailboxFull: The receiver's mailbox is full, and its policy is ``"refuse"``.
    """
    if has_send_relay() and relay_send(send, dest, message):
        return
    send_to(require_scheduler("send()"), dest, message)


def receive(match=None, *, timeout_s=None):
    """Wait for the next message in the current process's mailbox, or for the first message that matches a pattern.
    Other messages stay in the mailbox, in their order.

    In a durable server, the internal messages for its alarms, inbox and jobs always stay in the mailbox.

    Args:
        match: A pattern. A type or a union of types matches their instances, ``...`` matches anything, a tuple of
            patterns matches a tuple of that length item by item, and a function matches what it accepts. Any other
            value matches an equal value of the same type. By default any message matches.
        timeout_s: Maximum time to wait, in seconds. 0 checks the mailbox once. The default, None, means no limit.
    Returns:
        The message, which is removed from the mailbox.
    Raises:
        TimeoutError: No message matched in time. Nothing was removed.
        NotInProcess: The caller is not a process.
        ConfigError: ``match`` is not a valid pattern. For example, ``list[int]`` is not.
    """
    cdef Process process = require_running("receive()")
    if process.receive_unawaited:
        warnings.warn("receive() was never awaited: write await zc.receive(...)", RuntimeWarning)
    if match is None and timeout_s is None:
        process.receive_unawaited = 1
        if process.receive_awaitable is None:
            if is_durable(process):                 # it never gets a Receive, so no other process pays for this check
                return receive_selectively(process, None, None)
            process.receive_awaitable = Receive.__new__(Receive)
            process.receive_awaitable.process = <PyObject*>process
        process.receive_awaitable.thread = current_thread()
        return process.receive_awaitable
    check_pattern(match)
    return receive_selectively(process, match, timeout_s)


cdef inline SelectiveReceive receive_selectively(Process process, object match, object timeout_s):
    cdef SelectiveReceive receive = SelectiveReceive.__new__(SelectiveReceive)
    receive.process = process
    receive.match = match
    receive.timeout_s = seconds_of(timeout_s)
    process.receive_unawaited = 1
    return receive


def hibernate():
    """Free the memory of the running process' mailbox until its next message, unless one is there already."""
    hibernate_process(require_running("hibernate()"))


# --- starting and ending

def coroutine_of(function, tuple arguments not None):
    """Return the coroutine of a process that runs ``function(*arguments)``, which need not be async."""
    if PyFunction_Check(function) and is_coroutine_function(function):
        return function(*arguments)
    if inspect.iscoroutinefunction(function) and type(function) is not BoundCall:   # which the new process itself makes
        return function(*arguments)
    if not callable(function):
        raise ConfigError(f"spawn takes a function and its arguments, not {function!r}: "
                          "write spawn(work, 1), not spawn(work(1))")
    return run_plain(function, arguments)


def spawn(function, *arguments, str name=None, bound=None, str policy not None="drop_new"):
    """Start a process, and return its pid immediately. A process is like an asyncio task with a mailbox, and runs on
    this node's event loop.

    Example::

        async def echo() -> None:
            sender, text = await zc.receive()
            zc.send(sender, text)

        zc.send(zc.spawn(echo), (zc.self(), "hello"))
        assert await zc.receive(str) == "hello"

    Args:
        function: The function that the new process runs.
        *arguments: The arguments for the function.
        name: A local name, which is registered before the process runs. By default the process has none.
        bound: Maximum number of messages in the mailbox. ``Exit`` and ``Down`` messages are always accepted. The
            default, None, sets no bound.
        policy: What a full mailbox does: ``"drop_new"``, the default, ``"drop_old"``, or ``"refuse"``, with which
            ``send`` raises ``MailboxFull``.
    Raises:
        AlreadyRegistered: The name is taken. Nothing was started.

    Source: erlang:spawn/3; the bound is ours.
    """
    return start_process(require_scheduler("spawn()"), coroutine_of(function, arguments), False, False, name, None,
                         bound, policy)


def exit_self(reason):
    """End the running process by an exit signal to itself. It keeps running only if it traps exits."""
    cdef Process process = require_running("exit()")
    deliver_exit(process, process.pid(), reason, False)
    if process.exiting:
        raise ProcessExit(process.outcome)


def is_exiting():
    """Whether the running process was told to exit, so that this code runs during its cleanup."""
    cdef Process process = require_running("is_exiting()")
    return process.exiting or bool(process.flags & CLEANING_UP)


# --- links, monitors and aliases

def link(Pid pid not None):
    cdef Process process = require_running("link()")
    cdef bint was_exiting = process.exiting
    link_pid(process, pid)
    if process.exiting and not was_exiting:         # the other process was dead, and its exit signal ends this one
        raise ProcessExit(process.outcome)


def unlink(Pid pid not None):
    cdef Process process = require_running("unlink()")
    unlink_pid(process, pid)


def trap_exits(bint flag):
    cdef Process process = require_running("trap_exits()")
    was = bool(process.bits.traps_exits)
    process.bits.traps_exits = 1 if flag else 0
    return was


def monitor(dest, alias=None):
    cdef Process process = require_running("monitor()")
    cdef uint8_t ends = 0
    cdef Ref ref
    if alias is not None:
        ends = alias_ends(alias, ("explicit", "demonitor", "reply_demonitor"))
    ref = monitor_dest(process, dest)
    if alias is not None and (not ends & WITH_MONITOR or has_monitor(process, ref)):
        add_alias(process, ref, ends)
    return ref


cdef bint has_monitor(Process process, Ref ref) except -1:
    """False when the monitor has fired already."""
    return process.extras is not None and process.extras.monitors is not None and ref in process.extras.monitors


def demonitor(Ref ref not None, *, bint flush=False, bint info=False):
    cdef Process process = require_running("demonitor()")
    cdef bint was_there = demonitor_ref(process, ref)
    cdef uint32_t position = 0
    cdef PyObject* message
    end_alias(process, ref, WITH_MONITOR)
    if flush and not was_there:
        while position < process.mailbox.used:
            message = ring_at(&process.mailbox, position)
            if message != NULL and type(<object>message) is Down and is_same_ref((<Down>message).ref, ref):
                Py_XDECREF(ring_take(&process.mailbox, position))
                break
            position += 1
    return was_there if info else True


def fire_monitor(Pid pid not None, reason):
    """Return a monitor of ``pid`` that fires at once: its Down goes into the mailbox of the running process."""
    cdef Process process = require_running("fire_monitor()")
    cdef Ref ref = process.scheduler.make_ref()
    deliver_down(process, ref, pid, reason)
    return ref


def alias(mode="explicit"):
    cdef Process process = require_running("alias()")
    cdef uint8_t ends = alias_ends(mode, ("explicit", "reply"))
    return add_alias(process, process.scheduler.make_ref(), ends)


def unalias(Ref ref not None):
    cdef Process process = require_running("unalias()")
    return drop_alias(process, ref)


cdef uint8_t alias_ends(object mode, tuple modes) except 255:
    if mode not in modes:
        raise ConfigError(f"an alias is one of {modes} here, not {mode!r}")
    return (WITH_MONITOR if mode.endswith("demonitor") else 0) | (WITH_REPLY if mode.startswith("reply") else 0)


# --- servers

def caller():
    """Return the ``Call`` that the current server is handling, so that a method which returns ``NoReply`` can answer it
    later with ``zc.reply``.

    This is the same object that ``handle_call`` receives as its ``caller`` argument.

    Raises:
        UsageError: The current process is not handling a call.

    Source: gen_server's From.
    """
    cdef Process process = require_running("caller()")
    if type(process.current_message) is Call and not (<Call>process.current_message).is_promise:
        return process.current_message              # in an async handler, or in handle_continue
    if current_server == <PyObject*>process and process.phase == SERVING:
        return <object>current_call
    raise UsageError("caller() is for the handler of a call, before it has returned")


def set_message_timeout(timeout_s):
    """Pass TIMEOUT to the running server's handle_info if no message comes within ``timeout_s``."""
    cdef Process process = require_running("set_message_timeout()")
    process.ensure_extras().timeout_s = timeout_s
    process.flags |= HAS_TIMEOUT


def hibernate_after(double hibernate_after_s):
    """Let the running server hibernate each time that no message came for ``hibernate_after_s``."""
    cdef Process process = require_running("hibernate_after()")
    process.ensure_extras().hibernate_after_s = hibernate_after_s
    process.flags |= AUTO_HIBERNATE


def suspend(bint flag):
    """Let the running server handle system messages only, or all messages again; return the old setting."""
    cdef Process process = require_running("suspend()")
    was = bool(process.flags & SUSPENDED)
    if flag:
        process.flags |= SUSPENDED
    else:
        process.flags &= ~SUSPENDED
    return was


def observe(observer):
    """Call ``observer(direction, message, value)`` for each message of the running server; None ends this.

    See otp/server/system_calls.py.
    """
    cdef Process process = require_running("observe()")
    process.ensure_extras().observer = observer
    if observer is None:
        process.flags &= ~OBSERVED
    else:
        process.flags |= OBSERVED


def observer():
    """The current observer of the running server, or None."""
    cdef Process process = require_running("observer()")
    return None if process.extras is None else process.extras.observer


def become(Behaviour behaviour not None):
    """Replace the handlers of the running server, from its next message on. Used after its code was changed."""
    require_running("become()").behaviour = behaviour


def parent():
    """The parent of the running server, or None."""
    cdef Process process = require_running("parent()")
    return process.parent


def set_parent(Pid pid not None):
    require_running("set_parent()").parent = pid


# --- flow control of connections, see flow_control.pxi

def has_used_turn():
    """Whether the running process has held the event loop for as long as a turn may take."""
    cdef Process running = running_process()
    return running is not None and is_turn_over(running.scheduler)


def is_paused():
    """Whether the running process is paused: it has filled a connection, and runs again when that has room."""
    cdef Process running = running_process()
    return running is not None and running.pause_count > 0


def send_or_pause(dest, message):
    """As ``send``. If the connection is full, return False, and pause the running process until it has room.

    The pause begins at its next await. A plain task cannot be paused, and gets LinkBusy.
    """
    cdef Scheduler scheduler = require_scheduler("send()")
    cdef PeerConnection connection
    cdef bint may_wait = running_id() != 0
    scheduler.sender_waits = may_wait
    try:
        send_to(scheduler, dest, message)
    except LinkBusy as busy:
        if not may_wait or isinstance(busy, MailboxFull):
            raise
        connection = scheduler.connections.get(busy.node)
        if connection is not None:
            pause_sender(connection, running_process())
        return False
    finally:
        scheduler.sender_waits = False
    return True


def is_never_paused(Scheduler scheduler not None, Pid pid not None):
    """Whether a process of this node has called ``never_pause``."""
    cdef Process process = scheduler.find_any_pid(pid)
    return process is not None and process.bits.never_paused != 0


def never_pause():
    """Never pause the running process: it serves all peers, and a full connection to one must not stop it.

    Each of its messages may take milliseconds, so the clock is read after every one, to end the turn in time.
    """
    require_running("never_pause()").bits.never_paused = 1


# --- for the layers above

def dictionary():
    """The process dictionary of the running process. Source: erlang:put/2."""
    cdef Process process = require_running("dictionary()")
    if process.ensure_extras().dictionary is None:
        process.extras.dictionary = {}
    return process.extras.dictionary


def at_end(Pid pid not None, key, function):
    """Call ``function(pid)`` when a process of this node has ended, before callers, links and monitors are notified.

    There is one function per ``key``; None removes it. Return whether the process has not ended yet.
    """
    cdef Process process = require_scheduler("at_end()").find_any_pid(pid)
    if process is None:
        return False
    set_end_callback(process, key, function, False)
    return True


def at_stop(Pid pid not None, key, function):
    """Call ``function(pid)`` when its parent or its node tells a process of this node to end, before it knows.

    The process may take a while to exit. It is not called at Kill, because the process ends at once.
    """
    cdef Process process = require_scheduler("at_stop()").find_any_pid(pid)
    if process is not None:
        set_end_callback(process, key, function, True)


def release_freed_memory():
    """Return to the system the memory that the C library keeps after it was freed."""
    with nogil:
        trim_heap()


def hide_from_collector(record):
    """Hide what a process keeps for another one, as long as that runs, or what refers to pids and texts alone.

    ``record`` is a dict, or an instance of a Python class. It is never shown again, so it must be in no reference
    cycle. See process_table.pxi.
    """
    if require_scheduler("hide_from_collector()").hides_processes and PyObject_IS_GC(<PyObject*>record):
        PyObject_GC_UnTrack(<PyObject*>record)


def set_label(label):
    """Set the label that describes the running process in inspections and reports. Source: proc_lib:set_label/1."""
    require_running("set_label()").ensure_extras().label = label


def spawn_task(loop, coroutine, *, name=None, context=None):
    """Run ``coroutine`` as a Process in place of an asyncio Task. This is a task factory for ``loop``."""
    cdef Scheduler scheduler = getattr(loop, "_zmqcluster_scheduler", None)
    if scheduler is None:
        scheduler = Scheduler(loop)
        loop._zmqcluster_scheduler = scheduler
    return scheduler.spawn_task(coroutine, name=name, context=context)
