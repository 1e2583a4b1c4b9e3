"""Bugs to plant into the cores of strong names, most of which were real in a draft. The checks must find each.

``prepare`` changes a core that starts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.claims import Claim
from zmqcluster.cluster.strong_registry.protocol.lease_messages import (
    LastToken,
    LeaseRenewal,
    LeaseRenewed,
    LeaseStart,
    NameGranted,
)
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.network.protocol.effects import Effect, Send

LIMITS = LeaseLimits.of(silence_ms=2_000)


@dataclass(frozen=True)
class Bug:
    prepare: Callable[[StrongNames, int], None] = lambda names, now_ms: None
    limits: LeaseLimits = LIMITS
    rolls_two: bool = False  # two voters are changed in one rollout


def half_is_majority(names: StrongNames, now_ms: int) -> None:
    names.leases.majority = max(1, len(names.voters) // 2)


def new_voter_votes(names: StrongNames, now_ms: int) -> None:
    if names.voter is not None:
        names.voter._is_silent = False


def silent_voter_renews(names: StrongNames, now_ms: int) -> None:
    voter = names.voter
    if voter is None:
        return
    on_message = voter.on_message

    def answer(node: str, message: Any, now_ms: int) -> list[Effect]:
        if voter._is_silent and type(message) in (LeaseStart, LeaseRenewal):
            return [Send(node, LeaseRenewed(message.sent_ms, True))]
        return on_message(node, message, now_ms)

    voter.on_message = answer  # type: ignore[method-assign]


def tokens_are_not_told(names: StrongNames, now_ms: int) -> None:
    """A voter that has forgotten the last token does not hear of it."""
    if names.voter is None:
        return
    on_message = names.voter.on_message

    def receive(node: str, message: Any, now_ms: int) -> list[Effect]:
        return [] if type(message) is LastToken else on_message(node, message, now_ms)

    names.voter.on_message = receive  # type: ignore[method-assign]


def old_grant_counts(names: StrongNames, now_ms: int) -> None:
    on_answer = names.claims._on_answer

    def count(claim: Claim, voter: str, message: Any, now_ms: int) -> None:
        if type(message) is NameGranted:
            message = message._replace(attempt=claim.attempts.get(voter, 1))
        on_answer(claim, voter, message, now_ms)

    names.claims._on_answer = count  # type: ignore[method-assign]


def lease_from_answer(names: StrongNames, now_ms: int) -> None:
    on_message, on_renewed = names.on_message, names.leases.on_renewed
    clock = [now_ms]

    def receive(peer: str, message: Any, now_ms: int) -> list[Effect]:
        clock[0] = now_ms
        return on_message(peer, message, now_ms)

    names.on_message = receive  # type: ignore[method-assign]
    names.leases.on_renewed = lambda voter, sent_ms: on_renewed(voter, clock[0])  # type: ignore[method-assign]


def old_token_stays(names: StrongNames, now_ms: int) -> None:
    """A claim that loses its majority before it is confirmed keeps its token."""
    names.claims._retry = lambda claim, now_ms: None  # type: ignore[method-assign]


def heartbeats_renew_any_lease(names: StrongNames, now_ms: int) -> None:
    """Also one that began after the voter had lent the names to others."""
    names.leases.start_ms = lambda voter: names.leases._leases[voter].start_ms  # type: ignore[method-assign]


def voters_are_not_compared(names: StrongNames, now_ms: int) -> None:
    names._on_voter_list = lambda peer, voters: []  # type: ignore[method-assign]


NO_BUG = Bug()
BUGS = {
    "half_is_majority": Bug(half_is_majority),
    "new_voter_votes": Bug(new_voter_votes),
    "two_voters_at_once": Bug(voters_are_not_compared, rolls_two=True),
    "no_margin": Bug(limits=replace(LIMITS, hold_ms=LIMITS.lease_ms)),
    "silent_voter_renews": Bug(silent_voter_renews),
    "tokens_are_not_told": Bug(tokens_are_not_told),
    "old_grant_counts": Bug(old_grant_counts),
    "lease_from_answer": Bug(lease_from_answer),
    "old_token_stays": Bug(old_token_stays),
    "heartbeats_renew_any_lease": Bug(heartbeats_renew_any_lease),
}
