"""Real sockets on a virtual loop, for the routes that use a database or another service."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.support.private_names import PYTHON, private_attribute
from zmqcluster.testing.virtual_loop import REAL_IO, VirtualLoop

__all__ = ["RealSockets"]

SCHEDULING = ("time", "call_soon", "call_later", "call_at", "create_future", "create_task", "run_in_executor")


class RealSockets(asyncio.SelectorEventLoop):
    """A loop that never runs: it does the I/O of ``loop``, which runs its callbacks.

    Sockets are polled only while ``is_polled()``. At other times new I/O is refused as before, because it
    would time out in virtual time.
    """

    def __init__(self, loop: VirtualLoop, is_polled: Callable[[], bool]) -> None:
        self._watched = selectors.DefaultSelector()
        super().__init__(self._watched)
        self._is_polled = is_polled
        self._own_count = len(self._watched.get_map())
        for name in SCHEDULING:
            setattr(self, name, getattr(loop, name))
        for name in REAL_IO.split():
            if not name.startswith(("subprocess", "add_signal")):
                setattr(loop, name, partial(self._call, name, getattr(loop, name)))

    def poll(self) -> bool:
        """Schedule the callbacks of the sockets that are ready. Return whether any socket is watched."""
        for key, events in self._watched.select(0):
            for event, handle in zip((selectors.EVENT_READ, selectors.EVENT_WRITE), key.data, strict=True):
                if events & event:
                    self.call_soon(_run, handle)
        return len(self._watched.get_map()) > self._own_count

    def _call(self, name: str, refused: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        method = getattr(self, name) if self._is_polled() or name.startswith("remove_") else refused
        return method(*arguments, **options)


def _run(handle: asyncio.Handle) -> None:
    if not handle.cancelled():
        private_attribute(PYTHON, handle, "_run")()
