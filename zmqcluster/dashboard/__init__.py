"""Dashboard: one page that says in sentences what is wrong in a cluster, and shows its traffic and its workers.

    python -m zmqcluster dashboard a                     beside the cluster, on loopback
    app.mount("/cluster", zc.dashboard.app())            in a web application that is a node itself

    page <──server-sent events── app <── ClusterHistory <── NodeReport of each node, once a second while a page is open

It is read-only, and needs the extra ``zmqcluster[dashboard]``.

    application.py      the page and its endpoints
    watch.py            polls the nodes for their reports
    open_work.py        asks for the jobs and the mail of each kind of workers
    workers.py          asks for one worker

    cluster_history.py  the last two minutes of the cluster
    bus_history.py      its topics and services; bus_tables.py has the tables of services and gaps
    call_history.py     its calls
    kind_history.py     its kinds of workers
    merged_events.py    the events of all its nodes

    view.py             all that the page shows at one moment
    sentences.py        says what is wrong, the worst first
    page/               the HTML, the styles and the scripts
"""

from __future__ import annotations

import logging
import secrets
from types import EllipsisType
from typing import TYPE_CHECKING

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.extras import needs_extra

if TYPE_CHECKING:
    from starlette.types import ASGIApp

__all__ = ["app"]

log = logging.getLogger("zmqcluster.dashboard")


def app(token: str | EllipsisType | None = ...) -> ASGIApp:
    """Return the dashboard as an ASGI application, to be mounted in one that runs a node: see ``zc.running``.

    Args:
        token: required to open the page, as ``?token=...``. By default a new one is generated and logged. None
            disables the check, for a page that is behind your own authentication.
    Raises:
        ConfigError: the token is empty, or the extra ``zmqcluster[dashboard]`` is not installed.
    """
    if token == "":
        raise ConfigError("an empty token would let everybody in; pass token=None if that is intended")
    with needs_extra("dashboard"):
        from zmqcluster.dashboard.application import dashboard_app
        from zmqcluster.web.access import TokenRequired
    page = dashboard_app()
    if token is None:
        log.warning("the dashboard requires no token: put it behind your own authentication")
        return page
    if token is ...:
        token = secrets.token_urlsafe(16)
        log.warning("the dashboard opens with ?token=%s", token)
    return TokenRequired(page, token=token, cookie="zmqcluster-dashboard")
