"""The probes of a tunnel, whose answers may overtake each other through different nodes."""

from __future__ import annotations

from tests.support.protocols.sessions import description
from zmqcluster.network.protocol.session.handshake import DIALS
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.runtime.connections.relay.protocol import ACK, UP, Packet
from zmqcluster.runtime.connections.relay.tunnels import Tunnels


class End:
    """A client that reaches ``peer`` through the nodes ``fast`` and ``slow``."""

    def __init__(self, name: str, peer: str) -> None:
        self.name = name
        self.sent: list[Packet] = []
        own = description(name)
        self.tunnels = Tunnels(own, lambda _, packet: self.sent.append(packet), lambda *_: None, print, print)
        for node in ("fast", "slow"):
            self.tunnels.on_packet(node, Packet(UP, peer, 0, 1, [[DIALS], []]))

    def probe(self) -> Packet:
        for _ in range(2):  # a frame is overdue at the second check
            self.tunnels.check()
        return self.sent[-1]._replace(peer=self.name)

    def answer(self, probe: Packet) -> Packet:
        self.tunnels.on_packet("slow", probe)
        return self.sent[-1]._replace(peer=self.name)


async def test_only_a_probe_after_an_ack_shows_that_the_peer_has_dropped_its_end(node) -> None:
    sender, receiver = End("x@h", "y@h"), End("y@h", "x@h")
    events: list[DialEvent] = []
    tunnel = sender.tunnels.dial("y@h", events.append, print)
    for frame in (b"first", b"second"):
        tunnel.frame_sender.push_bytes(frame)
    early_answer = receiver.answer(sender.probe())
    sender.tunnels.on_packet("fast", Packet(ACK, "y@h", tunnel.number, 1))
    probe = sender.probe()

    sender.tunnels.on_packet("slow", early_answer)
    assert events == []
    sender.tunnels.on_packet("slow", receiver.answer(probe))
    assert events == [DialEvent.DISCONNECTED]


def checks_that_probe(end: End, checks_count: int) -> list[int]:
    found = []
    for check in range(checks_count):
        end.sent.clear()
        end.tunnels.check()
        found += [check] * len(end.sent)
    return found


async def test_probes_of_an_overdue_frame_back_off_until_it_is_acknowledged(node) -> None:
    """A probe at every check would keep a busy node too busy to forward the frames."""
    sender = End("x@h", "y@h")
    tunnel = sender.tunnels.dial("y@h", lambda _: None, print)
    for frame in (b"first", b"second"):
        tunnel.frame_sender.push_bytes(frame)
    assert checks_that_probe(sender, 100) == [1, 2, 4, 8, 16, 32, 64, 96]

    sender.tunnels.on_packet("fast", Packet(ACK, "y@h", tunnel.number, 1))
    assert checks_that_probe(sender, 5) == [1, 2, 4]
