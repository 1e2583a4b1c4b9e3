"""Events of all nodes in one list: the reports of several nodes about one change are merged."""

import re
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import islice

from zmqcluster.network.node_identity import is_client_name
from zmqcluster.runtime.overload import REASONS, describe_overload
from zmqcluster.tools.dashboard.view import NAMES_MAX, EventRow
from zmqcluster.tools.monitoring.recent_events import OVERLOAD, OVERLOAD_GAP_MS, RAISED, Event
from zmqcluster.tools.monitoring.text_table import listed

EVENTS_MAX = 500
SHOWN = 60
BLOCKED = "had their event loops blocked: long computations, or busy hosts"
PLURAL = {"is": "are", "was": "were"}
IS_UP = "is up"
TAKEN = "supervisor.taken"
REFUSED = "node.refused"
OWN_CRASHES = ("gen_server.terminated", "process.crashed", "job.failed")  # each is reported by one node
STARTED = re.compile(r"^starts (one|[\d,]+) ", re.MULTILINE)
COUNT = re.compile(r"had ([\d,]+) ")  # in the event of an overload
SAME_MS = 10_000  # maximum time between two reports of one change, or two repetitions of an event
BLOCKED_MS = 70_000  # how long before a loop is unblocked other nodes may have reported it


class MergedEvents:
    """The last events, in the order in which they arrived."""

    def __init__(self) -> None:
        self._events: deque[EventRow] = deque()
        self._by_subject: dict[tuple[str, ...], list[EventRow]] = {}

    def add(self, node: str, event: Event) -> None:
        if event.kind == "loop.stalled":  # the node itself knows for how long, and where: others have guessed
            self._drop_guesses(event)
        if is_overload := event.kind.startswith(OVERLOAD):
            self._drop_earlier_count(node, event)
        alike = self._by_subject.setdefault(_subject(event), [])
        if event.kind == REFUSED and alike:
            self._add_refusal(alike[0], node, event)
            return
        for known in () if is_overload else _candidates(alike, node, event):
            if abs(event.clock_ms - known.clock_ms) < SAME_MS:
                if event.kind == TAKEN:
                    _add_line(known, node, event.text)
                    return
                if node in known.by or event.kind in OWN_CRASHES:
                    known.times += 1
                if node not in known.by:
                    known.by.append(node)
                return
        merged = EventRow(event.clock_ms, event.kind, event.level, event.about, event.text, event.detail, [node])
        self._events.append(merged)
        alike.append(merged)
        if len(self._events) > EVENTS_MAX:
            # A flood of other events must not hide a loss, on which the headline depends.
            oldest = islice(self._events, EVENTS_MAX // 2)
            others = (each for each in oldest if each.kind != "node.down" or each.level != "bad")
            self._forget(next(others, self._events[0]))

    def newest(self) -> list[EventRow]:
        return sorted(self._events, key=lambda event: -event.clock_ms)[:SHOWN]

    def since(self, clock_ms: int, *kinds: str) -> list[EventRow]:
        """Return the events of these kinds after ``clock_ms``."""
        return [event for event in self._events if event.kind in kinds and event.clock_ms >= clock_ms]

    def overloads_since(self, clock_ms: int) -> list[EventRow]:
        """Return the events of overload after ``clock_ms``."""
        return [event for event in self._events if event.kind.startswith(OVERLOAD) and event.clock_ms >= clock_ms]

    def _add_refusal(self, known: EventRow, node: str, event: Event) -> None:
        """A refused node tries again for as long as it runs. It has one event, at the time of its last try."""
        known.clock_ms = max(known.clock_ms, event.clock_ms)
        known.times += 1
        if node not in known.by:
            known.by.append(node)

    def _drop_earlier_count(self, node: str, event: Event) -> None:
        """Each node has its own event of an overload, whose count includes that of the event before."""
        for known in list(self._by_subject.get(_subject(event), ())):
            if known.by == [node] and abs(event.clock_ms - known.clock_ms) < OVERLOAD_GAP_MS:
                self._forget(known)

    def _drop_guesses(self, event: Event) -> None:
        guesses = self.since(event.clock_ms - BLOCKED_MS, "node.stalled")
        for guess in guesses:
            if guess.about == event.about:
                self._forget(guess)

    def _forget(self, event: EventRow) -> None:
        self._events.remove(event)
        alike = self._by_subject[_subject(event)]
        alike.remove(event)
        if not alike:
            del self._by_subject[_subject(event)]


def _candidates(alike: Sequence[EventRow], node: str, event: Event) -> Iterable[EventRow]:
    """Return the events that may be the same change as this event of ``node``, the most likely first."""
    if event.kind != "node.down" or not alike:
        return reversed(alike)
    nearest = min(alike, key=lambda each: abs(each.clock_ms - event.clock_ms))
    is_other_end = node in nearest.by and nearest.level != event.level  # a graceful stop, and a kill of the next run
    return () if is_other_end else (nearest,)


def has_raised(event: Event | EventRow) -> bool:
    """Return whether ``event`` is the end of a program with an exception. A peer of release 0.10 says that it left."""
    return event.kind == "node.down" and event.text.startswith(RAISED)


def out_of_reach(event: EventRow) -> EventRow:
    """Return the loss of a node that survived: it was frozen, or the connection broke."""
    why = event.text.removeprefix("went down: ").removeprefix("its process ended, or ")
    whose = f" from {event.by[0]}" if len(event.by) == 1 else ""
    return replace(event, level="look", text=f"was unreachable{whose}: {why}")


def crash_class(event: Event | EventRow) -> str:
    """Return the class in the text of a crash, such as ``crashed: KeyError: 'gold'``. The rest may differ each time."""
    return re.split(r"[:(\n]", event.text.partition(": ")[2], maxsplit=1)[0]


def overload_count(events: Sequence[EventRow]) -> int:
    return sum(int(found[1].replace(",", "")) for event in events if (found := COUNT.match(event.text)))


def overload_text(events: Sequence[EventRow]) -> str:
    """Describe the sum of overloads that have one reason."""
    reason = events[-1].kind.partition(".")[2]
    if reason not in REASONS:  # it is of a later release
        return events[-1].text.removeprefix("had ")
    return describe_overload(reason, overload_count(events))


def join_nodes(events: Sequence[EventRow]) -> list[EventRow]:
    """Return ``events`` with one for all nodes that start, are lost, hang or are overloaded together, or refused."""
    rows: list[list[EventRow]] = []
    alike: dict[str, list[EventRow]] = {}  # the last row of each text
    for event in events:
        if event.kind == "node.down":
            alike.pop(IS_UP, None)  # a restart is told apart from the starts before the loss
        what = BLOCKED if event.kind in {"node.stalled", "loop.stalled"} else event.text
        is_overload = event.kind.startswith(OVERLOAD)
        if is_overload:
            what = f"{event.kind} {event.about}"
        row = alike.get(what)
        is_of_node = what == BLOCKED or event.kind in {"node.up", "node.down"}
        is_together = row and (is_of_node or is_overload) and row[-1].clock_ms - event.clock_ms < SAME_MS
        if row and (is_together or event.kind == REFUSED):
            row.append(event)
        else:
            alike[what] = [event]
            rows.append(alike[what])
    return [merged for row in rows for merged in _joined(row)]


def _joined(events: Sequence[EventRow]) -> Sequence[EventRow]:
    names = sorted({event.about for event in events})
    reporters = list(dict.fromkeys(node for event in events for node in event.by))
    if len(events) > 1 and events[0].kind.startswith(OVERLOAD):
        return [replace(events[0], text=f"had {overload_text(events)}", by=reporters)]
    if len(names) == 1:
        return events
    if events[0].kind.endswith("stalled"):
        each = "\n".join(f"{event.about} {event.text}\n{event.detail}".rstrip() for event in events)
        return [replace(events[0], about=listed(names, NAMES_MAX), text=BLOCKED, detail=each, by=reporters, times=1)]
    verb, _, rest = events[0].text.partition(" ")
    text = f"{PLURAL.get(verb, verb)} {rest}\n{', '.join(names)}"
    return [replace(events[0], about=listed(names, NAMES_MAX), text=text, by=reporters)]


def _add_line(known: EventRow, node: str, text: str) -> None:
    """Each node starts workers of its own: show the total first, and then a line for each."""
    lines = [*(known.text.split("\n")[1:] or [known.text]), text]
    known.by += [node] if node not in known.by else []
    where = "one node" if len(known.by) == 1 else f"{len(known.by)} nodes"
    counts = [1 if count == "one" else int(count.replace(",", "")) for count in STARTED.findall("\n".join(lines))]
    known.text = "\n".join([f"starts {sum(counts):,} workers of lost nodes on {where}", *lines])


def _subject(event: Event | EventRow) -> tuple[str, ...]:
    """What two reports of one change have in common. Each node moves children of its own."""
    if event.kind.startswith("supervisor.") and event.kind != TAKEN:
        return event.kind, event.about, event.text
    if event.kind == REFUSED or has_raised(event):
        return event.kind, event.about, event.text
    if event.kind in OWN_CRASHES:
        return event.kind, event.about, event.text.partition(": ")[0], crash_class(event)
    if event.kind == "node.down" and is_client_name(event.about):  # one node may have lost it before it has left
        return event.kind, event.about, event.level
    return event.kind, event.about
