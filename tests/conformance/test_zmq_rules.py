"""Rules of the ZeroMQ transport beyond the contract: addresses, files, foreign peers, and a receiver that raises."""

import asyncio
import contextlib
import os
import resource
import socket
import time
from pathlib import Path

import pytest

from tests.support.loops import on_loop
from tests.support.node_process import free_port
from tests.support.platforms import needs_proc
from tests.support.transport.transport_network import COOKIE, TransportNetwork
from zmqcluster.errors import AlreadyRunning, ConfigError, FrameTooLarge, NameInUse, UsageError
from zmqcluster.ids import NodeName
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.addresses import FREE_PORT_MAX, FREE_PORT_MIN, tcp_address
from zmqcluster.network.transport.interface import GOSSIP_BYTES_MAX, DialEvent
from zmqcluster.network.transport.run_directory import RunDirectories, local_endpoint
from zmqcluster.network.transport.zeromq import sockets
from zmqcluster.network.transport.zeromq.transport import ZmqTransport
from zmqcluster.runtime.connections.network import dial_endpoints

# By which a node reads the frames of others.
WAYS = pytest.mark.parametrize("options", [{}, {"direct_ipc": True}], ids=["libzmq", "direct"])
DIRECT = pytest.mark.parametrize("direct_ipc", [False, True])


@pytest.fixture
def network(tmp_path: Path) -> TransportNetwork:
    return TransportNetwork("tcp-cookie", tmp_path)


@on_loop
async def test_port_of_another_program_is_name_in_use_and_leaves_nothing_open(
    network: TransportNetwork, tmp_path: Path
) -> None:
    with socket.create_server(("127.0.0.1", free_port())) as other:
        node = network.node(NodeName.parse(f"a@127.0.0.1:{other.getsockname()[1]}"))
        with pytest.raises(NameInUse, match="taken by another process"):
            await node.open()
        assert list(tmp_path.iterdir()) == []
        await node.transport.close()
    await node.open()
    assert node.endpoints.frames


@on_loop
async def test_closed_node_leaves_no_files(network: TransportNetwork, tmp_path: Path) -> None:
    node = await network.open("a")
    assert list(tmp_path.iterdir()) != []
    await node.transport.close()
    assert list(tmp_path.iterdir()) == []


@on_loop
async def test_open_twice_is_an_error(network: TransportNetwork) -> None:
    node = await network.open("a")
    with pytest.raises(AlreadyRunning):
        await node.open()


@on_loop
async def test_address_of_another_machine_is_a_config_error_that_names_listen(network: TransportNetwork) -> None:
    with pytest.raises(ConfigError, match="listen="):
        await network.open(NodeName.parse("a@192.0.2.1:7101"), cookie=COOKIE)


@on_loop
async def test_all_interfaces_without_a_cookie_is_a_config_error(network: TransportNetwork) -> None:
    with pytest.raises(ConfigError, match="without a cookie: run `zmqcluster cookie gen`"):
        await network.open("a", cookie=None, listen="0.0.0.0:7101")


@on_loop
async def test_listen_address_is_bound_and_the_name_is_advertised(network: TransportNetwork) -> None:
    port = free_port()
    a = await network.open("a")
    b = await network.open(NodeName.parse(f"b@localhost:{port}"), listen=f"127.0.0.1:{port}")
    assert tcp_address(b.endpoints.frames[1]) in {("127.0.0.1", port), ("::1", port)}
    assert (await a.dial(f"tcp://127.0.0.1:{port}").connected()).push(b"hello")


@on_loop
async def test_listen_port_is_advertised_if_the_name_has_none(network: TransportNetwork) -> None:
    port = free_port()
    node = await network.open(NodeName.parse("a@127.0.0.1"), listen=f"127.0.0.1:{port}")
    assert node.endpoints.frames[1] == f"tcp://127.0.0.1:{port}"


@on_loop
async def test_nodes_without_a_port_take_free_ones(network: TransportNetwork) -> None:
    for name in ("a", "b", "c"):
        node = await network.open(NodeName.parse(f"{name}@127.0.0.1"), any_port=True)
        for endpoint in (node.endpoints.frames[1], node.endpoints.gossip[1]):
            address = tcp_address(endpoint)
            assert address is not None
            assert FREE_PORT_MIN <= address[1] <= FREE_PORT_MAX


@on_loop
async def test_second_node_of_a_name_without_a_port_is_name_in_use(network: TransportNetwork) -> None:
    name = NodeName.parse("a@127.0.0.1")
    await network.open(name, any_port=True)
    with pytest.raises(NameInUse, match="this program runs it"):
        await network.open(name, any_port=True)


