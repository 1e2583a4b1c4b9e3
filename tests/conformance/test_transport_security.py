"""Transport security: datagrams, mutual authentication, changes of the encryption, and allowed networks.

The cases are from memberlist, serf, libcluster and OTP; changes of the cookie are in
``tests/cluster/transport/test_keyring_live.py``.
"""

import asyncio
import contextlib
import hashlib
import socket
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.node_process import free_port
from tests.support.nodes.socket_cluster import SocketCluster, Traffic
from tests.support.nodes.socket_cluster import cluster as cluster
from tests.support.platforms import needs_loopback_network
from tests.support.transport.zmtp import ZmtpConnection, greeting
from zmqcluster.core import decode
from zmqcluster.errors import ConfigError, DatagramRefused, DecodeError
from zmqcluster.network.transport.security.auth_mechanisms import Encryption
from zmqcluster.network.transport.security.datagram_crypto import OVERHEAD_BYTES, DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.mutual_auth import Identity, Prover, Verifier
from zmqcluster.network.transport.zeromq.udp_socket import DATAGRAM_BYTES_MAX, UdpSocket
from zmqcluster.network.wire.msgpack_codec import unpack
from zmqcluster.runtime.node import Node

COOKIE = "twenty random letters"
HOUR_MS = 3_600_000


class Clock:
    """The time of day plus ``ahead_ms``."""

    ahead_ms = 0

    def __call__(self) -> int:
        return time.time_ns() // 1_000_000 + self.ahead_ms


class Receiver:
    """A UDP socket on loopback that records the datagrams it accepts and refuses."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.address = ("127.0.0.1", free_port())
        self.accepted: list[bytes] = []
        self.accepted_threadsafe: list[bytes] = []
        self.problems: list[str] = []
        self.udp = UdpSocket(
            asyncio.get_running_loop(),
            f"tcp://127.0.0.1:{self.address[1]}",
            lambda content, source: self.accepted.append(content),
            lambda content, source: self.accepted_threadsafe.append(content),
            crypto=DatagramCrypto(Keyring(COOKIE), self.clock),
            on_refused=lambda source, problem: self.problems.append(problem),
        )

    async def receive(self, *datagrams: bytes) -> None:
        """Send the datagrams from a new port, and wait until each was accepted or refused."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for datagram in datagrams:
                before = self._count()
                sender.sendto(datagram, self.address)
                await eventually(lambda before=before: self._count() > before)

    def _count(self) -> int:
        return len(self.accepted) + self.udp.refused_count


def sealed(content: bytes = b"alive", cookie: str = COOKIE) -> bytes:
    return DatagramCrypto(Keyring(cookie), Clock()).seal(content)


def with_receiver(test: Callable[[Receiver], Awaitable[None]]) -> Callable[[], None]:
    async def run() -> None:
        receiver = Receiver()
        try:
            await test(receiver)
        finally:
            receiver.udp.close()

    run.__name__ = test.__name__
    return on_loop(run)


@with_receiver
async def test_unsigned_forged_truncated_and_changed_datagrams_are_dropped_and_counted(receiver: Receiver) -> None:
    good = sealed()
    changed = [good[:at] + bytes((good[at] ^ 1 << at % 8,)) + good[at + 1 :] for at in range(len(good))]
    bad = [b"alive", sealed(cookie="another"), good[:-1], good + b"\0", good[:OVERHEAD_BYTES], b"", *changed]
    await receiver.receive(*bad)
    assert receiver.accepted == []
    assert receiver.udp.refused_count == len(bad)
    assert receiver.problems
    await receiver.receive(good)
    assert receiver.accepted == [b"alive"]


@with_receiver
async def test_recorded_datagram_is_refused_at_any_time_and_from_any_port(receiver: Receiver) -> None:
    recorded, held_back = sealed(), sealed(b"never received")
    await receiver.receive(recorded)
    for later_ms in (0, 1_000, HOUR_MS):
        receiver.clock.ahead_ms = later_ms
        await receiver.receive(recorded, recorded)
    await receiver.receive(held_back)  # for an hour
    assert receiver.accepted == [b"alive"]
    assert receiver.udp.refused_count == 7


