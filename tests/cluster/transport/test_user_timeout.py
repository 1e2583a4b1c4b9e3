"""TCP_USER_TIMEOUT: the kernel ends a connection if sent data is not acknowledged in time."""

import asyncio
import os
import socket
import stat
import sys
from pathlib import Path

import pytest

from tests.support.node_process import free_name
from zmqcluster.ids import NodeName
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.interface import DialEvent
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.network.transport.zeromq.transport import ZmqTransport

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(sys.platform != "linux", reason="TCP_USER_TIMEOUT is Linux's"),
]

UNACKED_MS_MAX = 12_345


class IgnoringHandler:
    """A handler that does nothing."""

    def __init__(self) -> None:
        self.frame_receiver = CallableFrameReceiver(lambda source, frame: None)

    def on_gossip(self, frame: bytes) -> None: ...

    def on_datagram(self, datagram: bytes, source: str) -> None: ...

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None: ...

    def on_refused(self, address: str, problem: str) -> None: ...


def user_timeouts_ms() -> list[int]:
    """Return the timeouts of all TCP connections of this process."""
    timeouts_ms = []
    for fd in map(int, os.listdir("/proc/self/fd")):
        try:
            if not stat.S_ISSOCK(os.fstat(fd).st_mode):
                continue
            with socket.socket(fileno=os.dup(fd)) as each:
                if each.family == socket.AF_INET and each.type == socket.SOCK_STREAM:
                    timeouts_ms.append(each.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
        except OSError:
            continue  # closed meanwhile
    return timeouts_ms


async def connected_timeouts_ms(run_dir: Path) -> list[int]:
    a, b = (
        ZmqTransport(
            NodeName(free_name(name)), cookie="x", run_dirs=RunDirectories(run_dir), unacked_ms_max=UNACKED_MS_MAX
        )
        for name in ("a", "b")
    )
    await a.open(IgnoringHandler())
    endpoints = await b.open(IgnoringHandler())
    connected = asyncio.Event()

    def on_event(event: DialEvent) -> None:
        if event is DialEvent.CONNECTED:
            connected.set()

    dial = a.dial(endpoints.frames[-1], on_event, lambda frame: None)
    try:
        await asyncio.wait_for(connected.wait(), 5)
        return user_timeouts_ms()
    finally:
        dial.close()
        await a.close()
        await b.close()


def test_connected_dial_has_the_timeout_of_its_transport(tmp_path: Path) -> None:
    assert UNACKED_MS_MAX in asyncio.run(connected_timeouts_ms(tmp_path))
