# The end of a process, by itself or by an exit signal.
#
# ProcessExit is raised in the coroutine of a process that is told to end, in its own turn, or after its step.
# Its ``finally`` blocks and ``__aexit__`` methods may await something, as those of a cancelled Task: until they have
# ended it keeps its names, but takes no more calls. They have the time that its parent (a supervisor) or its node gives
# it, and without either CLEANUP_S_MAX. Then, at Kill, and when the scheduler closes, the process is unwound by force:
# what it awaits is not waited for.
#
# At the end its names are freed, its callers get an error, and EXIT and DOWN are sent, in this order, so a process that
# receives them can reuse the names. If there are many recipients, most are notified in later turns.

cdef int UNWIND_THROWS_MAX = 16     # a coroutine that catches ProcessExit this often is closed instead
cdef double CLEANUP_S_MAX = constants.CLEANUP_S_MAX


cdef int begin_exit(Process process, object reason) except -1:
    """End with ``reason`` as soon as the process is not running. Once that is arranged, only a Kill changes it."""
    if process.exited or (process.exiting and type(reason) is not Killed):
        return 0
    if process.flags & CLEANING_UP and type(reason) is not Killed:
        return limit_cleanup(process)               # whoever was to kill it may have ended itself
    process.exiting = 1
    process.outcome = reason
    process.waiting = 0
    return enqueue(process)


cdef int run_exit(Process process) except -1:
    """Unwind and end an exiting process, in its turn. Returns the work done, in messages."""
    if (process.coroutine is not None and process.id and not process.flags & CLEANING_UP
            and type(process.outcome) is not Killed and not process.scheduler.closing):
        begin_cleanup(process)
        return 4
    if must_terminate(process) and not process.flags & CLEANING_UP:
        begin_terminate(process, False)
        return 4
    if (is_durable(process) and not process.flags & CLEANING_UP
            and type(process.outcome) is not Killed and not process.scheduler.closing):
        begin_last_save(process)
        return 4
    try:
        unwind(process)
    finally:
        end_process(process, process.outcome)
    return 4


cdef int begin_cleanup(Process process) except -1:
    """Raise ProcessExit in the coroutine, and let it run on to its end."""
    cancel_wait(process)
    process.exiting = 0
    process.flags |= CLEANING_UP
    refuse_queued_calls(process)
    process.pending_exception = ProcessExit(process.outcome)
    step(process)
    return 0


cdef int refuse_queued_calls(Process process) except -1:
    if process.mailbox.used:
        notify_all(process.scheduler, process, process.outcome, take_refused_calls(process), fail_caller)
    return 0


cdef int handle_cleanup_step(Process process, PySendResult status, object value) except -1:
    """The coroutine of a process that cleans up has yielded, returned or raised."""
    if status == PYGEN_NEXT:
        if not process.flags & HAS_STOPPER:
            limit_cleanup(process)
        return wait_for(process, value)
    take_coroutine(process)
    if status == PYGEN_ERROR and not isinstance(value, (ProcessExit, CancelledError)):
        process.scheduler.call_hook("on_unwind_error", (process, value))
    if must_terminate(process):
        return begin_terminate(process, True)
    if is_durable(process) and waits_for_store(process):
        return 0
    if status == PYGEN_ERROR:
        process.pending_exception = value
    return end_process(process, process.outcome)


cdef int limit_cleanup(Process process) except -1:
    """End the process by force after CLEANUP_S_MAX."""
    if process.ensure_extras().cleanup_timer is None:
        process.extras.cleanup_timer = process.scheduler.loop.call_later(
            CLEANUP_S_MAX, process.end_cleanup, context=process.scheduler.context)
    return 0


cdef int unwind(Process process) except -1:
    """Raise ProcessExit in the coroutine until it ends, whatever it awaits. Catching that does not keep it alive."""
    cdef Process outer = running_process()
    cdef object outer_task = process.scheduler.current_task
    cdef int throws = 0
    cdef list awaited = []
    cancel_wait(process)
    if process.coroutine is None:
        return 0
    coroutine = take_coroutine(process)
    context = process.context
    if context is not None:
        PyContext_Enter(context)
    set_current_task(process.scheduler, process)
    set_running(process)
    process.stepping = 1
    try:
        while throws < UNWIND_THROWS_MAX:
            throws += 1
            throw_exit(process, coroutine)
        awaited = awaited_from(coroutine)
        coroutine.close()
    except (ProcessExit, StopIteration, CancelledError):
        pass
    except BaseException as error:
        process.scheduler.call_hook("on_unwind_error", (process, error))
    finally:
        for each in awaited:
            if each.cr_frame is not None:
                Py_INCREF(each)                     # never freed: that would run it again, and it never ends
        if context is not None:
            PyContext_Exit(context)
        process.stepping = 0
        set_running(outer)
        set_current_task(process.scheduler, outer_task)
    return 0


