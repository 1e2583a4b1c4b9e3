"""Advertised endpoints: a peer on another host is never sent a loopback address, which would lead to itself.

a@box1 listens at 0.0.0.0:7100, and box1 is 127.0.1.1 here
  HELLO to a peer on this host           tcp://127.0.1.1:7100
  HELLO to a peer dialled at 10.0.0.6    tcp://10.0.0.5:7100      the address from which this host reaches the peer
"""

from dataclasses import replace
from functools import lru_cache

from zmqcluster.network.protocol.session.handshake import (
    DIALS,
    DUPLEX,
    RELAYED,
    Control,
    Hello,
    Neighbour,
    Neighbours,
    Welcome,
)
from zmqcluster.network.transport.addresses import is_loopback, source_address, tcp_address, tcp_endpoint


def as_seen_from(peer_endpoint: str, message: Control, *, is_everywhere: bool) -> Control:
    """Return ``message`` with the endpoints of this host as the peer reaches them.

    Args:
        peer_endpoint: where the peer was dialled.
        is_everywhere: whether this node listens at all addresses; else its endpoints stay as they are.
    """
    if peer_endpoint == RELAYED and isinstance(message, Hello | Welcome):
        return replace(message, node=replace(message.node, endpoints=(RELAYED,), gossip=()))
    if isinstance(message, Hello) and DIALS in message.node.capabilities and peer_endpoint.startswith("tcp://"):
        message = replace(message, node=replace(message.node, capabilities=(*message.node.capabilities, DUPLEX)))
    is_offer = isinstance(message, Hello | Welcome)
    if not (is_offer and is_everywhere) and not isinstance(message, Neighbours):
        return message
    theirs = tcp_address(peer_endpoint)
    if theirs is None or is_loopback(theirs[0]) or (address := source_address(theirs)) is None:
        return message
    if isinstance(message, Neighbours):
        nodes = tuple(_moved_neighbour(each, address) for each in message.nodes)
        return replace(message, nodes=nodes)
    assert isinstance(message, Hello | Welcome)
    node = message.node
    moved = replace(node, endpoints=_moved(node.endpoints, address), gossip=_moved(node.gossip, address))
    return replace(message, node=moved)


def as_dialled(endpoint: str, welcome: Welcome) -> Welcome:
    """Return the WELCOME of a duplex session with the address that has reached the node, which cannot know it."""
    if (dialled := tcp_address(endpoint)) is None:
        return welcome
    node = welcome.node
    gossip = tuple(tcp_endpoint(dialled[0], tcp[1]) if (tcp := tcp_address(each)) else each for each in node.gossip)
    return replace(welcome, node=replace(node, endpoints=(*node.endpoints[:-1], endpoint), gossip=gossip))


def moved_to(endpoint: str, endpoints: tuple[str, ...]) -> tuple[str, ...]:
    """Return the endpoints that the node at ``endpoint`` has named. A loopback address means its own host."""
    tcp = tcp_address(endpoint)
    return endpoints if tcp is None or is_loopback(tcp[0]) else _moved(endpoints, tcp[0])


@lru_cache(maxsize=1_024)
def _moved_neighbour(neighbour: Neighbour, address: str) -> Neighbour:
    """Cached, because every new peer is sent all others."""
    return replace(neighbour, endpoints=_moved(neighbour.endpoints, address))


def _moved(endpoints: tuple[str, ...], address: str) -> tuple[str, ...]:
    """Return the endpoints with ``address`` in place of loopback addresses."""
    here = ((endpoint, tcp_address(endpoint)) for endpoint in endpoints)
    return tuple(tcp_endpoint(address, tcp[1]) if tcp and is_loopback(tcp[0]) else endpoint for endpoint, tcp in here)
