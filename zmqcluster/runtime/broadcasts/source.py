"""The receiving side of one session: the cases that the core leaves to Python. See broadcast_links.pxi."""

from collections.abc import Callable
from math import ceil, inf
from typing import Any

from zmqcluster.core import BroadcastSource, Gap, current_scheduler, encode
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import Discarding, Greeting, Listening
from zmqcluster.runtime.broadcasts.publishing import RECENT_S

LISTENING_S = RECENT_S / 6  # between two notices that broadcasts have a receiver here


class SessionSource(BroadcastSource):
    """One session, as a source of broadcasts. The core calls its methods."""

    def __init__(
        self, link: Link, on_notice: Callable[[Link, Any, bool, bool], None], uptime_s: Callable[[], float]
    ) -> None:
        self.totals = link.account.received
        self.next_listening_s = -inf
        self._on_notice = on_notice
        self._uptime_s = uptime_s
        self._link = link

    def on_notice(self, notice: Any, is_first: bool, was_running: bool) -> None:
        """With ``is_first``, it stands among the first broadcasts, which concern only a node that ``was_running``."""
        if type(notice) is Greeting:
            self.uptime_ms = ceil(self._uptime_s() * 1000)
        self._on_notice(self._link, notice, is_first, was_running)

    def on_heard(self, now_s: float) -> None:
        """A broadcast has a receiver on this node, and the publisher has not been told of one for a while."""
        self.next_listening_s = now_s + LISTENING_S
        self._link.notify(Listening())

    def on_discarded(self) -> None:
        """Many bytes of broadcasts have had no receiver here. If the node has any, the next ones may be for that."""
        is_receiver = any(routes.has_receivers() for routes in current_scheduler().routes.values())
        if not is_receiver:
            self._link.notify(Discarding())

    def on_undecodable(self, scope: str, key: Key, error: Exception) -> None:
        scheduler = current_scheduler()
        scheduler.hooks.on_undecodable(self._link.node, error)
        for subscribers in scheduler.routes[scope].receivers_of(key):
            subscribers.report_gap(Gap(1, "invalid", self._link.node))

    def on_undecodable_head(self, beginning: bytes) -> None:
        """The topic is a member of an enum that this node lacks. A pattern may have matched it."""
        for scope, routes in list(current_scheduler().routes.items()):
            if encode(scope) in beginning:
                routes.report_unknown_key(Gap(0, "invalid", self._link.node))
