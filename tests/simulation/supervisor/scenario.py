"""Scenario with five nodes and a hundred supervised workers, which have names and are in groups, under random faults.

    start, ensure most ──> ``faults`` of network, nodes and workers ──> last heal ──> converge
                           safety is checked after each                                 liveness is checked

One random node survives each run, because data whose last copy is lost cannot be restored.
``python tests/simulation/supervisor/scenario.py 17`` runs one seed, and prints its trace and digest.
"""

from __future__ import annotations

import asyncio
import random
import sys
from collections import Counter
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from operator import attrgetter
from typing import Any

from tests.simulation.faults import RandomFaults
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.core import call
from zmqcluster.errors import CallTimeout, ClusterError
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit as exit_process
from zmqcluster.runtime.process import receive
from zmqcluster.testing import checkers
from zmqcluster.testing.simulated_network import Conditions, short_name
from zmqcluster.testing.simulation import Simulation, note
from zmqcluster.testing.trace import TraceEntry

NODES = 5
IDS = [f"w{number:02}" for number in range(100)]
GROUPS = [f"g{number}" for number in range(10)]  # a worker joins the group of the last digit of its id
NAMED = [each for each in IDS if not each.endswith("7")]  # a name conflict would end duplicates too
EARLY, LATE = IDS[:80], IDS[80:]  # ensured before the faults, and during them
TERMINATED = [f"t{number}" for number in range(10)]  # ensured before the faults, and terminated during them
FAULTS = ["cut", "cut", "cut_one_way", "blip", "reset", "crash", "crash", "restart", "bounce", "leave", "stall", "heal"]
FAULTS += ["ensure_on_all", "kill", "terminate"]
FAULTS_COUNT = (3, 9)  # per run, from and to
KILLED = 0.1  # share of the workers
PAUSE_MS = (50, 1_200)  # between two faults
TIMING = Timing.of(200, beats_lost=4, delay_ms=200)
CONDITIONS = [
    Conditions(),
    Conditions(gossip_loss=0.0, outlives_cut=1.0, gives_up=0.0),  # connections survive each cut
    Conditions(latency_ms=(5.0, 80.0), gossip_ms=(5.0, 120.0), gossip_loss=0.2, outlives_cut=0.2),
    Conditions(latency_ms=(0.2, 250.0), gossip_ms=(0.2, 400.0), gossip_loss=0.3),  # long tails
]
JOIN_MS_MAX = 10_000
CONVERGE_MS_MAX = 10_000
STEADY_MS = 400  # for which the cluster must stay converged

names = ClusterRegistry("names")
workers = ClusterSupervisor("workers")
groups = Groups("groups")


class Worker(GenServer):
    """The worker of one id, and member of one group."""

    def init(self, worker_id: str) -> None:
        self.worker_id = worker_id
        groups.join(group_of(worker_id))
        note(f"started {worker_id}")

    def terminate(self, reason: object) -> None:
        note(f"stopped {self.worker_id}: {type(reason).__name__}")

    @call
    def whoami(self) -> str:
        return self.worker_id


def group_of(worker_id: str) -> str:
    return f"g{worker_id[-1]}"


async def main() -> None:
    """Run the replicas; the main function of each node."""
    await Supervisor.start_link([names, groups, workers])
    await receive(match=lambda _: False)


