"""The services of a Bus: a service is a group, and each ``serve`` adds an instance to it.

Invariant: an instance that stops gracefully answers each request that was sent to it, or hands it back to its caller.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from zmqcluster.bus.services.caller import ServiceCaller
from zmqcluster.bus.services.tallies import RequestTallies
from zmqcluster.cluster.groups.handle import KIND as GROUPS
from zmqcluster.cluster.groups.handle import Groups, drain_member, drain_members
from zmqcluster.cluster.groups.protocol.picker import LAST_RESORTS
from zmqcluster.cluster.pubsub.topics import KIND as PUBSUB
from zmqcluster.core import QueuedRequest, current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, SHUTDOWN_S
from zmqcluster.runtime.metrics import OF_SERVERS, totals_of
from zmqcluster.support.constants import CLEANUP_S_MAX, SERVICES_PREFIX
lazy from zmqcluster.bus.handlers.server_method import ServerMethod
lazy from zmqcluster.bus.services.function import ServiceFunction
lazy from zmqcluster.bus.services.instance import ServiceInstance

log = logging.getLogger("zmqcluster.bus")

CUT_OFF_GRACE_S = 1.0  # for the ``finally`` of generators, while a user waits for the program to exit

CUT_OFF = (
    "Bus(%r): the service %r stops before it has answered all requests, because the time for its stop is over. "
    "The callers of those that run get ServerExited"
)
STREAMS_CUT_OFF = (
    "Bus(%r): the service %r closes its generators, because the time for its stop is nearly over. "
    "Their readers get ServerExited"
)


class Server:
    """The handle of one instance of a service."""

    def __init__(
        self,
        scope: str,
        groups: Groups,
        function: ServiceFunction,
        instance: Pid,
        stop_s: float,
        method: ServerMethod | None,
    ) -> None:
        self.name = function.name
        self._scope = scope
        self._groups = groups
        self._function = function
        self._method = method
        self._instance = instance
        self._stop_s = stop_s
        self._on_stopped: list[Callable[[Server], object]] = []
        self._scheduler = current_scheduler()
        self._stopping: asyncio.Task[None] | None = None
        self._overdue: set[QueuedRequest] = set()  # ``_finish_abandoned`` has waited for these in vain

    def call_when_stopped(self, callback: Callable[[Server], object]) -> None:
        self._on_stopped.append(callback)

    def is_calling(self) -> bool:
        """In any thread: return whether the caller is the handler or its server, which cannot wait for the stop."""
        return self._function.is_calling() or (self._method is not None and self._method.is_running_process())

    def method_of_caller(self) -> str | None:
        """In any thread: return the name of the served method if the caller is the server of that method."""
        return self._method.name if self._method is not None and self._method.is_running_process() else None

    def instance(self) -> ServiceInstance | None:
        """In any thread: return what has its counts, unless that has ended."""
        instance: ServiceInstance | None = self._scheduler.server_of(self._instance)
        return instance

    async def stop(self, limit_s: float | None = None) -> None:
        """Take no further requests, and answer those that were sent. A cancellation ends only the wait for that."""
        stopping = self._start_stopping(self._stop_s if limit_s is None else limit_s)
        if not self.is_calling():
            await asyncio.shield(stopping)

    async def leave(self) -> None:
        """``stop`` for its own function. It returns when the instance has left its group, so the reply follows that."""
        self._start_stopping(self._stop_s)
        await asyncio.sleep(0)  # the task's first step

    def stop_calling(self) -> None:
        """Hand all requests that have not started back to their callers."""
        if (instance := self.instance()) is not None:
            instance.refuse_all()

    def abandon(self) -> None:
        """Begin to stop, because whoever has started it will not get its handle."""
        self._start_stopping(self._stop_s)

    def cut_off(self) -> None:
        """Shorten its stop: close its generators now, and then give up on the requests that still run."""
        self._end_streams()
        self._scheduler.loop.call_later(CUT_OFF_GRACE_S, self._give_up)

    def _give_up(self) -> None:
        if self.instance() is not None:
            log.warning(CUT_OFF, self._scope, self.name)
            self._exit_instance()

    def _exit_instance(self) -> None:
        instance = self.instance()
        if instance is not None:
            instance.refuse_waiting()
            self._scheduler.exit(self._instance, self._instance, Shutdown("the service was stopped"))

    def _start_stopping(self, limit_s: float) -> asyncio.Task[None]:
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._drain_and_exit(limit_s), context=self._scheduler.context.copy())
        return self._stopping

    async def _drain_and_exit(self, limit_s: float) -> None:
        scheduler = self._scheduler
        name = self._function.name
        until_s = scheduler.loop.time() + limit_s
        with self._ending_streams(limit_s):
            is_drained = await drain_member(self._groups, name, self._instance, self._possible_callers(), limit_s)
            if not (is_drained and await self._finish_abandoned(until_s - scheduler.loop.time())):
                log.warning(CUT_OFF, self._scope, name)
        self._exit_instance()
        await wait_until(lambda: scheduler.describe(self._instance) is None, None)
        for callback in self._on_stopped:
            callback(self)

    @contextmanager
    def _ending_streams(self, limit_s: float) -> Iterator[None]:
        """During the block, end the streams in time for the ``finally`` of their generators."""
        timer = self._scheduler.loop.call_later(limit_s - min(CLEANUP_S_MAX, limit_s / 2), self._end_streams)
        try:
            yield
        finally:
            timer.cancel()

    def _end_streams(self) -> None:
        instance = self.instance()
        if instance is not None and instance.end_streams():
            log.warning(STREAMS_CUT_OFF, self._scope, self.name)

    async def _finish_abandoned(self, limit_s: float) -> bool:
        """Return whether the requests that run now end in time. A drain ignores one whose local caller has given up.

        Such a function often hangs, so it gets only a few seconds, and only once.
        """
        instance = self.instance()
        if instance is None:
            return True
        running = set(instance.queue.running_requests())
        awaited = running - self._overdue

        def still_running() -> set[QueuedRequest]:
            return set() if self.instance() is None else running.intersection(instance.queue.running_requests())

        await wait_until(lambda: awaited.isdisjoint(still_running()), min(limit_s, CLEANUP_S_MAX))
        self._overdue = still_running()
        return not self._overdue

    async def drain_for_node(self, limit_s: float) -> None:
        """The node stops while the Bus is open. The instance stays, because its callers may have no other."""
        if self._stopping is not None:  # it has left its group, so the node's drain does not wait for it
            await asyncio.wait([self._stopping], timeout=limit_s)
            return
        with self._ending_streams(limit_s):
            await asyncio.gather(drain_members(self._groups, limit_s), self._finish_abandoned(limit_s))

    async def drain_for_server(self, limit_s: float) -> None:
        """The other drains of a stopping node have ended, so other nodes must stop calling this server too."""
        with self._ending_streams(limit_s):
            await drain_member(self._groups, LAST_RESORTS, self._instance, self._possible_callers(), limit_s)

    def _possible_callers(self) -> list[str]:
        """Return the peers that run this Bus's scope. Those of another scope must not delay the stop."""
        links = addressing_of(self._scheduler).links
        scopes = (f"{PUBSUB}:{self._scope}", f"{GROUPS}:{self._groups.scope}")
        return [peer for peer, link in links.items() if any(map(link.interest.may_run, scopes)) and not link.is_hidden]


