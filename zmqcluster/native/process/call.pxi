# Calls: a request, and the future of its reply.

cdef enum CallState:
    OPEN
    REPLIED
    FAILED
    CANCELLED


@cython.final
cdef class Call(Runnable):
    """A request that is waiting for its reply. A server gets it as the ``caller`` of ``handle_call``, or from
    ``zc.caller()``.

    The server replies through this object, and the caller awaits it. If the server exits first, the call fails with
    ``ServerExited``. A reply that arrives after the timeout is ignored.
    """
    __match_args__ = ("request",)
    cdef readonly str method
    cdef readonly object request
    cdef readonly dict keywords
    cdef object server              # the destination, for error messages
    cdef object value               # the reply or the exception; near and after a timeout its cycle, see below
    cdef list callbacks             # of asyncio Tasks and gather, each with its context
    cdef Process waiter             # a process that awaits the call, woken through the run queue
    cdef Runnable listener          # a request of a Bus that waits for it, woken likewise
    cdef StreamWriter stream        # at the server of a call whose reply is preceded by items: see bus/streams.pxi
    cdef Process callee             # the server that took the call and has not replied yet
    cdef Call next_open
    cdef Call previous_open
    cdef PeerConnection connection
    cdef DeferredEnvelope deferred  # the request, if it is not encoded yet: see flow_control.pxi
    cdef CallCounts* counts         # of its method, see counts.pxi; NULL for one of another node, and a promise
    cdef uint64_t began_ns          # 0: it is not timed; of one from another node: when it came
    cdef CallOrigin origin          # None, unless it is traced, or asyncio is in its debug mode
    cdef uint64_t number
    cdef uint64_t replier_id        # of the process among whose messages the reply to another node keeps its order
    cdef uint64_t changes_before    # of a durable server, when it took the call: see held_replies.pxi
    cdef double timeout_s
    cdef unsigned short lead_ms     # how long before the timeout its timer fires, see arm_timeout
    cdef uint8_t state
    cdef uint8_t incoming           # from another node: the reply is sent, not awaited
    cdef uint8_t is_promise         # sent to no server: see new_promise
    cdef uint8_t is_held            # it has its reply, which leaves later: see held_replies.pxi
    cdef uint8_t is_declared        # its method has declared the error: see error_copies.py
    cdef uint8_t unawaited          # it was sent, and nobody has asked for its outcome yet
    cdef uint8_t was_given_up       # it has timed out while somebody awaited it: see load_shedding.pxi
    cdef uint8_t is_kept            # it runs even after its deadline
    cdef uint8_t is_of_bus          # a handler of a Bus on this node has sent it: see as_unhandled
    cdef readonly uint8_t _was_direct   # its method has lost DIRECT_PREFIX: see as_written
    cdef readonly bint is_refused   # its error is that of a Refusal, and says nothing about the server itself
    cdef public bint _asyncio_future_blocking

    def __dealloc__(self):
        disarm(self)
        if self.unawaited:
            warn_unawaited(self)

    # --- for the server
    cdef int reply_with(self, object value) except -1:
        if type(value) is REFUSAL:
            return self.refuse_with(value)
        if self.state == OPEN:
            if self.scheduler.copy_messages and not self.incoming:
                value = copy_reply(self, value)
                if self.state != OPEN:
                    return 0
            self.state = REPLIED
            self.value = value
            self.settle()
        return 0

    cdef int fail_with(self, object error) except -1:
        if self.state == OPEN:
            self.state = FAILED
            self.value = error
            self.settle()
        return 0

    cdef int refuse_with(self, object refusal) except -1:
        if self.state != OPEN:
            return 0
        self.is_refused = True
        self.is_declared = refusal.is_declared
        error = refusal.error
        if type(error) is Overloaded:               # of a call that the handler made: this one did run
            error = CallTimeout(error.server, error.timeout_s)
            error.__cause__ = refusal.error
        return self.fail_for_server(error)

    cdef int fail_for_server(self, object error) except -1:
        """Fail with an error of the server's code."""
        if isinstance(error, StopIteration):        # ``await`` would take it for the reply
            stop, error = error, RuntimeError("the server raised StopIteration")
            error.__cause__ = stop
        if self.scheduler.copy_messages and not self.incoming and not self.is_promise:
            error = copy_failure(self, error)
        return self.fail_with(error)

    def reply(self, value):
        """Send the reply to the caller. If the caller has given up, the reply is ignored.

        Args:
            value: The result that the caller receives.
        Raises:
            AlreadyReplied: The call already has a reply.
        """
        if self.begin_reply():
            self.scheduler.loop.call_soon_threadsafe(self.reply, value)
            return
        if may_show_state(self):
            value = reply_of_now(value)
            if hold_reply(self, value):
                return
        self.reply_with(value)

    def fail(self, error not None):
        """Make the call raise an exception in the caller.

        Args:
            error: The exception.
        Raises:
            AlreadyReplied: The call already has a reply.
        """
        if self.begin_reply():
            self.scheduler.loop.call_soon_threadsafe(self.fail, error)
            return
        if not self.is_promise and may_show_state(self) and hold_reply(self, Refusal(error)):
            return
        if not self.is_promise and is_passed_on(error):
            self.refuse_with(Refusal(error))
        else:
            self.fail_for_server(error)

    def refuse_as_busy(self):
        """Fail a call that has not begun, because it had no room for its reply."""
        if self.connection is not None:
            self.scheduler.call_hook("on_overload", ("send_refused", self.connection.node, 1))
        self.fail_with(LinkBusy(self.scheduler.node, "it has no room for a reply, so the call did not run"))

    cdef int begin_reply(self) except -1:
        """The running process replies explicitly. Return 1 in another thread, where the loop must do it instead."""
        if self.state == REPLIED or self.is_held:
            raise AlreadyReplied(repr(self))
        if runs_elsewhere(self.scheduler):
            return 1
        self.replier_id = running_id() or self.replier_id
        return 0

    @property
    def client(self):
        """The caller: a Pid of this node, the name of another node, or None when nobody waits for the reply."""
        if self.incoming:
            return None if self.connection is None else self.connection.node
        return None if self.waiter is None or not self.waiter.id else self.waiter.pid()

    @property
    def put_off_by(self):
        """The Pid of the server that has taken the call and deferred its reply, or None."""
        return None if self.callee is None or self.state != OPEN or self.is_held else self.callee.pid()

    def destination(self):
        """Return the Pid or the name that was called, with a Via resolved; None if there is none."""
        try:
            return None if self.is_promise else resolve(self.server)
        except Exception:                           # raised by the ``whereis`` of a user's Via
            return None

    # The fields of Caller, which stands for this call on other nodes: see runtime/remote/callers.py.
    @property
    def node(self):
        return self.scheduler.node

    @property
    def incarnation(self):
        return self.scheduler.incarnation

    @property
    def id(self):
        return self.scheduler.hooks.id_of_call(self)

    cdef int settle(self) except -1:
        """The outcome is known: send it back, or wake those who wait for it."""
        cdef Process waiter
        cdef StreamWriter stream
        if self.stream is not None:
            stream, self.stream = self.stream, None
            stream.end()
        disarm(self)
        count_outcome(self)
        if self.callee is not None:
            remove_open_call(self.callee, self)
        if self.connection is not None:
            connection = self.connection
            self.connection = None
            if self.incoming:
                connection.send_outcome(self.replier_id or running_id(), self)
                return 0
            connection.calls.remove(self)
            if self.deferred is not None:
                self.deferred.values = None
                self.deferred = None
        if self.waiter is not None:
            waiter = self.waiter
            self.waiter = None
            waiter.waiting_for = None
            enqueue(waiter)
        if self.listener is not None:
            enqueue(self.listener)
            self.listener = None
        if self.callbacks is not None:
            enqueue(self)
        return 0

    cdef int on_timer(self) except -1:
        cdef unsigned short lead_ms = self.lead_ms
        if type(self.value) is Overloaded:          # see load_shedding.pxi
            return self.fail_with(self.value)
        if lead_ms:
            self.lead_ms = 0
            add_timer(self, entry_due(&self.timer) + lead_ms)
            return look_for_cycle(self, True)
        look_for_cycle(self, False)
        self.was_given_up = is_awaited(self)
        return self.fail_with(tuple(self.value or ()))

    cdef object failure(self):
        """Return the exception that the caller's await raises.

        After a timeout or a cancel it is a new one each time: a server may keep the call for long, and a raised
        exception keeps all frames of the caller alive. Source: asyncio's _make_cancelled_error.
        """
        if self.state == CANCELLED:
            return CancelledError() if self.value is None else CancelledError(self.value)
        return timeout_error(self) if type(self.value) is tuple else self.value

    cdef int run(self) except -1:
        callbacks, self.callbacks = self.callbacks, None
        set_current_task(self.scheduler, None)
        for callback, context in callbacks or ():
            self.run_callback(callback, context)
        return 1

    cdef int run_callback(self, object callback, object context) except -1:
        try:
            if context is None or context is self.scheduler.context:    # which is the current one
                callback(self)
            else:
                context.run(callback, self)
        except Exception as error:
            self.scheduler.report_error("a callback of a call raised", error)
        return 0

    # --- the future that the caller awaits, with the interface of asyncio.Future
    def __await__(self):
        return self

    def __iter__(self):
        return self

    # These methods make it a coroutine, so that ``create_task(account.deposit(5))`` works as for an async function.
    def send(self, value):
        self.unawaited = 0
        if self.state == OPEN:
            self._asyncio_future_blocking = True
            return self
        if self.state == REPLIED:
            raise StopIteration(self.value)
        raise self.failure()

    def throw(self, kind, value=None, trace=None):
        self.unawaited = 0
        raise kind if value is None else value

    def close(self):
        """The request has been sent already; whoever closes the call wants no reply."""
        self.unawaited = 0

    def get_loop(self):
        notice_nest_asyncio(self.scheduler)
        return self.scheduler.loop

    @property
    def _loop(self):
        return self.scheduler.loop

    def add_done_callback(self, callback, *, context=None):
        self.unawaited = 0
        notice_nest_asyncio(self.scheduler)
        if self.state != OPEN:
            self.scheduler.loop.call_soon(callback, self, context=context)
        elif self.callbacks is None:
            self.callbacks = [(callback, context)]
        else:
            self.callbacks.append((callback, context))

    def remove_done_callback(self, callback):
        callbacks = self.callbacks or []
        kept = [entry for entry in callbacks if entry[0] != callback]
        self.callbacks = kept or None
        return len(callbacks) - len(kept)

    def done(self):
        return self.state != OPEN

    def cancelled(self):
        return self.state == CANCELLED

    def cancel(self, msg=None):
        self.unawaited = 0
        if self.state != OPEN:
            return False
        if runs_elsewhere(self.scheduler):
            self.scheduler.loop.call_soon_threadsafe(self.cancel, msg)
            return True
        self.state = CANCELLED
        self.value = msg
        self.settle()
        if type(self.request) is PendingRequest:    # its task wakes only later, and a server might begin it meanwhile
            (<PendingRequest>self.request).cancel()
        return True

    # Used by ``gather``, which asks its last child, cancelled or not.
    def _make_cancelled_error(self):
        return self.failure() if self.state == CANCELLED else CancelledError()

    @property
    def _cancel_message(self):
        return self.value if self.state == CANCELLED else None

    def exception(self):
        self.unawaited = 0
        if self.state == OPEN:
            raise InvalidStateError("the call has no outcome yet")
        if self.state == CANCELLED:
            raise self.failure()
        return self.failure() if self.state == FAILED else None

    def result(self):
        self.unawaited = 0
        if self.state == REPLIED:
            return self.value
        if self.state == OPEN:
            raise InvalidStateError("the call has no outcome yet")
        raise self.failure()

    def __repr__(self):
        return f"Call({brief_call(self.method, self.request, self.keywords)})"


