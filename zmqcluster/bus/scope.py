"""``BusScope``: the open Buses of one scope on one node. It is changed only on that node's loop.

These Buses share their retained values and one history of recent messages. They use the same routes as the PubSub of
that scope. While at least one of them is open, the node passes the notices of its peers to the ``BusScope``, and calls
it before a stop, so that their queues, handlers and servers can finish their work.
"""

import asyncio
from collections import Counter
from typing import Any, Protocol, cast

import zmqcluster.runtime.broadcasts.attendance  # noqa: F401  on the loop, a peer may ask any Bus who subscribes
from zmqcluster.bus.failure_log import LossLog
from zmqcluster.bus.retained import Retainer
from zmqcluster.bus.services.tallies import RequestTallies
from zmqcluster.bus.subscriptions.open_subscriptions import OpenSubscriptions
from zmqcluster.bus.subscriptions.queue_receiver import QueueReceiver
from zmqcluster.bus.subscriptions.receiver import Receiver
from zmqcluster.bus.subscriptions.topic_receiver import TopicReceiver
from zmqcluster.cluster.pubsub.topics import KIND, topics_of
from zmqcluster.cluster.replica_keys import replica_name
from zmqcluster.core import Gap, Scheduler
from zmqcluster.otp.server.init_origin import record_origins
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import ValuesWanted
from zmqcluster.runtime.lifecycle.phase import phase_of, shutdown_plan


class OpenBus(Protocol):
    """The part of an ``Endpoint`` that its scope uses."""

    program: str | None
    history_bytes: int
    subscriptions: OpenSubscriptions

    def drain_handlers(self, limit_s: float, *, keeps_own: bool) -> list[asyncio.Task[None]]: ...

    def drain_services(self, limit_s: float) -> list[asyncio.Task[None]]: ...


def bus_scope_of(scheduler: Scheduler, scope: str) -> BusScope:
    """Return the BusScope that has open Buses, or else a new one. The node keeps that from its first ``add`` on."""
    name = replica_name(f"{KIND}:", scope, "a Bus")
    record_origins()
    return cast(BusScope | None, addressing_of(scheduler).addressees.get(name)) or BusScope(scheduler, scope, name)


class BusScope:
    """tools/monitoring/traffic reads its attributes, in any thread."""

    def __init__(self, scheduler: Scheduler, scope: str, name: str) -> None:
        self.topics = topics_of(scheduler, name)
        self.retainer = Retainer(self.topics, self._on_first_retained)
        self.tallies = RequestTallies(scheduler)
        self.loss_log = LossLog(scope, scheduler.loop)
        self.endpoints: dict[OpenBus, None] = {}
        self.changed_s = self.topics.published.now_s()  # when its first Bus was opened, or one was last closed
        self._history_bounds: Counter[int] = Counter()  # how many Buses have each ``history_bytes``
        self._name = name
        self._scheduler = scheduler
        self._addressing = addressing_of(scheduler)

    def add(self, endpoint: OpenBus) -> None:
        if not self.endpoints:
            self._addressing.addressees[self._name] = self
            shutdown_plan(self._scheduler).drains[self._name] = self._drain
            self.topics.set_bus(is_open=True)
        self.endpoints[endpoint] = None
        self._history_bounds[endpoint.history_bytes] += 1
        self._on_endpoints_changed()

    def remove(self, endpoint: OpenBus) -> None:
        if endpoint not in self.endpoints:
            return
        del self.endpoints[endpoint]
        self._history_bounds -= Counter([endpoint.history_bytes])
        self.changed_s = self.topics.published.now_s()
        self.retainer.remove_those_of(endpoint)
        self._on_endpoints_changed()
        if not self.endpoints:
            del self._addressing.addressees[self._name]
            del shutdown_plan(self._scheduler).drains[self._name]
            self.topics.set_bus(is_open=False)
            self.topics.remove_if_unused()
            self.loss_log.close()

    def _on_endpoints_changed(self) -> None:
        self.topics.keep_history(max(self._history_bounds, default=None))
        self._addressing.on_attendance_changed(self._name)

    def _drain(self, limit_s: float) -> asyncio.Future[Any]:
        # At the exit, a Background with workers stops before this node, and may publish to the handlers meanwhile.
        outlasts = phase_of(self._scheduler) != "stopping"
        drains = [drain for each in self.endpoints for drain in each.subscriptions.drain_for_node_stop(limit_s)]
        drains += [drain for each in self.endpoints for drain in each.drain_handlers(limit_s, keeps_own=outlasts)]
        drains += [drain for each in self.endpoints for drain in each.drain_services(limit_s)]
        if drains:
            return asyncio.gather(*drains)
        drained = self._scheduler.loop.create_future()
        drained.set_result(None)
        return drained

    def _on_first_retained(self) -> None:
        """From now on, each backlog notes which messages it has had, so that it gets no retained value twice."""
        for receiver in self.topics.addressed.values():
            if isinstance(receiver, TopicReceiver):
                receiver.backlog.remember()

    # --- the ``AddressedScope`` of runtime/broadcasts/addressing.py

    @property
    def subscriptions_count(self) -> int:
        return len(self.topics.addressed)

    @property
    def is_retaining(self) -> bool:
        return self.retainer.is_used

    def attendees(self, topic: str | None) -> list[str]:
        """Return the program of each subscription to ``topic``; for None, that of each Bus."""
        if topic is None:
            names = [each.program for each in self.endpoints]
        else:
            names = [each.program for each in self.topics.find_sinks(topic) if isinstance(each, Receiver)]
        return [name for name in names if name is not None]

    def on_retaining(self, link: Link) -> None:
        """A peer has retained values, for which each subscription asks."""
        for receiver in self.topics.addressed.values():
            if isinstance(receiver, TopicReceiver):
                receiver.ask(link)

    def on_retained_wanted(self, link: Link, wanted: ValuesWanted) -> None:
        self.retainer.answer(link, wanted)

    def on_member_lost(self, queue: str, cause: str) -> None:
        """Another member of ``queue`` may have taken messages with it."""
        for receiver in self.topics.addressed.values():
            if isinstance(receiver, QueueReceiver) and receiver.queue == queue:
                receiver.report_gap(Gap(0, cause))
