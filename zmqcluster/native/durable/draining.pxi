# Graceful shutdown of a durable server, and the messages that are left at its end.
#
#    Shutdown from its parent or node ──> handles what is in its mailbox ──> ends as any process: process_exit.pxi
#
# A call that is still in the mailbox then fails with NoProcessError, which says that it did not run: its sender can
# retry it. Nobody retries a plain cast, or one whose sender's node is gone, so the server drains those that come later,
# too. If some are left after a crash or a kill, the layer above gets them.
#
# A server that traps exits needs none of this: the Exit of its parent waits behind its other messages.

cdef bint begin_drain(Process process, object reason, bint linked) except -1:
    """Return whether a durable server that is told to end first handles what it has accepted."""
    cdef CommitTracker state = getattr(process.server, "_saved", None)       # None: it is being loaded
    if state is None or not state.has_begun or process.exiting or process.flags & CLEANING_UP:
        return False
    if state.drain_reason is not None:
        return True
    if is_waiting(process) and process.open_calls is None or not state.may_drain(reason, linked):
        return False
    state.drain_reason = reason
    state.drain_count = process.mailbox.used
    process.flags |= HAS_STOPPER
    wake_draining(process)
    return True


cdef inline bint is_waiting(Process process) noexcept:
    return process.phase == SERVING and not process.stepping and not process.mailbox.used


cdef int wake_draining(Process process) except -1:
    """Let a server that waits for messages see whether it is drained."""
    if process.waiting and is_durable(process):
        process.waiting = 0
        enqueue(process)
    return 0


def hurry_drain(Pid pid not None):
    """Let a draining server end after its running handler, unless plain casts wait: callers can retry the rest.

    A server that is not durable ends now, because its ``terminate`` needs the remaining time.
    """
    cdef Process process = require_scheduler("hurry_drain()").find_pid(pid)
    if is_draining(process):
        state_of(process.server).drain_count = 0
        state_of(process.server).is_hurried = 1
        wake_draining(process)
    elif is_durable(process) and process.bits.traps_exits:
        move_exit(process, process.parent, count_until_last_cast(process))
    elif is_finishing(process):
        begin_exit(process, process.extras.stop_reason)


def end_drain(Pid pid not None):
    """Let a draining server end now: ProcessExit is raised in its handler."""
    cdef Process process = require_scheduler("end_drain()").find_pid(pid)
    if is_draining(process):
        begin_exit(process, state_of(process.server).drain_reason)


def exit_first(sender, Pid pid not None, reason):
    """Send an exit signal to a process of this node. If that traps it, it handles no other message before."""
    cdef Process process = require_scheduler("exit_first()").find_pid(pid)
    deliver_exit(process, sender, reason, False)
    if process is not None and process.bits.traps_exits:
        move_exit(process, sender, 0)


cdef int move_exit(Process process, object sender, Py_ssize_t position) except -1:
    """Move the Exit from ``sender`` in the mailbox forward to ``position``."""
    cdef list messages = ring_list(&process.mailbox)
    for index in range(position, len(messages)):
        if type(messages[index]) is Exit and (<Exit>messages[index]).pid == sender:
            messages.insert(position, messages.pop(index))
            return replace_mailbox(process, messages)
    return 0


cdef int replace_mailbox(Process process, list messages) except -1:
    cdef dict origins = save_origins(process)
    ring_clear(&process.mailbox)
    for message in messages:
        ring_push(&process.mailbox, message)
    return restore_origins(process, origins)


def is_draining_at(Pid pid not None):
    """Whether a process of this node is a server that was told to end, and finishes its messages first."""
    cdef Process process = require_scheduler("is_draining_at()").find_pid(pid)
    return (is_draining(process) or is_finishing(process)
            or (is_durable(process) and process.bits.traps_exits and process.mailbox.used > 1))


cdef inline bint is_draining(Process process) except -1:
    if not is_durable(process) or not process.flags & HAS_STOPPER or process.flags & CLEANING_UP:
        return False
    return state_of(process.server).drain_reason is not None


cdef bint end_if_drained(Process process) except -1:
    """Called between two messages of a draining server. Returns whether it ends now."""
    cdef CommitTracker state = state_of(process.server)
    if not process.flags & SUSPENDED:
        if state.drain_count <= 0 or not process.mailbox.used:
            state.drain_count = count_until_last_cast(process)
        if state.drain_count > 0:
            state.drain_count -= 1                  # it takes the next message now
            return False
        if process.open_calls is not None and not state.is_hurried and (process.mailbox.used or has_task(process)):
            return False                            # it has deferred a reply until its task has a result
    begin_exit(process, state.drain_reason)
    return True


cdef Py_ssize_t count_until_last_cast(Process process) except -1:
    cdef Py_ssize_t count = process.mailbox.used
    cdef PyObject* message
    while count:
        message = ring_at(&process.mailbox, count - 1)
        if message != NULL and (isinstance(<object>message, Cast) or has_lost_sender(<object>message)):
            break
        count -= 1
    return count


