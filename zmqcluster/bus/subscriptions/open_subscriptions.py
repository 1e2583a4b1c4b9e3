"""``OpenSubscriptions``: starts and ends the subscriptions of one Bus, on its node's loop.

A subscription is identified by its backlog, the buffer of its unread messages, which a receiver fills.

Every subscription ends through ``unsubscribe_nowait``. A plain one ends at once. A member of a queue first drains: a
task hands its unread messages to the other members, and waits until the message that is being handled is acknowledged.
The other methods choose which subscriptions end:

    unsubscribe            one, at the end of its block or handler; it waits for the drain
    drain_for_node_stop    the members of queues, before the node stops
    leave_queues_of        the members of some queues that only the caller reads, before it waits for those queues
    drain_for_bus_close    the members of queues, as the first step of ``bus.close``
    close                  all that are left, as its last step
"""

import asyncio
from collections.abc import Callable, Container, Coroutine, Iterable, Mapping
from typing import Any

from zmqcluster.bus.queue_groups import RememberedGroups
from zmqcluster.bus.retained import Retainer
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState, Consumer, Consumers
from zmqcluster.bus.subscriptions.queue_receiver import DRAIN_S_MAX, QueueReceiver
from zmqcluster.bus.subscriptions.topic_receiver import PreludeReceiver, TopicReceiver
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import current_scheduler
from zmqcluster.errors import UsageError


