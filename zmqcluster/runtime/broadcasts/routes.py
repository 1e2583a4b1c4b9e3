"""The routes of one scope: for each topic or group, its receivers on this node and the links to the other nodes.

The core reads a cached ``Route`` for each broadcast, and asks for a part of it only when that is stale: see
broadcasts.pxi. Each node looks up its own receivers when the message arrives, so a connection carries it once,
whatever their number.
Invariant: each receiver sees the same order as if the sender had sent to it directly, because no process relays.
"""

from collections.abc import Container, Iterable
from typing import Any

from zmqcluster.core import Gap, Route, Routes, Scheduler
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.promises import TopicTimes
from zmqcluster.runtime.broadcasts.protocol.notices import Filter
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.subscribers import Subscribers

CACHED_ROUTES_MAX = 65_536  # then the cache is emptied
CACHED_KEY_LENGTH_MAX = 256


class ScopeRoutes(Routes):
    """Base class of the routes in one PubSub or scope of groups. The core finds them in ``Scheduler.routes``."""

    def __init__(self, scheduler: Scheduler, scope: str) -> None:
        super().__init__(scheduler, scope)
        self.driver = scheduler.node_local.get(BROADCAST_DRIVER)

    # --- defined by subclasses

    def find_receivers(self, key: Any) -> tuple[Subscribers, ...]:
        """Return the processes of this node that get the broadcasts to ``key``. No item is empty."""
        raise NotImplementedError

    def choose_links(self, route: Route, publishing: Publishing) -> None:
        """Set the links of a route."""
        raise NotImplementedError

    def has_receivers(self) -> bool:
        """Return whether any key has a receiver on this node."""
        raise NotImplementedError

    def all_subscribers(self) -> Iterable[Subscribers]:
        """Return the receivers of each subscription on this node."""
        raise NotImplementedError

    # --- for routing by interest, which a scope of groups does not need: it knows the nodes of its members

    def on_peer_filter_changed(self, changed: Filter) -> None:
        """A peer has added or removed a filter."""

    def latest_broadcasts(self, wanted: Filter) -> dict[str | None, float]:
        """Return when this node last broadcast to each topic of a filter. None stands for any of them."""
        return {}

    def promised_topics(self) -> TopicTimes | None:
        """Return when this node last promised a broadcast to each topic, if that is known."""
        return None

    def report_skipped(self, wanted: Filter | None, gap: Gap, spared: Container[object]) -> None:
        """Send ``Lagged`` to the subscribers of a filter, or to all: a publisher did not know of them in time."""

    # --- called by the core

    def add_route(self, key: Any) -> Route:
        """Return a route for a key that is not in the cache."""
        route = Route(key)
        if type(key) in (str, bytes) and len(key) <= CACHED_KEY_LENGTH_MAX:
            if len(self.cache) >= CACHED_ROUTES_MAX:
                self.clear_cache()
            self.cache[key] = route
        return route

    def find_sinks(self, key: Any) -> tuple[Any, ...]:
        """Return the subscriptions that take the bytes of a broadcast. Only topics have any."""
        return ()

    def find_links(self, route: Route) -> None:
        assert self.driver is not None
        self.driver.publishing.use_scope(self.scope)
        self.choose_links(route, self.driver.publishing)

    # --- changes and losses

    def invalidate(self, key: Any) -> None:
        """The receivers or the links of ``key`` have changed."""
        route = self.cache.get(key)
        if route is not None:
            route.invalidate()

    def report_gap(self, key: Any, gap: Gap, spared: Container[object] = ()) -> bool:
        """Send ``Lagged`` to the receivers of ``key``, and return whether there are any.

        With the key None all receivers get it. How many of the broadcasts were for each is then not known.
        ``spared`` are sinks that do not get it.
        """
        if key is None:
            receivers = tuple(self.all_subscribers())
            gap = Gap(0, gap.cause, gap.publisher)
        else:
            receivers = self.receivers_of(key)
        for subscribers in receivers:
            subscribers.report_gap(gap)
        return bool(receivers)

    def report_unknown_key(self, gap: Gap) -> None:
        """Report a broadcast whose key this node cannot decode. Only a pattern can have matched that."""
        for subscribers in self.all_subscribers():
            if subscribers.has_pattern:
                subscribers.report_gap(gap)
