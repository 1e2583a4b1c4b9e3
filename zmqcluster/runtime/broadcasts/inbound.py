"""The broadcasts that a node gets from the others, and the losses that it reports to its subscribers.

    a broadcast cannot be decoded ──────────────────────────────> Lagged(1)       for its topic or group
    the publisher's node has dropped some ──Dropped─────────────> Lagged(count)   likewise
    a session was lost ──the node returns──Total, which differs─> Lagged(0)       for each topic or group of the scope
                       └─it has restarted, or is not back in time─> the same, in each scope in which it has broadcast

A first session, and one after a goodbye, has no gap before it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from zmqcluster.core import Scheduler, decode
from zmqcluster.errors import DecodeError
from zmqcluster.ids import Pid
from zmqcluster.node_log import RateLimit, log_fields
from zmqcluster.protocol.replication.keys import Key
from zmqcluster.protocol.session import nodedown_reasons
from zmqcluster.runtime.broadcasts.delivery import Fanout, deliver_locally, receivers_of, report_gap, report_scope_gap
from zmqcluster.runtime.broadcasts.notices import Dropped, Listening, Total
from zmqcluster.runtime.broadcasts.outbound import LOST_NODES_MAX, Outbound

__all__ = ["RETURN_S", "Inbound"]

log = logging.getLogger("zmqcluster.node")

RETURN_S = 10.0  # for a lost node to return and say what was missed. After that, anything may have been


@dataclass(slots=True)
class Source:
    """One incarnation of a node, as a source of broadcasts."""

    incarnation: int
    totals: Counter[str] = field(default_factory=Counter)  # by scope: received, or reported as lost
    in_doubt: dict[str, None] = field(default_factory=dict)  # scopes, from the loss of a session until their Total
    timer: asyncio.TimerHandle | None = None  # ends that doubt
    was_told_of_listener: bool = False  # in this session


class Inbound:
    """The receiving side of a node."""

    def __init__(self, scheduler: Scheduler, outbound: Outbound) -> None:
        self._scheduler = scheduler
        self._outbound = outbound
        self._up: dict[str, Source] = {}
        self._lost: dict[str, Source] = {}  # after a session that ended without a goodbye, the oldest first
        self._warnings = RateLimit()

    def on_envelope(self, node: str, head: Any, payload: bytes) -> None:
        """Handle a BROADCAST envelope of ``node``: a broadcast, or a notice."""
        source = self._up[node]
        match head:
            case (str(scope), str() | bytes() as key, Pid() | None as skipped):
                source.totals[scope] += 1
                if pids := receivers_of(scope, key):
                    self._deliver(node, pids, (scope, key), payload, skipped)
                    if not source.was_told_of_listener:
                        source.was_told_of_listener = True
                        self._outbound.tell_listening(node)
            case Listening():
                self._outbound.on_listening(node)
            case Dropped(str(scope), str() | bytes() | None as key, int(count)):
                source.totals[scope] += count
                if report_scope_gap(scope) if key is None else report_gap(scope, key, count):
                    self._warn(node, scope, "this node read them too slowly")
            case Total(str(scope), int(count)):
                source.in_doubt.pop(scope, None)
                if source.totals[scope] != count:
                    source.totals[scope] = count
                    self._report_unknown_gap(node, scope)
            case _:
                self._scheduler.hooks.on_undecodable(node, DecodeError(0, "the head of a broadcast is malformed"))

    def _deliver(self, node: str, pids: list[Pid], key: tuple[str, Key], payload: bytes, skipped: Pid | None) -> None:
        try:
            message = decode(payload)
        except (DecodeError, TypeError, ValueError) as error:
            self._scheduler.hooks.on_undecodable(node, error)
            report_gap(*key, 1)
        else:
            deliver_locally(pids, Fanout(key, message, skipped))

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
        self._up[node].was_told_of_listener = False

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
