# Distributed tracing: the context of a trace goes from the caller of a call or cast to the handler of the server.
#
#    caller ── call_to, cast_to ──┬─ same node:  the context itself ────────────────────┐
#                                 └─ other node: a span, and a carrier in the envelope ─┴──> handler, in that context
#
# ``tracer`` is None until the program switches tracing on; until then, this costs one comparison per call and cast. It
# is an object of the layer above: see tools/monitoring/opentelemetry.py. A carrier is a dict of short texts, for
# example ``traceparent``. It is not sent while the connection is pending.
#
# A server that was sent a context has the flag TRACED. Its messages take the same path as those of observed servers.
#
# A Bus makes its own spans, which have the name of a topic or a service. The package's internal calls have none.

cdef object tracer = None


def set_tracer(value):
    """Trace calls and casts with ``value``; None switches that off."""
    global tracer
    if FREE_THREADED:
        Py_INCREF(value)            # never freed: the loop may read the variable while another thread replaces it
    tracer = value


def current_tracer():
    return tracer


cdef inline int end_span(object span, object error) except -1:
    if span is not None:
        span.end(error)
    return 0


@cython.final
cdef class CallOrigin:
    """Where a call comes from. Most calls have none."""
    cdef tuple place                # in asyncio's debug mode: the file and line that made it
    cdef object context             # of its trace; from another node, or for one, it is a carrier


@cython.no_gc
cdef class TracedCast(Cast):
    """A cast in a mailbox, with the context of its trace. The handler gets a plain Cast."""
    cdef object context


# --- the caller

cdef int trace_call(Scheduler scheduler, object dest, Call call, uint32_t number) except -1:
    """Send ``call`` to a resolved destination, with the context of its trace."""
    cdef bint needs_context = not scheduler.is_calling_internally and context_of_call(call) is None
    if not is_remote(scheduler, dest):
        process = find_local(scheduler, dest)
        if needs_context:
            add_context(process, call, tracer.current())
        return call_local(process, call)
    if not needs_context:
        return call_remote(scheduler, dest, call)
    if is_receipted(call):
        span = tracer.start_cast(call.request[0], node_of(dest))
    else:
        name = shared_item(call_names, number) if number != OTHER_CALL else call.method
        span = tracer.start_call(name, call.request, node_of(dest))
    ensure_origin(call).context = span.carrier
    call.callbacks = [(span.end_call, None)]
    try:
        return call_remote(scheduler, dest, call)
    except BaseException as error:
        span.end(error)
        raise


cdef Call call_in_span(Scheduler scheduler, Pid server, object request, object timeout_s, object span):
    """``call_to`` for a caller that has a span already, and ends it."""
    cdef Call call = new_call(scheduler)
    ensure_origin(call).context = span.carrier
    span.set_server(server.node)
    return begin_call(scheduler, call, server, server, request, timeout_s, None, None, HANDLE_CALL)


cdef int trace_cast(Scheduler scheduler, object dest, object request, str method, dict keywords) except -1:
    """Send a cast to a resolved destination, with the context of its trace."""
    cdef Cast cast
    if not is_remote(scheduler, dest):
        cast = new_cast(request, method, keywords)
        process = find_local(scheduler, dest)
        context = tracer.current()
        if context is None or process is None or process.behaviour is None:
            return cast_local(scheduler, dest, cast)
        if scheduler.copy_messages:
            cast = copy_message(cast)
        elif process.mailbox_rules & TAKES_COPIES:
            cast = copy_for_durable(cast)
        check_room(process, cast)
        deliver_or_drop(process, cast_with(cast, context))
        return press_sender(process, cast) if is_sample_due(process) else 0
    span = tracer.start_cast(method, node_of(dest))
    try:
        cast_remote(scheduler, dest, request, method, keywords, span.carrier)
    except BaseException as error:
        span.end(error)
        raise
    span.end(None)
    return 0


cdef int add_context(Process process, Call call, object context) except -1:
    """Let the handler of ``call`` run in ``context``, if ``process`` is a server."""
    if context is not None and process is not None and process.behaviour is not None:
        ensure_origin(call).context = context
        mark_traced(process)
    return 0


cdef int mark_traced(Process process) except -1:
    """A message with a context comes. The process may be in a handler, which then ends as if it had been traced."""
    process.ensure_extras()
    process.flags |= TRACED
    return 0


cdef CallOrigin ensure_origin(Call call):
    if call.origin is None:
        call.origin = CallOrigin.__new__(CallOrigin)
    return call.origin


