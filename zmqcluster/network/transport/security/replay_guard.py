"""Replay protection: a signed message with a timestamp and a nonce is accepted once, and only within a time window.

    stamp before or after the window ──> refused      nonce seen ──> refused      else ──> accepted and remembered

Invariant: a nonce is remembered for as long as its stamp is within the window, so a replay is always refused.
Rule: only messages that were signed with an accepted key get here, so strangers cost no memory.
"""

from collections import OrderedDict


class ReplayGuard:
    """Remembers the nonces of one window, which reaches ``window_ms`` into the past and the future.

    Args:
        window_ms: the largest difference of two clocks plus the time of a message in transit.
        count_max: nonces remembered at once; above it all messages are refused until the oldest nonce has expired.
    """

    def __init__(self, window_ms: int, count_max: int) -> None:
        self._window_ms = window_ms
        self._count_max = count_max
        self._expiry_ms: OrderedDict[bytes, int] = OrderedDict()  # by nonce

    def __len__(self) -> int:
        return len(self._expiry_ms)

    def refusal(self, nonce: bytes, stamp_ms: int, now_ms: int) -> str | None:
        """Return why a message is refused. None: it is accepted, and its nonce is remembered."""
        self._forget_expired(now_ms)
        ahead_ms = stamp_ms - now_ms
        if abs(ahead_ms) > self._window_ms:
            return f"its clock and ours differ by {ahead_ms / 1000:+.0f} s, or it is a replay"
        if nonce in self._expiry_ms:
            return "a replay"
        if len(self._expiry_ms) >= self._count_max:
            return "too many at once"
        self._expiry_ms[nonce] = now_ms + 2 * self._window_ms
        return None

    def _forget_expired(self, now_ms: int) -> None:
        """Forget the expired nonces, which are the oldest.

        After the clock was set back, the expiry of the old nonces is too far in the future. They are forgotten when the
        limit is reached; otherwise every message would be refused until that time.
        """
        while self._expiry_ms:
            expiry_ms = next(iter(self._expiry_ms.values()))
            is_from_later_clock = expiry_ms > now_ms + 2 * self._window_ms
            if expiry_ms > now_ms and not (is_from_later_clock and len(self._expiry_ms) >= self._count_max):
                return
            self._expiry_ms.popitem(last=False)
