"""A call that changes the state and then refuses. The change is saved, unless the class has ``roll_back_refusals``.

The rollback is made in place, because a restart would reorder the waiting calls, and end streams and deferred replies.
Attributes and ``zc.*`` entries return to the last settled state, and the write set is dropped. What a feature has
changed only in memory, it adds to the ``undo_log``.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from functools import wraps
from types import SimpleNamespace
from typing import Any

from zmqcluster.core import encode
from zmqcluster.errors import Refusal, UsageError
from zmqcluster.otp.durable.jobs.host import ServerJobs
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.current_test import current_test

__all__ = ["on_refusal", "with_savepoint"]

SAVED = (
    "{0} has changed its state and then refused a call with {1}, so the change is saved. Check before you change, or "
    "set `roll_back_refusals = True` in the class; False keeps the change without this warning"
)
WITHDRAWN = "this call has run, but its reply was given by another call, which was then refused and rolled back"


def with_savepoint(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a handler that first settles what a task has changed, which its refusal must not undo."""

    @wraps(function)
    def handler(server: Any, /, *arguments: Any, **keywords: Any) -> Any:
        server._saved.settle(server, None, None)
        try:
            return function(server, *arguments, **keywords)
        except TypeError as error:
            if error.__traceback__ is not None and error.__traceback__.tb_next is None:  # the arguments do not fit
                raise Refusal(error.with_traceback(None)) from None
            raise

    return handler


def on_refusal(state: SavedState, server: Any, refusal: Refusal) -> None:
    """Called before the handler is settled. A refusal without a traceback is the ``fail`` of some waiting call."""
    if refusal.__traceback__ is None or state.has_crashed or not state.has_changed(server):
        return
    if server._durable.roll_back_refusals:
        _roll_back(state, server)
    elif (test := current_test()) is not None:
        trace = refusal.error.__traceback__ if refusal.is_declared else refusal.__traceback__
        for frame, line in traceback.walk_tb(trace):
            if not frame.f_globals.get("__name__", "").startswith("zmqcluster."):
                text = SAVED.format(type(server).__qualname__, type(refusal.error).__name__)
                test.warn(text, frame.f_code.co_filename, line)
                return


def _roll_back(state: SavedState, server: Any) -> None:
    settled, attributes = SimpleNamespace(), vars(server)
    state.extra_fields = server._durable.load(settled, state.encoded)  # a new dict voids what expiry has planned
    for name, value in vars(settled).items():
        if encode(value) != encode(attributes[name]):  # the others keep their identity
            attributes[name] = value
    if state.rows is not None:
        state.rows.discard()
    while state.undo_log:
        state.undo_log.pop()()
    if (jobs := state.find(ServerJobs)) is not None:
        _drop_new_attempts(jobs)
    state.agenda.plan()
    state.fail_withheld(UsageError(WITHDRAWN))


def _drop_new_attempts(jobs: ServerJobs) -> None:
    for job_id, attempt in list(jobs.attempts.items()):
        if not attempt.is_launched and not jobs.is_current(job_id, attempt.number):
            jobs.attempts.pop(job_id).stop()
