"""Checks of a chaos run, on the snapshots of all nodes at a time without faults and load.

Each worker runs once, every node knows the same workers and names, and every acknowledged change holds.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.replica_keys import REGISTRIES, SUPERVISORS
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
from zmqcluster.core import current_scheduler
from zmqcluster.durable.workers.directory import Directory
from zmqcluster.ids import Pid
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.runtime.process import is_alive
from zmqcluster.support.system.memory import peak_resident_bytes, resident_bytes
from zmqcluster.tools.monitoring.text_table import listed
from zmqcluster.tools.monitoring.worker_counts import directories

NAMES_MAX = 6  # a longer list is abbreviated

Expectations = Mapping[str, bool | None]  # by child: whether it must run, None where no caller knows

Snapshot = dict[str, Any]


def problems(snapshots: Mapping[str, Snapshot], journal: Expectations) -> Iterator[str]:
    """Yield a sentence for each guarantee that does not hold.

    Args:
        snapshots: the snapshot of each node, by its name.
        journal: the acknowledged state of each child that the load has changed.
    """
    for node, snapshot in snapshots.items():
        if missing := sorted(snapshots.keys() - snapshot["nodes"]):
            yield f"{node} is not connected to {listed(missing, NAMES_MAX)}"
        if snapshot["ended"]:
            yield f"{node} has names of processes that have ended: {listed(snapshot['ended'], NAMES_MAX)}"
    yield from _differences(snapshots, "children")
    yield from _differences(snapshots, "names")
    running = Counter(child for snapshot in snapshots.values() for child, _ in _children(snapshot, "processes"))
    known = {child: state for snapshot in snapshots.values() for child, state in _children(snapshot, "children")}
    in_shards = Counter(worker for snapshot in snapshots.values() for worker in snapshot.get("in_shards", ()))
    if twice := [child for child, count in (running + in_shards).items() if count > 1]:
        yield f"workers that run more than once: {listed(twice, NAMES_MAX)}"
    if strays := sorted(running.keys() - known.keys()):
        yield f"workers that run, but are in no list of children: {listed(strays, NAMES_MAX)}"
    if idle := [child for child, (_, state) in known.items() if state == "running" and not running[child]]:
        yield f"workers listed as running that do not run: {listed(idle, NAMES_MAX)}"
    if failed := [child for child, (_, state) in known.items() if state == "failed"]:
        yield f"workers that failed permanently: {listed(failed, NAMES_MAX)}"
    if lost := [child for child, must_run in journal.items() if must_run and not running[child]]:
        yield f"acknowledged workers that do not run: {listed(lost, NAMES_MAX)}"
    if revived := [child for child, must_run in journal.items() if must_run is False and running[child]]:
        yield f"terminated workers that run: {listed(revived, NAMES_MAX)}"


def census(snapshot: Snapshot) -> tuple[int, int]:
    """Return how many workers and how many shards run on a node."""
    children = [child for found in snapshot["processes"].values() for child in found]
    shards_count = sum(child.startswith(SHARD_PREFIX) for child in children)
    return len(children) - shards_count + len(snapshot.get("in_shards", ())), shards_count


def _children(snapshot: Snapshot, what: str) -> Iterator[tuple[str, Any]]:
    """Yield ids and values. That of a shard gets its scope, because the shards of all kinds have the same ids."""
    for scope, found in snapshot[what].items():
        for child, value in found.items():
            yield f"{scope}/{child}" if child.startswith(SHARD_PREFIX) else child, value


def _differences(snapshots: Mapping[str, Snapshot], what: str) -> Iterator[str]:
    """Compare ``what`` each node knows with what the first one knows."""
    (first, expected), *others = snapshots.items()
    for node, snapshot in others:
        for scope, known in snapshot[what].items():
            mine = expected[what].get(scope, {})
            if differ := sorted(key for key in known.keys() | mine.keys() if known.get(key) != mine.get(key)):
                yield f"{first} and {node} know different {what} of {scope}: {listed(differ, NAMES_MAX)}"


# --- the snapshot of one node: its peers, children, processes and names, as JSON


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
        "nodes": own_node().nodes("visible", "this"),
        "children": {scope: _children_of_node(scope) for scope, _ in SUPERVISORS.items(node_local)},
        "processes": {scope: _processes(core) for scope, core in SUPERVISORS.items(node_local)},
        "names": {scope: {key: repr(pid) for key, pid in found.items()} for scope, found in names.items()},
        "in_shards": [key for directory in directories(current_scheduler()) for key in _in_shards(directory)],
        "ended": [
            f"{scope}: {key}"
            for scope, found in names.items()
            for key, pid in found.items()
            if pid.node == own_node().name and not is_alive(pid)
        ],
        "memory_bytes": resident_bytes() or peak_resident_bytes(),
    }


def records_of(child: str) -> list[str]:
    """Return the records that this node has of a child, also of one that has ended."""
    found = [core.table.children.get(child) for _, core in SUPERVISORS.items(current_scheduler().node_local)]
    return [repr(record) for record in found if record is not None]


def _children_of_node(scope: str) -> dict[str, tuple[str, str]]:
    return {child[0]: (child[1], child[2]) for child in ClusterSupervisor(scope).which_children()}


def _processes(core: Any) -> dict[str, str]:
    pids = {child_id: run.record.pid for child_id, run in core.reconciler.runs.by_id.items()}
    return {child_id: repr(pid) for child_id, pid in pids.items() if pid is not None and is_alive(pid)}


def _in_shards(directory: Directory) -> list[str]:
    return [f"{directory.starter.kind}/{key}" for table in directory.layout.tables or () for key in table or ()]


def _names(scope: str) -> dict[str, Pid]:
    return {str(entry.key): entry.pid for entry in ClusterRegistry(scope).select()}
