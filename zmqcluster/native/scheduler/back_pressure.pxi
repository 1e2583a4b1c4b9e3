# Back pressure: what the sender of a message notices of a mailbox under pressure (backlogs.pxi), on any node.
#
# A process is paused from its next await on, until the pressure is gone, but at most for SENDER_PAUSE_NS_MAX. In a
# cycle, a process whose own mailbox is full is not paused, so the cycle does not deadlock. Elsewhere it is paused:
# otherwise it would flood the next stage of its pipeline, and crash on the error. A call with a timeout pauses nobody:
# its caller waits anyway, and has to notice the timeout.
#
# A local pause is longer after a burst that would not fit again, while the mailbox drains. A process that was asked to
# stop is not paused: it has a deadline.
#
# A mailbox that is REFUSING stops the senders that escape this: their send raises. A message that was accepted is
# always delivered, also that of a timer or from another node. The messages of the node itself are exempt, as is the
# first message after a pause of a process whose own mailbox is full: its crash would lose all the messages there.

@cython.final
cdef class Pause:
    """Why a process is paused: for the mailbox ``key`` behind ``connection``, or for a local ``backlog``."""
    cdef MailboxBacklog backlog
    cdef PeerConnection connection
    cdef object key
    cdef uint64_t until_ns
    cdef int64_t most_bytes             # of the local backlog, at the first poll
    cdef int64_t least_bytes            # since then


cdef bint is_exempt(Scheduler scheduler, object message) except -1:
    cdef Process running = running_process()
    if scheduler.is_sending_accepted or (running is not None and running.bits.never_paused):
        return True
    if type(message) is Call:
        return is_system_call(<Call>message)
    return isinstance(message, LocalMessage) or type(message) is Exit or type(message) is Down


cdef inline bint may_pause(object message) noexcept:
    cdef Process running = running_process()
    return (running is not None and running.id != 0 and not running.bits.never_paused
            and (type(message) is not Call or (<Call>message).timeout_s < 0))


cdef bint is_forwarding(object message) except -1:
    """Whether the running process has a full mailbox, and this message will pause it."""
    cdef MailboxBacklog own
    cdef Process running = running_process()
    if not may_pause(message) or running.pause_count:
        return False
    own = refreshed_backlog(running)
    return own is not None and own.is_full


cdef inline bint is_large(object message) noexcept:
    return estimate_bytes(<PyObject*>message, AS_COPY) >= BACKLOG_BYTES_MIN


# --- local mailboxes

cdef inline int deliver_pressed(Process process, object message) except -1:
    """Deliver a message from this node. Raises MailboxOverloaded."""
    if not is_sample_due(process):
        return deliver(process, message)
    check_room(process, message)
    deliver(process, message)
    return press_sender(process, message)


cdef int check_room(Process process, object message) except -1:
    error = refusal_of(process, message)
    if error is not None:
        raise error
    return 0


cdef object refusal_of(Process process, object message):
    """The error for a sender of this node, or None if the mailbox has room."""
    cdef Scheduler scheduler = process.scheduler
    cdef MailboxBacklog backlog = refreshed_backlog(process) if process.mailbox_rules & HAS_PRESSURE else None
    if backlog is None or not (backlog.pressure == REFUSING or would_overflow(scheduler.backlogs, backlog, message)):
        if scheduler.backlogs.total.pressure != REFUSING or process.bits.never_paused or not is_large(message) \
                or (process.waiting and not process.mailbox.used):
            return None
    if process.exiting or is_exempt(scheduler, message) \
            or (process is not running_process() and is_forwarding(message)):
        return None
    if type(message) is Call and is_first_burst(process, backlog):
        return None
    return overloaded_error(scheduler, message, process.pid(), queued_at(<PyObject*>process), subject_of(process))


cdef inline bint is_first_burst(Process process, MailboxBacklog backlog) except -1:
    """Whether an idle server has had no turn since its mailbox filled, as by one ``gather``. It may answer at once."""
    return (backlog is not None and backlog.full_turn == process.scheduler.turns and process.queued
            and not is_held_up(process) and not is_durable(process))