cdef object copy_reply(Call call, object value):
    """Return ``value`` as another node would receive it. If it cannot be sent, the call fails, not the server."""
    try:
        return copy_message(value)
    except ClusterError as error:
        call.scheduler.call_hook("on_unsendable_reply", (call.server, error))
        call.fail_with(unsendable_reply(call.server, error))


# --- callers that wait for a process that is not the server they called

cdef bint has_foreign_callers = 0       # another node has sent one to this program, at any time


def note_foreign_caller():
    """The caller of a call on another node has arrived in a message."""
    global has_foreign_callers
    has_foreign_callers = 1


cdef inline bint may_owe_replies(Scheduler scheduler) noexcept:
    """Whether a process that ends may be the one that was to reply to a caller."""
    return (scheduler.open_calls_count > 0 or has_foreign_callers) and not scheduler.closing


# --- the timeout. Its error names the request, and the cycle if servers wait for each other: see call_cycles.py

cdef inline int arm_timeout(Call call) except -1:
    """Start the timer. It fires first when a quarter of the time is left, at most a second, to look for a cycle."""
    call.lead_ms = 1000 if call.timeout_s >= 4 else <unsigned short>(call.timeout_s * 250)
    return arm(call, call.timeout_s - call.lead_ms * 0.001)


cdef int look_for_cycle(Call call, bint has_time) except -1:
    """If the server may be waiting itself, let the node search. It fills ``value``, now or when others answer."""
    cdef Process server
    if call.is_promise or call.is_held:
        return 0
    if call.connection is None:
        server = find_callee(call)
        if server is None or server.waiting_for is None:
            return 0
    elif not has_time:
        return 0
    if call.value is None:
        call.value = []
    call.scheduler.call_hook("on_late_call", (call.destination(), brief_text(call), call.value, has_time))
    return 0


