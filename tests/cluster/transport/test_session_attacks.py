"""Attacks on the session of two nodes: replays, tampering, forged replies, impostors, downgrades."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import signal
import struct
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest
import zmq

from tests.support.loops import eventually, on_loop
from tests.support.node_process import free_port
from tests.support.nodes.socket_cluster import SocketCluster
from tests.support.nodes.socket_cluster import cluster as cluster
from tests.support.platforms import needs_proc
from tests.support.transport.tampering_proxy import Change, TamperingProxy
from tests.support.transport.target_node import Counter, TargetNode
from tests.support.transport.zmtp import ZmtpConnection, greeting, ready
from zmqcluster.core import encode
from zmqcluster.network.protocol.session.handshake import Hello, NodeDescription
from zmqcluster.network.transport.security.auth_mechanisms import Encryption, server_credentials
from zmqcluster.network.transport.security.keyring import derive_key
from zmqcluster.network.transport.security.mutual_auth import Identity, Prover
from zmqcluster.network.transport.zeromq.sockets import FRAMES_DOMAIN, authenticate_client
from zmqcluster.network.wire.control_messages import encode_control
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import send

pytestmark = pytest.mark.cluster

COOKIE = "the cookie of the target"
ENCRYPTIONS: tuple[Encryption, ...] = ("curve", "none")
each_encryption = pytest.mark.parametrize("encryption", ENCRYPTIONS)


@pytest.fixture(scope="module", params=ENCRYPTIONS)
def target(request: pytest.FixtureRequest) -> Iterator[TargetNode]:
    """A node whose name has the port of a proxy."""
    with TargetNode(port=free_port(), cookie=COOKIE, encryption=request.param) as target:
        yield target


class NumberSender:
    """Sends the numbers from 1 on to the target's counter, over one session after the other."""

    def __init__(self, node: Node, target: TargetNode) -> None:
        self.sent_count = 0
        self._target = target.name
        self._node = node
        self._is_over = False

    def start(self) -> None:
        self._node.scheduler.spawn(self._send())

    async def _send(self) -> None:
        while not self._is_over:
            self.sent_count += 1
            send(("counter", self._target), self.sent_count)
            await asyncio.sleep(0.002)

    async def take_received(self) -> list[int]:
        """Return the numbers that arrived since the last call."""
        result: asyncio.Future[list[int]] = asyncio.get_running_loop().create_future()

        async def call() -> None:
            try:
                result.set_result(await Counter.at(("counter", self._target)).take())
            except Exception as error:
                result.set_exception(error)

        self._node.scheduler.spawn(call())
        return await result

    def end(self) -> None:
        self._is_over = True


async def connect_through(
    proxy: TamperingProxy, cluster: SocketCluster, target: TargetNode
) -> tuple[Node, NumberSender]:
    node = await cluster.start("h", cookie=COOKIE, encryption=target.encryption)
    assert await node.connect(target.name)
    sender = NumberSender(node, target)
    await sender.take_received()  # those of an earlier test
    sender.start()
    await eventually(lambda: sender.sent_count > 50)
    assert proxy.recorded
    return node, sender


@on_loop
async def test_replayed_session_is_refused(cluster: SocketCluster, target: TargetNode) -> None:
    async with TamperingProxy(target.port, target.frame_address) as proxy:
        _, sender = await connect_through(proxy, cluster, target)

        def replay(recording: bytes, step_bytes: int) -> None:
            with ZmtpConnection(target.frame_address) as connection:
                for start in range(0, len(recording), step_bytes):
                    if not connection.send(recording[start : start + step_bytes]):
                        break
                assert connection.is_closed_by_peer()

        for recording, step_bytes in itertools.product(map(bytes, proxy.recorded), (64, 2**20)):
            await asyncio.to_thread(replay, recording, step_bytes)
        sender.end()
        assert await sender.take_received() == list(range(1, sender.sent_count + 1))
        assert cluster.events["h"] == ["up t"]


MANIPULATIONS: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "duplicated": lambda frames: [frames[0], frames[1], *frames[1:]],
    "swapped": lambda frames: [frames[0], frames[2], frames[1], *frames[3:]],
    "left out": lambda frames: [frames[0], *frames[2:]],
    "repeated later": lambda frames: [*frames, frames[0]],
    "changed bit": lambda frames: [frames[0], frames[1][:-1] + bytes((frames[1][-1] ^ 1,)), *frames[2:]],
}


