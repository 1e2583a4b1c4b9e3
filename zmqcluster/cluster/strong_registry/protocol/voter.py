"""Voter: grants each name to one claim at a time.

    names    x ──> holder: claim 7 of node a     waiting: claim 9 of b, claim 12 of c
    leases   a ──> until 8,400 ms                its claims: 7

Invariants: a grant lasts until its claim releases it, or until nothing was heard of the claim's node for
``hold_ms``. A voter that starts has forgotten its grants, and sends nothing for ``hold_ms``: by then those of its
earlier incarnation have expired. Even an answer to a renewal would appear to confirm them.

A free name goes to the claim that already holds it according to the other voters, otherwise to the oldest.

A voter that is cut off may miss a release, and names the former holder until that lease ends. The voters that know of
the release outvote it, unless the node that asks has a list of voters that differs by more than one from that of the
holder's node. Such a node gets the token 0, as for a name that is changing hands, so it retries or waits.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.lease_messages import (
    ClaimId,
    GrantConfirmation,
    GrantConfirmed,
    GrantWanted,
    HolderAnswer,
    HolderQuery,
    LastToken,
    LeaseRenewal,
    LeaseRenewed,
    LeaseStart,
    LeaseUnknown,
    NameGranted,
    NameRefused,
    NameRelease,
    NameReleased,
    NameRequest,
)
from zmqcluster.cluster.strong_registry.protocol.voter_leases import NEVER_MS, LeaseLimits, majorities_meet
from zmqcluster.errors import RemoteProtocolError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.replication.keys import Key

TOKEN_BITS = 16  # low bits of a token, below the wall clock: they count the tokens within one millisecond


@dataclass(slots=True, eq=False)
class KnownClaim:
    """A claim as the voter knows it: it has the name, or waits for it."""

    owner: Pid
    voters: tuple[str, ...]  # by the configuration of its node
    name: Key
    id: ClaimId
    pid: Pid
    attempt: int
    token: int

    @property
    def rank(self) -> tuple[bool, ClaimId]:
        """The least claim gets the name."""
        return not self.token, self.id

    def token_for(self, voters: tuple[str, ...]) -> int:
        """Return the token to tell a node with these ``voters``; 0 if they may not know that the name was released."""
        return self.token if majorities_meet(voters, self.voters) else 0


@dataclass(slots=True)
class LentName:
    """A name that somebody claims."""

    holder: KnownClaim | None = None
    waiting: dict[ClaimId, KnownClaim] = field(default_factory=dict)


@dataclass(slots=True)
class NodeLease:
    """The lease of one incarnation of a node, and what it claims."""

    owner: Pid
    until_ms: int
    voters: tuple[str, ...]  # by the configuration of the node
    start_ms: int = 0  # ``sent_ms`` of the last LeaseStart
    claims: dict[ClaimId, KnownClaim] = field(default_factory=dict)
    unlisted: dict[ClaimId, None] = field(default_factory=dict)  # by the parts of a LeaseStart that have come so far


@dataclass(frozen=True, slots=True)
class LeaseStarted:
    """Event: ``node`` may be granted names from now on."""

    node: str


@dataclass(frozen=True, slots=True)
class HeartbeatCounted:
    """Event: the heartbeat ``number`` has renewed the lease that ``owner`` began at ``start_ms``."""

    owner: Pid
    start_ms: int
    number: int


@dataclass(frozen=True, slots=True)
class LeaseTooLong:
    """Event: ``node`` gets no names, because its leases last longer than this voter is silent after a start."""

    node: str
    hold_ms: int


class Voter:
    """The voter of one node.

    Args:
        wall_ms: returns the wall clock, by which tokens grow even if all voters have forgotten the last one.
        is_silent: whether an earlier incarnation may have granted names.
    """

    def __init__(self, limits: LeaseLimits, now_ms: int, wall_ms: Callable[[], int], *, is_silent: bool = True) -> None:
        self.silent_until_ms = now_ms + limits.hold_ms if is_silent else now_ms
        self._is_silent = is_silent
        self._limits = limits
        self._wall_ms = wall_ms
        self._token = 0  # the greatest that was given or seen
        self.voters_of: dict[str, tuple[str, ...]] = {}  # by node, its configuration
        self._names: dict[Key, LentName] = {}
        self._leases: dict[Pid, NodeLease] = {}
        self._owners: dict[str, Pid] = {}  # by node, the owner of its present lease
        self._unanswered: dict[str, None] = {}  # the nodes that were heard during the silence
        self._too_long: dict[str, Pid] = {}  # by node, the owner whose lease was refused
        self._next_end_ms = NEVER_MS  # no lease ends before
        self._effects: list[Effect] = []

    def deadline_ms(self) -> int:
        return self.silent_until_ms if self._is_silent else self._next_end_ms

    def on_tick(self, now_ms: int) -> list[Effect]:
        if now_ms >= self._next_end_ms:
            for owner in [owner for owner, lease in self._leases.items() if now_ms >= lease.until_ms]:
                self._end_lease(owner)
            self._next_end_ms = min((lease.until_ms for lease in self._leases.values()), default=NEVER_MS)
        if self._is_silent and now_ms >= self.silent_until_ms:
            self._is_silent = False
            self._effects += [Send(node, LeaseUnknown()) for node in self._unanswered]
        return self._take_effects()

    def on_message(self, node: str, message: Any, now_ms: int) -> list[Effect]:
        """Handle a message of the claims of ``node``."""
        if type(message) is LastToken:
            self._token = max(self._token, message.token)  # also while it is silent: it may have forgotten that one
            return []
        if self._is_silent or now_ms >= self._next_end_ms:
            self._effects = self.on_tick(now_ms)  # first: no message may revive an expired lease
        if self._is_silent:
            self._unanswered[node] = None
            return self._take_effects()
        kind = type(message)
        lease = self._leases.get(self._owners[node]) if node in self._owners else None
        if kind is LeaseStart:
            self._start_lease(node, message, now_ms)
        elif kind is HolderQuery:
            self._answer(node, message)
        elif lease is None:
            self._effects.append(Send(node, LeaseUnknown()))
        elif kind is NameRequest:
            self._request(lease, message)
        elif kind is GrantConfirmation:
            self._confirm(lease, message)
        elif kind is NameRelease:
            if (claim := lease.claims.get(message.claim)) is not None:
                self._remove(claim)
            self._effects.append(Send(node, NameReleased(message.claim)))
        elif kind is LeaseRenewal:
            lease.until_ms = now_ms + self._limits.hold_ms
            self._effects.append(Send(node, LeaseRenewed(message.sent_ms, True)))
            self._effects.append(Send(node, LastToken(self._token)))
        return self._take_effects()

    def on_heartbeat(self, node: str, incarnation: int, number: int, now_ms: int) -> list[Effect]:
        """The loop of ``node`` is blocked, so it sends no renewals, and its heartbeats count instead."""
        effects = self.on_tick(now_ms)
        lease = self._leases.get(self._owners[node]) if node in self._owners else None
        if self._is_silent or lease is None or lease.owner.incarnation != incarnation:
            return effects
        lease.until_ms = now_ms + self._limits.hold_ms
        return [*effects, Emit(HeartbeatCounted(lease.owner, lease.start_ms, number))]

    def count_own_heartbeats(self, owner: Pid, sent_ms: int) -> bool:
        """Renew the lease of this node as of ``sent_ms``. Since then the loop was blocked, and this voter lent nothing.

        Return whether there is a lease.
        """
        if (lease := self._leases.get(owner)) is None:
            return False
        lease.until_ms = max(lease.until_ms, sent_ms + self._limits.hold_ms)
        return True

    def on_death(self, node: str, now_ms: int) -> list[Effect]:
        """The OS process of ``node`` has ended, so others can have its names at once."""
        effects = self.on_tick(now_ms)
        for owner in [owner for owner in self._leases if owner.node == node]:
            self._end_lease(owner)
        return effects + self._take_effects()

    # --- messages

    def _start_lease(self, node: str, start: LeaseStart, now_ms: int) -> None:
        if start.owner.node != node:
            raise RemoteProtocolError(f"{node} starts a lease for {start.owner!r}")
        if start.hold_ms > self._limits.hold_ms:
            if self._too_long.get(node) != start.owner:
                self._too_long[node] = start.owner
                self._effects.append(Emit(LeaseTooLong(node, start.hold_ms)))
            return
        if start.part:
            self._list_claims(self._leases.get(start.owner), start)
            return
        before = self._owners.get(node)
        self._owners[node] = start.owner
        if before is not None and before != start.owner and before in self._leases:
            for claim in list(self._leases[before].claims.values()):
                if self._names[claim.name].holder is not claim:  # a holder stays: it may be hung, not dead
                    self._remove(claim)
        lease = self._leases.get(start.owner)
        was_known = lease is not None
        if lease is None:
            lease = self._leases[start.owner] = NodeLease(start.owner, 0, self.voters_of.get(node, ()))
            self._effects.append(Emit(LeaseStarted(node)))
        lease.until_ms = now_ms + self._limits.hold_ms
        lease.start_ms = start.sent_ms
        self._next_end_ms = min(self._next_end_ms, lease.until_ms)
        self._effects.append(Send(node, LeaseRenewed(start.sent_ms, was_known)))
        lease.unlisted = dict.fromkeys(lease.claims)
        self._list_claims(lease, start)

    def _end_lease(self, owner: Pid) -> None:
        """Free what was granted to ``owner``."""
        if self._owners.get(owner.node) == owner:
            del self._owners[owner.node]
        for claim in list(self._leases.pop(owner).claims.values()):
            self._remove(claim)

    def _list_claims(self, lease: NodeLease | None, start: LeaseStart) -> None:
        """Handle the requests of one part. After the last one, free what is not listed."""
        if lease is None:
            return  # it ended after the first part; the next renewal starts another
        for request in start.requests:
            lease.unlisted.pop(request.claim, None)
        if start.part + 1 == start.parts:
            for claim in [lease.claims[id] for id in lease.unlisted if id in lease.claims]:
                self._remove(claim)
        for request in start.requests:
            self._request(lease, request)

    def _answer(self, node: str, query: HolderQuery) -> None:
        lent = self._names.get(query.name)
        if lent is None or lent.holder is None:
            answer = HolderAnswer(query.query, query.turn, None, None, 0)
        else:
            token = lent.holder.token_for(self.voters_of.get(node, ()))
            answer = HolderAnswer(query.query, query.turn, lent.holder.id, lent.holder.pid, token)
        self._effects.append(Send(node, answer))

    def _request(self, lease: NodeLease, request: NameRequest) -> None:
        lent = self._names.get(request.name)
        if lent is None:
            lent = self._names[request.name] = LentName()
        claim = lease.claims.get(request.claim)
        if claim is None:
            claim = KnownClaim(
                lease.owner, lease.voters, request.name, request.claim, request.pid, request.attempt, request.token
            )
            lease.claims[claim.id] = lent.waiting[claim.id] = claim
        elif request.attempt > claim.attempt and lent.holder is claim and not claim.token:
            lent.holder = None  # it gives the name back, and waits
            lent.waiting[claim.id] = claim
        claim.attempt = request.attempt
        claim.token = max(claim.token, request.token)
        self._token = max(self._token, request.token)
        if lent.holder is claim:
            self._grant(claim)
        elif lent.holder is None:
            self._lend(lent)
        holder = lent.holder
        if holder is not None and holder is not claim:
            self._refuse(claim, holder)
            if not holder.token and claim.rank < holder.rank:
                self._tell(holder, GrantWanted(holder.id, holder.attempt))

    def _confirm(self, lease: NodeLease, confirmation: GrantConfirmation) -> None:
        claim = lease.claims.get(confirmation.claim)
        if claim is None or self._names[claim.name].holder is not claim:
            return
        claim.token = confirmation.token
        self._token = max(self._token, claim.token)
        self._tell(claim, GrantConfirmed(claim.id))
        self._refuse_waiting(self._names[claim.name])

    # --- names

    def _remove(self, claim: KnownClaim) -> None:
        """Forget ``claim``. If it had the name, the next one gets it."""
        if (lease := self._leases.get(claim.owner)) is not None:
            lease.claims.pop(claim.id, None)
        lent = self._names[claim.name]
        lent.waiting.pop(claim.id, None)
        if lent.holder is claim:
            lent.holder = None
            self._lend(lent)
        if lent.holder is None and not lent.waiting:
            del self._names[claim.name]

    def _lend(self, lent: LentName) -> None:
        """Lend a free name to the first of those that wait for it."""
        if not lent.waiting:
            return
        if len(lent.waiting) == 1:
            _, claim = lent.waiting.popitem()
        else:
            claim = min(lent.waiting.values(), key=lambda each: each.rank)
            del lent.waiting[claim.id]
        lent.holder = claim
        self._grant(claim)
        if claim.token:
            self._refuse_waiting(lent)

    def _grant(self, claim: KnownClaim) -> None:
        self._token = max(self._token + 1, self._wall_ms() << TOKEN_BITS)
        self._tell(claim, NameGranted(claim.id, claim.attempt, self._token))

    def _refuse_waiting(self, lent: LentName) -> None:
        if lent.waiting and lent.holder is not None:
            for claim in lent.waiting.values():
                self._refuse(claim, lent.holder)

    def _refuse(self, claim: KnownClaim, holder: KnownClaim) -> None:
        self._tell(claim, NameRefused(claim.id, holder.id, holder.pid, holder.token_for(claim.voters)))

    def _tell(self, claim: KnownClaim, message: Any) -> None:
        """Send ``message`` to the node of ``claim``, unless a later incarnation of that node runs."""
        node = claim.owner.node
        if self._owners.get(node) == claim.owner:
            self._effects.append(Send(node, message))

    def _take_effects(self) -> list[Effect]:
        effects, self._effects = self._effects, []
        return effects
