"""Log records of a node: fields for programs that read logs, and a limit for repeated lines.

    log_fields.zmqcluster == {"event": "node.down", "node": "a@10.0.0.1", "peer": "b@10.0.0.2", "reason": "silence"}

    node.up       node peer node_type incarnation version capabilities links
    node.down     node peer reason unacked_count     unacked_count: messages sent and not confirmed
    node.refused  node peer reason detail by_peer    reasons: those of the handshake, and "cookie"
    node.unreachable  node peer problem failing_ms   connecting has failed for this long; INFO, later WARNING
    node.unheard  node peer endpoint                 the session is up, and no heartbeats come from there
    node.alone    node reasons                       its topologies have not found a first peer
    door.refused  node address problem               a connection that failed before the peer said its name
    node.stalled  node peer lag_ms                   the peer's loop is blocked; then node.resumed: node peer
    node.suspect  node peer silent_ms helpers        the peer is silent; then node.refuted: node peer, or node.down
    loop.stalled  node lag_ms stack                  this node's loop is blocked; the stack of its callback, or ""
    threads.full  threads_max waiting_count          a function has waited a second for a thread of asyncio.to_thread

All of them go to the logger ``zmqcluster.node``.
"""

from collections.abc import Hashable
from typing import Any

INTERVAL_MS = 60_000
KEYS_MAX = 200


def log_fields(event: str, **fields: Any) -> dict[str, Any]:
    """Return the ``extra=`` of a logging call."""
    return {"zmqcluster": {"event": event, **fields}}


class RateLimit:
    """Allows each key once per interval, and at most ``keys_max`` keys in that time.

    Without the second limit a peer that claims a new name each time would fill the log.
    """

    def __init__(self, interval_ms: int = INTERVAL_MS, keys_max: int = KEYS_MAX) -> None:
        self._interval_ms = interval_ms
        self._keys_max = keys_max
        self._allowed_ms: dict[Hashable, int] = {}  # the oldest first

    def allows(self, key: Hashable, now_ms: int) -> bool:
        """Return whether ``key`` is allowed now; if so, it counts."""
        allowed_ms, expired_ms = self._allowed_ms, now_ms - self._interval_ms
        while allowed_ms and allowed_ms[oldest := next(iter(allowed_ms))] <= expired_ms:
            del allowed_ms[oldest]
        if key in allowed_ms or len(allowed_ms) >= self._keys_max:
            return False
        allowed_ms[key] = now_ms
        return True
