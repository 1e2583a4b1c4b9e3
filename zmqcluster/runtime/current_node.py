"""Functions of the current node: its name, its connections, and monitors of other nodes.

They work in a process, and in plain asyncio tasks that a process started.
"""

from __future__ import annotations

from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.failure_detector.detector_events import NodeState
from zmqcluster.runtime.connections.node_subscriptions import NodeSelection
from zmqcluster.runtime.node import Node, NodeKind

__all__ = [
    "connect",
    "disconnect",
    "is_connected",
    "joined",
    "monitor_node",
    "monitor_nodes",
    "node",
    "node_state",
    "nodes",
    "set_cookie",
]


def node() -> Node:
    """Return the node that runs this code. Raises NotInProcess if there is none."""
    owner: Node = current_scheduler().owner
    return owner


def nodes(*kinds: NodeKind) -> list[str]:
    """Return the names of the connected nodes, sorted, without this node and hidden nodes.

    Args:
        kinds: list nodes of these kinds instead: ``visible hidden connected known this``; see ``Node.nodes``.
    """
    return node().nodes(*kinds)


def is_connected(peer: str) -> bool:
    """Return whether this node has a connection to ``peer``. It is cheaper than ``nodes``, and not public."""
    links = node().links
    return links is not None and peer in links.up


def node_state(name: str) -> NodeState:
    """Return the state of a node: ``up``, ``stalled`` (its loop is blocked), ``suspect`` (silent) or ``down``.

    All but ``down`` are connected. See docs/operation/failure-detection.md.
    """
    return node().state(name)


async def connect(name: str, *, timeout_s: float | None = None) -> bool:
    """Connect to a node; return whether that worked. The first message to a node connects too.

    Args:
        timeout_s: by default ``Timing.setup_ms``, which is 7 s except between distant regions.
    """
    return await node().connect(name, timeout_s=timeout_s)


def disconnect(name: str) -> bool:
    """End the session with a node; return whether there was one."""
    return node().disconnect(name)


def set_cookie(name: str, cookie: str | bytes) -> None:
    """Use ``cookie`` for connections to the node ``name``; see Node.set_cookie."""
    node().set_cookie(name, cookie)


async def joined(min_nodes: int, timeout_s: float) -> None:
    """Wait until at least ``min_nodes`` other nodes are connected. Raises TimeoutError."""
    await node().joined(min_nodes, timeout_s)


def monitor_nodes(flag: bool = True, pid: Pid | None = None, *, node_type: NodeSelection = "visible") -> None:
    """Get NodeUp and NodeDown messages. Each call adds a copy of every message.

    Args:
        flag: False ends all subscriptions of the process with the same ``node_type``.
        node_type: which nodes to report: ``visible``, ``hidden`` or ``all``.
    """
    node().monitor_nodes(current_pid() if pid is None else pid, flag, node_type=node_type)


def monitor_node(name: str, flag: bool = True) -> None:
    """Get one NodeDown when the node ``name`` goes down, or at once if it is unreachable; see Node.monitor_node."""
    node().monitor_node(name, current_pid(), flag)
