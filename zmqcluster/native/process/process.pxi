# The process: its state, and the interface of asyncio.Task. Functions of other files have its behaviour.
#
#    COROUTINE   runs a coroutine to its end                                                        run_coroutine.pxi
#    SERVING     a server: waits for messages and calls plain handlers with them                    _core.pyx
#    HANDLING    a server whose async handler has not finished: other messages wait
#    SLOW_PATH   a server that runs a coroutine of the layer above: init, a ServerAction, terminate
#
# A process ends in three steps. ``exiting`` is set when it is told to end. Then ProcessExit is raised in its coroutine,
# in a turn of its own; while ``finally`` and ``__aexit__`` await something the flag CLEANING_UP is set. Last,
# ``exited`` is set, its names are freed, and EXIT and DOWN are sent.

cdef enum Phase:
    COROUTINE
    SERVING
    HANDLING
    SLOW_PATH

cdef enum ProcessFlag:              # see server_flags.pxi
    HAS_TIMEOUT = 1                 # a handler returned timeout_s; any other message than a system message clears this
    SUSPENDED = 2                   # only system messages are handled; the others keep their order
    OBSERVED = 4                    # extras.observer is called for each message and for its result
    AUTO_HIBERNATE = 8              # hibernates when no message came for extras.hibernate_after_s
    FOR_PEER = 16                   # started by another node: sys.exit() in it does not end this node
    CLEANING_UP = 32                # told to end, and its coroutine still awaits something: see process_exit.pxi
    TRACED = 128                    # some of its messages have the context of a trace: see tracing.pxi
    HAS_STOPPER = 64                # its parent or its node told it to end, and kills it when the time is over
    LEASED = 256                    # it has asked for a strong name: see server_flags.pxi
    DEPARTING = 512                 # extras.before_message is called before it takes a message: see draining.pxi
    IN_INIT = 1024                  # this and the next: only for a server with ``terminate``, see process_exit.pxi
    TERMINATING = 2048              # it runs ``terminate`` after a Stop or a crash
    OWES_TERMINATE = 16384          # it was stopped gracefully, and ``terminate`` has not begun
    HAS_WORKLOAD = 4096             # calls have to wait for it: see load_shedding.pxi
    NEEDS_ORIGINS = 8192            # it may drop a message that it has taken: see eviction.pxi

cdef enum MailboxRule:              # with one of them a message does not take the fast path into the mailbox
    HAS_BOUND = 1                   # extras.bound
    TAKES_COPIES = 2                # see native/durable/durable_messages.pxi
    HAS_ORIGINS = 64                # extras.origins
    HAS_PRESSURE = 128              # see backlogs.pxi

cdef extern from *:
    """
    typedef struct {
        _Bool traps_exits: 1, failed: 1, was_cancelled: 1, hibernated: 1;
        _Bool must_cancel: 1, blocking: 1, ready_while_paused: 1, never_paused: 1;
    } ProcessBits;
    """
    ctypedef struct ProcessBits:    # failed: outcome holds an exception
        bint traps_exits, failed, was_cancelled, hibernated
        bint must_cancel, blocking, ready_while_paused, never_paused

# Without the GIL, each thread has its own running process. Cython cannot declare a thread-local variable, so C does.
cdef extern from *:
    """
    static ZC_THREAD_LOCAL PyObject *zc_running = Py_None;
    """
    PyObject* running_object "zc_running"           # owns a reference; the hottest paths read it directly

Py_INCREF(None)                     # the reference that the variable starts with; without the GIL, None is immortal


cdef inline Process running_process():
    """The process whose code runs now, or None."""
    return <Process>running_object


cdef inline void set_running(Process process) noexcept:
    global running_object
    cdef PyObject* before = running_object
    Py_INCREF(process)
    running_object = <PyObject*>process
    Py_XDECREF(before)


cdef inline uint64_t running_id() noexcept:
    """The sender id of the running process; 0 if there is none, or if it is not in the process table."""
    return (<Process>running_object).sender_id if <Process>running_object is not None else 0


@cython.final
@cython.no_gc                       # its process shows what it refers to: see traverse_process
cdef class EndCallback:
    """A function to call when a process ends, or is told to: see at_end and at_stop. The next one is behind it."""
    cdef object key
    cdef object function            # None: called, or removed
    cdef bint at_stop
    cdef EndCallback next


