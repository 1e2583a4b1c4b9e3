"""Memberships of processes in groups: a replicated map of (group, process) to a number of joins.

    node a   stream a  {(g, P1): 2}     view  g: {a: {P1: 2}, b: {P2: 1}}       the same on both nodes
    node b   stream b  {(g, P2): 1}           P1 joined twice: it is a member twice, and must leave twice

A key of a stream is the encoded pair of a group and the id of a process.

Invariant: the view is the sum of the streams known here. A group without members is not in it. The events of a monitor,
applied to the members that it began with, give the view.
Rules: a process joins on its own node. When it exits, its memberships are removed.
Source: OTP pg. There a restarted scope process has lost the members of its node; here it recovers them.
"""

from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any, Literal, cast

from zmqcluster.cluster.groups.protocol.picker import LAST_RESORTS, Candidates, NodeProfile, Picker
from zmqcluster.core import decode, encode, message
from zmqcluster.errors import DecodeError, RemoteProtocolError
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.replication.checksummed_entries import gc_untrack
from zmqcluster.network.protocol.replication.entries import KEY, PID, VALUE, Change, Entry
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS, ReplicatedMap
from zmqcluster.network.protocol.replication.stream_copy import StreamCopy
from zmqcluster.network.protocol.replication.undecoded_entries import is_visible
from zmqcluster.support.frozen import frozen

MembershipChange = tuple[Key, Pid, int]  # a group, a process, and by how much its number of joins changed


class NodeMembers(dict[Pid, int]):
    """The members of one group on one node, each with its number of joins. ``total`` is the sum of these numbers."""

    __slots__ = ("total",)

    def __init__(self) -> None:
        super().__init__()
        self.total = 0

    def listed(self) -> list[Pid]:
        """Return each member as often as it has joined."""
        if self.total == len(self):
            return list(self)
        return [pid for pid, count in self.items() for _ in range(count)]


