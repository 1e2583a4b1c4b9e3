"""Snapshot of one node of a chaos run: its peers, children, processes and names, as JSON."""

from typing import Any

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.replica_keys import REGISTRIES, SUPERVISORS
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.core import current_scheduler
from zmqcluster.durable.workers.directory import Directory
from zmqcluster.ids import Pid
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import is_alive
from zmqcluster.support.system.memory import peak_resident_bytes, resident_bytes
from zmqcluster.tools.monitoring.worker_counts import directories

Snapshot = dict[str, Any]


def take_snapshot() -> Snapshot:
    """Return what this node knows, by the scope of each cluster supervisor and registry.

    children:   id -> node and state, as this node knows them
    processes:  id -> pid, of the children that run here
    names:      key -> pid, as this node knows them
    in_shards:  ``kind/key`` of the workers that are awake in the shards of this node
    ended:      the names whose process was on this node and has ended
    """
    node_local = current_scheduler().node_local
    names = {scope: _names(scope) for scope, _ in REGISTRIES.items(node_local)}
    return {
        "nodes": node().nodes("visible", "this"),
        "children": {scope: _children(scope) for scope, _ in SUPERVISORS.items(node_local)},
        "processes": {scope: _processes(core) for scope, core in SUPERVISORS.items(node_local)},
        "names": {scope: {key: repr(pid) for key, pid in found.items()} for scope, found in names.items()},
        "in_shards": [key for directory in directories(current_scheduler()) for key in _in_shards(directory)],
        "ended": [
            f"{scope}: {key}"
            for scope, found in names.items()
            for key, pid in found.items()
            if pid.node == node().name and not is_alive(pid)
        ],
        "memory_bytes": resident_bytes() or peak_resident_bytes(),
    }


def records_of(child: str) -> list[str]:
    """Return the records that this node has of a child, also of one that has ended."""
    found = [core.table.children.get(child) for _, core in SUPERVISORS.items(current_scheduler().node_local)]
    return [repr(record) for record in found if record is not None]


def _children(scope: str) -> dict[str, tuple[str, str]]:
    return {child[0]: (child[1], child[2]) for child in ClusterSupervisor(scope).which_children()}


def _processes(core: Any) -> dict[str, str]:
    pids = {child_id: run.record.pid for child_id, run in core.reconciler.runs.by_id.items()}
    return {child_id: repr(pid) for child_id, pid in pids.items() if pid is not None and is_alive(pid)}


def _in_shards(directory: Directory) -> list[str]:
    return [f"{directory.starter.kind}/{key}" for table in directory.layout.tables or () for key in table or ()]


def _names(scope: str) -> dict[str, Pid]:
    return {str(entry.key): entry.pid for entry in ClusterRegistry(scope).select()}