cdef list awaited_from(object coroutine):
    """The coroutine, and those that it awaits."""
    cdef list found = []
    while getattr(coroutine, "cr_frame", None) is not None:
        found.append(coroutine)
        coroutine = coroutine.cr_await
    return found


cdef int throw_exit(Process process, object coroutine) except -1:
    """Raise ProcessExit in the coroutine. What it raises then is kept if its variables may hold a lost caller."""
    if not may_owe_replies(process.scheduler):
        coroutine.throw(ProcessExit(process.outcome))
        return 0
    try:
        coroutine.throw(ProcessExit(process.outcome))
    except BaseException as error:
        process.pending_exception = error
        raise
    return 0


cdef int cancel_wait(Process process) except -1:
    """Cancel the call or future that the coroutine waits for."""
    cdef Call call
    waiting_for, process.waiting_for = process.waiting_for, None
    if type(waiting_for) is Call and (<Call>waiting_for).waiter is process:
        call = <Call>waiting_for
        call.waiter = None
        call.cancel()
    elif waiting_for is not None:
        try:
            waiting_for.remove_done_callback(process.wakeup)
            waiting_for.cancel()
            waiting_for.add_done_callback(mark_retrieved)
        except Exception as error:
            process.scheduler.report_error(f"{waiting_for!r} cannot be cancelled", error)
    return 0


def mark_retrieved(future):
    """Read the exception of a future that nobody awaits any more, so that asyncio does not log it."""
    if not future.cancelled():
        future.exception()


cdef int end_process(Process process, object reason) except -1:
    """Free the names of a process, fail its callers, then send EXIT to links and DOWN to watchers, in this order."""
    cdef ProcessExtras extras = process.extras
    if process.exited:
        return 0
    if may_owe_replies(process.scheduler) and process.id and type(reason) is not Normal:
        process.scheduler.call_hook("on_abnormal_end", (process, reason))
    process.pending_exception = None
    process.exited = 1
    process.outcome = reason
    process.waiting = 0
    disarm(process)
    if process.id and table_remove(&process.scheduler.table, process) and extras is not None:
        release_names(process, extras)
        if extras.end_callbacks is not None:
            run_end_callbacks(process, False)       # nobody who is notified of its exit finds it in a registry
            extras.end_callbacks = None
    if is_durable(process):
        end_state(process)
        if process.mailbox.used:
            hand_over_casts(process, reason)
        if process.scheduler.addresses is not None:
            end_address(process, reason)
    fail_callers(process, reason)
    if process.receive_awaitable is not None:
        process.receive_awaitable.process = NULL
    take_coroutine(process)
    process.server = process.behaviour = process.receive_awaitable = None
    if extras is not None:
        if extras.cleanup_timer is not None:
            extras.cleanup_timer.cancel()
            extras.cleanup_timer = None
        send_exit_signals(process, extras, reason)
        if extras.callbacks is not None:
            callbacks, extras.callbacks = extras.callbacks, None
            for callback, context in callbacks:
                process.scheduler.loop.call_soon(callback, process, context=context)
    return 0


cdef int end_address(Process process, object reason) except -1:
    """Tell the shards that a durable server has ended, which needs no link. If it did not start, fail its calls."""
    try:
        failure = process.scheduler.addresses.on_end(process.server, process.pid(), reason)
    except Exception as error:
        process.scheduler.report_error(f"zmqcluster: the shard of {process!r} failed", error)
        return 0
    if failure is not None:
        for message in ring_list(&process.mailbox):
            if type(message) is Call:
                (<Call>message).fail_with(failure)
    return 0


cdef int set_end_callback(Process process, object key, object function, bint at_stop) except -1:
    """Replace the function for ``key``, or add it behind the others."""
    cdef ProcessExtras extras = process.ensure_extras()
    cdef EndCallback last = None, callback = extras.end_callbacks
    while callback is not None and not (callback.at_stop == at_stop and callback.key == key):
        last, callback = callback, callback.next
    if callback is None:
        callback = EndCallback.__new__(EndCallback)
        callback.key = key
        callback.at_stop = at_stop
        if last is None:
            extras.end_callbacks = callback
        else:
            last.next = callback
    callback.function = function
    return 0


