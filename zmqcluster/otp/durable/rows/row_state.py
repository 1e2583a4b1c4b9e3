"""Interface of ``SavedState`` for Logs and Tables, which it imports."""

from __future__ import annotations

from typing import Protocol

from zmqcluster.otp.durable.pending_rows import PendingRows
from zmqcluster.otp.durable.tracked_state import TrackedState

__all__ = ["RowState"]


class RowState(TrackedState, Protocol):
    """The members are described in saved_state.py and native/process/commit_tracker.pxi."""

    is_in_once: bool

    def pending_rows(self) -> PendingRows: ...

    def is_running_now(self) -> bool: ...
