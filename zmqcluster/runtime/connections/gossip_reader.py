# cython: language_level=3, annotation_typing=False
"""Dispatch of received gossip frames. Nearly all of them are heartbeats.

Compiled, with ``ticker``, which names the figure.
"""

from __future__ import annotations

import asyncio

from zmqcluster.network.wire.frames import HEARTBEAT_TRAILER
from zmqcluster.runtime.connections.detector_driver import DetectorDriver
from zmqcluster.runtime.connections.gossip_channel import GossipChannel

__all__ = ["GossipReader"]

TRAILER_BYTES = HEARTBEAT_TRAILER.size
unpack_trailer = HEARTBEAT_TRAILER.unpack_from


class GossipReader:
    """Passes the heartbeats of peers to the failure detector, and all other frames to the gossip channel.

    The transport may deliver frames before the node has these two; such frames are dropped.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._time = loop.time
        self._is_open = False

    def open(self, detector: DetectorDriver, channel: GossipChannel) -> None:
        """Read frames from now on."""
        self._on_heartbeat, self._perform = detector.core.on_heartbeat, detector.perform
        self._channel, self._peers, self._blocked_ms = channel, channel.peers, channel.blocked_ms
        self._is_open = True

    def __call__(self, frame: bytes) -> None:
        if not self._is_open:
            return
        peer = self._peers.get(frame[:-TRAILER_BYTES])
        if peer is None:
            self._channel.on_frame(frame)
            return
        number, lag_ms = unpack_trailer(frame, -TRAILER_BYTES)
        if effects := self._on_heartbeat(peer, number, lag_ms, int(self._time() * 1000)):
            self._perform(effects)
        if lag_ms > self._blocked_ms:
            self._channel.on_blocked(peer, number)
