# A server process: calls the handler for each message, and replies with its result.
#
#    serve ──> handle ──┬─> plain handler ──────────────────────────┬─> handle_result ──> reply, or run a ServerAction
#                       └─> async handler ── step ─> handler_returned ┘
#
# The slow path is a coroutine of the layer above, for example one that runs ``terminate`` after an exception. It is
# stepped to its end before the next message is handled.
#
# Each call that was taken from the mailbox is replied to, or fails when the process ends. ``current_message`` is the
# message whose handler has not finished; ``open_calls`` are the calls whose handler returned without a reply.

cdef extern from *:
    """
    static ZC_THREAD_LOCAL PyObject *zc_current_call, *zc_current_server;
    """
    PyObject* current_call "zc_current_call"        # its plain handler runs now, see caller()
    PyObject* current_server "zc_current_server"    # the process that runs that handler

cdef extern from *:
    """
    /* Two contexts share their variables until one is set, and until then they are equal at once. After that the
       values are compared; one that cannot be counts as changed. PyObject_RichCompare would take four times as long. */
    static inline int zc_are_contexts_equal(PyObject *one, PyObject *other) {
        PyObject *equal = Py_TYPE(one)->tp_richcompare(one, other, Py_EQ);
        if (equal == NULL)
            PyErr_Clear();
        Py_XDECREF(equal);
        return equal == Py_True;
    }
    /* PyObject_Vectorcall, without its checks for a function that is written in Python. */
    static inline PyObject *zc_vectorcall(PyObject *callable, PyObject **arguments, size_t count) {
        vectorcallfunc call = PyFunction_Check(callable) ? ((PyFunctionObject *)callable)->vectorcall : NULL;
        return (call ? call : PyObject_Vectorcall)(callable, arguments, count, NULL);
    }
    """
    PyObject* zc_vectorcall(PyObject* callable, PyObject** arguments, size_t count) noexcept
    bint zc_are_contexts_equal(PyObject* one, PyObject* other) noexcept


cdef int serve(Process process) except -1:
    """Handle messages until the share of this process in the turn is used up. Returns the work done, in messages."""
    cdef Scheduler scheduler = process.scheduler
    cdef uint32_t count = 0
    cdef PyObject* message
    cdef Process outer = running_process()
    cdef bint is_timed = scheduler.strain or process.flags & HAS_WORKLOAD
    set_current_task(scheduler, process)
    set_running(process)
    process.waiting = 0
    process.stepping = 1
    try:
        if process.timed_out:
            on_server_timeout(process)
        while process.mailbox.used and count < scheduler.server_messages_max and process.phase == SERVING:
            if is_timed or may_have_expired(process.mailbox.slots[process.mailbox.head]):
                is_timed = True
                if shed_first(process):
                    count += 1
                    continue
            if process.flags:
                message = take_allowed(process)
                if message == NULL:
                    break
            else:
                message = ring_pop(&process.mailbox)
            taken = steal(message)
            count += 1
            process.bits.hibernated = 0
            if scheduler.has_sentry:
                handle_in_own_scope(process, taken)
            else:
                handle(process, taken)
            if is_timed:
                end_timing(process)
                if scheduler.turn_over:
                    break
            if process.exiting or process.exited or process.pause_count:
                break
            if not process.mailbox.used:
                break
            if (count & (count - 1) == 0 or process.bits.never_paused) and is_turn_over(scheduler):
                break                               # the clock is read after 1, 2, 4 ... messages
    except Exception as error:
        scheduler.report_error(f"{process!r} lost a message", error)
    finally:
        process.stepping = 0
        set_running(outer)
    if process.mailbox.used and (process.phase != SERVING or scheduler.strain == STRAINED):
        notice_queue(process)
    wait_or_requeue(process)
    return count + 1


cdef inline int wait_or_requeue(Process process) except -1:
    """After a message: run again in a later turn, or wait for the mailbox."""
    if process.exited:
        return 0
    if process.exiting or (process.phase == SERVING and has_message(process)):
        enqueue(process)
    elif process.phase == SERVING and not (process.flags and is_draining(process) and end_if_drained(process)):
        process.waiting = 1
    return 0