cdef bint has_lost_sender(object message) except -1:
    """Whether it is a cast with a receipt from a node whose session has ended."""
    return (type(message) is Call and (<Call>message).connection is not None
            and (<Call>message).connection.status == CONNECTION_DOWN and is_receipted(<Call>message))


cdef bint has_task(Process process) except -1:
    """Whether the process is linked to one of its node that runs a function, and is not its parent."""
    cdef Process other
    cdef Pid pid
    if process.extras is None or process.extras.links is None:
        return False
    for pid in process.extras.links:
        other = process.scheduler.find_pid(pid) if process.scheduler.is_local(pid) else None
        if other is not None and other.behaviour is None and pid != process.parent:
            return True
    return False


cdef int hand_over_casts(Process process, object reason) except -1:
    """Give the plain casts in the mailbox of a durable server that has ended to the layer above."""
    cdef Cast cast
    state = getattr(process.server, "_saved", None)
    casts = []
    for message in ring_list(&process.mailbox):
        if isinstance(message, Cast):
            cast = message
            casts.append(new_cast(cast.request, cast.method, cast.keywords))        # without the context of a trace
        elif has_lost_sender(message):
            casts.append(cast_in(<Call>message))
    if state is None:
        process.scheduler.dropped_messages += len(casts)
        process.scheduler.call_hook("on_overload", ("cast_lost", process.behaviour.name, len(casts)))
    elif casts:
        state.on_casts_left(casts, reason)
    return 0


def put_first(list messages not None, Pid pid=None):
    """Put messages into the mailbox of the running process, or of a busy one, before those that are there."""
    cdef Process process
    process = require_running("put_first()") if pid is None else require_scheduler("put_first()").find_pid(pid)
    if process is not None:
        replace_mailbox(process, messages + ring_list(&process.mailbox))


cpdef Py_ssize_t count_unhandled(Pid pid) except -1:
    """The messages that a live server of this node handles or is about to; none if it is suspended."""
    cdef Process process = None if pid is None else require_scheduler("count_unhandled()").find_pid(pid)
    if process is None or process.flags & SUSPENDED:
        return 0
    return process.mailbox.used + (process.coroutine is not None)


def count_dropped(uint64_t count):
    """Add to the messages that this node has dropped."""
    cdef Scheduler scheduler = require_scheduler("count_dropped()")
    scheduler.dropped_messages += count


# --- a server that moves when it has finished its work: see cluster/supervisor/departures.py

def before_each_message(Pid pid not None, function):
    """Call ``function()`` whenever a server of this node is about to take a message; None removes it.

    It may send the server an exit signal, which then comes before that message.
    """
    cdef Process process = require_scheduler("before_each_message()").find_pid(pid)
    if process is not None:
        process.ensure_extras().before_message = function
        process.flags = process.flags & ~DEPARTING if function is None else process.flags | DEPARTING


def work_at(Pid pid not None):
    """Whether a local server is in a callback, how many replies it has deferred, and the length of its mailbox."""
    cdef Process process = require_scheduler("work_at()").find_pid(pid)
    if process is None:
        return False, 0, 0
    cdef Call call = process.open_calls
    cdef Py_ssize_t deferred_count = 0
    while call is not None:
        deferred_count += 1
        call = call.next_open
    return process.phase != SERVING, deferred_count, process.mailbox.used


def runs_handler(Pid pid not None):
    """Whether a local server awaits in the handler of a message."""
    cdef Process process = require_scheduler("runs_handler()").find_pid(pid)
    return process is not None and process.phase == HANDLING


def deferred_calls(Pid pid not None):
    """The calls whose replies a local server has deferred."""
    cdef Process process = require_scheduler("deferred_calls()").find_pid(pid)
    calls = set()
    if process is None:
        return calls
    cdef Call call = process.open_calls
    while call is not None:
        calls.add(call)
        call = call.next_open
    return calls


def count_unretried(Pid pid not None):
    """The messages in the mailbox of a server of this node, up to the last cast that nobody would send again."""
    cdef Process process = require_scheduler("count_unretried()").find_pid(pid)
    return 0 if process is None else count_until_last_cast(process)


# --- what ends together with a server that falls asleep

def runs_task(Pid pid not None):
    """Whether a live process of this node is linked to a task, or another function that runs as a process."""
    cdef Process process = require_scheduler("runs_task()").find_pid(pid)
    return process is not None and has_task(process)


def end_callback_keys(Pid pid not None):
    """The keys of ``at_end`` of a live process of this node: who has entries for it."""
    cdef Process process = require_scheduler("end_callback_keys()").find_pid(pid)
    cdef EndCallback callback = None if process is None or process.extras is None else process.extras.end_callbacks
    keys = []
    while callback is not None:
        if not callback.at_stop and callback.function is not None:
            keys.append(callback.key)
        callback = callback.next
    return keys


def pending_timers():
    """Destination and message of each ``send_after`` of this node that has not fired."""
    cdef SendAfter timer
    return [(timer.dest, timer.message) for timer in require_scheduler("pending_timers()").timers.values()]