@cython.final
cdef class ProcessExtras:
    """Fields that most processes do not need: links, monitors, names and others. Created on first use."""
    cdef dict links                 # Pid -> None: a set that keeps its order, so that runs can be replayed
    cdef dict monitors              # Ref -> Pid or (name, node): what this process monitors
    cdef dict watchers              # Ref -> Pid: the processes that monitor this one
    cdef list names
    cdef EndCallback end_callbacks  # a linked list
    cdef list callbacks             # those of a Task: (callback, context)
    cdef object ended_by            # the sender of its last exit signal
    cdef object stop_reason         # while it handles its last messages: see process_exit.pxi
    cdef list aliases
    cdef dict dictionary
    cdef uint32_t bound             # messages the mailbox holds at most
    cdef uint32_t dropped_count     # messages dropped by the policy drop_old
    cdef uint8_t policy
    cdef Origins origins
    cdef object label
    cdef object name                # that of a Task
    cdef object span                # of the plain handler that runs, if its message is traced
    cdef object observer            # observer("in", message, None), observer("out", message, result)
    cdef object before_message      # see DEPARTING
    cdef double timeout_s           # returned by a handler
    cdef double hibernate_after_s   # of the server class
    cdef int cancelling
    cdef object cleanup_timer       # a TimerHandle of the loop
    cdef object taken_origin        # of the message that is being handled, with NEEDS_ORIGINS
    cdef object server_context      # that of init; each async handler runs in a copy
    cdef object work_scope          # while a handler is called: see tracing.pxi