def once(manipulate: Callable[[list[bytes]], list[bytes]]) -> Change:
    """Manipulate the first four frames, and forward the others unchanged."""
    held: list[bytes] = []
    is_done = False

    def change(frames: list[bytes]) -> list[bytes]:
        nonlocal is_done
        if is_done:
            return frames
        held.extend(frames)
        is_done = len(held) >= 4
        return manipulate(held) if is_done else []

    return change


@pytest.mark.parametrize("manipulation", MANIPULATIONS)
@on_loop
async def test_manipulated_frames_end_the_session_and_no_message_arrives_twice_or_changed(
    cluster: SocketCluster, target: TargetNode, manipulation: str
) -> None:
    if manipulation == "changed bit" and target.encryption == "none":
        return  # not detected: see SECURITY.md
    async with TamperingProxy(target.port, target.frame_address) as proxy:
        node, sender = await connect_through(proxy, cluster, target)
        proxy.change = once(MANIPULATIONS[manipulation])
        await eventually(lambda: any(event.startswith("down") for event in cluster.events["h"]))
        async with asyncio.timeout(10):
            while not await node.connect(target.name, timeout_s=1):
                pass
        count = sender.sent_count
        await eventually(lambda: sender.sent_count > count + 20)
        sender.end()
        received = await sender.take_received()
        assert received == sorted(set(received))
        assert set(received) <= set(range(1, sender.sent_count + 1))
        assert received[-1] == sender.sent_count


def data_frame(epoch: int, sequence: int, envelope: bytes) -> bytes:
    return struct.pack(">BQQQQ", 1, epoch, sequence, 0, 0) + struct.pack(">I", len(envelope)) + envelope


@on_loop
async def test_forged_reply_from_another_connection_is_dropped(cluster: SocketCluster) -> None:
    """The forger has the cookie, and even knows the epoch."""
    caller = await cluster.start("c", cookie=COOKIE)
    answer: asyncio.Future[object] = asyncio.get_running_loop().create_future()

    async def call(target: TargetNode) -> None:
        answer.set_result(await Counter.at(("counter", target.name)).echo("the truth"))

    with TargetNode(cookie=COOKIE) as target, zmq.Context() as context, context.socket(zmq.DEALER) as attacker:
        assert await caller.connect(target.name)
        connection = caller.scheduler.connection_to(target.name)
        assert connection is not None
        attacker.linger = 0
        authenticate_client(attacker, server_credentials("curve", derive_key(COOKIE)), FRAMES_DOMAIN)
        attacker.connect(caller.endpoints[1])
        os.kill(target.pid, signal.SIGSTOP)  # the true answer must come later
        caller.scheduler.spawn(call(target))
        for number, sequence in itertools.product(range(1, 20), range(1, 5)):
            reply = bytes((6, number)) + encode("a lie")
            attacker.send(data_frame(connection.epoch, sequence, reply))
        await eventually(lambda: caller.scheduler.foreign_frames >= 19 * 4)
        assert not answer.done()
        os.kill(target.pid, signal.SIGCONT)
        assert await answer == "the truth"


@each_encryption
@on_loop
async def test_nodes_with_another_cookie_cannot_connect(cluster: SocketCluster, encryption: Encryption) -> None:
    a = await cluster.start("a", cookie=COOKIE, encryption=encryption)
    b = await cluster.start("b", cookie=COOKIE, encryption=encryption)
    assert await a.connect(str(b.name))
    for letter in "xyz":
        stranger = await cluster.start(letter, cookie=f"of {letter}", encryption=encryption)
        assert not await stranger.connect(str(a.name), timeout_s=2)
        assert not await a.connect(str(stranger.name), timeout_s=2)
        assert stranger.nodes() == []
    assert (a.nodes(), b.nodes()) == ([str(b.name)], [str(a.name)])
    assert cluster.events["a"] == ["up b"]
    await eventually(lambda: a.counters["auth_failed"] >= 3)


def member_socket(
    context: zmq.Context[zmq.Socket[bytes]], encryption: Encryption, target: TargetNode
) -> zmq.Socket[bytes]:
    """Connect to the target with the cookie, or with an auth token."""
    socket = context.socket(zmq.DEALER)
    socket.linger = 1_000
    authenticate_client(socket, server_credentials(encryption, derive_key(COOKIE)), FRAMES_DOMAIN)
    socket.connect(f"tcp://{target.frame_address[0]}:{target.frame_address[1]}")
    return socket


