"""The voter: one claim per name, silence after a start, and who is next."""

from dataclasses import replace
from typing import Any

import pytest

from zmqcluster.cluster.strong_registry.protocol.lease_messages import (
    GrantConfirmation,
    GrantWanted,
    HolderAnswer,
    HolderQuery,
    LeaseRenewal,
    LeaseStart,
    LeaseUnknown,
    NameGranted,
    NameRefused,
    NameRelease,
    NameRequest,
)
from zmqcluster.cluster.strong_registry.protocol.voter import LeaseStarted, LeaseTooLong, Voter
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.errors import RemoteProtocolError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.timing import Timing

LIMITS = LeaseLimits.of(2_000)


def voter(*nodes: str) -> Voter:
    """A voter that has voted for long, with a lease for each of ``nodes``."""
    one = Voter(LIMITS, 0, lambda: 0, is_silent=False)
    for node in nodes:
        one.on_message(node, LeaseStart(0, Pid(node, 1, 0), ()), 0)
    return one


def request(node: str, age: int, *, token: int = 0) -> NameRequest:
    return NameRequest("x", (age, node, 1), Pid(node, 1, 7), 1, token)


def sent(effects: list[Effect]) -> dict[str, list[type[Any]]]:
    """Return the types of the messages by node."""
    found: dict[str, list[type[Any]]] = {}
    for effect in effects:
        if isinstance(effect, Emit):
            continue
        assert isinstance(effect, Send)
        found.setdefault(effect.peer, []).append(type(effect.message))
    return found


@pytest.mark.parametrize("timing", [Timing.local(), Timing.lan(), Timing.wan()])
def test_a_holder_ends_first_whatever_the_clocks_do(timing: Timing) -> None:
    limits = LeaseLimits.of(timing.silence_ms)
    drift = 1 / 12
    assert limits.hold_ms * (1 - drift) >= limits.lease_ms * (1 + drift)
    assert limits.renew_ms + limits.ending_ms < limits.lease_ms


def test_a_voter_that_forgot_is_silent_until_its_word_is_over() -> None:
    new = Voter(LIMITS, 0, lambda: 0)
    assert new.on_message("n", LeaseStart(0, Pid("n", 1, 0), ()), 10) == []
    assert new.on_message("n", LeaseRenewal(5_000), 5_999) == []
    assert new.deadline_ms() == 6_000
    assert new.on_tick(6_000) == [Send("n", LeaseUnknown())]


def test_the_second_claim_is_refused_and_gets_the_name_when_the_first_releases_it() -> None:
    one = voter("a", "b")
    first, second = request("a", 1), request("b", 2)
    assert sent(one.on_message("a", first, 1)) == {"a": [NameGranted]}
    one.on_message("a", GrantConfirmation(first.claim, 5), 2)
    assert sent(one.on_message("b", second, 3)) == {"b": [NameRefused]}
    assert NameGranted in sent(one.on_message("a", NameRelease(first.claim), 4))["b"]


def test_a_name_is_kept_until_its_node_was_silent_for_the_whole_time() -> None:
    one = voter("a", "b")
    one.on_message("a", request("a", 1), 0)
    one.on_message("b", LeaseRenewal(3_000), 3_000)
    one.on_message("b", request("b", 2), 3_000)
    assert one.on_tick(5_999) == []
    assert sent(one.on_tick(6_000)) == {"b": [NameGranted]}


def test_the_names_of_a_process_that_is_known_to_be_dead_are_free_at_once() -> None:
    one = voter("a", "b")
    one.on_message("a", request("a", 1), 0)
    one.on_message("b", request("b", 2), 0)
    assert sent(one.on_death("a", 1)) == {"b": [NameGranted]}


def test_an_elder_claim_gets_what_a_younger_one_has_not_confirmed() -> None:
    one = voter("a", "b")
    young, elder = request("a", 9), request("b", 1)
    one.on_message("a", young, 1)
    assert sent(one.on_message("b", elder, 2)) == {"b": [NameRefused], "a": [GrantWanted]}
    given_back = sent(one.on_message("a", young._replace(attempt=2), 3))
    assert given_back == {"b": [NameGranted], "a": [NameRefused]}


def test_a_candidate_yields_to_the_holder_that_lost_a_voter() -> None:
    one = voter("p", "r")
    young = request("r", 9)
    one.on_message("r", young, 1)
    assert GrantWanted in sent(one.on_message("p", request("p", 99, token=5), 2))["r"]
    assert NameGranted in sent(one.on_message("r", young._replace(attempt=2), 3))["p"]


