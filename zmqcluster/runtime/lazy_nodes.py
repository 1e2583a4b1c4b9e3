"""Lazy nodes, which start at their first use, and how code outside of any node finds the node that it needs.

Each ``zc.Background`` and ``zc.client`` lists itself here, so that a web view that enqueues a message can find one. A
node that has this program's ``Workers`` is listed too. During a test, the test's node hosts what a lazy node would run.
"""

from asyncio import AbstractEventLoop
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from types import CodeType, FrameType
from typing import Any, Protocol
from weakref import WeakSet

from zmqcluster.core import Scheduler, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.runtime.node import Node
from zmqcluster.support.forks import reset_in_child


class LazyNode(Protocol):
    """A ``Background``, which is in a higher layer."""

    def _client_kinds(self) -> Collection[str] | None: ...
    def _running_loop(self) -> AbstractEventLoop | None: ...
    def _stop_for_django_test(self) -> None: ...
    def _loop_of_test(self) -> AbstractEventLoop | None: ...
    def _loop(self) -> AbstractEventLoop: ...
    async def _loop_soon(self) -> AbstractEventLoop: ...


LAZY_NODES: list[LazyNode] = []


# --- the node of the workers


WORKERS_NODES: dict[str, Scheduler] = {}  # by kind of worker, the node that is its host or its client
reset_in_child(WORKERS_NODES.clear)


def list_workers_node(kind: str) -> None:
    """List the current node until the calling process ends. In virtual time, a Bus has no node of its own."""
    scheduler = current_scheduler()

    def remove(_: object) -> None:
        if WORKERS_NODES.get(kind) is scheduler:
            del WORKERS_NODES[kind]

    if not scheduler.virtual:
        WORKERS_NODES[kind] = scheduler
        at_end(current_pid(), list_workers_node, remove)


def enter_node(scheduler: Scheduler) -> None:
    """Make ``scheduler`` the node of the current context, whose other variables stay as they are.

    A Bus that starts before the node of the workers, or has arguments for a node, runs a second node on the same event
    loop. A task finds its node in a context variable, so ``Background.run`` sets that for a call from the Bus.
    """
    variable = next(variable for variable, value in scheduler.context.items() if value is scheduler)
    variable.set(scheduler)


# --- the running test


Callers = tuple[CodeType, ...]


class CurrentTest(Protocol):
    """The test that is running with the fixture ``node`` or ``cluster``, as ``zc.client`` and ``zc.running`` see it.

    The pytest plugin and ``NodeMixin`` set it: see testing/isolation/. Everywhere else there is none, also in the other
    tests of Django's test runner, which must not use the real settings either.
    """

    @property
    def loop(self) -> AbstractEventLoop | None:
        """The event loop of the test's node, whose time is virtual."""
        ...

    def settings(self) -> Mapping[str, str]:
        """Return an environment with only the settings that the test has set."""
        ...

    def is_among(self, callers: Callers) -> bool:
        """Whether one of these functions is the test or one of its fixtures."""
        ...

    def is_on_loop(self) -> bool:
        """Whether the caller runs on the event loop of the test's node."""
        ...

    def loop_with(self, owner: object, running: Callable[[], AbstractAsyncContextManager[Node]]) -> AbstractEventLoop:
        """Return that loop, in any thread. ``running`` is entered on it, once for each owner."""
        ...

    def stop(self, owner: object) -> None:
        """Leave what ``loop_with`` has entered, if anything."""
        ...

    def call_at_end(self, cleanup: Callable[[], Awaitable[None]]) -> None:
        """Await ``cleanup`` on that loop after the test, before the check for leaks."""
        ...

    def running(self, tree: type[Any] | None, arguments: tuple[Any, ...]) -> AbstractAsyncContextManager[Node]:
        """Run a tree on the test's node during a block."""
        ...

    def client(self, parts: Sequence[Any]) -> AbstractAsyncContextManager[Node]:
        """Start the parts of a client that the test's node lacks."""
        ...

    def serving(self, running: AbstractAsyncContextManager[Node]) -> AbstractAsyncContextManager[Node]:
        """Enter ``running``, and let requests reach its node instead of the test's."""
        ...


class Stoppable(Protocol):
    def stop(self) -> None: ...


CURRENT: list[CurrentTest] = []  # a stack, because a test may run pytest
BACKGROUNDS: WeakSet[Stoppable] = WeakSet()


def current_test() -> CurrentTest | None:
    return CURRENT[-1] if CURRENT else None


def callers_of(frame: FrameType | None) -> Callers:
    """Return the innermost function outside this package, and those of its file that have called it."""
    while frame is not None and frame.f_globals.get("__name__", "").startswith("zmqcluster."):
        frame = frame.f_back
    found: list[CodeType] = []
    while frame is not None and (not found or frame.f_code.co_filename == found[0].co_filename):
        found.append(frame.f_code)
        frame = frame.f_back
    return tuple(found)
