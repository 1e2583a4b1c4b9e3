"""The test that is running with the fixture ``node`` or ``cluster``, as ``zc.client`` and ``zc.running`` see it.

The pytest plugin and ``NodeMixin`` set it: see testing/isolation/. Everywhere else there is none, also in the other
tests of Django's test runner, which must not use the real settings either.
"""

from asyncio import AbstractEventLoop
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from types import CodeType, FrameType
from typing import Any, Protocol
from weakref import WeakSet

from zmqcluster.runtime.node import Node

Callers = tuple[CodeType, ...]


class CurrentTest(Protocol):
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
