"""Publish-subscribe by topic on all nodes, like Phoenix.PubSub: ``PubSub``.

    chat = PubSub("chat")                                # in the children of a supervisor on each node, and as a handle
    chat.subscribe("room:7")                             # the running process gets plain messages in its mailbox
    chat.broadcast("room:7", ("said", "hello"))          # one message per node, delivered there to each subscriber

    subscriptions  a Registry with duplicate keys on each node, not replicated
    broadcast ──> subscribers on this node
          └─────> every connected node ──> its subscribers

A broadcast goes to all connected nodes, whether they have subscribers or not. A subscription therefore takes effect at
once for broadcasts from any node, and costs the other nodes nothing.
A process that subscribes twice gets everything twice; its subscriptions are removed when it exits.
Order: each subscriber receives the messages of one sender in the order of sending, broadcasts and direct messages
alike. Delivery is at most once, like every message. A subscriber gets ``Lagged`` in place of what it has missed,
whether it reads too slowly, its node does, or its node was not connected. See runtime/broadcasts.
Source: Phoenix.PubSub. ``Groups`` list their members, and send only to nodes that have some.
"""

from __future__ import annotations

from functools import lru_cache, partial
from typing import Any

from zmqcluster.cluster.groups.listener import Listener
from zmqcluster.cluster.replica import replica_name
from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, NotInProcess, UsageError
from zmqcluster.ids import NodeName, Pid
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry import Registry
from zmqcluster.runtime.broadcasts.delivery import Fanout, deliver_locally, register_receivers
from zmqcluster.runtime.broadcasts.outbound import OUTBOUND, broadcast, on_subscribed
from zmqcluster.runtime.overload import report_overload

__all__ = ["PubSub"]

KIND = "zmqcluster.pubsub"  # before the colon in the names of the registries

registry_of = lru_cache(256)(partial(Registry, keys="duplicate"))  # creating a handle is slow, keeping it is cheap


def subscribers(name: str, topic: str) -> list[Pid]:
    """Return the subscribers on this node, once per subscription; none while the registry does not run."""
    try:
        return [pid for pid, _ in registry_of(name).lookup(topic)]
    except UsageError:
        return []


def subscribed_topics(name: str) -> list[str]:
    """Return the topics that have subscribers on this node."""
    try:
        return list(dict.fromkeys(row.key for row in registry_of(name).select()))
    except UsageError:
        return []


register_receivers(KIND, subscribers, subscribed_topics)


class PubSub:
    """Sends a message to all processes of the cluster that have subscribed to a topic.

    List it in the children of a supervisor to start it on this node. A topic is a string. Methods raise
    UsageError on a node where the scope does not run.
    """

    __slots__ = ("_name", "_subscribers", "scope")

    def __init__(self, scope: str) -> None:
        self._name = replica_name(f"{KIND}:", scope, "a PubSub")
        self._subscribers = registry_of(self._name)
        self.scope = scope

    def child_spec(self) -> ChildSpec:
        return self._subscribers.child_spec()

    async def start_link(self) -> PubSub:
        """Start the subscriptions without a supervisor, linked to the running process. Raises AlreadyStarted."""
        await self._subscribers.start_link()
        return self

    # --- subscriptions

    def subscribe(self, topic: str) -> None:
        """Subscribe the running process to ``topic``; each call adds a subscription. Elsewhere use ``listen``."""
        try:
            self._subscribers.register(_checked_topic(topic))
        except NotInProcess as error:
            error.add_note("In a plain asyncio task write `async with pubsub.listen(topic) as messages:`")
            raise
        on_subscribed()

    def listen(self, topic: str) -> Listener:
        """Subscribe in any asyncio task: ``async with pubsub.listen(topic) as messages: async for … in messages``.

        A listener that falls behind gets ``Lagged`` in place of the lost messages, like every subscriber.
        """
        return Listener(_checked_topic(topic), self.subscribe)

    def unsubscribe(self, topic: str) -> None:
        """Remove all subscriptions of the running process to ``topic``; it may have none."""
        self._subscribers.unregister(topic)

    def subscribers(self, topic: str) -> list[Pid]:
        """Return the subscribers on this node, once per subscription."""
        return [pid for pid, _ in self._subscribers.lookup(topic)]

    # --- broadcasts

    def broadcast(self, topic: str, message: Any) -> None:
        """Send ``message`` to all subscribers of ``topic`` on all connected nodes.

        Raises:
            EncodeError, FrameTooLarge: the message cannot be sent; nobody gets it.
            LinkBusy: all receivers are too far behind, and this code cannot be paused; nobody gets it.
        """
        self._broadcast(topic, message, None)

    def broadcast_from(self, topic: str, message: Any, sender: Pid | None = None) -> None:
        """Like ``broadcast``, but not to ``sender``, by default the running process."""
        self._broadcast(topic, message, current_pid() if sender is None else sender)

    def local_broadcast(self, topic: str, message: Any) -> None:
        """Send ``message`` to the subscribers on this node."""
        deliver_locally(self.subscribers(_checked_topic(topic)), Fanout((self._name, topic), message))

    def local_broadcast_from(self, topic: str, message: Any, sender: Pid | None = None) -> None:
        """Like ``local_broadcast``, but not to ``sender``, by default the running process."""
        skipped = current_pid() if sender is None else sender
        deliver_locally(self.subscribers(_checked_topic(topic)), Fanout((self._name, topic), message, skipped))

    def direct_broadcast(self, node: str, topic: str, message: Any) -> None:
        """Send ``message`` to the subscribers on ``node``; if that is not connected, the message is dropped.

        Raises:
            ConfigError: ``node`` is not a node name.
        """
        scheduler = current_scheduler()
        if NodeName.parse(node) == scheduler.node:
            self.local_broadcast(topic, message)
        elif (outbound := scheduler.node_local.get(OUTBOUND)) is not None:
            outbound.publish_to(str(node), Fanout((self._name, _checked_topic(topic)), message))
        else:
            report_overload(scheduler, "node_unreachable", node)

    def _broadcast(self, topic: str, message: Any, sender: Pid | None) -> None:
        here = self.subscribers(_checked_topic(topic))
        broadcast(Fanout((self._name, topic), message, sender), here)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PubSub) and self.scope == other.scope

    def __hash__(self) -> int:
        return hash(self.scope)

    def __repr__(self) -> str:
        return f"PubSub({self.scope!r})"


def _checked_topic(topic: Any) -> str:
    if not isinstance(topic, str):
        raise ConfigError(f"a topic is a string, not {topic!r}")
    return topic
