"""``Endpoint``: one open Bus, as its node sees it. All of this runs on the node's loop.

It has the subscriptions, services and handlers of that Bus. What it shares with the other Buses of its scope is in
scope.py, and lifecycle/attachment.py has the order in which a close calls its methods. This module imports no
feature: the first use of a feature passes its class to a ``start_`` method. See features.py.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from zmqcluster.bus.scope import bus_scope_of
from zmqcluster.bus.subscriptions.open_subscriptions import OpenSubscriptions, start_on_node
from zmqcluster.core import Delivery, current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, SHUTDOWN_S
from zmqcluster.support.up_channel import ChannelEvent, report_to_job
lazy from zmqcluster.bus.handlers.handler import Handlers
lazy from zmqcluster.bus.services.servers import Services

HISTORY_BYTES = 8 * 1024 * 1024  # by default, of the recent messages that the Buses of one scope have published


class StoreUser(Protocol):
    """The ``BusQueues`` of stored_queues/, which is imported only by a program that uses it."""

    async def close(self, limit_s: float) -> None: ...


class Endpoint:
    """What one Bus has on the current node. It is open at once: each subscription waits for the peers by itself.

    Attributes:
        has_state: whether it has had a server, a handler or a retained value, which a later attachment would lack.
        program: the name by which other programs know it: ``name``, or else that of its node. None for a tool.
        services: None until its first request or server.
        handlers: None until its first handler.
        stored_queues: None until its first ``enqueue`` or ``consume``.
        before_close: what a close awaits while requests are still possible. Each gets its time limit in seconds.
        is_node_draining: whether the shutdown of its node has stopped its handlers. Only servers may start more.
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
        shared = bus_scope_of(scheduler, scope)
        self.program = None if is_tool else program_name(name or scheduler.node)
        self.scope = scope
        self.history_bytes = history_bytes
        self.subscriptions = OpenSubscriptions(scope, shared.topics, shared.retainer, self.program, shutdown_s)
        self.services: Services | None = None
        self.handlers: Handlers | None = None
        self.before_close: set[Callable[[float], Awaitable[None]]] = set()
        self.stop_s = DRAIN_SHARE * shutdown_s
        self.topics = shared.topics
        self.loss_log = shared.loss_log
        self.has_state = False
        self.is_node_draining = False
        self._shared = shared
        self._on_services_started = on_services_started
        self._are_services_closed = False
        self._are_handlers_closed = False
        self.stored_queues: StoreUser | None = None
        self._are_stored_queues_closed = False
        shared.add(self)

    @property
    def shares_scope(self) -> bool:
        """In any thread: whether another Bus of its scope is open on this node."""
        return len(self._shared.endpoints) > 1

    def publish_retained(self, message: Delivery, route: Callable[[Delivery], None] | None = None) -> None:
        """Raises as ``topics.publish``, or UsageError if too much is retained. Then nobody has got it."""
        self._shared.retainer.publish(message, self, route)
        self.has_state = True

    def unretain(self, topic: str) -> None:
        self._shared.retainer.remove(topic)

    def report_unsent(self, counts: Mapping[str | None, int]) -> None:
        """Give the subscribers a gap for the messages that this Bus has dropped, by topic. None stands for any."""
        for topic, count in counts.items():
            self.topics.report_unsent(topic, count)

    def start_services(self, services_class: type[Services]) -> Services:
        """Return its services, which start now unless they have."""
        if self.services is None:
            self.services = services_class(self.scope, self.stop_s, self._shared.tallies)
            if self._are_services_closed:
                self.services.refuse()
            self._on_services_started(self.services)
        return self.services

    def retains(self, topic: str) -> bool:
        """Return whether a later subscriber still gets a value of ``topic`` from this node."""
        return topic in self._shared.retainer

    def on_server_started(self) -> None:
        self.has_state = True
        report_to_job(ChannelEvent.READY)

    def start_handlers(self, handlers_class: type[Handlers], flush_outbox: Callable[[], object]) -> Handlers:
        """Return its handlers, for one more. Raises UsageError once they were stopped."""
        if self._are_handlers_closed:
            raise UsageError(f"the Bus {self.scope!r} is closed, so it cannot start a handler")
        if self.handlers is None:
            self.handlers = handlers_class(self.scope, flush_outbox, self.topics.published)
        self.has_state = True
        return self.handlers

    def start_stored_queues(self, start: Callable[[], StoreUser]) -> StoreUser:
        """Return the result of the first ``start``. Raises UsageError once they were closed."""
        if self._are_stored_queues_closed:
            raise UsageError(f"the Bus {self.scope!r} is closed")
        if self.stored_queues is None:
            self.stored_queues = start()
        return self.stored_queues

    # --- the end

    def stop_handlers(self, limit_s: float) -> list[asyncio.Task[None]]:
        """The Bus closes. Drain and stop its handlers, and refuse later ones."""
        self._are_handlers_closed = True
        return [] if self.handlers is None else [start_on_node(self.handlers.stop(limit_s))]

    def drain_handlers(self, limit_s: float, *, keeps_own: bool) -> list[asyncio.Task[None]]:
        """The node stops. See ``Handlers.stop``."""
        self.is_node_draining = True
        if self.handlers is None:
            return []
        return [start_on_node(self.handlers.stop(limit_s, keeps_own=keeps_own, spares_servers=not keeps_own))]

    def drain_services(self, limit_s: float) -> list[asyncio.Task[None]]:
        """The node stops. Its servers get time for the requests that have begun."""
        servers = [] if self.services is None else self.services.servers()
        return [start_on_node(server.drain_for_node(limit_s)) for server in servers]

    async def close_services(self, limit_s: float) -> None:
        """Drain and stop its servers, and refuse later requests."""
        self._are_services_closed = True
        if self.services is not None:
            await self.services.close(limit_s)

    async def close_stored_queues(self, limit_s: float) -> None:
        """Finish the calls of ``enqueue`` that are under way, and refuse later ones."""
        self._are_stored_queues_closed = True
        if self.stored_queues is not None:
            await self.stored_queues.close(limit_s)

    def cut_off(self) -> None:
        """During the close: stop waiting for its handlers and servers."""
        if self.handlers is not None:
            self.handlers.cut_off()
        if self.services is not None:
            for server in self.services.servers():
                server.cut_off()

    def is_serving_caller(self) -> bool:
        """In any thread: return whether the caller is a function that it serves, or one of its handlers."""
        if self.handlers is not None and self.handlers.calling():
            return True
        return self.services is not None and self.services.is_calling()

    def function_names(self) -> list[str]:
        """In any thread: return its handlers and services, for the log."""
        handlers = [] if self.handlers is None else self.handlers.running()
        servers = [] if self.services is None else self.services.servers()
        return [each.name for each in handlers] + [f"the service {each.name!r}" for each in servers]

    def unfinished_work(self) -> list[str]:
        """Return the handlers, services and queues that have yet to stop, for the log."""
        servers = [] if self.services is None else self.services.servers()
        services = [f"the service {server.name!r}" for server in servers]
        handlers = [] if self.handlers is None else self.handlers.busy_names()
        return handlers + services + self.subscriptions.draining_names()

    async def close(self, failure: Exception | None = None) -> None:
        """End its subscriptions, and then leave its scope, even if this is cancelled."""
        if drains := self.subscriptions.close(failure):
            drained = asyncio.gather(*drains, return_exceptions=True)
            drained.add_done_callback(lambda _: self._shared.remove(self))
            await asyncio.shield(drained)
        self._shared.remove(self)
