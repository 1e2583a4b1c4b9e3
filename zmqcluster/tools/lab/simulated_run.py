"""A run of the lab: executes a script on whole nodes in virtual time, and records the state at each moment.

    ── 3 s: nodes connect, workers start ──┬── frames, one for each change ──> until_ms
                                          0 ms

Equal scripts give equal runs. Another thread may read a run while it is in progress.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing.simulation import Main, Simulation
from zmqcluster.testing.trace import TraceEntry
from zmqcluster.tools.lab.frame import LabFrame, read_frame
from zmqcluster.tools.lab.script import STEP_MS, Faults, Script

START_MS = 3_000  # until the workers run; a StrongRegistry grants no name for the first 1.8 s

TURN_MS = 1  # before a frame, so that a resumed node has had its first turn


class PrintedLine(NamedTuple):
    """A line that the program has printed, or the first of an error that it has logged."""

    at_ms: float
    node: str  # empty while the program is imported
    text: str
    is_error: bool = False


@dataclass(slots=True)
class SimulatedRun:
    """What a run has shown so far. All times count from the first frame.

    Attributes:
        workers: the ids of the workers that ran before the first action.
        simulation: None until the run has begun.
    """

    script: Script
    workers: tuple[str, ...] = ()
    frames: list[tuple[int, LabFrame]] = field(default_factory=list)
    lines: list[PrintedLine] = field(default_factory=list)
    simulation: Simulation | None = None
    store: RecordingStore = field(init=False)

    def __post_init__(self) -> None:
        self.store = RecordingStore(lambda: self.now_ms)

    @property
    def now_ms(self) -> float:
        """The virtual time."""
        return (self.simulation.loop.now_ms if self.simulation else 0.0) - START_MS

    @property
    def trace(self) -> list[TraceEntry]:
        """The events of the simulation."""
        entries = tuple(self.simulation.trace.entries) if self.simulation else ()
        return [entry._replace(at_ms=entry.at_ms - START_MS) for entry in entries]


def run_script(run: SimulatedRun, main: Main, on_start: Callable[[Simulation], object] = lambda _: None) -> None:
    """Run ``main`` on each node, and the actions of the script.

    Args:
        on_start: called before the first node starts.
    """
    with Simulation(run.script.seed, run.script.nodes, store=run.store) as simulation:
        run.simulation = simulation
        on_start(simulation)
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(START_MS - simulation.loop.now_ms)
        run.workers = tuple(simulation.children())
        _run_actions(simulation, run)


def _run_actions(simulation: Simulation, run: SimulatedRun) -> None:
    actions, faults = list(run.script.actions), Faults()
    for now_ms in range(0, run.script.until_ms + 1, STEP_MS):
        while actions and actions[0].at_ms == now_ms:
            action = actions.pop(0)
            getattr(simulation, action.verb)(*action.arguments)
            faults.add(action)
        simulation.run_ms(TURN_MS)
        frame = replace(read_frame(simulation, faults), refused_count=len(run.store.refused))
        if not run.frames or run.frames[-1][1] != frame:
            run.frames.append((now_ms, frame))
        simulation.run_ms(START_MS + now_ms + STEP_MS - simulation.loop.now_ms)


# --- the store of a run


class RefusedRequest(NamedTuple):
    """A request of a stale instance of ``worker`` on ``node``: a change, or else a check of its revision."""

    at_ms: float
    node: str
    worker: str
    is_change: bool


class RecordingStore(MemoryStore):
    """A store in memory that records what it refuses. ``is_used``: the program has started a durable server."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        super().__init__()
        self._now_ms = now_ms
        self.is_used = False
        self.refused: list[RefusedRequest] = []

    async def load(self, keys: list[Key]) -> list[Saved]:
        self.is_used = self.is_used or any(map(_is_of_program, keys))
        return await super().load(keys)

    async def save(self, changes: list[Change]) -> list[bool]:
        return self._record(changes, await super().save(changes), is_change=True)

    async def check(self, changes: list[Change]) -> list[bool]:
        return self._record(changes, await super().check(changes), is_change=False)

    def _record(self, changes: list[Change], answers: list[bool], *, is_change: bool) -> list[bool]:
        node = current_scheduler().node.partition("@")[0]
        for change, is_accepted in zip(changes, answers, strict=True):
            if not is_accepted and _is_of_program(change.key):
                self.refused.append(RefusedRequest(self._now_ms(), node, "/".join(change.key), is_change))
        return answers


def _is_of_program(key: Key) -> bool:
    return not key.kind.startswith("zc.")