cdef inline int handle(Process process, object message) except -1:
    """Call the handler for ``message``, and handle its result."""
    cdef PyObject* result
    cdef Behaviour behaviour = process.behaviour    # held: the handler may become another, or end its node
    if type(message) is Call and lacks_room_for_reply(<Call>message) and may_refuse_as_busy(process, <Call>message):
        (<Call>message).refuse_as_busy()
        return 0
    if behaviour.is_durable:
        message = take_durable(process, message)
        if message is NOTHING:                      # it was refused
            return 0
    if process.flags & OBSERVED:
        message = as_taken(message)
        call_observer(process, "in", message, None)
    if behaviour.is_durable and not is_parent_exit(process, message):
        message = as_taken(message)
        result = invoke_as_worker(behaviour, process, enter_worker_context(process.scheduler), message)
    elif type(message) is Cast:
        result = invoke_cast(behaviour, <PyObject*>process.server, <Cast>message)
    elif type(message) is Call:
        result = invoke_call(behaviour, process, <Call>message)
    elif is_parent_exit(process, message):
        if process.flags & OWES_TERMINATE:
            return begin_exit(process, (<Exit>message).reason)
        return run_slow_path(process, behaviour.on_parent_exit(process.server, (<Exit>message).reason), message)
    else:
        message = as_taken(message)
        result = invoke(<PyObject*>behaviour.handle_info, <PyObject*>process.server, <PyObject*>message, NULL)
    if result == NULL:
        return handle_no_result(process, message)
    value = steal(result)
    if process.scheduler.is_inherited:
        process.scheduler.call_hook("on_child_back", (None, False))
    if must_isolate_context(<PyObject*>process.scheduler):
        renew_handler_context(process.scheduler)
    if value is None and type(message) is not Call and not (
            process.exiting or process.flags or process.behaviour.is_durable):
        return 0                                    # nobody asks for this result
    return handle_result(process, message, value)


cdef bint may_refuse_as_busy(Process process, Call call) except -1:
    """The package's own calls always run. So do casts with a receipt, whose sender would not repeat them."""
    return (call.callee is None and not is_system_call(call) and not is_receipted(call)
            and getattr(type(process.server), "_sheds_load", False))


cdef PyObject* invoke_as_worker(Behaviour behaviour, Process process, WorkerContext entered, object message) noexcept:
    cdef PyObject* result
    if type(message) is Cast:
        result = invoke_cast(behaviour, <PyObject*>process.server, <Cast>message)
    elif type(message) is Call:
        result = invoke_call(behaviour, process, <Call>message)
    else:
        result = invoke(<PyObject*>behaviour.handle_info, <PyObject*>process.server, <PyObject*>message, NULL)
    exit_worker_context(process.scheduler, entered)
    return result


cdef int handle_no_result(Process process, object message) except -1:
    """Handle the exception that the handler has raised, and that is set. If none is, the method does not exist."""
    if PyErr_Occurred() == NULL:
        return refuse_method(process, message)
    try:
        raise_current_error()
    except BaseException as error:
        if process.scheduler.is_inherited:
            process.scheduler.call_hook("on_child_back", (error, False))
        if must_isolate_context(<PyObject*>process.scheduler):
            renew_handler_context(process.scheduler)
        if process.flags & TRACED:
            leave_trace(process, error)
        if type(error) is TypeError and error.__traceback__.tb_next is None:
            return refuse_arguments(process, message, error)
        return handle_exception(process, message, error)


cdef inline bint must_isolate_context(PyObject* scheduler) noexcept:
    """Whether a plain handler has set context variables, which no other handler may see."""
    return ((<Scheduler>scheduler).handler_context is not None and not zc_are_contexts_equal(
        <PyObject*>(<Scheduler>scheduler).handler_context, <PyObject*>(<Scheduler>scheduler).context))


# --- calling handlers
#
# These functions return NULL, and leave the exception set, when the handler raised: this takes less time than ``try``.

cdef inline PyObject* invoke_cast(Behaviour behaviour, PyObject* server, Cast cast) noexcept:
    if cast.method is None:
        return invoke(<PyObject*>behaviour.handle_cast, server, <PyObject*>cast.request, NULL)
    return invoke_method(<PyObject*>behaviour.casts, <PyObject*>cast.method, server, <PyObject*>cast.request,
                         <PyObject*>cast.keywords)


