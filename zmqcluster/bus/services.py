"""``serve`` and ``request``: a service is a group, and each ``serve`` adds a member to it.

    request ──> wait for a member ──> choose one ──> call it ──it surely did not run──> choose again

Invariant: a request runs at most once. A member that stops gracefully answers each request that was sent to it.
Rule: nothing is awaited between the last look at the group and the call, because the drain relies on that.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Any, cast

from zmqcluster.bus.service_balancer import Balancer
from zmqcluster.bus.service_function import RUNNING_FUNCTION, ServiceFunction
from zmqcluster.bus.service_member import ServiceMember
from zmqcluster.cluster.groups.handle import KIND as GROUPS
from zmqcluster.cluster.groups.handle import Groups, drain_member, pickable_members, start_for_node
from zmqcluster.cluster.pubsub.handle import KIND as PUBSUB
from zmqcluster.core import Call, Tallies, current_scheduler
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    LinkBusy,
    NoMember,
    NoProcessError,
    Overloaded,
    RemoteError,
    UnsendableReply,
    UsageError,
)
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.server.start import start_server
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, SHUTDOWN_S
from zmqcluster.runtime.remote.remote_errors import remote_error, restored

__all__ = ["Server", "Services"]

log = logging.getLogger("zmqcluster.bus")

CUT_OFF = (
    "Bus(%r): the service %r stops before it has answered all requests, because its share of shutdown_s is over. "
    "The callers of those that run get ServerExited"
)
DID_NOT_RUN = (NoProcessError, Overloaded, LinkBusy)
RETRY_S_MIN = 0.001
RETRY_S_MAX = 0.05
CHOICE_S_MAX = 0.5  # while no member answers, new ones are noticed after this time


class Server:
    """The handle of one member of a service."""

    def __init__(self, scope: str, groups: Groups, function: ServiceFunction, member: Pid, stop_s: float) -> None:
        self._scope = scope
        self._groups = groups
        self._function = function
        self._member = member
        self._stop_s = stop_s
        self._on_stopped: list[Callable[[Server], object]] = []
        self._scheduler = current_scheduler()
        self._stopping: asyncio.Task[None] | None = None

    def call_when_stopped(self, callback: Callable[[Server], object]) -> None:
        self._on_stopped.append(callback)

    def is_calling(self) -> bool:
        """In any thread: return whether the caller is its function, which cannot wait for its own end."""
        return RUNNING_FUNCTION.get() is self._function

    def counts(self) -> tuple[str, int, int]:
        """In any thread: return its service, and how many requests wait and have failed."""
        member = self._scheduler.server_of(self._member)
        if member is None:
            return self._function.name, 0, 0
        return self._function.name, member.waiting_count, member.failed_count

    async def stop(self, limit_s: float | None = None) -> None:
        """Take no further requests, and answer those that were sent. A cancellation ends only the wait for that."""
        if self._stopping is None:
            stopping = self._drain_and_exit(self._stop_s if limit_s is None else limit_s)
            self._stopping = asyncio.create_task(stopping, context=self._scheduler.context.copy())
        if not self.is_calling():
            await asyncio.shield(self._stopping)

    async def _drain_and_exit(self, limit_s: float) -> None:
        scheduler = self._scheduler
        name = self._function.name
        if not await drain_member(self._groups, name, self._member, self._possible_callers(), limit_s):
            log.warning(CUT_OFF, self._scope, name)
        server = scheduler.server_of(self._member)
        if server is not None:
            server.refuse_waiting()
            scheduler.exit(self._member, self._member, Shutdown("the service was stopped"))
            await wait_until(lambda: scheduler.describe(self._member) is None, None)
        for callback in self._on_stopped:
            callback(self)

    def _possible_callers(self) -> list[str]:
        """Return the peers that run this Bus's scope. Those of another scope must not delay the stop."""
        links = addressing_of(self._scheduler).links
        scopes = (f"{PUBSUB}:{self._scope}", f"{GROUPS}:{self._groups.scope}")
        return [peer for peer, link in links.items() if any(map(link.interest.may_run, scopes)) and not link.is_hidden]


