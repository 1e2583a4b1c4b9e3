"""What a node tells a peer of the endpoints of its host."""

from dataclasses import replace

import pytest

from zmqcluster.network.protocol.session.handshake import Hello, Neighbour, Neighbours, NodeDescription, Ready
from zmqcluster.runtime.connections import session_driver
from zmqcluster.runtime.connections.session_driver import as_seen_from

HERE = ("ipc:///run/a.ipc", "tcp://127.0.1.1:7100")
FROM_ELSEWHERE = ("ipc:///run/a.ipc", "tcp://10.0.0.5:7100")
NODE = NodeDescription("a@box1", 1, "zmqcluster", endpoints=HERE, gossip=("tcp://127.0.1.1:17100",))
HELLO = Hello(NODE, "b@box2", 1, 1)
PEER = "tcp://10.0.0.6:7100"


@pytest.fixture(autouse=True)
def routed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_driver, "source_address", lambda address: "10.0.0.5")


def test_peer_elsewhere_then_the_address_from_which_it_is_dialled() -> None:
    seen = as_seen_from(PEER, HELLO, is_everywhere=True)
    moved = replace(NODE, endpoints=FROM_ELSEWHERE, gossip=("tcp://10.0.0.5:17100",))
    assert seen == replace(HELLO, node=moved)


@pytest.mark.parametrize("peer", ["ipc:///run/b.ipc", "tcp://127.0.1.1:7102", "tcp://[::1]:7102"])
def test_peer_on_this_host_then_unchanged(peer: str) -> None:
    assert as_seen_from(peer, HELLO, is_everywhere=True) is HELLO


def test_node_that_listens_at_a_loopback_address_only_then_unchanged() -> None:
    assert as_seen_from(PEER, HELLO, is_everywhere=False) is HELLO


def test_neighbours_on_this_host_then_their_loopback_addresses_are_replaced_too() -> None:
    others = (Neighbour("c@box1", 1, HERE), Neighbour("d@box4", 1, ("tcp://10.0.0.8:7100",)))
    seen = as_seen_from(PEER, Neighbours(7, others), is_everywhere=False)
    assert seen == Neighbours(7, (replace(others[0], endpoints=FROM_ELSEWHERE), others[1]))


def test_without_a_route_and_for_other_messages_then_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    ready = Ready("a@box1", 1)
    assert as_seen_from(PEER, ready, is_everywhere=True) is ready
    monkeypatch.setattr(session_driver, "source_address", lambda address: None)
    assert as_seen_from(PEER, HELLO, is_everywhere=True) is HELLO
