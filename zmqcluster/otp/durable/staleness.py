"""Staleness detection: the periods in which a durable server of this node may have a second instance elsewhere.

    a peer is cut off ─────────────────────────────────────> until it is back, at most CUT_S_MAX ─┐
    a peer joins, is suspected or is lost; this node was paused; a duplicate has ended ───────────┴─> SETTLE_S more

In such a period each reply waits for the store: for the commit of its change, or else for a check of the revision. The
first reply of each server after the period waits too. See ``hold`` in native/process/durable_server.pxi.
"""

from __future__ import annotations

import asyncio
import math
import time

from zmqcluster.core import ChangeQueue
from zmqcluster.protocol.aligned_timers import until_multiple
from zmqcluster.protocol.node_events import NodeDown, NodeUp
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.runtime.node import Node

__all__ = ["CUT_S_MAX", "SETTLE_S", "Staleness"]

SETTLE_S = 10.0  # enough for reconnected nodes to stop their duplicates, and for a paused node to rejoin
CUT_S_MAX = 600.0  # a machine that is silent for longer is probably gone; the periodic check remains
GRACEFUL = (nodedown_reasons.LEFT, nodedown_reasons.STOPPED)


class Staleness:
    """Sets ``trusted_from_s`` and ``awake_until_s`` of the queue of a node that has a name."""

    def __init__(self, queue: ChangeQueue, node: Node) -> None:
        self._queue = queue
        self._node = node
        self._loop = node.scheduler.loop
        self._pause_s = node.timing.suspect_ms / 1000  # half the time after which peers declare this node down
        self._settled_s = -math.inf
        self._cut_until_s: dict[str, float] = {}  # by peer
        self._unwatch = node.watch(self._on_node)
        self._timer = self._tick_later()

    def close(self) -> None:
        self._unwatch()
        self._timer.cancel()

    def doubt(self) -> None:
        """Start or extend a period in which any server may be stale."""
        now_s = self._loop.time()
        self._settled_s = now_s + SETTLE_S
        self._cut_until_s = {peer: until_s for peer, until_s in self._cut_until_s.items() if until_s > now_s}
        self._queue.trusted_from_s = max([self._settled_s, *self._cut_until_s.values()])
        self._queue.awake_until_s = now_s + self._pause_s

    def _on_node(self, event: NodeUp | NodeDown) -> None:
        if isinstance(event, NodeUp):
            self._cut_until_s.pop(event.node, None)
        elif event.reason in GRACEFUL:
            return
        elif event.reason != nodedown_reasons.CONNECTION_CLOSED:  # as when its process is killed
            self._cut_until_s[event.node] = self._loop.time() + CUT_S_MAX
        self.doubt()

    def _tick_later(self) -> asyncio.TimerHandle:
        self._queue.awake_until_s = self._loop.time() + self._pause_s
        scheduler, interval_s = self._node.scheduler, self._pause_s / 2
        delay_s = interval_s if scheduler.virtual else until_multiple(time.time(), interval_s)
        return self._loop.call_later(delay_s, self._tick, context=scheduler.context)

    def _tick(self) -> None:
        if self._loop.time() > self._queue.awake_until_s or self._node.has_suspects():
            self.doubt()
        self._timer = self._tick_later()