class Services:
    """The servers and requests of one open Bus. It is used only on the node's loop, in the node's context.

    A server that stops has ``stop_s`` for its requests.
    """

    def __init__(self, scope: str, stop_s: float = DRAIN_SHARE * SHUTDOWN_S) -> None:
        self.requests = Tallies(current_scheduler())  # by the node of the server; "" counts the searches for one
        self._scope = scope
        self._groups = Groups(f"$services:{scope}")
        self._balancer = Balancer()
        self._stop_s = stop_s
        self._servers: dict[Server, None] = {}
        self._is_closing = False
        self._is_closed = False

    async def serve(
        self,
        name: str,
        function: Callable[..., Any],
        *,
        concurrency: int = 1,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> Server:
        """Add a member to the service ``name``. An async function runs on ``loop``, by default on the node's."""
        served = ServiceFunction(name, function, concurrency, loop)
        await start_for_node(self._groups)
        member = await start_server(ServiceMember, (served,), {})
        server = Server(self._scope, self._groups, served, member, self._stop_s)
        self._servers[server] = None
        server.call_when_stopped(self._servers.pop)
        if self._is_closing:
            await server.stop()
            raise UsageError(f"the Bus {self._scope!r} is closed, so it cannot serve {name!r}")
        self._groups.join(name, member)
        return server

    def call_only_member(self, name: str, arguments: tuple[bytes, ...], timeout_s: float | None) -> Call | None:
        """Begin a request that needs no choice, and therefore no task. After None, nothing was sent."""
        if self._is_closed or timeout_s == 0 or timeout_s == math.inf:
            return None
        try:
            members = pickable_members(self._groups, name)
            if len(members) != 1:
                return None
            call = current_scheduler().call(members[0], arguments, timeout_s)
        except ClusterError:  # ``request`` overcomes it, or raises it
            return None
        self.requests.add(members[0].node, name, arguments)
        return call

    async def request(
        self,
        name: str,
        arguments: tuple[bytes, ...],
        timeout_s: float | None,
        began_s: float | None = None,
        failed: Call | None = None,
    ) -> bytes:
        """Return the encoded result of one member of the service ``name``.

        Args:
            began_s: the time of the loop from which the timeout counts, by default now.
            failed: the call of ``call_only_member``, if that has ended without a result.
        Raises:
            RemoteError: the function has raised, its arguments do not fit, or its result cannot be sent.
            NoMember, Overloaded, FrameTooLarge: the request did not run.
            CallTimeout, NoConnectionError, ServerExited: it may have run.
        """
        if began_s is None:
            began_s = asyncio.get_running_loop().time()
        deadline_s = math.inf
        if timeout_s is not None:
            deadline_s = began_s + timeout_s
        try:
            return await self._request_until(name, arguments, deadline_s, failed)
        except Overloaded as error:
            raise Overloaded(f"the service {name!r}", timeout_s, error.queue_length, error.cause) from None
        except CallTimeout:
            raise CallTimeout(f"the service {name!r}", timeout_s) from None

    def is_calling(self) -> bool:
        """As ``Server.is_calling``, for any of its servers."""
        return any(server.is_calling() for server in list(self._servers))

    def server_counts(self) -> list[tuple[str, int, int]]:
        """Return ``Server.counts`` of each of its servers."""
        return [server.counts() for server in list(self._servers)]

    async def close(self, limit_s: float | None = None) -> None:
        """Drain and stop the servers, whose functions may still make requests meanwhile."""
        self._is_closing = True
        try:
            await asyncio.gather(*(server.stop(limit_s) for server in self._servers))
        finally:
            self._is_closed = True

    async def _request_until(
        self, name: str, arguments: tuple[bytes, ...], deadline_s: float, failed: Call | None
    ) -> bytes:
        loop = asyncio.get_running_loop()
        refusals: dict[Pid, Exception] = {}
        if failed is not None:
            called = cast(Pid, failed.destination())
            try:
                return await _result_of(name, called, failed)
            except DID_NOT_RUN as error:
                refusals[called] = error
        pause_s = RETRY_S_MIN
        while not self._is_closed:
            await start_for_node(self._groups)
            members = [member for member in self._members_in_turn(name) if member not in refusals]
            member = await self._balancer.choose(members, min(CHOICE_S_MAX, deadline_s - loop.time()))
            left_s = deadline_s - loop.time()
            if left_s <= 0:
                if members:
                    raise CallTimeout(name, 0.0)
                problem = f"nobody serves {name!r} on the Bus {self._scope!r}; the request did not run"
                raise NoMember("; ".join([problem, *node().reasons_to_be_alone()]))
            if member is None:
                for refusal in refusals.values():
                    if isinstance(refusal, Overloaded):
                        raise refusal
                refusals.clear()
                await asyncio.sleep(min(pause_s, left_s))
                pause_s = min(2 * pause_s, RETRY_S_MAX)
            elif member in pickable_members(self._groups, name):
                try:
                    return await self._call(name, member, arguments, left_s)
                except DID_NOT_RUN as refusal:
                    refusals[member] = refusal
        raise UsageError(f"the Bus {self._scope!r} is closed; the request to {name!r} did not run")

    def _members_in_turn(self, name: str) -> list[Pid]:
        members = pickable_members(self._groups, name)
        if not members:
            self.requests.add("", name, ())
            return []
        first = members.index(self._groups.pick(name))
        return members[first:] + members[:first]

    async def _call(self, name: str, member: Pid, arguments: tuple[bytes, ...], left_s: float) -> bytes:
        timeout_s = None
        if math.isfinite(left_s):
            timeout_s = left_s
        self.requests.add(member.node, name, arguments)
        with self._balancer.counting(member):
            return await _result_of(name, member, current_scheduler().call(member, arguments, timeout_s))


async def _result_of(name: str, member: Pid, call: Call) -> bytes:
    try:
        reply = await call
    except UnsendableReply as error:
        raise restored(remote_error(member.node, name, error)) from None
    if isinstance(reply, bytes):
        return reply
    raise restored(RemoteError(*reply))
