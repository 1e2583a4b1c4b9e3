"""Replica of a cluster supervisor: requests of callers, and messages of other replicas."""

from copy import replace

import pytest

from tests.support.protocols.cluster_supervisors import (
    BOOM,
    SPEC,
    A,
    B,
    C,
    Pinned,
    alone,
    among,
    hello,
    lose,
    process,
    record,
    replica,
    replies,
    run_child,
    sent,
    starts,
    stops,
)
from zmqcluster.cluster.supervisor.protocol.caller_requests import HOPS_MAX
from zmqcluster.cluster.supervisor.protocol.child_record import FAILED, RUNNING, STARTING, STOPPING, TERMINATED
from zmqcluster.cluster.supervisor.protocol.child_requests import ChildFound
from zmqcluster.cluster.supervisor.protocol.child_restarts import CONFLICT_RETRY_MS, FIRST_CONFLICT_MS_MAX
from zmqcluster.cluster.supervisor.protocol.child_updates import RECENT_MS
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import DIGEST_MS, ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildNotFound,
    ChildrenGiven,
    ChildrenUpdate,
    ChildTerminated,
    CompareTables,
    FirstStartFailed,
    Members,
    Redirect,
    ReplicaLeaving,
    RetryLater,
    StopProcess,
    SupervisorHello,
    TableDigest,
    UpdateAcknowledged,
)
from zmqcluster.exits import NameConflict, Normal, Shutdown
from zmqcluster.network.protocol.effects import Broadcast, Emit, ReplicaJoined, Respond, Send

HALF_AN_HOUR_MS = 1_800_000


def start_child(core: ReplicatedSupervisor) -> None:
    """Let "x" run here, without a flush."""
    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 1))
    core.on_started(start.run, process(A), 2)


# --- ensure


def test_ensure_retries_until_the_records_of_a_new_node_have_arrived() -> None:
    core = alone(A)
    core.on_node_up(B, 1_000)
    assert replies(core.ensure("x", SPEC, "ref", 0, 1_001)) == [("ref", RetryLater())]
    core.on_message(B, hello(B, A), 1_002)
    assert replies(core.ensure("x", SPEC, "ref", 0, 1_003)) == [("ref", RetryLater())]
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1_004)
    core.on_message(B, Members((replica(A), replica(B))), 1_005)
    assert replies(core.ensure("x", SPEC, "ref", 0, 1_006)) == [("ref", ChildFound(process(B)))]


def test_ensure_starts_after_the_greeting_time_if_a_new_node_sends_no_records() -> None:
    core = alone(A)
    core.on_node_up(B, 1_000)
    assert starts(core.ensure("x", SPEC, "ref", 0, 1_000 + DIGEST_MS // 2)) != []


def test_ensure_of_an_ended_child_sends_its_tombstone_before_the_redirect() -> None:
    core = among(B, order=(B, A))
    ended = record("x", replica(A), created_ms=5, ended=9, state=TERMINATED, pid=None, spec=None)
    core.on_message(B, ChildrenUpdate(1, [ended]), 10)
    assert core.ensure("x", SPEC, "ref", 0, 11) == [Send(B, ChildrenUpdate(0, [ended])), Respond("ref", Redirect(B))]


def test_ensure_without_other_members_replies_when_the_child_runs() -> None:
    core = alone()

    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 1))
    assert (start.id, start.spec) == ("x", SPEC)
    assert core.requests.whereis("x") is None

    assert core.on_started(start.run, process(A), 2) == []
    assert replies(core.flush()) == [("ref", ChildFound(process(A)))]
    assert core.requests.whereis("x") == process(A)
    assert core.requests.which_children() == [("x", A, RUNNING)]


