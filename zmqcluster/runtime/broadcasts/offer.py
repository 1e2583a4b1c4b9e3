"""``Offer``: the sending of one best-effort message, the copy of ``bus.enqueue`` for subscribers. See promises.py.

It skips each link that is far behind, and is a gap there. So most of a link's buffer stays free for promised messages.
"""

from zmqcluster.core import Delivery, Route
from zmqcluster.runtime.broadcasts.addressing import Addressing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER


class Offer:
    """Call ``narrow`` before the message is routed, and ``on_sent`` afterwards."""

    def __init__(self, addressing: Addressing, scope: str, message: Delivery) -> None:
        self._addressing = addressing
        self._scope = scope
        self._message = message
        self._counts_before: dict[Link, int] = {}
        self._skipped_links: list[Link] = []
        self._skipped_queues: list[str] = []

    def narrow(self, route: Route) -> None:
        """Remove the receivers without room from the message's own route."""
        connected = self._addressing.links
        nodes = [member.node for members in (route.queues or {}).values() for member in members]
        of_members = [connected[node] for node in nodes if node in connected]
        links = dict.fromkeys([*route.links, *route.latest_links, *of_members])
        for link in links:
            link.confirm_promises(BUS_SENDER)
            # A message that is held counts as promised, because a promised one may replace it without being counted.
            if link not in route.latest_links or not link.conflation.is_quota_used:
                self._counts_before[link] = link.totals[self._scope]
        if full := {link.node for link in links if not link.has_room_for_offer(len(self._message.payload))}:
            self._skip(route, full)

    def _skip(self, route: Route, nodes: set[str]) -> None:
        self._skipped_links = [link for link in route.links if link.node in nodes]
        links = tuple(link for link in route.links if link.node not in nodes)
        route.set_links(links, must_encode=True, latest_links=route.latest_links)
        queues = {}
        for queue, members in (route.queues or {}).items():
            if with_room := [member for member in members if member.node not in nodes]:
                queues[queue] = with_room
            else:
                self._skipped_queues.append(queue)
        route.set_queues(queues)

    def on_sent(self) -> None:
        for link in self._skipped_links:
            link.report_unsent(BUS_SENDER, self._scope, self._message.topic, 1)
        for queue in self._skipped_queues:
            self._addressing.tell_queue_of_gap(self._scope, queue)
        for link, count in self._counts_before.items():
            link.promises.on_offered(link.totals[self._scope] - count)
