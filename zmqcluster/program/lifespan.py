"""The lifespan of ASGI, for ``wrap`` of a client or a Bus. uvicorn skips ``atexit``, so nothing else would stop these.

    startup:   enter the block ──> the application's own startup, if it has a lifespan
    shutdown:  the application's own shutdown ──> leave the block

An application that raises an exception before its first reply has no lifespan, as ASGI specifies. The exception is
logged, and does not reach the server, which would then not announce its shutdown. To stop the server, an application
replies with ``lifespan.startup.failed``.
"""

import logging
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

from zmqcluster.errors import UsageError

log = logging.getLogger("zmqcluster.node")

AsgiApplication = Callable[[Any, Any, Any], Awaitable[None]]
Block = Callable[[], AbstractAsyncContextManager[object]]

STARTED = "lifespan.startup.complete"
NO_LIFESPAN = (
    "the wrapped application has raised an exception at lifespan.startup, and runs without its lifespan. To stop the "
    'web server instead, send lifespan.startup.failed. If it has no lifespan, begin it with: if scope["type"] == '
    '"lifespan": return'
)


class NoLifespan(UsageError):
    """Raised into an application that treats the lifespan as if it were a request."""


def with_lifespan(application: AsgiApplication, block: Block) -> AsgiApplication:
    """Return an application that is inside of ``block()`` from the server's startup until its shutdown."""

    async def wrapped(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            await Lifespan(await receive(), receive, send).run(application, scope, block)
        else:
            await application(scope, receive, send)

    return wrapped


class Lifespan:
    """Passes events between server and application, but holds back the last reply, at which the server may exit."""

    def __init__(self, startup: Any, receive: Any, send: Any) -> None:
        self._event = startup  # the latest of the server
        self._receive_from_server = receive
        self._send_to_server = send
        self._has_read_startup = False
        self._has_replied = False
        self._last_reply: Any = None

    async def run(self, application: AsgiApplication, scope: Any, block: Block) -> None:
        try:
            async with block():
                await self._call(application, scope)
                if not self._has_replied:
                    await self._send_to_server({"type": STARTED})
                if self._last_reply is None and self._event["type"] == "lifespan.startup":
                    self._event = await self._receive_from_server()
        except Exception:
            await self._send_to_server({"type": f"{self._event['type']}.failed", "message": traceback.format_exc()})
            raise
        await self._send_to_server(self._last_reply or {"type": "lifespan.shutdown.complete"})

    async def _call(self, application: AsgiApplication, scope: Any) -> None:
        try:
            await application(scope, self._receive, self._send)
        except Exception as error:
            if self._has_replied:
                raise
            if self._has_read_startup and not isinstance(error, NoLifespan):  # its startup may have failed
                log.warning(NO_LIFESPAN, exc_info=True)
            else:
                log.info("the wrapped application has no lifespan: %r", error)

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
