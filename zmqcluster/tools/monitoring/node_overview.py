"""Overview of a node and its peers: the answer to ``python -m zmqcluster ls``."""

import time

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.core import current_scheduler, message
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.support.frozen import frozen
from zmqcluster.tools.monitoring.worker_counts import directories
lazy from zmqcluster.cluster.supervisor.child_processes import PROCESSES


@message(tag="inspect.peer_overview")
@frozen
class PeerOverview:
    """Summarises one connected node in an ``Overview``.

    Attributes:
        node: The name of the connected node.
        node_type: ``"visible"`` or ``"hidden"``.
        state: ``"up"``, ``"stalled"`` or ``"suspect"``.
        version: The protocol version of the connection.
    """

    node: str
    node_type: str
    state: str
    version: int


@message(tag="inspect.overview")
@frozen
class Overview:
    """A summary of one node, as returned by ``inspect.overview``.

    Attributes:
        node: The name of the node.
        incarnation: Identifies this start of the node.
        clock_ms: The node's clock, as Unix time in milliseconds.
        processes: The number of processes on the node.
        workers: The number of children of cluster supervisors that run on the node. For a shard, its awake workers are
            counted.
        peers: The connected nodes.
    """

    node: str
    incarnation: int
    clock_ms: int
    processes: int
    workers: int
    peers: tuple[PeerOverview, ...]


def overview() -> Overview:
    """Return an ``Overview`` that summarises the current node."""
    scheduler = current_scheduler()
    instead_of_shards = sum(each.workers_count - each.shards_count for each in directories(scheduler))
    return Overview(
        scheduler.node,
        scheduler.incarnation,
        time.time_ns() // 1_000_000,
        scheduler.process_count,
        sum(children_counts().values()) + instead_of_shards,
        tuple(map(_peer, own_node().connected_nodes("connected"))),
    )


def _peer(name: str) -> PeerOverview:
    node = own_node()
    terms = node.terms(name)
    node_type = "hidden" if name in node.nodes("hidden") else "visible"
    return PeerOverview(name, node_type, node.state(name), terms.version if terms else 0)


def unreached_nodes() -> dict[str, str]:
    """Return the nodes that a topology lists and that are lost or could not be reached, each with the reason.

    Clients come and go, so they do not count.
    """
    node = own_node()
    if node.links is None:
        return {}
    problems = {**dict.fromkeys(node.links.lost_nodes(), "its connection was lost"), **node.links.problems}
    listed = [name for name in sorted(node.unreached_nodes()) if not is_client_name(name)]
    return {name: problems[name] for name in listed if name in problems}


def children_counts() -> dict[str, int]:
    """Return how many children of each cluster supervisor run on this node, by scope."""
    node_local = current_scheduler().node_local
    if not SUPERVISORS.items(node_local):
        return {}
    return {scope: len(processes) for scope, processes in PROCESSES.items(node_local)}
