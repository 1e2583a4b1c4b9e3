"""Monitors of groups, and their events ``Joined`` and ``Left``.

    by ref     r1 (g, P)   r2 (None, P)   r3 (g, Q)          None: all groups of the scope
    by group   g {r1, r3}   None {r2}                        a change of g gives events for r1, r3 and r2
    by pid     P {r1, r2}   Q {r3}                           removed when P exits

Invariant: the three tables hold the same monitors. A process may have several monitors, even of one group, and gets
each event once for each. Source: pg:monitor/2 and pg:monitor_scope/1.
"""

from collections.abc import Iterable
from typing import Any, Literal

from zmqcluster.core import message
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.replication.keys import Key, decode_key
from zmqcluster.support.frozen import frozen

MembershipChange = tuple[Key, Pid, int]  # a group, a process, and by how much its number of joins changed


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
    """The monitors of one scope on one node."""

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
