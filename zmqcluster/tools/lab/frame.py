"""Frame of a run of the lab: the state at one moment, read from all nodes of a simulation.

    nodes     {"a": "up", "b": "frozen"}
    workers   {"workers/w1": ("a",), "workers/w2": ("a", "b")}     w2 runs twice
    names     {"w1": {"a": "a", "b": "a"}}                         both nodes find w1 on a

A lookup of a name reads the memory of one node, so during a partition two nodes may find two processes, or one none.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from itertools import combinations

from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
from zmqcluster.cluster.replica_keys import REGISTRIES, STRONG_REGISTRIES
from zmqcluster.cluster.strong_registry.protocol.held_names import HeldNames
from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.entries import PID
from zmqcluster.network.protocol.replication.keys import decode_key
from zmqcluster.testing.simulation import Simulation
from zmqcluster.tools.lab.script import DOWN, UP, Faults
from zmqcluster.tools.monitoring.worker_counts import kind_counts
from zmqcluster.tools.web.edge import Edge


@dataclass(frozen=True, slots=True)
class LabFrame:
    """One moment. Nodes have short names.

    Attributes:
        nodes: the state of each.
        cuts: the two sides of each cut that is not healed.
        workers: by id, the nodes on which the child of a cluster supervisor runs.
        names: by name, the result of a lookup on each running node: the node of the process.
        ended: the running nodes on which the program has ended.
        refused_count: the requests that the store has refused so far.
        sharded: by kind and node, the shards that run there and their awake workers.
    """

    nodes: Mapping[str, str]
    edges: tuple[Edge, ...]
    cuts: tuple[tuple[str, ...], ...]
    workers: Mapping[str, tuple[str, ...]]
    names: Mapping[str, Mapping[str, str]]
    ended: tuple[str, ...] = ()
    refused_count: int = 0
    sharded: Mapping[str, Mapping[str, tuple[int, int]]] = field(default_factory=dict)

    def running(self, worker: str) -> list[str]:
        """Return the nodes on which the worker runs and can answer."""
        return [node for node in self.workers.get(worker, ()) if self.nodes[node] == UP]

    def load(self) -> Counter[str]:
        """Return the number of workers on each node that can answer."""
        return Counter(node for worker in self.workers for node in self.running(worker))

    def sides(self) -> list[list[str]]:
        """Return the nodes that are up, in groups between which the network is cut; the largest first."""
        groups = [[node for node, state in self.nodes.items() if state == UP]]
        for one, _ in self.cuts:
            groups = [
                [node for node in group if (node in one) == is_one] for group in groups for is_one in (True, False)
            ]
        return sorted(filter(None, groups), key=len, reverse=True)


def read_frame(simulation: Simulation, faults: Faults) -> LabFrame:
    """Return the present moment. ``faults``: the simulation does not expose what is cut or frozen."""
    running = simulation.running
    return LabFrame(
        {name: faults.nodes.get(name, UP) if name in running else DOWN for name in simulation.names},
        tuple(_edges(simulation)),
        tuple(faults.cuts),
        {child: tuple(map(_short, pids)) for child, pids in sorted(simulation.children().items())},
        _names(simulation),
        tuple(name for name in running if not simulation.has_program(name)),
        sharded=_sharded(simulation),
    )


def noun_for(children: Collection[str]) -> str:
    """Return what these keys of ``LabFrame.workers`` are called."""
    return "shard" if children and all(f"/{SHARD_PREFIX}" in child for child in children) else "worker"


def _sharded(simulation: Simulation) -> dict[str, dict[str, tuple[int, int]]]:
    found: dict[str, dict[str, tuple[int, int]]] = {}
    for node in simulation.running:
        for each in kind_counts(simulation.node(node).scheduler):
            if each.in_use:
                found.setdefault(each.kind, {})[node] = each.shards, each.awake
    return found


def _edges(simulation: Simulation) -> list[Edge]:
    peers = {name: {peer.partition("@")[0] for peer in simulation.node(name).nodes()} for name in simulation.running}
    found = []
    for one, other in combinations(peers, 2):
        seen = (other in peers[one]) + (one in peers[other])
        if seen:
            found.append(Edge(one, other, "up" if seen == 2 else "half"))
    return found


def _names(simulation: Simulation) -> dict[str, dict[str, str]]:
    found: dict[str, dict[str, str]] = {}
    for node in simulation.running:
        node_local = simulation.node(node).scheduler.node_local
        registries: list[tuple[str, UniqueNames | HeldNames]]
        registries = [*REGISTRIES.items(node_local), *STRONG_REGISTRIES.items(node_local)]
        for _, registry in registries:
            for name, entry in registry.view.items():
                found.setdefault(str(decode_key(name)), {})[node] = _short(entry[PID])
    return found


def _short(pid: Pid) -> str:
    return pid.node.partition("@")[0]
