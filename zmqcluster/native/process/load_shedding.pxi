# Load shedding: a call that cannot be answered in time fails with Overloaded, and does not run.
#
#    a call comes ── admit ──> mailbox ── shed_first ──> handler ── end_timing ──> service times
#                      └─> refused          ├─> refused: the estimate was too short, or the overload persists
#                                           └─> expired: see deadlines.pxi
#
# The expected wait is the work in the server's mailbox (workload.pxi), plus that of the servers with which it takes
# turns (node_load.pxi). overload_state.pxi says how long it may be. A call that finds no queue is always admitted, so
# the service times follow a handler that has become faster.

cdef str SLOW_SERVER = "it cannot answer in time"
cdef str SLOW_NODE = "its node cannot answer in time"
cdef double REFUSAL_DELAY_S = 0.001     # a caller that retries without a pause must not hold the loop


cdef inline bint needs_admission(Process process) noexcept:
    return process.scheduler.strain == STRAINED or process.flags & HAS_WORKLOAD or is_held_up(process)


cdef inline bint is_waking(Process process) noexcept:
    """Whether it is a worker that a message has started. That message alone is no queue, and needs no Workload."""
    return process.phase == SLOW_PATH and process.current_message is None and is_durable(process)


cdef bint admit(Process process, Call call) except -1:
    """Return whether ``call`` may enter the mailbox of the server ``process``. If not, it is refused."""
    if process.exiting or process.exited or not may_shed(process, call):
        return True
    cdef NodeLoad load = load_of(process.scheduler)
    cdef bint is_strained = process.scheduler.strain == STRAINED
    cdef bint must_wait = (is_held_up(process) or is_strained) if process.mailbox.used \
        else is_held_up(process) and not is_waking(process)
    cdef Workload workload = ensure_workload(process) if must_wait else workload_of(process)
    cdef double now_s = clock_s(process.scheduler)
    cdef double own_s = 0, others_s = 0, loop_s = 0, service_s = 0, limit_s
    handler = handler_of(process.behaviour, call)
    if is_strained:
        service_s = loop_s = load.loop_time_s(handler)
        others_s = load.work_of_others_s(process, now_s)
        note_offer(&load.overload, loop_s, now_s)
    limit_s = call.timeout_s - service_s
    if workload is not None:
        service_s = service_time_in(workload.times, handler).estimate_s or loop_s
        own_s = workload.work_s(process, now_s) or load.first_message_s(process) * process.mailbox.used
        note_offer(&workload.overload, service_s, now_s)
        limit_s = wait_s_max(&workload.overload, call.timeout_s, service_s)
    cdef bint is_node_slow = others_s > SLOW_HANDLER_S and others_s > own_s / 4
    if is_node_slow:
        limit_s = min(limit_s, wait_s_max(&load.overload, call.timeout_s, service_s))
    if own_s + others_s <= max(limit_s, 0) or not (process.mailbox.used or is_node_slow):
        load.add_work(process, loop_s)
        return True
    if workload is not None:
        note_refusal(&workload.overload, call.timeout_s, now_s)
    if is_node_slow:
        note_refusal(&load.overload, call.timeout_s, now_s)
    refuse(process, call, SLOW_NODE if others_s > own_s else SLOW_SERVER)
    return False


cdef int refuse(Process process, Call call, str cause) except -1:
    cdef uint32_t queue_length = process.mailbox.used - process.mailbox.holes
    if cause is SLOW_NODE:
        queue_length += process.scheduler.ready.used - process.queued
    report_shed(process, "call_refused", 1)
    return send_overloaded(process, call, cause, queue_length)


cdef int send_overloaded(Process process, Call call, str cause, uint32_t queue_length) except -1:
    if call.incoming:                               # making an exception would take a third of the time
        call.state = FAILED
        return call.connection.send_refusal(process.sender_id, call, queue_length, cause, "")
    call.value = refusal_of_call(call, queue_length, cause, process.behaviour.name)     # see Call.on_timer
    call.lead_ms = 0
    call.timeout_s = -1
    return arm(call, REFUSAL_DELAY_S)