class OpenSubscriptions:
    """``program`` is their name in ``bus.subscribers``, and ``shutdown_s`` the default time limit of a drain."""

    def __init__(self, scope: str, topics: Topics, retainer: Retainer, program: str | None, shutdown_s: float) -> None:
        self._scope = scope
        self._topics = topics
        self._retainer = retainer
        self._program = program
        self._shutdown_s = shutdown_s
        self._is_closed = False
        self._receivers: dict[Backlog, TopicReceiver | QueueReceiver] = {}
        self._consumers: dict[Backlog, Consumers] = {}  # the threads and tasks that read each queue
        self._drains: dict[Backlog, asyncio.Task[None]] = {}
        self._joined = RememberedGroups()
        self._on_subscribing: Callable[[Backlog], None] = lambda _: None
        self._on_subscribed: Callable[[], None] = lambda: None

    def call_at_subscription(
        self, on_subscribing: Callable[[Backlog], None], on_subscribed: Callable[[], None]
    ) -> None:
        """Call the first before a subscription that wants every message, and the second when any has taken effect."""
        self._on_subscribing = on_subscribing
        self._on_subscribed = on_subscribed

    def protecting_backlogs(self) -> list[Backlog]:
        """Return the backlogs whose readers want every message, unlike a tool or a viewer with ``latest``."""
        return [each for each in self._receivers if each.protects]

    def count(self) -> int:
        return len(self._receivers)

    def has_any(self) -> bool:
        """In any thread."""
        return bool(self._receivers)

    def has_been_member(self, queue: str, topic: str) -> bool:
        """Return whether the Bus has been a consumer of ``topic`` in that queue group."""
        return self._joined.has_had(queue, topic)

    async def subscribe(self, backlog: Backlog, consumers: Consumers | None = None) -> None:
        """Return when every later broadcast of a connected node reaches ``backlog``, or its queue."""
        if self._is_closed:  # this call was still queued when the close began
            raise UsageError(f"the Bus {self._scope!r} is closed, so it cannot subscribe to {backlog.topic!r}")
        is_of_tool = self._program is None or backlog.merged_into is not None  # the gateway merges its subscriptions
        if not (is_of_tool or backlog.latest):
            backlog.protect()
            if not backlog.has_own_bound:
                backlog.hold(self._topics.now_s())
                self._on_subscribing(backlog)
        receiver: TopicReceiver | QueueReceiver
        if backlog.queue is None:
            receiver = TopicReceiver(self._topics, backlog, self._retainer, min(DRAIN_S_MAX, self._shutdown_s / 4))
        else:
            receiver = QueueReceiver(self._topics, backlog, backlog.queue)
            if not is_of_tool:
                self._joined.add(self._topics, backlog.queue, backlog.topic, is_pattern=backlog.is_pattern)
        if consumers is not None:
            self._consumers[backlog] = consumers
        self._receivers[backlog] = receiver
        receiver.attach()
        loop = asyncio.get_running_loop()
        try:
            await receiver.begin()
        except BaseException:
            if not loop.is_closed():
                self.unsubscribe_nowait(backlog, AckState.HANDLED)
            raise
        if not backlog.is_closed:
            receiver.count_as(self._program)
            self._on_subscribed()

    def has_retained_values(self) -> bool:
        """Return whether this node or a connected one has retained a value in this scope."""
        links = self._topics.addressing.links.values()
        return self._retainer.is_used or any(self._topics.scope in link.retained.scopes for link in links)

    def is_connected(self, publisher: str) -> bool:
        return publisher == current_scheduler().node or publisher in self._topics.addressing.links

    def is_present(self, publisher: str) -> bool:
        """Return whether a publisher is connected, or is expected back."""
        return self._topics.driver is None or self._topics.driver.recoveries.is_present(publisher)

    def topic_receiver_of(self, backlog: Backlog) -> TopicReceiver | None:
        """Return None for the member of a queue, and for a subscription that has not begun or has ended."""
        receiver = self._receivers.get(backlog)
        return receiver if isinstance(receiver, TopicReceiver) else None

    def prelude_receiver(self, backlog: Backlog, read: Mapping[str, int], got: Mapping[str, int]) -> PreludeReceiver:
        return PreludeReceiver(self._topics, backlog, self._retainer, read, got)

    async def unsubscribe(
        self, backlog: Backlog, ack_state: AckState = AckState.HANDLED, limit_s: float | None = None
    ) -> None:
        """End a subscription. The member of a queue hands over what is unread, even if this is cancelled."""
        receiver = self._receivers.get(backlog)
        try:
            if isinstance(receiver, TopicReceiver) and backlog.callback is not None and not backlog.is_closed:
                await receiver.close_windows()  # a handler finishes what a waiting publisher has sent to it
        finally:
            self.unsubscribe_nowait(backlog, ack_state, limit_s)
        if backlog in self._drains:
            await asyncio.wait([self._drains[backlog]])

    def unsubscribe_nowait(self, backlog: Backlog, ack_state: AckState, limit_s: float | None = None) -> None:
        """Begin to end a subscription. If its last message is still ``BUSY``, a later call may give the outcome."""
        receiver = self._receivers.get(backlog)
        if receiver is not None:
            receiver.count_as(None)
        if isinstance(receiver, QueueReceiver):
            self._leave_queue(backlog, receiver, self._shutdown_s if limit_s is None else limit_s)
            receiver.settle_unacked(ack_state)
        elif receiver is not None:
            backlog.close()
            self._remove(backlog, receiver)

    def has_member_elsewhere(self, backlog: Backlog) -> bool:
        """Return whether the subscription is in a queue group that also has a member on another node."""
        receiver = self._receivers.get(backlog)
        return isinstance(receiver, QueueReceiver) and receiver.has_member_elsewhere()

    async def refuse_other_nodes(self, backlog: Backlog) -> bool:
        """Let a subscription get only the messages of this node. Return False if the caller should end it now."""
        receiver = self._receivers.get(backlog)
        if receiver is None or self.has_member_elsewhere(backlog):
            return False
        receiver.count_as(None)
        await receiver.refuse_other_nodes()
        return True

    def skip_plain_messages(self, backlog: Backlog, on_skipped: Callable[[], None]) -> None:
        """After ``refuse_other_nodes``: see ``Receiver.skip_plain_messages``."""
        if (receiver := self._receivers.get(backlog)) is not None:
            receiver.skip_plain_messages(on_skipped)

    async def may_lack_messages(self, backlogs: Iterable[Backlog]) -> bool:
        """Return whether a replay, or the gap of an absent publisher, is still due for one of these subscriptions."""
        driver = self._topics.driver
        receivers = [self._receivers[each] for each in backlogs if each in self._receivers]
        return driver is not None and any(map(driver.recoveries.may_lack_messages, receivers))

    # --- the end of the Bus or its node. The returned tasks are the drains that are still running

    def drain_for_node_stop(self, limit_s: float) -> list[asyncio.Task[None]]:
        """The node stops. Each member gets time for its unacknowledged message."""
        for backlog in list(self._receivers):
            if backlog.queue is not None and backlog.callback is None:  # a handler leaves its queue when it stops
                self.unsubscribe_nowait(backlog, AckState.BUSY, limit_s)
        return list(self._drains.values())

    def leave_queues_of(self, closer: Consumer, queues: Container[str]) -> None:
        """``closer`` is about to wait for the work of ``queues``, so it cannot do any of that work itself."""
        for backlog, consumers in list(self._consumers.items()):
            if backlog.queue is None or backlog.queue not in queues:
                continue
            if (ack_state := consumers.ack_state_at_close(closer)) is not AckState.BUSY:
                self.unsubscribe_nowait(backlog, ack_state)

    def drain_for_bus_close(
        self, closer: Consumer, failure: Exception | None, limit_s: float
    ) -> list[asyncio.Task[None]]:
        """The thread or task ``closer`` closes the Bus. With a ``failure``, the readers of the queues raise it."""
        for backlog, consumers in list(self._consumers.items()):
            backlog.close(failure)
            self.unsubscribe_nowait(backlog, consumers.ack_state_at_close(closer), limit_s)
        return list(self._drains.values())

    def close_backlogs(self, failure: Exception | None) -> None:
        """In any thread: end the waits of all readers. With a ``failure``, they raise it."""
        for backlog in list(self._receivers):
            backlog.close(failure)

    def close(self, failure: Exception | None) -> list[asyncio.Task[None]]:
        """End all, and refuse later ones."""
        self._is_closed = True
        if failure is not None:
            self.close_backlogs(failure)
        for backlog in list(self._receivers):
            self.unsubscribe_nowait(backlog, AckState.HANDLED)
        return list(self._drains.values())

    def draining_names(self) -> list[str]:
        """Return the queues that are still draining, for the log of a slow close."""
        return [f"the queue {backlog.queue!r}" for backlog in self._drains]

    def _leave_queue(self, backlog: Backlog, receiver: QueueReceiver, limit_s: float) -> None:
        if backlog not in self._drains:
            receiver.stop_reading()
            drain = start_on_node(receiver.drain(limit_s))
            context = current_scheduler().context.copy()
            drain.add_done_callback(lambda _: self._remove(backlog, receiver), context=context)
            self._drains[backlog] = drain

    def _remove(self, backlog: Backlog, receiver: TopicReceiver | QueueReceiver) -> None:
        self._drains.pop(backlog, None)
        self._consumers.pop(backlog, None)
        backlog.observe(None)
        del self._receivers[backlog]
        receiver.detach()


def start_on_node(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Return a task with the node's context variables, whoever the caller is."""
    scheduler = current_scheduler()
    return scheduler.loop.create_task(work, context=scheduler.context.copy())