class Memberships(ReplicatedMap):
    """One replica of a scope of groups."""

    def __init__(self, me: Pid, *, digest_ms: int = DIGEST_MS) -> None:
        super().__init__(me, digest_ms=digest_ms)
        self.view: dict[Key, dict[str, NodeMembers]] = {}  # by group, then by node
        self.monitors = GroupMonitors()
        self.picker = Picker(me)
        self._time = 0  # the time of the last write
        self._on_group_changed: Callable[[Key], None] | None = None

    def watch_groups(self, on_changed: Callable[[Key], None]) -> None:
        """Call ``on_changed`` with each group whose members change. It replaces an earlier callback."""
        self._on_group_changed = on_changed

    def parse(self, key: Key) -> tuple[Any, int]:
        try:
            name, pid_id = _group_and_id(key)
        except DecodeError as error:  # the pair itself has none of the program's classes
            raise RemoteProtocolError(f"{key!r:.200} is not a membership") from error
        return decode_key(name), pid_id

    def is_entry(self, entry: Entry) -> bool:
        return super().is_entry(entry) and type(entry[VALUE]) is int

    # --- requests of processes

    def join(self, group: Any, pids: list[Pid]) -> list[Effect]:
        """Let ``pids``, processes of this node, join ``group``. ``flush`` publishes it."""
        name = encode_key(group)
        for pid in pids:
            self._write(name, pid, self._count(name, pid) + 1)
        return self.monitors.events((name, pid, 1) for pid in pids)

    def leave(self, group: Any, pids: list[Pid]) -> tuple[bool, list[Effect]]:
        """Undo one join of each of ``pids``; return whether any of them was a member."""
        name = encode_key(group)
        changes: list[MembershipChange] = []
        for pid in pids:
            if (count := self._count(name, pid)) > 0:
                self._write(name, pid, count - 1)
                changes.append((name, pid, -1))
        return bool(changes), self.monitors.events(changes)

    def remove_pid(self, pid: Pid) -> list[Effect]:
        """Remove the memberships and monitors of a process that has exited."""
        self.monitors.remove_pid(pid)
        return super().remove_pid(pid)

    def remove_keys(self, pid: Pid, keys: list[Key]) -> list[Effect]:
        changes: list[MembershipChange] = []
        for key in keys:
            if key in self._held.get(pid, ()):
                name, _ = _group_and_id(key)
                self._drop(key)
                changes.append((name, pid, self._set_count(name, pid, 0)))
        return self.monitors.events(changes)

    def members(self, group: Any) -> list[Pid]:
        """Return the members on all nodes, each as often as it has joined."""
        nodes = self.view.get(group if type(group) is str else encode_key(group), {})
        return [pid for members in nodes.values() for pid in members.listed()]

    def local_members(self, group: Any) -> list[Pid]:
        """Return the members that are processes of this node."""
        members = self.view.get(encode_key(group), {}).get(self.me.node)
        return [] if members is None else members.listed()

    def candidates(self, name: Key, near: str | None) -> Candidates | None:
        """Compute the members of a group among which a pick chooses; None: there is none."""
        nodes = self.view.get(name, {})
        # The many members of a lost node leave the view in steps.
        present = [node for node in nodes if node == self.me.node or node in self._copies]
        members = {node: nodes[node].listed() for node in present}
        return self.picker.select(name, near, members, self.view.get(LAST_RESORTS, {}))

    def groups(self) -> list[Any]:
        """Return the groups that have members."""
        return [decode_key(name) for name in self.view]

    def local_groups(self) -> list[Any]:
        """Return the groups that have members on this node."""
        return [decode_key(name) for name, nodes in self.view.items() if self.me.node in nodes]

    def is_holder(self, pid: Pid) -> bool:
        """Whether ``pid``, a process of this node, is a member of a group or monitors one."""
        return super().is_holder(pid) or self.monitors.has(pid)

    # --- monitors

    def monitor(self, ref: Ref, group: Any, pid: Pid) -> list[Pid]:
        """Start the monitor ``ref`` of ``pid`` for ``group``; return the members."""
        self.monitors.add(ref, encode_key(group), pid)
        self.changed_holders[pid] = None
        return self.members(group)

    def monitor_scope(self, ref: Ref, pid: Pid) -> dict[Any, list[Pid]]:
        """Start the monitor ``ref`` of ``pid`` for all groups; return the members of each."""
        self.monitors.add(ref, None, pid)
        self.changed_holders[pid] = None
        return {group: self.members(group) for group in self.groups()}

    def demonitor(self, ref: Ref, pid: Pid) -> bool:
        """Remove the monitor ``ref`` of ``pid``; return whether there was one."""
        if not self.monitors.is_owner(pid, ref):
            return False
        self.monitors.remove(ref)
        self.changed_holders[pid] = None
        return True

    # --- replication

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        if type(message) is not NodeProfile:
            return super().on_message(peer, message, now_ms)
        if type(message.labels) is not tuple or not all(type(label) is str for label in message.labels):
            raise RemoteProtocolError(f"{message!r:.200} is not a profile")
        if peer in self._up:
            self.picker.set_profile(peer, message)
        return []

    def _drop_copy(self, peer: str) -> list[Effect]:
        self.picker.candidates.clear()
        if peer not in self._greeted:  # otherwise the profile may be that of its next replica
            self.picker.remove_node(peer)
        return super()._drop_copy(peer)

    def merge(self, copy: StreamCopy, changes: list[Change], *, of_node: bool = False) -> list[Effect]:
        if of_node:
            changes = sorted(changes, key=itemgetter(KEY))  # by group, so that it gets one event
        return self.monitors.events(self._update_view(copy, changes), of_node=of_node)

    def _update_view(self, copy: StreamCopy, changes: list[Change]) -> list[MembershipChange]:
        node, incarnation = copy.pid.node, copy.pid.incarnation
        differences: list[MembershipChange] = []
        for change in changes:
            name, pid_id = _group_and_id(change[KEY])
            if is_visible(change):
                pid = change[PID]
                count = change[VALUE]
            else:
                pid = Pid(node, incarnation, pid_id)
                count = 0
            differences.append((name, pid, self._set_count(name, pid, count)))
        return differences

    def _count(self, name: Key, pid: Pid) -> int:
        members = self.view.get(name, {}).get(pid.node)
        return 0 if members is None else members.get(pid, 0)

    def _write(self, name: Key, pid: Pid, count: int) -> None:
        """Set how often a process of this node is a member, in the stream and in the view."""
        key = encode((name, pid.id))
        if count:
            self._time += 1
            self._put((key, pid, count, self._time, 0))
        else:
            self._drop(key)
        self._set_count(name, pid, count)

    def _set_count(self, name: Key, pid: Pid, count: int) -> int:
        """Set how often ``pid`` is a member in the view; return the difference."""
        nodes = self.view.setdefault(name, {})
        members = nodes.get(pid.node)
        if members is None:
            members = nodes[pid.node] = NodeMembers()
            gc_untrack(members)
            gc_untrack(nodes)
        difference = count - members.get(pid, 0)
        members.total += difference
        if count:
            members[pid] = count
        else:
            members.pop(pid, None)
        if not members:
            del nodes[pid.node]
        if not nodes:
            del self.view[name]
        if self._on_group_changed is not None:
            self._on_group_changed(name)
        if name == LAST_RESORTS and self.picker.profile_of(pid.node).is_stopping:
            self.picker.candidates.clear()
        if name in self.picker.groups:
            self.picker.on_group_changed(name, is_empty=not nodes)
        return difference


