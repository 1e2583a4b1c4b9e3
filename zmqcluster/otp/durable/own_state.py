"""Finds the state of the running durable server."""

from __future__ import annotations

from typing import Any

from zmqcluster.core import current_scheduler, dictionary
from zmqcluster.core import self as current_pid
from zmqcluster.errors import NotInProcess, UsageError
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["DRY_RUN", "is_dry_run", "own_server", "own_state"]

DRY_RUN = "zmqcluster.dry_run"  # in the dictionary of a process: the server of indexes/saved_attributes.py


def is_dry_run() -> bool:
    try:
        return DRY_RUN in dictionary()
    except NotInProcess:
        return False


def own_server() -> Any:
    """Return the running server, or None."""
    server = current_scheduler().server_of(current_pid())
    return dictionary().get(DRY_RUN) if server is None else server


def own_state(function: str) -> SavedState:
    """Return the state of the running server. Raises UsageError, which names ``function``, if it is not durable."""
    if (server := current_scheduler().server_of(current_pid())) is None:
        server = own_server()
    if server is None or server._durable is None:
        raise UsageError(f"{function} is for the handlers of a durable server")
    state: SavedState = server._saved
    return state