@cython.final
cdef class Process(Runnable):
    """A mailbox, and the coroutine or server that reads it. Has the interface of asyncio.Task."""
    cdef Ring mailbox
    cdef readonly uint64_t id       # 0: runs in place of a Task, and is not in the process table
    cdef uint64_t sender_id         # connections keep the order of each: see senders.pxi
    cdef object coroutine
    cdef object context             # None: that of the node
    cdef object waiting_for         # the Call or future this process waits for
    cdef object pending_exception   # raised in the coroutine at its next step; at the end, what its code raised
    cdef object server
    cdef Behaviour behaviour
    cdef object current_message     # its handler has not finished
    cdef Call open_calls            # taken from the mailbox and not replied to: a linked list
    cdef Pid parent                 # a server ends when its parent does
    cdef ProcessExtras extras
    cdef Receive receive_awaitable  # reused by each receive() without arguments
    cdef object outcome             # result, exception or exit reason: see the flags
    cdef object __weakref__
    cdef uint16_t receives_left     # awaits that may return at once, in this step
    cdef uint16_t flags
    cdef ProcessBits bits
    cdef uint8_t mailbox_rules
    cdef uint8_t pause_count        # of full connections and mailboxes that it waits for; it runs only at 0
    cdef uint8_t receive_unawaited  # receive() was called and is not awaited yet

    def __dealloc__(self):
        disarm(self)
        ring_clear(&self.mailbox)

    cdef inline ProcessExtras ensure_extras(self):
        if self.extras is None:
            self.extras = ProcessExtras.__new__(ProcessExtras)
            PyObject_GC_UnTrack(<PyObject*>self.extras)     # only this process refers to it: see traverse_process
        return self.extras

    cdef inline Pid pid(self):
        return new_pid(self.scheduler.node, self.scheduler.incarnation, self.id)

    cdef int run(self) except -1:
        if self.exited or self.stepping:            # stepping: code of this process called drain
            return 1
        if self.exiting:
            return run_exit(self)
        if self.pause_count:
            self.bits.ready_while_paused = 1
            return 1
        if self.phase == SERVING:
            return serve(self)
        return step(self)

    cdef int on_timer(self) except -1:
        self.timed_out = 1                          # set also when a message has just woken it: that may not match
        if self.waiting:
            self.waiting = 0
            enqueue(self)
        return 0

    # --- callbacks of the loop, see run_coroutine.pxi
    def wakeup(self, future):
        """A future that the coroutine waited for is done."""
        future_done(self, future)

    def step_in_context(self):
        """Called by the loop in the context of this process."""
        step_now(self)

    def end_cleanup(self):
        """The time for the cleanup of this process is over."""
        if self.flags & CLEANING_UP and not self.exited:
            self.exiting = 1
            enqueue(self)

    # --- for the hook on_abnormal_end
    def contents(self):
        """The exception that ended its code or None, its server, the message that it handles, and those that wait."""
        return [self.pending_exception, self.server, self.current_message, *ring_list(&self.mailbox)]

    def informed_pids(self):
        """The processes that are notified of its exit, its parent, and the sender of its exit signal."""
        cdef ProcessExtras extras = self.extras
        pids = [self.parent]
        if extras is not None:
            pids = [*(extras.links or ()), *(extras.watchers or {}).values(), self.parent, extras.ended_by]
        return [pid for pid in pids if type(pid) is Pid]

    # --- the interface of asyncio.Task
    def __repr__(self):
        if self.id:
            return f"<Process {self.pid()!r}>"
        if FREE_THREADED and runs_elsewhere(self.scheduler):
            return "<Process of another thread>"
        return f"<Process {self._state.lower()} name={self.get_name()!r} coro={self.coroutine!r}>"

    def __await__(self):
        cdef ProcessResult outcome = ProcessResult.__new__(ProcessResult)
        if FREE_THREADED and runs_elsewhere(self.scheduler):
            raise wrong_thread("the await of a process")
        outcome.process = self
        return outcome

    __iter__ = __await__

    def get_loop(self):
        notice_nest_asyncio(self.scheduler)
        return self.scheduler.loop

    @property
    def _loop(self):
        return self.scheduler.loop

    @property
    def _asyncio_future_blocking(self):
        return bool(self.bits.blocking)

    @_asyncio_future_blocking.setter
    def _asyncio_future_blocking(self, value):
        self.bits.blocking = 1 if value else 0

    # ``asyncio.print_call_graph`` refuses a task that is not an instance of Future, and then reads who awaits it.
    @property
    def __class__(self):
        return asyncio.Future

    @property
    def _asyncio_awaited_by(self):
        return None

    def get_coro(self):
        return self.coroutine

    @property
    def _coro(self):
        return self.coroutine

    def describe(self):
        """See ``Scheduler.describe``."""
        return description(self)

    def get_context(self):
        return self.context if self.context is not None else self.scheduler.context

    def get_name(self):
        name = None if self.extras is None else self.extras.name
        return f"Process-{self.id}" if name is None else name

    def set_name(self, value):
        self.ensure_extras().name = str(value)

    def done(self):
        return bool(self.exited)

    def cancelled(self):
        return bool(self.bits.was_cancelled)

    def cancelling(self):
        return 0 if self.extras is None else self.extras.cancelling

    def uncancel(self):
        if self.extras is not None and self.extras.cancelling > 0:
            self.extras.cancelling -= 1
            if self.extras.cancelling == 0:
                self.bits.must_cancel = 0
                if type(self.pending_exception) is CancelledError:
                    self.pending_exception = None
        return self.cancelling()

    def cancel(self, msg=None):
        if self.exited:
            return False
        if runs_elsewhere(self.scheduler):
            self.scheduler.loop.call_soon_threadsafe(self.cancel, msg)
            return True
        self.ensure_extras()
        self.extras.cancelling += 1
        if self.waiting_for is not None and self.waiting_for.cancel(msg=msg):
            return True
        self.bits.must_cancel = 1
        self.pending_exception = CancelledError() if msg is None else CancelledError(msg)
        if not self.stepping:
            enqueue(self)
        return True

    def result(self):
        if not self.exited:
            raise InvalidStateError("Result is not ready.")
        if self.bits.failed:
            raise self.outcome
        return self.outcome

    def exception(self):
        if not self.exited:
            raise InvalidStateError("Exception is not set.")
        if self.bits.was_cancelled:
            raise self.outcome
        return self.outcome if self.bits.failed else None

    def add_done_callback(self, callback, *, context=None):
        notice_nest_asyncio(self.scheduler)
        if context is None:
            context = contextvars.copy_context()
        if self.exited:
            self.scheduler.loop.call_soon(callback, self, context=context)
        elif self.ensure_extras().callbacks is None:
            self.extras.callbacks = [(callback, context)]
        else:
            self.extras.callbacks.append((callback, context))

    def remove_done_callback(self, callback):
        if self.extras is None or self.extras.callbacks is None:
            return 0
        kept = [entry for entry in self.extras.callbacks if entry[0] != callback]
        removed = len(self.extras.callbacks) - len(kept)
        self.extras.callbacks = kept
        return removed

    @property
    def _callbacks(self):
        return None if self.extras is None else self.extras.callbacks

    @property
    def _must_cancel(self):
        return bool(self.bits.must_cancel)

    @property
    def _cancel_message(self):
        return self.outcome.args[0] if self.bits.was_cancelled and self.outcome.args else None

    @property
    def _source_traceback(self):
        return None

    @property
    def _log_traceback(self):
        return False

    @_log_traceback.setter
    def _log_traceback(self, value):
        pass

    @property
    def _log_destroy_pending(self):
        return False

    @_log_destroy_pending.setter
    def _log_destroy_pending(self, value):
        pass

    @property
    def _state(self):
        return "CANCELLED" if self.bits.was_cancelled else "FINISHED" if self.exited else "PENDING"

    @property
    def _fut_waiter(self):
        return self.waiting_for

    @property
    def _exception(self):
        return self.outcome if self.bits.failed else None

    def _make_cancelled_error(self):
        return self.outcome if self.bits.was_cancelled else CancelledError()

    def get_stack(self, *, limit=None):
        return asyncio.base_tasks._task_get_stack(self, limit)

    def print_stack(self, *, limit=None, file=None):
        return asyncio.base_tasks._task_print_stack(self, limit, file)