cdef int run_end_callbacks(Process process, bint at_stop) except -1:
    """Call the functions of ``at_stop``, or those of ``at_end``, once."""
    cdef EndCallback callback = process.extras.end_callbacks
    while callback is not None:
        function = callback.function
        if callback.at_stop == at_stop and function is not None:
            callback.function = None
            try:
                function(process.pid())
            except Exception as error:
                process.scheduler.report_error(f"zmqcluster: {function!r} failed for {process!r}", error)
        callback = callback.next
    is_turn_over(process.scheduler)                 # a process may have had many entries
    return 0


cdef int fail_callers(Process process, object reason) except -1:
    if process.current_message is not None or process.open_calls is not None or process.mailbox.used:
        notify_all(process.scheduler, process, reason, take_calls(process), fail_caller)
    return 0


def take_calls(Process process):
    """Take the calls without a reply: that of the current message, deferred ones, and those in the mailbox."""
    cdef bint may_repeat = invites_retries(process)
    message, process.current_message = process.current_message, None
    if type(message) is Call:
        yield message
    while process.open_calls is not None:
        yield process.open_calls                    # failing a call removes it from the list
    while process.mailbox.used:
        message = steal(ring_pop(&process.mailbox))
        if type(message) is Call:
            yield as_unhandled(message, may_repeat)


cdef bint invites_retries(Process process) except -1:
    """Whether the calls in the mailbox of a process that ends are told that they did not run: it is a durable server.

    Not if it has ended by itself before its first call or cast. The next one would do the same: they get the reason.
    """
    cdef CommitTracker state = getattr(process.server, "_saved", None) if is_durable(process) else None
    return is_durable(process) and (state is None or state.has_served or not state.ends_by_itself)


cdef object as_unhandled(Call call, bint may_repeat):
    """Mark a call for ``fail_caller``. A Bus always learns that its call did not run, and delivers it elsewhere."""
    if call.is_of_bus or call._was_direct or (call.method is not None and call.method.startswith(HANDLER_PREFIX)):
        return (call,)
    return (call,) if may_repeat and not is_system_call(call) else call


def take_refused_calls(Process process):
    """Take the calls out of the mailbox of a process that cleans up, except those of the system."""
    cdef Ring mailbox = process.mailbox
    cdef bint may_repeat = invites_retries(process)
    calls = []
    cdef dict origins = save_origins(process)
    process.mailbox = Ring(slots=NULL, capacity=0, head=0, used=0, holes=0)
    while mailbox.used:
        message = steal(ring_pop(&mailbox))
        if type(message) is Call and not is_system_message(process, message) and not has_lost_sender(message):
            calls.append(as_unhandled(message, may_repeat))
        else:
            ring_push(&process.mailbox, message)
    restore_origins(process, origins)
    ring_clear(&mailbox)
    message = None
    calls.reverse()
    while calls:
        yield calls.pop()


cdef int fail_caller(object process, object reason, object failed) except -1:
    """Fail a call to a process that has ended. Whoever asked it to stop with this very reason gets a reply."""
    cdef Call call = failed[0] if type(failed) is tuple else failed
    if call is not failed:
        return call.fail_with(NoProcessError(call.server))
    if call.method == "$stop" and type(call.request) is tuple and len(<tuple>call.request) == 1 \
            and (<tuple>call.request)[0] is reason:
        return call.reply_with(None)
    return call.fail_with(ServerExited((<Process>process).pid(), reason))


# --- The graceful stop of a server that overrides ``terminate``, and does not trap exits.
#
#    Shutdown from its parent or node ──> handles the messages it has accepted ──> terminate ──> ends
#                                         └── hurry_drain: ProcessExit in its handler ──┘
#
# ``terminate`` is the last part of the cleanup, so the server keeps its names and takes no calls
# meanwhile. It runs at most once, and only after ``init`` has returned. A durable server drains as in draining.pxi.
# For any other server, an Exit of its parent marks the end of the accepted messages.

cdef inline bint has_terminate(Process process) noexcept:
    return process.behaviour is not None and process.behaviour.on_stop is not None


cdef inline void note_init(Process process) noexcept:
    """The process begins with a coroutine, which calls ``end_init`` when the server has started."""
    if has_terminate(process):
        process.flags |= IN_INIT


def end_init():
    """The ``init`` of the running server has returned, so a graceful stop runs its ``terminate`` from now on."""
    cdef Process process = require_running("end_init()")
    process.flags &= ~IN_INIT


def begin_own_terminate():
    """The running server calls ``terminate`` itself. A graceful stop must neither interrupt nor repeat that."""
    cdef Process process = require_running("begin_own_terminate()")
    if has_terminate(process):
        process.flags = process.flags & ~OWES_TERMINATE | TERMINATING


def is_in_terminate():
    """Whether the running process is a server that runs ``terminate``, or is otherwise cleaning up."""
    return bool(require_running("is_in_terminate()").flags & (TERMINATING | CLEANING_UP))


