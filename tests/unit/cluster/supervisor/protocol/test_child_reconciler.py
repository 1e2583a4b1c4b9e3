"""Reconciler of a cluster supervisor: restarts, take-overs from a lost node, and duplicates after a heal."""

from copy import replace
from typing import Any

import pytest

from tests.support.protocols.cluster_supervisors import (
    BOOM,
    SPEC,
    A,
    B,
    C,
    all_steps,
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
from zmqcluster.cluster.supervisor.protocol.child_moves import MOVES_MAX
from zmqcluster.cluster.supervisor.protocol.child_reconciler import STEP_CHILDREN_MAX, UNREACHABLE_MS_MAX
from zmqcluster.cluster.supervisor.protocol.child_record import (
    FAILED,
    FINISHED,
    RUNNING,
    STARTING,
    TERMINATED,
    WAITING,
    ChildRecord,
    revokes,
)
from zmqcluster.cluster.supervisor.protocol.child_restarts import CONFLICT_MS_MAX, CONFLICT_RETRY_MS
from zmqcluster.cluster.supervisor.protocol.child_updates import RECENT_MS, UPDATE_CHILDREN_MAX
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import DIGEST_MS, STABLE_DIGESTS, ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildFailed,
    ChildrenUpdate,
    FirstStartFailed,
    Members,
    RestartLimitReached,
    TableDigest,
)
from zmqcluster.exits import NameConflict, Normal, Shutdown
from zmqcluster.network.protocol.effects import Effect, Emit, Respond
from zmqcluster.network.protocol.restart_policy import IGNORED, PAUSE_MS_MAX

CONFLICT = NameConflict("x", None, "names", process(B))

# --- a child ends


def crash_up_to_the_limit(core: ReplicatedSupervisor, run: int) -> int:
    """Crash and restart the child ``max_restarts`` times; return the number of its last run."""
    for _ in range(SPEC.max_restarts):
        (start,) = starts(core.on_ended(run, BOOM, 10))
        run = start.run
        core.on_started(run, process(A, run), 10)
    return run


@pytest.mark.parametrize(
    ("restart", "reason", "is_restarted"),
    [
        ("permanent", Normal(), True),
        ("permanent", BOOM, True),
        ("transient", Normal(), False),
        ("transient", Shutdown("x"), False),
        ("transient", BOOM, True),
        ("temporary", Normal(), False),
        ("temporary", BOOM, False),
    ],
)
def test_end_then_the_restart_type_decides_whether_the_child_starts_again(
    restart: str, reason: Any, is_restarted: bool
) -> None:
    core = alone()
    run = run_child(core, spec=replace(SPEC, restart=restart))

    effects = core.on_ended(run, reason, 2)

    assert len(starts(effects)) == is_restarted
    assert [state for _, _, state in core.requests.which_children()] == ([STARTING] if is_restarted else [])
    assert core.on_ended(run, reason, 3) == []


def test_end_when_a_child_ends_too_often_then_it_alone_has_failed_and_stays_so() -> None:
    """It stays on its node: only a failed start moves a child."""
    core = among(B, C)
    run_child(core, "good")
    run = crash_up_to_the_limit(core, run_child(core, "bad"))

    effects = core.on_ended(run, BOOM, 11)

    assert effects == [Emit(ChildFailed("bad", BOOM))]
    assert core.requests.which_children() == [("bad", A, FAILED), ("good", A, RUNNING)]
    assert replies(core.ensure("bad", SPEC, "ref", 0, 12)) == [("ref", RestartLimitReached(3, 5_000))]


def test_end_when_the_restarts_are_far_apart_then_the_child_does_not_fail() -> None:
    core = alone()
    run = run_child(core)

    for number in range(3 * SPEC.max_restarts):
        (start,) = starts(core.on_ended(run, BOOM, number * SPEC.max_restarts_ms))
        run = start.run
        core.on_started(run, process(A, run), number * SPEC.max_restarts_ms)