def test_ensure_replies_only_when_another_member_has_the_record() -> None:
    core = among(B, C)
    start_child(core)

    effects = core.flush()

    assert replies(effects) == []
    assert [peer for peer, _ in sent(effects, ChildrenUpdate)] == [B, C]
    number = sent(effects, ChildrenUpdate)[0][1].number
    assert replies(core.on_message(B, UpdateAcknowledged(number - 1), 3)) == []
    assert core.requests.ensured_pid("x") is None
    assert replies(core.on_message(B, UpdateAcknowledged(number), 3)) == [("ref", ChildFound(process(A)))]
    assert core.requests.ensured_pid("x") == process(A)
    assert replies(core.on_message(C, UpdateAcknowledged(number), 3)) == []


def test_ensure_when_a_member_with_the_record_is_lost_then_the_others_get_it_again() -> None:
    core = among(B, C)
    start_child(core)
    core.flush()

    effects = core.on_node_down(B, 3)

    ((peer, update),) = sent(effects, ChildrenUpdate)
    assert (peer, [child.id for child in update.children]) == (C, ["x"])
    assert replies(core.on_message(C, UpdateAcknowledged(update.number), 4)) == [("ref", ChildFound(process(A)))]


def test_ensure_when_all_other_members_are_lost_then_the_reply_is_sent() -> None:
    core = among(B)
    start_child(core)
    core.flush()

    assert replies(core.on_node_down(B, 3)) == [("ref", ChildFound(process(A)))]


def test_ensure_of_a_starting_child_replies_to_all_callers_and_starts_it_once() -> None:
    core = alone()

    effects = core.ensure("x", SPEC, "one", 0, 1) + core.ensure("x", SPEC, "other", 0, 1)
    (start,) = starts(effects)
    core.on_started(start.run, process(A), 2)

    assert replies(core.flush()) == [("one", ChildFound(process(A))), ("other", ChildFound(process(A)))]


def test_ensure_of_a_running_child_returns_its_pid_on_every_node() -> None:
    here, elsewhere = among(B), among(B)
    run_child(here)
    elsewhere.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)

    assert here.ensure("x", SPEC, "ref", 0, 2) == [Respond("ref", ChildFound(process(A)))]
    assert elsewhere.ensure("x", SPEC, "ref", 0, 2) == [Respond("ref", ChildFound(process(B)))]
    assert here.requests.ensured_pid("x") == process(A)
    assert elsewhere.requests.ensured_pid("x") == process(B)
    assert elsewhere.requests.ensured_pid("y") is None


def test_ensure_when_placement_chooses_another_node_then_the_caller_is_redirected() -> None:
    core = among(B, order=(B, A))

    assert core.ensure("x", SPEC, "ref", 0, 1) == [Respond("ref", Redirect(B))]
    assert len(starts(core.ensure("x", SPEC, "ref", HOPS_MAX, 1))) == 1


def test_node_to_ask_when_the_child_is_new_then_the_chosen_node_else_this_one() -> None:
    core = among(B, C, order=(B, A, C))
    assert core.requests.node_to_ask("x") == B
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)
    assert core.requests.node_to_ask("x") == A


def test_node_to_ask_when_a_node_has_just_come_up_then_this_one() -> None:
    core = among(B, order=(B, A, C))
    core.on_node_up(C, 1)
    assert core.requests.node_to_ask("x") == A
    core.on_tick(1 + DIGEST_MS)
    assert core.requests.node_to_ask("x") == B


def test_update_leaves_unsent_records_to_the_driver_s_flush() -> None:
    core = among(B)
    start_child(core)

    assert sent(core.on_message(B, ChildrenUpdate(1, [record("y", replica(B))]), 3), ChildrenUpdate) == []
    ((_, update),) = sent(core.flush(), ChildrenUpdate)
    assert [child.id for child in update.children] == ["x"]


def test_ensure_redirects_to_the_node_that_is_starting_the_child() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), state=STARTING, pid=None)]), 1)

    assert core.ensure("x", SPEC, "ref", 0, 1) == [Respond("ref", Redirect(B))]
    assert core.ensure("x", SPEC, "ref", HOPS_MAX, 1) == [Respond("ref", RetryLater())]


