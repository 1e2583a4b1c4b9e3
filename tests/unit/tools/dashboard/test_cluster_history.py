"""What the dashboard shows, made of the reports of the nodes."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

import pytest

from zmqcluster.native.ids import Pid
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.dashboard.view import GONE_MS, Sentence
from zmqcluster.tools.monitoring.inspect import CallInfo, NodeReport, Overview, PeerOverview, ProcessInfo
from zmqcluster.tools.monitoring.recent_events import Event

NAMES = ["a@10.0.0.1", "b@10.0.0.2", "c@10.0.0.3"]
SLOW = {"Donor.give": 0.0002, "Tax.file": math.inf}
UP = dict.fromkeys(NAMES, "up")


def report(
    name: str,
    peers: Sequence[str] = NAMES,
    workers: int = 4,
    queues: Sequence[ProcessInfo] = (),
    calls: Sequence[CallInfo] = (),
    events: Sequence[Event] = (),
    incarnation: int = 1,
) -> NodeReport:
    connected = tuple(PeerOverview(peer, "visible", "up", 1) for peer in peers if peer != name)
    overview = Overview(
        name, incarnation, 0, 10, workers, (*connected, PeerOverview("top-7@10.0.0.1", "hidden", "up", 1))
    )
    return NodeReport(overview, {"donors": workers}, tuple(queues), tuple(calls), tuple(events))


def process(name: str, queued: int) -> ProcessInfo:
    pid = Pid(NAMES[0], 1, 7)
    return ProcessInfo(pid, (name,), "Bank", "waiting", queued, None, 400, (), (), (), False, None, None)


def calls(ok: int, timeouts: int) -> CallInfo:
    return CallInfo("shop:Bank.charge", {"ok": ok, "timeout": timeouts}, {0.1: ok, math.inf: timeouts})


def add(history: ClusterHistory, clock_ms: int, reports: Mapping[str, NodeReport | None], ahead_ms: int = 0) -> None:
    """Add a look at nodes whose clocks are all ``ahead_ms``."""
    now = {
        name: report and replace(report, overview=replace(report.overview, clock_ms=clock_ms + ahead_ms))
        for name, report in reports.items()
    }
    history.add(clock_ms, now, UP)


def summary(history: ClusterHistory) -> list[str]:
    return [f"{sentence.what} {sentence.more}" for sentence in history.view().sentences]


@pytest.fixture
def history() -> ClusterHistory:
    return ClusterHistory()


def test_calls_that_mostly_raise_are_reported(history: ClusterHistory) -> None:
    for clock_ms, count in ((1_000, 0), (2_000, 6)):
        charges = CallInfo("shop:Bank.charge", {"ok": count // 2, "error": count, "exited": count // 6}, {})
        add(history, clock_ms, {name: report(name, calls=[charges] if name == NAMES[0] else ()) for name in NAMES})
    assert summary(history) == ["Calls to Bank.charge fail: 7 of 10 in the last minute raised an error."]


def test_all_is_well(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name) for name in NAMES})
    view = history.view()
    assert view.sentences == [Sentence("good", "All is well:", "3 nodes see each other, 12 workers run.")]
    assert [(node.name, node.seen_by, node.others) for node in view.nodes] == [("a", 2, 2), ("b", 2, 2), ("c", 2, 2)]
    assert {edge.state for edge in view.edges} == {"up"} and len(view.edges) == 3


def test_a_lost_node_is_reported_first_and_forgotten_after_a_while(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name, calls=[calls(0, 0)]) for name in NAMES})
    left = NAMES[:2]
    add(history, 22_000, {name: report(name, left, 6, calls=[calls(8, 2)]) for name in left})
    assert summary(history) == [
        "c went down 21 s ago. 12 workers run on the other 2.",
        "Calls to Bank.charge fail: 4 of 20 in the last minute timed out or were refused as Overloaded.",
    ]
    add(history, 2_000 + GONE_MS, {name: report(name, left) for name in left})
    assert [node.name for node in history.view().nodes] == ["a", "b"]


def test_the_workers_of_a_frozen_node_count_once(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name, calls=[calls(0, 0)]) for name in NAMES})
    alive = {name: report(name, calls=[calls(8, 2)]) for name in NAMES[:2]}
    add(history, 2_000, {**alive, NAMES[2]: None})
    silent = "c is silent: frozen, busy, or without an inspector. "
    assert summary(history)[1] == silent + "It ran 4 of the 12 workers."
    taken_over = {name: report(name, NAMES[:2], workers=6, calls=[calls(8, 2)]) for name in NAMES[:2]}
    add(history, 3_000, {**taken_over, NAMES[2]: None})
    assert summary(history)[0] == "c went down 2 s ago. 12 workers run on the other 2."
    assert [(node.state, node.workers) for node in history.view().nodes] == [("up", 6), ("up", 6), ("down", None)]
    add(history, 4_000, taken_over)  # it wakes up, and connects to the others before the dashboard
    add(history, 5_000, {name: report(name, workers=6) for name in NAMES[:2]})
    assert history.view().nodes[2].workers is None
    add(history, 6_000, {name: report(name, workers=count) for name, count in zip(NAMES, (6, 6, 0), strict=True)})
    assert summary(history) == ["All is well: 3 nodes see each other, 12 workers run."]


def test_a_node_that_was_frozen_and_woke_up_did_not_go_down(history: ClusterHistory) -> None:
    """It takes the others for dead when it wakes up, because it has heard nothing from them."""
    lost = Event(1, 8_000, "node.down", "bad", NAMES[2], "went down: its heartbeats stopped")
    broke = "went down: its process ended, or the connection broke"
    others = [Event(1 + number, 9_000, "node.down", "bad", name, broke) for number, name in enumerate(NAMES[:2])]
    for incarnation in (1_000 << 8, 8_500 << 8):  # still the same process, or started again
        reports = {name: report(name, events=[lost], incarnation=1) for name in NAMES[:2]}
        add(history, 10_000, {**reports, NAMES[2]: report(NAMES[2], events=others, incarnation=incarnation)})
        events = {event.about: event.text.partition("\n")[0] for event in history.view().events}
        ran_on = incarnation == 1_000 << 8
        assert events["a and b"] == "were unreachable from c: the connection broke"
        assert events["c"] == f"{'was unreachable' if ran_on else 'went down'}: its heartbeats stopped"


def test_a_node_that_does_not_answer_once_keeps_its_calls(history: ClusterHistory) -> None:
    first, last = (report(NAMES[0], calls=[counts]) for counts in (calls(0, 0), calls(8, 2)))
    for second, answer in enumerate((first, last, None)):
        add(history, 1_000 * second, {NAMES[0]: answer})
    assert [(row.count, row.timeouts) for row in history.view().calls] == [(10, 2)]


def test_a_loop_that_was_blocked_for_a_moment_is_no_sentence(history: ClusterHistory) -> None:
    for clock_ms, state in ((1_000, "up"), (2_000, "stalled"), (3_000, "stalled")):
        history.add(clock_ms, {NAMES[0]: report(NAMES[0], [])}, {NAMES[0]: state})
        assert ("is stalled" in summary(history)[0]) == (clock_ms == 3_000)


def test_a_node_that_was_lost_before_anybody_looked(history: ClusterHistory) -> None:
    lost = Event(1, 1_000, "node.down", "bad", NAMES[2], "went down: its process ended")
    for clock_ms in (11_000, 12_000):
        add(history, clock_ms, {name: report(name, NAMES[:2], events=[lost]) for name in NAMES[:2]})
    assert summary(history) == ["c went down 11 s ago. 8 workers run on the other 2. Its process ended."]


def test_a_node_that_left_gracefully_is_no_problem(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name) for name in NAMES})
    left = Event(1, 1_500, "node.down", "good", NAMES[2], "left")
    add(history, 2_000, {name: report(name, NAMES[:2], events=[left]) for name in NAMES[:2]})
    assert summary(history) == ["All is well: 2 nodes see each other, 8 workers run."]
    (event,) = history.view().events
    assert (event.about, event.text, event.by) == ("c", "left", NAMES[:2])


def test_a_cut_network_is_reported_with_its_sides(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name, NAMES[:2] if name != NAMES[2] else []) for name in NAMES})
    assert summary(history) == ["The network is partitioned: a b | c. They run 8 and 4 workers. Some may run twice."]
    add(history, 2_000, {name: report(name, [NAMES[0]] if name != NAMES[0] else NAMES) for name in NAMES})
    assert summary(history) == ["b and c do not see each other, though others see both."]


def test_a_mailbox_that_grows_and_a_node_that_does_not_answer(history: ClusterHistory) -> None:
    for second in range(4):
        queues = [process("bank <b>", 50 + 20 * second)]
        add(history, 1_000 * second, {NAMES[0]: report(NAMES[0], NAMES[:2], queues=queues), NAMES[1]: None})
    assert summary(history) == [
        "b is silent: frozen, busy, or without an inspector.",
        "bank <b> on a falls behind: 110 messages are queued, growing by 20/s.",
    ]
    add(history, 4_000, {NAMES[0]: None, NAMES[1]: None})
    assert [(row.process, row.queued, row.growth) for row in history.view().queues] == [("bank <b>", 110, 20)]


def test_a_blocked_loop_is_one_event_whoever_noticed_it(history: ClusterHistory) -> None:
    guess = Event(1, 1_000, "node.stalled", "look", NAMES[1], "has had its event loop blocked for 300 ms")
    known = Event(1, 3_000, "loop.stalled", "look", NAMES[1], "had its event loop blocked for 2.1 s", "File ...")
    add(history, 2_000, {name: report(name, events=[guess] if name != NAMES[1] else []) for name in NAMES})
    assert history.view().events[0].by == [NAMES[0], NAMES[2]]
    add(history, 4_000, {name: report(name, events=[known] if name == NAMES[1] else []) for name in NAMES})
    (event,) = history.view().events
    assert (event.text, event.detail, event.by) == ("had its event loop blocked for 2.1 s", "File ...", [NAMES[1]])


def test_duration_of_calls_is_that_of_the_last_minute(history: ClusterHistory) -> None:
    for second, ok in [(0, 1_000), (10, 1_400)]:
        add(history, second * 1_000, {NAMES[0]: report(NAMES[0], calls=[calls(ok, 0)])})
    (row,) = history.view().calls
    assert (row.method, row.count, row.rate, row.p50, row.p99) == ("Bank.charge", 400, 40.0, "100 ms", "100 ms")


def test_calls_that_take_longer_than_any_limit_are_the_slowest(history: ClusterHistory) -> None:
    for second, count in enumerate((0, 50)):
        each = [CallInfo(f"shop:{name}", {"ok": count}, {limit_s: count}) for name, limit_s in SLOW.items()]
        add(history, second * 1_000, {NAMES[0]: report(NAMES[0], calls=each)})
    assert [(row.method, row.p99) for row in history.view().calls] == [
        ("Tax.file", "> 6.6 s"),
        ("Donor.give", "0.2 ms"),
    ]


def test_the_calls_of_the_last_minute_are_not_those_before_a_pause(history: ClusterHistory) -> None:
    for second, timeouts in [(0, 0), (600, 5), (601, 5)]:
        add(history, second * 1_000, {NAMES[0]: report(NAMES[0], [], calls=[calls(0, timeouts)])})
    assert history.view().calls == []


def test_without_any_node_not_all_is_well(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name) for name in NAMES})
    nobody = ["No node can be reached: all known nodes are down, replaced, or cut off from the dashboard."]
    for clock_ms in (2_000, 3_000 + GONE_MS):
        add(history, clock_ms, {})
        assert summary(history)[:1] == nobody
    assert history.view().nodes == []


def test_a_node_that_only_others_see_is_not_shown_as_down(history: ClusterHistory) -> None:
    add(history, 1_000, {name: report(name) for name in NAMES[:2]})
    assert [node.name for node in history.view().nodes] == ["a", "b"]  # c has just started: it is about to be connected
    add(history, 2_000, {name: report(name) for name in NAMES[:2]})
    assert summary(history) == ["c is unreachable: the dashboard cannot connect, but other nodes can."]


def test_a_node_that_was_lost_and_is_seen_again_is_not_down(history: ClusterHistory) -> None:
    lost = Event(1, 1_000, "node.down", "bad", NAMES[2], "went down: its process ended")
    add(history, 11_000, {name: report(name, events=[lost]) for name in NAMES[:2]})
    assert summary(history) == ["All is well: 2 nodes see each other, 8 workers run."]


def test_many_lost_nodes_are_one_sentence(history: ClusterHistory) -> None:
    names = [f"n{number}@10.0.0.1" for number in range(8)]
    for second in (1, 2, 3):
        left = names[: 11 - 3 * second]
        history.add(second * 1_000, {name: report(name, left) for name in left}, dict.fromkeys(left, "up"))
    assert summary(history)[0] == "n2, n3, n4 and 3 more went down, the last 1 s ago. 8 workers run on the other 2."


def test_a_node_that_starts_again_under_its_name_reports_all_its_events(history: ClusterHistory) -> None:
    node, number = NAMES[0], 2
    old = Event(number, 900, "node.refused", "bad", "old", "was refused")
    add(history, 1_000, {node: report(node, [], events=[old])})
    events = [Event(each, 20_000, "node.refused", "bad", f"new{each}", "was refused") for each in (1, 2, 3)]
    for incarnation in (1, 2, 2):
        since = history.last_event(node)
        new = [event for event in events if event.number > since and incarnation == 2]
        add(history, 21_000, {node: report(node, [], events=new, incarnation=incarnation)})
    assert {event.about for event in history.view().events} == {"new1, new2, new3 and old"}


def test_clocks_that_differ_are_reported_and_change_no_event(history: ClusterHistory) -> None:
    up = [
        Event(1, 1_000, "node.up", "good", "d@10.0.0.4", "is up"),
        Event(2, 41_000, "node.up", "good", "d@10.0.0.4", ""),
    ]
    ahead = [replace(event, clock_ms=event.clock_ms + 60_000) for event in up]
    here, there = (report(name, NAMES[:2], events=events) for name, events in zip(NAMES, (up, ahead), strict=False))
    here, there = (
        replace(each, overview=replace(each.overview, clock_ms=clock_ms))
        for each, clock_ms in ((here, 50_000), (there, 110_000))
    )
    history.add(50_000, {NAMES[0]: here, NAMES[1]: there}, UP)
    assert [(event.clock_ms, event.by) for event in history.view().events] == [(41_000, NAMES[:2]), (1_000, NAMES[:2])]
    assert summary(history) == [
        "The clock of b is 60 s ahead of the dashboard's: synchronize both with NTP. "
        "Time decides which of two registrations of a name is kept."
    ]


def test_the_children_that_many_nodes_start_are_one_event_with_a_line_for_each(history: ClusterHistory) -> None:
    reports = {}
    for name in NAMES[:2]:
        taken = Event(1, 1_000, "supervisor.taken", "look", "donors", f"starts 7 workers of {NAMES[2]} on {name}")
        reports[name] = report(name, NAMES[:2], events=[taken])
    add(history, 2_000, reports)
    (event,) = history.view().events
    assert event.text.split("\n") == [
        "starts 14 workers of lost nodes on 2 nodes",
        f"starts 7 workers of {NAMES[2]} on a",
        f"starts 7 workers of {NAMES[2]} on b",
    ]


def refused(number: int, clock_ms: int, count: int, reason: str = "call_refused") -> Event:
    text = f"had {count:,} calls refused, too many were waiting"
    return Event(number, clock_ms, f"overload.{reason}", "bad", "Bank", text, "Call less often.")


def test_an_overload_is_one_sentence_with_the_sum_of_all_nodes_until_it_has_ended(history: ClusterHistory) -> None:
    for second in (1, 2, 3):
        events = {name: [refused(second, 1_000 * second, 900 * second)] for name in NAMES[:2]}
        add(history, 1_000 * second, {name: report(name, events=events.get(name, ())) for name in NAMES})
    what = "Bank: 5,400 calls refused, too many were waiting."
    assert summary(history) == [f"{what} On a and b, ongoing. Call less often."]
    assert [(event.by, event.times) for event in history.view().events] == [(NAMES[:2], 1)]
    add(history, 15_000, {name: report(name) for name in NAMES})
    assert summary(history) == [f"{what} On a and b, last seen 12 s ago. Call less often."]
    add(history, 34_000, {name: report(name) for name in NAMES})
    assert summary(history)[0].startswith("All is well")


def test_a_reason_of_a_later_release_is_reported_in_the_words_of_its_node(history: ClusterHistory) -> None:
    add(history, 1_000, {NAMES[0]: report(NAMES[0], [], events=[refused(1, 1_000, 7, "unknown")])})
    assert summary(history) == ["Bank: 7 calls refused, too many were waiting. On a, ongoing. Call less often."]
