"""Simulated network with random faults from a seed and explicit ones: latency, loss, cuts, crashes, stalls.

    SimulatedNetwork.cut / heal / crash / stall  ──>  SeededFaults (latencies, losses, surviving connections)
              │ each one is recorded                           │ called by
              └──────────> trace                               └──> MemoryNetwork (delivers the frames)

Invariant: all random choices derive from one ``random.Random``, so a seed determines all faults.
"""

import random
from collections.abc import Iterable
from typing import Any

from zmqcluster.network.transport.memory.network import MemoryNetwork
from zmqcluster.testing.seeded_faults import Conditions, SeededFaults
from zmqcluster.testing.trace import WHOLE_NETWORK, Trace
from zmqcluster.testing.virtual_loop import VirtualLoop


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