cdef inline PyObject* invoke_call(Behaviour behaviour, Process process, Call call) noexcept:
    global current_call, current_server
    cdef PyObject* result
    cdef PyObject* outer_call = current_call
    cdef PyObject* outer_server = current_server
    current_call, current_server = <PyObject*>call, <PyObject*>process
    call.replier_id = process.sender_id
    if call.method is None:
        result = invoke(<PyObject*>behaviour.handle_call, <PyObject*>process.server, <PyObject*>call.request,
                        <PyObject*>call)
    else:
        result = invoke_method(<PyObject*>behaviour.calls, <PyObject*>call.method, <PyObject*>process.server,
                               <PyObject*>call.request, <PyObject*>call.keywords)
    current_call, current_server = outer_call, outer_server
    return result


cdef inline PyObject* invoke(PyObject* function, PyObject* server, PyObject* first, PyObject* second) noexcept:
    """Call function(server, first), or function(server, first, second) unless ``second`` is NULL."""
    cdef PyObject* arguments[3]
    arguments[0] = server
    arguments[1] = first
    arguments[2] = second
    return zc_vectorcall(function, arguments, 2 if second == NULL else 3)


cdef PyObject* invoke_method(PyObject* methods, PyObject* name, PyObject* server, PyObject* positional,
                             PyObject* keywords) noexcept:
    """Call a typed method: function(server, *positional, **keywords). NULL without an exception if none exists."""
    cdef PyObject* arguments[7]
    cdef Py_ssize_t count = PyTuple_GET_SIZE(<object>positional)
    cdef Py_ssize_t position
    cdef PyObject* function = PyDict_GetItemWithError(methods, name)
    if function == NULL:
        return NULL
    if keywords != Py_None or count >= 7:
        full = (<object>server, *<tuple>positional)
        return PyObject_Call(function, <PyObject*>full, NULL if keywords == Py_None else keywords)
    arguments[0] = server
    for position in range(count):
        arguments[position + 1] = PyTuple_GET_ITEM(<object>positional, position)
    return zc_vectorcall(function, arguments, count + 1)


# --- errors of the caller: no handler ran, and the server keeps running

cdef int refuse_method(Process process, object message) except -1:
    """Handle a Call or Cast whose method does not exist."""
    if process.flags & TRACED:
        leave_trace(process, None)
    if type(message) is Call:
        return (<Call>message).fail_with(NoSuchMethod(process.behaviour.name, "call", (<Call>message).method))
    return refuse_cast(process, message, "it has no such method")


cdef int refuse_arguments(Process process, object message, object error) except -1:
    """Handle arguments that do not fit the method. For handle_call and the like this is an error of the server."""
    if type(message) is Call and (<Call>message).method is not None:
        return (<Call>message).fail_with(error.with_traceback(None))
    if type(message) is Cast and (<Cast>message).method is not None:
        return refuse_cast(process, message, error)
    return handle_exception(process, message, error)


cdef int refuse_cast(Process process, Cast cast, object problem) except -1:
    process.scheduler.call_hook("on_refused_cast", (process.behaviour.name, cast.method, problem))
    if process.behaviour.is_durable and state_of(process.server).receipt is not None:
        send_receipt(state_of(process.server))
    return 0


# --- after the handler

cdef int handle_result(Process process, object message, object value) except -1:
    """Handle what the handler of ``message`` returned: send the reply, or run the ServerAction."""
    if process.exiting:                             # it sent itself an exit signal, and may have caught ProcessExit
        process.current_message = message
        if process.flags & TRACED:
            leave_trace(process, None)
        if PyCoro_CheckExact(value):
            value.close()
        return 0
    if PyCoro_CheckExact(value):
        return await_handler(process, value, message)
    if process.flags & (OBSERVED | TRACED):
        after_handler(process, message, value)
    if process.behaviour.is_durable:
        if type(message) is Call:
            value = reply_of_now(value)
        if settle_result(process, message, value):
            return 0
    if value is not None and (isinstance(value, ServerAction) or is_action_class(value)):
        if type(value) is not NoReply or (<NoReply>value).timeout_s is not None:
            return run_slow_path(process, process.behaviour.on_action(process.server, message, value), message)
        if type(message) is Call:
            add_open_call(process, <Call>message)
    elif type(message) is Call:
        if (<Call>message).state == REPLIED and value is not None:
            return handle_exception(process, message, AlreadyReplied(repr(message)))
        (<Call>message).reply_with(value)
    return 0


