"""Changes that other tasks make to a state while its handler awaits, so that a rollback can report them.

    handler ── runs ──┤ awaits ├── runs ──┤ awaits ├── refuses
                      ^        ^          ^        ^
                      the state is compared across each gap

The rollback cannot keep these changes. The task may be a part of the call, as with ``asyncio.gather``, and then its
change must go. A state does not show which task has changed it.
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any, cast

from zmqcluster.core import encode
from zmqcluster.durable.state.saved_state import SavedState

__all__ = ["note_task_changes"]

WRITES = "its rows or messages"  # stands among the names of attributes


async def note_task_changes(handler: Coroutine[Any, Any, Any], server: Any, changed: set[str]) -> Any:
    """Await ``handler``, and add to ``changed`` the names of the saved attributes that change while it is suspended."""
    return await WatchedHandler(handler, server, changed)


class WatchedHandler:
    """An iterator that passes each step on to the handler's coroutine."""

    def __init__(self, handler: Coroutine[Any, Any, Any], server: Any, changed: set[str]) -> None:
        self._handler = handler
        self._server = server
        self._changed = changed
        self._left: dict[str, object] | None = None  # the state at the handler's last await

    def __await__(self) -> Generator[Any, Any, Any]:
        return cast("Generator[Any, Any, Any]", self)

    def __getattr__(self, name: str) -> Any:
        """Pass on ``close``, and ``cr_frame`` and the like, with which reports show where a handler waits."""
        return getattr(self._handler, name)

    def __next__(self) -> Any:
        return self.send(None)

    def send(self, value: Any) -> Any:
        self._compare()
        awaited = self._handler.send(value)
        self._left = _snapshot(self._server)
        return awaited

    def throw(self, *error: Any) -> Any:
        self._compare()
        awaited = self._handler.throw(*error)
        self._left = _snapshot(self._server)
        return awaited

    def _compare(self) -> None:
        if self._left is not None:
            found = _snapshot(self._server)
            self._changed.update(name for name, value in self._left.items() if found.get(name) != value)


def _snapshot(server: Any) -> dict[str, object]:
    state: SavedState = server._saved
    attributes = vars(server)
    snapshot = {name: _encoded(attributes.get(name)) for name in state.fields.names}
    writes = None if state.rows is None else state.rows.unsettled
    snapshot[WRITES] = 0 if writes is None else writes.added_bytes
    return snapshot


def _encoded(value: object) -> object:
    try:
        return encode(value)
    except Exception:  # until it returns, a handler may keep any value in an attribute
        return id(value)
