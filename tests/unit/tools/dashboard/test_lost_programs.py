"""Programs that start, end, freeze or are killed, and the stored queues that they leave behind."""

from dataclasses import replace

import pytest

from tests.unit.tools.dashboard.test_cluster_history import NAMES, add, report, summary
from zmqcluster.network.discovery.end_notes import KILLED, LEFT, ProgramEnd
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.dashboard.merged_events import EVENTS_MAX
from zmqcluster.tools.dashboard.view import GONE_MS
from zmqcluster.tools.monitoring.recent_events import Event
from zmqcluster.tools.monitoring.traffic.stored_queues import UNKNOWN_S, CountedQueue, QueueReport, StoreCounts
from zmqcluster.tools.monitoring.traffic.summary import Snapshot

A, B = NAMES[:2]
STEADY = "steady-client-1-000000@h"
WORK = [f"work-client-{pid}-000000@h" for pid in range(10, 15)]


def poll(history, clock_ms, starts_ms, *, frozen=(), killed=(), ends=(), events=None):
    """The programs of ``starts_ms`` answer. None has a peer."""
    kills = [ProgramEnd(clock_ms - 1_000, 1, 0, KILLED, name) for name in killed]
    history.add_host({*starts_ms, *frozen}, [*ends, *kills])
    reports = {
        name: replace(report(name, [], 0, events=(events or {}).get(name, ()), incarnation=ms << 8), children={})
        for name, ms in starts_ms.items()
    }
    history.add(clock_ms, {name: at(clock_ms, each) for name, each in reports.items()}, dict.fromkeys(reports, "up"))


def at(clock_ms, answer):
    return replace(answer, overview=replace(answer.overview, clock_ms=clock_ms))


def lost(history):
    return [each.full_name for each in history.view().clients if each.state == "down"]


def test_each_new_program_takes_the_place_of_one_lost_program_with_its_name():
    history = ClusterHistory()
    poll(history, 10_000, dict.fromkeys([STEADY, *WORK[:3]], 1))
    poll(history, 11_000, {STEADY: 1, WORK[2]: 1}, killed=WORK[:2])
    assert lost(history) == WORK[:2]
    poll(history, 12_000, {STEADY: 1, WORK[2]: 1, WORK[3]: 11_500, "other-client-9-000000@h": 11_500})
    assert len(lost(history)) == 1
    poll(history, 13_000, {STEADY: 1, WORK[2]: 1, WORK[3]: 11_500, WORK[4]: 12_500})
    assert summary(history) == ["All is well: 4 programs run."]


def test_a_loss_is_remembered_over_a_pause_and_one_during_the_pause_is_found():
    history = ClusterHistory()
    poll(history, 10_000, dict.fromkeys([STEADY, *WORK[:3]], 1))
    poll(history, 11_000, dict.fromkeys([STEADY, *WORK[1:3]], 1), killed=WORK[:1])
    history = history.resumed()
    poll(history, 60_000, {STEADY: 1}, killed=WORK[1:2])  # the third has ended, and has removed its entry
    assert lost(history) == WORK[:2]
    poll(history, 12_000 + GONE_MS, {STEADY: 1})
    assert lost(history) == WORK[1:2]
    poll(history, 61_000 + GONE_MS, {STEADY: 1})
    assert lost(history) == []


def test_a_kill_during_a_long_pause_has_its_own_age():
    history = ClusterHistory()
    poll(history, 10_000, {STEADY: 1, WORK[0]: 1})
    for age_s in (20, 21):
        history = history.resumed()
        poll(history, 5 * GONE_MS + 1000 * age_s, {STEADY: 1}, ends=[ProgramEnd(5 * GONE_MS, 1, 0, KILLED, WORK[0])])
        assert summary(history) == [f"work went down {age_s} s ago. Its process ended."]


@pytest.mark.parametrize("name", [WORK[0], "work@h"])
def test_an_exception_counts_although_a_peer_of_an_earlier_release_saw_the_program_leave(name):
    history = ClusterHistory()
    left = Event(1, 9_010, "node.down", "good", name, "left")
    poll(history, 10_000, {STEADY: 1}, ends=[ProgramEnd(9_000, 1, 0, "KeyError", name)], events={STEADY: [left]})
    assert summary(history) == ["work went down 1 s ago. It raised KeyError."]


@pytest.mark.parametrize(("starts_ms", "first"), [((1, 2_500, 3_500), "work keeps going down"), ((1, 1, 1), "All is")])
def test_three_losses_in_a_row_are_a_problem_after_a_restart_and_three_at_once_are_not(starts_ms, first):
    history = ClusterHistory()
    ends = [ProgramEnd(2_000 + 1_000 * index, ms, 0, "KeyError", WORK[index]) for index, ms in enumerate(starts_ms)]
    ends += [ProgramEnd(6_000, 5_000, 0, LEFT, WORK[3])]
    poll(history, 10_000, dict.fromkeys([WORK[4], "work-client-99-000000@h"], 9_000), ends=ends)
    assert [each[: len(first)] for each in summary(history)] == [first]


@pytest.mark.parametrize("name", [WORK[0], "work@h"])
def test_a_program_that_leaves_during_a_poll_is_never_down(name):
    history = ClusterHistory()
    poll(history, 10_000, {STEADY: 1, name: 1})
    history.add_host({STEADY}, [])
    history.add_own_event(Event(1, 10_900, "node.down", "good", name, "left"))
    steady = at(11_000, replace(report(STEADY, [], 0, incarnation=1 << 8), children={}))
    history.add(11_000, {STEADY: steady, name: None}, {STEADY: "up", name: "down"})
    assert summary(history) == ["All is well: one program runs."]


