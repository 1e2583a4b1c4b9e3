"""Checkers of the safety and liveness properties of a cluster.

    safety     at all times, also during faults: alternating, only_connected_names, contiguous
    liveness   some time after the last heal:    full_mesh, one_process_per_id, names_resolve, equal_views

A checker takes plain values, collected from a simulation or from real nodes, and returns the violations, sorted; an
empty list means that the property holds.
Rule: a checker uses no code of the protocols, so that a bug there cannot hide a violation here.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from itertools import pairwise

from zmqcluster.ids import Pid
from zmqcluster.testing.trace import TraceEntry

__all__ = [
    "alternating",
    "contiguous",
    "equal_views",
    "full_mesh",
    "names_resolve",
    "one_process_per_id",
    "only_connected_names",
]

Violations = list[str]


def one_process_per_id(ids: Iterable[str], running: Mapping[str, Sequence[Pid]]) -> Violations:
    """Check that each expected id has exactly one live process in the cluster, and that no other id has any.

    Args:
        ids: The ids that must be running.
        running: For each id, its live processes on all nodes, as from ``Simulation.pids_by_id``.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    expected = dict.fromkeys(ids)
    found = [f"{child_id}: no process runs" for child_id in expected if not running.get(child_id)]
    for child_id, pids in running.items():
        if pids and child_id not in expected:
            found.append(f"{child_id}: runs at {_places(pids)} but nobody asked for it")
        elif len(pids) > 1:
            found.append(f"{child_id}: {len(pids)} processes run, at {_places(pids)}")
    return sorted(found)


def names_resolve(
    names: Iterable[Hashable],
    running: Mapping[str, Sequence[Pid]],
    views: Mapping[str, Mapping[Hashable, Pid | None]],
) -> Violations:
    """Check that each name resolves, on every node, to a live process of the child whose id is that name.

    Args:
        names: The names that must resolve.
        running: For each id, its live processes on all nodes, as from ``Simulation.pids_by_id``.
        views: For each node, the results of its lookups, by name.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    found = []
    for name in names:
        alive = running.get(str(name), ())
        for node in sorted(views):
            pid = views[node].get(name)
            if pid is None:
                found.append(f"{name}: unknown at {node}")
            elif pid not in alive:
                found.append(f"{name}: at {node} it leads to {pid}, which is not its live process")
    return sorted(found)


def full_mesh(views: Mapping[str, Sequence[str]]) -> Violations:
    """Check that every node is connected to all the others.

    Args:
        views: For each node, its connected peers, as from ``Simulation.peers``.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    found = []
    for node, seen in views.items():
        missing = [peer for peer in sorted(views) if peer != node and peer not in seen]
        unknown = [peer for peer in seen if peer not in views]
        found += [f"{node}: not connected to {peer}" for peer in missing]
        found += [f"{node}: connected to {peer}, which is not there" for peer in unknown]
    return sorted(found)


def equal_views(what: str, views: Mapping[str, object]) -> Violations:
    """Check that all nodes have the same view of something. Each view is compared with that of the first node by name.

    Args:
        what: Names the compared thing in the violations.
        views: For each node, any value that can be compared with ``==``.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    first, *others = sorted(views)
    return [f"{what}: {node} and {first} differ" for node in others if views[node] != views[first]]


def only_connected_names(
    connected: Mapping[str, Sequence[str]], views: Mapping[str, Mapping[Hashable, Pid | None]]
) -> Violations:
    """Check that no node resolves a name to a process on a node to which it is not connected.

    Args:
        connected: For each node, its connected peers, as from ``Simulation.peers``.
        views: For each node, the results of its lookups, by name.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    found = []
    for node, view in views.items():
        here = {node, *connected.get(node, ())}
        for name, pid in view.items():
            if pid is not None and pid.node not in here:
                found.append(f"{name}: at {node} it leads to {pid.node}, which is not connected")
    return sorted(found)


def alternating(entries: Iterable[TraceEntry]) -> Violations:
    """Check that, from each start of a node, its events ``node_up`` and ``node_down`` for each peer alternate,
    beginning with ``node_up``.

    Args:
        entries: The entries of a ``Trace``, in which these events are ``start``, ``node_up b`` and ``node_down b``.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    found = []
    up: dict[tuple[str, str], bool] = {}
    for entry in entries:
        kind, _, peer = entry.event.partition(" ")
        if kind == "start":
            up = {pair: is_up for pair, is_up in up.items() if pair[0] != entry.node}
        elif kind in ("node_up", "node_down"):
            pair, is_up = (entry.node, peer), kind == "node_up"
            if up.get(pair, False) == is_up:
                found.append(f"{entry.node}: {kind} of {peer} at {entry.at_ms} ms does not alternate")
            up[pair] = is_up
    return found


def contiguous(received: Mapping[str, Sequence[int]]) -> Violations:
    """Check that consecutively numbered messages have arrived in order in each session, without gaps or duplicates.

    Args:
        received: For each session, the numbers in the order of their arrival.
    Returns:
        A list of violations, which is empty if the property holds.
    """
    found = []
    for session, numbers in received.items():
        for before, after in pairwise(numbers):
            if after != before + 1:
                found.append(f"{session}: {after} follows {before}")
    return sorted(found)


def _places(pids: Sequence[Pid]) -> str:
    return ", ".join(sorted(str(pid) for pid in pids))
