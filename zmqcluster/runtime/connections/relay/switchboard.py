"""The relay of a node, for peers that only dial: it tells them who else is connected, and forwards their packets."""

from collections.abc import Callable, Mapping

from zmqcluster.network.protocol.session.handshake import DIALS, MESH, NodeDescription
from zmqcluster.runtime.connections.relay.protocol.packets import DIED, DOWN, UP, Packet


class Switchboard:
    """``up`` are the peers with a session. ``send`` sends a packet to one of them."""

    def __init__(
        self, own: NodeDescription, up: Mapping[str, NodeDescription], send: Callable[[str, Packet], None]
    ) -> None:
        self._told = (DIALS, MESH) if MESH in own.capabilities else (DIALS,)
        self._up, self._send = up, send
        self._diallers: dict[str, None] = {}

    def on_up(self, node: NodeDescription) -> None:
        for each in self._diallers:
            self._introduce(node, each)
        if DIALS in node.capabilities:
            self._diallers[node.name] = None
            for other in self._up.values():
                self._introduce(other, node.name)

    def on_down(self, peer: str) -> None:
        self._diallers.pop(peer, None)
        for each in self._diallers:
            self._send(each, Packet(DOWN, peer))

    def on_died(self, peer: str, incarnation: int) -> None:
        for each in self._diallers:
            self._send(each, Packet(DIED, peer, 0, incarnation))

    def on_packet(self, sender: str, packet: Packet) -> None:
        if sender in self._diallers and packet.peer in self._diallers and packet.kind not in (UP, DOWN, DIED):
            self._send(packet.peer, packet._replace(peer=sender))

    def _introduce(self, node: NodeDescription, to: str) -> None:
        if node.name != to and (capabilities := [each for each in self._told if each in node.capabilities]):
            self._send(to, Packet(UP, node.name, 0, node.incarnation, [capabilities, list(node.endpoints)]))