def test_ensure_when_another_node_takes_the_child_over_then_the_caller_is_redirected() -> None:
    core = among(B, C, order=(B, C, A))
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)
    core.on_message(B, Members((replica(A), replica(B))), 1)
    core.on_node_down(C, 1)

    assert core.ensure("x", SPEC, "ref", 0, 1) == [Respond("ref", Redirect(B))]
    assert core.requests.ensured_pid("x") is None


def test_failed_first_start_replies_the_reason_and_leaves_no_record() -> None:
    core = among(B)
    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 1))

    assert core.on_ended(start.run, BOOM, 1) == [Respond("ref", FirstStartFailed(BOOM))]
    assert (core.requests.which_children(), core.flush()) == ([], [])
    assert len(starts(core.ensure("x", SPEC, "ref", 0, 2))) == 1


def test_ensure_retries_when_the_record_of_the_name_s_holder_arrives_late() -> None:
    """After a heal, the name may arrive before the record."""
    core = among(B)
    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 5))
    assert core.on_ended(start.run, NameConflict("x", None, "names", process(B)), 6) == []

    effects = core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 7)

    assert replies(effects) == [("ref", RetryLater())]
    assert starts(core.on_tick(CONFLICT_RETRY_MS + 6)) == []


@pytest.mark.parametrize("reason", [NameConflict("x", None, "names", process(B)), BOOM])
def test_failed_first_start_leads_the_caller_to_a_later_life_that_runs(reason: object) -> None:
    core = among(B)
    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 100))
    assert stops(core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=101)]), 102)) == []

    assert core.on_ended(start.run, reason, 103) == [Respond("ref", RetryLater())]
    assert core.ensure("x", SPEC, "ref", 0, 104) == [Respond("ref", ChildFound(process(B)))]


def test_lasting_name_conflict_is_replied_and_leaves_no_record() -> None:
    core = alone()
    conflict = NameConflict("x", None, "names", process(B))
    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 1))
    assert core.on_ended(start.run, conflict, 2) == []
    (start,) = starts(core.on_tick(CONFLICT_RETRY_MS + 2))

    assert core.on_ended(start.run, conflict, FIRST_CONFLICT_MS_MAX + 2) == [Respond("ref", FirstStartFailed(conflict))]
    assert (core.requests.which_children(), core.flush()) == ([], [])


def test_ensure_when_two_nodes_have_started_the_child_then_the_earlier_life_stays() -> None:
    core = among(B)
    run = run_child(core, now_ms=100)

    assert stops(core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=101)]), 101)) == []
    assert stops(core.on_message(B, ChildrenUpdate(2, [record("x", replica(B), created_ms=99)]), 102)) == [
        StopProcess(run, Shutdown("duplicate"))
    ]
    assert core.requests.whereis("x") == process(B)


def test_ensure_retries_when_the_starting_child_turns_out_to_be_a_duplicate() -> None:
    core = among(B)
    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 100))

    effects = core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=1)]), 101)

    assert replies(effects) == [("ref", RetryLater())]
    assert stops(effects) == [StopProcess(start.run, Shutdown("duplicate"))]
    assert core.ensure("x", SPEC, "again", 0, 102) == [Respond("again", RetryLater())]
    assert core.on_started(start.run, process(A), 103) == []
    assert core.on_ended(start.run, Shutdown("duplicate"), 104) == []
    assert core.requests.whereis("x") == process(B)


# --- terminate


def test_terminate_replies_after_the_exit_and_an_acknowledgement() -> None:
    core = among(B)
    run = run_child(core)

    assert stops(core.terminate("x", "ref", 2)) == [StopProcess(run, Shutdown("terminated"))]
    assert core.terminate("x", "too", 2) == []
    ((_, update),) = sent(core.flush(), ChildrenUpdate)
    assert update.children[0].state == STOPPING
    assert core.ensure("x", SPEC, "asked", 0, 3) == [Respond("asked", RetryLater())]

    assert core.on_ended(run, Shutdown("terminated"), 4) == []
    ((_, update),) = sent(core.flush(), ChildrenUpdate)
    assert update.children[0].state == TERMINATED
    answers = replies(core.on_message(B, UpdateAcknowledged(update.number), 5))
    assert answers == [("ref", ChildTerminated()), ("too", ChildTerminated())]
    assert core.requests.which_children() == []


