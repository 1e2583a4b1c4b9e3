"""Attacks on a live node over raw sockets: the node keeps serving, and its memory stays bounded.

The attackers have no cookie, unless a test says so. During each attack another node calls the target all the time.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Iterator

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.node_process import WITHIN_S
from tests.support.nodes.socket_cluster import SocketCluster
from tests.support.nodes.socket_cluster import cluster as cluster
from tests.support.platforms import needs_proc
from tests.support.transport.target_node import Counter, TargetNode
from tests.support.transport.zmtp import Address, ZmtpConnection, command, frame, greeting, header, plain_hello, ready
from zmqcluster.network.transport.security.keyring import derive_key
from zmqcluster.network.transport.security.login import LOCAL_USER, TOKEN_USER
from zmqcluster.runtime.node import Node

pytestmark = [pytest.mark.cluster, needs_proc]

COOKIE = "the cookie of the target"
GROWTH_BYTES_MAX = 64 * 1024 * 1024


@pytest.fixture(scope="module", params=["curve", "none"])
def target(request: pytest.FixtureRequest) -> Iterator[TargetNode]:
    with TargetNode(cookie=COOKIE, encryption=request.param) as target:
        yield target


@contextlib.asynccontextmanager
async def calls_continue(cluster: SocketCluster, target: TargetNode) -> AsyncIterator[Node]:
    """Call the target from another node all the time; each call is answered, and the session never ends."""
    node = await cluster.start("h", cookie=COOKIE, encryption=target.encryption)
    assert await node.connect(target.name)
    before_bytes, answered, is_over = target.memory_bytes(), 0, False
    grown_bytes = 0
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def call() -> None:
        nonlocal answered, grown_bytes
        counter = Counter.at(("counter", target.name))
        try:
            while not is_over:
                assert await counter.echo(answered) == answered
                answered += 1
                grown_bytes = max(grown_bytes, target.memory_bytes() - before_bytes)
                await asyncio.sleep(0.005)
        except Exception as error:
            ended.set_exception(error)
        else:
            ended.set_result(None)

    node.scheduler.spawn(call())
    await eventually(lambda: answered > 2)
    yield node
    before = answered
    await eventually(lambda: answered > before + 5 or ended.done())
    is_over = True
    await asyncio.wait_for(ended, 10)
    assert target.is_alive(), target.log()
    assert [event for event in cluster.events["h"] if event.startswith("down")] == []
    assert grown_bytes < GROWTH_BYTES_MAX, f"{grown_bytes / 1e6:.0f} MB"


def send_repeatedly(connection: ZmtpConnection, content: bytes, within_s: float) -> None:
    """Send ``content`` again and again until the peer closes the connection or the time is over."""
    end_s = time.monotonic() + within_s
    while time.monotonic() < end_s and connection.send(content):
        pass


def openings(socket_type: bytes) -> dict[str, bytes]:
    """Return the first bytes of several handshakes without a cookie."""
    return {
        "nothing": b"",
        "null": greeting() + ready(socket_type),
        "plain": greeting(b"PLAIN") + plain_hello(b"admin", b"admin"),
        "forged token": greeting(b"PLAIN") + plain_hello(TOKEN_USER, b"00" * 60),
        "plain without hello": greeting(b"PLAIN") + ready(socket_type),
        "curve": greeting(b"CURVE") + command(b"HELLO", bytes(194)),
        "curve without hello": greeting(b"CURVE") + ready(socket_type),
    }


@pytest.mark.parametrize("opening", openings(b""))
@on_loop
async def test_endless_multipart_message_of_a_stranger_is_cut_off(
    cluster: SocketCluster, target: TargetNode, opening: str
) -> None:
    parts = frame(b"x" * 60_000, more=True) * 16

    def attack(address: Address, socket_type: bytes) -> None:
        with ZmtpConnection(address) as connection:
            connection.send(openings(socket_type)[opening])
            send_repeatedly(connection, parts, 1.0)
            assert connection.is_closed_by_peer(1.0), connection.sent_bytes

    async with calls_continue(cluster, target):
        await asyncio.gather(
            asyncio.to_thread(attack, target.frame_address, b"DEALER"),
            asyncio.to_thread(attack, target.gossip_address, b"SUB"),
        )


@pytest.mark.parametrize("flags", [0, 4], ids=["message", "command"])
@pytest.mark.parametrize("size_bytes", [2**30, 2**63, 2_000_000], ids=["1 GB", "2^63", "2 MB"])
@on_loop
async def test_long_header_of_a_stranger_allocates_no_memory(
    cluster: SocketCluster, target: TargetNode, size_bytes: int, flags: int
) -> None:
    def attack(mechanism: bytes) -> None:
        connections = [ZmtpConnection(target.frame_address) for _ in range(60)]
        for connection in connections:  # the last bytes of the frame are missing, so it would be kept
            connection.send(greeting(mechanism) + header(size_bytes, flags=flags) + bytes(1_990_000))
        for connection in connections:
            assert connection.is_closed_by_peer(2.0)
            connection.close()

    async with calls_continue(cluster, target):
        for mechanism in (b"NULL", b"PLAIN", b"CURVE"):
            await asyncio.to_thread(attack, mechanism)


@on_loop
async def test_300_000_subscriptions_of_a_stranger_are_refused(cluster: SocketCluster, target: TargetNode) -> None:
    subscriptions = b"".join(frame(b"\x01topic %d" % number) for number in range(300_000))

    def attack(opening: bytes) -> None:
        with ZmtpConnection(target.gossip_address) as connection:
            connection.send(opening + subscriptions)
            assert connection.is_closed_by_peer()

    async with calls_continue(cluster, target):
        for opening in openings(b"SUB").values():
            await asyncio.to_thread(attack, opening)


@on_loop
async def test_weaker_mechanism_is_refused(cluster: SocketCluster, target: TargetNode) -> None:
    local = greeting(b"PLAIN") + plain_hello(LOCAL_USER, derive_key(COOKIE).local)  # valid in the run directory only

    def attack() -> None:
        for opening in (*openings(b"DEALER").values(), local):
            with ZmtpConnection(target.frame_address) as connection:
                connection.send(opening + frame(b"") + frame(b"\x02hello"))
                received = connection.receive_all(1.0 if opening else 0.1)
                assert b"READY" not in received
                assert b"WELCOME" not in received

    async with calls_continue(cluster, target):
        await asyncio.to_thread(attack)


@on_loop
async def test_garbage_instead_of_a_greeting_is_dropped(cluster: SocketCluster, target: TargetNode) -> None:
    def attack() -> None:
        for number in range(200):
            with ZmtpConnection(target.frame_address if number % 2 else target.gossip_address) as connection:
                connection.send(os.urandom(number * 50))

    async with calls_continue(cluster, target):
        await asyncio.to_thread(attack)


@on_loop
async def test_unfinished_handshakes_up_to_the_descriptor_limit_keep_no_member_out(cluster: SocketCluster) -> None:
    connections: list[ZmtpConnection] = []

    def attack(target: TargetNode) -> None:
        for number in range(400):
            with contextlib.suppress(OSError):
                connections.append(ZmtpConnection(target.frame_address if number % 2 else target.gossip_address))
                connections[-1].send(b"" if number % 3 else greeting(b"CURVE"))

    with contextlib.ExitStack() as stack, TargetNode(cookie=COOKIE, descriptors_max=160) as target:
        stack.callback(lambda: [connection.close() for connection in connections])
        async with calls_continue(cluster, target):
            attacking = asyncio.create_task(asyncio.to_thread(attack, target))
            await eventually(lambda: len(connections) > 100)
            late = await cluster.start("l", cookie=COOKIE)
            async with asyncio.timeout(WITHIN_S):
                while not await late.connect(target.name, timeout_s=2):
                    pass
            await attacking
            assert len(connections) > 200
            # libzmq accepts the last ones before the node closes any
            await eventually(lambda: len(os.listdir(f"/proc/{target.pid}/fd")) < 160)
        assert "too many handshakes at once" in target.log()


@on_loop
async def test_unix_sockets_are_hidden_before_unfinished_handshakes_use_up_the_descriptors(
    cluster: SocketCluster,
) -> None:
    """libzmq aborts the process if a program of this host connects to one while no descriptor is free."""
    with contextlib.ExitStack() as stack, TargetNode(cookie=COOKIE, descriptors_max=160) as target:
        assert list(target.run_dir.glob("*.ipc"))
        for _ in range(30):
            stack.enter_context(ZmtpConnection(target.frame_address))
        await eventually(lambda: not list(target.run_dir.glob("*.ipc")))
        member = await cluster.start("m", cookie=COOKIE)
        assert await member.connect(target.name)
