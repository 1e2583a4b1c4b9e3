"""The web dashboard of a cluster, as an ASGI application to mount in your own.

The implementation is in tools/dashboard/.
"""

from __future__ import annotations  # so that ``inspect.signature`` works without the extra

import logging
from types import EllipsisType

lazy from starlette.types import ASGIApp

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.extras import needs_extra
lazy from zmqcluster.tools.dashboard.application import dashboard_app
lazy from zmqcluster.tools.web.pages import TokenRequired

__all__ = ["app"]

log = logging.getLogger("zmqcluster.dashboard")

NO_TOKEN = (
    'the dashboard needs a token: write zc.dashboard.app(token=os.environ["DASHBOARD_TOKEN"]), and open the page with '
    "?token=... Behind your own authentication, pass token=None"
)


def app(token: str | EllipsisType | None = ...) -> ASGIApp:
    """Return the web dashboard as an ASGI application. Mount it in an application that runs a node, for example with
    ``zc.running``.

    Example::

        app.mount("/cluster", zc.dashboard.app(token=os.environ["DASHBOARD_TOKEN"]))

    Args:
        token: The secret that opens the page, as ``?token=...``. This argument is required. None disables the check,
            for a page that is behind your own authentication.
    Raises:
        ConfigError: The token is missing or empty, or the extra ``zmqcluster[dashboard]`` is not installed.
    """
    if token is ...:
        raise ConfigError(NO_TOKEN)
    if token == "":
        raise ConfigError("an empty token would let everybody in; pass token=None if that is intended")
    with needs_extra("dashboard"):
        page = dashboard_app()
    if token is None:
        log.warning("the dashboard requires no token: put it behind your own authentication")
        return page
    return TokenRequired(page, token=token, cookie="zmqcluster-dashboard")