# --- The data behind process_info(): the state of a process as a dict.

cdef dict description(Process process):
    cdef ProcessExtras extras = process.extras if process.extras is not None else ProcessExtras.__new__(ProcessExtras)
    return {
        "names": list(extras.names or ()),
        "links": list(extras.links or ()),
        "monitors": [what[0] if type(what) is tuple else what for what in (extras.monitors or {}).values()],
        "watchers": list((extras.watchers or {}).values()),
        "trap_exits": bool(process.bits.traps_exits),
        "aliases": list(extras.aliases or ()),
        "queued": process.mailbox.used - process.mailbox.holes,
        "bound": extras.bound if process.mailbox_rules & HAS_BOUND else None,
        "status": status_of(process),
        "current": frame_of(process.coroutine),
        "memory": memory_of(process),
        "parent": process.parent,
        "label": extras.label if extras.label is not None else code_of(process),
    }


cdef str status_of(Process process):
    if process.flags & SUSPENDED:
        return "suspended"
    if process.stepping:
        return "running"
    if process.queued:
        return "ready"
    return "hibernated" if process.bits.hibernated else "waiting"


cdef object code_of(Process process):
    if process.behaviour is not None:
        return process.behaviour.name
    return getattr(process.coroutine, "__qualname__", None)


cdef object frame_of(object coroutine):
    """The function and line at which a coroutine is: the innermost of the program, not those of asyncio below it."""
    place = None
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if place is not None and frame.f_globals.get("__name__", "").startswith("asyncio."):
            break
        place = f"{frame.f_code.co_qualname}:{frame.f_lineno}"
        coroutine = coroutine.cr_await
    return place


cdef bint is_child(Process process, Pid parent) except -1:
    """Whether a live server was started by ``parent``."""
    return not process.exiting and process.parent == parent


cdef object memory_of(Process process):
    """The bytes of the process itself, without the values that it refers to."""
    return sizeof(PyObject) * 2 + type(process).__basicsize__ + process.mailbox.capacity * sizeof(PyObject*)


# --- mailboxes of the whole node, found without a description of each process

cdef inline uint32_t queued_at(PyObject* process) noexcept:
    return 0 if process == NULL else (<Process>process).mailbox.used - (<Process>process).mailbox.holes


cdef tuple sum_queues(Table* table, Mutex* mutex, uint32_t first, uint32_t count):
    cdef uint32_t slot, queued, longest = 0
    lock(mutex)
    cdef uint32_t end = min(table.capacity, first + count)
    cdef uint64_t total = 0
    for slot in range(max(first, <uint32_t>1), end):
        queued = queued_at(table_at(table, slot))
        longest = max(longest, queued)
        total += queued
    unlock(mutex)
    return total, longest, end if end < table.capacity else 0


cdef list find_longest_queues(Scheduler scheduler, Py_ssize_t count):
    """See Scheduler.longest_queues. Of equals, the one in the older slot is first."""
    cdef uint32_t slot, queued, shortest = 0
    cdef PyObject* process
    cdef list found = []                            # a heap of (messages, -slot, id)
    for slot in range(1, scheduler.table.capacity if count > 0 else 0):
        process = table_at(&scheduler.table, slot)
        queued = queued_at(process)
        if process == NULL or (queued <= shortest and len(found) >= count):
            continue
        entry = (queued, -<int64_t>slot, (<Process>process).id)
        if len(found) < count:
            heapq.heappush(found, entry)
        else:
            heapq.heapreplace(found, entry)
        shortest = found[0][0]
    found.sort(reverse=True)
    return [(queued, new_pid(scheduler.node, scheduler.incarnation, id)) for queued, _, id in found]
