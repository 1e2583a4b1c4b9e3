# Delivery of messages into a mailbox.
#
# A full bounded mailbox drops or refuses messages. A call that is dropped fails at once. Undroppable messages are
# always accepted, so a mailbox can hold more messages than its bound.

cdef uint32_t MEASURED_MAILBOX = 4      # from this length on, each doubling is measured, in case no sample meets it
cdef uint32_t LONG_MAILBOX = 65536      # from this length on, each doubling of an unbounded mailbox is reported


cdef inline int deliver(Process process, object message) except -1:
    if process.exited or process.exiting:
        return 0
    if process.mailbox_rules & (HAS_BOUND | HAS_ORIGINS):
        return deliver_by_rules(process, message)
    if must_grow(process):
        held = process                              # a hook may end it
        notice_growth(process)
    return push_message(process, message)


cdef int deliver_by_rules(Process process, object message) except -1:
    held = process                                  # a hook may end it
    if process.mailbox_rules & HAS_BOUND and not make_room(process, message):
        return 0
    return push_with_origin(process, message, None)


cdef int push_with_origin(Process process, object message, Receivers receivers) except -1:
    """Append a broadcast to ``receivers``, or with None a direct message, whatever the bound."""
    if must_grow(process):
        notice_growth(process)
    if process.exited or process.exiting:           # a hook ended it
        return 0
    if process.mailbox.used == 0:
        end_origins(process)
    if receivers is not None:
        if not process.mailbox_rules & HAS_ORIGINS:
            begin_origins(process, receivers.add_loss)
        record_origin(process, receivers.subscription)
    elif process.mailbox_rules & HAS_ORIGINS:
        record_origin(process, None)
    return push_message(process, message)


cdef inline bint must_grow(Process process) noexcept:
    return process.mailbox.used == process.mailbox.capacity and process.mailbox.capacity >= MEASURED_MAILBOX


cdef inline int push_message(Process process, object message) except -1:
    ring_push(&process.mailbox, message)
    if process.waiting:
        process.waiting = 0
        enqueue(process)
    elif not process.queued and process.mailbox.used & (process.mailbox.used - 1) == 0:
        notice_busy(process)
    return 0


cdef int notice_busy(Process process) except -1:
    """Measure each doubling while the process awaits something else: its ring may have grown long before."""
    if process.mailbox.used >= MEASURED_MAILBOX and process is not running_process():
        held = process                              # a hook may end it
        add_arrivals(process, last_message_bytes(process), 0)
    return 0


cdef int notice_growth(Process process) except -1:
    add_arrivals(process, last_message_bytes(process), 0)
    if process.mailbox.capacity >= LONG_MAILBOX:
        process.scheduler.call_hook("on_long_mailbox", (process.pid(), process.mailbox.used))
    return 0


cdef inline int deliver_call(Process process, Call call) except -1:
    if process.behaviour is None or process.flags & CLEANING_UP:
        return deliver_or_refuse(process, call)
    if needs_admission(process) and not admit(process, call):
        return 0
    return deliver(process, call)


cdef int deliver_or_refuse(Process process, Call call) except -1:
    """Deliver a call. A process without a behaviour handles no system calls: a ``stop`` to it fails at once."""
    if process.flags & CLEANING_UP and not is_system_message(process, call):
        return call.fail_with(NoProcessError(call.server))
    if process.behaviour is None and is_system_message(process, call):
        return call.fail_with(NoSuchMethod(code_of(process), "call", call.method))
    return deliver(process, call)


cdef int set_bound(Process process, object bound, str policy) except -1:
    if type(bound) is not int or not 1 <= bound <= 0x7FFFFFFF:
        raise ConfigError(f"a mailbox bound is an int of at least 1, not {bound!r}")
    process.ensure_extras()
    process.extras.policy = policy_of(policy)
    process.extras.bound = bound
    process.mailbox_rules |= HAS_BOUND
    return 0


cdef bint make_room(Process process, object message) except -1:
    """Whether a bounded mailbox accepts ``message``; drops another one for it if its policy says so."""
    if process.mailbox.used - process.mailbox.holes < process.extras.bound or is_undroppable(process, message):
        return True
    report_full(process)
    if process.exiting or process.exited:           # the hook ended it
        if type(message) is Call:
            (<Call>message).fail_with(ServerExited(process.pid(), process.outcome))
        return False
    if process.extras.policy == DROP_OLD:
        drop_oldest(process, message)
        return True
    error = MailboxFull(process.pid(), process.extras.bound)
    if type(message) is Call:
        (<Call>message).fail_with(error)
    elif process.extras.policy == REFUSE:
        raise error
    return False


cdef bint is_undroppable(Process process, object message) except -1:
    """Without Exit, Down and UndroppableMessage a process might wait forever. A system call ends a suspension."""
    return (type(message) is Exit or type(message) is Down or isinstance(without_topic(message), UndroppableMessage)
            or is_system_message(process, message))


cdef int report_full(Process process) except -1:
    process.scheduler.dropped_messages += 1
    process.scheduler.call_hook("on_overload", ("mailbox_full", subject_of(process), 1))
    process.scheduler.call_hook("on_full_mailbox", (process.pid(), process.extras.bound))
    return 0
