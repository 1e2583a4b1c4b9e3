"""The voters as one node knows them: which are connected, and until when their grants count.

Invariant: the lease of a grant ends ``lease_ms`` after the *sending* of the last renewal that its voter answered. That
of a name ends when it has ended for so many that no majority is left.

No caller waits for a voter outside the quickest majority, so requests to one that is blocked or too slow would pile up.
Such a voter is *left behind*: it gets only renewals, and otherwise counts as not connected, until it answers in time or
is needed for a majority. Its lease then starts again, as in a new session.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Protocol

from zmqcluster.cluster.strong_registry.protocol.lease_limits import LeaseLimits
from zmqcluster.cluster.strong_registry.protocol.lease_messages import LastToken, LeaseRenewal, LeaseRenewed
from zmqcluster.errors import EtcdUnavailable, NoQuorum, Refusal
from zmqcluster.network.protocol.effects import Effect, Send

LONG_AGO_MS = -(1 << 60)
NEVER_MS = 1 << 60
UNHEARD_REQUESTS_MAX = 10_000  # claims and lookups since a voter was last heard; then it is left behind


class OutsideVoter(Protocol):
    """The driver of an etcd that votes alone."""

    @property
    def problem(self) -> str:
        """Why it does not answer."""
        ...


@dataclass(slots=True)
class VoterLease:
    """This node's lease with one voter."""

    renewed_ms: int = LONG_AGO_MS  # when the last renewal that it answered was sent
    start_ms: int = LONG_AGO_MS  # when the last LeaseStart was sent
    knows_start: bool = False  # it has answered that
    requests_count: int = 0  # of this node, when the voter was last heard or connected


