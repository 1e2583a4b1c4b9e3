"""Story of a run of the lab: its faults, who noticed them, and the workers that started and ended, in order of time.

Nodes that notice the same share a line, and so do workers that start or end together.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from zmqcluster.testing.trace import TraceEntry
from zmqcluster.tools.lab.frame import LabFrame, noun_for
from zmqcluster.tools.lab.simulated_run import PrintedLine, RefusedRequest, SimulatedRun
from zmqcluster.tools.monitoring.text_table import listed

EARLY_LINES = 3
TOGETHER_MS = 1_000  # nodes notice a silence at different times
WORKERS_TOGETHER_MS = 200
NAMES_MAX = 3

FAULTS = {
    "crash": "{} is killed, as by kill -9",
    "start": "{} restarts",
    "stall": "{} is frozen, as by SIGSTOP",
    "block": "The event loop of {} hangs",
    "resume": "{} resumes",
    "heal": "The network is healed",
}
NOTICED = {"node_down": ("loses", "lose"), "node_up": ("is connected to", "are connected to")}


class StoryEntry(NamedTuple):
    """A line of the story. ``kind`` is fault, node_down, node_up, workers, store, output or error."""

    at_ms: int
    kind: str
    text: str


def story(run: SimulatedRun) -> list[StoryEntry]:
    """Return all events from the first frame on."""
    trace = [entry for entry in run.trace if entry.at_ms >= 0]
    events = [
        *_output(run.lines),
        *_faults(trace),
        *_noticed(trace),
        *_workers(run.frames, [entry.at_ms for entry in trace if _is_fault(entry)]),
        *_refused(run.store.refused),
    ]
    return sorted(events, key=lambda event: event.at_ms)


def _faults(trace: list[TraceEntry]) -> Iterator[StoryEntry]:
    for at_ms, node, event in trace:
        if event.startswith("cut "):
            yield StoryEntry(round(at_ms), "fault", f"The network is cut: {event[4:].replace('<->', '|')}")
        elif event in FAULTS:
            yield StoryEntry(round(at_ms), "fault", FAULTS[event].format(node))


def _is_fault(entry: TraceEntry) -> bool:
    return entry.event in FAULTS or entry.event.startswith("cut ")


def _output(lines: list[PrintedLine]) -> Iterator[StoryEntry]:
    """Yield what was printed. Of the time before the first frame only the end is of interest: why a program failed."""
    before = sum(line.at_ms < 0 for line in lines)
    for at_ms, node, text, is_error in lines[max(0, before - EARLY_LINES) :]:
        yield StoryEntry(max(0, round(at_ms)), "error" if is_error else "output", f"{node}: {text}" if node else text)


def _refused(refused: list[RefusedRequest]) -> Iterator[StoryEntry]:
    """Yield a line for the changes that the store has refused in each second, at the time of the last."""
    changes = [each for each in tuple(refused) if each.is_change and each.at_ms >= 0]
    for _, group in groupby(changes, lambda each: each.at_ms // TOGETHER_MS):
        together = [*group]
        what = "a change" if len(together) == 1 else f"{len(together)} changes"
        workers = listed(sorted({each.worker for each in together}), NAMES_MAX)
        nodes = listed(sorted({each.node for each in together}))
        yield StoryEntry(round(together[-1].at_ms), "store", f"The store refuses {what} of {workers}, made on {nodes}")


def _noticed(trace: list[TraceEntry]) -> Iterator[StoryEntry]:
    """For each kind, collect who noticed whom until nobody has noticed anything for a while, or the next fault.

    A line has the time of its first entry, so an entry that follows another fault would be told before its cause.
    """
    for kind, verbs in NOTICED.items():
        seen: dict[str, list[str]] = {}
        first_ms = last_ms = 0.0
        for entry in trace:
            if seen and (_is_fault(entry) or entry.at_ms - last_ms > TOGETHER_MS):
                yield from _groups(first_ms, kind, verbs, seen)
                seen = {}
            if entry.event.startswith(kind):
                first_ms, last_ms = (first_ms if seen else entry.at_ms), entry.at_ms
                seen.setdefault(entry.node, []).append(entry.event.split()[1])
        yield from _groups(first_ms, kind, verbs, seen)


def _groups(at_ms: float, kind: str, verbs: tuple[str, str], seen: dict[str, list[str]]) -> Iterator[StoryEntry]:
    """Yield one event for all nodes that have noticed the same."""
    together: dict[str, list[str]] = {}
    for node, peers in sorted(seen.items()):
        together.setdefault(listed(sorted({*peers})), []).append(node)
    for peers_text, nodes in together.items():
        yield StoryEntry(round(at_ms), kind, f"{listed(nodes)} {verbs[len(nodes) > 1]} {peers_text}")


def _workers(frames: list[tuple[int, LabFrame]], faults_ms: list[float]) -> Iterator[StoryEntry]:
    """Compare the frames before and after each time in which workers start or end. A fault ends such a time."""
    if not frames:
        return
    before = after = frames[0][1]
    first_ms, last_ms = 0, -2 * WORKERS_TOGETHER_MS
    for at_ms, frame in frames:
        if frame.workers == after.workers:
            continue
        if at_ms - last_ms > WORKERS_TOGETHER_MS or any(last_ms < each_ms <= at_ms for each_ms in faults_ms):
            yield from _changes(first_ms, before, after)
            before, first_ms = after, at_ms
        after, last_ms = frame, at_ms
    yield from _changes(first_ms, before, after)


def _changes(at_ms: int, before: LabFrame, after: LabFrame) -> Iterator[StoryEntry]:
    old, new = _instances(before), _instances(after)
    noun = noun_for([worker for worker, _ in old ^ new])
    for side in after.sides():
        for verb, instances in (("start", new - old), ("stop", old - new)):
            where = Counter(node for _, node in instances if node in side)
            if where:
                what = f"1 {noun} {verb}s" if where.total() == 1 else f"{where.total()} {noun}s {verb}"
                yield StoryEntry(at_ms, "workers", f"{what} on {listed(sorted(where))}")


def _instances(frame: LabFrame) -> set[tuple[str, str]]:
    return {(worker, node) for worker, nodes in frame.workers.items() for node in nodes}
