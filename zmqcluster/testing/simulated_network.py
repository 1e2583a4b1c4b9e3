"""Simulated network with random faults from a seed and explicit ones: latency, loss, cuts, crashes, stalls.

    SimulatedNetwork.cut / heal / crash / stall  ──>  SeededFaults (latencies, losses, surviving connections)
              │ each one is recorded                           │ called by
              └──────────> trace                               └──> MemoryNetwork (delivers the frames)

A *cut* is a network partition: a set of *routes*, each from one node to another, that pass no frames until ``heal``. A
node's *cell* identifies its callbacks in the virtual event loop, which can suspend them: see virtual_loop.py.

Invariant: all random choices derive from one ``random.Random``, so a seed determines all faults.
"""

import random
from collections.abc import Iterable, Sequence
from copy import copy
from dataclasses import dataclass, replace
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.memory.network import MemoryNetwork
from zmqcluster.testing.trace import WHOLE_NETWORK, Trace
from zmqcluster.testing.virtual_loop import VirtualLoop

Span = tuple[float, float]  # from, to: uniformly distributed


# --- random latencies and faults: their distributions, and the draws from a seed


@dataclass(frozen=True, slots=True)
class Conditions:
    """The latencies and faults of a simulated network.

    Times are ranges ``(from, to)`` in milliseconds, from which the simulation draws at random. Probabilities are from 0
    to 1.

    Attributes:
        latency_ms: The latency of a connection.
        gossip_ms: The latency of a gossip message, such as a heartbeat.
        gossip_loss: The probability that a gossip message is lost.
        gossip_twice: The probability that a gossip message is duplicated. Real transports do not do this.
        gossip_overtakes: The probability that a gossip message overtakes an earlier one. Real transports do not do
            this.
        retry_ms: The time between two attempts to connect.
        notice_ms: The time from the end of a partition until an old connection resumes or breaks.
        outlives_cut: The probability that an old connection resumes after a partition.
        gives_up: The probability that the kernel ends a connection during a partition.
        gives_up_ms: The time after which the kernel does so.
    """

    latency_ms: Span = (0.2, 2.0)
    gossip_ms: Span = (0.2, 5.0)
    gossip_loss: float = 0.05
    gossip_twice: float = 0.0
    gossip_overtakes: float = 0.0
    retry_ms: Span = (50.0, 150.0)  # Source: libzmq RECONNECT_IVL and its jitter
    notice_ms: Span = (5.0, 400.0)  # as with TCP retransmission
    outlives_cut: float = 0.5
    gives_up: float = 0.3
    gives_up_ms: Span = (100.0, 2_000.0)

    def __post_init__(self) -> None:
        for name in ("gossip_loss", "gossip_twice", "gossip_overtakes", "outlives_cut", "gives_up"):
            if not 0 <= getattr(self, name) <= 1:
                raise ConfigError(f"{name} is a probability from 0 to 1, not {getattr(self, name)!r}")
        for name in ("latency_ms", "gossip_ms", "retry_ms", "notice_ms", "gives_up_ms"):
            low, high = getattr(self, name)
            if not 0 <= low <= high:
                raise ConfigError(f"{name} is a span (from, to) of milliseconds, not {getattr(self, name)!r}")


