"""The ZeroMQ transport between processes, and the descriptors and threads that it releases."""

import asyncio
import os
import resource
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.node_process import ROOT, free_port
from tests.support.platforms import needs_descriptors
from tests.support.transport.transport_network import COOKIE, TransportNetwork
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.interface import DialEvent

pytestmark = pytest.mark.cluster

WAYS = pytest.mark.parametrize("options", [{}, {"direct_ipc": True}], ids=["libzmq", "direct"])

# A node whose loop is blocked forever once it is open; only its threads continue.
BLOCKED_NODE = """
import asyncio, sys
from pathlib import Path
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.network.transport.zeromq.transport import ZmqTransport

class Handler:
    frame_receiver = CallableFrameReceiver(lambda source, frame: None)
    def on_gossip(self, frame): pass
    def on_datagram(self, datagram, source): pass
    def on_datagram_threadsafe(self, datagram, source): pass
    def on_refused(self, address, problem): pass

async def main(name, run_dir, cookie, direct):
    run_dirs = RunDirectories(Path(run_dir))
    transport = ZmqTransport(NodeName.parse(name), cookie=cookie, run_dirs=run_dirs, direct_ipc=direct == "direct")
    endpoints = await transport.open(Handler())
    transport.start_heartbeats(b"", 20)
    transport.turned()
    print(*endpoints.frames, *endpoints.gossip, flush=True)
    sys.stdin.read()

asyncio.run(main(*sys.argv[1:]))
"""