def test_a_new_program_does_not_take_a_second_place_after_a_pause():
    history = ClusterHistory()
    poll(history, 10_000, dict.fromkeys([STEADY, *WORK[:2]], 1))
    poll(history, 11_000, {STEADY: 1}, killed=WORK[:2])
    for clock_ms in (12_000, 20_000, 30_000):
        poll(history, clock_ms, {STEADY: 1, WORK[2]: 11_500})
        assert len(lost(history)) == 1
        history = history.resumed()


def test_a_script_that_has_ended_does_not_replace_a_program_without_a_name():
    worker, script = "client-20-000000@h", "client-21-000000@h"
    history = ClusterHistory()
    poll(history, 10_000, {STEADY: 1, worker: 1})
    poll(history, 12_000, {STEADY: 1, script: 11_500}, killed=[worker])
    history = history.resumed()
    poll(history, 20_000, {STEADY: 1, script: 11_500})
    assert lost(history) == []
    poll(history, 21_000, {STEADY: 1}, events={STEADY: [Event(1, 20_500, "node.down", "good", script, "left")]})
    assert lost(history) == [worker]


def test_a_flood_of_events_does_not_hide_a_loss():
    history = ClusterHistory()
    loss = Event(1, 9_000, "node.down", "bad", WORK[0], "went down: its heartbeats stopped")
    flood = [Event(2 + number, 9_500, "node.up", "good", f"n{number}@h", "is up") for number in range(EVENTS_MAX)]
    poll(history, 10_000, {STEADY: 1}, events={STEADY: [loss, *flood]})
    assert lost(history) == WORK[:1]


def test_a_named_bus_that_was_lost_before_the_first_poll_is_missing_beside_workers():
    history = ClusterHistory()
    loss = Event(1, 9_000, "node.down", "bad", WORK[0], "went down: its heartbeats stopped")
    add(history, 10_000, {A: report(A, [], events=[loss])})
    assert lost(history) == WORK[:1]


def test_a_node_that_is_killed_right_after_its_graceful_restart_is_down():
    history = ClusterHistory()
    left = Event(1, 5_000, "node.down", "good", B, "left")
    killed = Event(2, 9_000, "node.down", "bad", B, "went down: its process ended")
    add(history, 10_000, {name: report(name, NAMES[::2], events=[left, killed]) for name in NAMES[::2]})
    assert summary(history)[0].startswith("b went down")
    assert [(each.level, each.times) for each in history.view().events] == [("bad", 1), ("good", 1)]


def test_a_frozen_program_is_never_forgotten_and_its_counts_have_their_age():
    history = ClusterHistory()
    poll(history, 10_000, {STEADY: 1, WORK[0]: 1})
    poll(history, 10_000 + 2 * GONE_MS, {STEADY: 1}, frozen=WORK[:1])
    assert summary(history) == ["work is silent: frozen, busy, or without an inspector."]
    assert [each.age_s for each in history.view().clients] == [0, 2 * GONE_MS / 1000]


def test_a_restart_is_one_start_although_the_new_program_meets_all_others():
    history = ClusterHistory()
    poll(history, 50_000, dict.fromkeys(WORK, 1))
    met = [Event(number, 60_100, "node.up", "good", name, "is up") for number, name in enumerate(WORK, 1)]
    poll(history, 61_000, {STEADY: 60_000, **dict.fromkeys(WORK, 1)}, events={STEADY: met})
    assert [(each.about, each.text) for each in history.view().events] == [("steady", "is up")]


def test_a_node_that_is_back_after_a_partition_is_up_again():
    history = ClusterHistory()
    cut = Event(1, 50_000, "node.down", "bad", B, "went down: its heartbeats stopped")
    healed = Event(2, 60_000, "node.up", "good", B, "is up")
    add(history, 61_000, {A: report(A, [B], events=[cut, healed]), B: report(B, [A])})
    assert history.view().events[0].text == "is up"


@pytest.mark.parametrize(("waiting", "failed"), [(0, 0), (3, 0), (0, 2)])
def test_a_queue_that_nobody_counts_is_kept_for_a_while_and_its_dead_letters_until_the_next_count(waiting, failed):
    def counted(failed_count):
        queue = CountedQueue("shop", "mail", ("mail",), False, waiting, 0, failed_count, 1.0, "")
        return Snapshot({}, {}, queues={WORK[0]: QueueReport(StoreCounts("s", (queue,), 0, ()), 0.0, "", "s", members)})

    def show(clock_ms, names, snapshot):
        poll(history, clock_ms, dict.fromkeys(names, 1))
        history.add_traffic(snapshot)
        rows = [(each.programs, each.counted_ms) for each in history.view().bus.stored_queues]
        return rows, any("no program consumes the stored queue 'mail'" in each for each in summary(history))

    history, members = ClusterHistory(), (("shop", "mail"),)
    assert show(10_000, [STEADY, WORK[0]], counted(failed)) == ([(1, None)], False)
    history = history.resumed()
    assert show(11_000, [], Snapshot({}, {})) == ([(0, 10_000)], bool(waiting or failed))
    assert show(11_000 + GONE_MS, [STEADY], Snapshot({}, {}))[0] and "All is well" not in summary(history)[0]
    assert any(each.command for each in history.view().sentences) == bool(failed)
    later_ms = 11_000 + 1000 * UNKNOWN_S
    assert show(later_ms, [STEADY], Snapshot({}, {})) == (([(0, 10_000)], True) if failed else ([], False))
    assert show(later_ms + 1_000, [STEADY, WORK[0]], counted(0)) == ([(1, None)], False)
