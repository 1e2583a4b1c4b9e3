"""Sentry: a scope for each unit of work, and the report of one that has failed.

    the scope at the node's start ──┬─> each process, ``init`` and handler: see native/scheduler/tracing.pxi
                                    └─> each attempt of a job, which is a process ──> each try of a step, or a task

Sentry keeps the user, the tags and the breadcrumbs in two mutable objects, which copies of a context share. So each
arrow is a fork of both. A process does not inherit from its parent, which may just be serving another customer.

Rule: Sentry is never imported first, and nothing happens until the program has initialised it.
"""

import sys
from collections.abc import Callable, Iterator
from contextvars import Context, ContextVar, copy_context
from typing import Any

lazy from sentry_sdk import Scope

FAILED_STEPS_MAX = 64  # whose scopes a job keeps; it may catch the errors of many more

WORK_SCOPE: ContextVar[WorkScope | None] = ContextVar("zmqcluster.work_scope", default=None)


class WorkScope:
    """Sentry's isolation scope and current scope of one unit of work.

    Attributes:
        failed_steps: the scopes of the latest steps that have failed, by name. One of them may fail the job.
    """

    __slots__ = ("_current", "_isolation", "failed_steps")

    def __init__(self, isolation: Scope, current: Scope) -> None:
        self._isolation = isolation
        self._current = current
        self.failed_steps: dict[str, WorkScope] = {}

    @staticmethod
    def of_caller() -> WorkScope:
        """Return the scopes that the calling code uses."""
        scopes = sys.modules["sentry_sdk"].Scope
        return WorkScope(scopes.get_isolation_scope(), scopes.get_current_scope())

    def fork(self) -> WorkScope:
        """Return a copy, whose changes do not reach the original."""
        return WorkScope(self._isolation.fork(), self._current.fork())

    def begin_trace(self) -> None:
        """Take a new trace id. Sentry shows events with the same one as related."""
        self._isolation.set_new_propagation_context()

    def hide_own_variables(self) -> None:
        """Keep the variables of this package's frames out of its events, and those of its forks."""
        self._isolation.add_event_processor(_without_own_variables)

    def enter(self) -> None:
        """Make it the scope of a unit of work that begins or continues in the current context."""
        self.activate()
        WORK_SCOPE.set(self)

    def activate(self) -> None:
        """Make Sentry use it in the current context."""
        self._isolation.set_isolation_scope(self._isolation)
        self._current.set_current_scope(self._current)


class StepScope:
    """The scope of one try of a step: a fork of what its caller uses. It is active from its creation to ``leave``."""

    def __init__(self, job_scope: WorkScope) -> None:
        self._job_scope = job_scope
        self._outer = WorkScope.of_caller()
        self._own = self._outer.fork()
        self._own.activate()

    def keep_for_report(self, name: str) -> None:
        """Keep it with the job, because the step ``name`` has failed."""
        failed_steps = self._job_scope.failed_steps
        failed_steps[name] = self._own
        if len(failed_steps) > FAILED_STEPS_MAX:
            del failed_steps[next(iter(failed_steps))]

    def leave(self) -> None:
        """Give the caller its scope back."""
        self._outer.activate()


class NodeScope:
    """What the program has set when a node starts. All work of the node begins with a copy of it."""

    def __init__(self) -> None:
        self._start = copy_context().run(WorkScope.of_caller).fork() if _scope_class() else None

    def new_work_scope(self) -> WorkScope | None:
        """Return the scope for a unit of work; None unless Sentry is initialised."""
        if not _is_initialised():
            return None
        if self._start is None:  # Sentry was imported later, and the caller's scope may be that of a customer
            self._start = Context().run(WorkScope.of_caller)
        scope = self._start.fork()
        scope.begin_trace()
        scope.hide_own_variables()
        return scope


def scope_of_caller() -> WorkScope | None:
    """Return the scope that the calling code uses; None unless Sentry is initialised."""
    return WorkScope.of_caller() if _is_initialised() else None


