"""Delivery of a broadcast to the processes of this node. The core does the work: see broadcast_routes.pxi.

Each node looks up its own receivers when the message arrives, so a connection carries it once, whatever their number.
Invariant: each receiver sees the same order as if the sender had sent to it directly, because no process relays.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from zmqcluster.core import Routes, Scheduler, current_scheduler, message
from zmqcluster.ids import Pid
from zmqcluster.protocol.replication.keys import Key
from zmqcluster.runtime.remote.service import NodeMessage
from zmqcluster.runtime.subscribers import Subscribers

__all__ = ["Fanout", "Route", "ScopeRoutes", "Subscribers", "report_gap", "report_scope_gap"]


Route = tuple[Subscribers, ...]  # all that get the broadcasts to one key; none of them is empty


class ScopeRoutes(Routes):
    """Base class of the routes in one PubSub or scope of groups. The core finds them in ``Scheduler.routes``."""

    def find(self, key: Any) -> Route:
        """Return the receivers of the broadcasts to a topic or group."""
        raise NotImplementedError

    def all_subscribers(self) -> Iterable[Subscribers]:
        """Return the receivers of each subscription on this node."""
        raise NotImplementedError


@message(tag="fanout")
@dataclass(frozen=True, slots=True)
class Fanout(NodeMessage):
    """A broadcast: ``message`` for all receivers of ``key``, except ``skipped``.

    ``key`` is the name of a scope and a key in it. It travels in this form to a node that is not known to read the
    envelope BROADCAST: one of release 0.3, or one whose session is not up yet.
    """

    key: tuple[str, Any]
    message: Any
    skipped: Pid | None = None

    def on_arrival(self) -> None:
        scope, key = self.key
        if (routes := current_scheduler().routes.get(scope)) is not None:
            routes.deliver(key, self.message, self.skipped)


def report_gap(scheduler: Scheduler, scope: str, key: Key, count: int) -> bool:
    """Send the receivers of ``key`` a ``Lagged`` for ``count`` lost broadcasts. Return whether there are any."""
    routes: ScopeRoutes | None = scheduler.routes.get(scope)
    return routes is not None and _report_to_each(routes.find(key), count)


def report_scope_gap(scheduler: Scheduler, scope: str) -> bool:
    """``report_gap`` for broadcasts whose keys are not known: for each subscription, the lower bound is 0."""
    routes: ScopeRoutes | None = scheduler.routes.get(scope)
    return routes is not None and _report_to_each(tuple(routes.all_subscribers()), 0)


def _report_to_each(route: Route, count: int) -> bool:
    for subscribers in route:
        subscribers.report_gap(count)
    return bool(route)
