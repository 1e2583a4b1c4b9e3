"""What several nodes tell of one change is one event."""

from zmqcluster.tools.dashboard.merged_events import EVENTS_MAX, SAME_MS, MergedEvents, join_nodes
from zmqcluster.tools.monitoring.recent_events import Event


def up(about: str, clock_ms: int = 1_000) -> Event:
    return Event(1, clock_ms, "node.up", "good", about, "is up")


def test_the_oldest_event_is_forgotten_and_can_be_reported_again() -> None:
    events = MergedEvents()
    for number in range(EVENTS_MAX + 1):
        events.add("a", up(f"n{number}"))
    for about in ("n0", "n2"):
        events.add("b", up(about))
    found = {event.about: event.by for event in events.since(0, "node.up")}
    assert len(found) == EVENTS_MAX
    assert (found["n0"], found["n2"], "n1" in found) == (["b"], ["a", "b"], False)


def test_a_repetition_is_counted_and_a_later_one_is_another_event() -> None:
    events = MergedEvents()
    for clock_ms in (1_000, 2_000, 1_000 + SAME_MS):
        events.add("a", up("b", clock_ms))
    assert [(event.clock_ms, event.times) for event in events.newest()] == [(1_000 + SAME_MS, 1), (1_000, 2)]


def test_one_refusal_is_one_event_however_often_and_of_however_many_nodes() -> None:
    events = MergedEvents()
    for number in range(9):
        events.add("a", Event(1, number * 60_000, "node.refused", "bad", f"n{number % 3}", "was refused: cookie"))
    events.add("a", Event(1, 0, "node.refused", "bad", "n0", "was refused: too old"))
    repeated, other = join_nodes(events.newest())
    assert (repeated.about, repeated.clock_ms, repeated.times) == ("n0, n1 and n2", 480_000, 3)
    assert other.text == "was refused: too old"


def test_an_overload_on_many_nodes_is_one_event_with_their_sum() -> None:
    events = MergedEvents()
    for node in "abc":
        events.add(node, Event(1, 1_000, "overload.message_invalid", "look", "plant", "had 400 messages"))
    (event,) = join_nodes(events.newest())
    assert event.text.startswith("had 1,200 ")
    assert event.by == ["a", "b", "c"]


def test_nodes_that_start_together_are_one_event() -> None:
    events = MergedEvents()
    for number in range(6):
        events.add("a", up(f"n{number}", 1_000 + number))
    events.add("a", up("late", 1_000 + 2 * SAME_MS))
    events.add("b", up("n5"))
    late, together = join_nodes(events.newest())
    assert (late.about, late.text) == ("late", "is up")
    assert (together.about, together.by) == ("n0, n1, n2 and 3 more", ["a", "b"])
    assert together.text == "are up\nn0, n1, n2, n3, n4, n5"


def test_crashes_are_counted_by_their_class_on_all_nodes() -> None:
    events = MergedEvents()
    for node, reason in (("a", "KeyError: 1"), ("a", "ValueError: x"), ("b", "KeyError: 2"), ("a", "KeyError: 3")):
        events.add(node, Event(1, 1_000, "gen_server.terminated", "bad", "Pricer", f"crashed: {reason}"))
    assert [(each.text, each.times) for each in events.newest()] == [
        ("crashed: KeyError: 1", 3),
        ("crashed: ValueError: x", 1),
    ]


def test_nodes_that_hang_together_are_one_event_with_their_stacks() -> None:
    events = MergedEvents()
    for name in "ab":
        events.add(
            name, Event(1, 1_000, "loop.stalled", "look", name, "had its event loop blocked for 0.3 s", "File x")
        )
    events.add("b", Event(2, 2_000, "node.stalled", "look", "c", "has had its event loop blocked for 300 ms"))
    (event,) = join_nodes(events.newest())
    assert event.about == "a, b and c"
    assert event.detail.splitlines()[:3] == [
        "c has had its event loop blocked for 300 ms",
        "a had its event loop blocked for 0.3 s",
        "File x",
    ]