cdef Process find_callee(Call call):
    """Return the process of this node that was called, or None."""
    dest = call.destination()
    return None if dest is None or is_remote(call.scheduler, dest) else find_local(call.scheduler, dest)


THREAD_POOL = "runtime.thread_pool"         # its key in ``node_local``


cdef object timeout_error(Call call):
    cdef Process server = None if call.is_promise else find_callee(call)
    error = CallTimeout(call.server, call.timeout_s)
    if not call.is_promise:
        error.with_details(request=brief_text(call), circle=call.value, is_unsaved=call.is_held != 0)
        writer = call.scheduler.node_local.get(STATE_WRITER)
        if writer is not None:
            error.with_details(store_problem=writer.problem())
    threads = call.scheduler.node_local.get(THREAD_POOL)
    if threads is not None and call.connection is None:
        error.with_details(thread_problem=threads.problem())
    if server is not None and type(call.server) is Pid:
        error.with_details(server_class=code_of(server))
    return error


cdef str brief_text(Call call):
    return brief_call(call.method, call.request, call.keywords)


cdef int warn_unawaited(Call call) except -1:
    """Warn as Python does for a coroutine. Called when nobody can ask for the outcome any more."""
    cdef Process server = None
    if is_resolved(call.server) and not (FREE_THREADED and is_other_thread(call.scheduler)):
        server = find_callee(call)
    whom = call.server if server is None else f"{code_of(server)} {call.server}"
    what = "a call" if call.server is None else f"the call {brief_text(call)} to {whom}"    # None: it was in a cycle
    text = f"{what} was never awaited: its result or error is lost"
    if call.origin is None or call.origin.place is None:
        warnings.warn(f"{text}. PYTHONASYNCIODEBUG=1 shows the line", RuntimeWarning)
    else:
        warnings.warn_explicit(text, RuntimeWarning, *call.origin.place)
    return 0