def test_end_when_restarts_fail_then_they_count_and_the_waiting_caller_gets_a_reply() -> None:
    core = alone()
    run = run_child(core)
    (start,) = starts(core.on_ended(run, BOOM, 2))
    core.ensure("x", SPEC, "ref", 0, 2)

    now_ms = 2
    for _ in range(SPEC.max_restarts - 1):
        assert starts(core.on_ended(start.run, BOOM, now_ms)) == []
        now_ms += SPEC.max_restarts_ms // (2 * SPEC.max_restarts)
        assert starts(core.on_tick(now_ms - 1)) == []
        (start,) = starts(core.on_tick(now_ms))
    effects = core.on_ended(start.run, BOOM, now_ms)

    assert replies(effects) == [("ref", RestartLimitReached(3, 5_000))]
    assert core.requests.which_children() == [("x", A, WAITING)]
    assert replies(core.ensure("x", SPEC, "late", 0, now_ms)) == [("late", RestartLimitReached(3, 5_000))]


# --- a child does not start


def taken_over(core: ReplicatedSupervisor) -> int:
    """Let the core take over "x" from C, which was lost; return the number of its start."""
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)
    (start,) = starts(lose(core, C, B))
    return start.run


def test_failed_start_moves_to_the_next_node_and_pauses_after_the_last() -> None:
    core, other = among(B, C), among(A, node=B)

    ((_, update),) = sent([*core.on_ended(taken_over(core), BOOM, 11), *core.flush()], ChildrenUpdate)
    (start,) = starts(other.on_message(A, update, 11))

    assert [(child.owner, child.state) for child in update.children] == [(replica(B), STARTING)]
    assert starts(other.on_ended(start.run, BOOM, 12)) == []
    assert starts(other.on_tick(12)) == []
    ((_, update),) = sent(other.on_tick(12 + SPEC.max_restarts_ms), ChildrenUpdate)
    assert [start.id for start in starts(core.on_message(B, update, 6_000))] == ["x"]


def test_start_when_the_next_node_succeeds_then_the_child_runs_there() -> None:
    core, other = among(B, C), among(A, node=B)
    ((_, update),) = sent([*core.on_ended(taken_over(core), BOOM, 11), *core.flush()], ChildrenUpdate)
    (start,) = starts(other.on_message(A, update, 11))

    ((_, update),) = sent([*other.on_started(start.run, process(B), 12), *other.flush()], ChildrenUpdate)
    core.on_message(B, update, 12)

    assert core.requests.whereis("x") == other.requests.whereis("x") == process(B)


def test_start_when_a_node_joins_then_it_tries_at_once() -> None:
    core = alone()
    run = run_child(core)
    (start,) = starts(core.on_ended(run, BOOM, 2))
    core.on_ended(start.run, BOOM, 2)

    core.on_node_up(B, 3)
    effects = core.on_message(B, hello(B, B), 3)

    given = [child for _, update in sent(effects, ChildrenUpdate) for child in update.children]
    assert (given[-1].owner, given[-1].state) == (replica(B), STARTING)


def test_start_when_it_fails_for_long_then_the_pauses_grow_and_end_when_it_succeeds() -> None:
    core = alone()
    run = run_child(core)
    (start,) = starts(core.on_ended(run, BOOM, 0))
    now_ms, pauses, failed = 0, [], []
    for _ in range(12):
        failed += [each for each in core.on_ended(start.run, BOOM, now_ms) if isinstance(each, Emit)]
        began_ms = now_ms
        while not (started := starts(core.on_tick(now_ms))):
            now_ms = max(core.deadline_ms(), now_ms + 1)
        pauses.append(now_ms - began_ms)
        (start,) = started

    assert pauses == sorted(pauses)
    assert pauses[:3] == [833] * 3
    assert pauses[-1] == PAUSE_MS_MAX
    assert failed == [Emit(ChildFailed("x", BOOM, is_repeated=True))]
    core.on_started(start.run, process(A, start.run), now_ms)
    assert core.requests.which_children() == [("x", A, RUNNING)]


