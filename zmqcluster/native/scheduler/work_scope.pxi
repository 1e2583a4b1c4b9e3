# The scope of Sentry for each process, ``init`` and handler: see integrations/sentry.py.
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