def test_what_a_restarted_node_held_stays_lent_because_its_former_life_may_be_frozen() -> None:
    one = voter("a", "b")
    one.on_message("a", request("a", 1), 0)
    one.on_message("a", LeaseStart(100, Pid("a", 2, 0), ()), 100)
    assert sent(one.on_message("b", request("b", 2), 200)) == {"b": [NameRefused]}


def test_a_lease_that_starts_without_a_claim_frees_its_name() -> None:
    one = voter("a", "b")
    one.on_message("a", request("a", 1), 0)
    one.on_message("a", LeaseStart(100, Pid("a", 1, 0), ()), 100)
    assert sent(one.on_message("b", request("b", 2), 200)) == {"b": [NameGranted]}


def test_a_lease_that_starts_in_parts_frees_what_none_of_them_lists() -> None:
    one = voter("a", "b")
    claims = [NameRequest(key, (age, "a", 1), Pid("a", 1, 7), 1, 0) for age, key in enumerate("xyz")]
    for each in claims:
        one.on_message("a", each, 0)
    one.on_message("a", LeaseStart(100, Pid("a", 1, 0), (claims[0],), 0, 2), 100)
    assert sent(one.on_message("b", NameRequest("y", (9, "b", 1), Pid("b", 1, 7), 1, 0), 101)) == {"b": [NameRefused]}
    assert sent(one.on_message("a", LeaseStart(100, Pid("a", 1, 0), (claims[2],), 1, 2), 102))["b"] == [NameGranted]
    answer = HolderAnswer(1, 0, claims[2].claim, claims[2].pid, 0)
    assert one.on_message("b", HolderQuery(1, 0, "z"), 103) == [Send("b", answer)]


def test_tokens_grow_also_when_the_wall_clock_goes_back() -> None:
    wall_ms = [5_000]
    one = Voter(LIMITS, 0, lambda: wall_ms[0], is_silent=False)
    one.on_message("a", LeaseStart(0, Pid("a", 1, 0), ()), 0)
    tokens = []
    for age in range(4):
        wall_ms[0] -= 1_000
        (granted,) = one.on_message("a", NameRequest(f"x{age}", (age, "a", 1), Pid("a", 1, 7), 1, 0), 1)
        assert isinstance(granted, Send)
        tokens.append(granted.message.token)
    assert tokens == sorted(set(tokens))


def test_a_query_is_answered_with_the_holder() -> None:
    one = voter("a")
    mine = request("a", 1)
    assert one.on_message("b", HolderQuery(1, 0, "x"), 1) == [Send("b", HolderAnswer(1, 0, None, None, 0))]
    one.on_message("a", mine, 1)
    one.on_message("a", GrantConfirmation(mine.claim, 5), 2)
    assert one.on_message("b", HolderQuery(2, 0, "x"), 3) == [Send("b", HolderAnswer(2, 0, mine.claim, mine.pid, 5))]


def test_a_node_whose_leases_outlast_the_silence_of_the_voter_gets_no_name() -> None:
    """Else a voter that has restarted would lend its names to others while they are held."""
    one, owner = voter(), Pid("a", 1, 0)
    slow = LeaseStart(0, owner, (request("a", 1),), hold_ms=LIMITS.hold_ms + 1)
    assert one.on_message("a", slow, 0) == [Emit(LeaseTooLong("a", LIMITS.hold_ms + 1))]
    assert one.on_message("a", slow, 1) == []
    assert one.on_message("a", request("a", 1), 2) == [Send("a", LeaseUnknown())]
    assert NameGranted in sent(one.on_message("a", replace(slow, hold_ms=1), 3))["a"]


def test_a_node_cannot_start_the_lease_of_another() -> None:
    with pytest.raises(RemoteProtocolError):
        voter().on_message("a", LeaseStart(0, Pid("b", 1, 0), ()), 0)


def test_a_lessee_is_known_before_it_gets_an_answer() -> None:
    """The driver notes it for the next life of the voter."""
    one = voter()
    assert one.on_message("a", LeaseStart(0, Pid("a", 1, 0), ()), 0)[0] == Emit(LeaseStarted("a"))
    assert not any(isinstance(each, Emit) for each in one.on_message("a", LeaseStart(1, Pid("a", 1, 0), ()), 1))