# --- the name is taken


def test_end_when_the_name_is_taken_then_the_start_is_repeated_and_does_not_count() -> None:
    core = alone()
    run = run_child(core, spec=replace(SPEC, restart="transient"))
    core.on_tick(1)
    now_ms = 2

    for _ in range(SPEC.max_restarts + 1):
        assert starts(core.on_ended(run, CONFLICT, now_ms)) == []
        assert core.deadline_ms() == now_ms + CONFLICT_RETRY_MS or now_ms + CONFLICT_RETRY_MS > DIGEST_MS
        now_ms += CONFLICT_RETRY_MS
        (start,) = starts(core.on_tick(now_ms))
        run = start.run
    core.on_started(run, process(A, run), now_ms)

    assert core.requests.which_children() == [("x", A, RUNNING)]


def test_end_when_the_name_stays_taken_then_the_child_has_failed() -> None:
    core = alone()
    run = run_child(core)
    core.on_ended(run, CONFLICT, 2)
    (start,) = starts(core.on_tick(CONFLICT_RETRY_MS + 2))

    core.on_ended(start.run, CONFLICT, CONFLICT_MS_MAX + 3)

    assert core.requests.which_children() == [("x", A, FAILED)]


def test_end_when_the_name_is_taken_again_much_later_then_the_start_is_repeated() -> None:
    core = alone()
    run = run_child(core)
    core.on_ended(run, CONFLICT, 2)
    (start,) = starts(core.on_tick(CONFLICT_RETRY_MS + 2))
    core.on_started(start.run, process(A, start.run), CONFLICT_RETRY_MS + 2)

    core.on_ended(start.run, CONFLICT, 2 * CONFLICT_MS_MAX)

    assert core.requests.which_children() == [("x", A, STARTING)]


def test_nothing_starts_when_another_node_has_taken_the_child_and_its_name() -> None:
    core = among(B)
    run = run_child(core)
    core.on_ended(run, CONFLICT, 2)

    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), generation=2)]), 3)

    assert starts(core.on_tick(CONFLICT_RETRY_MS + 2)) == []
    assert core.requests.whereis("x") == process(B)


# --- a node is lost


def test_loss_when_placement_chooses_this_node_then_it_starts_the_next_generation() -> None:
    core = among(B, C)
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C)), record("y", replica(B))]), 1)

    effects = lose(core, C, B)

    (start,) = starts(effects)
    assert (start.id, start.spec) == ("x", SPEC)
    assert sent(effects, ChildrenUpdate) == []
    core.on_started(start.run, process(A), 11)
    (taken,) = sent(core.flush(), ChildrenUpdate)[0][1].children
    assert (taken.since, taken.owner, taken.state, taken.pid) == (2, core.me, RUNNING, process(A))
    assert start.rank == taken.rank > record("x", replica(C)).rank
    assert core.requests.whereis("x") == process(A)


def test_loss_when_placement_chooses_another_node_then_nothing_starts_here() -> None:
    core = among(B, C, order=(C, B, A))
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)

    assert starts(lose(core, C, B)) == []


def test_failover_waits_while_a_peer_still_reaches_the_node() -> None:
    core = among(B, C)
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)

    assert starts(core.on_node_down(C, 2)) == []
    assert starts(core.on_message(B, Members((replica(A), replica(B))), 3)) != []


def test_failover_begins_when_the_peer_that_reached_the_node_is_lost_too() -> None:
    core = among(B, C)
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)
    core.on_node_down(C, 2)

    assert [start.id for start in starts(core.on_node_down(B, 3))] == ["x"]


