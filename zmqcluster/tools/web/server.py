"""HTTP server of a page on loopback, for the user who has started it.

    serve(page_app(folder, routes), run, on_start=print)                http://127.0.0.1:8571/?token=…

    connection ──run──> event loop with the server ──REST_S without a connection──> it ends ──> next connection ...

Between two event loops the process sleeps, because nobody looks at such a page for most of the time.

Only requests with our own host name are answered: a page of another server can make its name lead to this host, and
would be let in as one of ours (DNS rebinding).
"""

import asyncio
import logging
import secrets
import select
import socket
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import uvicorn
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.types import ASGIApp

from zmqcluster.errors import ConfigError
from zmqcluster.tools.web.pages import TokenRequired

HOST = "127.0.0.1"
PORT = 8571
PORT_MAX = 65_535
SHUTDOWN_S = 1  # grace period for open requests
REST_S, CHECK_S = 60.0, 5.0

LoopRunner = Callable[[Callable[[], Coroutine[Any, Any, bool]]], bool]


def serve(app: ASGIApp, run: LoopRunner, *, port: int | None = None, on_start: Callable[[str], object]) -> None:
    """Serve ``app`` until SIGINT or SIGTERM.

    Args:
        run: runs the async function that it is given in a new event loop, and returns its result.
        port: None: ``PORT``, or a free one if that is in use.
        on_start: called with the address to open; it has the token.
    Raises:
        ConfigError: the port is in use, or cannot be used.
    """
    with listen(port) as listener:
        used_port, token = int(listener.getsockname()[1]), secrets.token_urlsafe(16)
        private = private_app(app, token, used_port)
        config = uvicorn.Config(
            private, log_level="warning", lifespan="off", ws="none", timeout_graceful_shutdown=SHUTDOWN_S
        )
        config.load()  # its imports would block the loop of a node
        logging.getLogger("uvicorn.error").addFilter(_is_error)
        on_start(f"http://{HOST}:{used_port}/?token={token}")
        is_resting = True
        while is_resting:
            select.select([listener], [], [])
            is_resting = run(partial(_serve_until_rest, config, listener))


async def _serve_until_rest(config: uvicorn.Config, listener: socket.socket) -> bool:
    """Return True when nobody has been connected for ``REST_S``, and False after a signal."""
    server = uvicorn.Server(config)
    rest = asyncio.create_task(_wait_for_rest(server))
    try:
        with listener.dup() as duplicate:  # an older uvicorn leaves it open if it is stopped while it starts
            await server.serve([duplicate])
        return rest.done()
    finally:
        rest.cancel()


async def _wait_for_rest(server: uvicorn.Server) -> None:
    unused_s = 0.0
    while unused_s < REST_S:
        await asyncio.sleep(CHECK_S)
        unused_s = 0.0 if server.server_state.connections else unused_s + CHECK_S
    server.should_exit = True


def _is_error(record: logging.LogRecord) -> bool:
    """Whether to log a record of uvicorn. It reports each request that was open at Ctrl-C, with a traceback."""
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, asyncio.CancelledError) and "graceful shutdown" not in str(record.msg)


def private_app(app: ASGIApp, token: str, port: int) -> ASGIApp:
    """Return ``app`` for whoever has the token, under the host names of loopback."""
    return TrustedHostMiddleware(
        TokenRequired(app, token=token, cookie=f"zmqcluster-{port}"), allowed_hosts=[HOST, "localhost"]
    )


def listen(port: int | None = None) -> socket.socket:
    """Return a socket that listens on loopback. Arguments and errors as for ``serve``."""
    if port is not None and not 0 <= port <= PORT_MAX:
        raise ConfigError(f"a port is a number from 1 to {PORT_MAX}, or 0 for a free one; not {port}")
    try:
        return socket.create_server((HOST, PORT if port is None else port))
    except OSError as error:
        if port is None:
            return socket.create_server((HOST, 0))
        raise ConfigError(f"cannot listen at port {port}: {error}; omit --port to use a free one") from error