def test_child_that_is_being_terminated_does_not_fail_over() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), state=STOPPING, pid=None)]), 1)
    assert core.ensure("x", SPEC, "asked", 0, 2) == [Respond("asked", Redirect(B))]

    effects = core.on_node_down(B, 3)

    assert (starts(effects), core.requests.which_children()) == ([], [])


@pytest.mark.parametrize("is_graceful", [False, True])
@pytest.mark.parametrize("is_recent", [False, True])
def test_end_when_its_sender_is_gone_soon_after_then_the_next_member_gets_it(
    is_graceful: bool, is_recent: bool
) -> None:
    core = among(B, C, "d@host")
    ended = record("x", replica(B), ended=2, version=2, state=TERMINATED, pid=None, spec=None)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)
    assert sent(core.on_message(B, ChildrenUpdate(2, [ended]), 2), ChildrenUpdate) == []
    now_ms = 2 + RECENT_MS + (not is_recent)

    effects = core.on_message(B, ReplicaLeaving(replica(B)), now_ms) if is_graceful else core.on_node_down(B, now_ms)

    assert sent(effects, ChildrenUpdate) == ([(C, ChildrenUpdate(0, [ended]))] if is_recent else [])


def test_terminate_spares_the_next_life_that_began_on_a_cut_off_node() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(0, [record("x", replica(B), state=STOPPING, pid=None)]), 1)
    core.on_node_down(B, 2_000)
    next_life = record("x", replica(B), created_ms=20, ended=10)

    core.on_node_up(B, 3_000)
    core.on_message(B, hello(B, B), 3_000)
    core.on_message(B, ChildrenUpdate(0, [next_life]), 3_000)

    assert core.table.children["x"] == next_life


def test_terminate_when_the_child_runs_on_another_node_then_the_caller_is_redirected() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)

    assert core.terminate("x", "ref", 2) == [Respond("ref", Redirect(B))]


def test_terminate_when_there_is_no_such_child_or_it_has_ended_then_not_found() -> None:
    core = alone()
    run = run_child(core)
    core.terminate("x", "ref", 2)

    core.on_ended(run, Shutdown("terminated"), 3)

    assert core.terminate("x", "again", 4) == core.terminate("y", "again", 4) == [Respond("again", ChildNotFound())]


def test_terminate_retries_until_the_records_of_a_new_node_have_arrived() -> None:
    core = among(B)
    core.on_node_up(C, 10)

    assert core.terminate("x", "ref", 10) == [Respond("ref", RetryLater())]
    assert core.terminate("x", "ref", 10 + DIGEST_MS // 2) == [Respond("ref", ChildNotFound())]


def test_terminate_works_with_a_clock_behind_that_of_the_first_owner() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=90, state=FAILED, pid=None)]), 1)
    core.on_node_down(B, 2)

    assert core.terminate("x", "ref", 3) == []
    assert core.requests.which_children() == []


def test_terminate_redirects_to_the_node_that_takes_the_child_over() -> None:
    core = among(B, C, order=(B, C, A))
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)
    lose(core, C, B)

    assert core.terminate("x", "ref", 20) == [Respond("ref", Redirect(B))]


def test_terminated_failed_child_of_a_lost_node_stays_ended() -> None:
    core = among(B, C, order=(B, C, A))
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C), state=FAILED, pid=None)]), 1)
    lose(core, C, B)

    core.terminate("x", "ref", 20)
    ((_, update),) = sent(core.flush(), ChildrenUpdate)

    assert replies(core.on_message(B, UpdateAcknowledged(update.number), 21)) == [("ref", ChildTerminated())]
    assert stops(core.on_message(B, ChildrenUpdate(5, [record("x", replica(B), generation=2)]), 22)) == []
    assert core.requests.which_children() == []