def test_failover_relays_a_recent_record_to_the_next_owner() -> None:
    """Placement chooses B for a child whose record C has sent only to A."""
    core = among(B, C, order=(B, A, C))
    core.on_message(C, ChildrenUpdate(1, [record("old", replica(C))]), 1)
    core.on_message(C, ChildrenUpdate(2, [record("x", replica(C)), record("theirs", replica(B))]), 2 + RECENT_MS)
    core.on_message(B, Members((replica(A), replica(B))), 2 + RECENT_MS)

    updates = sent(core.on_node_down(C, 3 + RECENT_MS), ChildrenUpdate)

    assert [(peer, [child.id for child in update.children]) for peer, update in updates] == [(B, ["x"])]


@pytest.mark.parametrize(("later", "relayed"), [([], ["ended"]), (["y"], ["x", "ended", "y"])])
def test_failover_relays_only_ends_while_the_digests_are_equal(later: list[str], relayed: list[str]) -> None:
    core = among(B, C, order=(B, A, C))
    ended = record("ended", replica(C))
    ended = ended.as_ended(TERMINATED, replica(C), ended.created_ms)
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C)), ended]), 1)
    core.on_message(B, TableDigest(core.table.digest()), 2)
    core.on_message(C, ChildrenUpdate(2, [record(each, replica(C)) for each in later]), 3)
    core.on_message(B, Members((replica(A), replica(B))), 4)

    updates = sent(core.on_node_down(C, 5), ChildrenUpdate)

    assert [child.id for _, update in updates for child in update.children] == relayed


def test_loss_when_thousands_of_updates_are_recent_then_they_are_relayed_in_steps() -> None:
    core = among(B, C, order=(B, A, C))
    core.on_message(C, ChildrenUpdate(1, [record(f"x{number}", replica(C)) for number in range(1_200)]), 1)
    core.on_message(B, Members((replica(A), replica(B))), 2)

    effects = core.on_node_down(C, 3)
    assert [len(update.children) for _, update in sent(effects, ChildrenUpdate)] == [UPDATE_CHILDREN_MAX]
    updates = [update for _, update in sent(all_steps(core, effects), ChildrenUpdate)]

    assert {child.id for update in updates for child in update.children} == {f"x{number}" for number in range(1_200)}


def test_further_large_updates_in_one_turn_wait_for_the_next_step() -> None:
    core = among(B)
    for_this_node = [
        [record(f"{update} {number}", replica(A), state=STARTING, pid=None) for number in range(UPDATE_CHILDREN_MAX)]
        for update in range(10)
    ]

    effects = [core.on_message(B, ChildrenUpdate(0, children), 1) for children in for_this_node]
    assert [len(starts(each)) for each in effects] == [UPDATE_CHILDREN_MAX, *[0] * 9]
    assert len(starts(all_steps(core, effects[0]))) == 10 * UPDATE_CHILDREN_MAX


def test_failover_keeps_a_process_ensured_before_the_old_record_arrived() -> None:
    core = among(B)
    run = run_child(core, now_ms=100)

    effects = core.on_message(B, ChildrenUpdate(1, [record("x", replica(C), created_ms=50)]), 101)

    assert (starts(effects), stops(effects)) == ([], [])
    assert core.requests.whereis("x") == process(A, run)
    ((_, update),) = sent(effects, ChildrenUpdate)
    assert [(child.created_ms, child.owner, child.state) for child in update.children] == [(50, replica(A), RUNNING)]


def test_failover_when_a_replica_exits_without_a_successor() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)
    core.on_tick(1)

    assert core.on_replica_down(replica(B), 2) == []
    assert core.deadline_ms() == 1 + DIGEST_MS
    assert starts(core.on_tick(1 + DIGEST_MS)) == []
    assert [start.id for start in starts(core.on_tick(2 + DIGEST_MS))] == ["x"]


def test_loss_when_a_replica_ends_and_another_follows_then_its_children_stay_there() -> None:
    core = among(B, order=(B, A))
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)
    core.on_replica_down(replica(B), 2)

    assert starts(core.on_message(B, hello(B, B, start=2), 3)) == []
    assert starts(core.on_tick(2 + DIGEST_MS)) == []


