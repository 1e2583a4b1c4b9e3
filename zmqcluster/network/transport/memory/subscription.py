"""A gossip subscription in the simulated network."""

from __future__ import annotations

from contextvars import Context
from typing import Protocol

from zmqcluster.network.transport.memory.dial import NetworkState

__all__ = ["GossipSubscription"]


class GossipSubscriber(Protocol):
    """The part of ``MemoryTransport`` that a subscription uses."""

    name: str
    context: Context

    def receive_gossip(self, frame: bytes) -> None: ...


class GossipSubscription:
    """The gossip from one publisher to one subscriber: in order, unless ``NetworkFaults`` loses or reorders frames."""

    def __init__(self, network: NetworkState, endpoint: str, subscriber: GossipSubscriber) -> None:
        self._network = network
        self._endpoint = endpoint
        self._subscriber = subscriber
        self._receive, self._call_at = subscriber.receive_gossip, network.loop.call_at
        self._is_cut = False
        self._last_due_s = 0.0
        self.pause_ms(network.faults.latency_ms(*self.route))

    @property
    def route(self) -> tuple[str, str]:
        """The names of publisher and subscriber. The publisher may become known later."""
        return self._network.owner(self._endpoint), self._subscriber.name

    def send(self, publisher: str, frame: bytes, now_s: float) -> None:
        """Send a frame that the subscriber has selected; it may be lost."""
        network, subscriber = self._network, self._subscriber
        if now_s < self._active_from_s:
            return
        for delay_ms, overtakes in network.faults.gossip_copies(publisher, subscriber.name):
            due_s = now_s + delay_ms / 1000
            if not overtakes:
                if due_s < self._last_due_s:
                    due_s = self._last_due_s
                self._last_due_s = due_s
            self._call_at(due_s, self._receive, frame, context=subscriber.context)

    def pause_ms(self, ms: float) -> None:
        """Lose the frames that are published within ``ms``, the time that it takes to connect."""
        self._active_from_s = self._network.loop.time() + ms / 1000

    def on_routes_changed(self) -> None:
        """Stay silent for a while after a partition heals. Measured on TCP: seconds after a long one."""
        was_cut, self._is_cut = self._is_cut, not self._network.faults.passes(*self.route)
        if was_cut and not self._is_cut:
            self.pause_ms(self._network.faults.notice_ms())
