"""When a replica reports its members, and to whom."""

import pytest

from tests.support.protocols.cluster_supervisors import A, B, C, among, hello, record, replica, sent, starts
from zmqcluster.cluster.supervisor.protocol.membership import LOSS_BATCH_MS, REPORTS_AT_ONCE_MAX
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import DIGEST_MS
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate, Members, ReplicaLeaving

MANY = tuple(f"n{number:02}@host" for number in range(REPORTS_AT_ONCE_MAX + 2))


def report(*nodes):
    return Members(tuple(map(replica, nodes)))


def receivers(effects):
    return [peer for peer, _ in sent(effects, Members)]


def test_graceful_leave_is_not_reported_and_its_children_wait_for_no_report() -> None:
    core = among(B, C)
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)

    effects = core.on_message(C, ReplicaLeaving(replica(C)), 2)

    assert receivers(effects) == receivers(core.on_node_down(C, 3)) == receivers(core.on_tick(10 * DIGEST_MS)) == []
    assert [start.id for start in starts(effects)] == ["x"]


def test_report_that_was_in_flight_does_not_revive_a_member_that_has_left() -> None:
    core = among(B, C)
    core.on_message(C, ReplicaLeaving(replica(C)), 2)

    core.on_message(B, report(A, B, C), 3)

    assert not core.members.is_alive(replica(C))
    assert list(core.members.reached()) == [A, B]


@pytest.mark.parametrize("last_report", [report(A, B), report()], ids=["cut off from it", "takes no children"])
def test_leave_is_reported_at_once_to_a_peer_that_may_not_have_heard_of_it(last_report) -> None:
    core = among(B, C)
    core.on_message(B, last_report, 1)

    assert sent(core.on_message(C, ReplicaLeaving(replica(C)), 2), Members) == [(B, report(A, B))]


def test_first_report_of_a_peer_after_a_leave_is_answered_and_no_later_one() -> None:
    """The peer has lost the member without its last words: it waits for the reports of all."""
    core = among(B, C)
    core.on_message(C, ReplicaLeaving(replica(C)), 2)

    assert sent(core.on_message(B, report(A, B), 3), Members) == [(B, report(A, B))]
    assert receivers(core.on_message(B, report(A, B), 4)) == []


def test_large_cluster_reports_losses_in_one_batch() -> None:
    core = among(*MANY, MANY[0].replace("n", "m"))
    core.on_tick(DIGEST_MS)

    assert receivers(core.on_node_down(MANY[0], DIGEST_MS + 1) + core.on_node_down(MANY[1], DIGEST_MS + 2)) == []
    assert core.deadline_ms() == DIGEST_MS + 1 + LOSS_BATCH_MS
    assert receivers(core.on_tick(core.deadline_ms())) == list(core.members.peers)


def test_large_cluster_reports_a_join_to_that_member_at_once_and_to_all_after_an_interval() -> None:
    core = among(*MANY)
    core.on_tick(DIGEST_MS)
    core.on_node_up(B, DIGEST_MS + 1)

    assert receivers(core.on_message(B, hello(B, B), DIGEST_MS + 1)) == [B]
    assert receivers(core.on_tick(2 * DIGEST_MS)) == []
    assert receivers(core.on_tick(2 * DIGEST_MS + 1)) == [B, *MANY]
