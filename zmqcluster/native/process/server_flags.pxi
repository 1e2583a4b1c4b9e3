# Optional features of servers: the timeout that a handler returned, automatic hibernation, suspension, and an
# observer. Each has a bit in ``flags``. A server that uses none of them pays one comparison for all.
#
# System messages are calls whose method is named "$...", which no user's method is, and the exit of the parent. They
# are handled before any other message, do not end a handler's timeout, and are not observed.

cdef bint is_system_message(Process process, object message) except -1:
    return is_system_call(<Call>message) if type(message) is Call else is_parent_exit(process, message)


cdef inline bint is_system_call(Call call) except -1:
    return begins_with(call.method, "$")


cdef inline bint begins_with(str method, Py_UCS4 first) except -1:
    return method is not None and len(method) > 0 and method[0] == first


cdef inline bint is_parent_exit(Process process, object message) except -1:
    return type(message) is Exit and process.parent == (<Exit>message).pid


cdef int64_t find_system_message(Process process) except -2:
    """The position of the first system message in the mailbox, or -1."""
    cdef uint32_t position
    cdef PyObject* message
    for position in range(process.mailbox.used):
        message = ring_at(&process.mailbox, position)
        if message != NULL and is_system_message(process, <object>message):
            return position
    return -1


cdef PyObject* take_allowed(Process process) except? NULL:
    """Take the first message that may be handled now; NULL when there is none. For servers with a flag."""
    cdef int64_t position
    cdef PyObject* message
    if process.flags & DEPARTING:
        process.extras.before_message()
        if process.exiting:
            return NULL
    position = find_system_message(process) if process.flags & SUSPENDED else 0
    if position < 0 or has_lost_lease(process):
        return NULL
    if process.flags & HAS_STOPPER and is_draining(process) and end_if_drained(process):
        return NULL
    if process.flags & SUSPENDED:
        keep_calls(process)
    if process.flags & NEEDS_ORIGINS:
        process.extras.taken_origin = origin_at(process, <uint32_t>position)
    message = ring_take(&process.mailbox, <uint32_t>position)
    if process.flags & (HAS_TIMEOUT | AUTO_HIBERNATE):
        disarm(process)                             # has_message starts the timer again
        process.timed_out = 0
        if not is_system_message(process, <object>message):
            process.flags &= ~HAS_TIMEOUT
    if process.flags & TRACED:
        taken = enter_trace(process, as_taken(steal(message)))
        Py_INCREF(taken)
        return <PyObject*>taken
    return message


cdef bint has_message(Process process) except -1:
    """Whether there is a message to handle now. If not, start the timer of timeout_s or hibernate_after_s."""
    if process.flags & SUSPENDED:
        return find_system_message(process) >= 0
    if process.mailbox.used:
        return True
    if process.flags & (HAS_TIMEOUT | AUTO_HIBERNATE) and process.timer.next == NULL:
        return start_timeout(process)
    return False


cdef bint start_timeout(Process process) except -1:
    """Start the timer. Returns True for a timeout_s of 0, which is over at once."""
    if process.flags & HAS_TIMEOUT:
        if process.extras.timeout_s > 0:
            arm(process, process.extras.timeout_s)
            return False
        process.timed_out = 1
        return True
    if not process.bits.hibernated:
        if process.extras.hibernate_after_s > 0:
            arm(process, process.extras.hibernate_after_s)
        else:
            hibernate_process(process)
    return False


cdef int on_server_timeout(Process process) except -1:
    """The timer fired: pass TIMEOUT to handle_info, or hibernate."""
    process.timed_out = 0
    if process.mailbox.used or has_lost_lease(process):
        return 0
    if process.flags & HAS_TIMEOUT:
        process.flags &= ~HAS_TIMEOUT
        process.bits.hibernated = 0
        handle_in_own_scope(process, TIMEOUT)
    elif process.flags & AUTO_HIBERNATE and not process.flags & SUSPENDED:
        hibernate_process(process)
    return 0


cdef int hibernate_process(Process process) except -1:
    """Free the memory of an empty mailbox. The next message wakes the process."""
    if process.mailbox.used == 0:
        ring_clear(&process.mailbox)
        process.bits.hibernated = 1
    return 0


cdef int call_observer(Process process, str direction, object message, object value) except -1:
    cdef Process outer = running_process()
    if is_system_message(process, message):
        return 0
    set_running(process)                            # not set when an async handler returned
    try:
        process.extras.observer(direction, message, value)
    except Exception as error:                      # as sys:install does with a function that fails
        process.flags &= ~OBSERVED
        process.scheduler.report_error("zmqcluster: an observer failed and was removed", error)
    finally:
        set_running(outer)
    return 0


# --- Holders of leases: a process with the flag LEASED begins no step and no handler after its lease is over.
#
# A timer cannot ensure that: an OS process may be paused anywhere, also in the middle of a turn, and then continues
# with whatever was ready. A holder therefore reads the clock before each step, each message, and each await that need
# not wait. From ``leases_due_ms`` on, the guards of the layer above kill the holders whose lease is over.

cdef int64_t NO_LEASE_MS = <int64_t>1 << 62


cdef int64_t lease_clock_ms(Scheduler scheduler) except? -1:
    cdef timespec now
    if scheduler.virtual:
        return <int64_t>(<double>scheduler.loop.time() * 1000)
    clock_gettime(LEASE_CLOCK, &now)
    return <int64_t>now.tv_sec * 1000 + now.tv_nsec // 1000000


cdef inline bint has_lost_lease(Process process) except -1:
    """Whether the process must not continue. Then it is exiting, and in the run queue."""
    return process.flags & LEASED and run_lease_guards(process.scheduler) and process.exiting


cdef bint run_lease_guards(Scheduler scheduler) except -1:
    """If a lease may be over, call the guards, outside of any process, and return True."""
    cdef int64_t now_ms = lease_clock_ms(scheduler)
    cdef int64_t due_ms = NO_LEASE_MS
    if now_ms < scheduler.leases_due_ms:
        return False
    cdef Process outer = running_process()
    set_running(None)
    try:
        for key, guard in list(scheduler.lease_guards.items()):
            next_ms = guard(now_ms)
            if next_ms is None:
                del scheduler.lease_guards[key]
            else:
                due_ms = min(due_ms, <int64_t>next_ms)
    finally:
        set_running(outer)
    scheduler.leases_due_ms = due_ms
    return True
