"""Presences: a replicated map of (topic, key, process) to the metadata of the process.

    node a   stream a  {("room", "ada", P1): {"device": "phone"}}
    node b   stream b  {("room", "ada", P2): {"device": "desk"}}
    view     "room": {"ada": {P1: Tracked(P1, {"device": "phone"}, 1), P2: Tracked(P2, {"device": "desk"}, 4)}}

A key stands for a person or a thing. It has an entry for each process that is tracked under it: two devices of one user
are one key.

Invariant: the view is the sum of the streams known here. The diffs of a topic, applied in order, give the view. An
update is a leave and a join of one process in one diff, with another ref.
Source: Phoenix.Tracker, where all replicas write one map, and remove the entries of nodes that are down for long. Here
the presences of a lost node leave with it and come back with it; those of an earlier incarnation never come back.
"""

from collections.abc import Callable
from dataclasses import field
from typing import Any, cast

from zmqcluster.core import decode, encode, message
from zmqcluster.errors import AlreadyTracked, DecodeError, NotTracked
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.replication.checksummed_entries import gc_untrack
from zmqcluster.network.protocol.replication.entries import KEY, PID, TIME, VALUE, Change
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS, ReplicatedMap
from zmqcluster.network.protocol.replication.stream_copy import StreamCopy
from zmqcluster.network.protocol.replication.undecoded_entries import is_visible
from zmqcluster.support.frozen import frozen


@message(tag="presence.tracked")
@frozen
class Tracked:
    """One process that a ``Presence`` tracks.

    Attributes:
        pid: The process.
        meta: The metadata that was passed to ``track`` or ``update``.
        ref: Identifies this version of the presence. It changes with each update.
    """

    pid: Pid
    meta: Any
    ref: int


@message(tag="presence.diff")
@frozen
class PresenceDiff:
    """The message that subscribers receive when the presences of a topic have changed. An update appears as both a
    leave and a join, so apply the leaves first.

    Attributes:
        topic: The topic.
        joins: The presences that were added, by key.
        leaves: The presences that were removed, by key.
    """

    topic: str
    joins: dict[str, list[Tracked]] = field(default_factory=dict)
    leaves: dict[str, list[Tracked]] = field(default_factory=dict)


Topic = dict[str, dict[Pid, Tracked]]  # by key


class DiffBuilder:
    """Collects changes into one diff for each topic."""

    def __init__(self) -> None:
        self._by_topic: dict[str, PresenceDiff] = {}

    def add(self, topic: str, key: str, before: Tracked | None, after: Tracked | None) -> None:
        if (before and before.ref) == (after and after.ref):  # not the metas: == of two arrays is no bool
            return
        diff = self._by_topic.setdefault(topic, PresenceDiff(topic))
        if before is not None:
            diff.leaves.setdefault(key, []).append(before)
        if after is not None:
            diff.joins.setdefault(key, []).append(after)

    def effects(self) -> list[Effect]:
        """Return the diffs, without presences that both joined and left: remote changes arrive in batches."""
        for diff in self._by_topic.values():
            for key in [key for key in diff.joins if key in diff.leaves]:
                _cancel_out(diff, key)
        return [Emit(diff) for diff in self._by_topic.values() if diff.joins or diff.leaves]


def _cancel_out(diff: PresenceDiff, key: str) -> None:
    """Remove the entries under ``key`` that are in both parts of ``diff``."""
    joins, leaves = ({(each.pid, each.ref) for each in part[key]} for part in (diff.joins, diff.leaves))
    for part in (diff.joins, diff.leaves) if joins & leaves else ():
        part[key] = [each for each in part[key] if (each.pid, each.ref) not in joins & leaves]
        if not part[key]:
            del part[key]


