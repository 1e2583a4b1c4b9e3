"""Faults of a minority, each from its beginning to its end, while the workers are called."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from tests.simulation.faults import RandomFaults
from zmqcluster.testing import Simulation, checkers

AWAY_MS = (100, 700, 1_500, 2_500, 4_500, 8_000)  # of a minority: unnoticed, taken for down, given up
STEP_MS = (100, 1_500)  # between the calls meanwhile
REUNION_MS_MAX = 1_500  # unless another fault lasts


class FaultsUnderLoad(RandomFaults):
    """A subclass has the workers and their callers."""

    def __init__(self, simulation: Simulation, kinds: Sequence[str]) -> None:
        super().__init__(simulation, kinds)
        self.away: list[str] = []  # the minority, during its fault
        self._paused: list[str] = []

    @property
    def awake(self) -> list[str]:
        return [name for name in super().awake if name not in self._paused]

    def call_some(self) -> None:
        """Call random workers from random nodes, without waiting for the replies."""
        raise NotImplementedError

    def read_on(self, node: str) -> None:
        """Read a random worker from ``node``, without waiting for the reply."""
        raise NotImplementedError

    def freeze_minority(self) -> None:
        self._pause_minority(self.simulation.stall)

    def block_minority(self) -> None:
        self._pause_minority(self.simulation.block)

    def cut_minority(self) -> None:
        away_ms = self.choose_minority()
        self.simulation.cut(self.away, [name for name in self.simulation.names if name not in self.away])
        self.call_for(away_ms)
        self.heal()

    def heal(self) -> None:
        """Heal the network, and call while the nodes meet: then stale workers have not ended yet."""
        super().heal()
        self._call_at_reunion()

    def _call_at_reunion(self) -> None:
        self.call_some()
        self.simulation.loop.run_until(lambda: not self.mesh(), REUNION_MS_MAX, step_ms=5)
        for _ in range(2):
            for node in self.awake:
                self.read_on(node)
            self.simulation.run_ms(self.chance.randint(1, 100))

    def _pause_minority(self, pause: Callable[[str], None]) -> None:
        away_ms = self.choose_minority()
        self._paused = self.away
        for name in self._paused:
            pause(name)
        self.call_for(away_ms)
        for name in self._paused:
            self.simulation.resume(name)
        self._paused = []
        self._call_at_reunion()

    def choose_minority(self) -> int:
        """Set ``away``; return for how many milliseconds."""
        self.away = self.chance.sample(self.awake, min(1, len(self.awake)))
        return self.chance.choice(AWAY_MS)

    def call_for(self, left_ms: int) -> None:
        while left_ms > 0:
            self.call_some()
            step_ms = min(left_ms, self.chance.randint(*STEP_MS))
            self.simulation.run_ms(step_ms)
            left_ms -= step_ms

    def mesh(self) -> list[str]:
        return checkers.full_mesh(self.simulation.peers())
