"""``LocalNodes``: what a node knows of the others on its host even without a session, from the run directories.

A node that stops uses it to tell a dead peer from an unreachable one, and to find the subscribers that it has not met.
network/discovery/node_entries.py implements it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Protocol

from zmqcluster.core import Scheduler
from zmqcluster.support.node_local import NodeKey

__all__ = ["LOCAL_NODES", "LocalNodes", "announce_subscription"]

LOCAL_NODES: NodeKey[LocalNodes] = NodeKey("runtime.local_nodes")


class LocalNodes(Protocol):
    def announce_scope(self, scope: str, *, is_subscribed: bool = False) -> None:
        """This node begins to run a scope, or to subscribe in it."""

    def is_running(self, node: str) -> bool:
        """Return whether a live process of this host has that name."""
        ...

    def is_bystander(self, node: str) -> bool:
        """Return whether this node is a Bus's, and that one runs on this host, and has never run any of its scopes.

        During the close, so is a client that has never subscribed. A node that listens may still name subscribers.
        """
        ...

    def begin_close(self, published_scopes: Iterable[str]) -> None:
        """From now on, only the subscribers of these scopes matter to this node."""

    def may_subscribe(self, node: str, scopes: Collection[str] = ()) -> bool:
        """Return False if the entry of a node shows another cookie, or that it has never subscribed.

        Only subscriptions in ``scopes`` count, or without them in those of ``begin_close``, or else in any.
        """
        ...

    def sought_nodes(self, skipped: Collection[str]) -> list[str]:
        """Return the other live nodes that this one would connect to."""
        ...


def announce_subscription(scheduler: Scheduler, scope: str) -> None:
    """Call this before a subscription begins, so that a publisher that closes afterwards waits for this node."""
    local_nodes = scheduler.node_local.get(LOCAL_NODES)
    if local_nodes is not None:
        local_nodes.announce_scope(scope, is_subscribed=True)
