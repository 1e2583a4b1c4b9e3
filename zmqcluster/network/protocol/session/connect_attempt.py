"""One attempt of this node to set up a session with a peer."""

from collections.abc import Iterable

from zmqcluster.network.protocol.session.session_events import OpenDial


class ConnectAttempt:
    """Our half of the epoch, the number of the attempt, and the endpoints still to dial until ``ends_ms``.

        start ──share──> dial 1 ──share──> dial 2 ──share──> dial 1 again ──> ... ──> ends_ms

    A share is the time left / endpoints left, at most ``dial_ms``. TCP doubles the time between two retransmissions, so
    after a partition a new connection is established sooner than the old one recovers.
    """

    def __init__(self, half: int, number: int, endpoints: Iterable[str], ends_ms: int, dial_ms: int) -> None:
        self.half = half
        self.number = number
        self.endpoints = list(endpoints)
        self.ends_ms = ends_ms
        self.dial_ends_ms = ends_ms
        self._dial_ms = dial_ms
        self._dialled: list[str] = []  # the endpoint that was dialled last, if any

    def add(self, endpoints: Iterable[str]) -> None:
        """Dial these endpoints after the others."""
        self.endpoints += [endpoint for endpoint in endpoints if endpoint not in self.endpoints]

    def next_dial(self, now_ms: int) -> OpenDial | None:
        """Return the dial of the next endpoint and set its time limit; None: no endpoint or no time is left."""
        if not self.endpoints or now_ms >= self.ends_ms:
            return None
        self.dial_ends_ms = now_ms + min(self._dial_ms, (self.ends_ms - now_ms) // len(self.endpoints))
        self._dialled = [self.endpoints.pop(0)]
        return OpenDial(*self._dialled)

    def repeat_dial(self, now_ms: int) -> None:
        """Dial the last endpoint again after the others, while there is time: it has neither connected nor refused."""
        if now_ms < self.ends_ms:
            self.add(self._dialled)

    def renew(self, number: int, ends_ms: int) -> None:
        """Become the next attempt, with the same half and on the same connection."""
        self.number = number
        self.ends_ms = ends_ms
