"""Finds the state of the running durable server."""

from __future__ import annotations

from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["own_state"]


def own_state(function: str) -> SavedState:
    """Return the state of the running server. Raises UsageError, which names ``function``, if it is not durable."""
    server = current_scheduler().server_of(current_pid())
    if server is None or server._durable is None:
        raise UsageError(f"{function} is for the handlers of a durable server")
    state: SavedState = server._saved
    return state
