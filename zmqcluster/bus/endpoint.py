"""``Endpoint``: one open Bus, as its node sees it. All of this runs on the node's loop.

The Buses of one scope on a node share a ``BusScope``, and with the PubSub of that scope they share its routes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from zmqcluster.bus.reruns import Origin, replace_earlier
from zmqcluster.bus.retained import RetainedValues
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.holders import Holder, Holders, InHand
from zmqcluster.bus.subscriptions.queue_receiver import QueueReceiver
from zmqcluster.bus.subscriptions.receiver import Receiver
from zmqcluster.bus.subscriptions.topic_receiver import TopicReceiver
from zmqcluster.cluster.pubsub.topics import KIND, topics_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.core import Delivery, Gap, Scheduler, current_scheduler, running_sender
from zmqcluster.errors import UsageError
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import RetainedWanted, Retaining
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, DRAINS, SHUTDOWN_S
from zmqcluster.runtime.node_identity import program_name

if TYPE_CHECKING:
    from zmqcluster.bus.handlers.handler import Handlers
    from zmqcluster.bus.services.servers import Server, Services

__all__ = ["HISTORY_BYTES", "Endpoint"]

HISTORY_BYTES = 8 * 1024 * 1024  # by default, of the recent messages that the Buses of one scope have published


class BusScope:
    """The subscriptions and retained values of one scope on one node. It is the ``AddressedScope`` of that scope."""

    def __init__(self, scheduler: Scheduler, name: str) -> None:
        self.topics = topics_of(scheduler, name)
        self.retained = RetainedValues()
        self.receivers: dict[int, TopicReceiver | QueueReceiver] = self.topics.addressed
        self.changed_s = self.topics.published.now_s()  # when its first Bus was opened, or one was last closed
        self._name = name
        self._scheduler = scheduler
        self._addressing = addressing_of(scheduler)
        self._endpoints: list[Endpoint] = []

    def add(self, endpoint: Endpoint) -> None:
        if not self._endpoints:
            self._addressing.addressees[self._name] = self
            self._scheduler.node_local.setdefault(DRAINS, {})[self._name] = self._drain
            self.topics.set_bus(is_open=True)
        self._endpoints.append(endpoint)
        self._bound_history()
        self._addressing.on_attendance_changed(self._name)

    def remove(self, endpoint: Endpoint) -> None:
        if endpoint not in self._endpoints:
            return
        self._endpoints.remove(endpoint)
        self.changed_s = self.topics.published.now_s()
        self.retained.remove_those_of(endpoint)
        self._bound_history()
        self._addressing.on_attendance_changed(self._name)
        if not self._endpoints:
            del self._addressing.addressees[self._name]
            del self._scheduler.node_local[DRAINS][self._name]
            self.topics.set_bus(is_open=False)
            self.topics.remove_if_unused()

    def _bound_history(self) -> None:
        self.topics.keep_history(max((each.history_bytes for each in self._endpoints), default=None))

    def _drain(self, limit_s: float) -> asyncio.Future[Any]:
        drains = [drain for each in self._endpoints for drain in each.leave_queues(limit_s)]
        drains += [drain for each in self._endpoints for drain in each.stop_handlers(limit_s)]
        drains += [drain for each in self._endpoints for drain in each.drain_services(limit_s)]
        if drains:
            return asyncio.gather(*drains)
        drained = self._scheduler.loop.create_future()
        drained.set_result(None)
        return drained

    def publish_retained(self, message: Delivery, owner: Endpoint) -> None:
        self.retained.check_room(message.topic, message.payload)
        if not self.retained.is_used:
            self.retained.is_used = True
            self._addressing.tell_all(Retaining(self._name))
            for receiver in self.receivers.values():
                if isinstance(receiver, TopicReceiver):
                    receiver.backlog.remember()
        self.topics.publish(message)
        self.retained.put(message, running_sender(), owner)

    # --- for monitoring/traffic, in any thread

    def backlogs(self) -> dict[int, Backlog]:
        return {number: receiver.backlog for number, receiver in self.receivers.copy().items()}

    def handlers(self) -> list[Handlers]:
        return [each.handlers for each in self._endpoints.copy() if each.handlers is not None]

    def services(self) -> list[Services]:
        return [each.services for each in self._endpoints.copy() if each.services is not None]

    # --- as an Addressee

    @property
    def subscriptions_count(self) -> int:
        return len(self.receivers)

    @property
    def is_retaining(self) -> bool:
        return self.retained.is_used

    def attendees(self, topic: str | None) -> list[str]:
        if topic is None:
            names = [each.program for each in self._endpoints]
        else:
            names = [each.program for each in self.topics.find_sinks(topic) if isinstance(each, Receiver)]
        return [name for name in names if name is not None]

    def on_retaining(self, link: Link) -> None:
        for receiver in self.receivers.values():
            if isinstance(receiver, TopicReceiver):
                receiver.ask(link)

    def on_retained_wanted(self, link: Link, wanted: RetainedWanted) -> None:
        values = self.retained.matching(wanted.topic, is_pattern=wanted.is_pattern)
        link.send_held(lambda scope, topic: scope == self._name and topic in values)  # they are not newer
        for value in values.values():
            link.send_retained(self._name, wanted.subscription, value.message, value.sender)
        self._addressing.review_if_behind(link)

    def on_member_lost(self, queue: str, cause: str) -> None:
        for receiver in self.receivers.values():
            if isinstance(receiver, QueueReceiver) and receiver.queue == queue:
                receiver.report_gap(Gap(0, cause))


class Endpoint:
    """What one Bus has on the current node. It is open at once: each subscription waits for the peers by itself.

    Attributes:
        has_state: whether it has served or retained anything, which a later attachment of that Bus would lack.
        program: the name by which other programs know it: ``name``, or else that of its node. None for a tool.
        services: None until its first request or server.
        handlers: None until its first handler.
        stop_s: the time that a server or a handler gets at its ``stop``.
    """

    def __init__(
        self,
        scope: str,
        shutdown_s: float = SHUTDOWN_S,
        history_bytes: int = HISTORY_BYTES,
        on_services_started: Callable[[Services], None] = lambda services: None,
        *,
        name: str | None = None,
        is_tool: bool = False,
    ) -> None:
        scheduler = current_scheduler()
        key = replica_name(f"{KIND}:", scope, "a Bus")
        shared = cast(BusScope | None, addressing_of(scheduler).addressees.get(key)) or BusScope(scheduler, key)
        self.program = None if is_tool else program_name(name or scheduler.node)
        self.scope = scope
        self.history_bytes = history_bytes
        self.services: Services | None = None
        self.handlers: Handlers | None = None
        self.stop_s = DRAIN_SHARE * shutdown_s
        self.topics = shared.topics
        self.has_state = False
        self._shared = shared
        self._shutdown_s = shutdown_s
        self._on_services_started = on_services_started
        self._is_closing = False
        self._are_services_closed = False
        self._are_handlers_closed = False
        self._receivers: dict[Backlog, TopicReceiver | QueueReceiver] = {}
        self._holders: dict[Backlog, Holders] = {}
        self._drains: dict[Backlog, asyncio.Task[None]] = {}
        shared.add(self)

    def publish_retained(self, message: Delivery) -> None:
        """Raises as ``topics.publish``, or UsageError if too much is retained. Then nobody has got it."""
        self._shared.publish_retained(message, self)
        self.has_state = True

    def unretain(self, topic: str) -> None:
        self._shared.retained.remove(topic)

    def report_unsent(self, counts: Mapping[str | None, int]) -> None:
        """Give the subscribers a gap for the messages that this Bus has dropped, by topic. None stands for any."""
        for topic, count in counts.items():
            self.topics.report_unsent(topic, count)

    def start_services(self) -> Services:
        """Return its services, which start now unless they have."""
        if self.services is None:
            from zmqcluster.bus.services.servers import Services  # see late_imports.py

            self.services = Services(self.scope, self.stop_s)
            if self._are_services_closed:
                self.services.refuse()
            self._on_services_started(self.services)
        return self.services

    async def serve(
        self,
        name: str,
        function: Callable[..., object],
        concurrency: int,
        origin: Origin | None,
        loop: asyncio.AbstractEventLoop | None = None,
        cancellable: bool = False,
    ) -> Server:
        services = self.start_services()
        server = await services.serve(name, function, concurrency=concurrency, loop=loop, cancellable=cancellable)
        self.has_state = True
        if origin is not None:
            await replace_earlier(server, origin)
        return server

    def start_handlers(self, flush_outbox: Callable[[], object]) -> Handlers:
        """Return its handlers, for one more. Raises UsageError once they were stopped."""
        if self._are_handlers_closed:
            raise UsageError(f"the Bus {self.scope!r} is closed, so it cannot start a handler")
        if self.handlers is None:
            from zmqcluster.bus.handlers.handler import Handlers  # see late_imports.py

            self.handlers = Handlers(self.scope, flush_outbox)
        self.has_state = True
        return self.handlers

    async def subscribe(self, backlog: Backlog, holders: Holders | None = None) -> None:
        """Return when every later broadcast of a connected node reaches ``backlog``, or its queue."""
        if self._is_closing:  # the close has sent the outbox, in which this has waited
            raise UsageError(f"the Bus {self.scope!r} is closed, so it cannot subscribe to {backlog.topic!r}")
        receiver: TopicReceiver | QueueReceiver
        if backlog.queue is None:
            receiver = TopicReceiver(self.topics, backlog, self._shared.retained)
        else:
            receiver = QueueReceiver(self.topics, backlog, backlog.queue)
        if holders is not None:
            self._holders[backlog] = holders
        self._receivers[backlog] = receiver
        self._shared.receivers[receiver.number] = receiver
        receiver.attach()
        loop = asyncio.get_running_loop()
        try:
            await receiver.begin()
        except BaseException:
            if not loop.is_closed():
                self.end_subscription(backlog, InHand.HANDLED)
            raise
        if not backlog.is_closed:
            receiver.count_as(self.program)

    async def unsubscribe(
        self, backlog: Backlog, in_hand: InHand = InHand.HANDLED, limit_s: float | None = None
    ) -> None:
        """End a subscription. The member of a queue hands over what is unread, even if this is cancelled."""
        self.end_subscription(backlog, in_hand, limit_s)
        if backlog in self._drains:
            await asyncio.wait([self._drains[backlog]])

    async def refuse_other_nodes(self, backlog: Backlog) -> bool:
        """Let a subscription get only the messages of this node. Return False if it had better end at once."""
        receiver = self._receivers.get(backlog)
        if receiver is None or (isinstance(receiver, QueueReceiver) and receiver.has_member_elsewhere()):
            return False
        receiver.count_as(None)
        await receiver.refuse_other_nodes()
        return True

    async def may_lack_messages(self, backlogs: Iterable[Backlog]) -> bool:
        """Return whether a replay, or the gap of an absent publisher, is still due for one of these subscriptions."""
        driver = self.topics.driver
        receivers = [self._receivers[each] for each in backlogs if each in self._receivers]
        return driver is not None and any(map(driver.recoveries.may_lack_messages, receivers))

    # --- the end

    def leave_queues(self, limit_s: float) -> list[asyncio.Task[None]]:
        """The node stops. Each member gets time for its message in hand."""
        for backlog in self._queues():
            self.end_subscription(backlog, InHand.BUSY, limit_s)
        return list(self._drains.values())

    def end_queues(self, closer: Holder, failure: Exception | None, limit_s: float) -> list[asyncio.Task[None]]:
        """``closer`` closes the Bus. With a ``failure``, the readers of the queues raise it."""
        for backlog, holders in list(self._holders.items()):
            backlog.close(failure)
            self.end_subscription(backlog, holders.verdict_at_close(closer, has_message=backlog.has_in_hand), limit_s)
        return list(self._drains.values())

    def stop_handlers(self, limit_s: float) -> list[asyncio.Task[None]]:
        """Drain and stop its handlers, and refuse later ones."""
        self._are_handlers_closed = True
        return [] if self.handlers is None else [_start_on_node(self.handlers.stop(limit_s))]

    def drain_services(self, limit_s: float) -> list[asyncio.Task[None]]:
        """The node stops. Its servers get time for the requests that have begun."""
        servers = [] if self.services is None else self.services.servers()
        return [_start_on_node(server.drain_for_node(limit_s)) for server in servers]

    async def close_services(self, limit_s: float) -> None:
        """Drain and stop its servers, and refuse later requests."""
        self._are_services_closed = True
        if self.services is not None:
            await self.services.close(limit_s)

    def is_serving_caller(self) -> bool:
        """In any thread: return whether the caller is a function that it serves, or one of its handlers."""
        if self.handlers is not None and self.handlers.calling():
            return True
        return self.services is not None and self.services.is_calling()

    def unfinished_work(self) -> list[str]:
        """Return the handlers, services and queues that have yet to stop, for the log."""
        servers = [] if self.services is None else self.services.servers()
        services = [f"the service {server.name!r}" for server in servers]
        handlers = [] if self.handlers is None else self.handlers.busy_names()
        return handlers + services + [f"the queue {backlog.queue!r}" for backlog in self._drains]

    def close_backlogs(self, failure: Exception | None) -> None:
        """In any thread: end the waits of all readers. With a ``failure``, they raise it."""
        for backlog in list(self._receivers):
            backlog.close(failure)

    async def close(self, failure: Exception | None = None) -> None:
        self._is_closing = True
        if failure is not None:
            self.close_backlogs(failure)
        for backlog in list(self._receivers):
            self.end_subscription(backlog, InHand.HANDLED)
        if self._drains:
            drained = asyncio.gather(*self._drains.values(), return_exceptions=True)
            drained.add_done_callback(lambda _: self._shared.remove(self))
            await asyncio.shield(drained)
        self._shared.remove(self)

    def _queues(self) -> list[Backlog]:
        """Without those of handlers, which leave when their handlers stop."""
        return [backlog for backlog in self._receivers if backlog.queue is not None and backlog.callback is None]

    def end_subscription(self, backlog: Backlog, in_hand: InHand, limit_s: float | None = None) -> None:
        """``unsubscribe`` without the wait. A later call may settle a message in hand that was still busy."""
        receiver = self._receivers.get(backlog)
        if receiver is not None:
            receiver.count_as(None)
        if isinstance(receiver, QueueReceiver):
            self._leave_queue(backlog, receiver, self._shutdown_s if limit_s is None else limit_s)
            receiver.settle_in_hand(in_hand)
        elif receiver is not None:
            backlog.close()
            self._remove(backlog, receiver)

    def _leave_queue(self, backlog: Backlog, receiver: QueueReceiver, limit_s: float) -> None:
        if backlog not in self._drains:
            receiver.stop_reading()
            drain = _start_on_node(receiver.drain(limit_s))
            context = current_scheduler().context.copy()
            drain.add_done_callback(lambda _: self._remove(backlog, receiver), context=context)
            self._drains[backlog] = drain

    def _remove(self, backlog: Backlog, receiver: TopicReceiver | QueueReceiver) -> None:
        self._drains.pop(backlog, None)
        self._holders.pop(backlog, None)
        backlog.observe(None)
        del self._receivers[backlog]
        del self._shared.receivers[receiver.number]
        receiver.detach()


def _start_on_node(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    scheduler = current_scheduler()
    return scheduler.loop.create_task(work, context=scheduler.context.copy())
