"""One test with the fixture ``node`` or ``cluster``, or ``NodeMixin``, including its setup and teardown."""

import asyncio
import inspect
import os
import sys
import threading
import tomllib
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping, MutableMapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from types import CodeType, FrameType
from typing import Any
from unittest.mock import patch

from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.durable.workers.supervisor import RUNNING, STAND_INS
from zmqcluster.errors import UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.lazy_nodes import BACKGROUNDS, CURRENT, Callers, callers_of
from zmqcluster.runtime.lifecycle.first_process import run_tree
from zmqcluster.runtime.node import Node
from zmqcluster.support.private_names import PYTHON, private_attribute
from zmqcluster.testing.environments import Environment
from zmqcluster.testing.isolation.thread_bridge import ThreadBridge
from zmqcluster.testing.virtual_loop import VirtualLoop
lazy from zmqcluster.testing.isolation.portal import patch_anyio

SHARED = "the fixture {} outlasts the node of this test, so it cannot start the application: remove its scope="
OTHER_LOOP = (
    "the test's node cannot be reached from this event loop, and the real cluster is not joined: make the test "
    "`async def` and await the code there, or set the topologies of a real cluster in the test"
)
ENDED = "the node of this test has stopped: add `node` or `cluster` to the parameters of this fixture"

SETTLE_S = 0.05  # virtual time for the trees that the test has just spawned

PREFIX, FILE_VARIABLE, FILE = "ZMQCLUSTER_", "ZMQCLUSTER_CONFIG", "zmqcluster.toml"
UPDATE = MutableMapping.update.__code__  # of ``os.environ.update``
ENVIRON_MODULES = ("os", MutableMapping.update.__globals__["__name__"])  # with the methods of ``os.environ``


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
        _stop_backgrounds()  # an import or an earlier test has started Backgrounds with the real settings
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
        _stop_backgrounds()  # the Backgrounds have the settings of this test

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


# --- the application on the node of a test: the trees of ``zc.running``, and the parts of its clients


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


# --- the settings that a test has set itself, unlike those of the shell, the project and the application
#
# A variable counts by who wrote it, not by when: an application that a test imports may load its ``.env`` file.


class OwnSettings:
    def __init__(
        self,
        patches: ExitStack,
        is_test: Callable[[Callers], bool],
        is_temporary: Callable[[Path], bool],
        shared_variables: set[tuple[str, str]],
    ) -> None:
        self._is_test, self._is_temporary = is_test, is_temporary
        self.written = set(shared_variables)
        self._foreign = set(os.environ.items())
        self._putenv = os.putenv
        patches.enter_context(patch.object(os, "putenv", self._on_putenv))

    def environment(self) -> dict[str, str]:
        """Return the variables of the test. They name its settings file, or else an empty one."""
        found = {(name, os.environ[name]) for name in os.environ if name.startswith(PREFIX)}
        has_own_file = os.path.isfile(FILE) and self._is_temporary(Path(FILE).resolve())
        return {FILE_VARIABLE: FILE if has_own_file else os.devnull, **dict(found & self.written)}

    def need_sockets(self) -> bool:
        """Whether they ask for a node that cannot run in virtual time."""
        environment = self.environment()
        found = {name.removeprefix(PREFIX).lower(): value for name, value in environment.items() if value}
        with suppress(OSError, ValueError):  # the start of the node explains what is wrong with the file
            found = tomllib.loads(Path(environment[FILE_VARIABLE]).read_text("utf-8-sig")) | found
        return bool(found.get("name") or found.get("topologies")) or str(found.get("store")).startswith("postgres")

    def _on_putenv(self, name: Any, value: Any) -> None:
        self._putenv(name, value)
        variable = os.fsdecode(name), os.fsdecode(value)
        if variable[0].startswith(PREFIX):
            (self.written if self._is_written_by_test(variable, sys._getframe(1)) else self._foreign).add(variable)

    def _is_written_by_test(self, variable: tuple[str, str], frame: FrameType) -> bool:
        while frame.f_globals.get("__name__") in ENVIRON_MODULES and frame.f_back is not None:
            if variable in self._foreign and _writes_copy(frame):
                return False
            frame = frame.f_back
        callers = callers_of(frame)
        return any(each in callers for each in _patch_functions()) or self._is_test(callers)


def _patch_functions() -> list[CodeType]:
    """Return the code with which mock and monkeypatch set a variable. They restore it with other code."""
    functions = [private_attribute(PYTHON, patch.dict, "_patch_dict")]  # its decorator calls nothing public
    if pytest := sys.modules.get("pytest"):  # Django's test runner does not need it
        functions += [pytest.MonkeyPatch.setenv, pytest.MonkeyPatch.setitem]
    return [each.__code__ for each in functions]


def _writes_copy(frame: FrameType) -> bool:
    """Whether this is ``os.environ.update`` with a copy of the whole environment, which is recognized by its PATH."""
    if frame.f_code is not UPDATE:
        return False
    argument = frame.f_locals[UPDATE.co_varnames[1]]
    return isinstance(argument, Mapping) and "PATH" in argument
