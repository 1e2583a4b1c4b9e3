"""The broadcasts that a node gets from the others, and the losses that it reports to its subscribers.

    a broadcast cannot be decoded ──────────────────────────────> Lagged(1)       for its topic or group
    the publisher's node has dropped some ──Dropped─────────────> Lagged(count)   likewise
    a session was lost ──the node returns──Total, which differs─> Lagged(0)       for each topic or group of the scope
                       └─it has restarted, or is not back in time─> the same, in each scope in which it has broadcast

A Total also differs if another publisher has stopped while the session was lost: see ``Outbound.on_publisher_left``.
A first session has no gap before it, unless a client has failed to reach this node. Nor has one after a goodbye.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from math import inf
from typing import Any

from zmqcluster.core import BroadcastSource, Scheduler, current_scheduler
from zmqcluster.errors import DecodeError
from zmqcluster.node_log import RateLimit, log_fields
from zmqcluster.protocol.replication.keys import Key
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.runtime.broadcasts.delivery import report_gap, report_scope_gap
from zmqcluster.runtime.broadcasts.notices import Dropped, Listening, Total
from zmqcluster.runtime.broadcasts.outbound import LOST_NODES_MAX, Outbound
from zmqcluster.runtime.broadcasts.publishing import RECENT_S

__all__ = ["RETURN_S", "Inbound"]

log = logging.getLogger("zmqcluster.node")

LISTENING_S = RECENT_S / 6  # between two notices that broadcasts have a receiver here
RETURN_S = 10.0  # for a lost node to return and say what was missed. After that, anything may have been


class Source(BroadcastSource):
    """One incarnation of a node, as a source of broadcasts. The core calls its methods."""

    def __init__(self, inbound: Inbound, node: str, incarnation: int) -> None:
        self.totals = defaultdict(int)
        self.node = node
        self.incarnation = incarnation
        self.in_doubt: dict[str, None] = {}  # scopes, from the loss of a session until their Total
        self.timer: asyncio.TimerHandle | None = None  # ends that doubt
        self._inbound = inbound

    def on_notice(self, notice: Any) -> None:
        self._inbound.on_notice(self, notice)

    def on_heard(self, now_s: float) -> None:
        """A broadcast has a receiver on this node, and the publisher has not been told of one for a while."""
        self.next_listening_s = now_s + LISTENING_S
        self._inbound.outbound.tell_listening(self.node)

    def on_undecodable(self, scope: str, key: Key, error: Exception) -> None:
        scheduler = current_scheduler()
        scheduler.hooks.on_undecodable(self.node, error)
        report_gap(scheduler, scope, key, 1)


class Inbound:
    """The receiving side of a node."""

    def __init__(self, scheduler: Scheduler, outbound: Outbound) -> None:
        self._scheduler = scheduler
        self.outbound = outbound
        self._started_s = scheduler.loop.time()
        self._up: dict[str, Source] = {}
        self._lost: dict[str, Source] = {}  # after a session that ended without a goodbye, the oldest first
        self._warnings = RateLimit()

    def on_notice(self, source: Source, notice: Any) -> None:
        """Handle a BROADCAST envelope that has a notice in place of a broadcast."""
        node = source.node
        match notice:
            case Listening():
                self.outbound.on_listening(node)
            case Dropped(str(scope), str() | bytes() | None as key, int(count)) if count >= 0:
                source.totals[scope] += count
                if key is None:
                    has_receivers = report_scope_gap(self._scheduler, scope)
                else:
                    has_receivers = report_gap(self._scheduler, scope, key, count)
                if has_receivers:
                    self._warn(node, scope, "this node read them too slowly")
            case Total(str(scope), int(count), int(uptime_ms)):
                has_missed = source.totals[scope] != count
                was_running = (self._scheduler.loop.time() - self._started_s) * 1000 >= uptime_ms
                source.totals[scope] = count
                source.in_doubt.pop(scope, None)
                if has_missed and was_running:
                    self._report_unknown_gap(node, scope)
            case _:
                self._scheduler.hooks.on_undecodable(node, DecodeError(0, "the head of a broadcast is malformed"))

    def _report_unknown_gap(self, node: str, scope: str) -> None:
        context = self._scheduler.context.copy()  # a session may begin outside of it
        if context.run(report_scope_gap, self._scheduler, scope):
            self._warn(node, scope, "the two nodes were not connected")

    def _warn(self, node: str, scope: str, cause: str) -> None:
        if self._warnings.allows((node, scope), int(self._scheduler.loop.time() * 1000)):
            name, scope = self._scheduler.node, scope.partition(":")[2]
            fields = log_fields("broadcasts.missed", node=name, peer=node, scope=scope, cause=cause)
            log.warning("%s may have missed broadcasts of %s in %r: %s", name, node, scope, cause, extra=fields)

    # --- sessions

    def on_up(self, node: str, incarnation: int) -> None:
        source = self._lost.pop(node, None)
        if source is not None and source.incarnation != incarnation:
            # Even if the doubt has been reported: the node may have broadcast since, until it ended.
            source.in_doubt = dict.fromkeys(source.totals)
            self._end_doubt(node, source)
            source = None
        source = self._up[node] = source or Source(self, node, incarnation)
        source.next_listening_s = -inf
        connection = self._scheduler.connection_to(node)
        assert connection is not None
        connection.broadcast_source = source

    def on_down(self, node: str, reason: str) -> None:
        source = self._up.pop(node)
        if reason == nodedown_reasons.LEFT:
            self.outbound.on_publisher_left(source.totals)
        if reason in (nodedown_reasons.LEFT, nodedown_reasons.STOPPED) or not source.totals:
            return
        source.in_doubt = dict.fromkeys(source.totals)
        if source.timer is None:
            context = self._scheduler.context.copy()
            source.timer = self._scheduler.loop.call_later(RETURN_S, self._end_doubt, node, source, context=context)
        self._lost[node] = source
        if len(self._lost) > LOST_NODES_MAX:
            del self._lost[next(iter(self._lost))]

    def _end_doubt(self, node: str, source: Source) -> None:
        """Report a gap in each scope of which ``node`` has not said whether anything was missed."""
        if source.timer is not None:
            source.timer.cancel()
            source.timer = None
        scopes, source.in_doubt = source.in_doubt, {}
        if not self._scheduler.has_left:
            for scope in scopes:
                self._report_unknown_gap(node, scope)
