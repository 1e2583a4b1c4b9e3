"""``zc.client``: a node for a process that calls workers and runs none, such as a web server or a script.

    FastAPI(lifespan=client), async with client ──> the node runs on that event loop ──> await chats[key].ask()
    client.run(...) without either ───────────────> it runs in a thread of its own, as ``Background``

Its node has the registries of the workers, so calls go straight to them. Other nodes start workers for it: see
durable/workers/starter.py. If another node of the program has all its workers, ``run`` uses that one.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any, Self, TypeGuard, Unpack

from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.pubsub.handle import PubSub
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError, NoConnectionError, UsageError
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.program.background import Background
from zmqcluster.program.client_options import JOIN_S_MAX, client_options
from zmqcluster.program.lifespan import AsgiApplication, with_lifespan
from zmqcluster.program.running_node import running_node
from zmqcluster.runtime.barrier import catch_up
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lazy_nodes import WORKERS_NODES, CurrentTest
from zmqcluster.runtime.lifecycle.shutdown import has_drained
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.support.lazy_imports import uses_durable
lazy from zmqcluster.cluster.strong_registry.handle import StrongRegistry
lazy from zmqcluster.durable.limits.limit import Limit
lazy from zmqcluster.durable.workers.api import Workers

type Part = Workers[Any] | Limit | PubSub | Presence | Groups | ClusterRegistry | StrongRegistry


class Client(Background):
    """A node that calls the workers of other nodes, and runs none itself. Create one with ``zc.client``.

    A client is an ASGI lifespan and a plain or async context manager, and has all the methods of ``Background``.

    Args:
        *parts: The ``Workers``, ``Limit``, ``PubSub``, ``Presence``, ``Groups`` and registry objects that this program
            uses.
        shutdown_s: Time limit for the graceful shutdown, in seconds. Defaults to 60.
        **node: Settings of the node, as for ``zc.run``. Without ``topologies``, the client uses ``Local``. It generates
            a unique node name, and takes only the host from ``name``.
    Raises:
        ConfigError: A part has none of these types.
    """

    def __init__(self, *parts: Part, shutdown_s: float | None = None, **node: Unpack[NodeOptions]) -> None:
        for part in parts:
            if not _is_part(part):
                raise ConfigError(
                    f"a client takes Workers, Limit, PubSub, Presence, Groups and registries, not {part!r}: write "
                    "zc.client(chats, pubsub). To call the child of a ClusterSupervisor, give it a name in a registry, "
                    'and write zc.client(names) and Server.at(names.via("key")). To run workers or a supervisor in '
                    "this process, use zc.running. A Bus needs no client"
                )
        self._parts = parts
        super().__init__(shutdown_s=shutdown_s, **node)

    def _reset(self) -> None:
        super()._reset()
        self._node_name = ""  # of its latest own node, from before its start
        self._block: tuple[asyncio.AbstractEventLoop, AsyncExitStack] | None = None  # of ``async with``
        self._unreached: list[str] = []  # the nodes that may have missed a broadcast of the node that stopped last

    @asynccontextmanager
    async def __call__(self, app: object = None) -> AsyncIterator[None]:
        """Run the node during the lifespan of an ASGI application."""
        async with self._during_lifespan():
            yield

    @asynccontextmanager
    async def _during_lifespan(self) -> AsyncIterator[None]:
        """As ``async with``, but unsent broadcasts are only logged: nobody could act on an error of the shutdown."""
        await self.__aenter__()
        try:
            yield
        finally:
            await self._end_block()

    def wrap(self, application: AsgiApplication) -> AsgiApplication:
        """Add this client as the lifespan of an ASGI application, for a framework that has no lifespan, such as Django.

        Without a lifespan, uvicorn exits without shutting the client down gracefully.

        Args:
            application: The ASGI application. Its own lifespan, if it has one, runs while the client is running.
        Returns:
            The ASGI application to pass to the web server.
        """
        return with_lifespan(application, self._during_lifespan)

    async def __aenter__(self) -> Self:
        if self._block is not None or self._lease is not None:
            raise UsageError("this client is running already: use it in one block at a time, and before any run()")
        stack = AsyncExitStack()
        self._block = asyncio.get_running_loop(), stack
        stack.callback(setattr, self, "_block", None)
        stack.callback(setattr, self, "_scheduler", None)
        try:
            node = await stack.enter_async_context(self._running())
        except BaseException:
            await stack.aclose()
            raise
        if self._hosting_test() is None:
            self._scheduler = node.scheduler
        return self

    async def __aexit__(self, error_type: object = None, *_: object) -> None:
        await self._end_block()
        self._raise_if_unsent(error_type)

    def __exit__(self, error_type: object = None, *_: object) -> None:
        self.stop()
        self._raise_if_unsent(error_type)

    async def _end_block(self) -> None:
        if self._block is not None:
            await self._block[1].aclose()

    def _raise_if_unsent(self, error_type: object) -> None:
        """At the end of a block, raise if a broadcast may have been lost, unless the block has raised itself."""
        unreached, self._unreached = self._unreached, []
        if unreached and error_type is None:
            raise NoConnectionError(", ".join(unreached), "the client has ended before its broadcasts were confirmed")

    def _running_loop(self) -> asyncio.AbstractEventLoop | None:
        loop = block[0] if (block := self._block) else super()._running_loop()
        if loop is None and (borrowed := self._borrowed_node()) is not None:
            return borrowed.loop
        return loop

    def _running_scheduler(self) -> Scheduler | None:
        return self._scheduler or self._borrowed_node()

    def _borrowed_node(self) -> Scheduler | None:
        """Return another node of the program that has all its parts, unless it has arguments for a node of its own."""
        found = {WORKERS_NODES.get(part.names.scope) if _is_workers(part) else None for part in self._parts}
        scheduler = found.pop() if len(found) == 1 else None
        if scheduler is None or scheduler.node == self._node_name or self._given.options:
            return None
        return scheduler if scheduler.loop.is_running() and not has_drained(scheduler) else None

    def _client_kinds(self) -> list[str]:
        return [part.names.scope for part in self._parts if _is_workers(part)]

    def _hosting_test(self) -> CurrentTest | None:
        return self._given.hosting_test(is_client=True)

    def _running(self) -> AbstractAsyncContextManager[Node]:
        if (test := self._hosting_test()) is not None:
            return test.client(self._parts)
        self._given.check_client()
        self._given.check_store()
        options, shutdown_s = client_options(self._given.options)
        node = Node(**options)
        node._become_client()
        self._node_name = node.name
        return self._joined(node, shutdown_s if self._shutdown_s is None else self._shutdown_s)

    @asynccontextmanager
    async def _joined(self, node: Node, shutdown_s: float) -> AsyncIterator[Node]:
        specs = [part.client_spec() if _is_durable(part) else part.child_spec() for part in self._parts]
        self._unreached = []
        async with running_node(node, Supervisor, (specs,), shutdown_s):
            stopping = node.scheduler.node_local[BROADCAST_DRIVER].stopping
            await wait_until(lambda: bool(node.nodes_without_clients()), JOIN_S_MAX)
            await meet_peers(node)
            yield node
        self._unreached = stopping.unreached


def parts_of(background: Background) -> Sequence[Part]:
    """Return what was passed to ``zc.client``, such as workers and limits. Any other ``Background`` has no parts."""
    return background._parts if isinstance(background, Client) else ()


def _is_part(part: object) -> bool:
    """Return whether a client can have this part. The slow imports come last, so that most clients are spared them."""
    if isinstance(part, PubSub | Presence | Groups | ClusterRegistry) or _is_durable(part):
        return True
    return isinstance(part, StrongRegistry)


def _is_durable(part: object) -> TypeGuard[Workers[Any] | Limit]:
    if not uses_durable():
        return False
    return isinstance(part, Workers | Limit)


def _is_workers(part: object) -> TypeGuard[Workers[Any]]:
    if not uses_durable():
        return False
    return isinstance(part, Workers)


async def meet_peers(node: Node) -> None:
    """Wait for the other nodes that the first peers name, and for their names and members."""
    await wait_until(node.scheduler.node_local[BROADCAST_DRIVER].stopping.is_meshed, JOIN_S_MAX / 2)
    await catch_up(node.scheduler, node.connected_nodes(), node.timing.catch_up_ms / 1000)


def client(*parts: Part, shutdown_s: float | None = None, **node: Unpack[NodeOptions]) -> Client:
    """Return a client, which connects a web server or a script to the cluster. It calls the workers of other nodes, and
    runs none itself.

    The client's node starts with the lifespan, with ``async with``, or at the first ``run``, so a web server may fork
    before that. It starts even if no other node is up, and calls then raise ``NoMember``. Leaving its block waits for
    its broadcasts, and raises ``NoConnectionError`` if a node may have missed one.

    Example::

        app = FastAPI(lifespan=zc.client(accounts))

        with zc.client(accounts) as client:  # in a script
            client.run(accounts["ada"].deposit, 5)

    Args:
        *parts: The ``Workers``, ``Limit``, ``PubSub``, ``Presence``, ``Groups`` and registry objects that this program
            uses.
        shutdown_s: Time limit for the graceful shutdown, in seconds. Defaults to 60.
        **node: Settings of the node, as for ``zc.run``. Without ``topologies``, the client uses ``Local``. It generates
            a unique node name, and takes only the host from ``name``.
    Raises:
        ConfigError: A part has none of these types.
    """
    return Client(*parts, shutdown_s=shutdown_s, **node)