class Scenario(RandomFaults):
    """The run of one seed, from start to convergence."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__(simulation, FAULTS)
        self.terminated: set[str] = set()  # never iterated

    def run(self) -> None:
        """Run the scenario; raise AssertionError if a checker finds a violation."""
        simulation = self.simulation
        for name in simulation.names:
            simulation.start(name, main)
        simulation.holds(self.mesh, JOIN_MS_MAX)
        for name in simulation.names:
            self.ensure(name, [*EARLY, *TERMINATED][simulation.names.index(name) :: NODES])
        for _ in range(self.chance.randint(*FAULTS_COUNT)):
            self.fault()
            simulation.run_ms(self.chance.randint(*PAUSE_MS))
            self.check_safety()
        self.end_faults()
        simulation.holds(self.liveness, CONVERGE_MS_MAX)
        events_count = len(simulation.trace.entries)
        simulation.run_ms(STEADY_MS)
        # A nodedown may follow from lost heartbeats, as gossip is lost after the heal too.
        if not any(is_down(entry) for entry in simulation.trace.entries[events_count:]):
            assert self.liveness() == []
        assert checkers.alternating(simulation.trace.entries) == []

    def ensure(self, name: str, ids: list[str]) -> None:
        """Ensure the workers ``ids`` from the node ``name``."""

        async def ensure_all() -> None:
            await asyncio.gather(*(self.ensure_worker(each) for each in ids))

        self.simulation.run_on(name, ensure_all)

    def ensure_worker(self, worker_id: str) -> Coroutine[Any, Any, Worker]:
        name = names.via(worker_id) if worker_id in NAMED else None
        return workers.ensure(worker_id, Worker, worker_id, name=name)

    # --- further kinds of faults

    def ensure_on_all(self) -> None:
        """Ensure the same workers from all nodes, also from both sides of a partition; errors are allowed."""
        ids = self.chance.sample(LATE, 3)
        for name in self.awake:
            try:
                self.ensure(name, ids)
            except (ClusterError, AssertionError) as error:
                self.simulation.trace.add(name, f"ensure refused: {type(error).__name__}")

    def kill(self) -> None:
        """Kill random workers, which restart on their node, or on another one if theirs is just being lost."""
        for _, pids in sorted(self.alive().items()):
            name = short_name(min(pids).node)
            if self.chance.random() < KILLED and name != self.stalled:
                self.simulation.at(name, partial(exit_process, min(pids), Kill()))

    def terminate(self) -> None:
        """Terminate some workers from the surviving node during the next faults."""
        self.simulation.spawn(self.survivor, self._terminate, self.chance.sample(TERMINATED, 3))

    async def _terminate(self, ids: list[str]) -> None:
        for worker_id in ids:
            try:
                if await workers.terminate(worker_id):
                    self.terminated.add(worker_id)
                    note(f"terminated {worker_id}")
            except CallTimeout:
                note(f"terminate {worker_id} timed out")

    def end_faults(self) -> None:
        """Heal all, then repeat the calls of ``ensure`` and ``terminate`` that may have failed."""
        super().end_faults()
        self.ensure(self.survivor, LATE)
        self.simulation.run_on(self.survivor, self._terminate_the_rest)

    async def _terminate_the_rest(self) -> None:
        rest = [worker_id for worker_id in TERMINATED if worker_id not in self.terminated]
        await asyncio.gather(*map(workers.terminate, rest))

    # --- checks

    def check_safety(self) -> None:
        """Check what must hold during faults too."""
        views = {self.simulation.full_name(name): self.lookups(name) for name in self.simulation.running}
        assert checkers.only_connected_names(self.simulation.peers(), views) == []
        for name, view in views.items():
            self.simulation.trace.add(short_name(name), f"knows {summary(view)}")

    def mesh(self) -> list[str]:
        return checkers.full_mesh(self.simulation.peers())

    def liveness(self) -> list[str]:
        """Return the violations of what must hold some time after the last heal."""
        alive = self.alive()
        found = self.mesh() + checkers.one_process_per_id(IDS, alive)
        if found:
            return found
        views = {name: self.lookups(name) for name in self.simulation.names}
        children = {name: self.children(name) for name in self.simulation.names}
        members = {name: self.members(name) for name in self.simulation.names}
        return (
            checkers.names_resolve(NAMED, alive, views)
            + checkers.equal_views("children", children)
            + checkers.equal_views("groups", {**members, "alive": grouped(alive)})
        )

    def peers(self, name: str) -> list[str]:
        return self.simulation.node(name).nodes()

    def alive(self) -> dict[str, list[Pid]]:
        return self.simulation.pids_by_id(Worker, attrgetter("worker_id"))

    def lookups(self, name: str) -> dict[Hashable, Pid | None]:
        def look() -> dict[Hashable, Pid | None]:
            found = ((worker_id, names.lookup(worker_id)) for worker_id in NAMED)
            return {worker_id: entry and entry[0] for worker_id, entry in found}

        return self.simulation.at(name, look)

    def children(self, name: str) -> object:
        return self.simulation.at(name, workers.which_children)

    def members(self, name: str) -> dict[str, list[Pid]]:
        def look() -> dict[str, list[Pid]]:
            return {group: sorted(groups.get_members(group)) for group in GROUPS}

        return self.simulation.at(name, look)


def grouped(alive: dict[str, list[Pid]]) -> dict[str, list[Pid]]:
    """Return the expected members of each group."""
    found: dict[str, list[Pid]] = {group: [] for group in GROUPS}
    for worker_id, pids in alive.items():
        found[group_of(worker_id)] += pids
    return {group: sorted(pids) for group, pids in found.items()}


def is_down(entry: TraceEntry) -> bool:
    return entry.event.startswith("node_down")


def summary(view: dict[Hashable, Pid | None]) -> str:
    """Return the number of names per node."""
    owners = Counter(short_name(pid.node) for pid in view.values() if pid is not None)
    return " ".join(f"{owner}:{count}" for owner, count in sorted(owners.items()))


def new_simulation(seed: int) -> Simulation:
    """Return a simulation with the network conditions of ``seed``; no node is started."""
    conditions = random.Random(f"climate {seed}").choice(CONDITIONS)
    return Simulation(seed, NODES, timing=TIMING, conditions=conditions)


def run_seed(seed: int, prepare: Callable[[Simulation], None] = lambda _: None) -> str:
    """Run one seed; return the digest of its trace."""
    with new_simulation(seed) as simulation:
        prepare(simulation)
        Scenario(simulation).run()
        return simulation.trace.digest()


if __name__ == "__main__":
    with new_simulation(int(sys.argv[1])) as simulation:
        Scenario(simulation).run()
        print(simulation.trace.tail(100_000))
        print(simulation.trace.digest())
