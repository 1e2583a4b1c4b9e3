"""An application on the node of a test: the trees of ``zc.running``, and the parts of its clients."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.durable.workers.supervisor import RUNNING, STAND_INS
from zmqcluster.exits import Shutdown
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.lifecycle.first_process import run_tree
from zmqcluster.runtime.node import Node

SETTLE_S = 0.05  # virtual time for the trees that the test has just spawned


class IsolatedApplication:
    """Its methods run on the loop of ``node``. ``blocks`` has what is running, by its ``Background`` or its part."""

    def __init__(self, node: Node) -> None:
        self.blocks: dict[object, AsyncExitStack] = {}
        self._node = node
        self._entering, self._starting = asyncio.Lock(), asyncio.Lock()

    async def enter(self, owner: object, running: Callable[[], AbstractAsyncContextManager[Node]]) -> None:
        async with self._entering:
            if owner not in self.blocks:
                await self._keep(owner, running())

    async def leave(self, owner: object) -> None:
        if block := self.blocks.pop(owner, None):
            await block.aclose()

    async def stop(self) -> None:
        """Leave all blocks, the latest first."""
        async with AsyncExitStack() as stack:
            for owner in self.blocks:
                stack.push_async_callback(self.leave, owner)

    @asynccontextmanager
    async def running(self, tree: type[Any] | None, arguments: tuple[Any, ...]) -> AsyncIterator[Node]:
        """Run ``tree`` during the block, unless the test runs it."""
        await asyncio.sleep(SETTLE_S)
        scheduler = self._node.scheduler
        if tree is None or (not arguments and any(type(scheduler.server_of(pid)) is tree for pid in scheduler.pids())):
            yield self._node
        else:
            async with self._tree(tree, arguments):
                yield self._node

    @asynccontextmanager
    async def client(self, parts: Sequence[Any]) -> AsyncIterator[Node]:
        """Start the parts that the node lacks. They outlast the block, as the nodes of a real client do."""
        async with self._starting:
            await asyncio.sleep(SETTLE_S)
            for part in parts:
                await self._start_part(part)
        yield self._node

    async def _start_part(self, part: Any) -> None:
        spec, scheduler = part.child_spec(), self._node.scheduler
        kind = next((each.kind for each in spec.args if isinstance(each, WorkerStarter)), None)
        is_registered = isinstance(spec.name, str) and scheduler.whereis(spec.name) is not None
        if spec.id in self.blocks or is_registered or kind in scheduler.node_local.get(RUNNING, {}):
            return
        await self._keep(spec.id, self._tree(Supervisor, ([spec],)))
        if kind is not None:
            scheduler.node_local.setdefault(STAND_INS, {})[kind] = partial(self.leave, spec.id)

    async def _keep(self, owner: object, running: AbstractAsyncContextManager[object]) -> None:
        block = AsyncExitStack()
        await block.enter_async_context(running)
        self.blocks[owner] = block

    @asynccontextmanager
    async def _tree(self, tree: type[Any], arguments: tuple[Any, ...]) -> AsyncIterator[None]:
        scheduler = self._node.scheduler
        started, ended = scheduler.loop.create_future(), scheduler.loop.create_future()

        async def run() -> None:
            try:
                await run_tree(tree, arguments, partial(started.set_result, None))
            except Exception as error:
                ended.set_exception(error)
            finally:
                if not ended.done():
                    ended.set_result(None)

        pid = scheduler.context.copy().run(scheduler.spawn, run())
        try:
            await asyncio.wait((started, ended), return_when=asyncio.FIRST_COMPLETED)
            if started.done():
                yield
        finally:
            if not scheduler.loop.is_closed():
                scheduler.exit(pid, pid, Shutdown("the program ends"))
                await ended