def test_terminate_when_the_child_is_starting_for_the_first_time_then_it_ends() -> None:
    core = alone()
    (start,) = starts(core.ensure("x", SPEC, "asked", 0, 1))

    effects = core.terminate("x", "ref", 2)

    assert replies(effects) == [("asked", RetryLater())]
    assert stops(effects) == [StopProcess(start.run, Shutdown("terminated"))]
    core.on_ended(start.run, Shutdown("terminated"), 3)
    assert replies(core.flush()) == [("ref", ChildTerminated())]


def test_terminate_when_the_child_waits_for_its_name_then_it_ends_at_once() -> None:
    core = alone()
    run = run_child(core)
    core.on_ended(run, NameConflict("x", None, "names", process(B)), 2)

    core.terminate("x", "ref", 3)

    assert replies(core.flush()) == [("ref", ChildTerminated())]
    assert starts(core.on_tick(CONFLICT_RETRY_MS + 2)) == []


def test_terminate_of_a_stopping_duplicate_also_ends_the_lost_original() -> None:
    core = among(B)
    run = run_child(core, now_ms=2)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=1)]), 2)
    core.on_node_down(B, 3)

    assert core.terminate("x", "ref", 4) == []
    assert starts(core.on_ended(run, Shutdown("duplicate"), 5)) == []
    assert (replies(core.flush()), core.requests.which_children()) == ([("ref", ChildTerminated())], [])


def test_terminate_when_the_child_has_failed_then_it_can_be_ensured_again() -> None:
    core = alone()
    spec = replace(SPEC, max_restarts=0)
    run = run_child(core, spec=spec)
    core.on_ended(run, BOOM, 2)

    core.terminate("x", "ref", 3)

    assert replies(core.flush()) == [("ref", ChildTerminated())]
    (start,) = starts(core.ensure("x", spec, "again", 0, 3))
    core.on_started(start.run, process(A, 2), 4)
    assert core.requests.whereis("x") == process(A, 2)


@pytest.mark.parametrize("is_known", [False, True], ids=["record after the end", "record before the end"])
def test_terminate_on_a_frozen_node_spares_the_child_s_next_life(
    is_known: bool,
) -> None:
    core = among(B, C)
    run = run_child(core)
    core.terminate("x", "ref", 2)
    next_life = record("x", replica(B), created_ms=3_000, ended=2_000)  # b has ended the child of its lost owner
    if is_known:
        core.on_message(B, ChildrenUpdate(0, [next_life]), 5_000)
    core.on_ended(run, Shutdown("terminated"), 5_000)
    core.on_message(B, ChildrenUpdate(0, [next_life]), 5_000)
    assert core.table.children["x"] == next_life


@pytest.mark.parametrize("restart", ["transient", "temporary"])
def test_a_child_finishes_just_after_its_node_was_frozen_then_next_life_continues(restart: str) -> None:
    core = among(B, C)
    run = run_child(core, spec=replace(SPEC, restart=restart))
    next_life = record(
        "x", replica(B), created_ms=3_000, ended=2_000
    )  # the child was taken over, ended, and asked for again
    core.on_ended(run, Normal(), 5_000)
    core.on_message(B, ChildrenUpdate(0, [next_life]), 5_001)
    assert core.table.children["x"] == next_life


def test_terminated_child_stays_ended_when_a_late_record_arrives() -> None:
    core = among(B)
    run = run_child(core)
    core.terminate("x", "ref", 5)
    core.on_ended(run, Shutdown("terminated"), 6)
    core.on_tick(HALF_AN_HOUR_MS)

    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), generation=9)]), HALF_AN_HOUR_MS)

    assert core.requests.which_children() == []


# --- replicas exchange their records


