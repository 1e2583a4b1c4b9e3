"""Publish-subscribe by topic on all nodes, like Phoenix.PubSub: ``PubSub``.

    chat = PubSub("chat")                                # in the children of a supervisor on each node, and as a handle
    chat.subscribe("room:7")                             # the running process gets plain messages in its mailbox
    chat.subscribe(pattern="room.*.typing")              # and ``(topic, message)`` for each topic that matches
    chat.broadcast("room:7", ("said", "hello"))          # one message per node, delivered there to each subscriber

    subscriptions  a Registry with duplicate keys on each node, not replicated; topics.py finds them for a topic
    broadcast ──> subscribers on this node
          └─────> each node that wants it ──> its subscribers

A node that runs the scope wants all of its broadcasts, so a subscription takes effect at once, and costs the other
nodes nothing. With ``routed=True`` it wants only those that it subscribes to, and tells the publishers of each change.
A process that subscribes twice gets everything twice; its subscriptions are removed when it exits.
Order: each subscriber receives the messages of one sender in the order of sending, broadcasts and direct messages
alike. Delivery is at most once, like every message. A subscriber gets ``Lagged`` in place of what it has missed,
whether it reads too slowly, its node does, or its node was not connected. See runtime/broadcasts.
Source: Phoenix.PubSub. ``Groups`` list their members, and send only to nodes that have some.
"""

from __future__ import annotations

from functools import lru_cache, partial
from typing import Any

from zmqcluster.cluster.pubsub.listener import Listener
from zmqcluster.cluster.pubsub.server import PubSubTree
from zmqcluster.cluster.pubsub.subscription import MailboxSubscription, check_topic
from zmqcluster.cluster.pubsub.topics import KIND, Topics, topics_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.core import current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, LinkBusy, NotInProcess, UsageError
from zmqcluster.ids import NodeName, Pid
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry import Registry
from zmqcluster.otp.registry_table import TABLES, RegistrySettings
from zmqcluster.otp.server.start import start_server
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER, on_subscribed
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.runtime.overload import report_overload

__all__ = ["PubSub"]

registry_of = lru_cache(256)(partial(Registry, keys="duplicate"))  # creating a handle is slow, keeping it is cheap


