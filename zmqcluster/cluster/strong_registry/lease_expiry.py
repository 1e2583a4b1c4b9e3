"""Lease expiry: stops each holder of a strong name before its lease expires.

    the lease is about to end ──> NameLost to the holder, which may clean up ──> Kill, if it still runs near the end
    the node was paused past it ──> Kill, before the next step of any holder
    the event loop is blocked past it ──> the heartbeat thread ends the OS process, see ``ThreadLease``

The protocol core decides when a lease is about to expire, see ``Claims.end_leases``.
"""

import logging
from collections.abc import Iterable
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.claims import Claim, LeaseEnding
from zmqcluster.cluster.strong_registry.protocol.lease_messages import user_key
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter import HeartbeatCounted
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.exits import Kill, NameLost
from zmqcluster.ids import Pid
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.protocol.effects import Emit
from zmqcluster.network.wire.frames import heartbeat_ack_prefix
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
        self._ending: list[tuple[Pid, Any]] = []  # the holders that end in this turn, maybe thousands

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
            if end_ms <= now_ms:  # including a holder that got NameLost before the pause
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


class ThreadLease:
    """The lease of one registry as the heartbeat thread sees it. That thread renews it while the loop is blocked.

        loop ──who has renewed the lease, and who lent the names──> heartbeat thread ──lease over──> exit 75
        heartbeats of this node ──> voters ──acks──> heartbeat thread: they have renewed the lease

    The thread needs no GIL, so the node keeps its names during a long computation, up to ``hung_ms`` of its timing.

    Args:
        name: the replica's registered name.
        ends_process: exit the OS process when the lease has expired and holders still run.
    """

    def __init__(self, name: str, node: Node, strong: StrongNames, *, ends_process: bool) -> None:
        self._name = name
        self._node = node
        self._strong = strong
        self._ends_process = ends_process
        self._bits = {voter: 1 << number for number, voter in enumerate(strong.leases.voters)}
        self._lenders: set[tuple[str, ...]] = set()  # sets of voters that granted names held here
        self._has_held = False  # until then no acks are needed
        strong.count_heartbeats(self.renewed_ms)

    @property
    def table(self) -> LeaseTable | None:
        """The table that the heartbeat thread reads; None: the node has none."""
        return None if self._node.transport is None else self._node.transport.leases

    def update(self) -> None:
        """Update the thread's table: once per renewal, and when a voter has acknowledged a new lease."""
        leases = self._strong.leases
        leases.is_changed = False
        if (table := self.table) is not None:
            table.renew_while_blocked(self._node.timing.hung_ms)
            voters = [(self.acks_of(voter), max(0, leases.renewed_ms(voter))) for voter in leases.voters]
            table.put(self._name, leases.lease_ms, leases.majority, voters, self._ends_process)
            self._set_lenders(set(self._strong.claims.lenders))
            if self._has_held:
                self._select_acks()

    def remove(self) -> None:
        """Remove the lease, because the registry has stopped here."""
        if (transport := self._node.transport) is not None and transport.leases is not None:
            transport.leases.remove(self._name)
            transport.select_acks(self._name, {})

    # --- whose renewals count

    def add_lenders(self, voters: Iterable[str]) -> None:
        """``voters`` have granted a name that is held from now on."""
        if (lenders := tuple(voters)) not in self._lenders:
            self._set_lenders({*self._lenders, lenders})

    def recount_lenders(self) -> None:
        """Update the lenders after names were released. Without a name, the watchdog is disarmed."""
        if self._strong.claims.lenders.keys() != self._lenders:
            self._set_lenders(set(self._strong.claims.lenders))

    def drop_lenders(self) -> None:
        """No name is held any more."""
        if self._lenders:
            self._set_lenders(set())

    def _set_lenders(self, lenders: set[tuple[str, ...]]) -> None:
        self._lenders = lenders
        if (table := self.table) is not None:
            table.set_lenders(self._name, {sum([self._bits[voter] for voter in voters]) for voters in lenders})
        if lenders and not self._has_held:
            self._has_held = True
            self._select_acks()

    def ends_within(self, ms: int, now_ms: int) -> bool:
        """Whether the watchdog fires within ``ms``, unless the lease is renewed or the holders exit."""
        deadline_ms = 0 if self.table is None else self.table.deadline_ms()
        return 0 < deadline_ms <= now_ms + ms

    # --- heartbeats as renewals

    def renewed_ms(self) -> dict[str, int]:
        """Return when each voter has renewed the lease, also while the loop was blocked."""
        renewed_ms = [] if self.table is None else self.table.renewed_ms(self._name)
        return {voter: at_ms for voter, at_ms in zip(self._bits, renewed_ms, strict=False) if at_ms}

    def acknowledge(self, counted: HeartbeatCounted) -> None:
        """Tell another node that its heartbeat has renewed its lease with the voter here."""
        if self._node.gossip is not None:
            strong = self._strong
            acks = heartbeat_ack_prefix(strong.scope, strong.node, counted.owner, counted.start_ms)
            self._node.gossip.acknowledge(acks, counted.number)

    def acks_of(self, voter: str) -> bytes:
        """Return what the acks of ``voter`` begin with; that of this node sends none."""
        strong = self._strong
        if voter == strong.node:
            return b""
        return heartbeat_ack_prefix(strong.scope, voter, strong.me, strong.leases.start_ms(voter))

    def _select_acks(self) -> None:
        if self._node.gossip is not None and self._node.transport is not None:
            endpoints = {voter: self._node.gossip.endpoint_of(voter) for voter in self._bits}
            acks = {self.acks_of(voter): (endpoint, voter) for voter, endpoint in endpoints.items() if endpoint}
            self._node.transport.select_acks(self._name, acks)
