"""The running durable servers of one kind on a node: by key, and in the order of their last messages.

An idle server costs no processor time here, and the garbage collector sees none of these entries.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from zmqcluster.core import UseEntry, UseOrder, current_scheduler, hide_from_collector
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["AWAKE", "AwakeServers", "awake_servers"]

AWAKE: NodeKey[dict[str, AwakeServers]] = NodeKey("durable.awake")  # by kind
PARTS = 64  # of the table of keys: one dict with 250,000 holds the loop for 20 ms when it grows
CHECKED_ON_USE_S = 5.0  # the same bound of staleness as that of the periodic check
COMPARED_AFTER_S = tuple(2.0**power for power in range(3, 26))  # idle times, up to a year: see idle_round.py


def awake_servers(kind: str) -> AwakeServers:
    """Return the servers of ``kind`` on this node."""
    kinds = current_scheduler().node_local.setdefault(AWAKE, {})
    if kind not in kinds:
        kinds[kind] = AwakeServers()
    return kinds[kind]


class AwakeServers(UseOrder):
    """A server is here from the end of its ``init`` until it exits, or the store refuses it."""

    def __init__(self) -> None:
        self.check_after_s = math.inf  # see ``count_shards``
        self._shards_count = 0
        self.has_workers = False  # whether ``Workers`` of the kind run on this node, or ever did
        self.classes: dict[Any, None] = {}  # their DurableFields: several after ``sys.change_code``
        self.on_added: Callable[[], None] | None = None
        self.kept_awake: frozenset[str] = frozenset()  # the keys in ``start=`` of the ``Workers``
        self.falling_asleep: dict[Pid, None] = {}
        self.evicted_count = 0  # by ``max_awake``
        self.with_garbage: dict[SavedState, None] = {}
        self.warned: set[str] = set()  # the problems that were logged
        self.recent = self.new_cursor()  # those behind it have had a message since the last idle round
        self.idle = [(idle_s, self.new_cursor()) for idle_s in COMPARED_AFTER_S]
        # Cursors that outlast a turn are kept here: the collector of another thread must not take one out of the list.
        self.sleepy, self.over_limit = self.new_cursor(), self.new_cursor()
        self._scheduler = current_scheduler()
        self._pids: list[dict[str, Pid]] = [{} for _ in range(PARTS)]  # of the latest instance of each key, by its hash
        for part in self._pids:
            hide_from_collector(part)

    @property
    def is_checked_periodically(self) -> bool:
        return not self._shards_count

    def count_shards(self, change: int) -> None:
        """While this node has a shard of the kind, its servers are checked on use instead of periodically."""
        self._shards_count += change
        self.check_after_s = CHECKED_ON_USE_S if self._shards_count else math.inf

    @property
    def sleep_after_s(self) -> float:
        """The shortest idle time after which one of them sleeps."""
        return min((each.sleep_after_s for each in self.classes if each.sleep_after_s is not None), default=math.inf)

    def add(self, state: SavedState) -> None:
        self.append(state)
        name = state.store_key.name
        self._pids[hash(name) % PARTS][name] = state.pid
        self.classes[state.fields] = None
        if self.on_added is not None:
            self.on_added()

    def remove(self, state: SavedState) -> None:
        self.unlink(state)
        if self.falling_asleep or self.with_garbage:
            self.falling_asleep.pop(state.pid, None)
            self.with_garbage.pop(state, None)
        name = state.store_key.name
        part = self._pids[hash(name) % PARTS]
        if part.get(name) is state.pid:  # rarely two instances have one key
            del part[name]

    def find(self, name: str) -> SavedState | None:
        """Return the latest instance with this key."""
        pid = self._pids[hash(name) % PARTS].get(name)
        server = None if pid is None else self._scheduler.server_of(pid)
        return None if server is None else server._saved

    def new_cursor(self) -> UseEntry:
        """Return a cursor before the server that has been idle longest."""
        cursor = UseEntry()
        self.rewind(cursor)
        return cursor

    def states(self) -> list[SavedState]:
        """Return them all, the longest idle first."""
        return self.advance(self.new_cursor(), math.inf, self.count)