@needs_proc
@each_encryption
@on_loop
async def test_garbage_of_a_member_ends_no_other_session(cluster: SocketCluster, encryption: Encryption) -> None:
    chance = random.Random(7)
    with TargetNode(cookie=COOKIE, encryption=encryption) as target:
        node = await cluster.start("h", cookie=COOKIE, encryption=encryption)
        assert await node.connect(target.name)
        before_bytes = target.memory_bytes()
        sender = NumberSender(node, target)
        sender.start()

        def attack() -> None:
            with zmq.Context() as context, member_socket(context, encryption, target) as socket:
                for kind in range(256):
                    for size_bytes in (0, 1, 40, 5_000, 20_000):
                        socket.send(bytes((kind,)) + chance.randbytes(size_bytes))
                socket.send(b"")
                for _ in range(50):
                    socket.send(bytes((chance.randrange(12),)) + bytes(1_000_000))
                    socket.send_multipart([chance.randbytes(10)] * 100)

        await asyncio.to_thread(attack)
        sender.end()
        assert await sender.take_received() == list(range(1, sender.sent_count + 1))
        assert cluster.events["h"] == ["up t"]
        assert target.memory_bytes() - before_bytes < 64 * 1024 * 1024


def hello_of(name: str, incarnation: int, to: str) -> bytes:
    node = NodeDescription(
        name, incarnation, "zmqcluster", endpoints=("tcp://127.0.0.1:9",), gossip=("tcp://127.0.0.1:9",)
    )
    return encode_control(Hello(node, to, 1, 10**6))


@pytest.mark.parametrize("proves", [False, True], ids=["token only", "authenticated as another node"])
@on_loop
async def test_impostor_does_not_end_the_session_of_the_node_it_names(cluster: SocketCluster, proves: bool) -> None:
    """Without encryption, a connection with an auth token is open but not authenticated."""
    with TargetNode(cookie=COOKIE, encryption="none") as target:
        node = await cluster.start("h", cookie=COOKIE, encryption="none")
        assert await node.connect(target.name)

        def attack(incarnation: int) -> list[bytes]:
            with zmq.Context() as context, member_socket(context, "none", target) as socket:
                socket.rcvtimeo = 500
                if proves:
                    prover = Prover(derive_key(COOKIE), Identity("x@127.0.0.1:9", 5))
                    socket.send(prover.ask())
                    socket.send(prover.on_reply(socket.recv()) or b"")
                    prover.on_reply(socket.recv())
                    assert prover.is_done
                socket.send(hello_of(str(node.name), incarnation, target.name))
                answers: list[bytes] = []
                try:
                    while True:
                        answers.append(socket.recv())
                except zmq.Again:
                    return answers

        for incarnation in (node.incarnation, node.incarnation + 1, 5):
            answers = await asyncio.to_thread(attack, incarnation)
            assert all(b"impostor" in answer for answer in answers)
            assert len(answers) == (1 if proves else 0)
        assert cluster.events["h"] == ["up t"]
        assert node.nodes() == [target.name]


@each_encryption
@on_loop
async def test_dialler_does_not_accept_a_weaker_mechanism(cluster: SocketCluster, encryption: Encryption) -> None:
    """An attacker listens at the port of a node, and offers other mechanisms."""
    node = await cluster.start("a", cookie=COOKIE, encryption=encryption)
    received: list[bytes] = []
    mechanisms = itertools.cycle((b"NULL", b"PLAIN", b"CURVE", b"GSSAPI"))

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        mechanism = next(mechanisms)
        writer.write(greeting(mechanism, as_server=True) + ready(b"ROUTER"))
        received.append(mechanism)
        try:
            async with asyncio.timeout(0.5):
                while part := await reader.read(4_096):
                    received[-1] += part
        except (OSError, TimeoutError):
            pass
        writer.close()

    port = free_port()
    server = await asyncio.start_server(answer, "127.0.0.1", port)
    async with server:
        for _ in range(4):
            assert not await node.connect(f"b@127.0.0.1:{port}", timeout_s=1)
        server.close()
    await eventually(lambda: len(received) >= 4)
    content = b"".join(received)
    for secret in (str(node.name).encode(), COOKIE.encode(), derive_key(COOKIE).curve, b"incarnation"):
        assert secret not in content


@on_loop
async def test_peer_with_an_unusable_gossip_endpoint_is_up_and_a_warning_is_logged(
    cluster: SocketCluster, caplog: pytest.LogCaptureFixture
) -> None:
    node, peer = await cluster.start("a", cookie=COOKIE), await cluster.start("b", cookie=COOKIE)
    assert peer.links
    peer.links.own = replace(peer.links.own, gossip=("quic://10.0.0.2:17100",))
    assert await peer.connect(node.name)
    await eventually(lambda: cluster.events["a"] == ["up b"])
    assert f"no heartbeats can come from {peer.name}" in caplog.text