cdef Call new_promise(Scheduler scheduler, object server, object timeout_s):
    """Return a call that was sent to no server: ``reply`` or ``fail`` settles it."""
    cdef Call call = new_call(scheduler)
    call.server = server
    call.is_promise = 1
    call.lead_ms = 0
    call.timeout_s = seconds_of(timeout_s)
    if call.timeout_s >= 0:
        arm(call, call.timeout_s)
    return call


cdef PySendResult resume_call(PyObject* awaited, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    cdef Call call = <Call>awaited
    call.unawaited = 0
    if FREE_THREADED and runs_elsewhere(call.scheduler):
        raise wrong_thread("the await of a call")
    if call.state == OPEN:
        call._asyncio_future_blocking = True
        Py_INCREF(call)
        result[0] = awaited
        return PYGEN_NEXT
    cdef Process running = running_process()
    if running is not None and not count_await(running):
        return wait_for_mailbox(running, result)
    if call.state != REPLIED:
        failure = call.failure()
        PyErr_SetObject(type(failure), failure)             # ``raise`` would add a frame of ours to its trace
        return PYGEN_ERROR
    Py_INCREF(call.value)
    result[0] = <PyObject*>call.value
    return PYGEN_RETURN


zc_set_resume(<PyTypeObject*>Call, resume_call)


cdef inline bint lacks_room_for_reply(Call call) except -1:
    """Whether the connection to the caller's node is full: then the call must not begin. In any thread."""
    return call.incoming and call.connection is not None and call.connection.is_full(REPLY)


cdef bint is_passed_on(object error) except -1:
    """Whether ``error`` is about another process, and would tell the caller that its own call did not run.

    A server that sheds load fails a call with a new Overloaded. One that was raised is that of another call.
    """
    return type(error) is NoProcessError or (type(error) is Overloaded and error.__traceback__ is not None)


# --- Freelists of calls and casts. A freed object keeps its empty fields; only the fields that it used are reset.
#
# @cython.freelist does not work for a class with a base, and it clears all fields and sets them again. That took a
# twelfth of the time of a call, and a twentieth of that of a cast.
#
# Without the GIL any thread may free a call, so the destructors are not replaced, and the lists stay empty.

cdef extern from *:
    """
    static destructor zc_replace_destructor(PyTypeObject *type, destructor recycle) {
        destructor replaced = type->tp_dealloc;
        type->tp_dealloc = recycle;
        return replaced;
    }
    """
    ctypedef void (*destructor)(PyObject*) noexcept
    destructor zc_replace_destructor(PyTypeObject*, destructor)

cdef enum:
    FREE_CALLS_MAX = 1024
    FREE_CASTS_MAX = 2048

cdef PyObject* free_calls[FREE_CALLS_MAX]
cdef PyObject* free_casts[FREE_CASTS_MAX]
cdef int free_calls_count = 0, free_casts_count = 0
cdef destructor free_call, free_cast
if not FREE_THREADED:
    free_call = zc_replace_destructor(<PyTypeObject*>Call, recycle_call)
    free_cast = zc_replace_destructor(<PyTypeObject*>Cast, recycle_cast)


cdef inline Call new_call(Scheduler scheduler):
    global free_calls_count
    cdef Call call
    if free_calls_count:
        free_calls_count -= 1
        call = <Call>free_calls[free_calls_count]   # its only reference
        PyObject_GC_Track(<PyObject*>call)
    else:
        call = Call.__new__(Call)
    call.scheduler = scheduler
    return call


cdef void recycle_call(PyObject* call) noexcept:
    """The destructor of Call."""
    global free_calls_count
    if not is_recyclable(call):
        free_call(call)
        return
    PyObject_GC_UnTrack(call)
    (<Call>call).state = OPEN
    (<Call>call).is_kept = (<Call>call).is_of_bus = (<Call>call)._was_direct = 0
    (<Call>call).counts = NULL
    (<Call>call).began_ns = (<Call>call).number = (<Call>call).changes_before = (<Call>call).timeout_s = 0
    (<Call>call).incoming = (<Call>call).is_promise = (<Call>call).is_held = (<Call>call)._asyncio_future_blocking = 0
    (<Call>call).method = None
    (<Call>call).request = (<Call>call).server = (<Call>call).value = None     # this may free other calls
    (<Call>call).scheduler = None
    if free_calls_count == FREE_CALLS_MAX:
        free_call(call)
        return
    free_calls[free_calls_count] = call
    free_calls_count += 1


cdef inline bint is_recyclable(PyObject* call) noexcept:
    """Whether all fields are empty that ``recycle_call`` does not reset. ``Call.settle`` has emptied most of them."""
    return ((<Call>call).state == REPLIED and not (<Call>call).unawaited and (<Call>call).keywords is None
            and (<Call>call).origin is None and (<Call>call).callbacks is None and (<Call>call).waiter is None
            and (<Call>call).callee is None and (<Call>call).connection is None and (<Call>call).deferred is None
            and (<Call>call).timer.next == NULL and not (<Call>call).queued)


cdef inline Cast new_cast(object request, str method, dict keywords):
    global free_casts_count
    cdef Cast cast
    if free_casts_count:
        free_casts_count -= 1
        cast = <Cast>free_casts[free_casts_count]   # its only reference
    else:
        cast = Cast.__new__(Cast)
    cast.request = request
    if method is not None:
        cast.method, cast.keywords = method, keywords
    return cast


cdef void recycle_cast(PyObject* cast) noexcept:
    """The destructor of Cast."""
    global free_casts_count
    (<Cast>cast).request = None                     # this may free other casts
    if (<Cast>cast).method is not None:
        (<Cast>cast).method = (<Cast>cast).keywords = None
    if free_casts_count == FREE_CASTS_MAX or Py_TYPE(cast) != <PyTypeObject*>Cast:
        free_cast(cast)
        return
    free_casts[free_casts_count] = cast
    free_casts_count += 1
