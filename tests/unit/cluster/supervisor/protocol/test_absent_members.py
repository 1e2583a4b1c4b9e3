"""Members that were away: for how long they are remembered, and what is judged when they return."""

from tests.support.protocols.cluster_supervisors import (
    A,
    B,
    C,
    among,
    hello,
    process,
    record,
    replica,
    run_child,
    sent,
    stops,
)
from zmqcluster.cluster.supervisor.protocol.child_record import TERMINATED
from zmqcluster.cluster.supervisor.protocol.membership import ABSENT_MAX, SETTLED_MS, AbsentMembers
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.replicated_table import TOMBSTONE_MS
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate

LEFT_MS = 100_000
RETURNED_MS = LEFT_MS + TOMBSTONE_MS


def absent(joined_ms: int = 0) -> AbsentMembers:
    members = AbsentMembers()
    members.on_joined(B, joined_ms)
    members.on_left(B, LEFT_MS)
    return members


def test_horizon_after_an_absence_longer_than_tombstones_is_when_the_member_left() -> None:
    members = absent()
    members.on_joined(B, RETURNED_MS)

    assert members.horizon_ms(B, RETURNED_MS) == LEFT_MS - SETTLED_MS
    assert members.horizon_ms(B, RETURNED_MS + SETTLED_MS) == 0


def test_no_horizon_after_a_short_absence_or_a_short_membership() -> None:
    brief, new = absent(), absent(joined_ms=LEFT_MS - 1)
    brief.on_joined(B, RETURNED_MS - 1)
    new.on_joined(B, RETURNED_MS)

    assert brief.horizon_ms(B, RETURNED_MS - 1) == new.horizon_ms(B, RETURNED_MS) == 0


def test_left_when_there_are_too_many_then_the_first_is_forgotten() -> None:
    members = absent()
    for number in range(ABSENT_MAX):
        members.on_joined(f"n{number}@host", LEFT_MS)
        members.on_left(f"n{number}@host", LEFT_MS + SETTLED_MS)
    members.on_joined(B, RETURNED_MS)

    assert members.horizon_ms(B, RETURNED_MS) == 0


def lonely() -> ReplicatedSupervisor:
    """Return a replica that has lost B for so long that all tombstones are gone."""
    core = among(B, C)
    core.on_node_down(B, LEFT_MS)
    for now_ms in range(LEFT_MS, RETURNED_MS + 1, TOMBSTONE_MS // 10):
        core.on_tick(now_ms)
    return core


def returned(core: ReplicatedSupervisor) -> ReplicatedSupervisor:
    """Let B return to ``core``."""
    core.on_node_up(B, RETURNED_MS)
    core.on_message(B, hello(B, B), RETURNED_MS)
    return core


def test_return_when_a_child_is_unknown_here_then_it_has_ended_and_a_later_one_runs() -> None:
    core = returned(lonely())
    old, new = record("old", replica(B), created_ms=5), record("new", replica(B), created_ms=LEFT_MS + 1)

    effects = core.on_message(B, ChildrenUpdate(1, [old, new]), RETURNED_MS)

    assert [child_id for child_id, _, _ in core.requests.which_children()] == ["new"]
    told = {(child.id, child.state) for peer, update in sent(effects, ChildrenUpdate) for child in update.children}
    assert told == {("old", TERMINATED)}


def test_return_when_the_child_was_ensured_again_then_the_new_one_stays() -> None:
    core = lonely()
    run = run_child(core, now_ms=RETURNED_MS)
    returned(core)

    effects = core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=5)]), RETURNED_MS)

    assert stops(effects) == []
    assert core.requests.whereis("x") == process(A, run)
