"""Nodes on sockets: a name in use is refused, and the cookie is never sent."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
import zmq

from tests.support.loops import eventually, on_loop
from tests.support.nodes.socket_cluster import SocketCluster
from tests.support.nodes.socket_cluster import cluster as cluster
from zmqcluster.errors import NameInUse
from zmqcluster.network.transport.security.keyring import derive_key
from zmqcluster.network.transport.zeromq import sockets

COOKIE = "a secret of a cluster"


@on_loop
async def test_second_node_of_a_name_is_refused_with_the_address_of_the_first(cluster: SocketCluster) -> None:
    first = await cluster.start("b", over_ipc=True, cookie=COOKIE)
    port = first.name.port
    with pytest.raises(NameInUse, match=rf"this program runs it at .* tcp://127.0.0.1:{port}"):
        await cluster.start("b", over_ipc=True, cookie=COOKIE)
    with pytest.raises(NameInUse, match=f"port {port} of 127.0.0.1 is taken"):
        await cluster.start("b", cookie=COOKIE)  # in another run directory only the port is in use
    await cluster.stop("b")
    assert await cluster.start("b", over_ipc=True, cookie=COOKIE)


class RecordingProxy:
    """A TCP proxy that records each piece of both directions."""

    def __init__(self, port: int) -> None:
        self.target = port
        self.requests: list[bytes] = []
        self.replies: list[bytes] = []

    async def serve(self) -> tuple[asyncio.Server, str]:
        server = await asyncio.start_server(self._on_dialler, "127.0.0.1", 0)
        return server, f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def _on_dialler(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self.target)
        await asyncio.gather(
            record(reader, self.requests, forward_to=target_writer),
            record(target_reader, self.replies, forward_to=writer),
        )


async def record(
    reader: asyncio.StreamReader, pieces: list[bytes], *, forward_to: asyncio.StreamWriter | None = None
) -> None:
    with contextlib.suppress(ConnectionError):
        while piece := await reader.read(65_536):
            pieces.append(piece)
            if forward_to:
                forward_to.write(piece)
    if forward_to:
        forward_to.close()


async def replay(port: int, pieces: list[bytes]) -> bytes:
    """Send the pieces with pauses for answers; return all answers until the peer closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    answers: list[bytes] = []
    reading = asyncio.create_task(record(reader, answers))
    for piece in pieces:
        writer.write(piece)
        await asyncio.sleep(0.02)
    async with asyncio.timeout(3):
        await reading
    writer.close()
    return b"".join(answers)


@on_loop
async def test_cookie_is_not_sent_and_recorded_connections_are_refused(
    cluster: SocketCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sockets.OPTIONS[zmq.ROUTER], zmq.HANDSHAKE_IVL, 300)
    a, b = await cluster.start("a", cookie=COOKIE), await cluster.start("b", cookie=COOKIE)
    assert b.name.port
    proxy = RecordingProxy(b.name.port)
    server, endpoint = await proxy.serve()
    assert await a.connect(str(b.name), endpoints=(endpoint,))
    await eventually(lambda: b.nodes() == [a.name])
    a.disconnect(str(b.name))
    server.close()
    content = b"".join(proxy.requests + proxy.replies)
    assert len(content) > 1_000
    for secret in (COOKIE.encode(), derive_key(COOKIE).curve, str(a.name).encode()):
        assert secret not in content
    await replay(b.name.port, [])  # a silent connection is closed
    for pieces in (proxy.requests, proxy.replies):  # so are a replayed and a reflected one, and they are reported
        refused = b.counters["auth_failed"]
        assert len(await replay(b.name.port, pieces)) < len(b"".join(proxy.replies))
        await eventually(lambda refused=refused: b.counters["auth_failed"] > refused)
    assert a.nodes() == b.nodes() == []