class PubSub:
    """Sends a message to all processes of the cluster that have subscribed to a topic.

    List it in the children of a supervisor to start it on this node. A topic is a string. A pattern has tokens
    between dots, where ``*`` stands for one token, and a final ``>`` for one or more: ``ticks.*.eur``, ``ticks.>``.
    Methods raise UsageError on a node where the scope does not run.

    Args:
        routed: this node gets only the topics and patterns that it subscribes to, instead of the whole scope.
            ``listen`` then waits for the publishers, and ``subscribe`` gets ``Lagged`` for what they skip meanwhile.
    """

    __slots__ = ("_name", "_subscribers", "routed", "scope")

    def __init__(self, scope: str, *, routed: bool = False) -> None:
        if type(routed) is not bool:
            raise ConfigError(f"routed is True or False, not {routed!r}")
        self._name = replica_name(f"{KIND}:", scope, "a PubSub")
        self._subscribers = registry_of(self._name)
        self.scope = scope
        self.routed = routed

    def child_spec(self) -> ChildSpec:
        return ChildSpec(self._name, PubSubTree, self._arguments(), name=self._name)

    async def start_link(self) -> PubSub:
        """Start the subscriptions without a supervisor, linked to the running process. Raises AlreadyStarted."""
        await start_server(PubSubTree, self._arguments(), {}, name=self._name, link=True)
        return self

    def _arguments(self) -> tuple[Any, ...]:
        return RegistrySettings(self._name, "duplicate", 1, "process", (), {}), self.routed

    # --- subscriptions

    def subscribe(self, topic: str | None = None, *, pattern: str | None = None) -> None:
        """Subscribe the running process to ``topic`` or ``pattern``; each call adds a subscription.

        For a pattern, each message arrives as ``(topic, message)``, and a loss as ``(pattern, Lagged)``. Code that is
        not a process uses ``listen``.

        Raises:
            ConfigError: the pattern is malformed.
        """
        try:
            self._subscribe(MailboxSubscription.checked(topic, pattern))
        except NotInProcess as error:
            error.add_note("In a plain asyncio task write `async with pubsub.listen(topic) as messages:`")
            raise

    def listen(
        self, topic: str | None = None, *, pattern: str | None = None, backlog_max: int | None = None
    ) -> Listener:
        """Subscribe in any asyncio task: ``async with pubsub.listen(topic) as messages: async for … in messages``.

        A listener that falls behind gets ``Lagged`` in place of the lost messages, like every subscriber.

        Args:
            pattern: in place of ``topic``. Each item is then ``(topic, message)``, and a loss ``(pattern, Lagged)``.
            backlog_max: how many messages may wait for this listener. Further ones are lost until it has read half of
                them. By default only the node's budget of memory bounds them.
        Raises:
            ConfigError: the pattern is malformed, or ``backlog_max`` is not a positive int.
        """
        subscription = MailboxSubscription.checked(topic, pattern, backlog_max)
        return Listener(subscription.topic, partial(self._subscribe_and_wait, subscription))

    def unsubscribe(self, topic: str | None = None, *, pattern: str | None = None) -> None:
        """Remove all subscriptions of the running process to ``topic``, or to exactly ``pattern``; it may have none."""
        self._topics()
        if pattern is not None or isinstance(topic, str):
            self._subscribers.unregister(MailboxSubscription.checked(topic, pattern).key)

    def subscribers(self, topic: str) -> list[Pid]:
        """Return the subscribers of ``topic`` on this node, also those by a pattern, once per subscription."""
        if not isinstance(topic, str):
            return []
        return [pid for subscribers in self._topics().receivers_of(topic) for pid in subscribers.pids]

    def _subscribe(self, subscription: MailboxSubscription) -> None:
        subscribers = self._topics().subscribers
        if subscribers is not None:  # else the PubSub is restarting, and its link ends the running process
            subscribers.warn_of_mistake(subscription)
        self._subscribers.register(subscription.key, subscription)
        on_subscribed()

    async def _subscribe_and_wait(self, subscription: MailboxSubscription) -> None:
        self._subscribe(subscription)
        await self._topics().take_effect(subscription.filter)

    def _topics(self) -> Topics:
        """Return the routes of this node. Raises UsageError."""
        scheduler = current_scheduler()
        table = scheduler.node_local.get(TABLES[self._name])
        if table is None or table.single is None:
            remedy = "pass it to zc.client" if current_node().is_client() else "list it in the children of a supervisor"
            raise UsageError(f"{self!r} does not run on {scheduler.node}: {remedy}")
        return topics_of(scheduler, self._name)

    # --- broadcasts

    def broadcast(self, topic: str, message: Any) -> None:
        """Send ``message`` to all subscribers of ``topic`` on all connected nodes.

        Raises:
            EncodeError, FrameTooLarge: the message cannot be sent; nobody gets it.
            LinkBusy: all receivers are too far behind, and this code cannot be paused; nobody gets it.
        """
        topics = current_scheduler().routes.get(self._name) or self._topics()  # saves a call for each message
        try:
            topics.broadcast(topic, message)
        except LinkBusy as busy:
            report_overload(current_scheduler(), "send_refused", busy.node)
            raise

    def broadcast_from(self, topic: str, message: Any, sender: Pid | None = None) -> None:
        """Like ``broadcast``, but not to ``sender``, by default the running process."""
        try:
            self._topics().broadcast(topic, message, current_pid() if sender is None else sender)
        except LinkBusy as busy:
            report_overload(current_scheduler(), "send_refused", busy.node)
            raise

    def local_broadcast(self, topic: str, message: Any) -> None:
        """Send ``message`` to the subscribers on this node."""
        self._topics().deliver(topic, message)

    def local_broadcast_from(self, topic: str, message: Any, sender: Pid | None = None) -> None:
        """Like ``local_broadcast``, but not to ``sender``, by default the running process."""
        self._topics().deliver(topic, message, current_pid() if sender is None else sender)

    def direct_broadcast(self, node: str, topic: str, message: Any) -> None:
        """Send ``message`` to the subscribers on ``node``; if that is not connected, the message is dropped.

        Raises:
            ConfigError: ``node`` is not a node name.
        """
        scheduler = current_scheduler()
        driver = scheduler.node_local.get(BROADCAST_DRIVER)
        if NodeName.parse(node) == scheduler.node:
            self.local_broadcast(topic, message)
        elif driver is not None:
            driver.publish_to(str(node), self._name, check_topic(topic), message)
        else:
            report_overload(scheduler, "node_unreachable", node)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PubSub) and self.scope == other.scope

    def __hash__(self) -> int:
        return hash(self.scope)

    def __repr__(self) -> str:
        return f"PubSub({self.scope!r})"
