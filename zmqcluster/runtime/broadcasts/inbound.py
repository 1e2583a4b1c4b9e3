"""The broadcasts that a node gets from the others, and the losses that it reports to its subscribers.

    a broadcast cannot be decoded ──────────────────────────────> Lagged(1)       for its topic or group
    the publisher's node has dropped some ──Dropped─────────────> Lagged(count)   likewise
    a session was lost ──the node returns──Total, which differs─> Lagged(0)       for each topic or group of the scope
                       └─it has restarted, or is not back in time─> the same, in each scope in which it has broadcast

A first session has no gap before it, unless a client has failed to reach this node. Nor has one after a goodbye.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from dataclasses import dataclass, field
from math import inf
from typing import Any

from zmqcluster.core import Scheduler, decode
from zmqcluster.errors import DecodeError
from zmqcluster.node_log import RateLimit, log_fields
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.runtime.broadcasts.delivery import deliver_to, receivers_of, report_gap, report_scope_gap
from zmqcluster.runtime.broadcasts.notices import Dropped, Listening, Total
from zmqcluster.runtime.broadcasts.outbound import LOST_NODES_MAX, RECENT_S, Outbound

__all__ = ["RETURN_S", "Inbound"]

log = logging.getLogger("zmqcluster.node")

LISTENING_S = RECENT_S / 6  # between two notices that broadcasts have a receiver here
RETURN_S = 10.0  # for a lost node to return and say what was missed. After that, anything may have been


@dataclass(slots=True)
class Source:
    """One incarnation of a node, as a source of broadcasts."""

    incarnation: int
    totals: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))  # by scope: received or reported
    in_doubt: dict[str, None] = field(default_factory=dict)  # scopes, from the loss of a session until their Total
    timer: asyncio.TimerHandle | None = None  # ends that doubt
    next_listening_s: float = -inf  # from when on a delivery is answered with Listening


class Inbound:
    """The receiving side of a node."""

    def __init__(self, scheduler: Scheduler, outbound: Outbound) -> None:
        self._scheduler = scheduler
        self._outbound = outbound
        self._started_s = scheduler.loop.time()
        self._up: dict[str, Source] = {}
        self._lost: dict[str, Source] = {}  # after a session that ended without a goodbye, the oldest first
        self._warnings = RateLimit()

    def on_envelope(self, node: str, head: Any, payload: bytes) -> None:
        """Handle a BROADCAST envelope of ``node``: a broadcast, or a notice."""
        source = self._up[node]
        if type(head) is not tuple:
            self._on_notice(node, source, head)
            return
        scope, key, skipped = head
        source.totals[scope] += 1
        pids = receivers_of(scope, key)
        if not pids:
            return
        if (now_s := self._scheduler.loop.time()) >= source.next_listening_s:
            source.next_listening_s = now_s + LISTENING_S
            self._outbound.tell_listening(node)
        try:
            message = decode(payload)
        except (DecodeError, TypeError, ValueError) as error:
            self._scheduler.hooks.on_undecodable(node, error)
            report_gap(scope, key, 1)
        else:
            deliver_to(self._scheduler, pids, scope, key, message, skipped)

    def _on_notice(self, node: str, source: Source, notice: Any) -> None:
        match notice:
            case Listening():
                self._outbound.on_listening(node)
            case Dropped(str(scope), str() | bytes() | None as key, int(count)):
                source.totals[scope] += count
                if report_scope_gap(scope) if key is None else report_gap(scope, key, count):
                    self._warn(node, scope, "this node read them too slowly")
            case Total(str(scope), int(count), int(uptime_ms)):
                has_missed = source.totals[scope] != count
                was_running = self._scheduler.loop.time() - self._started_s >= uptime_ms / 1000
                source.totals[scope] = count
                source.in_doubt.pop(scope, None)
                if has_missed and was_running:
                    self._report_unknown_gap(node, scope)
            case _:
                self._scheduler.hooks.on_undecodable(node, DecodeError(0, "the head of a broadcast is malformed"))

    def _report_unknown_gap(self, node: str, scope: str) -> None:
        if self._scheduler.context.copy().run(report_scope_gap, scope):  # a session may begin outside of that context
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
        self._up[node] = source or Source(incarnation)
        self._up[node].next_listening_s = -inf

    def on_down(self, node: str, reason: str) -> None:
        source = self._up.pop(node)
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
