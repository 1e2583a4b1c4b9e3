"""Interface of ``SavedState`` for the modules that it imports: the state writer and the alarms."""

from __future__ import annotations

from typing import Any, Protocol

from zmqcluster.ids import Pid
from zmqcluster.stores.store import Change

__all__ = ["TrackedState"]


class TrackedState(Protocol):
    """The members are described in saved_state.py and native/process/commit_tracker.pxi."""

    fields: Any
    store_key: Any
    pid: Pid
    writer: Any
    extra_fields: dict[str, Any]
    rows: Any
    encoded: bytes
    used_s: float
    alarms: Any
    is_awake: bool
    has_served: bool
    has_begun: bool
    has_crashed: bool
    only_checks: bool

    @property
    def loaded_revision(self) -> int: ...

    @property
    def has_forgotten_itself(self) -> bool: ...

    def last_change(self, change_type: type[Change]) -> Change: ...

    def take_state(self, server: Any) -> None: ...

    def has_unsaved(self) -> bool: ...

    def confirm(self, promise: Any) -> None: ...

    async def is_current(self) -> bool: ...

    def on_deleting(self) -> None: ...

    def restart_timers(self) -> None: ...

    def put(self, table: str, name: str, value: Any) -> None: ...

    def on_answer(self, answer: bool | Exception | None, *, is_unsure: bool = False) -> None: ...
