# Deadlines of calls: a server does not begin a call whose caller has timed out.
#
#    a call of this node      its deadline is that of its timer
#    a call of another node   it carries its timeout, which counts from its arrival, so it never expires there before
#                             its caller has timed out, however long it was in buffers
#
# These calls always run: those without a timeout or with one of 0, those of a node that sends no deadlines, system
# calls, calls to the servers of the package, those that have waited for a suspended server, and admitted ones of this
# node that nobody awaits. Cancelling does not withdraw a call: it runs unless its deadline passes first.

cdef double DEADLINE_S_MAX = 1e6        # a longer timeout counts as none


cdef inline bint has_deadline(Call call) noexcept:
    return 0 < call.timeout_s < DEADLINE_S_MAX


cdef inline double deadline_s(Call call) noexcept:
    """The deadline of a call that has one, on the clock of ``clock_ns``."""
    if call.incoming:
        return call.began_ns * 1e-9 + call.timeout_s
    return call.scheduler.started_ns * 1e-9 + (entry_due(&call.timer) + call.lead_ms) * 1e-3


cdef inline uint64_t timeout_to_send(Call call) noexcept:
    """In milliseconds, rounded up; 0 for a call without a deadline."""
    return <uint64_t>(call.timeout_s * 1000 + 0.999) if has_deadline(call) else 0


cdef inline int read_deadline(Call call, Cursor* cursor) except -1:
    """Read the timeout of a call from another node. It has arrived by the end of this batch of frames."""
    cdef Scheduler scheduler = call.scheduler
    cdef uint64_t timeout_ms = 0
    get_varint(cursor, &timeout_ms)
    call.timeout_s = timeout_ms * 1e-3
    if not scheduler.batch_began_ns:                # a virtual clock is slow, and read only if it is needed
        scheduler.batch_began_ns = clock_ns(scheduler)
    call.began_ns = clock_ns(scheduler) if reads_ahead(scheduler) else scheduler.batch_began_ns + BATCH_NS_MAX
    return 0


cdef inline double clock_s(Scheduler scheduler) except? -1:
    return clock_ns(scheduler) * 1e-9


cdef inline bint is_awaited(Call call) noexcept:
    return call.incoming or call.waiter is not None or call.listener is not None or call.callbacks is not None


cdef bint has_caller_gone(Call call) except -1:
    """Whether no reply to ``call`` would be read any more."""
    if call.state != OPEN or not call.incoming:
        return call.state != OPEN
    return call.connection.status != UP or (has_deadline(call) and clock_s(call.scheduler) > deadline_s(call))


cdef bint may_shed(Process process, Call call) except -1:
    """Whether ``call``, which is for the server ``process``, may be dropped or refused."""
    return (has_deadline(call) and not call.is_promise and call.callee is None and not call.is_kept
            and not process.flags & SUSPENDED and not is_system_call(call)
            and getattr(type(process.server), "_sheds_load", False))


cdef void keep_calls(Process process) noexcept:
    """The calls in the mailbox of a suspended server run when it resumes, however late that is."""
    cdef uint32_t position
    cdef PyObject* message
    for position in range(process.mailbox.used):
        message = ring_at(&process.mailbox, position)
        if message != NULL and Py_TYPE(message) == <PyTypeObject*>Call:
            (<Call>message).is_kept = 1


cdef inline bint may_have_expired(PyObject* message) noexcept:
    """The quick test before each message of a server. It reads no clock."""
    if Py_TYPE(message) != <PyTypeObject*>Call:
        return False
    if not (<Call>message).incoming:
        return (<Call>message).state != OPEN
    return 0 < (<Call>message).timeout_s < (
        <int64_t>((<Call>message).scheduler.turn_began_ns - (<Call>message).began_ns) * 1e-9)


cdef bint has_expired(Process process, object message, double now_s) except -1:
    """Whether ``message`` is a call that ``process`` must not begin any more."""
    if type(message) is not Call:
        return False
    cdef Call call = <Call>message
    if call.incoming or call.state == CANCELLED:
        return now_s > deadline_s(call) and may_shed(process, call)
    return call.was_given_up and may_shed(process, call)


cdef int remove_expired(Process process, double now_s) except -1:
    """Remove the expired calls from the whole mailbox. The other messages keep their order."""
    cdef uint32_t position, slots_count = process.mailbox.used
    cdef PyObject* found
    cdef list expired = []                          # freed at the end, because that may run code of the program
    for position in range(slots_count):
        found = ring_at(&process.mailbox, position)
        if found != NULL and has_expired(process, <object>found, now_s):
            break
    else:
        return 0
    cdef dict origins = save_origins(process)
    for position in range(slots_count - process.mailbox.holes):
        message = steal(ring_pop(&process.mailbox))
        if has_expired(process, message, now_s):
            expired.append(message)
        else:
            ring_push(&process.mailbox, message)
    restore_origins(process, origins)
    process.ensure_extras()
    process.extras.dropped_count += slots_count     # a selective receive starts again
    return report_shed(process, "call_expired", len(expired))


cdef int report_shed(Process process, str reason, Py_ssize_t count) except -1:
    process.scheduler.call_hook("on_overload", (reason, process.behaviour.name, count))
    return 0


def time_left_s():
    """Return the time until the caller of the current handler times out, in seconds. After the timeout, return 0.0.

    The result is None if there is no deadline: outside the handler of a call, for a call whose timeout is None or 0,
    and for a call from a node whose release sends no deadline. Calls that the handler makes have their own timeouts. To
    pass the deadline on, use ``server.method.within(zc.time_left_s())``.
    """
    cdef Call call
    if not is_in_process():
        return None
    cdef Process running = running_process()
    if type(running.current_message) is Call:
        call = <Call>running.current_message
    elif current_server == <PyObject*>running and running.phase == SERVING:
        call = <Call>current_call
    else:
        return None
    if call.is_promise or not has_deadline(call):
        return None
    return max(0.0, min(call.timeout_s, deadline_s(call) - clock_s(call.scheduler)))