class BlockedNode:
    """The process, and its endpoints."""

    def __init__(self, run_dir: Path, *, direct_ipc: bool) -> None:
        self.name = NodeName.parse(f"blocked@127.0.0.1:{free_port()}")
        self.process = subprocess.Popen(
            [sys.executable, "-c", BLOCKED_NODE, self.name, str(run_dir), COOKIE, "direct" if direct_ipc else ""],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        printed = self.process.stdout.readline().split()
        self.frame_endpoints, self.gossip_endpoints = printed[:2], printed[2:]

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()


@pytest.fixture
def blocked(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[BlockedNode]:
    node = BlockedNode(tmp_path, direct_ipc=getattr(request, "param", False))
    yield node
    node.kill()


@pytest.fixture
def network(tmp_path: Path) -> TransportNetwork:
    return TransportNetwork("tcp-cookie", tmp_path)


@pytest.mark.parametrize(
    ("position", "blocked"), [(0, False), (0, True), (1, False)], ids=["ipc", "direct", "tcp"], indirect=["blocked"]
)
@on_loop
async def test_dials_to_a_killed_process_are_disconnected_then_refused(
    network: TransportNetwork, blocked: BlockedNode, position: int
) -> None:
    a = await network.open("a")
    dial = await a.dial(blocked.frame_endpoints[position]).connected()
    blocked.process.send_signal(signal.SIGKILL)
    await dial.until(DialEvent.DISCONNECTED)
    while (event := await a.dial(blocked.frame_endpoints[position]).first()) is not DialEvent.REFUSED:
        assert event is DialEvent.HANDSHAKE_FAILED  # a dying process may still accept a connection


@on_loop
async def test_blocked_loop_still_accepts_subscribers_and_heartbeats_have_a_growing_lag(
    network: TransportNetwork, blocked: BlockedNode
) -> None:
    a = await network.open("a")
    a.transport.subscribe(blocked.gossip_endpoints[0])
    await network.until(lambda: len(a.gossip) >= 10)
    lags = [int.from_bytes(frame[8:], "big") for frame in a.gossip]
    numbers = [int.from_bytes(frame[:8], "big") for frame in a.gossip]
    assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
    assert lags == sorted(lags)
    assert lags[-1] >= lags[0] + 100


@on_loop
async def test_stopped_process_sends_no_heartbeats_until_it_continues(
    network: TransportNetwork, blocked: BlockedNode
) -> None:
    a = await network.open("a")
    a.transport.subscribe(blocked.gossip_endpoints[1])
    dial = await a.dial(blocked.frame_endpoints[1]).connected()
    await network.until(lambda: a.gossip)
    blocked.process.send_signal(signal.SIGSTOP)
    received = len(a.gossip)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(network.until(lambda: len(a.gossip) > received + 2), 0.3)
    blocked.process.send_signal(signal.SIGCONT)
    await network.until(lambda: len(a.gossip) > received + 5)
    assert dial.events == [DialEvent.CONNECTED]  # a stopped process keeps its connections


@on_loop
async def test_name_and_files_of_a_killed_node_are_free_for_the_next_one(
    network: TransportNetwork, blocked: BlockedNode, tmp_path: Path
) -> None:
    blocked.kill()
    assert list(tmp_path.iterdir()) != []
    successor, a = await network.open(blocked.name), await network.open("a")
    for endpoint in successor.endpoints.frames:
        assert (await a.dial(endpoint).connected()).push(b"hello")
    await network.until(lambda: len(successor.frames) == 2)
    assert list(successor.endpoints.frames) == blocked.frame_endpoints


def open_descriptors() -> int:
    return len(os.listdir("/dev/fd"))


def os_threads() -> int:
    """Return the number of all threads; on systems without /proc, of those that Python knows."""
    tasks = Path("/proc/self/task")
    return len(list(tasks.iterdir())) if tasks.is_dir() else threading.active_count()


@WAYS
@on_loop
async def test_two_hundred_dials_release_their_descriptors(network: TransportNetwork, options: dict[str, bool]) -> None:
    a, b = await network.open("a", **options), await network.open("b", **options)
    unused = f"tcp://127.0.0.1:{free_port()}"
    await a.dial(b.frame_endpoint).connected()
    before = open_descriptors()
    for number in range(200):
        endpoint = unused if number % 4 == 3 else b.endpoints.frames[number % 2]
        dial = a.dial(endpoint)
        if number % 4 == 0:
            assert (await dial.connected()).push(b"hello")
        elif number % 4 == 3:
            await dial.until(DialEvent.REFUSED)
        dial.close()  # the others while they connect
    await eventually(lambda: open_descriptors() <= before, value=open_descriptors)


@needs_descriptors(2_048)
@on_loop
async def test_client_raises_the_descriptor_limit_only_for_many_peers(network: TransportNetwork) -> None:
    before = _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, hard))
    try:
        client = network.node("client")
        client.transport.raises_fd_limit = False
        await client.open()
        unused = f"tcp://127.0.0.1:{free_port()}"
        for _ in range(109):
            client.dial(unused)
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 1_024
        client.dial(unused)
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > 1_024
        await client.transport.close()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


async def use_transports(network: TransportNetwork, options: dict[str, bool]) -> None:
    """Open two nodes, use every feature, and close them with dials in every state."""
    a, b = await network.open("a", **options), await network.open("b", **options)
    a.transport.subscribe(b.gossip_endpoint)
    b.transport.start_heartbeats(b"beat", 10)
    dial, _, _ = (
        await a.dial(b.endpoints.frames[0]).connected(),
        a.dial(b.endpoints.frames[0]),
        a.dial(f"tcp://127.0.0.1:{free_port()}"),
    )
    assert dial.push(bytes(100_000))
    await network.until(lambda: a.gossip)
    await a.transport.close()
    await b.transport.close()


@WAYS
@on_loop
async def test_closed_transport_releases_its_descriptors_and_threads(
    network: TransportNetwork, options: dict[str, bool]
) -> None:
    await (await network.open("warm", **options)).transport.close()
    before, threads = open_descriptors(), os_threads()
    for _ in range(10):
        await use_transports(network, options)
    await eventually(lambda: open_descriptors() <= before, value=open_descriptors)
    await eventually(lambda: os_threads() <= threads, value=os_threads)