@with_receiver
async def test_datagram_is_read_by_another_thread_while_the_loop_is_blocked(receiver: Receiver) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(sealed(), receiver.address)
    reader = threading.Thread(target=receiver.udp.read_threadsafe)
    reader.start()
    reader.join()
    assert receiver.accepted_threadsafe == [b"alive"]
    await receiver.receive(sealed(b"and now?"))
    assert receiver.accepted == [b"and now?"]


@on_loop
async def test_running_cluster_changes_to_encryption_step_by_step(cluster: SocketCluster) -> None:
    steps: list[Encryption] = ["none", "listen_none", "listen_curve", "curve"]
    for letter in "abc":
        await cluster.start(letter, cookie=COOKIE, encryption="none")
    for step in steps[1:]:
        for letter in "cba":  # a is restarted last, when the others are one step ahead
            await cluster.stop(letter)
            await connect_to_all(await cluster.start(letter, cookie=COOKIE, encryption=step), cluster)
    encrypted = cluster.nodes["a"]
    traffic = Traffic(encrypted, cluster.nodes["b"])
    await eventually(lambda: len(traffic.received) > 100)
    await traffic.end()
    plain = await cluster.start("p", cookie=COOKIE, encryption="none")
    assert not await plain.connect(str(encrypted.name), timeout_s=1)


async def connect_to_all(node: Node, cluster: SocketCluster) -> None:
    """Connect ``node`` to all others, and wait until they are connected to it."""
    for other in cluster.nodes.values():
        if other is not node:
            assert await node.connect(str(other.name))
            await eventually(lambda other=other: str(node.name) in other.nodes())


def test_hundred_thousand_forged_datagrams_are_not_remembered() -> None:
    crypto = DatagramCrypto(Keyring(COOKIE), Clock())
    genuine = sealed(b"name 0")
    for number in range(100_000):
        with contextlib.suppress(DatagramRefused):
            crypto.open(genuine[:-16] + number.to_bytes(16, "big"))
            pytest.fail("a forged datagram was opened")
    assert len(crypto._replay_guard) == 0
    assert crypto.open(genuine) == b"name 0"


@on_loop
async def test_only_authenticated_names_are_remembered_and_dialled(cluster: SocketCluster) -> None:
    node = await cluster.start("a", cookie=COOKIE)
    address = ("127.0.0.1", int(node.endpoints[1].rpartition(":")[2]))

    def attack() -> None:
        for number in range(100):
            hello = b"hello, I am x%d@10.9.9.9" % number
            with ZmtpConnection(address) as connection, socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
                connection.send(greeting(b"CURVE") + hello)
                udp.sendto(hello, address)

    await asyncio.to_thread(attack)
    assert node.links is not None
    assert len(node.links.peers) == 0