cdef bint would_overflow(Backlogs backlogs, MailboxBacklog backlog, object message) noexcept:
    """Whether ``message`` is huge, and far too much for a full mailbox that has such messages already."""
    if not backlog.has_huge or not backlog.is_full or not spared_bytes(backlogs):
        return False
    cdef int64_t size_bytes = estimate_bytes(<PyObject*>message, SENDER_REFERENCES)
    return (size_bytes > huge_bytes(backlogs)
            and backlogs.total.size_bytes + spared_bytes(backlogs) + size_bytes > backlogs.budget_bytes * 9 // 8)


cdef object overloaded_error(Scheduler scheduler, object message, object dest, object length, str subject):
    """A call gets the error that callers catch as a timeout; not a cast that only travels as a call."""
    cdef Call call
    if type(message) is not Call or is_receipted(<Call>message):
        scheduler.call_hook("on_overload", ("send_refused", subject, 1))
        return errors.MailboxOverloaded(dest, node_of(dest))
    call = <Call>message
    scheduler.call_hook("on_overload", ("call_refused", subject, 1))
    return Overloaded(call.server, None if call.timeout_s < 0 else call.timeout_s, length, "its mailbox is full")


cdef int refuse_unsent(Call call, object error) except -1:
    """Overloaded is raised by ``await``, as after load shedding: the other calls of a ``gather`` are still awaited."""
    if type(error) is not Overloaded:
        return not_sent(call, error)
    release_request(call)
    call.value, call.lead_ms, call.timeout_s = error, 0, -1     # see Call.on_timer
    return arm(call, REFUSAL_DELAY_S)


cdef int release_request(Call call) except -1:
    """Drop a large request. Only a timeout shows it; the package reads its own, whose methods are no identifiers."""
    if (call.method is None or call.method.isidentifier()) and is_large(call):
        call.request, call.keywords = ... if call.method is None else (...,), None
    return 0


cdef inline str subject_of(Process process):
    return code_of(process) or "a process"


cdef int press_sender(Process process, object message) except -1:
    """Measure the message that the running process has just delivered, and pause it if the mailbox says so."""
    cdef MailboxBacklog backlog = sample_arrival(process)
    cdef Pause pause
    if backlog is None or not backlog.pressure or process is running_process() or not may_pause(message) \
            or is_exempt(process.scheduler, message):
        return 0
    pause = begin_pause(backlog.pressure, subject_of(process))
    if pause is not None:
        pause.backlog = backlog
    return 0


cdef Process find_receiver_of(Scheduler scheduler, object dest):
    """The process at a destination of this node, which may be an alias; or None."""
    if type(dest) is not Ref:
        return find_local(scheduler, dest)
    entry = scheduler.aliases.get(dest)
    return None if entry is None else entry[0]


cdef inline int deliver_unpaused(Scheduler scheduler, object dest, object message) except -1:
    """The samples of a broadcast seldom meet the one receiver that is behind, so that is measured on its own."""
    cdef Process process = None
    cdef PyObject* neighbour = find_neighbour(<PyObject*>scheduler, <PyObject*>dest)
    if neighbour != NULL:
        process = <Process>neighbour
        deliver(process, message)
    else:
        send_accepted(scheduler, dest, message)
        if type(dest) is Ref or (type(dest) is Pid and scheduler.is_local(<Pid>dest)):
            process = find_receiver_of(scheduler, dest)
    if process is not None and process.mailbox.used & 15 == 15 and not process.exited:
        add_arrivals(process, last_message_bytes(process), 0)
    return 0


# --- pauses

cdef Pause begin_pause(uint8_t pressure, str subject):
    """Pause the running process. The caller adds the cause to the result, which is None if there is no new pause."""
    cdef Process running = running_process()
    cdef Backlogs backlogs = running.scheduler.backlogs
    cdef MailboxBacklog own
    cdef Pause pause
    if running in backlogs.pauses:
        return None
    cdef uint64_t now_ns = clock_ns(running.scheduler)
    own = ensure_backlog(running)
    pass_on(own, pressure, now_ns)
    refreshed_backlog(running)
    if (own.is_full and pressure == IN_CIRCLE) or is_stopping(running, own, now_ns):
        return None
    pause = backlogs.pauses[running] = Pause.__new__(Pause)
    pause.until_ns = now_ns + SENDER_PAUSE_NS_MAX
    running.pause_count += 1
    poll_later(backlogs)
    running.scheduler.call_hook("on_overload", ("sender_paused", subject, 1))
    return pause


cdef bint is_stopping(Process process, MailboxBacklog own, uint64_t now_ns) except -1:
    """Whether the process was asked to stop. A long mailbox is searched seldom."""
    cdef uint32_t position
    if process.flags & (CLEANING_UP | HAS_STOPPER) or is_stop(process, <PyObject*>process.current_message):
        return True
    if not own.is_stopping and now_ns >= own.stop_search_ns:
        own.stop_search_ns = now_ns + 1000 * <uint64_t>process.mailbox.used
        for position in range(process.mailbox.used):
            if is_stop(process, ring_at(&process.mailbox, position)):
                own.is_stopping = True
                break
    return own.is_stopping


cdef inline bint is_stop(Process process, PyObject* message) except -1:
    if message == NULL:
        return False
    if type(<object>message) is Call:
        return (<Call>message).method == "$stop"
    return type(<object>message) is Exit and is_stopper(process, (<Exit>message).pid)


cdef bint awaits_room(Backlogs backlogs, Pause pause, uint64_t now_ns) noexcept:
    """Whether the same burst again would be refused. The pause is then renewed as long as the mailbox drains."""
    cdef int64_t size_bytes = pause.backlog.size_bytes
    if not pause.most_bytes:
        pause.most_bytes = pause.least_bytes = size_bytes
    if not size_bytes or size_bytes + pause.most_bytes <= backlogs.budget_bytes * 3 // 4:
        return False
    if size_bytes < pause.least_bytes:
        pause.least_bytes = size_bytes
        pause.until_ns = now_ns + SENDER_PAUSE_NS_MAX
    return True


cdef inline void pass_on(MailboxBacklog own, uint8_t pressure, uint64_t now_ns) noexcept:
    own.passed_pressure = min(pressure, <uint8_t>FULL) - 1
    own.passed_until_ns = now_ns + SENDER_PAUSE_NS_MAX * 3 // 2


cdef int end_pauses(Backlogs backlogs) except -1:
    cdef uint64_t now_ns = clock_ns(backlogs.scheduler)
    cdef Process process
    cdef Pause pause
    cdef MailboxBacklog own
    for process, pause in list(backlogs.pauses.items()):
        own = backlogs.by_id.get(process.id)
        pressure = pause.backlog.pressure if pause.connection is None else peer_pressure(pause.connection, pause.key)
        if pause.connection is None and awaits_room(backlogs, pause, now_ns):
            pressure = pressure or FULL
        if own is not None and pressure:
            pass_on(own, pressure, now_ns)          # so a cycle is found within a few polls
            if (own.is_full and pressure == IN_CIRCLE) or is_stopping(process, own, now_ns):
                pressure = NO_PRESSURE
        if not pressure or now_ns >= pause.until_ns or process.exited:
            del backlogs.pauses[process]
            resume_process(process)
    return 0


cdef int resume_process(Process process) except -1:
    """End one of the pauses of a process."""
    process.pause_count -= 1
    if process.bits.ready_while_paused and not process.pause_count:
        process.bits.ready_while_paused = 0
        enqueue(process)
    return 0


def pause_self():
    """Pause the running process from its next await on, until the returned function is called.

    Returns None in a plain task, and in a process that is never paused or was asked to stop.
    """
    if not is_in_process() or not may_pause(None):
        return None
    cdef Process running = running_process()
    own = ensure_backlog(running)
    poll_later(running.scheduler.backlogs)          # forgets that backlog if it is empty
    if is_stopping(running, own, clock_ns(running.scheduler)):
        return None
    running.pause_count += 1
    return partial(resume_once, [running])


def resume_once(list paused not None):
    if paused:
        resume_process(<Process?>paused.pop())
