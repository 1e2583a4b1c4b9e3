"""The leases of one node with the voters of a strong registry, as that node sees them.

A *voter* is one of the few nodes that grant names. A node has one *lease* with each voter, which covers all names that
the voter has granted to it. The node begins the lease with a ``LeaseStart`` in each session, and then sends a
``LeaseRenewal`` at every interval. From the answers, this module works out how long the node may still hold a name.

Invariant: a lease ends ``lease_ms`` after the *sending* of the last renewal that its voter answered. A name is held for
as long as the leases run with a majority of all voters, each of which has granted the name.

A request goes first to the majority of voters that answers most quickly. No caller waits for the other voters, so
requests to one that is blocked or too slow would pile up. Such a voter is *left behind*: it gets only renewals, and
otherwise counts as not connected, until it answers in time or is needed for a majority. Its lease then starts again, as
in a new session.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Any, Protocol

from zmqcluster.cluster.strong_registry.protocol.lease_messages import LastToken, LeaseRenewal, LeaseRenewed
from zmqcluster.errors import EtcdUnavailable, NoQuorum, Refusal
from zmqcluster.network.protocol.effects import Effect, Send

ENDLESS_MS = 10**12  # a lease of 30 years

LONG_AGO_MS = -(1 << 60)
NEVER_MS = 1 << 60
UNHEARD_REQUESTS_MAX = 10_000  # claims and lookups since a voter was last heard; then it is left behind


@dataclass(frozen=True, slots=True)
class LeaseLimits:
    """The intervals of the leases by which nodes hold strong names, all derived from ``silence_ms``.

        a renewal is sent     the holder gets NameLost     it is killed              a voter grants the name again
        ├─────────────────────┼────────────────────────────┼─────────────────────────┤
        0 ms                  lease_ms - ending_ms         just before lease_ms      hold_ms

    The holder counts from the sending of the renewal, the voter from its arrival, which is later. A holder has
    therefore exited before another may begin, even if the clock of one machine runs 8 % faster than that of the other.

    Attributes:
        lease_ms: how long this node may hold names after a renewal that a majority answered. 2.5 × silence_ms, which
            leaves time to reconnect.
        renew_ms: the interval between renewals. lease_ms / 5.
        ending_ms: how long before the expiry a holder gets NameLost; it is killed by the expiry. lease_ms / 10.
        hold_ms: a voter grants the names of a silent node to others after this time, and a new voter is silent for
            this long. 1.2 × lease_ms; a clock may be slewed by 8.3 %. Source: maxslewrate of chrony.
        retry_ms: a request goes to the quickest majority of the voters, and to the others after this delay. By then it
            is usually decided, and many share one message. Also the delay before a lookup of a changing name retries.
    """

    lease_ms: int
    renew_ms: int
    ending_ms: int
    hold_ms: int
    retry_ms: int = 20

    @classmethod
    def of(cls, silence_ms: int) -> LeaseLimits:
        """Return the limits for a network on which a peer that is silent for ``silence_ms`` is down."""
        lease_ms = silence_ms * 5 // 2
        return cls(lease_ms=lease_ms, renew_ms=lease_ms // 5, ending_ms=lease_ms // 10, hold_ms=-(-lease_ms * 6 // 5))

    def endless(self) -> LeaseLimits:
        """Return the limits of a node that votes alone: nobody else can have its names, however long it hangs."""
        return replace(self, lease_ms=ENDLESS_MS, hold_ms=ENDLESS_MS)


class OutsideVoter(Protocol):
    """An etcd that is the only voter, in place of nodes: see ``EtcdVoter``."""

    @property
    def problem(self) -> str:
        """Why etcd does not answer."""
        ...


@dataclass(slots=True)
class VoterLease:
    """This node's lease with one voter."""

    renewed_ms: int = LONG_AGO_MS  # when this node sent the last renewal that the voter has answered
    start_ms: int = LONG_AGO_MS  # when this node sent its last LeaseStart
    knows_start: bool = False  # whether the voter has answered that LeaseStart
    requests_count: int = 0  # how many requests this node had made when the voter was last heard or connected


class VoterLeases:
    """The leases of ``node`` with the voters of the registry ``scope``.

    Attributes:
        is_changed: a lease was renewed or started, or a voter has come or gone. The driver resets it when it has
            told the heartbeat thread.
        token: the greatest fencing token that this node knows. It is sent to every voter with each renewal.
        outside_voter: set if etcd votes. It is kept here so that the next driver inherits it after a crash.
    """

    def __init__(self, node: str, scope: str, voters: tuple[str, ...], limits: LeaseLimits) -> None:
        self.node = node
        self.voters = voters
        self.majority = len(voters) // 2 + 1
        self._scope = scope
        self.lease_ms = limits.lease_ms
        self._renew_ms = limits.renew_ms
        self._renewal_ms = LONG_AGO_MS  # when the last renewal was sent
        self._leases = {voter: VoterLease() for voter in voters}
        self._up: list[str] = []  # the connected voters, in the order in which they answered the last renewal
        self._left_behind: list[str] = []  # the voters that are connected too, but not in ``_up``
        self._requests_count = 0  # the claims and lookups that this node has made
        self.is_changed = True
        self.token = 0
        self.outside_voter: OutsideVoter | None = None

    def __contains__(self, node: str) -> bool:
        return node in self._leases

    def observe_token(self, token: int) -> None:
        """Note that a claim has got the fencing token ``token``."""
        self.token = max(self.token, token)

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
        """Leave slow voters behind. Return the voters that take part again; the caller sends them a LeaseStart."""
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
        # A renewal may have been sent just before the LeaseStart, in the same millisecond.
        is_of_renewal = renewed.was_known and renewed.sent_ms == self._renewal_ms
        is_first = renewed.sent_ms == lease.start_ms and not is_of_renewal
        if not lease.knows_start and (is_first or renewed.sent_ms > lease.start_ms):
            lease.knows_start = self.is_changed = True

    def start_ms(self, voter: str) -> int | None:
        """Return the time of the LeaseStart that began the lease with ``voter``; None until the voter has answered.

        The time identifies the lease. Names that were granted under an earlier lease may belong to others by now, so
        heartbeats that renew an earlier lease do not count.
        """
        lease = self._leases[voter]
        return lease.start_ms if lease.knows_start else None

    def renewed_ms(self, voter: str) -> int:
        """Return when this node sent the last renewal that ``voter`` has answered."""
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
        """Return until when a name is held that ``voters`` have granted: while a majority of their leases runs."""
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
        """Return the answer to a request that no majority has decided in time. ``problem`` is etcd's error."""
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