@on_loop
async def test_ipv6_node_is_reached(network: TransportNetwork) -> None:
    if not socket.has_ipv6 or not _has_ipv6_loopback():
        pytest.skip("no IPv6 on this host")
    a, b = await network.open("a"), await network.open(NodeName.parse(f"b@[::1]:{free_port()}"))
    assert b.frame_endpoint.startswith("tcp://[::1]:")
    assert (await a.dial(b.frame_endpoint).connected()).push(b"hello")
    await network.until(lambda: b.frames)
    a.transport.subscribe(b.gossip_endpoint)
    b.transport.start_heartbeats(b"beat", 10)
    await network.until(lambda: a.gossip)


def _has_ipv6_loopback() -> bool:
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


@on_loop
async def test_nodes_of_one_host_connect_through_the_run_directory(network: TransportNetwork, tmp_path: Path) -> None:
    a, b = await network.open("a"), await network.open("b")
    assert local_endpoint(b.name, [tmp_path]) == b.endpoints.frames[0]
    assert a.transport.usable_endpoint(b.endpoints.frames) == b.endpoints.frames[0]
    await b.transport.close()
    assert local_endpoint(b.name, [tmp_path]) is None
    assert a.transport.usable_endpoint(b.endpoints.frames) == b.endpoints.frames[1]
    assert a.transport.usable_endpoint(a.endpoints.gossip) == a.endpoints.gossip[0]


@on_loop
async def test_node_without_a_port_in_its_name_is_found_without_its_socket(
    network: TransportNetwork, tmp_path: Path
) -> None:
    """As when few descriptors are free."""
    run_dirs = RunDirectories(tmp_path)
    node = await network.open(NodeName("a@127.0.0.1"), any_port=True)
    own = NodeName("b@127.0.0.1")
    run_dirs.open()
    assert await dial_endpoints(own, run_dirs, node.name) == node.endpoints.frames
    Path(node.endpoints.frames[0].removeprefix("ipc://")).unlink()
    assert await dial_endpoints(own, run_dirs, node.name) == node.endpoints.frames[1:]


@DIRECT
@on_loop
async def test_cleaned_run_directory_is_filled_again_and_connections_continue(
    network: TransportNetwork, tmp_path: Path, direct_ipc: bool
) -> None:
    a, b = await network.open("a"), await network.open("b", direct_ipc=direct_ipc)
    dial = await a.dial(b.endpoints.frames[0]).connected()
    files = set(tmp_path.iterdir())
    for path in files:
        path.unlink()
    for node in (a, b):
        node.transport.turned()
    assert set(tmp_path.iterdir()) == files
    with pytest.raises(NameInUse):
        await network.open(b.name)
    assert dial.push(b"before")
    assert (await a.dial(b.endpoints.frames[0]).connected()).push(b"after")
    await network.until(lambda: sorted(b.frames) == [b"after", b"before"])


@DIRECT
@on_loop
async def test_sockets_have_mode_0600_whatever_umask_and_run_directory_allow(
    network: TransportNetwork, tmp_path: Path, direct_ipc: bool
) -> None:
    tmp_path.chmod(0o755)
    before = os.umask(0)
    try:
        await network.open("a", direct_ipc=direct_ipc)
    finally:
        os.umask(before)
    assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}


@on_loop
async def test_socket_outside_the_run_directory_is_not_dialled(network: TransportNetwork, tmp_path: Path) -> None:
    a = await network.open("a")
    elsewhere = f"ipc://{tmp_path.parent}/foreign.ipc"
    with pytest.raises(ConfigError, match="not in a run directory"):
        a.dial(elsewhere)
    with pytest.raises(ConfigError, match="not in a run directory"):
        a.transport.subscribe(elsewhere)


@pytest.mark.parametrize("endpoint", ["tcp://db7.local:7101", "tcp://127.0.0.1", "ipc://relative", "inproc://x", ""])
@on_loop
async def test_malformed_endpoint_is_a_config_error(network: TransportNetwork, endpoint: str) -> None:
    a = await network.open("a")
    with pytest.raises(ConfigError, match="endpoint"):
        a.dial(endpoint)
    with pytest.raises(ConfigError, match="endpoint"):
        a.transport.subscribe(endpoint)


@on_loop
async def test_transport_that_is_not_open_raises_only_in_dial(network: TransportNetwork) -> None:
    node = network.node("a")
    with pytest.raises(UsageError, match="not open"):
        node.dial("tcp://127.0.0.1:7101")
    node.transport.publish(b"to nobody")
    node.transport.turned()
    node.transport.unsubscribe("tcp://127.0.0.1:7101")
    assert not node.transport.reply(b"\x00nobody", b"hello")