def test_announced_lengths_beyond_the_limit_are_a_decode_error() -> None:
    """Nothing on the wire is compressed, so only a length can announce more than there is."""
    for bomb in (b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff", b"\x91" * 1_000):
        with pytest.raises(DecodeError):
            decode(bomb)
        with pytest.raises(DecodeError):
            unpack(bomb)
    with pytest.raises(DecodeError):
        unpack(b"\xdc\x3f\xff" + b"\x80" * 0x3FFF)  # as many empty maps as a control frame may hold


@with_receiver
async def test_datagram_longer_than_the_limit_is_refused(receiver: Receiver) -> None:
    await receiver.receive(sealed(bytes(DATAGRAM_BYTES_MAX)))
    assert len(receiver.accepted) == 1
    await receiver.receive(sealed(bytes(DATAGRAM_BYTES_MAX + 1)), sealed(bytes(30_000)))
    assert len(receiver.accepted) == 1


def test_mutual_authentication_is_fresh_bound_and_shows_no_secret() -> None:
    a, b, b_restarted = Identity("a@10.0.0.5", 17), Identity("b@10.0.0.6", 18), Identity("b@10.0.0.6", 19)
    dialler, acceptor = Prover(derive_key(COOKIE), a), Verifier(Keyring(COOKIE), b)
    frames = [dialler.ask()]
    for number in range(3):
        answer = acceptor.on_frame(b"1", frames[-1]) if number % 2 == 0 else dialler.on_reply(frames[-1])
        assert answer is not None
        frames.append(answer)
    dialler.on_reply(frames[-1])
    assert (dialler.is_done, acceptor.identity(b"1")) == (True, a)
    # Both nonces are fresh: the frames of a second authentication differ.
    second = Prover(derive_key(COOKIE), a)
    assert second.ask() != frames[0]
    assert acceptor.on_frame(b"2", second.ask()) != acceptor.on_frame(b"1", frames[0])
    # A proof is bound to the incarnation of the acceptor.
    assert Verifier(Keyring(COOKIE), b_restarted).on_frame(b"1", frames[2]) is None
    # Reflected frames do not authenticate.
    reflected = Prover(derive_key(COOKIE), b)
    assert acceptor.on_frame(b"3", reflected.ask()) is not None
    for own in (reflected.ask(), frames[2]):
        reflected.on_reply(own)
    assert not reflected.is_done
    # The frames contain neither the cookie nor a plain hash of it nor a key.
    content = b"".join(frames)
    key = derive_key(COOKIE)
    hashes = [hashlib.new(name, COOKIE.encode()).digest() for name in ("md5", "sha1", "sha256", "blake2b")]
    secrets = [COOKIE.encode(), key.curve, key.proof, key.token, key.seal, *hashes]
    assert not any(secret in content for secret in secrets)


@needs_loopback_network
@pytest.mark.parametrize("encryption", ["curve", "none"])
@on_loop
async def test_connection_from_another_network_is_closed_before_a_byte_is_read(
    cluster: SocketCluster, encryption: Encryption, caplog: pytest.LogCaptureFixture
) -> None:
    node = await cluster.start("a", cookie=COOKIE, encryption=encryption, allow=["127.0.0.2/32", "fd00::/8"])
    address = ("127.0.0.1", int(node.endpoints[1].rpartition(":")[2]))

    def received_greeting(source: str) -> bytes:
        with socket.create_connection(address, timeout=5, source_address=(source, 0)) as connection:
            connection.settimeout(2)
            with contextlib.suppress(OSError):
                return connection.recv(100)
        return b""

    assert (await asyncio.to_thread(received_greeting, "127.0.0.2"))[:1] == b"\xff"
    assert await asyncio.to_thread(received_greeting, "127.0.0.1") == b""
    await eventually(lambda: node.counters["auth_failed"])
    assert "only 127.0.0.2/32, fd00::/8 may connect" in caplog.text
    stranger = await cluster.start("b", cookie=COOKIE, encryption=encryption)
    assert not await stranger.connect(str(node.name), timeout_s=1)


@pytest.mark.parametrize("listen", ["0.0.0.0", "[::]", "192.0.2.1"])
@on_loop
async def test_node_without_a_cookie_binds_no_address(
    cluster: SocketCluster, listen: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for variable in ("ZMQCLUSTER_COOKIE", "ZMQCLUSTER_COOKIE_FILE"):
        monkeypatch.delenv(variable, raising=False)
    with pytest.raises(ConfigError, match="without a cookie"):
        await cluster.start("a", listen=f"{listen}:{free_port()}")
    loopback = await cluster.start("b")
    assert loopback.keyring is None
    assert [each.partition(":")[0] for each in loopback.endpoints] == ["ipc"]
    if listen == "0.0.0.0":  # with a cookie any address is allowed, also without encryption
        for letter, encryption in (("c", "curve"), ("d", "none")):
            assert await cluster.start(letter, listen=f"{listen}:{free_port()}", cookie=COOKIE, encryption=encryption)
