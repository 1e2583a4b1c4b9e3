"""Records of other nodes: found by name and connection, limited in number, and removed when they are empty."""

import pytest

from tests.support.protocols.sessions import FROM_B, A, hello, hello_sent, session
from zmqcluster.network.protocol.session.session import Session
from zmqcluster.network.protocol.session.session_events import ConnectRequested
from zmqcluster.runtime.connections import peers as module
from zmqcluster.runtime.connections.peers import PeerRecords


def make_session(name: str) -> Session:
    return session(A, name)


def test_get_or_add_twice_then_one_record() -> None:
    peers = PeerRecords(make_session)
    assert peers.get("b@h") is None
    assert peers.get_or_add("b@h") is peers.get_or_add("b@h") is peers.get("b@h")


def test_bind_twice_then_found_by_the_last_connection_only() -> None:
    peers = PeerRecords(make_session)
    peer = peers.get_or_add("b@h")
    peers.bind(peer, b"first")
    peers.bind(peer, b"second")
    assert (peers.by_source(b"first"), peers.by_source(b"second")) == (None, peer)
    peers.unbind(peer)
    assert peers.by_source(b"second") is None


def test_active_records_are_listed_oldest_first_and_idle_ones_are_not() -> None:
    peers = PeerRecords(make_session)
    first, second, up, idle = records = [peers.get_or_add(f"{name}@h") for name in "pqrs"]
    for peer in reversed(records):
        peers.activate(peer)
        if peer is not idle:
            peer.session.on(ConnectRequested(("tcp://10.0.0.9:1",)), 0)
    assert peers.active_except({up.name}) == [first, second]
    assert peers.active_except(()) == [first, second, up]


def test_peer_without_an_offer_then_removed_unless_it_is_being_dialled() -> None:
    peers = PeerRecords(make_session)
    unknown, known, dialled = (peers.get_or_add(name) for name in ("s@h", "k@h", "d@h"))
    known.session = session()
    known.session.on(hello(), 0, FROM_B)
    known.session.on(hello(8, 2, to="wrong"), 0, FROM_B)
    dialled.session.on(ConnectRequested(("tcp://10.0.0.9:1",)), 0)
    for peer in (unknown, known, dialled):
        peers.remove_if_unknown(peer)
    assert peers.all() == [known, dialled]


def test_removed_record_then_it_cannot_remove_its_successor() -> None:
    peers = PeerRecords(make_session)
    old = peers.get_or_add("b@h")
    peers.remove_if_unknown(old)
    new = peers.get_or_add("b@h")
    peers.remove_if_unknown(old)
    assert peers.get("b@h") is new


def test_too_many_records_then_an_idle_one_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "PEERS_MAX", 2)
    peers = PeerRecords(lambda name: hello_sent() if name == "busy@h" else make_session(name))
    for name in ("busy@h", "idle@h", "new@h"):
        peers.get_or_add(name)
    assert [peer.name for peer in peers.all()] == ["busy@h", "new@h"]


def test_ended_peers_then_only_names_that_never_return_are_removed() -> None:
    peers = PeerRecords(make_session)
    names = ["b@h", "script-client-1-0000aa@h", "top-1-0000aa@h", "returned-client-1-0000aa@h"]
    for name in names:
        peers.get_or_add(name).on_up(is_transient=True)
        peers.get_or_add(name).left_ms = 5
        peers.on_ended(name, 5)
    peers.get_or_add(names[-1]).left_ms = 6
    peers.remove_ended(4 + module.ENDED_MS)
    assert len(peers) == len(names)
    peers.remove_ended(5 + module.ENDED_MS)
    assert [peer.name for peer in peers.all()] == [names[0], names[-1]]


def test_ended_node_with_a_name_like_that_of_a_command_then_it_is_kept() -> None:
    peers = PeerRecords(make_session)
    node = peers.get_or_add("worker-3-a1b2c3@h")
    node.on_up(is_transient=False)
    peers.on_ended(node.name, 5)
    peers.remove_ended(5 + module.ENDED_MS)
    assert peers.all() == [node]


def test_removed_clients_then_the_newest_are_still_known_to_only_dial(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a call to such a client dials its host, and may time out instead of raising NoConnectionError."""
    peers = PeerRecords(make_session)
    monkeypatch.setattr(module, "PEERS_MAX", 3)
    names = [f"client-{pid}-0000aa@h" for pid in range(5)]
    for name in names:
        client = peers.get_or_add(name)
        client.on_up(is_transient=True)
        client.only_dials = name != names[-1]
        peers.on_ended(name, 5)
        peers.remove_ended(5 + module.ENDED_MS)
    assert not peers.all()
    assert [peers.get_or_add(name).only_dials for name in names] == [False, True, True, True, False]


def test_removed_clients_then_only_the_newest_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    peers = PeerRecords(make_session)
    monkeypatch.setattr(module, "REMOVED_MAX", 2)
    names = [f"client-{pid}-0000aa@h" for pid in range(4)]
    for name in names:
        client = peers.get_or_add(name)
        client.on_up(is_transient=True)
        client.only_dials = name == names[0]
        peers.on_ended(name, 5)
    peers.remove_ended(5 + module.ENDED_MS)
    assert [peers.was_removed(name) for name in names] == [True, False, True, True]
