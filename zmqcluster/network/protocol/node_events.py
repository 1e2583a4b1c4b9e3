"""NodeUp, NodeDown and Gossip: messages of a node to the processes that subscribed to them.

The NodeUp of a peer comes before the first message of its session, the NodeDown after the last; they alternate.
Source: net_kernel:monitor_nodes/2, where the type of the node and the reason are optional.
"""

from __future__ import annotations

from typing import Any, Literal

from zmqcluster.core import LocalMessage, message
from zmqcluster.support.frozen import frozen

__all__ = ["BlockedHeartbeat", "Gossip", "NodeDown", "NodeType", "NodeUp"]

NodeType = Literal["visible", "hidden"]


@message(tag="node.up")
@frozen
class NodeUp:
    """A session with ``node`` began; ``nodes()`` or ``nodes("hidden")`` already lists it."""

    node: str
    node_type: NodeType = "visible"


@message(tag="node.down")
@frozen
class NodeDown:
    """The session with ``node`` ended; ``nodes()`` no longer lists it. docs/operation/nodes.md has the reasons."""

    node: str
    reason: str
    node_type: NodeType = "visible"


@message(tag="node.gossip")
@frozen
class Gossip:
    """``node`` published ``message`` under ``topic``. Earlier messages may be lost."""

    node: str
    topic: str
    message: Any


class BlockedHeartbeat(LocalMessage):
    """The heartbeat ``number`` of ``node`` reports that the loop there is blocked. It may be lost, as any other."""

    def __init__(self, node: str, incarnation: int, number: int) -> None:
        self.node = node
        self.incarnation = incarnation
        self.number = number
