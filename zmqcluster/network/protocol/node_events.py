"""NodeUp, NodeDown and Gossip: messages of a node to the processes that subscribed to them.

The NodeUp of a peer comes before the first message of its session, the NodeDown after the last; they alternate.
Source: net_kernel:monitor_nodes/2, where the type of the node and the reason are optional.
"""

from typing import Any, Literal

from zmqcluster.core import LocalMessage, message
from zmqcluster.support.frozen import frozen

NodeType = Literal["visible", "hidden"]


@message(tag="node.up")
@frozen
class NodeUp:
    """The message of ``monitor_nodes`` that a node has connected. ``nodes()`` or ``nodes("hidden")`` already lists that
    node.

    Attributes:
        node: The name of the node.
        node_type: ``"visible"`` or ``"hidden"``.
    """

    node: str
    node_type: NodeType = "visible"


@message(tag="node.down")
@frozen
class NodeDown:
    """The message of ``monitor_nodes`` and ``monitor_node`` that a node has disconnected. ``nodes()`` no longer lists
    that node.

    Attributes:
        node: The name of the node.
        reason: Why the connection ended, such as ``"left"``. docs/reference/node-rules.md lists the reasons.
        node_type: ``"visible"`` or ``"hidden"``.
    """

    node: str
    reason: str
    node_type: NodeType = "visible"


@message(tag="node.gossip")
@frozen
class Gossip:
    """A best-effort message that another node has sent with ``Node.publish``. Earlier messages may have been lost.

    Attributes:
        node: The name of the sending node.
        topic: The topic.
        message: The value that was published.
    """

    node: str
    topic: str
    message: Any


class BlockedHeartbeat(LocalMessage):
    """The heartbeat ``number`` of ``node`` reports that the loop there is blocked. It may be lost, as any other."""

    def __init__(self, node: str, incarnation: int, number: int) -> None:
        self.node = node
        self.incarnation = incarnation
        self.number = number
