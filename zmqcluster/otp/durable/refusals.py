"""A call that changes the state and then refuses. The change is saved, unless the class has ``roll_back_refusals``.

The rollback is that of a refused letter: nothing more is settled, and the server restarts from its last settled state.
That also undoes what the handler has done to alarms, jobs and attributes that are not saved.
"""

from __future__ import annotations

import traceback
from typing import Any

from zmqcluster.core import Call
from zmqcluster.errors import Refusal
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.current_test import current_test

__all__ = ["Rollback", "on_refusal"]

SAVED = (
    "{0} has changed its state and then refused a call with {1}, so the change is saved. Check before you change, or "
    "set `roll_back_refusals = True` in the class; False keeps the change without this warning"
)


class Rollback(Exception):
    """Ends the server in place of settling its handler. ``call`` is None if it needs no answer."""

    def __init__(self, call: Call | None, refusal: Refusal) -> None:
        super().__init__("it restarts to roll back the change of a refused call")
        self._call, self._refusal = call, refusal

    def answer(self, state: SavedState) -> TimerFailed:
        """Refuse the call once the changes before it are committed. Return a reason that no supervisor counts."""
        state.has_crashed = True
        state.is_in_once = True  # replies that may show the handler's change fail
        if self._call is not None:
            self._call.reply(self._refusal)
        return TimerFailed("Refusal", str(self), "")


def on_refusal(state: SavedState, server: Any, call: Call | None, refusal: Refusal) -> None:
    """Called before the handler is settled. A refusal without a traceback is the ``fail`` of some waiting call."""
    if refusal.__traceback__ is None or state.has_crashed or not state.has_changed(server):
        return
    if server._durable.roll_back_refusals:
        raise Rollback(call, refusal)
    if (test := current_test()) is not None:
        trace = refusal.error.__traceback__ if refusal.is_declared else refusal.__traceback__
        for frame, line in traceback.walk_tb(trace):
            if not frame.f_globals.get("__name__", "").startswith("zmqcluster."):
                text = SAVED.format(type(server).__qualname__, type(refusal.error).__name__)
                test.warn(text, frame.f_code.co_filename, line)
                return
