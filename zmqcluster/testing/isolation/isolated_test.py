"""One test with the fixture ``node`` or ``cluster``, or ``NodeMixin``, including its setup and teardown."""

import asyncio
import inspect
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from zmqcluster.errors import UsageError
from zmqcluster.runtime.lazy_nodes import BACKGROUNDS, CURRENT, Callers
from zmqcluster.runtime.node import Node
from zmqcluster.testing.environments import Environment
from zmqcluster.testing.isolation.application import IsolatedApplication
from zmqcluster.testing.isolation.own_settings import OwnSettings
from zmqcluster.testing.isolation.thread_bridge import ThreadBridge
from zmqcluster.testing.virtual_loop import VirtualLoop

SHARED = "the fixture {} outlasts the node of this test, so it cannot start the application: remove its scope="
OTHER_LOOP = (
    "the test's node cannot be reached from this event loop, and the real cluster is not joined: make the test "
    "`async def` and await the code there, or set the topologies of a real cluster in the test"
)
ENDED = "the node of this test has stopped: add `node` or `cluster` to the parameters of this fixture"


class IsolatedTest:
    """Implements ``CurrentTest``, where its methods are described.

    Args:
        functions: the test and its fixtures.
        environment: starts the test's node if needed; returns its environment, and the time limit in seconds.
        is_temporary: whether a file is in a temporary directory of pytest.
        shared_variables: what its fixtures of a wider scope have set for an earlier test.
    """

    def __init__(
        self,
        functions: list[Any],
        environment: Callable[[], tuple[Environment, float]],
        is_temporary: Callable[[Path], bool],
        shared_variables: set[tuple[str, str]],
    ) -> None:
        _stop_backgrounds()  # an import or an earlier test has started them with the real settings
        self.loop: VirtualLoop | None = None
        self._codes = [getattr(inspect.unwrap(each), "__code__", None) for each in functions]
        self._environment = environment
        self._application: IsolatedApplication | None = None
        self._attaching = threading.RLock()
        self._shared_fixture = ""
        self._patches = ExitStack()
        self._settings = OwnSettings(self._patches, self.is_among, is_temporary, shared_variables)
        self._bridge = ThreadBridge(self._patches)
        if find_spec("anyio") is not None:
            from zmqcluster.testing.isolation.portal import patch_anyio  # AnyIO is no dependency of ours

            patch_anyio(self._patches, self._loop_of_portal, self._bridge.pool_threads)
        CURRENT.append(self)

    def use_loop(self, loop: VirtualLoop) -> None:
        """Note the loop of the test's node, which its fixture has made."""
        self.loop = loop
        loop._admit_threads(loop.call_soon_threadsafe, self._run_in_executor)

    @property
    def has_application(self) -> bool:
        return self._application is not None

    @contextmanager
    def shared_fixture(self, name: str, variables: set[tuple[str, str]]) -> Iterator[None]:
        """Around the setup of a fixture that later tests use too. What it sets is added to ``variables``."""
        before = set(self._settings.written)
        outer, self._shared_fixture = self._shared_fixture, name
        try:
            yield
        finally:
            self._shared_fixture = outer
            variables |= self._settings.written - before

    def stop_application(self) -> None:
        self._wait_for(self._attached().stop())

    def close(self) -> None:
        CURRENT.remove(self)
        self._patches.close()
        self._bridge.close()
        _stop_backgrounds()  # they have the settings of this test

    # --- CurrentTest

    def settings(self) -> dict[str, str]:
        return self._settings.environment()

    def is_among(self, callers: Callers) -> bool:
        return any(each in self._codes for each in callers)

    def is_on_loop(self) -> bool:
        return self.loop is not None and asyncio._get_running_loop() is self.loop

    def loop_with(self, owner: object, running: Callable[[], AbstractAsyncContextManager[Node]]) -> VirtualLoop:
        if threading.get_ident() == self._bridge.thread and asyncio._get_running_loop() not in (None, self.loop):
            raise UsageError(OTHER_LOOP)
        if owner not in (application := self._attached()).blocks:
            self._wait_for(application.enter(owner, running))
        assert self.loop is not None
        return self.loop

    def stop(self, owner: object) -> None:
        if self._application is not None and owner in self._application.blocks:
            self._wait_for(self._attached().leave(owner))

    def call_at_end(self, cleanup: Callable[[], Awaitable[None]]) -> None:
        self._attached().blocks.setdefault(cleanup, AsyncExitStack()).push_async_callback(cleanup)

    def running(self, tree: type[Any] | None, arguments: tuple[Any, ...]) -> AbstractAsyncContextManager[Node]:
        return self._attached().running(tree, arguments)

    def client(self, parts: Sequence[Any]) -> AbstractAsyncContextManager[Node]:
        if not self.is_on_loop():
            raise UsageError(SHARED.format(self._shared_fixture) if self._shared_fixture else OTHER_LOOP)
        return self._attached().client(parts)

    @asynccontextmanager
    async def serving(self, running: AbstractAsyncContextManager[Node]) -> AsyncIterator[Node]:
        self._attached()
        async with running as node:
            self._bridge.schedulers.append(node.scheduler)
            try:
                yield node
            finally:
                self._bridge.schedulers.remove(node.scheduler)

    # --- internal

    def _attached(self) -> IsolatedApplication:
        if self._shared_fixture:
            raise UsageError(SHARED.format(self._shared_fixture))
        if self.loop is not None and self.loop.is_closed():
            raise UsageError(ENDED)
        with self._attaching:
            if self._application is None:
                environment, within_s = self._environment()
                self._bridge.attach(environment.loop, environment.node.scheduler, within_s)
                self._application = IsolatedApplication(environment.node)
            return self._application

    def _run_in_executor(self, executor: object, function: Callable[..., Any], *arguments: Any) -> Any:
        """Until the bridge is attached. A function of ``sync_to_async`` needs it, to wait in ``async_to_sync``."""
        assert self.loop is not None
        if not _is_of_sync_to_async(function) or self not in CURRENT:
            return VirtualLoop.run_in_executor(self.loop, executor, function, *arguments)
        self._attached()
        return self.loop.run_in_executor(executor, function, *arguments)

    def _wait_for(self, coroutine: Coroutine[Any, Any, None]) -> None:
        assert self.loop is not None
        asyncio.run_coroutine_threadsafe(coroutine, self.loop).result()

    def _loop_of_portal(self) -> VirtualLoop | None:
        """Return None if the portal needs a real loop."""
        if self not in CURRENT or self._shared_fixture or self._settings.need_sockets():
            return None
        self._attached()
        return self.loop


def _is_of_sync_to_async(function: object) -> bool:
    """Subclasses count too, such as ``database_sync_to_async`` of Channels."""
    asgiref = sys.modules.get("asgiref.sync")
    if asgiref is None or not isinstance(function, partial):
        return False
    return isinstance(getattr(function.func, "__self__", None), asgiref.SyncToAsync)


def _stop_backgrounds() -> None:
    for background in list(BACKGROUNDS):
        background.stop()
