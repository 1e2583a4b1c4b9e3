"""ASGI application of a page: its files, the modules and styles that all pages share, and its routes.

    shared/element.js picture.js style.css      from this folder
    index.html ...                              from the folder of the page

The addresses in the pages are relative, so that the application can be mounted below any path of another one.
"""

from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from starlette.applications import Starlette
from starlette.datastructures import MutableHeaders
from starlette.middleware import Middleware
from starlette.routing import BaseRoute, Mount
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

SHARED = Path(__file__).parent / "shared"
HEADERS = {
    # Nothing from other servers, and no script or style in the HTML: a name that is markup stays harmless.
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
    "cache-control": "no-store",
}

with suppress(ImportError):  # else it is imported at the first request, which blocks the event loop of the node
    import_module("anyio._backends._asyncio")


def page_app(folder: Path, routes: Sequence[BaseRoute]) -> Starlette:
    """Return the application of the page ``folder/index.html``, with ``routes`` for its data."""
    files = [Mount("/shared", StaticFiles(directory=SHARED)), Mount("/", StaticFiles(directory=folder, html=True))]
    return Starlette(routes=[*routes, *files], middleware=[Middleware(SecurityHeaders)])


class SecurityHeaders:
    """ASGI middleware that adds ``HEADERS`` to each answer."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        await self._app(scope, receive, send_with_headers)
