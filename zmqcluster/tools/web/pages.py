"""ASGI application of a page: its files, the modules and styles that all pages share, and its routes.

    shared/element.js picture.js style.css      from this folder
    index.html ...                              from the folder of the page

The addresses in the pages are relative, so that the application can be mounted below any path of another one.
"""

import hashlib
import hmac
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from urllib.parse import urlsplit

from starlette.applications import Starlette
from starlette.datastructures import MutableHeaders
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, Response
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

NO_TOKEN = "Open the URL that the command printed: it contains the token.\n"
NO_ICON = '<link rel="icon" href="data:,">'  # else the browser asks for one
OTHER_ORIGIN = "Cross-origin requests are refused.\n"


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


# --- access control of a page on loopback: a token in the address, then a cookie
#
#     GET /?token=…  ──> the cookie, and the page opens again without the token in its address
#     all others     ──> refused, unless the cookie is right and the request is not cross-origin
#
# The other users of this host reach loopback too, and so does every page that is open in the browser.


class TokenRequired:
    """ASGI middleware that passes on the requests of whoever has the token.

    Args:
        cookie: name of the cookie. Servers on other ports of a host get the same cookies, so each has its own name.
    """

    def __init__(self, app: ASGIApp, *, token: str, cookie: str) -> None:
        self._app = app
        self._token = token
        self._cookie = cookie
        self._cookie_value = hashlib.sha256(token.encode()).hexdigest()  # a token may be any text, a cookie not

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":  # these pages have no websockets
            return
        request = Request(scope)
        answer = self._answer(request)
        await (answer or self._app)(scope, receive, send)

    def _answer(self, request: Request) -> Response | None:
        """Return the answer to a request that is not passed on."""
        if _is_equal(request.query_params.get("token"), self._token):
            return self._first_answer(is_secure=request.url.scheme == "https")
        if not _is_equal(request.cookies.get(self._cookie), self._cookie_value):
            return PlainTextResponse(NO_TOKEN, 403)
        origin = request.headers.get("origin")
        if origin is not None and urlsplit(origin).netloc != request.headers.get("host"):
            return PlainTextResponse(OTHER_ORIGIN, 403)
        return None

    def _first_answer(self, *, is_secure: bool) -> Response:
        """Set the cookie, and let the page itself open the address without the token.

        After a redirect the browser would hold back the cookie if the user had clicked a link on another site, such as
        a terminal in the browser.
        """
        answer = HTMLResponse(NO_ICON, headers={"refresh": "0;url=./", "referrer-policy": "no-referrer"})
        answer.set_cookie(self._cookie, self._cookie_value, httponly=True, samesite="strict", secure=is_secure)
        return answer


def _is_equal(given: str | None, expected: str) -> bool:
    return given is not None and hmac.compare_digest(given.encode(), expected.encode())
