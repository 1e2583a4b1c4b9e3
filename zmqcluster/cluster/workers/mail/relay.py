"""Relay: hands the hints of a node that cannot start the workers of a kind to one peer that can.

The node does not know which peers run them, so it asks one after another, and stays with the first that accepts.
"""

from __future__ import annotations

from contextlib import suppress

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.errors import ClusterError
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import register

__all__ = ["PREFIX", "Relay", "is_connected"]

PREFIX = "zmqcluster.bell:"  # of the name of a WakerServer: part of the wire format
ANSWER_S_MAX = 1.0


def is_connected(peer: str) -> bool:
    links = node().links
    return links is not None and peer in links.up


class Relay:
    """``hints`` wait for the next request; the caller adds to them, and calls ``start``."""

    def __init__(self, kind: str) -> None:
        self.hints: dict[str, int] = {}
        self._kind = kind
        self._peer = ""  # that has accepted the last request
        self._is_running = False

    def start(self) -> None:
        if self.hints and not self._is_running:
            self._is_running = True
            current_scheduler().spawn(self._run())

    async def _run(self) -> None:
        register(f"zmqcluster.relay:{self._kind}")
        try:
            while self.hints:
                hints, self.hints = self.hints, {}
                if not await self._is_accepted(self._peer, hints):
                    self._peer = await self._find_peer(hints)
        finally:
            self._is_running = False

    async def _find_peer(self, hints: dict[str, int]) -> str:
        """Each node has its own order, which spreads the load. If no peer accepts, the hints are left to the scan."""
        me = current_scheduler().node
        for peer in sorted(node().nodes("connected"), key=lambda peer: hash64(f"{me} {peer}".encode())):
            if peer != self._peer and await self._is_accepted(peer, hints):
                return peer
        return ""

    async def _is_accepted(self, peer: str, hints: dict[str, int]) -> bool:
        with suppress(ClusterError):
            waker = (PREFIX + self._kind, peer)
            return is_connected(peer) and await current_scheduler().call(waker, hints, ANSWER_S_MAX)
        return False
