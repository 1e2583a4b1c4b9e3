"""Functions of the current node: its name, its connections, and monitors of other nodes.

They work in a process, and in plain asyncio tasks that a process started.
"""

from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.failure_detector.detector_events import NodeState
from zmqcluster.runtime.connections.node_monitors import NodeSelection
from zmqcluster.runtime.node import Node, NodeKind


def node() -> Node:
    """Return the ``Node`` on which the current code runs.

    Raises:
        NotInProcess: No node is running here.
    """
    owner: Node = current_scheduler().owner
    return owner


def nodes(*kinds: NodeKind) -> list[str]:
    """Return a sorted list of node names. By default it lists the connected nodes, without this node and without hidden
    nodes. On the node of a Bus, the other programs of its host count as connected, although they connect on need.

    Args:
        *kinds: The kinds of nodes to list. ``"visible"``, the default, and ``"hidden"`` nodes are connected, and
            ``"connected"`` means both. ``"this"`` is this node. ``"known"`` is this node, the connected nodes, those
            that were connected earlier, and those that are being connected. A client or a command is forgotten a
            minute after it has ended.
    Raises:
        ConfigError: There is no such kind.
    """
    return node().nodes(*kinds)


def is_connected(peer: str) -> bool:
    """Return whether this node has a connection to ``peer``. It is cheaper than ``nodes``, and not public."""
    links = node().links
    return links is not None and peer in links.up


def node_state(name: str) -> NodeState:
    """Return the state of a node, according to this node's failure detector. See docs/operation/nodes.md.

    Args:
        name: The name of the other node.
    Returns:
        ``"up"``, ``"stalled"`` if its event loop is blocked, ``"suspect"`` if it has been silent, or ``"down"``. A
        stalled or suspect node is still connected, and messages to it are queued or in transit. This node itself is
        always up.
    """
    return node().state(name)


async def connect(name: str, *, timeout_s: float | None = None) -> bool:
    """Connect to another node, and return whether that succeeded. Sending the first message to a node also connects to
    it.

    Args:
        name: The name of the other node.
        timeout_s: Maximum time to wait, in seconds. Defaults to ``Timing.setup_ms``, which is 7 seconds except with
            ``Timing.wan()``.
    Raises:
        ConfigError: The name is malformed.
        UsageError: This node has no name, or has not been started.
    """
    return await node().connect(name, timeout_s=timeout_s)


def disconnect(name: str) -> bool:
    """Close the connection to another node, and return whether there was one. The next message to that node connects
    again.

    Args:
        name: The name of the other node.
    """
    return node().disconnect(name)


def set_cookie(name: str, cookie: str | bytes) -> None:
    """Use a different cookie for future connections to one node. This lets nodes of two clusters connect, provided that
    each has the other's cookie.

    Args:
        name: The name of the other node.
        cookie: The cookie of the other node.
    Raises:
        UsageError: This node has no cookie of its own.
        ConfigError: The name is malformed, or the cookie is empty.
    """
    node().set_cookie(name, cookie)


async def joined(min_nodes: int, timeout_s: float) -> None:
    """Wait until enough other nodes are connected. Clients do not count.

    The groups, presences and registries of this node then know the entries of those nodes, unless one of them is
    blocked.

    Args:
        min_nodes: The number of other nodes to wait for.
        timeout_s: Maximum time to wait, in seconds.
    Raises:
        TimeoutError: Too few nodes are connected after ``timeout_s``. A node without a name raises this immediately,
            because no other node can join it.
        ConfigError: An argument is not a number.
    """
    await node().joined(min_nodes, timeout_s)


def monitor_nodes(flag: bool = True, pid: Pid | None = None, *, node_type: NodeSelection = "visible") -> None:
    """Subscribe a process to ``NodeUp`` and ``NodeDown`` messages. Each call adds a subscription, so two calls deliver
    every message twice.

    Args:
        flag: True, the default, subscribes. False ends all of the process's subscriptions with the same ``node_type``.
        pid: The process. Defaults to the current process.
        node_type: Which nodes to report: ``"visible"``, the default, ``"hidden"`` or ``"all"``.
    """
    node().monitor_nodes(current_pid() if pid is None else pid, flag, node_type=node_type)


def monitor_node(name: str, flag: bool = True) -> None:
    """Send the current process one ``NodeDown`` when a node goes down, or immediately if that node is unreachable.

    Args:
        name: The name of the other node.
        flag: True, the default, adds a monitor, and False removes one. Each monitor sends one message.
    Raises:
        ConfigError: The name is malformed.
        UsageError: This node has no name, or has not been started.
    """
    node().monitor_node(name, current_pid(), flag)
