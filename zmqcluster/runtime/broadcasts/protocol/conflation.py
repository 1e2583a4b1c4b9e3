"""Conflation at the sender, for a node that wants only the latest broadcast of some topics.

    offer ──> less than WINDOW_BYTES since the last mark? ──yes──> sent
                                                          └─no───> held, in place of an older one of its topic

When the window is full, the sender asks for a mark. Once the node has reached that, the held broadcasts follow, each
topic in turn. So little is ever on its way, and what arrives is fresh however slow the node is.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from zmqcluster.native.long_payload import Payload

__all__ = ["Conflation", "Held"]

WINDOW_BYTES = 64 * 1024
BATCH_BYTES = 256 * 1024  # of held ones after a mark. Their topics differ, so none makes another stale
HELD_BYTES_MAX = 64 * 1024 * 1024
ENTRY_BYTES = 300  # the memory of a held broadcast, without its payload


class Held(NamedTuple):
    scope: str
    topic: str
    payload: Payload
    sender: int

    @property
    def size_bytes(self) -> int:
        return ENTRY_BYTES + len(self.payload)


class Conflation:
    """The held broadcasts of one session. ``unmarked_bytes`` were sent since the node last reached a mark."""

    def __init__(self) -> None:
        self.unmarked_bytes = 0
        self._held: OrderedDict[tuple[str, str], Held] = OrderedDict()
        self._held_bytes = 0

    @property
    def is_window_full(self) -> bool:
        return self.unmarked_bytes >= WINDOW_BYTES

    def holds(self, scope: str, topic: str) -> bool:
        return (scope, topic) in self._held

    def hold(self, broadcast: Held) -> bool:
        """Hold a broadcast in place of an older one. Return False if there is no room; then neither is held."""
        key = (broadcast.scope, broadcast.topic)
        if key in self._held:
            self._held_bytes -= self._held[key].size_bytes
        if self._held_bytes > HELD_BYTES_MAX:
            self._held.pop(key, None)
            return False
        self._held[key] = broadcast
        self._held_bytes += broadcast.size_bytes
        return True

    def take_due(self) -> list[Held]:
        """Return the broadcasts that the window has room for."""
        if self.is_window_full:
            return []
        due = []
        while self._held and self.unmarked_bytes < BATCH_BYTES:
            _, broadcast = self._held.popitem(last=False)
            self._held_bytes -= broadcast.size_bytes
            self.unmarked_bytes += broadcast.size_bytes
            due.append(broadcast)
        return due

    def take_matching(self, is_taken: Callable[[str, str], bool]) -> list[Held]:
        """Return those of some scopes and topics, whatever the window."""
        taken = [self._held.pop(key) for key in list(self._held) if is_taken(*key)]
        self._held_bytes -= sum(each.size_bytes for each in taken)
        return taken

    def on_mark_reached(self) -> None:
        self.unmarked_bytes = 0
