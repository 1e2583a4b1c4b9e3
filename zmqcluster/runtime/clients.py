"""Clients: nodes that only call workers, and say so in their handshake. ``zc.client`` starts one."""

from __future__ import annotations

from zmqcluster.protocol.session.handshake import CLIENT
from zmqcluster.runtime.node import Node

__all__ = ["is_client"]


def is_client(node: Node, peer: str | None = None) -> bool:
    """Whether ``node`` is a client; with ``peer``, whether that node is a client that is connected to it."""
    if peer is None:
        return CLIENT in node.capabilities
    their = None if node.links is None else node.links.up.get(peer)
    return their is not None and CLIENT in their.capabilities