def name_work(name: str) -> None:
    """Give the running step's errors this name, which Sentry calls their transaction."""
    if WORK_SCOPE.get() is not None:
        sys.modules["sentry_sdk"].Scope.get_current_scope().set_transaction_name(name, source="task")


def report_failure(error: BaseException) -> None:
    """Send ``error`` to Sentry, if the program uses it. Sentry drops the duplicate if it has just got it from a log."""
    if _is_initialised():
        sys.modules["sentry_sdk"].capture_exception(error)


def report_job_failure(error: BaseException, step_names: list[str], log: Callable[[], None]) -> None:
    """Call ``log`` and report ``error``, in the scope of the step that has caused it, or else in that of the job."""
    job_scope = WORK_SCOPE.get()
    step_scope = job_scope.failed_steps.get(step_names[0]) if job_scope and step_names else None

    def report() -> None:
        if step_scope is not None:
            step_scope.activate()
        _log_without_duplicate(log)
        report_failure(error)

    copy_context().run(report)


def report_server_crash(error: BaseException | None, summary: str, log: Callable[[], None]) -> None:
    """Call ``log``, but give Sentry only ``error``, or ``summary`` if there is none.

    The log has the server's state and last message as text, in which Sentry cannot find the secrets.
    """
    if not _is_initialised():
        log()
        return
    sdk = sys.modules["sentry_sdk"]
    with sdk.isolation_scope():  # the line may also become a breadcrumb, which ends with this scope
        sdk.Scope.get_current_scope().client = _discarding_client()
        log()
    with sdk.new_scope() as scope:
        scope.add_event_processor(_as_crash_event)
        if error is None:
            sdk.capture_message(summary, level="error")
        else:
            sdk.capture_exception(error)


def _discarding_client() -> Any:
    """Return a client that sends nothing. An event processor would not see what goes to Sentry's logs."""
    client = sys.modules["sentry_sdk.client"].NonRecordingClient()
    client.is_active = lambda: True  # else Sentry uses the client of an outer scope
    return client


def _as_crash_event(event: Any, _: object) -> Any:
    """Remove all variables, because they have the state and the message. Version 3 of the SDK scrubs none of them."""
    event["logger"] = "zmqcluster.gen_server"
    _omit_current_stack(event)
    for frame in _frames_of(event):
        frame.pop("vars", None)
    return event


def _without_own_variables(event: Any, _: object) -> Any:
    """Remove the variables of this package's frames. They have the program's arguments without their names."""
    if (event.get("logger") or "").startswith("zmqcluster."):
        _omit_current_stack(event)
    for frame in _frames_of(event):
        if (frame.get("module") or "").startswith("zmqcluster."):
            frame.pop("vars", None)
    return event


def _omit_current_stack(event: Any) -> None:
    """After its processors, Sentry adds the stack and its variables to an event without an exception or threads."""
    if "exception" not in event:
        event["threads"] = {"values": []}


def _frames_of(event: Any) -> Iterator[dict[str, Any]]:
    for section in ("exception", "threads"):
        for entry in event.get(section, {}).get("values", ()):
            yield from entry.get("stacktrace", {}).get("frames", ())


def _log_without_duplicate(log: Callable[[], None]) -> None:
    """Sentry would not recognise a line without the exception as the failure that is reported next."""
    if not _is_initialised():
        log()
        return
    with sys.modules["sentry_sdk"].new_scope() as scope:
        scope.add_event_processor(lambda event, _: event if "exception" in event else None)
        log()


def _scope_class() -> type[Scope] | None:
    """Return Sentry's ``Scope``; None if it is not imported yet, or is that of version 1, which has hubs instead."""
    found = getattr(sys.modules.get("sentry_sdk"), "Scope", None)
    return found if hasattr(found, "get_isolation_scope") else None


def _is_initialised() -> bool:
    """``sentry_sdk.is_initialized`` would build a client each time that it finds none."""
    scopes = _scope_class()
    return scopes is not None and scopes.get_global_scope().client.is_active()
