"""Strong names: at most one live holder per name in the cluster, also during a partition.

    each node     Claims ──requests──> Voter   on the few nodes that the configuration names
                         <──grants────         a majority decides

A majority of the voters grants each name to one claim. The grant lasts while the claim's node renews its lease with
a majority. Two majorities share a voter, so there is one holder. There is no log, leader or disk: a name lives no
longer than its process, and a voter that forgot is silent until all its grants have expired. Source: PaxosLease
(Trencséni 2012), but with one lease per node, not per name, and without ballots.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.claims import Claim, Claims, ClaimState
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
    RequestRefused,
    VoterIdentity,
    VoterList,
    user_key,
)
from zmqcluster.cluster.strong_registry.protocol.voter import Voter
from zmqcluster.cluster.strong_registry.protocol.voter_leases import (
    NEVER_MS,
    LeaseLimits,
    VoterLeases,
    agreed,
    majorities_meet,
)
from zmqcluster.errors import NotRegistered, Refusal, VotersDiffer
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Respond, Send
from zmqcluster.network.protocol.replication.keys import Key

TO_VOTER = frozenset((LeaseStart, LeaseRenewal, NameRequest, GrantConfirmation, NameRelease, HolderQuery))
OF_CLAIM = frozenset((NameGranted, NameRefused, GrantWanted, GrantConfirmed, NameReleased))
FROM_VOTER = OF_CLAIM | {LeaseRenewed, LeaseUnknown, HolderAnswer}

DOUBLINGS_MAX = 4  # how often a lookup doubles its ``retry_ms``


@dataclass(frozen=True, slots=True)
class OtherVoters:
    """Event: ``peer`` has another list of voters, with which this node can't work."""

    peer: str
    voters: tuple[str, ...]


