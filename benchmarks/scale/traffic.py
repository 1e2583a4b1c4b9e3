"""Traffic of a cluster by its size, from the simulator: ``python -m benchmarks.scale.traffic [--idle] [3 10 30 100]``.

Prints a table with the frames and bytes that one node receives in a second, in the mean; it sends as many. Idle: the
nodes have their workers and names, and nothing happens. Churn: in the whole cluster 30 workers with names start and end
in a second. With ``--idle`` the nodes also have durable ``Workers``, there is no churn, and the last line compares the
largest cluster with the smallest.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterator
from functools import partial
from unittest.mock import patch

from zmqcluster import call
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.durable.workers.api import Workers
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.memory.network import MemoryNetwork, MemoryTransport
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.process import forever
from zmqcluster.testing import Conditions, Simulation

SIZES = (3, 10, 30, 100)
WORKERS_COUNT = 10  # on each node, in the mean
CHURN_PER_S = 30  # workers that start and end in the cluster
JOIN_STEP_MS = 500  # between two looks, which cost n² for n nodes
JOIN_MS_MAX = 120_000
MEASURED_MS = 5_000
QUIET_MS = 12_000  # in a large cluster the digests that follow a change end after 8 s
IDLE_MS = 10_000  # the periodic digests are too rare for that; they add one frame a second for each of 4 replicas

names, workers = ClusterRegistry("names"), ClusterSupervisor("workers")


class CountingTransport(MemoryTransport):
    """Counts what the node receives: frames of sessions, gossip with the heartbeats, and datagrams."""

    frames_count = bytes_count = 0

    def __init__(self, network: MemoryNetwork, name: str, *, cookie: bytes) -> None:
        super().__init__(network, name, cookie)

    @classmethod
    def count(cls, *frames: bytes) -> None:
        cls.frames_count += len(frames)
        cls.bytes_count += sum(map(len, frames))

    def receive(self, source: bytes, frames: list[bytes]) -> None:
        self.count(*frames)
        super().receive(source, frames)

    def receive_gossip(self, frame: bytes) -> None:
        self.count(frame)
        super().receive_gossip(frame)

    def receive_datagram(self, datagram: bytes, source: str) -> None:
        self.count(datagram)
        super().receive_datagram(datagram, source)


class Worker(GenServer):
    pass


class Tally(GenServer, durable="traffic tallies"):
    count: int = 0

    @call
    def add(self) -> None:
        self.count += 1


groups, tallies = Groups("groups"), Workers(Tally)


async def main(has_all: bool) -> None:
    await Supervisor.start_link([names, workers, groups, tallies] if has_all else [names, workers])
    await forever()


async def ensure(node: str, numbers: range) -> None:
    ids = [f"{node}-{number}" for number in numbers]
    await asyncio.gather(*(workers.ensure(each, Worker, name=names.via(each)) for each in ids))


async def churn(node: str, nodes_count: int) -> None:
    number = WORKERS_COUNT
    while True:
        await ensure(node, range(number, number + 1))
        await workers.terminate(f"{node}-{number}")
        number += 1
        await asyncio.sleep(nodes_count / CHURN_PER_S)


def measure(simulation: Simulation, ms: int) -> tuple[float, float]:
    """Return frames and bytes per node and second."""
    CountingTransport.frames_count = CountingTransport.bytes_count = 0
    simulation.run_ms(ms)
    node_seconds = len(simulation.names) * ms / 1000
    return CountingTransport.frames_count / node_seconds, CountingTransport.bytes_count / node_seconds


def rows(nodes_count: int, is_idle: bool) -> Iterator[tuple[str, float, float]]:
    node_names = [f"n{number}" for number in range(nodes_count)]
    conditions = Conditions(gossip_loss=0.0)
    with Simulation(seed=1, nodes=node_names, conditions=conditions, timing=Timing.lan()) as simulation:
        memory = simulation.network.memory
        memory.transport = partial(CountingTransport, memory)  # type: ignore[method-assign]
        # Simulated nodes find each other without the lists of neighbours, which have n³ entries in all.
        with patch.object(PeerConnections, "send_neighbours", lambda *_: None):
            for name in node_names:
                simulation.start(name, partial(main, is_idle))
            simulation.eventually(
                lambda: all(len(peers) >= nodes_count - 1 for peers in simulation.peers().values()),
                JOIN_MS_MAX,
                step_ms=JOIN_STEP_MS,
            )
        for name in node_names[: 1 if is_idle else None]:
            simulation.run_on(name, partial(ensure, name, range(WORKERS_COUNT)))
        if is_idle:
            simulation.run_on(node_names[0], lambda: asyncio.gather(*(tallies[name].add() for name in node_names)))
        simulation.run_ms(QUIET_MS)
        yield "idle", *measure(simulation, IDLE_MS)
        if is_idle:
            return
        for name in node_names:
            simulation.spawn(name, churn, name, nodes_count)
        simulation.run_ms(1_000)
        yield "churn", *measure(simulation, MEASURED_MS)


def table(sizes: tuple[int, ...], is_idle: bool) -> None:
    print(f"{'nodes':>5}  {'':5} {'frames/s':>9} {'kB/s':>7}   received by each node")
    idle = []
    for nodes_count in sorted(sizes):
        for state, frames, content in rows(nodes_count, is_idle):
            idle += [(frames, content)] if is_idle else []
            print(f"{nodes_count:>5}  {state:5} {frames:>9,.0f} {content / 1000:>7.1f}", flush=True)
    if idle:
        frames, content = (last / first for first, last in zip(idle[0], idle[-1], strict=True))
        print(f"{max(sizes)} against {min(sizes)} nodes: {frames:.2f} times the frames, {content:.2f} times the bytes")


if __name__ == "__main__":
    gc.disable()  # hundreds of nodes in one process: searching their objects would take most of the time
    table(tuple(int(each) for each in sys.argv[1:] if each != "--idle") or SIZES, "--idle" in sys.argv)