cdef inline void request_terminate(Process process) noexcept:
    """Let ``terminate`` run when the process exits with Shutdown, unless it is ending for an earlier reason."""
    if (has_terminate(process) and not process.bits.traps_exits and not process.exiting
            and not process.flags & (IN_INIT | TERMINATING | CLEANING_UP)):
        process.flags |= OWES_TERMINATE


cdef bint begin_graceful_stop(Process process, object reason, bint linked) except -1:
    """Handle Shutdown from the parent or the node. Return whether the process first finishes its work."""
    cdef Exit mark
    if has_terminate(process) and process.flags & CLEANING_UP:
        return not linked                           # without its parent, the cleanup needs a time limit
    if process.flags & OWES_TERMINATE:
        return True
    request_terminate(process)
    if is_durable(process):
        return begin_drain(process, reason, linked)
    if process.flags & TERMINATING:
        return not linked                           # otherwise nobody would end a ``terminate`` that hangs
    if not is_finishing(process) or is_waiting(process) or process.parent is None:
        return False
    if not process.behaviour.may_finish(process.pid(), reason, linked):
        return False
    process.ensure_extras().stop_reason = reason
    mark = Exit.__new__(Exit)
    mark.pid, mark.reason = process.parent, reason
    deliver(process, mark)
    return True


cdef inline bint is_finishing(Process process) noexcept:
    """Whether the process was told to stop, and handles its last messages before ``terminate``."""
    return (process is not None and process.flags & (OWES_TERMINATE | CLEANING_UP) == OWES_TERMINATE
            and not process.exiting)


cdef inline bint must_terminate(Process process) noexcept:
    """A crash of a linked process, or a Kill, may have followed the graceful stop."""
    return process.flags & OWES_TERMINATE and type(process.outcome) is Shutdown and not process.scheduler.closing


cdef int begin_terminate(Process process, bint was_interrupted) except -1:
    """Make ``terminate`` the coroutine of an exiting process."""
    process.exiting = 0
    process.flags = process.flags & ~OWES_TERMINATE | CLEANING_UP
    refuse_queued_calls(process)
    process.coroutine = process.behaviour.on_stop(process.server, process.outcome, was_interrupted)
    process.phase = SLOW_PATH
    return step(process)


def owes_terminate(Pid pid not None):
    """Whether a server of this node was told to stop, and handles its last messages before ``terminate``."""
    return is_finishing(require_scheduler("owes_terminate()").find_pid(pid))


def overrides_terminate(Pid pid not None):
    """Whether a process of this node is a server whose class overrides ``terminate``."""
    cdef Process process = require_scheduler("overrides_terminate()").find_pid(pid)
    return process is not None and has_terminate(process)


# --- Notices: how callers, links and monitors learn that a process or a connection has ended.
#
# There may be 100,000 of them. NOTICES_MAX are notified at once, and as many in each later turn, so that the node's
# other work continues. Each is released right after its notice, because freeing so many at once is slow.

cdef uint32_t NOTICES_MAX = constants.NOTICES_MAX

ctypedef int (*Notify)(object ended, object reason, object recipient) except -1


@cython.final
cdef class Notices(Runnable):
    """The recipients that have not been notified yet."""
    cdef object ended               # the Process or PeerConnection
    cdef object reason
    cdef object recipients          # an iterator
    cdef Notify notify

    cdef int run(self) except -1:
        return notify_all(self.scheduler, self.ended, self.reason, self.recipients, self.notify)


cdef int notify_all(Scheduler scheduler, object ended, object reason, object recipients, Notify notify) except -1:
    """Call ``notify`` for each of ``recipients``. Return how many were notified in this turn."""
    cdef uint32_t count = 0
    cdef Notices notices
    recipients = iter(recipients)
    for recipient in recipients:
        try:
            notify(ended, reason, recipient)
        except Exception as error:
            scheduler.report_error(f"zmqcluster: {recipient!r} was not told of the end of {ended!r}", error)
        count += 1
        if count == NOTICES_MAX and not scheduler.closing:
            notices = Notices.__new__(Notices)
            notices.scheduler = scheduler
            notices.ended = ended
            notices.reason = reason
            notices.recipients = recipients
            notices.notify = notify
            enqueue(notices)
            break
    return count


cdef object entries_of(dict recipients):
    """The entries of a dict that nobody else uses, as recipients."""
    return recipients.items() if len(recipients) <= NOTICES_MAX else take_entries(recipients)


def take_entries(dict recipients):
    while recipients:
        for key in list(itertools.islice(recipients, NOTICES_MAX)):
            yield key, recipients.pop(key)