def test_new_member_gets_an_end_that_no_other_member_has_acknowledged() -> None:
    core = among(B)
    run = starts(core.ensure("x", SPEC, "ref", 0, 1))[0].run
    core.on_started(run, process(A, run), 1)
    core.flush()
    core.terminate("x", "end", 2)
    core.on_ended(run, Shutdown("terminated"), 3)
    core.flush()
    core.on_node_up(C, 4)

    updates = sent(core.on_message(C, hello(C, C), 4), ChildrenUpdate)

    assert {child.state for _, update in updates for child in update.children} == {TERMINATED}


def test_end_is_sent_to_all_when_the_sender_of_an_update_did_not_know_it() -> None:
    core = among(B, C)
    run = run_child(core, now_ms=5)
    core.terminate("x", "end", 6)
    core.on_ended(run, Shutdown("terminated"), 6)
    core.flush()

    updates = sent(core.on_message(B, ChildrenUpdate(3, [record("x", replica(B), created_ms=4)]), 7), ChildrenUpdate)

    assert [(peer, update.children[0].ended) for peer, update in updates] == [(B, 6), (C, 6)]


@pytest.mark.parametrize(("number", "reached", "is_sent"), [(0, "abc", True), (1, "ab", True), (1, "abc", False)])
def test_newly_learned_end_is_sent_to_all_unless_the_sender_did_so(number: int, reached: str, is_sent: bool) -> None:
    core = among(B, C)
    living = record("x", replica(B))
    core.on_message(B, ChildrenUpdate(1, [living]), 1)
    core.on_message(B, Members(tuple(replica(f"{each}@host") for each in reached)), 1)

    updates = sent(
        core.on_message(B, ChildrenUpdate(number, [living.as_ended(TERMINATED, replica(B), 5)]), 5), ChildrenUpdate
    )

    assert [peer for peer, _ in updates] == ([B, C] if is_sent else [])


def test_node_up_when_called_twice_then_one_hello_is_sent() -> None:
    core = alone()

    assert [peer for peer, _ in sent(core.on_node_up(B, 0), SupervisorHello)] == [B]
    assert core.on_node_up(B, 0) == []


def test_new_replica_gets_the_missing_records_and_all_get_the_members() -> None:
    core = among(C)
    run_child(core)
    core.on_node_up(B, 1)

    effects = core.on_message(B, hello(B, B), 1)

    assert Emit(ReplicaJoined(replica(B))) in effects
    assert [child.id for child in sent(effects, ChildrenUpdate)[0][1].children] == ["x"]
    assert [peer for peer, _ in sent(effects, Members)] == [B, C]
    assert core.on_message(B, hello(B, B), 2) == []


def test_message_when_its_node_is_not_up_then_it_is_dropped() -> None:
    core = alone()

    assert core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1) == []
    assert core.requests.which_children() == []
    assert among(B).on_message(B, "noise", 1) == []


def test_digest_when_tables_differ_for_an_interval_then_they_are_compared() -> None:
    core = among(B)
    run_child(core)
    theirs = TableDigest(1)

    assert core.on_message(B, theirs, DIGEST_MS) == []
    assert sent(core.on_message(B, theirs, 2 * DIGEST_MS), CompareTables) == [(B, CompareTables(core.table.buckets))]
    assert core.on_message(B, TableDigest(core.table.digest()), 3 * DIGEST_MS) == []


def test_digest_when_the_table_changes_meanwhile_then_nothing_is_compared() -> None:
    core = among(B)
    core.on_message(B, TableDigest(1), DIGEST_MS)
    run_child(core)

    assert core.on_message(B, TableDigest(1), 2 * DIGEST_MS) == []


def test_compare_when_buckets_differ_then_their_records_are_sent_and_no_others() -> None:
    core = among(B)
    run_child(core, "x")
    run_child(core, "y")
    other = ReplicatedTable()
    other.merge(core.table.children["x"], 0)

    ((_, update),) = sent(core.on_message(B, CompareTables(other.buckets), 1), ChildrenUpdate)

    assert (update.number, [child.id for child in update.children]) == (0, ["y"])
    assert core.on_message(B, CompareTables(core.table.buckets), 1) == []