class SeededFaults:
    """Implementation of ``transport.memory.pipe.NetworkFaults`` with random values from ``chance``.

    That protocol says what each method returns.
    """

    def __init__(self, chance: random.Random, conditions: Conditions) -> None:
        self.conditions = conditions
        self.routes_cut: set[tuple[str, str]] = set()  # (source, target); never iterated: its order varies
        self._chance = chance
        # Whether a cut ends a connection shows in NodeDown, so that draw must not depend on earlier frames.
        self._chance_of_cuts = random.Random(copy(chance).getrandbits(64))

    def change_conditions(self, **changes: Any) -> None:
        self.conditions = replace(self.conditions, **changes)

    def passes(self, source: str, target: str) -> bool:
        return (source, target) not in self.routes_cut

    def latency_ms(self, source: str, target: str) -> float:
        return self._draw(self.conditions.latency_ms)

    def gossip_ms(self, source: str, target: str) -> float | None:
        return None if self._chance.random() < self.conditions.gossip_loss else self._draw(self.conditions.gossip_ms)

    def gossip_copies(self, source: str, target: str) -> Sequence[tuple[float, bool]]:
        if self.routes_cut and (source, target) in self.routes_cut:
            return ()
        conditions, chance = self.conditions, self._chance
        if not conditions.gossip_twice and not conditions.gossip_overtakes:
            # Draws as ``gossip_ms``, without the calls: heartbeats are most of what an idle cluster does.
            if chance.random() < conditions.gossip_loss:
                return ()
            low, high = conditions.gossip_ms
            return ((low + (high - low) * chance.random(), False),)
        copies = []
        for _ in range(2 if self._happens(conditions.gossip_twice) else 1):
            if (delay_ms := self.gossip_ms(source, target)) is not None:
                copies.append((delay_ms, self._happens(conditions.gossip_overtakes)))
        return copies

    def _happens(self, probability: float) -> bool:
        """Draw a fault. A probability of 0 draws no random number, so that it does not change later choices."""
        return probability > 0 and self._chance.random() < probability

    def retry_ms(self) -> float:
        return self._draw(self.conditions.retry_ms)

    def notice_ms(self) -> float:
        return self._draw(self.conditions.notice_ms)

    def outlives_cut(self) -> bool:
        return self._chance.random() < self.conditions.outlives_cut

    def gives_up_ms(self) -> float | None:
        if self._chance_of_cuts.random() >= self.conditions.gives_up:
            return None
        return self._chance_of_cuts.uniform(*self.conditions.gives_up_ms)

    def kept(self, frames: int) -> int:
        return self._chance.randint(0, frames)

    def _draw(self, span: Span) -> float:
        low, high = span
        return low + (high - low) * self._chance.random()


# --- explicit faults


def short_name(name: str) -> str:
    """Return the part of a node name before the ``@``."""
    return name.partition("@")[0]


class SimulatedNetwork:
    """The network of a simulation. Arguments are full node names; the trace has short ones."""

    def __init__(
        self,
        loop: VirtualLoop,
        chance: random.Random,
        trace: Trace,
        conditions: Conditions | None = None,
        *,
        unacked_ms_max: float | None = None,
    ) -> None:
        self.faults = SeededFaults(chance, conditions or Conditions())
        self.memory = MemoryNetwork(loop, self.faults, unacked_ms_max=unacked_ms_max)
        self._loop = loop
        self._trace = trace

    def cut(self, one: Iterable[str], other: Iterable[str], *, one_way: bool = False) -> None:
        """Drop all frames from ``one`` to ``other``, and back unless ``one_way``. No node is notified."""
        sources, targets = sorted(one), sorted(other)
        arrow = "->" if one_way else "<->"
        cut = " ".join(["cut", *map(short_name, sources), arrow, *map(short_name, targets)])
        self._trace.add(WHOLE_NETWORK, cut)
        routes = [(source, target) for source in sources for target in targets if source != target]
        self.faults.routes_cut.update(routes)
        if not one_way:
            self.faults.routes_cut.update([(target, source) for source, target in routes])
        self.memory.routes_changed()

    def change_conditions(self, **changes: Any) -> None:
        """Replace fields of the current ``Conditions``."""
        self._trace.add(WHOLE_NETWORK, " ".join(["weather", *(f"{name}={value}" for name, value in changes.items())]))
        self.faults.change_conditions(**changes)

    def reset(self, dialler: str, acceptor: str) -> None:
        """Break the connections that one node has dialled to another."""
        self._trace.add(WHOLE_NETWORK, f"reset {short_name(dialler)} -> {short_name(acceptor)}")
        self.memory.reset(dialler, acceptor)

    def heal(self) -> None:
        """Undo all cuts. Old connections resume or break after ``notice_ms``; new dials succeed."""
        self._trace.add(WHOLE_NETWORK, "heal")
        self.faults.routes_cut.clear()
        self.memory.routes_changed()

    def crash(self, name: str, cell: str) -> None:
        """Kill the node: its callbacks never run again, and its connections break."""
        self._trace.add(short_name(name), "crash")
        self._loop.suspend(cell)
        self.memory.crash(name)

    def stall(self, name: str, cell: str) -> None:
        """Stop the node as SIGSTOP does: no callbacks and no heartbeats. Its kernel still accepts data."""
        self._trace.add(short_name(name), "stall")
        self._loop.suspend(cell)
        self.memory.stall(name)

    def block(self, name: str, cell: str) -> None:
        """Block the event loop of the node. Its heartbeats continue and report a growing lag."""
        self._trace.add(short_name(name), "block")
        self._loop.suspend(cell)

    def resume(self, name: str, cell: str) -> None:
        """End a stall or a block; callbacks that fell due meanwhile run now."""
        self._trace.add(short_name(name), "resume")
        self._loop.resume(cell)
        self.memory.resume(name)
