# The run queue, and the turn that drains it.
#
# The first Runnable that becomes ready asks the event loop for a turn. The turn runs everything that is ready, also
# what becomes ready meanwhile, in this order. After TURN_NS_MAX the rest waits for the next turn, so that the loop can
# handle its sockets and timers. What the processes wrote to other nodes is sent at the end of the turn.
#
# A batch of frames that comes while processes are ready has a turn of its own, and asks for another one. A busy node
# therefore runs up to TURNS_MAX turns in a row, which saves much polling. A node with slow handlers does not: see
# node_load.pxi.

cdef dict ASYNCIO = vars(asyncio)                   # nest_asyncio sets a flag there

cdef uint64_t TURN_NS_MAX = constants.TURN_NS_MAX
cdef uint64_t LONG_TURN_NS_MAX = constants.LONG_TURN_NS_MAX
cdef uint32_t TURNS_MAX = constants.TURNS_MAX
cdef uint32_t VIRTUAL_TURN_MAX = 4096               # messages in a turn on a virtual clock, which stands still


cdef inline int enqueue(Runnable runnable) except -1:
    if runnable.queued:
        return 0
    runnable.queued = 1
    ring_push(&runnable.scheduler.ready, runnable)
    return 0 if runnable.scheduler.turn_requested else request_turn(runnable.scheduler)


cdef int request_turn(Scheduler scheduler) except -1:
    if not scheduler.turn_requested:
        scheduler.turn_requested = 1
        if scheduler.turns_waiting < (1 if scheduler.strain == STRAINED else TURNS_MAX):
            scheduler.turns_waiting += 1
            scheduler.call_soon(scheduler.drain_callback, context=scheduler.turn_context)
    return 0


cdef inline bint defer_turn(Scheduler scheduler) noexcept:
    """Let nothing request a turn until ``send_without_turn``. Return False if one will run anyway."""
    if scheduler.turn_requested:
        return False
    scheduler.turn_requested = 1
    return True


cdef int send_without_turn(Scheduler scheduler) except -1:
    """Send the frames at once, unless processes are ready. A turn for them alone costs more than a single message."""
    try:
        if scheduler.dirty and not scheduler.ready.used:
            flush_connections(scheduler)
    finally:
        scheduler.turn_requested = 0
        if scheduler.dirty or scheduler.ready.used:
            request_turn(scheduler)
    return 0


def call_and_send(Scheduler scheduler not None, function, *arguments):
    """In a callback of the loop: call ``function``, and send what it has written without a further iteration."""
    cdef bint has_deferred = defer_turn(scheduler)
    try:
        function(*arguments)
    finally:
        if has_deferred:
            send_without_turn(scheduler)


cdef int drain(Scheduler scheduler) except -1:
    """Run one turn, then send what the processes wrote to other nodes.

    A running process can call this, for example by closing its node. Then all others get their turn.
    """
    cdef Process outer = running_process()
    cdef object outer_task = None if outer is None else outer.scheduler.current_task
    scheduler.turns += 1
    scheduler.thread = current_thread()
    if "_nest_patched" in ASYNCIO:
        allow_nested_loops(scheduler)
    if outer is not None:
        set_current_task(outer.scheduler, None)
        set_running(None)
    try:
        run_ready(scheduler)
    finally:
        set_current_task(scheduler, None)
        zc_clear_stop()
        if outer is not None:
            set_running(outer)
            set_current_task(outer.scheduler, outer_task)
        if scheduler.dirty:
            flush_connections(scheduler)
        scheduler.turn_requested = 0
        if scheduler.ready.used:
            request_turn(scheduler)
    return 0


cdef int allow_nested_loops(Scheduler scheduler) except -1:
    """What runs in this turn may run the loop once more, inside of it: there we need turns in another context."""
    scheduler.turn_context = PyContext_Copy(scheduler.context)
    scheduler.turn_requested = scheduler.turns_waiting = 0
    return 0


cdef inline int notice_nest_asyncio(Scheduler scheduler) except -1:
    """Allow nested loops in the middle of a turn, if code that runs in it has just applied nest_asyncio.

    Called where plain tasks send something, or begin to wait for a call or a process.
    """
    if scheduler.turn_context is scheduler.context and "_nest_patched" in ASYNCIO:
        allow_nested_loops(scheduler)
        return request_turn(scheduler)
    return 0


cdef int run_ready(Scheduler scheduler) except -1:
    """Run what is ready, in a context for plain handlers. Turns can be nested, each with a context of its own."""
    outer_context = scheduler.handler_context
    scheduler.handler_context = PyContext_Copy(scheduler.context)
    PyContext_Enter(scheduler.handler_context)
    try:
        return run_queue(scheduler)
    finally:
        PyContext_Exit(scheduler.handler_context)
        scheduler.handler_context = outer_context


cdef int renew_handler_context(Scheduler scheduler) except -1:
    """A plain handler has set a context variable: let no other handler see it."""
    PyContext_Exit(scheduler.handler_context)
    scheduler.handler_context = PyContext_Copy(scheduler.context)
    PyContext_Enter(scheduler.handler_context)
    return 0


cdef int run_queue(Scheduler scheduler) except -1:
    """Run everything that is ready until the turn is over. An exception is reported to the loop; the others run on."""
    cdef uint32_t total = 0
    begin_turn(scheduler)
    while scheduler.ready.used:
        try:
            if run_some(scheduler, &total):
                break
        except Exception as error:
            total += 64
            scheduler.report_error("zmqcluster: a step of a process failed", error)
    scheduler.turn_ended_ns = clock_ns(scheduler)
    if scheduler.turn_ended_ns - scheduler.turn_began_ns > LONG_TURN_NS:
        on_long_turn(scheduler)
    return 0


cdef int begin_turn(Scheduler scheduler) except -1:
    """Set the length of this turn. If the last one left something, it may take twice as long as the loop did since.

    In that time the loop may have stepped a process that sends many messages between two ``asyncio.sleep(0)``, and
    mailboxes would fill faster than they are read.
    """
    cdef uint64_t now_ns = clock_ns(scheduler)
    scheduler.turn_ns_max = TURN_NS_MAX
    if scheduler.turn_over:
        scheduler.turn_ns_max = min(max(TURN_NS_MAX, 2 * (now_ns - scheduler.turn_ended_ns)), LONG_TURN_NS_MAX)
    scheduler.turn_over = 0
    scheduler.turn_began_ns = now_ns
    return 0


cdef int run_some(Scheduler scheduler, uint32_t* total) except -1:
    """Run until the turn is over, then return 1. The clock is read every 64 messages, and by code that handles several.

    It is not read after each one, because code written for asyncio depends on what happens within one ``sleep(0)``.
    """
    cdef uint32_t next_check = total[0] + 64
    while scheduler.ready.used:
        runnable = steal(ring_pop(&scheduler.ready))
        (<Runnable>runnable).queued = 0
        if collecting_thread != NULL and type(runnable) is not PendingRequest:
            make_late_wakes()
        total[0] += (<Runnable>runnable).run()
        if total[0] >= next_check:
            next_check = total[0] + 64
            if total[0] > VIRTUAL_TURN_MAX if scheduler.virtual else is_turn_over(scheduler):
                return 1
        if scheduler.turn_over:
            return 1
    return 0


cdef inline bint is_turn_over(Scheduler scheduler) noexcept:
    """Whether this turn has taken turn_ns_max."""
    if not scheduler.virtual and monotonic_ns() - scheduler.turn_began_ns > scheduler.turn_ns_max:
        scheduler.turn_over = 1
    return scheduler.turn_over