cdef inline object context_of_call(Call call):
    return None if call.origin is None else call.origin.context


cdef TracedCast cast_with(Cast cast, object context):
    cdef TracedCast traced = TracedCast.__new__(TracedCast)
    traced.request = cast.request
    traced.method = cast.method
    traced.keywords = cast.keywords
    traced.context = context
    return traced


cdef int deliver_or_drop(Process process, TracedCast cast) except -1:
    mark_traced(process)
    try:
        return deliver(process, cast)
    except MailboxFull:
        process.scheduler.dropped_messages += 1
    return 0


# --- the server

cdef object enter_trace(Process process, object message):
    """Enter the context of ``message``, whose handler is called next. Return what that gets as the message."""
    cdef object context = None
    if type(message) is TracedCast:
        context = (<TracedCast>message).context
        message = new_cast((<Cast>message).request, (<Cast>message).method, (<Cast>message).keywords)
    elif type(message) is Call:
        context = context_of_call(<Call>message)
    process.extras.span = None
    if context is not None and tracer is not None and not getattr(process.server, "_starts_spans", False):
        try:
            named = message
            if type(message) is Call and is_receipted(<Call>message):
                named = new_cast((), (<Call>message).request[0], None)
            span = tracer.start_handler(context, handler_name(process, named), type(named) is Call)
            span.enter()
            process.extras.span = span
        except Exception as error:
            process.scheduler.report_error("zmqcluster: a message could not be traced", error)
    return message


cdef object handler_name(Process process, object message):
    """The function that handles a Call or Cast, as ``module:Class.method``."""
    cdef bint is_call = type(message) is Call
    cdef str method = (<Call>message).method if is_call else (<Cast>message).method
    if method == "@once":
        method = (<Call>message).request[0]
    function = (process.behaviour.calls if is_call else process.behaviour.casts).get(method)
    if function is not None:
        return wire_name(function)
    return f"{wire_name(type(process.server))}.{method or ('handle_call' if is_call else 'handle_cast')}"


cdef int leave_trace(Process process, object error) except -1:
    """The plain handler has returned, or raised ``error``."""
    span, process.extras.span = process.extras.span, None
    return end_span(span, error)


cdef int continue_trace(Process process) except -1:
    """The handler is async: its coroutine continues in the context of its message."""
    span, process.extras.span = process.extras.span, None
    if span is not None:
        process.coroutine = span.run(process.coroutine)
    return 0


def trace_function(Call call not None, str name, coroutine):
    """Return a coroutine that runs ``coroutine`` in the context of ``call``, which asked this node for it."""
    if tracer is None or context_of_call(call) is None:
        return coroutine
    return tracer.start_handler(call.origin.context, name, True).run(coroutine)


# --- The scope of Sentry for each process, ``init`` and handler: see integrations/sentry.py.
#
# A copy of the context does not isolate Sentry's scopes, because they are mutable. Until the program has imported
# Sentry, this costs one comparison for each message, and one lookup for each start of a process.

cdef dict IMPORTED_MODULES = sys.modules


cdef inline int start_in_own_scope(Process process) except -1:
    """Give a new process a scope. Each start looks for Sentry, which may be imported after the node has started."""
    cdef Scheduler scheduler = process.scheduler
    if not scheduler.has_sentry:
        if "sentry_sdk" not in IMPORTED_MODULES or not hasattr(scheduler.hooks, "new_work_scope"):
            return 0
        scheduler.has_sentry = 1
    scope = scheduler.call_hook("new_work_scope", ())
    return 0 if scope is None else enter_scope(process, scope)


cdef int handle_in_own_scope(Process process, object message) except -1:
    """Handle ``message`` in a new scope, which the coroutine of the handler and the report of its crash take over."""
    scope = process.scheduler.call_hook("new_work_scope", ()) if process.scheduler.has_sentry else None
    if scope is not None:
        scope.enter()
        process.ensure_extras().work_scope = scope
    try:
        return handle(process, message)
    finally:
        if process.extras is not None:
            process.extras.work_scope = None


cdef inline int continue_scope(Process process) except -1:
    """A coroutine continues the message that is being handled, in another context."""
    if process.extras is not None and process.extras.work_scope is not None:
        enter_scope(process, process.extras.work_scope)
    return 0


cdef int enter_scope(Process process, object scope) except -1:
    process.context = PyContext_Copy(process.get_context())     # the original may be that of the node
    process.context.run(scope.enter)
    return 0
