"""Claims of one node to strong names: from the request until the process has ended.

    REQUESTED ── a majority grants it ──> GRANTED ── a majority knows the token ──> HELD ── its lease ends ──> ENDING
        └── a majority refuses it: AlreadyRegistered                                  └── the process ends: released

Invariants: a holder runs only while the lease of a majority that granted the name runs. A token is known to a majority
before the caller gets it, so the next holder has a greater one. A claim that loses its majority between GRANTED and
HELD is retried as the youngest, because others may have held the name since. A voter in ``unasked`` has never heard of
the claim, so it has nothing to release. It learns the token with the next renewal. While no majority is connected, no
voter is asked: its grant would only keep the name from others. Of the claims that wait for one name, the voters hear of
the first alone: see ``WaitQueues``.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.lease_messages import (
    REQUESTS_MAX,
    ClaimId,
    GrantConfirmation,
    GrantConfirmed,
    GrantWanted,
    LastToken,
    LeaseStart,
    NameGranted,
    NameRefused,
    NameRelease,
    NameReleased,
    NameRequest,
    user_key,
)
from zmqcluster.cluster.strong_registry.protocol.voter_leases import (
    LONG_AGO_MS,
    NEVER_MS,
    LeaseLimits,
    VoterLeases,
    agreed,
)
from zmqcluster.errors import AlreadyRegistered, NotRegistered, Refusal
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Respond, Send
from zmqcluster.network.protocol.replication.keys import Key


class ClaimState(Enum):
    REQUESTED = "requested"
    GRANTED = "granted"
    HELD = "held"
    ENDING = "ending"


@dataclass(slots=True, eq=False)
class Claim:
    """The claim of the process ``pid`` to ``name``."""

    name: Key
    pid: Pid
    value: Any
    ref: Any  # for the reply to the caller
    ticket: Any  # by which the caller withdraws the claim
    until_ms: int | None  # None: the caller waits indefinitely
    waits: bool  # whether the claim waits until the name is free
    id: ClaimId
    state: ClaimState = ClaimState.REQUESTED
    token: int = 0
    had_majority: bool = False  # whether a majority granted it in an earlier attempt
    requester: Key | None = None  # processes of this node that name the same requester share a lock
    tickets: dict[Pid, list[Any]] = field(default_factory=dict)  # by holder; one ticket for each acquisition
    attempts: dict[str, int] = field(default_factory=dict)  # by voter, like the next three; 1 if missing
    granted: dict[str, int] = field(default_factory=dict)
    confirmed: dict[str, None] = field(default_factory=dict)
    refused: dict[str, NameRefused] = field(default_factory=dict)
    unasked: list[str] = field(default_factory=list)  # voters that know nothing of it yet

    @property
    def is_pending(self) -> bool:
        return self.state in (ClaimState.REQUESTED, ClaimState.GRANTED)


@dataclass(slots=True)
class PendingRelease:
    """A released name, until all voters have acknowledged the release."""

    ref: Any  # None: nobody waits for it
    until_ms: int
    released: dict[str, None] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class NameHeld:
    """Event: the process of ``claim`` holds the name."""

    claim: Claim


@dataclass(frozen=True, slots=True)
class LeaseEnding:
    """Event: the process of ``claim`` must exit within ``left_ms``."""

    claim: Claim
    left_ms: int


class Claims:
    """All claims of the node, whose lease they share. ``owner`` identifies this incarnation to the voters."""

    def __init__(
        self, owner: Pid, voters: VoterLeases, limits: LeaseLimits, now_ms: int, wall_ms: Callable[[], int]
    ) -> None:
        self.by_id: dict[ClaimId, Claim] = {}
        self.held: dict[Key, Claim] = {}  # the claims that are HELD or ENDING
        self.of_pid: dict[Pid, dict[ClaimId, Claim]] = {}
        self._pending: dict[ClaimId, Claim] = {}
        self._queues = WaitQueues()  # claims behind the first of a queue are in neither ``by_id`` nor ``_pending``
        self._sharing: dict[tuple[Key, Key], dict[ClaimId, Claim]] = {}  # claims not yet held, by lock and requester
        self._partly_asked: dict[ClaimId, Claim] = {}  # the claims with ``unasked`` voters
        self._releases: dict[ClaimId, PendingRelease] = {}
        self._owner = owner
        self._voters = voters
        self._limits = limits
        self._wall_ms = wall_ms
        self.lenders: dict[tuple[str, ...], int] = {}  # sets of voters, and how many of the held names they granted
        self._count = 0
        self._renew_ms = now_ms
        self.next_end_ms = LONG_AGO_MS  # no lease ends before; LONG_AGO_MS: ``end_leases`` is to find out
        self._wake_ms = now_ms  # the earliest timeout or retry
        self._others_ms = NEVER_MS  # when the ``unasked`` voters are asked
        self._effects: list[Effect] = []

    # --- requests of this node

    def register(
        self,
        ref: Any,
        ticket: Any,
        name: Key,
        pid: Pid,
        value: Any,
        now_ms: int,
        until_ms: int | None,
        *,
        waits: bool,
        requester: Key | None = None,
    ) -> list[Effect]:
        """Reply the fencing token to ``ref`` when ``pid`` holds ``name``."""
        claim = Claim(name, pid, value, ref, ticket, until_ms, waits, self._new_id(), requester=requester)
        self._begin(claim, now_ms)
        return self._take_effects()

    def join(self, claim: Claim, pid: Pid, ticket: Any) -> None:
        """Let ``pid`` hold the lock of ``claim`` too, or once more."""
        claim.tickets.setdefault(pid, []).append(ticket)
        self.of_pid.setdefault(pid, {})[claim.id] = claim

    def leave(self, claim: Claim, pid: Pid, ticket: Any = None) -> bool:
        """Take back one lock of ``pid``, or all. Return False if that was the last one: the claim is to be released."""
        rest = [each for each in claim.tickets[pid] if ticket is not None and each != ticket]
        if rest:
            claim.tickets[pid] = rest
        elif len(claim.tickets) == 1:
            return False
        else:
            del claim.tickets[pid]
            self._forget_holder(claim, pid)
            claim.pid = next(iter(claim.tickets))
        return True

    def unregister(self, ref: Any, name: Key, pid: Pid, now_ms: int, until_ms: int) -> list[Effect]:
        """Reply None to ``ref`` when a majority has freed ``name``. From now on ``pid`` does not hold it."""
        claim = self.held.get(name)
        if claim is None or claim.pid != pid:
            return [Respond(ref, Refusal(NotRegistered.by(pid, user_key(name))))]
        self._release(claim, now_ms, ref, until_ms)
        return self._take_effects()

    def withdraw(self, claim: Claim, now_ms: int) -> list[Effect]:
        """Release ``claim``, whose process has ended, or whose caller no longer waits."""
        if claim.id in self.by_id or claim.id in self._queues.queued:
            self._release(claim, now_ms)
        return self._take_effects()

    def unanswered(self) -> list[Claim]:
        """Return the claims whose callers wait; first those of which no voter has heard."""
        return [*self._queues.queued.values(), *self._pending.values()]

    def refuse(self, id: ClaimId, problem: str, now_ms: int) -> list[Effect]:
        """Answer the caller of a claim that etcd refuses: it would do so again."""
        if (claim := self._pending.get(id)) is not None:
            self._fail(claim, self._voters.no_quorum(now_ms, problem=problem), now_ms)
        return self._take_effects()

    # --- events of voters

    def start_lease(self, voter: str, now_ms: int) -> list[Effect]:
        """Tell ``voter`` all that this node claims: first on a connection, and when it knows no lease of this node."""
        self._voters.on_start_sent(voter, now_ms)
        if self._partly_asked:
            self._others_ms = min(self._others_ms, now_ms + self._limits.retry_ms)
        for claim in self._partly_asked.values():
            claim.unasked = [each for each in claim.unasked if each != voter]
        requests = tuple(self._request_to(voter, claim) for claim in self.by_id.values())
        parts = [requests[first : first + REQUESTS_MAX] for first in range(0, len(requests), REQUESTS_MAX)] or [()]
        hold_ms = self._limits.hold_ms
        starts = [LeaseStart(now_ms, self._owner, some, part, len(parts), hold_ms) for part, some in enumerate(parts)]
        messages = LastToken(self._voters.token), *starts, *map(NameRelease, self._releases)
        return [Send(voter, message) for message in messages]

    def forget_grants(self, voter: str, now_ms: int) -> list[Effect]:
        """Drop the grants of ``voter``, which no longer knows them."""
        for claim in list(self.by_id.values()):
            self._forget_grant(claim, voter, now_ms)
        return self._take_effects()

    def on_message(self, voter: str, message: Any, now_ms: int) -> list[Effect]:
        if type(message) is NameReleased:
            self._on_released(voter, message.claim)
        elif (claim := self.by_id.get(message.claim)) is not None:
            self._on_answer(claim, voter, message, now_ms)
            if claim.id in self._pending:
                self._decide(claim, now_ms)
        return self._take_effects()

    def _on_answer(self, claim: Claim, voter: str, message: Any, now_ms: int) -> None:
        kind = type(message)  # a match statement takes twice as long
        if kind is NameGranted:
            if message.attempt == claim.attempts.get(voter, 1):
                if claim.id in self._pending:
                    claim.granted[voter] = message.token
                else:
                    self._count_lenders(claim, -1)
                    claim.granted[voter] = message.token
                    self._count_lenders(claim, 1)
                claim.refused.pop(voter, None)
                if claim.token and voter not in claim.confirmed:
                    self._effects.append(Send(voter, GrantConfirmation(claim.id, claim.token)))
        elif kind is GrantConfirmed:
            if voter in claim.granted:
                claim.confirmed[voter] = None
        elif kind is NameRefused:
            claim.refused[voter] = message
            self._forget_grant(claim, voter, now_ms)
        elif kind is GrantWanted and claim.state is ClaimState.REQUESTED:
            attempt = claim.attempts.get(voter, 1)
            if message.attempt == attempt and claim.granted.pop(voter, None) is not None:
                claim.attempts[voter] = attempt + 1
                self._effects.append(Send(voter, self._request_to(voter, claim)))

    def _on_released(self, voter: str, claim: ClaimId) -> None:
        release = self._releases.get(claim)
        if release is None:
            return
        release.released[voter] = None
        if len(release.released) == self._voters.majority and release.ref is not None:
            self._effects.append(Respond(release.ref, None))
            release.ref = None
        if len(release.released) == len(self._voters.voters):
            del self._releases[claim]

    def _decide(self, claim: Claim, now_ms: int) -> None:
        """Advance a pending claim, if a majority has decided."""
        majority = self._voters.majority
        if claim.state is ClaimState.REQUESTED:
            if len(claim.granted) >= majority and self._voters.ends_ms(claim.granted) > now_ms:
                claim.state = ClaimState.GRANTED
                claim.token = max(claim.granted.values())
                self._voters.observe_token(claim.token)
                confirmation = GrantConfirmation(claim.id, claim.token)
                self._effects += [Send(each, confirmation) for each in claim.granted]
            elif claim.refused and not claim.waits and (holder := self._holder_for(claim)) is not None:
                self._fail(claim, Refusal(AlreadyRegistered(user_key(claim.name), holder)), now_ms)
        elif claim.state is ClaimState.GRANTED and len(claim.confirmed) >= majority:
            ending_ms = self._limits.ending_ms
            if self._voters.ends_ms(claim.confirmed) - ending_ms > now_ms:
                claim.state = ClaimState.HELD
                del self._pending[claim.id]
                self.held[claim.name] = claim
                self._count_lenders(claim, 1)
                self.next_end_ms = min(self.next_end_ms, self._voters.ends_ms(claim.granted) - ending_ms)
                self._effects += [Emit(NameHeld(claim)), Respond(claim.ref, claim.token)]
                if claim.requester is not None:
                    self._share(claim, claim.requester, now_ms)
                self._leave_queue(claim, now_ms)

    def _share(self, claim: Claim, requester: Key, now_ms: int) -> None:
        """Let the processes that wait for the same lock with the same requester have it too."""
        for other in self._sharing.pop((claim.name, requester)).values():
            if other is not claim:
                self._effects.append(Respond(other.ref, claim.token))
                self._release(other, now_ms)
                self.join(claim, other.pid, other.ticket)

    def _holder_for(self, claim: Claim) -> Pid | None:
        """Return the holder for which a majority refuses ``claim``."""
        if len(claim.refused) < self._voters.majority:
            return None
        answers = ((each.holder, each.pid, each.token) for each in claim.refused.values())
        holder = agreed(answers, self._voters.majority)
        if holder is None or not holder[2]:
            return None
        if claim.requester is not None and (own := self.by_id.get(holder[0])) and own.requester == claim.requester:
            return None  # the claims will share the lock in a moment
        return holder[1]

    def _time_out(self, claim: Claim, now_ms: int) -> None:
        """Answer a caller that has timed out. One that waited in a queue gets the last holder that the queue knows."""
        maybe = claim.had_majority or claim.state is ClaimState.GRANTED
        holder = self._holder_for(claim)
        if holder is None and claim.waits and self._voters.is_majority_heard(now_ms):
            queue = self._queues.of_name[claim.name]
            holder = self._holder_for(queue.first) or queue.last_holder
        if maybe or holder is None:
            self._fail(claim, self._voters.no_quorum(now_ms, maybe=maybe), now_ms)
        else:
            self._fail(claim, Refusal(AlreadyRegistered(user_key(claim.name), holder)), now_ms)

    # --- time

    def deadline_ms(self) -> int:
        if self.next_end_ms == LONG_AGO_MS:
            return min(self._renew_ms, self._wake_ms, self._others_ms)
        return min(self._renew_ms, self._wake_ms, self._others_ms, self.next_end_ms)

    def on_tick(self, now_ms: int) -> list[Effect]:
        if now_ms >= self._renew_ms:
            self._renew_ms = now_ms + self._limits.renew_ms
            self._effects += self._voters.renew(now_ms)
        if now_ms >= self._others_ms:
            self._ask_others()
        if now_ms < self._wake_ms:
            return self._take_effects()
        for claim in self._queues.expired(now_ms):
            self._time_out(claim, now_ms)
        for claim in list(self._pending.values()):
            if claim.id not in self._pending:
                continue  # it shares the lock of an earlier claim
            if claim.until_ms is not None and now_ms >= claim.until_ms:
                self._time_out(claim, now_ms)
            elif self._is_stuck(claim, now_ms):
                self._retry(claim, now_ms)
            else:
                self._decide(claim, now_ms)
        for id, release in list(self._releases.items()):
            if now_ms >= release.until_ms:
                del self._releases[id]
                if release.ref is not None:
                    self._effects.append(Respond(release.ref, self._voters.no_quorum(now_ms)))
        ends = [claim.until_ms for claim in self._pending.values() if claim.until_ms is not None]
        ends += [release.until_ms for release in self._releases.values()]
        self._wake_ms = min([now_ms + self._limits.renew_ms, self._queues.deadline_ms(), *ends])
        return self._take_effects()

    def may_end(self, now_ms: int) -> bool:
        """Whether a lease may be about to end."""
        return now_ms >= self.next_end_ms

    def end_leases(self, now_ms: int) -> list[Effect]:
        """Emit ``LeaseEnding`` for the holders whose lease is about to end. Called first at every event.

        Renewals only postpone the expiry, so most calls cost nothing.
        """
        if now_ms < self.next_end_ms:
            return []
        first_ms = self.first_end_ms()
        if first_ms is None:
            first_ms = now_ms + self._limits.lease_ms
        if first_ms - self._limits.ending_ms > now_ms:
            self.next_end_ms = first_ms - self._limits.ending_ms
            return []
        self.next_end_ms = now_ms + self._limits.lease_ms
        effects: list[Effect] = []
        for claim in self.held.values():
            if claim.state is ClaimState.HELD:
                left_ms = self._voters.ends_ms(claim.granted) - now_ms
                if left_ms <= self._limits.ending_ms:
                    claim.state = ClaimState.ENDING
                    effects.append(Emit(LeaseEnding(claim, max(0, left_ms))))
                else:
                    self.next_end_ms = min(self.next_end_ms, now_ms + left_ms - self._limits.ending_ms)
        return effects

    def first_end_ms(self) -> int | None:
        """Return when the first holder must have ended, if no renewal is answered any more; None: there is none."""
        return min((self._voters.ends_ms(voters) for voters in self.lenders), default=None)

    def _count_lenders(self, claim: Claim, by: int) -> None:
        """Keep ``lenders`` up to date: called with -1 before a change of ``claim.granted``, and with 1 after it."""
        if claim.state in (ClaimState.REQUESTED, ClaimState.GRANTED):
            return
        lenders = tuple(claim.granted)
        count = self.lenders.get(lenders, 0) + by
        if count:
            self.lenders[lenders] = count
        else:
            del self.lenders[lenders]

    def _is_stuck(self, claim: Claim, now_ms: int) -> bool:
        """Whether the claim only keeps the name from others, who reach a majority; those that do settle it by age.

        Voters that are connected count, even if they answer late: retrying thousands of claims would slow them further.
        """
        if claim.state is ClaimState.GRANTED:
            return self._voters.ends_ms(claim.granted) <= now_ms
        return bool(claim.granted) and not self._voters.has_majority

    # --- steps of a claim

    def _new_id(self) -> ClaimId:
        self._count += 1
        return self._wall_ms(), self._owner.node, self._count

    def _begin(self, claim: Claim, now_ms: int) -> None:
        """Request the name of a new claim, unless that waits behind another one of this node."""
        self.join(claim, claim.pid, claim.ticket)
        if claim.requester is not None:
            self._sharing.setdefault((claim.name, claim.requester), {})[claim.id] = claim
        if claim.until_ms is not None:
            self._wake_ms = min(self._wake_ms, claim.until_ms)
        if not claim.waits or self._queues.add(claim):
            self._request(claim, now_ms)

    def _leave_queue(self, claim: Claim, now_ms: int) -> None:
        """``claim`` waits no longer. If it was the first of its queue, request the name for the next one."""
        if claim.waits:
            holder = claim.pid if claim.state is ClaimState.HELD else self._holder_for(claim)
            if (following := self._queues.remove(claim, holder)) is not None:
                self._request(following, now_ms)

    def _request(self, claim: Claim, now_ms: int) -> None:
        self.by_id[claim.id] = self._pending[claim.id] = claim
        asked, claim.unasked = self._voters.quickest()
        request = NameRequest(claim.name, claim.id, claim.pid, 1, 0)
        self._effects += [Send(voter, request) for voter in asked]
        if claim.unasked:
            self._partly_asked[claim.id] = claim
            self._others_ms = min(self._others_ms, now_ms + self._limits.retry_ms)

    def _ask_others(self) -> None:
        """Request names from the voters that were not among the quickest."""
        self._others_ms = NEVER_MS
        if not self._voters.has_majority:
            return  # until another voter is connected
        claims, self._partly_asked = self._partly_asked, {}
        for claim in claims.values():
            for voter in filter(self._voters.is_up, claim.unasked):  # the others get it when they are connected
                self._effects.append(Send(voter, self._request_to(voter, claim)))
                if claim.id not in self._pending:
                    claim.confirmed[voter] = None  # the request has the token
            claim.unasked = []

    def _request_to(self, voter: str, claim: Claim) -> NameRequest:
        return NameRequest(claim.name, claim.id, claim.pid, claim.attempts.get(voter, 1), claim.token)

    def _fail(self, claim: Claim, answer: Refusal, now_ms: int) -> None:
        self._effects.append(Respond(claim.ref, answer))
        self._release(claim, now_ms)

    def _retry(self, claim: Claim, now_ms: int) -> None:
        """Release the grants to those who wait for them, and request the name again as the youngest claim."""
        self._release(claim, now_ms)
        retried = Claim(
            *(claim.name, claim.pid, claim.value, claim.ref, claim.ticket, claim.until_ms, claim.waits, self._new_id()),
            requester=claim.requester,
        )
        retried.had_majority = claim.had_majority or claim.state is ClaimState.GRANTED
        self._begin(retried, now_ms)

    def _forget_grant(self, claim: Claim, voter: str, now_ms: int) -> None:
        """Drop the grant of ``voter`` to ``claim``."""
        claim.confirmed.pop(voter, None)
        if voter not in claim.granted:
            return
        self._count_lenders(claim, -1)
        del claim.granted[voter]
        self._count_lenders(claim, 1)
        self.next_end_ms = LONG_AGO_MS
        if claim.state is ClaimState.GRANTED and len(claim.granted) < self._voters.majority:
            self._retry(claim, now_ms)

    def _release(self, claim: Claim, now_ms: int, ref: Any = None, until_ms: int | None = None) -> None:
        """End ``claim``. Reply to ``ref`` when a majority knows it, or at ``until_ms``."""
        if self.held.get(claim.name) is claim:
            del self.held[claim.name]
            self._count_lenders(claim, -1)
        for pid in claim.tickets:
            self._forget_holder(claim, pid)
        if self.by_id.pop(claim.id, None) is not None:  # else no voter has heard of it
            until_ms = now_ms + self._limits.hold_ms if until_ms is None else until_ms
            self._pending.pop(claim.id, None)
            self._partly_asked.pop(claim.id, None)
            self._releases[claim.id] = PendingRelease(ref, until_ms, dict.fromkeys(claim.unasked))
            self._wake_ms = min(self._wake_ms, until_ms)
            self._effects += self._voters.to_all(NameRelease(claim.id), but=claim.unasked)
        if claim.is_pending:
            self._stop_sharing(claim)
            self._leave_queue(claim, now_ms)

    def _stop_sharing(self, claim: Claim) -> None:
        if claim.requester is not None and (claim.name, claim.requester) in self._sharing:
            sharing = self._sharing[claim.name, claim.requester]
            del sharing[claim.id]
            if not sharing:
                del self._sharing[claim.name, claim.requester]

    def _forget_holder(self, claim: Claim, pid: Pid) -> None:
        claims = self.of_pid[pid]
        del claims[claim.id]
        if not claims:
            del self.of_pid[pid]

    def _take_effects(self) -> list[Effect]:
        effects, self._effects = self._effects, []
        return effects


# --- wait queues


@dataclass(slots=True)
class WaitQueue:
    """The claims that wait for one name. ``last_holder`` is what those before ``first`` have heard of it."""

    first: Claim
    behind: OrderedDict[ClaimId, Claim] = field(default_factory=OrderedDict)
    last_holder: Pid | None = None


class WaitQueues:
    """The claims of one node that wait for a name, in the order in which they came.

    ``queued`` has the claims that are behind the first of their queue.

        name x    first: claim 7    behind it: 9, 12, 13 ...
                  └─ requested      └─ no voter has heard of these

    A voter tells each claim that it knows of every new holder. It knows one waiting claim of each node, so a hand-over
    costs the same however many processes wait. The next claim is requested when the first gets the name, and so before
    that releases it. It has kept its age, so the oldest claim of the cluster is still next.
    Invariant: every claim that waits for its name and is not answered is in one queue. A queued claim holds nothing.
    Source: cohort locks (Dice, Marathe, Shavit 2012), but the name is not passed on within the node.
    """

    def __init__(self) -> None:
        self.of_name: dict[Key, WaitQueue] = {}
        self.queued: dict[ClaimId, Claim] = {}
        self._deadlines: list[tuple[int, ClaimId]] = []  # a heap; also of claims that are no longer queued

    def add(self, claim: Claim) -> bool:
        """Put ``claim`` at the end of the queue of its name; return whether it is the first."""
        queue = self.of_name.get(claim.name)
        if queue is None:
            self.of_name[claim.name] = WaitQueue(claim)
            return True
        queue.behind[claim.id] = self.queued[claim.id] = claim
        if claim.until_ms is not None:
            if len(self._deadlines) > 2 * len(self.queued):
                self._deadlines = sorted(each for each in self._deadlines if each[1] in self.queued)
            heapq.heappush(self._deadlines, (claim.until_ms, claim.id))
        return False

    def remove(self, claim: Claim, holder: Pid | None) -> Claim | None:
        """Remove ``claim``, which may have heard of a ``holder``; return the claim that is the first in its place."""
        queue = self.of_name[claim.name]
        if queue.first is not claim:
            del queue.behind[claim.id], self.queued[claim.id]
            return None
        if not queue.behind:
            del self.of_name[claim.name]
            return None
        _, queue.first = queue.behind.popitem(last=False)
        del self.queued[queue.first.id]
        queue.last_holder = holder or queue.last_holder
        return queue.first

    def expired(self, now_ms: int) -> Iterator[Claim]:
        """Yield the queued claims that have timed out, for the caller to remove."""
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            _, id = heapq.heappop(self._deadlines)
            if id in self.queued:
                yield self.queued[id]

    def deadline_ms(self) -> int:
        """Return a time before which no queued claim expires."""
        return self._deadlines[0][0] if self._deadlines else NEVER_MS
