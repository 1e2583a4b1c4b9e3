"""``LocalNodes``: what a node knows of the others on its host even without a session, from the run directories.

A node that stops uses it to tell a dead peer from an unreachable one, and to find the subscribers that it has not met.
network/discovery/node_entries.py implements it.
"""

from collections.abc import Collection
from typing import Protocol

from zmqcluster.core import Scheduler
from zmqcluster.support.node_local import NodeKey

LOCAL_NODES: NodeKey[LocalNodes] = NodeKey("runtime.local_nodes")


class PublishedTopics(Protocol):
    """The messages that a close waits for."""

    @property
    def scopes(self) -> Collection[str]: ...

    def matches(self, scope: str, pattern: str) -> bool:
        """Return whether a topic or pattern may match one of the messages in one of ``scopes``."""
        ...


class LocalNodes(Protocol):
    def announce_scope(self, scope: str, pattern: str | None = None) -> None:
        """This node begins to run a scope, or to subscribe to a topic or pattern in it."""

    def is_running(self, node: str) -> bool:
        """Return whether a live process of this host has that name."""
        ...

    def shares_cookie(self, node: str) -> bool:
        """Return whether a live process of this host has that name, and its entry shows this node's cookie."""
        ...

    def is_bystander(self, node: str) -> bool:
        """Return whether this node is a Bus's, and that one runs on this host, and has never run any of its scopes.

        During the close, so is a client without a matching subscription. A listening node may still name subscribers.
        """
        ...

    def begin_close(self, published: PublishedTopics) -> None:
        """From now on, only the subscribers of these messages matter to this node."""

    def may_subscribe(self, node: str, published: PublishedTopics | None = None) -> bool:
        """Return False if the entry of a node shows another cookie, or that it has never subscribed.

        Only subscriptions that match ``published`` count. That defaults to the argument of ``begin_close``, and before
        the close any subscription counts.
        """
        ...

    def sought_nodes(self, skipped: Collection[str]) -> list[str]:
        """Return the other live nodes that this one would connect to."""
        ...

    def has_sent_unchecked(self) -> bool:
        """Return whether a message has left although the run directory could not be read, and it still cannot."""
        ...


def announce_subscription(scheduler: Scheduler, scope: str, pattern: str) -> None:
    """Call this before a subscription begins, so that a publisher that closes afterwards waits for this node."""
    local_nodes = scheduler.node_local.get(LOCAL_NODES)
    if local_nodes is not None:
        local_nodes.announce_scope(scope, pattern)
