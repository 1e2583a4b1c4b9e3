# Starting processes: create one, add it to the process table, link it to its starter, and queue it. Its code runs in a
# later turn. Only the ``init`` of a supervisor's child is called at once.
#
# A failed start leaves nothing behind: everything that can fail is checked before the process gets its slot. A
# coroutine that will not run is closed, so that Python does not warn about it.

cdef object start_process(Scheduler scheduler, object coroutine, bint link, bint monitor, str name, object label,
                          object bound, str policy):
    """Start a process that runs ``coroutine``; return its pid, or (pid, ref) with ``monitor``."""
    cdef Process process = new_process(scheduler)
    try:
        if name is not None:
            check_name_free(scheduler, name)
        if bound is not None:
            set_bound(process, bound, policy)
        elif policy != "drop_new":
            policy_of(policy)
        if link or monitor:
            require_running_in(scheduler, "spawn_link() and spawn_monitor()")
    except BaseException:
        coroutine.close()
        raise
    process.coroutine = coroutine
    cdef Process running = running_process()
    process.context = PyContext_CopyCurrent() if running is not None and running.scheduler is scheduler \
        else PyContext_Copy(scheduler.context)
    start_in_own_scope(process)
    table_add(&scheduler.table, process)
    return finish_start(process, link, monitor, name, label)


cdef inline Process new_process(Scheduler scheduler):
    cdef Process process = Process.__new__(Process)
    process.scheduler = scheduler
    return process


cdef int require_running_in(Scheduler scheduler, str what) except -1:
    if require_running(what).scheduler is not scheduler:
        raise UsageError(f"{what} of a process of another node")
    return 0


cdef object finish_start(Process process, bint link, bint monitor, str name, object label):
    cdef Scheduler scheduler = process.scheduler
    cdef Pid pid = process.pid()
    cdef Ref ref = None
    if scheduler.start_observer is not None:
        scheduler.start_observer(pid)
    if label is not None:
        process.ensure_extras().label = label
    if name is not None:
        add_name(process, name)
    cdef Process running = running_process()
    if link:
        link_local(running, running.pid(), process, pid)
    if monitor:
        ref = monitor_local(running, process, pid)
    enqueue(process)
    return (pid, ref) if monitor else pid


# --- servers

cdef Process new_server(Scheduler scheduler, Behaviour behaviour, object server):
    cdef Process process = new_process(scheduler)
    if behaviour.bound is not None:
        set_bound(process, behaviour.bound, behaviour.policy)
    if behaviour.is_durable:
        process.mailbox_rules |= TAKES_COPIES
    if behaviour.isolated and behaviour.is_durable:
        process.context = context_for_worker(scheduler.context)
    elif behaviour.isolated:
        process.context = PyContext_Copy(scheduler.context)
    start_in_own_scope(process)
    process.behaviour = behaviour
    process.server = server
    process.phase = SLOW_PATH
    return process


cdef object start_server(Scheduler scheduler, Behaviour behaviour, object server, object init_coroutine, Call promise,
                         bint link, bint monitor, Pid parent, object label):
    """Start a server that first runs ``init_coroutine``; return as ``start_process`` does."""
    cdef Process process
    try:
        process = new_server(scheduler, behaviour, server)
        if link or monitor:
            require_running_in(scheduler, "start_link()")
    except BaseException:
        init_coroutine.close()
        raise
    process.current_message = promise
    process.coroutine = init_coroutine
    note_init(process)
    table_add(&scheduler.table, process)
    process.parent = parent
    return finish_start(process, link, monitor, None, label)


cdef tuple start_child(Scheduler scheduler, Behaviour behaviour, object server, object register, tuple arguments,
                       dict keywords, object continue_init):
    """Start a server as a child of the running process, and call its ``init``: see Scheduler.start_child.

    Without ``arguments`` it is left to ``continue_init``: the state of a durable server must be loaded before.
    """
    cdef Process parent = require_running("start_child()")
    cdef Process process = new_server(scheduler, behaviour, server)
    cdef Pid pid
    table_add(&scheduler.table, process)
    pid = process.pid()
    process.parent = parent.pid()
    if scheduler.start_observer is not None:
        scheduler.start_observer(pid)
    link_local(parent, process.parent, process, pid)
    result, error = call_init(parent, process, pid, register, arguments, keywords)
    if result is None and error is None and arguments is not None:
        process.phase = SERVING
        wait_or_requeue(process)
        return pid, True
    process.coroutine, process.current_message = continue_init(pid, result, error)
    note_init(process)
    enqueue(process)
    return pid, False


cdef tuple call_init(Process parent, Process process, Pid pid, object register, tuple arguments, dict keywords):
    """Call ``register`` and ``init`` as the new process; return the result and the exception that was raised."""
    cdef Scheduler scheduler = process.scheduler
    cdef object current_task = scheduler.current_task
    result, error = None, None
    set_current_task(scheduler, process)
    set_running(process)
    process.stepping = 1
    if process.context is not None:
        PyContext_Enter(process.context)
    try:
        if register is not None:
            result = holder_of_name(register, pid)
        if result is None and arguments is not None:
            result = run_init(process.server, arguments, keywords)
            if result is None and process.behaviour.is_durable:
                process.server._saved.begin(process.server)
    except BaseException as raised:
        error = raised
    finally:
        if process.context is not None:
            PyContext_Exit(process.context)
        process.stepping = 0
        set_running(parent)
        set_current_task(scheduler, current_task)
    return result, error


cdef object holder_of_name(object register, Pid pid):
    """Call ``register``; return the error if another process has the name."""
    try:
        register(pid)
    except AlreadyRegistered as taken:
        return taken
    return None


# --- replacement for asyncio tasks

cdef object _register_task = asyncio._register_task


cdef Process start_task(Scheduler scheduler, object coroutine, object name, object context):
    """Start a Process in place of an asyncio Task: registered with asyncio, not in the process table."""
    cdef Process process = new_process(scheduler)
    process.coroutine = coroutine
    process.context = context if context is not None else contextvars.copy_context()
    if name is not None:
        process.set_name(name)
    _register_task(process)
    enqueue(process)
    return process
