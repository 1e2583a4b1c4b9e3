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

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple, Self
from weakref import ref

from zmqcluster.cluster.pubsub.server import PubSubTree
from zmqcluster.cluster.pubsub.subscription import MailboxSubscription, check_topic
from zmqcluster.cluster.pubsub.topics import KIND, Topics, topics_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.core import Arrival, Gap, MailboxReader, Scheduler, at_end, current_scheduler, relay_send
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ClusterError, ConfigError, LinkBusy, NotInProcess, ProcessExit, ServerExited, UsageError
from zmqcluster.exits import Killed, Shutdown, is_expected
from zmqcluster.ids import NodeName, Pid
from zmqcluster.network.protocol.restart_policy import PERMANENT, TEMPORARY
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry import Registry
from zmqcluster.otp.registry_table import TABLES, RegistrySettings
from zmqcluster.otp.server.start import start_server
from zmqcluster.otp.supervision.lineage import ChildProcess, child_of
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER, on_subscribed
from zmqcluster.runtime.broadcasts.protocol.ledger import forget_oldest
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import exit, set_label, spawn
from zmqcluster.runtime.subscribers import Pattern, gap_notice, gaps_of
from zmqcluster.support.node_local import ScopedKeys

registry_of = lru_cache(256)(partial(Registry, keys="duplicate"))  # creating a handle is slow, keeping it is cheap

LEFT = Shutdown("the listener has left")
NOTHING = object()

ABSENCES_MAX = 100_000  # subscriptions of crashed servers that are remembered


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


# --- listening without a process
#
# For code that is not a process, a process subscribes in its place. The messages wait in that process's mailbox, so the
# bounds of all subscribers apply, and losses arrive as ``Lagged``. The reader takes them from there itself, and the
# process only wakes it: see native/process/receive.pxi.


class Listener(AsyncIterator[Any]):
    """The messages of a topic or pattern, from the start of ``async with`` until its end. ``listen`` returns it."""

    def __init__(self, topic: str, subscribe: Callable[[], Awaitable[None]]) -> None:
        self._topic = topic
        self._subscribe = subscribe
        self._pid: Pid | None = None
        self._reader = MailboxReader()
        self._has_news = asyncio.Event()
        self._last_messages: deque[Any] = deque()  # the messages that were unread when the PubSub stopped
        self._error: Exception | None = None
        self._has_left = False
        self._is_in_turn = False  # other tasks have not run since ``_begin_turn``

    @property
    def pid(self) -> Pid:
        """The subscribed process, which exits with the block: for ``Presence.track`` and ``broadcast_from``."""
        if self._pid is None:
            raise self._not_entered()
        return self._pid

    async def __aenter__(self) -> Self:
        if self._pid is not None:
            raise UsageError("a listener is used once: call listen() again")
        self._pid = spawn(self._wake_reader)
        at_end(self._pid, Listener, self._on_exit)
        try:
            await self._has_news.wait()
            if self._error is not None:
                raise self._error
        except BaseException:
            await self.__aexit__()
            raise
        # Earlier messages are skipped, so that what the block reads first, such as Presence.list, overlaps with none.
        self._reader.open(self._pid)
        gaps_of(current_scheduler()).forget(self._pid)
        self._begin_turn()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._has_left = True
        self._reader.close()
        self._last_messages.clear()
        self._has_news.set()
        exit(self.pid, LEFT)

    async def __anext__(self) -> Any:
        """Return the next message. Raises ServerExited if the PubSub has stopped on this node."""
        while (message := self._reader.take(NOTHING)) is NOTHING:
            if self._last_messages:
                return self._last_messages.popleft()
            await self._wait()
        return message

    async def _wait(self) -> None:
        """Wait for a message. If there is one already, let other tasks run, unless they just have."""
        if self._pid is None:
            raise self._not_entered()
        if self._has_left:
            raise StopAsyncIteration
        if self._error is not None:
            raise self._error
        if self._reader.has_messages:
            # The reader's time also passes while the task awaits something else. A wait for that reason alone would
            # be cancelled by `asyncio.timeout(0)`, and a task that polls would never get the message.
            if self._is_in_turn:
                await asyncio.sleep(0)
            self._begin_turn()
        else:
            self._has_news.clear()
            await self._has_news.wait()  # no turn begins here: that would cost a callback for each single message
        self._reader.renew()

    def _begin_turn(self) -> None:
        self._is_in_turn = True
        asyncio.get_running_loop().call_soon(self._end_turn)

    def _end_turn(self) -> None:
        self._is_in_turn = False

    async def _wake_reader(self) -> None:
        """The function of the subscribed process."""
        set_label(f"listener to {self._topic!r}")
        try:
            await self._subscribe()
            while True:
                self._has_news.set()
                await Arrival()
        except ClusterError as error:  # the PubSub does not run here, or the topic cannot be sent
            self._error = error
        except ProcessExit as ended:
            self._last_messages.extend(self._reader.take_all())
            self._error = self._lost(ended.reason)
            raise

    def _on_exit(self, _: Pid) -> None:
        self._reader.close()
        self._error = self._error or self._lost(Killed())
        self._has_news.set()

    def _lost(self, reason: Any) -> ServerExited:
        return ServerExited(f"the subscription to {self._topic!r}", reason)

    def _not_entered(self) -> UsageError:
        return UsageError("write `async with pubsub.listen(topic) as messages:`, and in it `async for … in messages`")

    if not TYPE_CHECKING:  # only for the error message; type checkers should reject both uses

        def __await__(self):
            raise self._not_entered()

        __iter__ = __await__


