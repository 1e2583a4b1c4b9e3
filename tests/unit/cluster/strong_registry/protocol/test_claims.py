"""The claims of a node: what counts as a majority, when a lease ends, and what a caller gets.

Each of the rules that random worlds rarely break has a test that fails with the bug planted.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from tests.simulation.names.strong_names_bugs import BUGS, NO_BUG, Bug
from zmqcluster.cluster.strong_registry.protocol.claims import LeaseEnding, NameHeld
from zmqcluster.cluster.strong_registry.protocol.lease_messages import (
    ClaimId,
    GrantConfirmation,
    GrantConfirmed,
    GrantWanted,
    HolderAnswer,
    HolderQuery,
    LeaseRenewed,
    LeaseUnknown,
    NameGranted,
    NameRefused,
    NameRelease,
    NameReleased,
    NameRequest,
    RequestRefused,
    VoterIdentity,
    VoterList,
)
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter import Voter
from zmqcluster.errors import AlreadyRegistered, EtcdUnavailable, NoQuorum, NotRegistered, Refusal, VotersDiffer
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Respond, Send


class Unreachable:
    problem = "nobody listens"


VOTERS = ("a", "b", "c")
HOLDER = Pid("n", 1, 7)
OTHER = Pid("m", 1, 7)


def names(bug: Bug = NO_BUG, voters: tuple[str, ...] = VOTERS) -> StrongNames:
    """The core of a node that votes not, with a lease at 0 ms from each voter."""
    core = StrongNames("test", Pid("n", 1, 0), voters, bug.limits, 0, lambda: 0)
    bug.prepare(core, 0)
    for voter in voters:
        core.on_node_up(voter, 0)
        core.on_message(voter, LeaseRenewed(0, False), 1)
    return core


def sent(effects: list[Effect], kind: type[Any]) -> list[Any]:
    return [effect.message for effect in effects if isinstance(effect, Send) and type(effect.message) is kind]


def receivers(effects: list[Effect]) -> list[str]:
    return [effect.peer for effect in effects if isinstance(effect, Send)]


def endings(effects: list[Effect]) -> list[int]:
    """Return the time that is left to each holder that has to end."""
    return [each.event.left_ms for each in effects if isinstance(each, Emit) and isinstance(each.event, LeaseEnding)]


def request(core: StrongNames, until_ms: int = 30_000, *, waits: bool = False) -> ClaimId:
    effects = core.register("ref", "ticket", "x", HOLDER, None, 2, until_ms, waits=waits)
    claim: ClaimId = sent(effects, NameRequest)[0].claim
    return claim


def hold(core: StrongNames) -> ClaimId:
    """Register the name, with the token 7."""
    claim = request(core)
    for voter in "ab":
        core.on_message(voter, NameGranted(claim, 1, 7), 2)
    core.on_message("a", GrantConfirmed(claim), 2)
    held, reply = core.on_message("b", GrantConfirmed(claim), 2)
    assert isinstance(held, Emit) and isinstance(held.event, NameHeld) and reply == Respond("ref", 7)
    return claim


def error_of(effects: list[Effect]) -> Exception:
    (refusal,) = [effect.value for effect in effects if isinstance(effect, Respond)]
    assert isinstance(refusal, Refusal)
    return refusal.error


# --- rules with a planted bug each


def a_grant_given_back_does_not_count_when_it_is_repeated(bug: Bug) -> None:
    core = names(bug)
    claim = request(core)
    core.on_message("a", NameGranted(claim, 1, 7), 3)
    assert sent(core.on_message("a", GrantWanted(claim, 1), 4), NameRequest)[0].attempt == 2
    core.on_message("a", NameGranted(claim, 1, 8), 5)  # sent before the voter had it back
    assert not sent(core.on_message("b", NameGranted(claim, 1, 9), 6), GrantConfirmation)


def a_lease_counts_from_the_sending_of_the_renewal(bug: Bug) -> None:
    core = names(bug)
    hold(core)
    core.on_tick(1_000)
    for voter in "ab":
        core.on_message(voter, LeaseRenewed(1_000, True), 4_000)  # three seconds on the way
    assert endings(core.on_tick(5_400)) == []
    assert endings(core.on_tick(5_500)) == [500]


def a_claim_that_loses_its_majority_before_it_holds_the_name_begins_anew(bug: Bug) -> None:
    core = names(bug)
    claim = request(core)
    for voter in "ab":
        core.on_message(voter, NameGranted(claim, 1, 7), 3)
    effects = core.on_message("a", LeaseUnknown(), 9_000)  # others may have had the name, with a greater token
    assert [each.claim for each in sent(effects, NameRelease)][:1] == [claim]
    assert sent(effects, NameRequest)[0].claim > claim


def heartbeats_renew_a_lease_only_when_the_claims_know_what_the_voter_lends(bug: Bug) -> None:
    """After a pause the voter may have lent the names to others, and a loop that is blocked would not learn that."""
    core = names(bug)
    assert core.leases.start_ms("a") == 0
    core.on_node_down("a", 1_000)
    core.on_node_up("a", 9_000)
    assert core.leases.start_ms("a") is None
    core.on_message("a", LeaseRenewed(8_000, True), 9_001)  # to a renewal before the pause
    assert core.leases.start_ms("a") is None
    core.on_message("a", LeaseRenewed(9_000, False), 9_002)
    assert core.leases.start_ms("a") == 9_000


RULES = {
    "old_grant_counts": a_grant_given_back_does_not_count_when_it_is_repeated,
    "lease_from_answer": a_lease_counts_from_the_sending_of_the_renewal,
    "old_token_stays": a_claim_that_loses_its_majority_before_it_holds_the_name_begins_anew,
    "heartbeats_renew_any_lease": heartbeats_renew_a_lease_only_when_the_claims_know_what_the_voter_lends,
}


@pytest.mark.parametrize(("bug", "rule"), RULES.items(), ids=[rule.__name__ for rule in RULES.values()])
def test_a_rule_holds_and_is_broken_by_its_bug(bug: str, rule: Callable[[Bug], None]) -> None:
    rule(NO_BUG)
    with pytest.raises((AssertionError, IndexError)):
        rule(BUGS[bug])


# --- leases


def test_the_first_thing_after_a_freeze_is_the_end_of_the_holder() -> None:
    core = names()
    hold(core)
    effects = core.on_message("a", LeaseRenewed(1, True), 60_000)
    assert endings(effects) == [0]


def test_a_holder_keeps_its_name_while_a_majority_renews() -> None:
    core = names()
    hold(core)
    for now_ms in range(1_000, 30_000, 1_000):
        core.on_tick(now_ms)
        for voter in "ab":
            assert endings(core.on_message(voter, LeaseRenewed(now_ms, True), now_ms + 5)) == []
    assert endings(core.on_tick(29_000 + 4_500)) == [500]


# --- answers


def test_a_name_that_a_majority_refuses_is_taken() -> None:
    core = names()
    claim = request(core)
    holder = (0, "m", 1)
    assert not core.on_message("a", NameRefused(claim, holder, OTHER, 5), 3)
    assert not core.on_message("b", NameRefused(claim, holder, OTHER, 0), 4)  # it may not hold the name yet
    error = error_of(core.on_message("b", NameRefused(claim, holder, OTHER, 5), 5))
    assert isinstance(error, AlreadyRegistered) and error.pid == OTHER and error.name == "x"


def test_a_claim_that_waits_gets_the_name_later() -> None:
    core = names()
    claim = request(core, waits=True)
    for voter in VOTERS:
        assert not core.on_message(voter, NameRefused(claim, (0, "m", 1), OTHER, 5), 3)
    core.on_message("a", NameGranted(claim, 1, 9), 100)
    assert len(sent(core.on_message("b", NameGranted(claim, 1, 8), 100), GrantConfirmation)) == 2


def test_without_a_majority_the_caller_is_told_in_time() -> None:
    core = names()
    claim = request(core, until_ms=1_500)
    core.on_message("a", NameGranted(claim, 1, 7), 3)
    assert core.deadline_ms() <= 1_500
    effects = core.on_tick(1_500)
    error = error_of(effects)
    assert isinstance(error, NoQuorum) and not error.maybe
    assert len(sent(effects, NameRelease)) == 3


def test_a_claim_that_was_granted_but_not_confirmed_may_have_been_seen() -> None:
    core = names()
    claim = request(core, until_ms=1_500)
    for voter in "ab":
        core.on_message(voter, NameGranted(claim, 1, 7), 3)
    error = error_of(core.on_tick(1_500))
    assert isinstance(error, NoQuorum) and error.maybe


def test_unregister_returns_when_a_majority_has_freed_the_name() -> None:
    core = names()
    claim = hold(core)
    assert isinstance(error_of(core.unregister("u", "x", OTHER, 5, 9_000)), NotRegistered)
    core.on_tick(22)  # the third voter is asked too
    assert len(sent(core.unregister("u", "x", HOLDER, 25, 9_000), NameRelease)) == 3
    assert core.on_message("a", NameReleased(claim), 26) == []
    assert core.on_message("b", NameReleased(claim), 27) == [Respond("u", None)]


def test_the_others_are_asked_when_the_quickest_majority_has_had_time_to_decide() -> None:
    core = names()
    core.on_tick(1_000)
    for voter in "cba":
        core.on_message(voter, LeaseRenewed(1_000, True), 1_005)
    effects = core.register("ref", "ticket", "x", HOLDER, None, 1_010, 9_000, waits=False)
    assert receivers(effects) == ["c", "b"]
    claim = sent(effects, NameRequest)[0].claim
    for answer in (NameGranted(claim, 1, 7), GrantConfirmed(claim)):
        for voter in "cb":
            core.on_message(voter, answer, 1_012)
    assert not sent(core.on_tick(1_029), NameRequest)
    effects = core.on_tick(1_030)
    assert receivers(effects) == ["a"] and sent(effects, NameRequest)[0].token == 7
    assert core.on_message("a", NameGranted(claim, 1, 8), 1_031) == []  # it knows the token


def test_a_voter_that_was_not_asked_yet_has_nothing_to_free() -> None:
    core = names()
    claim = hold(core)
    assert receivers(core.unregister("u", "x", HOLDER, 5, 9_000)) == ["a", "b"]
    assert core.on_message("a", NameReleased(claim), 6) == [Respond("u", None)]
    assert "x" not in [each.name for each in sent(core.on_tick(22), NameRequest)]


def test_token_grows_after_the_fast_clocked_voters_of_a_short_lock_restart() -> None:
    wall_ms = {"a": 1_000, "b": 900_000, "c": 1_000}  # b is a quarter of an hour ahead
    voters = {name: Voter(NO_BUG.limits, 0, partial(wall_ms.__getitem__, name), is_silent=False) for name in VOTERS}
    core = names()

    def run(effects: list[Effect], now_ms: int) -> int:
        """Exchange messages until nothing is left to send; return the token of the caller."""
        token = 0
        while effects:
            effect = effects.pop(0)
            if isinstance(effect, Respond):
                token = effect.value or 0
            elif isinstance(effect, Send) and effect.peer in voters:
                for answer in voters[effect.peer].on_message("n", effect.message, now_ms):
                    if isinstance(answer, Send):
                        effects += core.on_message(effect.peer, answer.message, now_ms)
        return token

    for voter in VOTERS:
        run(core.on_node_up(voter, 1), 1)
    first = run(core.register("ref", None, "x", HOLDER, None, 2, 9_000, waits=False), 2)
    run(core.unregister("u", "x", HOLDER, 3, 9_000), 3)
    run(core.on_tick(22), 22)
    voters["a"] = Voter(NO_BUG.limits, 23, partial(wall_ms.__getitem__, "a"), is_silent=False)
    core.on_node_down("b", 24)
    run(core.on_node_up("a", 25), 25)
    assert run(core.register("ref", None, "x", OTHER, None, 26, 9_000, waits=False), 26) > first >= 900_000 << 16


def test_a_voter_that_learned_of_a_claim_when_it_was_connected_has_to_free_it() -> None:
    core = names()
    hold(core)
    core.on_node_down("c", 4)
    core.on_node_up("c", 5)  # LeaseStart lists the claim
    assert receivers(core.unregister("u", "x", HOLDER, 6, 9_000)) == ["a", "b", "c"]


def test_a_lookup_asks_again_while_the_name_is_changing() -> None:
    core = names()
    query = sent(core.locate("ref", "x", 2, 9_000), HolderQuery)[0]
    core.on_message("a", HolderAnswer(query.query, 0, (1, "m", 1), OTHER, 0), 3)
    assert receivers(core.on_message("b", HolderAnswer(query.query, 0, None, None, 0), 4)) == ["c"]
    assert core.on_message("c", HolderAnswer(query.query, 0, (2, "m", 1), OTHER, 0), 4) == []
    assert {each.turn for each in sent(core.on_tick(24), HolderQuery)} == {1}
    core.on_message("c", HolderAnswer(query.query, 1, (1, "m", 1), OTHER, 5), 25)
    assert core.on_message("a", HolderAnswer(query.query, 1, (1, "m", 1), OTHER, 0), 25) == []
    answer = core.on_message("b", HolderAnswer(query.query, 1, (1, "m", 1), OTHER, 5), 25)
    assert answer == [Respond("ref", (OTHER, 5))]


def test_lookup_retries_without_a_silent_voter_and_waits_longer_for_a_distant_one() -> None:
    core = names()
    query = sent(core.locate("ref", "x", 2, 9_000), HolderQuery)[0].query
    asked_again_ms = []
    for turn, now_ms in enumerate((4, 24, 64)):
        core.on_message("a", HolderAnswer(query, turn, (1, "m", 1), OTHER, 5), now_ms)
        core.on_message("b", HolderAnswer(query, turn, None, None, 0), now_ms)
        asked_again_ms += [ms for ms in range(now_ms, now_ms + 100) if sent(core.on_tick(ms), HolderQuery)]
    assert asked_again_ms == [24, 64, 144]
    assert core.on_message("c", HolderAnswer(query, 3, None, None, 0), 150) == []
    assert core.on_message("b", HolderAnswer(query, 3, None, None, 0), 151) == [Respond("ref", None)]


# --- lists of voters


def test_lists_that_differ_by_two_voters_block_registration_until_the_peer_leaves() -> None:
    core = names()
    assert core.on_message("m", VoterList(("a", "b")), 2) == []
    assert core.on_message("m", VoterList(("a", "b", "d")), 2) != []
    error = error_of(core.register("ref", None, "x", HOLDER, None, 3, 9_000, waits=False))
    assert isinstance(error, VotersDiffer) and error.peer == "m"
    core.locate("ref", "x", 3, 4)
    assert isinstance(error_of(core.on_tick(4)), VotersDiffer)
    core.on_node_down("m", 4)
    request(core)


def test_a_voter_forgets_the_lists_of_nodes_that_have_left() -> None:
    core = StrongNames("test", Pid("a", 1, 0), VOTERS, NO_BUG.limits, 0, lambda: 0)
    for number in range(10):
        core.on_node_up(f"pod-{number}", 1)
        core.on_message(f"pod-{number}", VoterList(VOTERS), 1)
        core.on_node_down(f"pod-{number}", 2)
    assert core.voter is not None and list(core.voter.voters_of) == ["a"]


def test_nodes_notice_different_etcds_whichever_knows_its_own_first() -> None:
    one, other = (StrongNames("test", Pid(name, 1, 0), ("etcd",), NO_BUG.limits, 0, lambda: 0) for name in "nm")
    one.on_message("etcd", VoterIdentity("cluster 1"), 1)
    for core, peer in ((one, other), (other, one)):
        for told in sent(core.on_node_up(peer.node, 2), VoterList):
            assert peer.on_message(core.node, told, 2) == []  # the other one does not know yet
    (told,) = sent(other.on_message("etcd", VoterIdentity("cluster 2"), 3), VoterList)
    (back,) = sent(one.on_message("m", told, 3), VoterList)
    other.on_message("n", back, 3)
    for core in (one, other):
        assert isinstance(error_of(core.register("ref", None, "x", HOLDER, None, 4, 9_000, waits=False)), VotersDiffer)


def test_a_request_that_etcd_refuses_is_answered_at_once() -> None:
    core = names()
    core.leases.outside_voter = Unreachable()
    error = error_of(core.on_message("a", RequestRefused(request(core), "permission denied"), 3))
    assert isinstance(error, EtcdUnavailable) and "permission denied" in str(error)
    query = sent(core.locate("ref", "x", 4, 9_000), HolderQuery)[0].query
    assert "permission denied" in str(error_of(core.on_message("a", RequestRefused(query, "permission denied"), 5)))
    core.locate("ref", "x", 6, 7)
    assert "nobody listens" in str(error_of(core.on_tick(7)))


def test_a_node_without_a_list_votes_alone_until_it_meets_another() -> None:
    core = StrongNames("test", Pid("n", 1, 0), (), NO_BUG.limits, 0, lambda: 0)
    core.on_tick(0)
    replies = core.register("ref", None, "x", HOLDER, None, 1, 9_000, waits=False)
    assert Respond("ref", 1) in replies
    core.on_message("m", VoterList(()), 2)
    assert isinstance(error_of(core.register("ref", None, "y", HOLDER, None, 3, 9_000, waits=False)), VotersDiffer)


def test_a_grant_is_given_back_when_most_voters_are_lost_not_when_they_answer_late() -> None:
    core = names()
    claim = request(core)
    core.on_message("a", NameGranted(claim, 1, 7), 3)
    assert not sent(core.on_tick(4_000), NameRelease)
    for voter in "bc":
        core.on_node_down(voter, 4_001)
    assert sent(core.on_tick(6_000), NameRelease) == [NameRelease(claim)]


def test_claim_without_a_majority_is_requested_when_another_voter_connects() -> None:
    core = names()
    claim = core.register("ref", "ticket", "x", HOLDER, None, 2, None, waits=True)
    for voter in "bc":
        core.on_node_down(voter, 10)
    requests = sent(claim, NameRequest)[:1]
    now_ms, ticks_count, requests_count = 10, 0, 0
    while now_ms < 60_000:
        effects = [
            effect for each in requests for effect in core.on_message("a", NameGranted(each.claim, 1, 5), now_ms)
        ]
        effects += core.on_message("a", LeaseRenewed(now_ms, True), now_ms)
        now_ms = max(core.deadline_ms(), now_ms + 1)
        requests = sent(effects + core.on_tick(now_ms), NameRequest)
        requests_count += len(requests)
        ticks_count += 1
    assert requests_count == 0 and ticks_count < 100
    effects = core.on_node_up("b", now_ms) + core.on_tick(now_ms + 1_000)
    assert [each.name for each in sent(effects, NameRequest)] == ["x"]
