"""Network cuts without root, for the command ``chaos``: ``CuttableTransport``.

    cut([b])    frames        stay in the sender, as if the network lost every packet; new dials never connect
                gossip        the subscription ends until the heal
                UDP probes    are dropped in both directions
    heal()      frames resume where they stopped, if the session has survived

It covers what this node sends, and what it subscribes to. For a full partition, each end cuts the other.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from zmqcluster.native.frame_io import CallableFrameSender, FrameReceiver, FrameSender
from zmqcluster.network.transport.interface import Dial, DialEvent, Endpoints, TransportHandler
from zmqcluster.network.transport.zeromq.transport import ZmqTransport
from zmqcluster.support.constants import ACCEPTED


@dataclass(frozen=True, slots=True)
class CutPeer:
    """A node that cannot be reached, and all endpoints at which it accepts frames."""

    name: str
    endpoints: tuple[str, ...]


class CuttableTransport(ZmqTransport):
    """See ``interface.Transport``."""

    _cut_names: frozenset[str] = frozenset()
    _cut_endpoints: frozenset[str] = frozenset()

    def cut(self, peers: Iterable[CutPeer]) -> None:
        """Lose everything between this node and ``peers``, and nothing else, until the next ``cut``."""
        peers = list(peers)
        self._cut_names = frozenset(peer.name for peer in peers)
        self._cut_endpoints = frozenset(endpoint for peer in peers for endpoint in peer.endpoints)
        for endpoint, node in self._subscribed.items():
            if node in self._cut_names:
                super().unsubscribe(endpoint)
            else:
                super().subscribe(endpoint, node)
                if endpoint in self._published_to:
                    super().publish_to(endpoint, node)
        for answer, node in list(self._answers.items()):
            if node in self._cut_names:
                answer.hold()
            else:
                answer.release()
        for dial in list(self._dials):
            if self.is_cut(dial.endpoint):
                dial.hold()
            else:
                dial.release()

    def heal(self) -> None:
        """End the cut."""
        self.cut([])

    # --- interface.Transport

    async def open(self, handler: TransportHandler) -> Endpoints:
        self._subscribed: dict[str, str] = {}  # the node that publishes at each endpoint, cut or not
        self._published_to: set[str] = set()  # those of them that get this node's gossip
        return await super().open(_CutHandler(handler, self.is_cut))

    def is_cut(self, endpoint: str) -> bool:
        return endpoint in self._cut_endpoints

    def dial(
        self,
        endpoint: str,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
        node: str = "",
        is_duplex: bool = False,
    ) -> Dial:
        if self.is_cut(endpoint):
            return _LostDial(endpoint)
        return super().dial(endpoint, on_event, on_reply, node, is_duplex)

    def answer(self, source: bytes, on_event: Callable[[DialEvent], None], node: str = "") -> Dial:
        return _LostDial(ACCEPTED) if node in self._cut_names else super().answer(source, on_event, node)

    def publish_to(self, endpoint: str, node: str = "") -> None:
        self._published_to.add(endpoint)
        if node not in self._cut_names:
            super().publish_to(endpoint, node)

    def subscribe(self, endpoint: str, node: str = "") -> None:
        self._subscribed[endpoint] = node
        if node not in self._cut_names:
            super().subscribe(endpoint, node)

    def unsubscribe(self, endpoint: str) -> None:
        self._subscribed.pop(endpoint, None)
        self._published_to.discard(endpoint)
        super().unsubscribe(endpoint)

    def send_udp_probe(self, endpoint: str, datagram: bytes) -> None:
        if not self.is_cut(endpoint):
            super().send_udp_probe(endpoint, datagram)


class _LostDial:
    """A dial whose packets are lost. The session layer times it out, and dials again."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.frame_sender: FrameSender = CallableFrameSender(lambda _: False)

    def established(self, source: bytes = b"") -> None:
        pass

    def close(self) -> None:
        pass


class _CutHandler:
    """Passes on what the transport receives, without the datagrams of cut peers."""

    def __init__(self, handler: TransportHandler, is_cut: Callable[[str], bool]) -> None:
        self.on_gossip, self.on_refused = handler.on_gossip, handler.on_refused
        self._handler = handler
        self._is_cut = is_cut

    @property
    def frame_receiver(self) -> FrameReceiver:
        return self._handler.frame_receiver

    def on_datagram(self, datagram: bytes, source: str) -> None:
        if not self._is_cut(source):
            self._handler.on_datagram(datagram, source)

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None:
        if not self._is_cut(source):
            self._handler.on_datagram_threadsafe(datagram, source)