cdef int after_handler(Process process, object message, object value) except -1:
    """Notify the observer and the tracer of this server that its handler has returned ``value``."""
    if process.flags & TRACED:
        leave_trace(process, None)
    if process.flags & OBSERVED:
        call_observer(process, "out", message, value)
    return 0


cdef int await_handler(Process process, object coroutine, object message) except -1:
    """Step an async handler. Until it has ended no other message is handled."""
    process.current_message = message
    process.coroutine = coroutine
    if process.flags & TRACED:
        continue_trace(process)
    process.phase = HANDLING
    if process.ensure_extras().server_context is None:
        process.extras.server_context = process.scheduler.context if process.context is None else process.context
        if is_durable(process):
            process.extras.server_context = context_for_worker(process.extras.server_context)
    process.context = PyContext_Copy(process.extras.server_context)     # hides what one caller sets from the next
    continue_scope(process)
    step(process)
    return 0


cdef int run_slow_path(Process process, object coroutine, object message) except -1:
    """Step ``coroutine`` as the server, before any other message is handled."""
    process.current_message = message
    process.coroutine = coroutine
    process.phase = SLOW_PATH
    continue_scope(process)
    step(process)
    return 0


cdef int handler_returned(Process process, object value) except -1:
    """An async handler or a slow path returned."""
    cdef bint was_handling = process.phase == HANDLING
    message = process.current_message
    process.current_message = None
    take_coroutine(process)
    process.phase = SERVING
    if was_handling:
        handle_result(process, message, value)
    elif process.behaviour.is_durable:
        settle_result(process, None, None)
    if not was_handling and type(message) is Call:
        add_open_call(process, <Call>message)
    if process.flags & HAS_WORKLOAD:
        end_service(process)
    if not process.stepping:
        wait_or_requeue(process)
    return 0


cdef int handler_raised(Process process, object error) except -1:
    """An async handler or a slow path raised ``error``."""
    message = process.current_message
    take_coroutine(process)
    if process.phase == HANDLING:
        process.phase = SERVING
        process.current_message = None
    handle_exception(process, message, error)
    if process.flags & HAS_WORKLOAD:
        end_service(process)
    if not process.stepping:
        wait_or_requeue(process)
    return 0


cdef int handle_exception(Process process, object message, object error) except -1:
    """Handle what a handler or the slow path raised."""
    if process.phase == SLOW_PATH:                  # ends the server; no further callback runs
        reason = error.reason if type(error) is ProcessExit else process.scheduler.crash_reason(process, error)
        return begin_exit(process, reason)
    if process.exiting:                             # the exit signal decides whether terminate runs
        process.current_message = message
        return 0
    if type(error) is Refusal and type(message) is Call:
        if process.behaviour.is_durable and settle_result(process, message, error):
            return 0
        return (<Call>message).refuse_with(error)
    if isinstance(error, (KeyboardInterrupt, SystemExit)):
        process.current_message = message
        begin_exit(process, Shutdown(type(error).__name__))
        process.scheduler.call_hook("on_interrupt", (error,))
        return 0
    return run_slow_path(process, process.behaviour.on_exception(process.server, message, error), message)


# --- open calls: taken and not replied to; the calls themselves are the nodes of a linked list

cdef int add_open_call(Process process, Call call) except -1:
    """Add a call, so that it fails when the process ends."""
    if call.state != OPEN or call.callee is not None:
        return 0
    call.callee = process
    call.replier_id = process.sender_id
    process.scheduler.open_calls_count += 1
    call.next_open = process.open_calls
    if process.open_calls is not None:
        process.open_calls.previous_open = call
    process.open_calls = call
    return 0


cdef int remove_open_call(Process process, Call call) except -1:
    process.scheduler.open_calls_count -= 1
    if call.previous_open is not None:
        call.previous_open.next_open = call.next_open
    else:
        process.open_calls = call.next_open
    if call.next_open is not None:
        call.next_open.previous_open = call.previous_open
    call.next_open = None
    call.previous_open = None
    call.callee = None
    return wake_draining(process) if process.flags & HAS_STOPPER else 0