class VoterLeases:
    """The voters of the registry ``scope``, seen from ``node``."""

    def __init__(self, node: str, scope: str, voters: tuple[str, ...], limits: LeaseLimits) -> None:
        self.node = node
        self.voters = voters
        self.majority = len(voters) // 2 + 1
        self._scope = scope
        self.lease_ms = limits.lease_ms
        self._renew_ms = limits.renew_ms
        self._renewal_ms = LONG_AGO_MS  # when the last renewal was sent
        self._leases = {voter: VoterLease() for voter in voters}
        self._up: list[str] = []  # those that are connected; who answered the last renewal first comes first
        self._left_behind: list[str] = []  # connected too, but not in ``_up``
        self._requests_count = 0
        self.is_changed = True  # since ``mark_seen``: the lease is renewed, or a voter was connected or knows another
        self.token = 0  # the greatest fencing token that this node knows; it is sent to every voter
        self.outside_voter: OutsideVoter | None = None

    def __contains__(self, node: str) -> bool:
        return node in self._leases

    def mark_seen(self) -> None:
        """Note that the driver has acted on all changes so far."""
        self.is_changed = False

    def observe_token(self, token: int) -> None:
        """Note that a claim has got the fencing token ``token``."""
        self.token = max(self.token, token)

    def attach_outside_voter(self, voter: OutsideVoter) -> None:
        """Keep ``voter`` with this core, so that the next driver inherits it if this one crashes."""
        self.outside_voter = voter

    def detach_outside_voter(self) -> None:
        self.outside_voter = None

    def set_up(self, voter: str, is_up: bool) -> None:
        """Note whether ``voter`` is connected. When it is not, its grants count until their lease ends."""
        if voter in self._up:
            self._up.remove(voter)
        if voter in self._left_behind:
            self._left_behind.remove(voter)
        if is_up:
            self._up.append(voter)
            self._leases[voter].requests_count = self._requests_count
        self.is_changed = True

    def review(self, now_ms: int) -> list[str]:
        """Leave the voters behind that do not keep up. Return those that take part again, whose lease must start."""
        heard = self.heard(now_ms)
        are_enough = self.is_majority_heard(now_ms)
        for voter in list(self._up):
            lease = self._leases[voter]
            if voter in heard:
                lease.requests_count = self._requests_count
            elif are_enough and self._requests_count - lease.requests_count > UNHEARD_REQUESTS_MAX:
                self.set_up(voter, False)
                self._left_behind.append(voter)
        returning = [voter for voter in self._left_behind if voter in heard or not are_enough]
        for voter in returning:
            self.set_up(voter, True)
        return returning

    @property
    def has_majority(self) -> bool:
        """Whether most voters are connected, however long they take to answer."""
        return len(self._up) >= self.majority

    def on_renewed(self, voter: str, sent_ms: int) -> None:
        """Note that ``voter`` has answered the renewal that was sent at ``sent_ms``."""
        lease = self._leases[voter]
        if sent_ms > lease.renewed_ms:
            lease.renewed_ms = sent_ms
            self.is_changed = True
            self._up.sort(key=lambda each: -self._leases[each].renewed_ms)  # stable: equal ones keep their order

    def on_start_sent(self, voter: str, now_ms: int) -> None:
        """Note that a LeaseStart is on the way to ``voter``."""
        lease = self._leases[voter]
        lease.start_ms, lease.knows_start = now_ms, False

    def on_start_answered(self, voter: str, renewed: LeaseRenewed) -> None:
        """Note that ``voter`` knows the last LeaseStart, unless ``renewed`` may answer an earlier message."""
        lease = self._leases[voter]
        is_of_renewal = renewed.was_known and renewed.sent_ms == self._renewal_ms  # maybe of one before the LeaseStart
        is_first = renewed.sent_ms == lease.start_ms and not is_of_renewal
        if not lease.knows_start and (is_first or renewed.sent_ms > lease.start_ms):
            lease.knows_start = self.is_changed = True

    def start_ms(self, voter: str) -> int | None:
        """Return which LeaseStart began the lease with ``voter``; None: it may not know that yet.

        What it had granted before may belong to others, so heartbeats that renew an earlier lease do not count.
        """
        lease = self._leases[voter]
        return lease.start_ms if lease.knows_start else None

    def renewed_ms(self, voter: str) -> int:
        """Return when the last renewal was sent that ``voter`` has answered."""
        return self._leases[voter].renewed_ms

    def renew(self, now_ms: int) -> list[Effect]:
        """Renew the lease with all voters."""
        self._renewal_ms = now_ms
        messages = LeaseRenewal(now_ms), LastToken(self.token)
        return [Send(voter, message) for message in messages for voter in (*self._up, *self._left_behind)]

    def to_all(self, message: Any, *, but: Collection[str] = ()) -> list[Effect]:
        """Send ``message`` to each voter that is connected; the others are brought up to date when they connect."""
        return [Send(voter, message) for voter in self._up if voter not in but]

    def quickest(self) -> tuple[list[str], list[str]]:
        """Count a new request. Return the majority of voters that decides it soonest, and those to be asked later."""
        self._requests_count += 1
        count = self.majority if self.has_majority else 0
        return self._up[:count], self._up[count:]

    def is_up(self, voter: str) -> bool:
        """Return whether ``voter`` is connected."""
        return voter in self._up

    def ends_ms(self, voters: Collection[str]) -> int:
        """Return until when the grants of ``voters`` are those of a majority."""
        if len(voters) < self.majority:
            return LONG_AGO_MS
        renewed = [self._leases[voter].renewed_ms for voter in voters]
        if len(renewed) > self.majority:
            renewed = sorted(renewed, reverse=True)[: self.majority]
        return min(renewed) + self.lease_ms

    def heard(self, now_ms: int) -> list[str]:
        """Return the voters that have answered one of the last renewals."""
        since_ms = now_ms - 2 * self._renew_ms
        return [voter for voter, lease in self._leases.items() if lease.renewed_ms > since_ms]

    def is_majority_heard(self, now_ms: int) -> bool:
        """Return whether most voters are connected, and have answered one of the last renewals."""
        return sum(map(self.is_up, self.heard(now_ms))) >= self.majority

    def no_quorum(self, now_ms: int, *, maybe: bool = False, problem: str = "") -> Refusal:
        """Return the answer to a request that no majority has decided in time. ``problem`` is that of etcd with it."""
        fields = self.node, self._scope, len(self.heard(now_ms)), len(self.voters)
        error = NoQuorum(*fields)
        if self.outside_voter is not None:
            error = EtcdUnavailable(*fields, problem or self.outside_voter.problem)
        return Refusal(error.with_details(maybe=maybe))


def majorities_meet(some: tuple[str, ...], others: tuple[str, ...]) -> bool:
    """Return whether each majority of one list of voters shares a voter with each majority of the other."""
    return len(set(some) ^ set(others)) <= 1


def agreed[A](answers: Iterable[tuple[Any, A, int]], majority: int) -> tuple[Any, A, int] | None:
    """Return the (claim, pid, token) that a majority of ``answers`` has. Until a majority knows a token, that is 0."""
    answers = list(answers)
    for claim, pid, _ in answers:
        tokens = [token for other, _, token in answers if other == claim]
        if len(tokens) >= majority:
            return claim, pid, max(tokens) if sum(map(bool, tokens)) >= majority else 0
    return None