def test_failover_when_the_node_returns_with_another_replica() -> None:
    core = among(B, C)
    core.on_message(C, ChildrenUpdate(1, [record("x", replica(C))]), 1)
    core.on_node_down(C, 2)
    core.on_node_up(C, 3)

    effects = core.on_message(C, hello(C, C, start=2), 3)

    assert [start.id for start in starts(effects)] == ["x"]  # although B still reports that it reaches the earlier one


def temporary_child_away() -> tuple[ReplicatedSupervisor, ChildRecord]:
    """Lose the node of a temporary child; return the replica that is left, and the child's record."""
    core = among(B)
    child = record("x", replica(B), spec=replace(SPEC, restart="temporary"))
    core.on_message(B, ChildrenUpdate(1, [child]), 1)

    effects = core.on_node_down(B, 2)

    assert (starts(effects), core.requests.which_children(), core.requests.whereis("x")) == ([], [], None)
    return core, child


def test_loss_when_the_child_is_temporary_then_it_is_not_taken_over() -> None:
    core, _ = temporary_child_away()

    core.on_node_up(B, 3)
    core.on_message(B, hello(B, B), 3)

    assert (core.requests.which_children(), core.requests.whereis("x")) == ([("x", B, RUNNING)], process(B))
    core.on_tick(UNREACHABLE_MS_MAX + 3)
    assert core.requests.whereis("x") == process(B)


def test_a_leaving_node_does_not_pass_on_a_temporary_child_that_has_run() -> None:
    core = alone()
    run = run_child(core, "x", replace(SPEC, restart="temporary"))
    core.leave(2)
    core.on_ended(run, Shutdown("leaving"), 3)  # there is no other node yet
    core.on_node_up(B, 4)
    core.on_message(B, hello(B, A), 4)
    core.on_message(B, Members((replica(A), replica(B))), 4)

    core.reconciler.reconcile("x", 5)

    assert core.table.children["x"].owner == replica(A)


def test_ensuring_an_unreachable_temporary_child_ends_its_old_life() -> None:
    core, child = temporary_child_away()

    (start,) = starts(core.ensure("x", SPEC, "ref", 0, 3))
    core.on_started(start.run, process(A), 4)
    core.on_node_up(B, 5)
    core.on_message(B, ChildrenUpdate(1, [child]), 5)

    assert core.requests.whereis("x") == process(A)
    assert revokes(core.table.children["x"], child)


def test_loss_when_a_temporary_child_stays_away_then_it_has_ended() -> None:
    core, _ = temporary_child_away()

    core.on_tick(UNREACHABLE_MS_MAX + 1)
    assert not core.table.children["x"].has_ended
    core.on_tick(UNREACHABLE_MS_MAX + 2)
    assert core.table.children["x"].has_ended


def test_loss_when_init_returns_ignore_on_the_new_node_then_the_child_has_finished() -> None:
    core = among(B)
    core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 1)
    (start,) = starts(core.on_node_down(B, 2))
    core.ensure("x", SPEC, "ref", 0, 3)

    assert core.on_ended(start.run, IGNORED, 4) == [Respond("ref", FirstStartFailed(IGNORED))]
    assert core.requests.which_children() == []


def test_loss_when_the_child_had_finished_or_failed_then_it_is_not_started() -> None:
    core = among(B)
    finished = record("x", replica(B)).as_ended(FINISHED, replica(B), 5)
    core.on_message(B, ChildrenUpdate(1, [finished, record("y", replica(B), state=FAILED, pid=None)]), 6)

    assert starts(core.on_node_down(B, 7)) == []
    assert core.requests.which_children() == [("y", B, FAILED)]