@needs_proc
@on_loop
async def test_queued_frames_take_little_more_memory_than_their_bytes(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    dial = await a.dial(b.frame_endpoint).connected()
    before_bytes = resident_bytes()
    for _ in range(500):
        dial.push(bytes(50))
        time.sleep(0.0002)  # so that they are received one by one
    assert resident_bytes() - before_bytes < 500 * 4_096
    await network.until(lambda: b.frames)


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()


@on_loop
async def test_gossip_frame_above_the_limit_is_an_error(network: TransportNetwork) -> None:
    node = await network.open("a")
    with pytest.raises(FrameTooLarge):
        node.transport.publish(bytes(GOSSIP_BYTES_MAX + 1))


@pytest.mark.parametrize("cookie", [None, COOKIE])
@on_loop
async def test_largest_gossip_frame_arrives(network: TransportNetwork, cookie: str | None) -> None:
    a, b = await network.open("a", cookie=cookie), await network.open("b", cookie=cookie)
    a.transport.subscribe(b.endpoints.gossip[-1])
    b.transport.start_heartbeats(b"beat", 10)
    await network.until(lambda: a.gossip)
    b.transport.publish(bytes(GOSSIP_BYTES_MAX))
    await network.until(lambda: bytes(GOSSIP_BYTES_MAX) in a.gossip)


def test_pyzmq_that_hides_libzmq_is_refused_with_the_cure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "load_library", lambda path: False)
    with pytest.raises(ConfigError, match=r"this build of pyzmq .* pip install"):
        ZmqTransport(NodeName.parse("a@127.0.0.1"), cookie=None)


@WAYS
@on_loop
async def test_exception_of_the_frame_receiver_is_reported_and_the_other_frames_arrive(
    network: TransportNetwork, options: dict[str, bool]
) -> None:
    a, b = await network.open("a"), network.node("b", **options)
    raised: list[object] = []
    frames: list[bytes] = []

    def feed(source: bytes, frame: bytes) -> None:
        frames.append(frame)
        network.record("b", "frame", frame)
        if frame == b"1":
            raise ValueError("planted")

    b.frame_receiver = CallableFrameReceiver(feed)
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: raised.append(context["exception"]))
    await b.open()
    dial = await a.dial(b.endpoints.frames[0]).connected()
    for number in range(4):
        assert dial.push(b"%d" % number)
    await network.until(lambda: len(frames) == 4)
    assert [repr(error) for error in raised] == [repr(ValueError("planted"))]


@WAYS
@on_loop
async def test_close_from_a_receive_callback_waits_until_the_batch_ends(
    network: TransportNetwork, options: dict[str, bool]
) -> None:
    a, b = await network.open("a"), network.node("b", **options)
    closing = b.transport.close()
    steps: list[str] = []

    def feed(source: bytes, frame: bytes) -> None:
        if not steps:
            closing.send(None)  # runs close() up to its first await, as a process in the frame_receiver would
        steps.append("frame")

    def end() -> None:
        steps.append("end")
        network.record("b", "end", None)

    b.frame_receiver = CallableFrameReceiver(feed, end=end)
    await b.open()
    dial = await a.dial(b.endpoints.frames[0]).connected()
    assert dial.push(b"hello")
    await network.until(lambda: "end" in steps)
    assert DialEvent.DISCONNECTED not in dial.events
    with pytest.raises(StopIteration):
        closing.send(None)
    await dial.until(DialEvent.DISCONNECTED)
    assert steps == ["frame", "end"]


@on_loop
async def test_listener_that_closes_at_once_is_a_failed_handshake(network: TransportNetwork) -> None:
    a = await network.open("a")

    async def close_at_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()
        await writer.wait_closed()

    async with await asyncio.start_server(close_at_once, "127.0.0.1", free_port()) as server:
        port = server.sockets[0].getsockname()[1]
        dial = a.dial(f"tcp://127.0.0.1:{port}")
        await network.until(lambda: dial.events)
    assert dial.events == [DialEvent.HANDSHAKE_FAILED]


@on_loop
async def test_http_server_is_a_failed_handshake(network: TransportNetwork) -> None:
    a = await network.open("a", cookie=COOKIE)

    async def answer_as_http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(answer_as_http, "127.0.0.1", free_port()) as server:
        port = server.sockets[0].getsockname()[1]
        dial = a.dial(f"tcp://127.0.0.1:{port}")
        await network.until(lambda: dial.events)
    assert dial.events == [DialEvent.HANDSHAKE_FAILED]


@on_loop
async def test_heartbeats_continue_while_the_loop_is_blocked_and_have_the_lag(network: TransportNetwork) -> None:
    a, b = await network.open("a"), await network.open("b")
    a.transport.subscribe(b.gossip_endpoint)
    b.transport.start_heartbeats(b"", 10)
    await network.until(lambda: a.gossip)
    b.transport.turned()
    time.sleep(0.3)  # as a callback that computes does
    received = len(a.gossip)
    await network.until(lambda: len(a.gossip) >= received + 15)
    lags = [int.from_bytes(frame[8:], "big") for frame in a.gossip[received:]]
    assert max(lags) >= 200
