"""The lifespan of ASGI, for ``wrap`` of a client or a Bus. uvicorn skips ``atexit``, so nothing else would stop these.

    startup:   enter the block ──> the application's own startup, if it has a lifespan
    shutdown:  the application's own shutdown ──> leave the block

An application without a lifespan says so by raising an exception before it reads the startup event, or by taking that
event for a request. Any other exception before its first reply may also be a failed startup. The server gets that
exception and decides, as it would without ``wrap``. If the server continues, it sends no shutdown event, so the block
then lasts until the end of the event loop. After SIGTERM, uvicorn does not reach that end. So if uvicorn is set to
continue, it does not get the exception, and then sends the shutdown event.

A client skips the application's own lifespan, as it has in each release, unless that is the lifespan of a Bus.
"""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any
from weakref import WeakSet

from zmqcluster.errors import UsageError
from zmqcluster.program.web_server import is_lifespan_optional

__all__ = ["AsgiApplication", "with_lifespan"]

log = logging.getLogger("zmqcluster.node")

AsgiApplication = Callable[[Any, Any, Any], Awaitable[None]]
Block = Callable[[], AbstractAsyncContextManager[object]]

STARTED = "lifespan.startup.complete"
REQUEST_KEYS = ("body", "more_body")
NO_SHUTDOWN_EVENT = (
    "the wrapped application has raised an exception at lifespan.startup. If the web server continues, it will not "
    "announce its shutdown, and unsent messages can then be lost. If the application has no lifespan, begin it with: "
    'if scope["type"] == "lifespan": return'
)
CONTINUES = (
    "the wrapped application has raised an exception at lifespan.startup, and uvicorn continues because of --lifespan "
    'auto. If the application has no lifespan, begin it with: if scope["type"] == "lifespan": return'
)

_wrapped_by_bus: WeakSet[AsgiApplication] = WeakSet()
_open_blocks: set[asyncio.Task[None]] = set()


class NoLifespan(UsageError):
    """Raised into an application that treats the lifespan as if it were a request."""


class StartupEvent(dict[str, Any]):
    """Notices whether the application looks for the body of a request in it."""

    is_taken_for_request = False

    def __missing__(self, key: str) -> Any:
        self.is_taken_for_request |= key in REQUEST_KEYS
        raise KeyError(key)

    def get(self, key: str, default: Any = None, /) -> Any:
        self.is_taken_for_request |= key in REQUEST_KEYS
        return super().get(key, default)


def with_lifespan(application: AsgiApplication, block: Block, *, is_of_bus: bool = True) -> AsgiApplication:
    """Return an application that is inside of ``block()`` from the server's startup until its shutdown."""
    runs_inner = is_of_bus or any(application is each for each in _wrapped_by_bus)  # it need not be hashable
    inner = application if runs_inner else _no_lifespan

    async def wrapped(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            await Lifespan(await receive(), receive, send).run(inner, scope, block)
        else:
            await application(scope, receive, send)

    if is_of_bus:
        _wrapped_by_bus.add(wrapped)
    return wrapped


async def _no_lifespan(scope: Any, receive: Any, send: Any) -> None:
    pass


async def _leave_at_end_of_loop(blocks: AsyncExitStack[Any]) -> None:
    async def stay_until_cancelled() -> None:
        async with blocks:
            await asyncio.Event().wait()

    task = asyncio.create_task(stay_until_cancelled())
    _open_blocks.add(task)
    task.add_done_callback(_open_blocks.discard)
    await asyncio.sleep(0)  # a task that is cancelled before its first step runs no cleanup


class Lifespan:
    """Passes events between server and application, but holds back the last reply, at which the server may exit."""

    def __init__(self, startup: Any, receive: Any, send: Any) -> None:
        self._startup = StartupEvent(startup)
        self._event: Any = self._startup  # the latest of the server
        self._receive_from_server = receive
        self._send_to_server = send
        self._has_read_startup = False
        self._has_replied = False
        self._last_reply: Any = None

    async def run(self, application: AsgiApplication, scope: Any, block: Block) -> None:
        is_left_to_server = False
        try:
            async with AsyncExitStack() as blocks:
                await blocks.enter_async_context(block())
                try:
                    await self._call(application, scope)
                except Exception:
                    if is_left_to_server := not self._has_replied:
                        log.warning(NO_SHUTDOWN_EVENT, exc_info=True)
                        await _leave_at_end_of_loop(blocks.pop_all())
                    raise
                if not self._has_replied:
                    await self._send_to_server({"type": STARTED})
                if self._last_reply is None and self._event["type"] == "lifespan.startup":
                    self._event = await self._receive_from_server()
        except Exception:
            if not is_left_to_server:
                await self._send_to_server({"type": f"{self._event['type']}.failed", "message": traceback.format_exc()})
            raise
        await self._send_to_server(self._last_reply or {"type": "lifespan.shutdown.complete"})

    async def _call(self, application: AsgiApplication, scope: Any) -> None:
        try:
            await application(scope, self._receive, self._send)
        except Exception as error:
            expects_request = isinstance(error, NoLifespan) or self._startup.is_taken_for_request
            may_have_failed = self._has_read_startup and not expects_request
            if self._has_replied or (may_have_failed and not is_lifespan_optional(self._send_to_server)):
                raise
            if may_have_failed:
                log.warning(CONTINUES, exc_info=True)
                return
            log.info("the wrapped application has no lifespan: %r", error)  # ASGI has it say so by an exception

    async def _receive(self) -> Any:
        if self._has_read_startup:
            if not self._has_replied:
                raise NoLifespan("the application has not answered lifespan.startup")
            self._event = await self._receive_from_server()
        self._has_read_startup = True
        return self._event

    async def _send(self, reply: Any) -> None:
        if not reply["type"].startswith("lifespan."):
            raise NoLifespan(f"the application has answered an event of the lifespan with {reply['type']}")
        self._has_replied = True
        if reply["type"] == STARTED:
            await self._send_to_server(reply)
        else:
            self._last_reply = reply