class StrongNames:
    """The part of one node: its claims, its lookups, and its voter if ``voters`` has the node.

    Args:
        voters: the same on all nodes. Empty: this node alone, which votes at once, because the holders ended with it.
        me: identifies this incarnation of the node; it changes with a restart.
        wall_ms: returns the wall clock. ``now_ms`` is a clock of this machine that never jumps.
        is_silent: whether an earlier incarnation of this voter may have granted names that are still held.
    """

    def __init__(
        self,
        scope: str,
        me: Pid,
        voters: tuple[str, ...],
        limits: LeaseLimits,
        now_ms: int,
        wall_ms: Callable[[], int],
        *,
        is_silent: bool = True,
    ) -> None:
        self.scope = scope
        self.me = me
        self.node = me.node
        self.voters = voters
        limits = limits if voters else limits.endless()
        self.leases = VoterLeases(me.node, scope, voters or (me.node,), limits)
        self.claims = Claims(me, self.leases, limits, now_ms, wall_ms)
        self.queries = HolderQueries(self.leases, limits, self._voters_differ)
        self.voter: Voter | None = None
        if me.node in self.leases:
            self.voter = Voter(limits, now_ms, wall_ms, is_silent=is_silent and bool(voters))
            self.voter.voters_of[me.node] = voters
            self.leases.set_up(me.node, True)
        self._peers: dict[str, None] = {}
        self.other_voters: dict[str, tuple[str, ...]] = {}  # by peer, lists with which this node can't work
        self._renewed_by_heartbeats: Callable[[], dict[str, int]] = dict

    def count_heartbeats(self, renewed_ms: Callable[[], dict[str, int]]) -> None:
        """Let heartbeats renew the lease too. ``renewed_ms`` returns, by voter, when the last acked one was sent."""
        self._renewed_by_heartbeats = renewed_ms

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
        """Reply the fencing token to ``ref`` when ``pid`` holds ``name``.

        Args:
            waits: even if another process holds it now.
            requester: the processes of this node that lock ``name`` with the same one share it.
        """
        if (differ := self._voters_differ()) is not None:
            return [Respond(ref, differ)]
        claimed = self.claims.register(
            ref, ticket, name, pid, value, now_ms, until_ms, waits=waits, requester=requester
        )
        return self._perform(claimed, now_ms)

    def _voters_differ(self) -> Refusal | None:
        """Return the answer to requests while a peer has voters with which this node can't work."""
        for peer, voters in self.other_voters.items():
            return Refusal(VotersDiffer(self.scope, self.node, self.voters, peer, voters))
        return None

    def unregister(self, ref: Any, name: Key, pid: Pid, now_ms: int, until_ms: int) -> list[Effect]:
        """Reply None to ``ref`` when others can have ``name``."""
        return self._perform(self.claims.unregister(ref, name, pid, now_ms, until_ms), now_ms)

    def lock(
        self,
        ref: Any,
        ticket: Any,
        name: Key,
        pid: Pid,
        now_ms: int,
        until_ms: int | None,
        *,
        waits: bool,
        requester: Key | None,
    ) -> list[Effect]:
        """As ``register``, but reply at once if ``pid`` has the lock already, or another process of ``requester``."""
        ended = self.end_leases(now_ms)
        claim = self.claims.held.get(name)
        if claim is not None and claim.state is ClaimState.HELD and _is_shared(claim, pid, requester):
            self.claims.join(claim, pid, ticket)
            return [*ended, Respond(ref, claim.token)]
        return ended + self.register(
            *(ref, ticket, name, pid, None, now_ms, until_ms), waits=waits, requester=requester
        )

    def unlock(self, ref: Any, name: Key, pid: Pid, requester: Key | None, now_ms: int, until_ms: int) -> list[Effect]:
        """Undo one ``lock`` of ``pid``. After the last one of all processes reply when others can have the lock."""
        claim = self.claims.held.get(name)
        if claim is None or claim.requester != requester or pid not in claim.tickets:
            return [Respond(ref, Refusal(NotRegistered.by(pid, user_key(name))))]
        if self.claims.leave(claim, pid, claim.tickets[pid][-1]):
            return [Respond(ref, None)]
        return self.unregister(ref, name, pid, now_ms, until_ms)

    def restart(self, now_ms: int) -> None:
        """Resume after the driver of this core has crashed. Waiting callers have already received an error.

        Messages in flight are lost, so the lease with each voter is restarted when that voter is next heard.
        """
        for voter in self.leases.voters:
            self.leases.set_up(voter, voter == self.node)
        for claim in self.claims.unanswered():
            if claim.is_pending:
                self.withdraw(claim, now_ms)

    def withdraw(self, claim: Claim, now_ms: int) -> list[Effect]:
        """Release ``claim``, whose process has ended, or whose caller no longer waits."""
        return self._perform(self.claims.withdraw(claim, now_ms), now_ms)

    def locate(self, ref: Any, name: Key, now_ms: int, until_ms: int) -> list[Effect]:
        """Reply (pid, token) of the holder of ``name``, or None, to ``ref``."""
        return self._perform(self.queries.locate(ref, name, now_ms, until_ms), now_ms)

    # --- inputs of a core

    def on_node_up(self, peer: str, now_ms: int) -> list[Effect]:
        """``peer`` runs this registry too, and is connected."""
        effects = self.end_leases(now_ms)
        if peer != self.node:
            self._peers[peer] = None
            effects.append(Send(peer, VoterList(self.voters)))
        if peer in self.leases:
            self.leases.set_up(peer, True)
            effects += self._start_lease(peer, now_ms)
        return self._perform(effects, now_ms)

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        self._peers.pop(peer, None)
        self.other_voters.pop(peer, None)
        if self.voter is not None:
            self.voter.voters_of.pop(peer, None)
        if peer in self.leases:
            self.leases.set_up(peer, False)
        return self.end_leases(now_ms) + self._perform(self._review_voters(now_ms), now_ms)

    def on_heartbeat(self, peer: str, incarnation: int, number: int, now_ms: int) -> list[Effect]:
        """The loop of ``peer`` is blocked; its heartbeats continue."""
        effects = self.end_leases(now_ms)
        if self.voter is not None:
            effects += self._perform(self.voter.on_heartbeat(peer, incarnation, number, now_ms), now_ms)
        return effects

    def on_death(self, peer: str, now_ms: int) -> list[Effect]:
        """The OS process of ``peer``, whose connection has ended, is known to have ended too."""
        return [] if self.voter is None else self._perform(self.voter.on_death(peer, now_ms), now_ms)

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        return self.on_messages(peer, (message,), now_ms)

    def on_messages(self, peer: str, messages: Iterable[Any], now_ms: int) -> list[Effect]:
        # First: a frozen node wakes up with holders that must end.
        effects = self.end_leases(now_ms) if self.claims.may_end(now_ms) else []
        for message in messages:
            if received := self._receive(peer, message, now_ms):
                effects += self._perform(received, now_ms)
        return effects

    def on_tick(self, now_ms: int) -> list[Effect]:
        effects = self.end_leases(now_ms) + self._review_voters(now_ms)
        effects += self.claims.on_tick(now_ms) + self.queries.on_tick(now_ms)
        if self.voter is not None:
            effects += self.voter.on_tick(now_ms)
        return self._perform(effects, now_ms)

    def deadline_ms(self) -> int:
        deadline_ms = min(self.claims.deadline_ms(), self.queries.wake_ms)
        return deadline_ms if self.voter is None else min(deadline_ms, self.voter.deadline_ms())

    # --- internal

    def end_leases(self, now_ms: int) -> list[Effect]:
        """Stop the holders whose lease is about to expire, after the renewals by heartbeats are counted."""
        if self.claims.may_end(now_ms):
            for voter, sent_ms in self._renewed_by_heartbeats().items():
                if voter != self.node or (self.voter and self.voter.count_own_heartbeats(self.me, sent_ms)):
                    self.leases.on_renewed(voter, sent_ms)
        return self.claims.end_leases(now_ms)

    def _receive(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        kind = type(message)
        if kind in OF_CLAIM and peer in self.leases.voters:  # most messages
            return self.claims.on_message(peer, message, now_ms)
        if kind in TO_VOTER:
            if self.voter is None or (peer != self.node and not self.voters):
                return []
            return self.voter.on_message(peer, message, now_ms)
        if kind is LastToken:
            self.leases.observe_token(message.token)
            return [] if self.voter is None else self.voter.on_message(peer, message, now_ms)
        if kind is VoterList:
            return self._on_voter_list(peer, message.voters)
        if peer not in self.leases.voters:
            return []  # it was a voter by its own list
        if kind is LeaseRenewed:
            effects = [] if message.was_known else self.claims.forget_grants(peer, now_ms)
            self.leases.on_renewed(peer, message.sent_ms)
            self.leases.on_start_answered(peer, message)
            return effects
        if kind is LeaseUnknown:
            return self.claims.forget_grants(peer, now_ms) + self._start_lease(peer, now_ms)
        if kind is HolderAnswer:
            return self.queries.on_answer(peer, message, now_ms)
        if kind is VoterIdentity:
            self.voters = (peer, message.text)  # a list without it differs by one, so it may be unknown on other nodes
            return [Send(each, VoterList(self.voters)) for each in self._peers]
        if kind is RequestRefused:
            if isinstance(message.request, int):
                return self.queries.refuse(message.request, message.problem, now_ms)
            return self.claims.refuse(message.request, message.problem, now_ms)
        return self.claims.on_message(peer, message, now_ms)

    def _review_voters(self, now_ms: int) -> list[Effect]:
        return [effect for voter in self.leases.review(now_ms) for effect in self._start_lease(voter, now_ms)]

    def _start_lease(self, voter: str, now_ms: int) -> list[Effect]:
        return self.claims.start_lease(voter, now_ms) + self.queries.repeat_for(voter)

    def _on_voter_list(self, peer: str, voters: tuple[str, ...]) -> list[Effect]:
        """Lists may differ by one voter, while voters are changed: their majorities meet."""
        if self.voter is not None:
            self.voter.voters_of[peer] = voters
        if voters and self.voters and majorities_meet(voters, self.voters):
            self.other_voters.pop(peer, None)
            return []
        is_known = peer in self.other_voters
        self.other_voters[peer] = voters
        return [] if is_known else [Emit(OtherVoters(peer, voters)), Send(peer, VoterList(self.voters))]

    def _perform(self, effects: list[Effect], now_ms: int) -> list[Effect]:
        """Return ``effects``, after the claims and the voter of this node have exchanged their local messages."""
        if self.voter is None or not effects:
            return effects
        rest: list[Effect] = []
        for effect in effects:
            if type(effect) is Send and effect.peer == self.node:
                effects += self._receive(self.node, effect.message, now_ms)  # the loop handles these too
            else:
                rest.append(effect)
        return rest


def _is_shared(claim: Claim, pid: Pid, requester: Key | None) -> bool:
    """Whether ``pid`` may have the lock of ``claim`` too; without a requester only if it has it already."""
    return claim.requester == requester and (requester is not None or pid in claim.tickets)


# --- lookups


@dataclass(slots=True)
class PendingLookup:
    """A lookup that waits for the answers of a majority."""

    ref: Any
    name: Key
    until_ms: int
    unasked: list[str]  # voters that are asked at ``retry_ms``, or if those that were asked disagree
    retry_ms: int | None
    turn: int = 0
    answers: dict[str, tuple[ClaimId | None, Pid | None, int]] = field(default_factory=dict)

    @property
    def wake_ms(self) -> int:
        return self.until_ms if self.retry_ms is None else min(self.retry_ms, self.until_ms)


class HolderQueries:
    """The linearizable lookups of one node: a majority of the voters says who has a name.

    Voters that disagree, or know no token yet, see a name that is changing hands: they are asked again after
    ``retry_ms``, and then after twice the time, so that a distant voter can answer too.

    Args:
        voters_differ: returns why no majority may answer, if the nodes have other lists of voters.
    """

    def __init__(self, voters: VoterLeases, limits: LeaseLimits, voters_differ: Callable[[], Refusal | None]) -> None:
        self._voters = voters
        self._limits = limits
        self._voters_differ = voters_differ
        self._queries: dict[int, PendingLookup] = {}
        self._count = 0
        self.wake_ms = NEVER_MS  # nothing is due before

    def locate(self, ref: Any, name: Key, now_ms: int, until_ms: int) -> list[Effect]:
        """Reply (pid, token) of the holder of ``name``, or None, to ``ref``."""
        self._count += 1
        asked, unasked = self._voters.quickest()
        query = PendingLookup(ref, name, until_ms, unasked, now_ms + self._limits.retry_ms if unasked else None)
        self._queries[self._count] = query
        self._wake_at(query.wake_ms)
        return self._ask(self._count, query, asked)

    def repeat_for(self, voter: str) -> list[Effect]:
        """Ask ``voter`` too, which has just been connected."""
        return [Send(voter, HolderQuery(number, query.turn, query.name)) for number, query in self._queries.items()]

    def on_answer(self, voter: str, answer: HolderAnswer, now_ms: int) -> list[Effect]:
        query = self._queries.get(answer.query)
        if query is None or query.turn != answer.turn:
            return []
        query.answers[voter] = answer.holder, answer.pid, answer.token
        if len(query.answers) < self._voters.majority:
            return []
        found = agreed(query.answers.values(), self._voters.majority)
        if found is not None and (found[0] is None or found[2]):
            del self._queries[answer.query]
            return [Respond(query.ref, None if found[0] is None else found[1:])]
        effects = self._ask_others(answer.query, query) if query.unasked else []
        if query.retry_ms is None:
            query.retry_ms = now_ms + (self._limits.retry_ms << min(query.turn, DOUBLINGS_MAX))
            self._wake_at(query.retry_ms)
        return effects

    def refuse(self, number: int, problem: str, now_ms: int) -> list[Effect]:
        """Answer the caller of a query that etcd refuses."""
        query = self._queries.pop(number, None)
        return [] if query is None else [Respond(query.ref, self._voters.no_quorum(now_ms, problem=problem))]

    def on_tick(self, now_ms: int) -> list[Effect]:
        if now_ms < self.wake_ms:
            return []
        effects: list[Effect] = []
        for number, query in list(self._queries.items()):
            if now_ms >= query.until_ms:
                del self._queries[number]
                effects.append(Respond(query.ref, self._voters_differ() or self._voters.no_quorum(now_ms)))
            elif query.retry_ms is None or now_ms < query.retry_ms:
                continue
            elif query.unasked:
                effects += self._ask_others(number, query)
            else:
                query.turn, query.retry_ms = query.turn + 1, None
                query.answers.clear()
                effects += self._voters.to_all(HolderQuery(number, query.turn, query.name))
        self.wake_ms = min((query.wake_ms for query in self._queries.values()), default=NEVER_MS)
        return effects

    def _ask(self, number: int, query: PendingLookup, voters: Iterable[str]) -> list[Effect]:
        message = HolderQuery(number, query.turn, query.name)
        return [Send(voter, message) for voter in voters]

    def _ask_others(self, number: int, query: PendingLookup) -> list[Effect]:
        unasked, query.unasked, query.retry_ms = query.unasked, [], None
        return self._ask(number, query, filter(self._voters.is_up, unasked))

    def _wake_at(self, time_ms: int) -> None:
        self.wake_ms = min(self.wake_ms, time_ms)
