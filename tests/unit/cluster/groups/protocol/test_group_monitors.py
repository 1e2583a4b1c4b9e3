"""Monitors of groups."""

from tests.support.protocols.name_replicas import A, B, pid
from zmqcluster.cluster.groups.protocol.memberships import GroupMonitors, Joined, Left
from zmqcluster.ids import Ref
from zmqcluster.network.protocol.effects import Emit


def ref(number: int) -> Ref:
    return Ref(A, 1, number)


def test_events_when_there_are_no_monitors_then_none() -> None:
    assert GroupMonitors().events([("g", pid(A, 1), 1)]) == []


def test_events_when_changes_of_one_group_are_consecutive_then_they_are_one_event() -> None:
    monitors = GroupMonitors()
    monitors.add(ref(1), "g", pid(A, 1))
    monitors.add(ref(2), None, pid(A, 1))
    p, q = pid(A, 2), pid(A, 3)

    effects = monitors.events([("g", p, 2), ("g", q, 1), ("h", p, 1), ("g", q, 0), ("g", p, -1)])

    assert effects == [
        Emit(Joined(ref(1), "g", [p, p, q])),
        Emit(Joined(ref(2), "g", [p, p, q])),
        Emit(Joined(ref(2), "h", [p])),
        Emit(Left(ref(1), "g", [p])),
        Emit(Left(ref(2), "g", [p])),
    ]


def test_remove_pid_removes_all_its_monitors_and_no_others() -> None:
    monitors = GroupMonitors()
    for number, (group, owner) in enumerate([("g", 1), (None, 1), ("g", 2)]):
        monitors.add(ref(number), group, pid(A, owner))

    monitors.remove_pid(pid(A, 1))
    monitors.remove_pid(pid(A, 1))

    assert monitors.pids() == [pid(A, 2)]
    assert not monitors.has(pid(A, 1)) and not monitors.is_owner(pid(A, 2), ref(0))
    assert [effect.event.ref for effect in monitors.events([("g", pid(B, 1), 1)])] == [ref(2)]  # type: ignore[union-attr]
