"""The transport's part of a duplex session: the acceptor answers on the dialler's connection, and gets its gossip."""

import asyncio
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.transport import transport_network
from tests.support.transport.transport_network import RecordingDial, RecordingNode, TransportNetwork
from zmqcluster.network.transport.interface import GOSSIP_BYTES_MAX, Dial, DialEvent
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.network.transport.zeromq.cuttable_transport import CutPeer, CuttableTransport
from zmqcluster.network.transport.zeromq.sockets import GOSSIP_DOMAIN, ServerSocket


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[TransportNetwork]:
    monkeypatch.setattr(transport_network, "ZmqTransport", CuttableTransport)
    with tempfile.TemporaryDirectory(prefix="zmqcluster-") as folder:
        yield TransportNetwork("tcp-cookie", Path(folder))


class Duplex(NamedTuple):
    client: RecordingNode
    node: RecordingNode
    dial: RecordingDial
    answer: Dial
    events: list[DialEvent]  # of the answer


async def connect(network: TransportNetwork) -> Duplex:
    client, node = await network.open("c"), await network.open("a")
    dial = await RecordingDial(client, node.frame_endpoint, is_duplex=True).connected()
    dial.established(b"node")
    assert dial.push(b"hello")
    await network.until(lambda: node.sources)
    events: list[DialEvent] = []
    answer = node.transport.answer(node.sources.pop(), events.append, client.name)
    await eventually(lambda: events)
    return Duplex(client, node, dial, answer, events)


async def publish_until_received(client: RecordingNode, node: RecordingNode, frame: bytes) -> None:
    await eventually(lambda: frame in node.gossip or client.transport.publish(frame))


@on_loop
async def test_unread_answers_arrive_before_the_end_of_the_connection(network: TransportNetwork) -> None:
    client, node, dial, answer, _ = await connect(network)
    frames = [b"%d" % number for number in range(3_000)]  # more than a batch
    for number, frame in enumerate(frames, 1):
        assert answer.frame_sender.push_bytes(frame)
        if number % 500 == 0:
            time.sleep(0.1)  # the client's loop is blocked
    await node.transport.close()
    time.sleep(0.1)
    await dial.until(DialEvent.DISCONNECTED)
    assert (client.frames, client.sources) == (frames, {b"node"})


@on_loop
async def test_unread_frames_arrive_before_the_end_of_the_answer(
    network: TransportNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last of them may be a goodbye. With one frame in each slow turn, the node is overloaded."""
    monkeypatch.setattr("zmqcluster.network.transport.zeromq.router_socket.DRAIN_FRAMES_MAX", 1)
    _, node, dial, _, events = await connect(network)
    frames = [b"%d" % number for number in range(12)]
    assert all(map(dial.push, frames))
    time.sleep(0.5)  # the node's loop is blocked
    dial.close()
    async with asyncio.timeout(30):
        while DialEvent.DISCONNECTED not in events:
            time.sleep(0.02)
            await asyncio.sleep(0)
    assert node.frames == [b"hello", *frames]


@on_loop
async def test_answer_ends_with_its_connection(network: TransportNetwork) -> None:
    _, _, dial, answer, events = await connect(network)
    dial.close()
    await eventually(lambda: not answer.frame_sender.push_bytes(b"frame"))
    await eventually(lambda: events[-1] is DialEvent.DISCONNECTED)


@on_loop
async def test_cut_holds_answers_until_the_heal(network: TransportNetwork) -> None:
    client, node, _, answer, events = await connect(network)
    assert isinstance(node.transport, CuttableTransport)
    node.transport.cut([CutPeer(client.name, ())])
    later = node.transport.answer(node.sources.pop(), events.append, client.name)
    assert not any(each.frame_sender.push_bytes(b"cut") for each in (answer, later))
    node.transport.heal()
    assert events == [DialEvent.CONNECTED, DialEvent.WRITABLE]
    assert answer.frame_sender.push_bytes(b"healed")
    await network.until(lambda: client.frames == [b"healed"])


@on_loop
async def test_gossip_goes_up_also_after_a_cut(network: TransportNetwork) -> None:
    client, node = await network.open("c"), await network.open("a")
    assert isinstance(client.transport, CuttableTransport)
    client.transport.subscribe(node.gossip_endpoint, node.name)
    client.transport.publish_to(node.gossip_endpoint, node.name)
    await publish_until_received(client, node, b"first")
    client.transport.cut([CutPeer(node.name, ())])
    client.transport.heal()
    await publish_until_received(client, node, b"healed")
    client.transport.publish(longest := b"x" * GOSSIP_BYTES_MAX)
    await network.until(lambda: longest in node.gossip)
    assert set(node.gossip) == {b"first", b"healed", longest}  # and no subscription


@pytest.mark.parametrize("encryption", ["curve", "none"])
@on_loop
async def test_gossip_with_another_cookie_is_refused(network: TransportNetwork, encryption: str) -> None:
    node = await network.open("a", encryption=encryption)
    stranger = await network.open("s", encryption=encryption, cookie="another cookie")
    stranger.transport.publish_to(node.gossip_endpoint)
    await eventually(lambda: stranger.transport.publish(b"stranger") or node.refused)
    member = await network.open("c", encryption=encryption)
    member.transport.publish_to(node.gossip_endpoint)
    await publish_until_received(member, node, b"member")
    assert set(node.gossip) == {b"member"}


@on_loop
async def test_heartbeat_thread_pauses_while_its_socket_is_bound_again(
    network: TransportNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    keyring = Keyring(transport_network.COOKIE)
    node = await network.open("a", cookie=keyring)
    heartbeats, bind = node.transport._opened().gossip.heartbeats, ServerSocket._bind  # type: ignore[attr-defined]
    was_running: list[bool] = []

    def recording_bind(server: ServerSocket, endpoint: str, fd: int) -> None:
        if server._domain == GOSSIP_DOMAIN:
            was_running.append(heartbeats.is_running)
        bind(server, endpoint, fd)

    monkeypatch.setattr(ServerSocket, "_bind", recording_bind)
    keyring.add("another cookie")
    keyring.use("another cookie")
    assert set(was_running) == {False}
    client = await network.open("c", cookie="another cookie")
    client.transport.publish_to(node.gossip_endpoint)
    await publish_until_received(client, node, b"renewed")
