"""The journal of the campaign of stored queues in real processes, and the promises that it must show to be kept.

All programs append to one file, so its order is that of the events, whatever their clocks say.

    enqueuing or delaying ──> confirmed, refused or uncertain          began ──> returned or raised
    cancelling ──> cancelled or spared, unless its outcome is unknown
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

ORDERED = "audit"
CONCURRENCY = {"workers": 2, ORDERED: 1}  # by queue


class QueueEvent(NamedTuple):
    program: str
    kind: str
    id: str = ""
    queue: str = ""
    tries: int = 0


def append_event(journal: Path, event: QueueEvent) -> None:
    with journal.open("ab", buffering=0) as file:
        file.write(json.dumps(event).encode() + b"\n")


def read_events(journal: Path) -> list[QueueEvent]:
    *complete_lines, _ = journal.read_text().split("\n")
    return [QueueEvent(*json.loads(line)) for line in complete_lines]


def ids_of(events: list[QueueEvent], kind: str, queue: str = "") -> list[str]:
    return [event.id for event in events if (event.kind, event.queue) == (kind, queue)]


def check_nothing_is_lost(events: list[QueueEvent]) -> None:
    stored = {event.id for event in events if event.kind in ("confirmed", "began")}
    for queue in CONCURRENCY:
        withdrawn = set(ids_of(events, "cancelling", queue)).difference(ids_of(events, "spared", queue))
        lost = stored.difference(ids_of(events, "returned", queue), withdrawn)
        assert not lost, f"{queue} has lost {lost}"
    denied = stored.intersection(ids_of(events, "refused"))
    assert not denied, f"{denied} ran, but were said not to be stored"


def check_cancelled_never_run(events: list[QueueEvent], victims: Collection[str]) -> None:
    """A cancelled message may have had a failed attempt, and a victim may run it after losing its lease."""
    cancelled = {(event.id, event.queue) for event in events if event.kind == "cancelled"}
    for event in events:
        has_run = event.kind == "returned" and event.program not in victims
        assert not (has_run and (event.id, event.queue) in cancelled), f"{event} was cancelled"


def check_order(events: list[QueueEvent]) -> None:
    """A message begins only after all have been handled that were confirmed before its ``enqueue``.

    Delayed messages have no order.
    """
    unhandled: set[str] = set()
    handled: set[str] = set()
    earlier: dict[str, set[str]] = {}
    for event in events:
        if event.kind == "confirmed" and event.id in earlier:
            unhandled = (unhandled | {event.id}) - handled
        elif event.kind == "enqueuing":
            earlier[event.id] = unhandled
        elif (event.kind, event.queue) == ("returned", ORDERED):
            handled.add(event.id)
        elif (event.kind, event.queue) == ("began", ORDERED) and event.id in earlier:
            assert earlier[event.id] <= handled, f"{event} has passed {earlier[event.id] - handled}"


def check_repeats(events: list[QueueEvent], victims: Collection[str]) -> None:
    """Only the messages that the victims of a fault held may run again or lose a try, unless their function raised."""
    for queue, concurrency in CONCURRENCY.items():
        begun = [event for event in events if (event.kind, event.queue) == ("began", queue)]
        raised = Counter(ids_of(events, "raised", queue))
        repeated = {each for each, count in Counter(event.id for event in begun).items() if count > 1 + raised[each]}
        unexplained = repeated - {event.id for event in begun if event.program in victims}
        assert not unexplained, f"{queue} has repeated {unexplained}"
        affected = repeated | {event.id for event in begun if event.tries > 1 + raised[event.id]}
        assert len(affected) <= concurrency * len(victims), f"{affected} have lost a try in {queue}"


def check_one_at_a_time(events: list[QueueEvent], victims: Collection[str]) -> None:
    running = None
    for event in events:
        if event.queue == ORDERED and event.program not in victims:
            assert event.kind != "began" or running is None, f"{event} runs beside {running}"
            running = event if event.kind == "began" else None