class Presences(ReplicatedMap):
    """One replica of a scope of presences."""

    def __init__(self, me: Pid, *, digest_ms: int = DIGEST_MS) -> None:
        super().__init__(me, digest_ms=digest_ms)
        self.view: dict[str, Topic] = {}
        self._time = 0  # of the last write

    def parse(self, key: Key) -> tuple[str, str, int]:
        return _decoded_name(key)

    # --- requests of processes

    def track(self, topic: str, key: str, pid: Pid, meta: Any) -> tuple[int, list[Effect]]:
        """Track ``pid``, a process of this node; return its ref. ``flush`` publishes it.

        Raises:
            AlreadyTracked: it is tracked at this topic under this key.
        """
        if self._find(topic, key, pid) is not None:
            raise AlreadyTracked(topic, key, pid)
        return self._write(topic, key, pid, meta)

    def update(self, topic: str, key: str, pid: Pid, change: Callable[[Any], Any]) -> tuple[int, list[Effect]]:
        """Replace the meta of ``pid`` by ``change(meta)``; return the new ref.

        Raises:
            NotTracked: it is not tracked at this topic under this key.
        """
        tracked = self._find(topic, key, pid)
        if tracked is None:
            raise NotTracked(topic, key, pid)
        return self._write(topic, key, pid, change(tracked.meta))

    def untrack(self, topic: str, key: str, pid: Pid) -> tuple[bool, list[Effect]]:
        """Stop tracking ``pid``; return whether it was tracked."""
        diffs, was_tracked = DiffBuilder(), self._find(topic, key, pid) is not None
        if was_tracked:
            self._remove(topic, key, pid, diffs)
        return was_tracked, diffs.effects()

    def remove_keys(self, pid: Pid, keys: list[Key]) -> list[Effect]:
        diffs = DiffBuilder()
        for name in keys:
            if name in self._held.get(pid, ()):
                topic, key, _ = _decoded_name(name)
                self._drop(name)
                self._update_view(topic, key, pid, None, diffs)
        return diffs.effects()

    def untrack_all(self, pid: Pid) -> list[Effect]:
        """Stop tracking ``pid``, a process that is still alive."""
        return self.remove_keys(pid, [*self._held.get(pid, ())])

    def present(self, topic: str) -> dict[str, list[Tracked]]:
        """Return the presences at ``topic``, by key."""
        return {key: [*tracked.values()] for key, tracked in self.view.get(topic, {}).items()}

    def get_by_key(self, topic: str, key: str) -> list[Tracked]:
        """Return the presences at ``topic`` under ``key``."""
        return [*self.view.get(topic, {}).get(key, {}).values()]

    # --- replication

    def merge(self, copy: StreamCopy, changes: list[Change], *, of_node: bool = False) -> list[Effect]:
        node, incarnation, diffs = copy.pid.node, copy.pid.incarnation, DiffBuilder()
        for change in changes:
            try:
                topic, key, pid_id = _decoded_name(change[KEY])
            except DecodeError:  # such as a member of a StrEnum: it was reported, and has never entered the view
                continue
            if not is_visible(change):
                self._update_view(topic, key, Pid(node, incarnation, pid_id), None, diffs)
            else:
                tracked = Tracked(change[PID], change[VALUE], change[TIME])
                self._update_view(topic, key, tracked.pid, tracked, diffs)
        return diffs.effects()

    def _find(self, topic: str, key: str, pid: Pid) -> Tracked | None:
        return self.view.get(topic, {}).get(key, {}).get(pid)

    def _write(self, topic: str, key: str, pid: Pid, meta: Any) -> tuple[int, list[Effect]]:
        encode(meta)  # raise in the process that called, not in the replica
        self._time += 1
        self._put((_encoded_name(topic, key, pid), pid, meta, self._time, 0))
        diffs = DiffBuilder()
        self._update_view(topic, key, pid, Tracked(pid, meta, self._time), diffs)
        return self._time, diffs.effects()

    def _remove(self, topic: str, key: str, pid: Pid, diffs: DiffBuilder) -> None:
        self._drop(_encoded_name(topic, key, pid))
        self._update_view(topic, key, pid, None, diffs)

    def _update_view(self, topic: str, key: str, pid: Pid, tracked: Tracked | None, diffs: DiffBuilder) -> None:
        keys = self.view.setdefault(topic, {})
        entries = keys.setdefault(key, {})
        diffs.add(topic, key, entries.pop(pid, None), tracked)
        if tracked is not None:
            entries[pid] = tracked
            gc_untrack(tracked)
            gc_untrack(entries)
        if not entries:
            del keys[key]
        if not keys:
            del self.view[topic]


def _encoded_name(topic: str, key: str, pid: Pid) -> bytes:
    return encode((topic, key, pid.id))


def _decoded_name(name: Key) -> tuple[str, str, int]:
    """Return topic, key and the id of the process."""
    topic, key, pid_id = cast(tuple[str, str, int], decode(cast(bytes, name)))
    return topic, key, pid_id
