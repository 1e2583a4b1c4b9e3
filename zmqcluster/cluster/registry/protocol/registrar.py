# cython: language_level=3, annotation_typing=False
"""Fast path for a process that registers many names: it sends no message and reads no clock.

Compiled, with change_stream.py: as plain Python, ``names.register`` loses 30 %.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.change_stream import ChangeStream
from zmqcluster.network.protocol.replication.entries import Entry
from zmqcluster.network.protocol.replication.hybrid_clock import HybridClock
from zmqcluster.network.protocol.replication.keys import Key

__all__ = ["Registrar"]

DIRECT_MAX = 128  # consecutive registrations before other processes run; they take a quarter of a millisecond


class Registrar:
    """Registers processes of this node. It handles the usual case itself: a free name for a process that has one.

    All other cases go to ``register_now``. So does the first registration after a flush, which reads the clock.

    Args:
        own, view, hidden, awaited, clock, has_listeners: the attributes of the registry's ``UniqueNames``.
        is_alive: whether a process of this node is alive.
        register_now: called with the key, the rank, the process and the value.
    """

    def __init__(
        self,
        own: ChangeStream,
        view: dict[Key, Entry],
        hidden: dict[Key, Entry],
        awaited: dict[Key, list[Any]],
        clock: HybridClock,
        has_listeners: bool,
        is_alive: Callable[[Pid], bool],
        register_now: Callable[[Any, int, Pid, Any], None],
    ) -> None:
        self._own, self._view, self._awaited, self._clock = own, view, awaited, clock
        self._has_listeners, self._is_alive, self._register_now = has_listeners, is_alive, register_now
        self._hidden = hidden
        self._count = 0

    def register(self, key: Any, pid: Pid, value: Any, rank: int) -> bool:
        """Register ``pid``, or return False if other processes must run first. Raises what ``register_now`` raises."""
        self._count += 1
        if self._count == DIRECT_MAX:
            self._count = 0
            return False
        if value is not None or rank or not self._register_next(key, pid):
            self._register_now(key, rank, pid, value)
        return True

    def _register_next(self, key: Any, pid: Pid) -> bool:
        """Add the registration to the changes that wait for a flush; return whether that was possible."""
        if not self._own.unsent_count or self._hidden or self._awaited or self._has_listeners:
            return False
        if type(key) is not str or not key.isascii():
            return False
        keys = self._own.held.get(pid)
        if keys is None or key in self._view or not self._is_alive(pid):
            return False
        self._clock.skip(1)
        entry = self._view[key] = (key, pid, None, self._clock.last, 0)
        self._own.append(entry)
        keys[key] = None
        return True