def _group_and_id(key: Key) -> tuple[Key, int]:
    """Return the group and the id of the process."""
    group, pid_id = cast(tuple[Key, int], decode(cast(bytes, key)))
    return group, pid_id


# --- monitors of groups


@message(tag="groups.joined")
@frozen
class Joined:
    """The message of ``Groups.monitor`` that processes have joined a group.

    Attributes:
        ref: The ref of the monitor.
        group: The group.
        pids: The processes. A process that has joined several times is listed that often.
        reason: ``"join"``, or ``"scope_up"`` if the processes' node has come up or has sent all its groups again.
    """

    ref: Ref
    group: Any
    pids: list[Pid]
    reason: Literal["join", "scope_up"] = "join"


@message(tag="groups.left")
@frozen
class Left:
    """The message of ``Groups.monitor`` that processes have left a group.

    Attributes:
        ref: The ref of the monitor.
        group: The group.
        pids: The processes. A process that has left several times is listed that often.
        reason: ``"leave"`` if the processes have left or exited, or ``"scope_down"`` if their node is down or has sent
            all its groups again.
    """

    ref: Ref
    group: Any
    pids: list[Pid]
    reason: Literal["leave", "scope_down"] = "leave"


class GroupMonitors:
    """The monitors of one scope on one node.

        by ref     r1 (g, P)   r2 (None, P)   r3 (g, Q)          None: all groups of the scope
        by group   g {r1, r3}   None {r2}                        a change of g gives events for r1, r3 and r2
        by pid     P {r1, r2}   Q {r3}                           removed when P exits

    Invariant: the three tables hold the same monitors. A process may have several monitors, even of one group, and gets
    each event once for each. Source: pg:monitor/2 and pg:monitor_scope/1.
    """

    __slots__ = ("_by_group", "_by_pid", "_by_ref")

    def __init__(self) -> None:
        self._by_ref: dict[Ref, tuple[Key | None, Pid]] = {}
        self._by_group: dict[Key | None, dict[Ref, None]] = {}
        self._by_pid: dict[Pid, dict[Ref, None]] = {}

    def add(self, ref: Ref, group: Key | None, pid: Pid) -> None:
        """Add the monitor ``ref`` of ``pid`` for ``group``; None means all groups."""
        self._by_ref[ref] = (group, pid)
        self._by_group.setdefault(group, {})[ref] = None
        self._by_pid.setdefault(pid, {})[ref] = None

    def remove(self, ref: Ref) -> None:
        """Remove a monitor."""
        group, pid = self._by_ref.pop(ref)
        _discard(self._by_group, group, ref)
        _discard(self._by_pid, pid, ref)

    def remove_pid(self, pid: Pid) -> None:
        """Remove all monitors of a process."""
        for ref in list(self._by_pid.get(pid, ())):
            self.remove(ref)

    def is_owner(self, pid: Pid, ref: Ref) -> bool:
        """Whether ``ref`` is a monitor of ``pid``."""
        return ref in self._by_pid.get(pid, ())

    def owner_of(self, ref: Ref) -> Pid | None:
        """Return the process whose monitor ``ref`` is; None if that has ended."""
        monitor = self._by_ref.get(ref)
        return None if monitor is None else monitor[1]

    def pids(self) -> list[Pid]:
        """Return the processes that have a monitor."""
        return list(self._by_pid)

    def has(self, pid: Pid) -> bool:
        """Whether ``pid`` has a monitor."""
        return pid in self._by_pid

    def events(self, changes: Iterable[MembershipChange], *, of_node: bool = False) -> list[Effect]:
        """Return the events for ``changes``. Consecutive changes of one group make one event.

        Args:
            of_node: whether a node came up or went down, or all its groups were resent.
        """
        if not self._by_ref:
            return []
        effects: list[Effect] = []
        for name, has_joined, pids in _grouped(changes):
            for ref in (*self._by_group.get(name, ()), *self._by_group.get(None, ())):
                if has_joined:
                    effects.append(Emit(Joined(ref, decode_key(name), pids, "scope_up" if of_node else "join")))
                else:
                    effects.append(Emit(Left(ref, decode_key(name), pids, "scope_down" if of_node else "leave")))
        return effects


def _grouped(changes: Iterable[MembershipChange]) -> list[tuple[Key, bool, list[Pid]]]:
    """Return (group, whether they have joined, pids) for each run of consecutive changes."""
    runs: list[tuple[Key, bool, list[Pid]]] = []
    for name, pid, difference in changes:
        if difference:
            has_joined = difference > 0
            if not runs or runs[-1][0] != name or runs[-1][1] is not has_joined:
                runs.append((name, has_joined, []))
            runs[-1][2].extend([pid] * abs(difference))
    return runs


def _discard[K](table: dict[K, dict[Ref, None]], key: K, ref: Ref) -> None:
    refs = table[key]
    del refs[ref]
    if not refs:
        del table[key]