cdef object refusal_of_call(Call call, object queue_length, object cause, object server_class):
    """Return the Overloaded for a call of this node. It shows no arguments: that would take too long in a flood."""
    error = Overloaded(call.server, None if call.timeout_s < 0 else call.timeout_s, queue_length, cause)
    if call.method is None:
        return error.with_details(server_class=server_class)
    request = f"{call.request[0] if call.method == '@once' else call.method}(...)"
    return error.with_details(server_class=server_class, request=request)


cdef int notice_queue(Process process) except -1:
    """A server has left messages in its mailbox. Time it if they are a burst of calls, which all found it idle."""
    cdef PyObject* first = ring_at(&process.mailbox, 0)
    if Py_TYPE(first) == <PyTypeObject*>Call and not process.exiting and may_shed(process, <Call>first):
        ensure_workload(process)
    return 0


cdef bint shed_first(Process process) except -1:
    """Remove the first message if it is a call that must not begin, and return True. Else begin to time its handler."""
    if process.flags & SUSPENDED:
        return False
    cdef Workload workload = workload_of(process)
    cdef NodeLoad load = load_of(process.scheduler)
    cdef double now_s = clock_s(process.scheduler)
    cdef ServiceTime time = None
    message = <object>ring_at(&process.mailbox, 0)
    handler = handler_of(process.behaviour, message)
    if workload is not None:
        time = service_time_in(workload.times, handler)
        workload.count_taken(time)
    if has_expired(process, message, now_s):
        Py_XDECREF(ring_pop(&process.mailbox))
        report_shed(process, "call_expired", 1)
        return True
    if type(message) is Call and is_too_late(
            process, <Call>message, workload, load.loop_time_s(handler), 0 if time is None else time.estimate_s, now_s):
        Py_XDECREF(ring_pop(&process.mailbox))
        refuse(process, <Call>message, SLOW_NODE if workload is None else SLOW_SERVER)
        return True
    if workload is not None:
        workload.current, workload.current_began_s = time, now_s
    load.timed_handler, load.timed_since_s = handler, now_s
    return False


cdef bint is_too_late(Process process, Call call, Workload workload, double loop_s, double service_s,
                      double now_s) except -1:
    """Whether a call has waited so long that its reply would be late, or that it keeps a standing queue long."""
    if call.state != OPEN or not has_deadline(call) or not is_awaited(call):
        return False
    cdef NodeLoad load = process.scheduler.load
    cdef double left_s = deadline_s(call) - now_s
    cdef double waited_s = call.timeout_s - left_s
    service_s = service_s or loop_s
    if not service_s or waited_s <= call.timeout_s / 10:
        return False
    if left_s < service_s:
        return may_shed(process, call)
    if waited_s <= 1.5 * standing_wait_s(call.timeout_s) + 2 * service_s:
        return False
    if workload is not None:
        note_offer(&workload.overload, 0, now_s)
        if is_lasting(&workload.overload, call.timeout_s):
            return may_shed(process, call)
    note_offer(&load.overload, 0, now_s)
    return loop_s > SLOW_HANDLER_S and is_lasting(&load.overload, call.timeout_s) and may_shed(process, call)


cdef int end_timing(Process process) except -1:
    """Called when a handler that ``shed_first`` admitted has returned, or awaits something."""
    cdef NodeLoad load = process.scheduler.load
    if load is None or load.timed_since_s < 0:
        return 0
    cdef double now_s = clock_s(process.scheduler)
    if process.scheduler.strain:
        load.add_loop_time(load.timed_handler, now_s - load.timed_since_s, now_s)
    load.timed_handler, load.timed_since_s = None, -1
    return end_service(process) if process.flags & HAS_WORKLOAD else 0


cdef int end_service(Process process) except -1:
    """If ``process`` is done with its message, count the time that it took."""
    cdef Workload workload = workload_of(process)
    if workload is not None and workload.current is not None and process.phase == SERVING:
        workload.end_handler(clock_s(process.scheduler))
        if not process.mailbox.used and not workload.overload.timeout_s:
            workload.times.clear()                  # it has kept up: the next burst may be of quicker calls
    return 0