class Services:
    """The servers and requests of one open Bus. It is used only on the node's loop, in the node's context.

    A server that stops has ``stop_s`` for its requests.
    """

    def __init__(
        self, scope: str, stop_s: float = DRAIN_SHARE * SHUTDOWN_S, tallies: RequestTallies | None = None
    ) -> None:
        self._scope = scope
        self.groups = Groups(f"{SERVICES_PREFIX}{scope}")
        self.caller = ServiceCaller(scope, self.groups, tallies or RequestTallies(current_scheduler()))
        self._stop_s = stop_s
        self._servers: dict[Server, None] = {}
        self._is_closing = False

    async def add(self, function: ServiceFunction, instance: Pid, method: ServerMethod | None) -> Server:
        """Let callers find an instance that has just started. Raises UsageError if the Bus has closed meanwhile."""
        server = Server(self._scope, self.groups, function, instance, self._stop_s, method)
        self._servers[server] = None
        server.call_when_stopped(self._servers.pop)
        self._add_to_totals(server)
        if self._is_closing:
            await server.stop()
            raise UsageError(f"the Bus {self._scope!r} is closed, so it cannot serve {function.name!r}")
        if method is not None and method.owner is not None:  # see ``drain_for_server``
            self.groups.join(LAST_RESORTS, instance)
        self.groups.join(function.name, instance)
        return server

    def _add_to_totals(self, server: Server) -> None:
        instance = server.instance()
        if instance is not None:
            totals = totals_of(current_scheduler(), OF_SERVERS)
            totals.add(instance.counts, self._scope, server.name)
            server.call_when_stopped(lambda _: totals.end(instance.counts))

    def is_calling(self) -> bool:
        """As ``Server.is_calling``, for any of its servers."""
        return any(server.is_calling() for server in list(self._servers))

    def servers(self) -> list[Server]:
        """In any thread: return those that have not stopped."""
        return list(self._servers)

    async def close(self, limit_s: float | None = None) -> None:
        """Drain and stop the servers, whose functions may still make requests meanwhile."""
        self._is_closing = True
        try:
            await asyncio.gather(*(server.stop(limit_s) for server in self._servers))
        finally:
            self.refuse()

    def refuse(self) -> None:
        """Refuse further servers, and all requests that have not been sent."""
        self._is_closing = True
        self.caller.close()