# --- restarts of subscribers


RESTARTS: ScopedKeys[SubscriberRestarts] = ScopedKeys("pubsub.restarts:")


class SubscribedServer(NamedTuple):
    process: Any
    child: ChildProcess
    keys: set[Hashable]  # the keys of its subscriptions


def restarts_of(scheduler: Scheduler, name: str) -> SubscriberRestarts:
    """Return the record of restarts. It outlasts the PubSub ``name``, whose crash also restarts its subscribers."""
    if RESTARTS[name] not in scheduler.node_local:
        scheduler.node_local[RESTARTS[name]] = SubscriberRestarts(scheduler, name)
    return scheduler.node_local[RESTARTS[name]]


class SubscriberRestarts:
    """Gives a restarted server ``Lagged`` for the broadcasts of one PubSub that the server has missed.

        subscribed ──the server crashes──> absent ──its next instance subscribes──> ``Lagged``, unless all was quiet

    Nothing counts the broadcasts of each topic, so any message in the old mailbox, and any broadcast of the scope
    since, may have been one that the server has missed. The count of its ``Lagged`` is therefore 0.
    """

    def __init__(self, scheduler: Scheduler, name: str) -> None:
        self._scheduler = scheduler
        self._name = name
        self._servers: dict[Pid, SubscribedServer] = {}
        # By the path of a server and a key, the traffic at its exit. It is None if a gap is certain.
        self._absences: dict[tuple[Hashable, Hashable], Hashable] = {}

    def on_subscribed(self, subscription: MailboxSubscription) -> None:
        """Call this in the process that has subscribed."""
        scheduler = self._scheduler
        pid = current_pid()
        if pid not in self._servers:
            if scheduler.server_of(pid) is None or (child := child_of(pid)).parent is None:
                return
            self._servers[pid] = SubscribedServer(asyncio.current_task(), child, set())
            at_end(pid, self, self._on_exit)
        self._servers[pid].keys.add(subscription.key)
        if self._absences:  # a supervisor learns the pid of its child only after a plain ``init``
            scheduler.loop.call_soon(self._report, pid, subscription, self._traffic(), context=scheduler.context.copy())

    def _report(self, pid: Pid, subscription: MailboxSubscription, traffic: Hashable) -> None:
        server = self._servers.get(pid)
        if server is None or subscription.key not in server.keys:
            return
        place = (server.child.lineage().path, subscription.key)
        if place not in self._absences:
            return
        earlier_traffic = self._absences.pop(place)
        if earlier_traffic is None or earlier_traffic != traffic:
            topic = Pattern(subscription.topic) if subscription.is_pattern else subscription.topic
            notice = gap_notice(("pubsub", self._name.partition(":")[2], topic), Gap(0, "lost"))
            self._scheduler.deliver_unpaused(pid, notice)

    def on_unsubscribed(self, subscription: MailboxSubscription) -> None:
        """Call this in the process that has unsubscribed."""
        if (server := self._servers.get(current_pid())) is not None:
            server.keys.discard(subscription.key)

    def _on_exit(self, pid: Pid) -> None:
        server = self._servers.pop(pid)
        lineage = server.child.lineage()
        restart_type = lineage.restart_type_of(pid)
        has_failed = not is_expected(server.process.result()) and restart_type != TEMPORARY
        if has_failed or restart_type == PERMANENT or lineage.expects_restart:
            traffic = None if server.process.describe()["queued"] else self._traffic()
            for key in server.keys:
                place = (lineage.path, key)
                self._absences[place] = None if place in self._absences else traffic
                forget_oldest(self._absences, ABSENCES_MAX)

    def _traffic(self) -> Hashable:
        """Return a value that changes with each broadcast, or None if this node does not get all of them."""
        topics: Topics | None = self._scheduler.routes.get(self._name)
        if topics is None or topics.subscribers is None or topics.subscribers.is_routed:
            return None
        if topics.driver is None:  # a node without a name does not count its broadcasts
            return None
        received = [link.account.received.copy().get(self._name) for link in topics.addressing.links.values()]
        links_version = topics.driver.publishing.links_version
        return ref(topics.subscribers), topics.published.totals(), links_version, *received
