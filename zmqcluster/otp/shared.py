"""``@shared``: a resource that exists once on each node, such as an HTTP client or a connection pool.

    the first ``await http()`` on a node ──> a process runs the function up to its yield ──> all callers get the value
    the node stops ──> its workers stop ──> that process runs the rest of the function

The resource has a process of its own, so it does not depend on its first caller, and is closed in the task that opened
it. Resources are closed in the reverse order of their creation, so one may use another.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from contextvars import ContextVar
from functools import update_wrapper
from typing import Any, overload

from zmqcluster.core import Exit, current_scheduler, receive, trap_exits
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.exits import Normal
from zmqcluster.native.annotations import signature
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.process import register
from zmqcluster.support.node_local import NodeKey

VALUES: NodeKey[dict[Shared[Any], asyncio.Future[Any]]] = NodeKey("shared.values")
NEEDS: NodeKey[dict[Shared[Any], set[Shared[Any]]]] = NodeKey("shared.needs")  # what each one in creation has awaited
CREATING: ContextVar[Shared[Any] | None] = ContextVar("zmqcluster.shared", default=None)


class Shared[T]:
    """A resource that ``@shared`` has declared. Call it and await the result to get this node's instance of the
    resource.

    Args:
        function: The function that creates the resource, as for ``shared``.
    """

    def __init__(self, function: Callable[[], Any]) -> None:
        try:
            signature(function).bind()
        except TypeError:
            raise ConfigError(f"@shared takes a function without arguments, not {function!r}") from None
        update_wrapper(self, function, updated=())
        self._function = function
        self._name: str = getattr(function, "__qualname__", type(function).__name__)
        self._replacement: tuple[T] | None = None  # set by the fixture replace_shared

    async def __call__(self) -> T:
        """Return the resource, and create it if this node has none. If that raises, the next call tries again."""
        if self._replacement is not None:
            return self._replacement[0]
        scheduler = current_scheduler()
        values = scheduler.node_local.setdefault(VALUES, {})
        made: asyncio.Future[T] | None = values.get(self)
        if made is None:
            made = values[self] = scheduler.loop.create_future()
            scheduler.context.copy().run(scheduler.spawn, self._keep(made))
        needs = scheduler.node_local.setdefault(NEEDS, {})
        if (creating := CREATING.get()) is not None and creating in needs and not made.done():
            if self._waits_for(creating, needs):
                raise UsageError(f"{creating!r} awaits {self!r}, which cannot be created before it: that is a cycle")
            needs[creating].add(self)
        return await asyncio.shield(made)

    def _waits_for(self, other: Shared[Any], needs: dict[Shared[Any], set[Shared[Any]]]) -> bool:
        return self is other or any(each._waits_for(other, needs) for each in needs.get(self, ()))

    def __repr__(self) -> str:
        return f"<shared {self._name}>"

    async def _keep(self, made: asyncio.Future[T]) -> None:
        """Hold the resource until the node stops, or until a process that the function has linked fails."""
        values = current_scheduler().node_local[VALUES]
        register(f"zmqcluster.shared:{self._name}:{current_pid()!r}")
        async with AsyncExitStack() as stack:
            try:
                made.set_result(await self._open(stack))
                trap_exits(True)
                shutdown_plan().resources.append(current_pid())
                while (await receive(Exit)).reason == Normal():
                    pass
            except Exception as error:
                made.set_exception(error)
            finally:
                del values[self]
                if not made.done():
                    made.set_exception(UsageError(f"{self!r} was not created, because its process was stopped"))

    async def _open(self, stack: AsyncExitStack) -> Any:
        needs = current_scheduler().node_local.setdefault(NEEDS, {})
        needs[self] = set()
        CREATING.set(self)
        try:
            return await self._call_function(stack)
        finally:
            del needs[self]

    async def _call_function(self, stack: AsyncExitStack) -> Any:
        result: Any = self._function()
        if inspect.isasyncgen(result):
            return await stack.enter_async_context(asynccontextmanager(lambda: result)())
        if inspect.isgenerator(result):
            return stack.enter_context(contextmanager(lambda: result)())
        return await result if inspect.isawaitable(result) else result


@overload
def shared[T](function: Callable[[], AsyncIterator[T]]) -> Shared[T]: ...
@overload
def shared[T](function: Callable[[], Iterator[T]]) -> Shared[T]: ...
@overload
def shared[T](function: Callable[[], Awaitable[T]]) -> Shared[T]: ...
@overload
def shared[T](function: Callable[[], T]) -> Shared[T]: ...
def shared(function: Callable[[], Any]) -> Shared[Any]:
    """Decorate a function that creates a resource, such as an HTTP client. Each node creates the resource once, when it
    is first used.

    In tests, the fixture ``replace_shared`` replaces the resource.

    Example::

        @zc.shared
        async def http():
            async with httpx.AsyncClient() as client:
                yield client

        client = await http()

    Args:
        function: A plain or async function without arguments, which returns the resource or yields it. The code after
            the ``yield`` runs when the node shuts down, after its workers have stopped.
    Raises:
        ConfigError: The function takes arguments.
    """
    return Shared(function)
