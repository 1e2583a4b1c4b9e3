"""Both ends of broadcasts between the schedulers of a SchedulerNetwork, without the drivers of a node."""

from __future__ import annotations

from typing import Any

from zmqcluster.core import BroadcastLink, BroadcastSource, Delivery, PeerConnection, Route, Routes, Scheduler, Sink


def link_over(connection: PeerConnection) -> BroadcastLink:
    link = BroadcastLink()
    link.connection = connection
    return link


class RecordingSink(Sink):
    def __init__(self) -> None:
        super().__init__(((">", True, True),))
        self.deliveries: list[Delivery] = []

    def put(self, delivery: Delivery) -> None:
        self.deliveries.append(delivery)


class RecordingRoutes(Routes):
    """Runs ``scope`` on a scheduler. One sink gets all its topics, and what is sent to the address 1."""

    def __init__(self, scheduler: Scheduler, scope: str) -> None:
        super().__init__(scheduler, scope)
        self._sink = self.addressed[1] = RecordingSink()
        scheduler.routes[scope] = self

    def take(self) -> list[Delivery]:
        """Return what has arrived since the last call."""
        deliveries, self._sink.deliveries = self._sink.deliveries, []
        return deliveries

    def add_route(self, key: Any) -> Route:
        return Route(key)

    def find_sinks(self, key: Any) -> tuple[Sink, ...]:
        return (self._sink,) if type(key) is str else ()

    def find_receivers(self, key: Any) -> tuple[()]:
        return ()


class RecordingSource(BroadcastSource):
    """Becomes the source of the broadcasts of ``connection``, and records the notices."""

    def __init__(self, connection: PeerConnection) -> None:
        self.notices: list[tuple[Any, bool]] = []
        connection.receive_broadcasts_with(self)

    def on_notice(self, notice: Any, was_running: bool) -> None:
        self.notices.append((notice, was_running))

    def _ignore(self, *_: Any) -> None:
        """Do nothing."""

    on_heard = on_discarded = on_undecodable_head = _ignore
