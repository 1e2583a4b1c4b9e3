"""The verdicts of a close, for all combinations of facts."""

from itertools import product

import pytest

from zmqcluster.runtime.broadcasts.protocol.verdicts import CloseFacts, Contact, PeerFacts, Verdict, judge

DONE, WAIT, WARN, FAIL = Verdict
CLOSES = [CloseFacts(*flags) for flags in product([False, True], repeat=len(CloseFacts._fields))]
FLAGS = list(product([False, True], repeat=len(PeerFacts._fields) - 2))
CASES = [(PeerFacts("b", contact, *flags), close) for contact in Contact for flags in FLAGS for close in CLOSES]
MET_OR_NOT = (Contact.CONNECTED, Contact.LOST, Contact.UNMET)


def verdicts(is_chosen):
    return {judge(peer, close) for peer, close in CASES if is_chosen(peer, close)}


@pytest.mark.parametrize(("can_wait", "expected"), [(True, WAIT), (False, FAIL)])
def test_bus_never_succeeds_while_a_running_peer_lacks_a_message(can_wait, expected):
    def is_chosen(peer, close):
        is_running = peer.contact is Contact.CONNECTED or (peer.contact in MET_OR_NOT and peer.is_running)
        return close.is_bus and close.can_wait == can_wait and is_running and peer.lacks_message and not peer.is_late

    assert verdicts(is_chosen) == {expected}


def test_peer_that_lacks_nothing_is_neither_awaited_nor_reported():
    assert verdicts(lambda peer, _: peer.contact in MET_OR_NOT and not (peer.lacks_message or peer.has_gap)) == {DONE}


def test_peer_that_has_ended_is_neither_awaited_nor_reported():
    def has_ended(peer, _):
        is_absent = peer.contact in (Contact.LOST, Contact.UNMET)
        return is_absent and not (peer.is_running or peer.may_be_running or peer.has_gap)

    assert verdicts(has_ended) == {DONE}


def test_close_that_cannot_wait_has_an_outcome():
    assert verdicts(lambda _, close: not close.can_wait) == {DONE, WARN, FAIL}


def test_gap_fails_a_bus_although_the_peer_has_acknowledged_everything():
    def has_gap(peer, close):
        return peer.contact is Contact.CONNECTED and peer.has_gap and close.is_bus and not close.can_wait

    assert verdicts(has_gap) == {FAIL}


@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        (PeerFacts("b", Contact.CONNECTED), (FAIL, FAIL, DONE, DONE)),
        (PeerFacts("b", Contact.CONNECTED, is_late=True), (DONE, DONE, DONE, DONE)),
        (PeerFacts("b", Contact.LOST), (FAIL, FAIL, WARN, FAIL)),
        (PeerFacts("b", Contact.LOST, is_client=True), (DONE, FAIL, DONE, FAIL)),
        (PeerFacts("b", Contact.LOST, is_in_cluster=False), (FAIL, DONE, WARN, DONE)),
        (PeerFacts("b", Contact.UNMET), (WARN, WARN, WARN, FAIL)),
        (PeerFacts("b", Contact.FAILED), (FAIL, FAIL, WARN, FAIL)),
        (PeerFacts("b", Contact.LISTED), (WARN, FAIL, WARN, FAIL)),
    ],
)
def test_outcome_for_a_listening_bus_a_client_bus_a_node_and_a_client(peer, expected):
    closes = [CloseFacts(is_bus, is_client, False, False) for is_bus in (True, False) for is_client in (False, True)]
    assert tuple(judge(peer, close) for close in closes) == expected