def test_failover_of_1000_children_takes_steps_and_few_messages() -> None:
    core = among(B, C)
    records = [record(f"x{number}", replica(C)) for number in range(1_000)]
    core.on_message(C, ChildrenUpdate(1, records), 1)

    lose(core, C, B)
    effects = core.continue_reconciling(10)
    assert len(starts(effects)) == STEP_CHILDREN_MAX
    taken = starts(all_steps(core, effects))
    assert len(taken) == 1_000
    for start in taken:
        core.on_started(start.run, process(A), 11)

    updates = [update for _, update in sent(core.flush(), ChildrenUpdate)]
    full = 1_000 // UPDATE_CHILDREN_MAX
    assert [len(update.children) for update in updates] == [UPDATE_CHILDREN_MAX] * full
    assert [update.number > 0 for update in updates] == [*[False] * (full - 1), True]


def test_loss_when_a_child_ends_before_its_turn_comes_then_it_is_not_taken_over() -> None:
    core = among(B, C)
    children = [record(f"x{number}", replica(C)) for number in range(2 * STEP_CHILDREN_MAX)]
    core.on_message(C, ChildrenUpdate(1, children), 1)
    effects = lose(core, C, B)
    while not starts(effects):  # the records of the lost node are relayed first
        effects += core.continue_reconciling(10)

    ended = [child.as_ended(TERMINATED, replica(B), 10) for child in children]
    effects = all_steps(core, [*effects, *core.on_message(B, ChildrenUpdate(1, ended), 11)])

    assert len(starts(effects)) == len(stops(effects)) == STEP_CHILDREN_MAX


# --- a split heals


def healed(core: ReplicatedSupervisor, *lost: str) -> tuple[list[Effect], ChildRecord]:
    """The core runs x, loses these nodes and finds that the first of them has taken x over; return what follows."""
    run_child(core)
    child = core.table.children["x"]
    for node in lost:
        core.on_node_down(node, 3_000)
    core.on_tick(9_000)
    for node in lost:
        core.on_node_up(node, 10_000)
        core.on_message(node, hello(node, *lost), 10_000)
    taken = child.taken_over(replica(lost[0])).next_version(RUNNING, process(lost[0]))
    return core.on_message(lost[0], ChildrenUpdate(1, [taken]), 10_001), taken


def test_heal_when_the_majority_has_taken_the_child_over_then_the_process_here_ends() -> None:
    core = among(B, C)

    effects, _ = healed(core, B, C)

    ((run, reason),) = [(stop.run, stop.reason) for stop in stops(effects)]
    assert reason == Shutdown("duplicate")
    assert starts(core.on_ended(run, reason, 10_002)) == []
    assert core.requests.whereis("x") == process(B)


@pytest.mark.parametrize("others", [(B, C), (B,)])
def test_heal_when_no_majority_has_taken_the_child_over_then_the_process_here_stays(
    others: tuple[str, ...],
) -> None:
    core = among(*others)

    effects, taken = healed(core, B)

    assert stops(effects) == []
    assert core.requests.whereis("x") == process(A, 1)
    other = among(A, node=B, order=(B, A))
    run = run_child(other, now_ms=1)
    other.on_message(A, ChildrenUpdate(0, [taken]), 1)
    assert [stop.run for stop in stops(other.on_message(A, sent(effects, ChildrenUpdate)[0][1], 2))] == [run]


def test_heal_when_members_are_stable_again_then_this_node_is_no_minority() -> None:
    core = among(B, C)
    healed(core, B, C)
    assert core.members.is_minority

    core.on_tick(10_000 + STABLE_DIGESTS * DIGEST_MS)

    assert not core.members.is_minority


def test_heal_when_generations_are_equal_then_the_smaller_node_keeps_the_child() -> None:
    core = among(B)
    run_child(core, now_ms=1)

    assert stops(core.on_message(B, ChildrenUpdate(1, [record("x", replica(B))]), 2)) == []
    assert core.requests.whereis("x") == process(A)


@pytest.mark.parametrize("theirs", [{"generation": 2}, {"created_ms": 4}], ids=["taken over", "asked for first"])
def test_heal_keeps_the_process_here_if_the_child_failed_on_the_other_node(theirs: dict[str, int]) -> None:
    core = among(B)
    run_child(core, now_ms=5)
    failed = record("x", replica(B), state=FAILED, pid=None, **{"created_ms": 5, **theirs})

    effects = core.on_message(B, ChildrenUpdate(1, [failed]), 6)

    assert stops(effects) == []
    assert core.requests.which_children() == [("x", A, RUNNING)]
    (written,) = sent(effects, ChildrenUpdate)[0][1].children
    assert (written.since, written.owner, written.pid) == (1, core.me, process(A))


