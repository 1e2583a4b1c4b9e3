"""Lease expiry: stops each holder of a strong name before its lease expires.

    the lease is about to end ──> NameLost to the holder, which may clean up ──> Kill, if it still runs near the end
    the node was paused past it ──> Kill, before the next step of any holder

The protocol core decides when a lease is about to expire, see ``Claims.end_leases``.
"""

import logging
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.claim import Claim
from zmqcluster.cluster.strong_registry.protocol.claims import LeaseEnding
from zmqcluster.cluster.strong_registry.protocol.lease_limits import LeaseLimits
from zmqcluster.cluster.strong_registry.protocol.lock_names import user_key
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.exits import Kill, NameLost
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Emit
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import exit

log = logging.getLogger("zmqcluster.cluster")

NOT_RENEWED = "no majority renews the lease"
KILLED_AT = 0.8  # fraction of the remaining lease; the rest lets the kill finish before the watchdog fires


class LeaseExpiry:
    """Stops holders of the registry ``strong`` on ``node``. ``name`` is that of its replica, for the log."""

    def __init__(self, name: str, node: Node, strong: StrongNames, limits: LeaseLimits) -> None:
        self._name = name
        self._node = node
        self._strong = strong
        self._limits = limits
        self._ending: list[tuple[Pid, Any]] = []  # in this turn of the event loop, which may be thousands

    def end(self, claim: Claim, left_ms: int, problem: str) -> None:
        """Send the holder NameLost, and kill it if it still runs shortly before its lease expires in ``left_ms``.

        If the loop was late, the holder is killed at once: its cleanup could outlast the lease.
        """
        key, is_late = user_key(claim.name), left_ms < self._limits.ending_ms // 2
        if not self._ending:
            self._node.scheduler.loop.call_soon(self._log, problem)
        for pid in claim.tickets:
            self._ending.append((pid, key))
            if not is_late:
                exit(pid, NameLost(key, self._strong.scope, claim.token))
        if is_late:
            self._kill(claim)
        else:
            self._node.scheduler.loop.call_later(KILLED_AT * left_ms / 1000, self._kill, claim)

    def guard(self) -> None:
        """Let no holder begin a step after its lease, whenever the timers of the loop run. Called for each new name."""
        self._node.scheduler.guard_leases(self._strong, self._kill_overdue, self._strong.claims.next_end_ms)

    def _kill_overdue(self, now_ms: int) -> int | None:
        """Kill the holders whose lease has expired. Return when the next one expires, or None if there is none."""
        strong = self._strong
        for effect in strong.end_leases(now_ms):
            match effect:
                case Emit(LeaseEnding(claim, left_ms)):
                    self.end(claim, left_ms, NOT_RENEWED)
        first_ms = strong.claims.first_end_ms()
        if first_ms is None or first_ms > now_ms:
            return first_ms
        ends = [(strong.leases.ends_ms(claim.granted), claim) for claim in strong.claims.held.values()]
        for end_ms, claim in ends:
            if end_ms <= now_ms:  # including one that got NameLost before the pause
                self._kill(claim)
        return min((end_ms for end_ms, _ in ends if end_ms > now_ms), default=None)

    def _log(self, problem: str) -> None:
        ending, self._ending = self._ending, []
        pid, key = ending[0]
        others = f", and {len(ending) - 1} others lose theirs" if len(ending) > 1 else ""
        log.warning("%s: %r loses the name %r and is stopped%s: %s", self._name, pid, key, others, problem)

    def _kill(self, claim: Claim) -> None:
        if self._strong.claims.held.get(claim.name) is claim:
            for pid in list(claim.tickets):
                self._node.scheduler.exit(self._strong.me, pid, Kill())
