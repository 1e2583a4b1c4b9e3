"""``LocalNodes``: what a node knows of the others on its host even without a session, from the run directories.

A node that stops uses it to tell a dead peer from an unreachable one, and not to wait for a suspended bystander.
network/discovery/node_entries.py implements it.
"""

from __future__ import annotations

from typing import Protocol

from zmqcluster.support.node_local import NodeKey

__all__ = ["LOCAL_NODES", "LocalNodes"]

LOCAL_NODES: NodeKey[LocalNodes] = NodeKey("runtime.local_nodes")


class LocalNodes(Protocol):
    def announce_scope(self, scope: str) -> None:
        """This node begins to run a scope."""

    def is_running(self, node: str) -> bool:
        """Return whether a live process of this host has that name."""
        ...

    def is_bystander(self, node: str) -> bool:
        """Return whether this node is a Bus's, and that one runs on this host, and has never run any of its scopes."""
        ...