def test_child_restarts_after_its_duplicate_stops_if_the_new_owner_is_lost() -> None:
    core = among(B)
    run = run_child(core, now_ms=5)
    assert len(stops(core.on_message(B, ChildrenUpdate(1, [record("x", replica(B), created_ms=4)]), 6))) == 1

    assert starts(core.on_node_down(B, 7)) == []
    (start,) = starts(core.on_ended(run, Shutdown("duplicate"), 8))
    assert start.id == "x"


# --- children that move


def test_redistribution_when_moving_children_are_terminated_then_the_next_ones_move() -> None:
    core = among(B, order=(A, B))
    runs = [run_child(core, f"x{number}") for number in range(2 * MOVES_MAX)]
    core.selection._placement.order = (B, A)  # type: ignore[attr-defined]

    moving = stops(core.moves.redistribute(2))
    assert [stop.run for stop in moving] == runs[:MOVES_MAX]
    for number in range(MOVES_MAX):
        core.terminate(f"x{number}", "ref", 3)
    following = [stop for run in runs[:MOVES_MAX] for stop in stops(core.on_ended(run, Shutdown("x"), 4))]

    assert [stop.run for stop in following] == runs[MOVES_MAX:]


def test_redistribute_when_there_are_many_children_then_they_are_placed_in_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.child_moves.STEP_CHILDREN_MAX", 2)
    core = among(B)
    runs = [run_child(core, f"x{number}") for number in range(5)]
    monkeypatch.setattr(type(core.selection), "chosen", lambda _, child_id, spec: B if child_id == "x4" else A)

    assert core.moves.redistribute(2) == core.moves.on_tick(3) == []
    assert [stop.run for stop in stops(core.moves.on_tick(4))] == runs[-1:]
    assert core.moves.on_tick(5) == []


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.child_reconciler.STEP_ENDS_MAX", 2)


@pytest.mark.usefixtures("small_steps")
def test_leave_stops_children_in_steps_including_one_that_restarts_meanwhile() -> None:
    core = among(B)
    runs = [run_child(core, f"x{number}") for number in range(5)]

    effects = core.leave(2)
    assert [stop.run for stop in stops(effects)] == runs[:2]
    (restarted,) = starts(core.on_ended(runs[4], BOOM, 3))
    effects = all_steps(core, effects)

    assert [stop.run for stop in stops(effects)] == [*runs[:4], restarted.run]
    assert not core.is_ending


@pytest.mark.usefixtures("small_steps")
def test_quorum_regained_midway_keeps_the_remaining_children_running() -> None:
    core = alone()
    runs = [run_child(core, f"x{number}") for number in range(5)]
    effects = core.reconciler.suspend(11)
    assert [stop.run for stop in stops(effects)] == runs[:2]

    effects += core.reconciler.resume(12)
    for run in runs[:2]:
        effects += core.on_ended(run, Shutdown("no quorum"), 13)
    effects = all_steps(core, effects, 14)

    assert [stop.run for stop in stops(effects)] == runs[:2]
    assert [start.id for start in starts(effects)] == ["x0", "x1"]


def test_quorum_when_it_returns_then_a_child_begins_without_failures() -> None:
    core = alone()
    run = crash_up_to_the_limit(core, run_child(core))
    core.reconciler.suspend(11)
    core.on_ended(run, Shutdown("no quorum"), 12)

    (start,) = starts(core.reconciler.resume(13))

    assert core.reconciler.runs.by_id["x"].failures == 0
    assert core.on_ended(start.run, BOOM, 14) == []
    assert core.requests.which_children() == [("x", A, STARTING)]
