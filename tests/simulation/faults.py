"""Random faults for a simulated cluster: a method per kind of fault, with details from the seed."""

from __future__ import annotations

from collections.abc import Sequence

from zmqcluster.testing.simulation import Simulation


class RandomFaults:
    """Faults of the network and the nodes. One random node is never stopped or killed: ``survivor``.

    Args:
        kinds: names of methods, from which ``fault`` chooses; a subclass may add methods.
    """

    def __init__(self, simulation: Simulation, kinds: Sequence[str]) -> None:
        self.simulation = simulation
        self.chance = simulation.chance
        self.kinds = kinds
        self.survivor = self.chance.choice(simulation.names)
        self.stalled: str | None = None

    @property
    def awake(self) -> list[str]:
        """The running nodes that are not stalled."""
        return [name for name in self.simulation.running if name != self.stalled]

    def fault(self) -> None:
        """Cause a random fault."""
        getattr(self, self.chance.choice(self.kinds))()

    def cut(self) -> None:
        one, other = self._sides()
        self.simulation.cut(one, other)

    def cut_one_way(self) -> None:
        one, other = self._sides()
        self.simulation.cut(one[:1], other[:1], one_way=True)

    def blip(self) -> None:
        """A cut that is too short to be detected, unless a connection breaks."""
        self.cut()
        self.simulation.run_ms(self.chance.randint(1, 100))
        self.heal()

    def reset(self) -> None:
        """A connection breaks without a cut."""
        self.simulation.reset(*self.chance.sample(self.simulation.names, 2))

    def _sides(self) -> tuple[list[str], list[str]]:
        shuffled = self.chance.sample(self.simulation.names, len(self.simulation.names))
        size = self.chance.randint(1, len(shuffled) // 2)
        return shuffled[:size], shuffled[size:]

    def crash(self) -> str | None:
        name = self._victim()
        if name is not None:
            self.simulation.crash(name)
        return name

    def leave(self) -> None:
        """A node shuts down gracefully."""
        name = self._victim()
        if name is not None:
            self.simulation.stop(name)

    def _victim(self) -> str | None:
        candidates = [name for name in self.awake if name != self.survivor]
        return self.chance.choice(candidates) if candidates else None

    def restart(self) -> None:
        stopped = [name for name in self.simulation.names if name not in self.simulation.running]
        if stopped:
            self.simulation.restart(self.chance.choice(stopped))

    def bounce(self) -> None:
        """A crash and a restart so soon that peers may meet the new incarnation before they miss the old one."""
        name = self.crash()
        if name is not None:
            self.simulation.run_ms(self.chance.choice([0, 1, 5, 50]))
            self.simulation.restart(name)

    def stall(self) -> None:
        if self.stalled is None:
            self.stalled = self.chance.choice(self.simulation.running)
            self.chance.choice([self.simulation.stall, self.simulation.block])(self.stalled)
        else:
            self.simulation.resume(self.stalled)
            self.stalled = None

    def heal(self) -> None:
        self.simulation.heal()

    def end_faults(self) -> None:
        """Heal the network, and start all nodes."""
        if self.stalled is not None:
            self.stall()
        self.simulation.heal()
        while len(self.simulation.running) < len(self.simulation.names):
            self.restart()
