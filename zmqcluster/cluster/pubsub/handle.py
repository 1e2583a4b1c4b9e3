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
whether it reads too slowly, its node does, its node was not connected, or it has restarted. See runtime/broadcasts.
Source: Phoenix.PubSub. ``Groups`` list their members, and send only to nodes that have some.
"""

from functools import lru_cache, partial
from typing import Any

from zmqcluster.cluster.pubsub.listener import Listener
from zmqcluster.cluster.pubsub.restarts import restarts_of
from zmqcluster.cluster.pubsub.server import PubSubTree
from zmqcluster.cluster.pubsub.subscription import MailboxSubscription, check_topic
from zmqcluster.cluster.pubsub.topics import KIND, Topics, topics_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.core import current_scheduler, relay_send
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

registry_of = lru_cache(256)(partial(Registry, keys="duplicate"))  # creating a handle is slow, keeping it is cheap


class PubSub:
    """Publish/subscribe between the processes of a cluster. For programs that do not use processes, see ``Bus``.

    List the object among the children of a supervisor to start it on this node. A topic is a string, which dots divide
    into tokens. In a pattern, ``*`` matches one token and a final ``>`` matches one or more, as in ``ticks.*.eur`` and
    ``ticks.>``. Methods raise ``UsageError`` on a node where this ``PubSub`` is not running.

    Example::

        pubsub = zc.PubSub("market")
        await zc.Supervisor.start_link([pubsub])
        async with pubsub.listen("ticks") as messages:
            pubsub.broadcast("ticks", 1.07)
            assert await anext(messages) == 1.07

    Args:
        scope: The name of this ``PubSub``, which must be the same on all nodes that share its topics.
        routed: If True, this node receives only the topics and patterns that it subscribes to, instead of all messages
            of the scope. ``listen`` then waits until the publishers know the subscription, and ``subscribe`` reports
            the messages that were skipped until then as ``Lagged``. Defaults to False.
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
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        return ChildSpec(self._name, PubSubTree, self._arguments(), name=self._name)

    async def start_link(self) -> PubSub:
        """Start this ``PubSub`` on this node without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
        """
        await start_server(PubSubTree, self._arguments(), {}, name=self._name, link=True)
        return self

    def _arguments(self) -> tuple[Any, ...]:
        return RegistrySettings(self._name, "duplicate", 1, "process", (), {}), self.routed

    # --- subscriptions

    def subscribe(self, topic: str | None = None, *, pattern: str | None = None) -> None:
        """Subscribe the current process, which then receives the messages in its mailbox. Each call adds a
        subscription.

        Args:
            topic: The topic. Give either ``topic`` or ``pattern``.
            pattern: A pattern of topics. Each message then arrives as ``(topic, message)``, and a gap as
                ``(pattern, Lagged)``.
        Raises:
            ConfigError: The pattern is malformed.
            NotInProcess: The caller is not a process. Use ``listen`` there.
        """
        try:
            self._subscribe(MailboxSubscription.checked(topic, pattern))
        except NotInProcess as error:
            error.add_note("In a plain asyncio task write `async with pubsub.listen(topic) as messages:`")
            raise

    def listen(
        self, topic: str | None = None, *, pattern: str | None = None, backlog_max: int | None = None
    ) -> Listener:
        """Subscribe from any asyncio task, for the duration of an ``async with`` block. Read the messages with
        ``async for``.

        A listener that falls behind receives ``Lagged`` in place of the lost messages.

        Args:
            topic: The topic. Give either ``topic`` or ``pattern``.
            pattern: A pattern of topics. Each item is then ``(topic, message)``, and a gap is ``(pattern, Lagged)``.
            backlog_max: Maximum number of unread messages. Further messages are lost until the listener has read half
                of them. By default only the node's memory budget limits the backlog.
        Raises:
            ConfigError: The pattern is malformed, or ``backlog_max`` is not a positive int.
        """
        subscription = MailboxSubscription.checked(topic, pattern, backlog_max)
        return Listener(subscription.topic, partial(self._subscribe_and_wait, subscription))

    def unsubscribe(self, topic: str | None = None, *, pattern: str | None = None) -> None:
        """Remove all of the current process's subscriptions to a topic or a pattern. If there are none, nothing
        happens.

        Args:
            topic: The topic. Give either ``topic`` or ``pattern``.
            pattern: Exactly the pattern that was passed to ``subscribe``.
        """
        self._topics()
        if pattern is not None or isinstance(topic, str):
            subscription = MailboxSubscription.checked(topic, pattern)
            self._subscribers.unregister(subscription.key)
            restarts_of(current_scheduler(), self._name).on_unsubscribed(subscription)

    def subscribers(self, topic: str) -> list[Pid]:
        """Return the pids of a topic's subscribers on this node, once for each subscription. Subscriptions to matching
        patterns are included.

        Args:
            topic: The topic.
        """
        if not isinstance(topic, str):
            return []
        return [pid for subscribers in self._topics().receivers_of(topic) for pid in subscribers.pids]

    def _subscribe(self, subscription: MailboxSubscription) -> None:
        subscribers = self._topics().subscribers
        if subscribers is not None:  # else the PubSub is restarting, and its link ends the running process
            subscribers.warn_of_mistake(subscription)
        self._subscribers.register(subscription.key, subscription)
        on_subscribed()
        restarts_of(current_scheduler(), self._name).on_subscribed(subscription)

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
        """Send a message to all subscribers of a topic, on this node and all connected nodes.

        Args:
            topic: The topic.
            message: The message.
        Raises:
            EncodeError: The message cannot be encoded. No process receives it.
            FrameTooLarge: The message is too large. No process receives it.
            LinkBusy: All receivers are too far behind, and the caller cannot be paused. No process receives the
                message.
        """
        try:
            topics = current_scheduler().routes.get(self._name) or self._topics()  # saves a call for each message
        except UsageError:
            if relay_send(self.broadcast, topic, message):
                return
            raise
        try:
            topics.broadcast(topic, message)
        except LinkBusy as busy:
            report_overload(current_scheduler(), "send_refused", busy.node)
            raise

    def broadcast_from(self, topic: str, message: Any, sender: Pid | None = None) -> None:
        """Send a message to all subscribers of a topic except its sender, on this node and all connected nodes.

        Args:
            topic: The topic.
            message: The message.
            sender: The process that does not receive the message. Defaults to the current process.
        Raises:
            EncodeError: The message cannot be encoded. No process receives it.
            FrameTooLarge: The message is too large. No process receives it.
            LinkBusy: All receivers are too far behind, and the caller cannot be paused. No process receives the
                message.
        """
        try:
            self._topics().broadcast(topic, message, current_pid() if sender is None else sender)
        except LinkBusy as busy:
            report_overload(current_scheduler(), "send_refused", busy.node)
            raise

    def local_broadcast(self, topic: str, message: Any) -> None:
        """Send a message to the subscribers of a topic on this node only.

        Args:
            topic: The topic.
            message: The message.
        """
        if not relay_send(self.local_broadcast, topic, message):
            self._topics().deliver(topic, message)

    def local_broadcast_from(self, topic: str, message: Any, sender: Pid | None = None) -> None:
        """Send a message to the subscribers of a topic on this node only, except its sender.

        Args:
            topic: The topic.
            message: The message.
            sender: The process that does not receive the message. Defaults to the current process.
        """
        self._topics().deliver(topic, message, current_pid() if sender is None else sender)

    def direct_broadcast(self, node: str, topic: str, message: Any) -> None:
        """Send a message to the subscribers of a topic on one node.

        Args:
            node: The name of the node. If that node is not connected, the message is dropped.
            topic: The topic.
            message: The message.
        Raises:
            ConfigError: The node's name is malformed.
        """
        if relay_send(self.direct_broadcast, node, topic, message):
            return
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
