"""Memberships in groups: the view of a replica, and the events for its monitors."""

import gc
from typing import Any

from tests.support.protocols.name_replicas import A, B, in_parts, pid
from zmqcluster.cluster.groups.protocol.memberships import Joined, Left, Memberships
from zmqcluster.ids import Ref
from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.replication.change_stream import LOG_CHANGES_MIN
from zmqcluster.network.protocol.replication.parts import PART_ENTRIES_MAX
from zmqcluster.network.protocol.replication.replication_messages import StreamFetch, StreamHello


def ref(number: int) -> Ref:
    return Ref(A, 1, number)


def replica(node: str, number: int = 0) -> Memberships:
    return Memberships(pid(node, number))


def deliver(source: Memberships, target: Memberships, effects: list[Effect]) -> list[Any]:
    """Deliver the messages of ``source`` to ``target``, and all answers; return the events of ``target``."""
    events: list[Any] = []
    for effect in in_parts(effects):
        if not isinstance(effect, Emit):
            answer = target.on_message(source.me.node, effect.message, 0)  # type: ignore[union-attr]
            events += [each.event for each in answer if isinstance(each, Emit)]
            events += deliver(target, source, answer)
    while source.backlog:
        events += deliver(source, target, source.backlog.next_step())
    return [event for event in events if isinstance(event, Joined | Left)]


def pair() -> tuple[Memberships, Memberships]:
    a, b = replica(A), replica(B)
    effects = a.on_node_up(B, 0)
    b.on_node_up(A, 0)
    deliver(a, b, effects)
    return a, b


def test_flush_when_there_are_many_writes_then_the_size_of_a_delta_is_bounded() -> None:
    a, b = pair()
    for number in range(2 * PART_ENTRIES_MAX + 1):
        a.join(number, [pid(A, 1)])

    effects = a.flush()
    deliver(a, b, effects)

    assert [len(effect.message.changes) for effect in effects] == [PART_ENTRIES_MAX] * 2 + [1]  # type: ignore[union-attr]
    assert len(b.groups()) == 2 * PART_ENTRIES_MAX + 1
    assert a.flush() == []


def test_flush_when_there_are_more_writes_than_the_log_keeps_then_all_arrive() -> None:
    a, b = pair()
    for number in range(3 * LOG_CHANGES_MIN):
        a.join(number, [pid(A, 1)])

    while a.has_unsent:
        deliver(a, b, a.flush())

    assert sorted(b.groups()) == [*range(3 * LOG_CHANGES_MIN)]


def test_join_and_leave_in_one_delta_give_two_events() -> None:
    a, b = pair()
    b.monitor(ref(1), "g", pid(B, 9))
    a.join("g", [pid(A, 1)])
    a.leave("g", [pid(A, 1)])
    a.join("g", [pid(A, 2)])

    events = deliver(a, b, a.flush())

    one, other = [pid(A, 1)], [pid(A, 2)]
    assert events == [Joined(ref(1), "g", one), Left(ref(1), "g", one), Joined(ref(1), "g", other)]


def test_restart_with_the_same_members_gives_other_nodes_no_event() -> None:
    a, b = pair()
    a.join("g", [pid(A, 1), pid(A, 1), pid(A, 2)])
    deliver(a, b, a.flush())
    b.monitor(ref(1), "g", pid(B, 9))

    a.restart(pid(A, 99))
    events = deliver(a, b, a.on_node_up(B, 0))

    assert events == []
    assert b.members("g") == a.members("g") == [pid(A, 1), pid(A, 1), pid(A, 2)]


def test_members_of_a_node_lost_during_a_restart_leave_at_the_next_tick() -> None:
    a, b = pair()
    b.join("g", [pid(B, 1)])
    deliver(b, a, b.flush())
    a.monitor(ref(1), "g", pid(A, 9))

    a.restart(pid(A, 99))
    assert a.members("g") == [pid(B, 1)]
    effects = a.on_tick(a.deadline_ms() or 0)

    assert effects == [Emit(Left(ref(1), "g", [pid(B, 1)], "scope_down"))]
    assert a.members("g") == []
    assert a.is_holder(pid(A, 9))


def test_fetch_when_it_names_an_earlier_replica_then_a_snapshot_answers() -> None:
    a, b = pair()
    a.join("g", [pid(A, 1)])
    (answer,) = a.on_message(B, StreamFetch(pid(A, 77), 0), 0)
    assert isinstance(answer, Send) and answer.peer == B
    assert b.on_message("c@host", StreamHello(pid("c@host", 0)), 0) == []


def test_view_is_hidden_from_the_collector_also_with_members_on_two_nodes() -> None:
    a, b = pair()
    a.join("group", [pid(A, 1)])
    deliver(a, b, a.flush())
    b.join("group", [pid(B, 1), pid(B, 2)])
    nodes = b.view["group"]
    assert set(nodes) == {A, B}
    assert not any(map(gc.is_tracked, [nodes, *nodes.values()]))
