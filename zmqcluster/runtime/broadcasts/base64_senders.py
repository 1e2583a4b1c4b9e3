"""The peers whose texts for ``bytes`` are Base64: gateways with JSON.

The text "STOP" is also Base64, so only its sender tells what it means for a class that reads texts as UTF-8. A peer is
remembered after its session, because its messages may still wait for their readers.
"""

from collections.abc import Container

from zmqcluster.network.protocol.session.handshake import TEXTS

DEPARTED_MAX = 10_000


class Base64Senders:
    """The node's loop changes it, and any thread may read ``names``."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._departed: dict[str, None] = {}  # the oldest first

    def on_up(self, node: str, capabilities: Container[str]) -> None:
        self._departed.pop(node, None)
        if TEXTS in capabilities:
            self.names.discard(node)
        else:
            self.names.add(node)

    def on_down(self, node: str) -> None:
        if node in self.names:
            self._departed[node] = None
        if len(self._departed) > DEPARTED_MAX:
            oldest = next(iter(self._departed))
            del self._departed[oldest]
            self.names.remove(oldest)