def test_tick_when_there_are_other_members_then_the_digest_is_sent_once_per_interval() -> None:
    core = among(B)

    assert core.on_tick(DIGEST_MS) == [Broadcast(TableDigest(core.table.digest()))]
    assert core.on_tick(DIGEST_MS + 1) == []
    assert core.deadline_ms() == 2 * DIGEST_MS
    assert alone().on_tick(DIGEST_MS) == []


# --- a replica crashes and the next one recovers


def test_recover_when_there_are_other_members_then_children_start_after_their_hello() -> None:
    before = among(B)
    run_child(before)
    core = ReplicatedSupervisor(replica(A, start=2), Pinned(A, B))

    core.recover(before, 10)
    assert starts(core.on_tick(10)) == []
    core.on_node_up(B, 11)
    assert [start.id for start in starts(core.on_message(B, hello(B, B), 11))] == ["x"]


def test_recover_starts_children_after_a_digest_interval_if_no_member_answers() -> None:
    for before, pause_ms in ((among(B), DIGEST_MS), (alone(), 0)):
        run_child(before)
        core = ReplicatedSupervisor(replica(A, start=2), Pinned(A, B))
        core.recover(before, 10)
        assert core.deadline_ms() <= 10 + pause_ms
        assert [start.id for start in starts(core.on_tick(10 + pause_ms))] == ["x"]


# --- leaving


def test_leave_when_children_run_then_they_end_and_others_take_them_over() -> None:
    core = among(B)
    run = run_child(core)

    effects = core.leave(2)

    assert sent(effects, Members) == [(B, Members(()))]
    assert stops(effects) == [StopProcess(run, Shutdown("leaving"))]
    assert core.ensure("y", SPEC, "ref", 0, 2) == [Respond("ref", Redirect("b@host"))]
    core.on_ended(run, Shutdown("leaving"), 3)
    assert core.requests.which_children() == [("x", B, STARTING)]
    given, update, leaving = core.left()
    assert given == Emit(ChildrenGiven({B: 1}, "this node stops"))
    assert leaving == Send(B, ReplicaLeaving(core.me))

    heir = among(A, node=B)
    assert [start.id for start in starts(heir.on_message(A, update.message, 4))] == ["x"]


def test_leave_when_a_peer_is_leaving_then_it_gets_no_new_children_and_keeps_its_own() -> None:
    core = among(B, order=(B, A))
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)

    assert core.on_message(B, Members(()), 2) == []

    assert core.members.nodes == (A, B)
    assert core.requests.whereis("x") == process(B)
    assert len(starts(core.ensure("y", SPEC, "ref", 0, 3))) == 1


def test_ensure_retries_until_the_child_of_a_leaving_node_has_moved() -> None:
    core = among(B, C)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)
    assert core.requests.ensured_pid("x") == process(B)

    core.on_message(B, Members(()), 2)
    assert core.requests.ensured_pid("x") is None
    assert replies(core.ensure("x", SPEC, "ref", 0, 3)) == [("ref", Redirect("b@host"))]  # it may still be busy there
    assert replies(core.ensure("x", SPEC, "ref", HOPS_MAX, 3)) == [("ref", RetryLater())]

    core.on_message(B, ChildrenUpdate(2, [record("x", replica(C), generation=2, pid=process(C))]), 4)
    assert core.requests.ensured_pid("x") == process(C)


def test_tombstones_stay_limited_when_children_end_faster_than_digests_drop_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.replicated_table.TOMBSTONES_MAX", 10)
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.replicated_table.DROPPED_MAX", 5)
    core = among(A, B)

    for number in range(50):
        ended = record(str(number), replica(B)).as_ended(TERMINATED, replica(B), 5)
        core.on_message(B, ChildrenUpdate(number + 1, [ended]), 5)

    assert list(core.table.children) == [str(number) for number in range(40, 50)]
