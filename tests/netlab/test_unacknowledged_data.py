"""The kernel ends a connection whose data stays unacknowledged during a network cut; see ``Timing.unacked_ms``."""

import os
import subprocess
import sys

import pytest

from tests.support.netlab import Host, Lab
from tests.support.node_process import ROOT

UNACKED_S = 1.5
# Listens, or dials the given peers. Pushes a frame for each line of input, and prints the events of the dial.
PROGRAM = """
import asyncio, sys, time
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.zeromq.transport import ZmqTransport

class IgnoringHandler:
    frame_receiver = CallableFrameReceiver(lambda source, frame: None)
    def on_gossip(self, frame): pass
    def on_datagram(self, datagram, source): pass
    def on_datagram_threadsafe(self, datagram, source): pass
    def on_refused(self, address, problem): pass

async def main(name, unacked_s, *peers):
    transport = ZmqTransport(NodeName.parse(name), cookie="secret", unacked_ms_max=int(float(unacked_s) * 1000))
    await transport.open(IgnoringHandler())
    print("open", flush=True)
    for peer in peers:
        on_event = lambda event: print(event.value, time.monotonic(), flush=True)
        dial = transport.dial(f"tcp://{peer.partition('@')[2]}", on_event, lambda frame: None)
    while await asyncio.to_thread(sys.stdin.readline):
        print("pushed", time.monotonic(), dial.frame_sender.push_bytes(b"frame"), flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


class TransportProcess:
    """The program, run on a host."""

    def __init__(self, lab: Lab, host: Host, *peers: str) -> None:
        environment = os.environ | {"ZMQCLUSTER_RUN_DIR": str(lab.run_dir), "PYTHONPATH": str(ROOT)}
        command = [*host.prefix, sys.executable, "-c", PROGRAM, host.node_name, str(UNACKED_S), *peers]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment, cwd=ROOT
        )
        assert self.read_line()[0] == "open"

    def read_line(self) -> list[str]:
        assert self.process.stdout is not None
        return self.process.stdout.readline().split()

    def push(self) -> float:
        """Push a frame; return the time."""
        assert self.process.stdin is not None
        self.process.stdin.write("push\n")
        self.process.stdin.flush()
        word, at_s, was_taken = self.read_line()
        assert (word, was_taken) == ("pushed", "True")
        return float(at_s)

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.close()
        self.process.stdout.close()


@pytest.mark.parametrize("one_way", [True, False])
def test_cut_then_a_connection_with_unacknowledged_data_ends_after_the_limit(one_way: bool) -> None:
    with Lab(2) as lab:
        listener = TransportProcess(lab, lab["b"])
        dialler = TransportProcess(lab, lab["a"], lab["b"].node_name)
        try:
            assert dialler.read_line()[0] == "connected"
            dialler.push()
            lab.cut("b", "a", one_way=one_way)  # one way: the data of a arrives, but not the acknowledgement
            pushed_s = dialler.push()
            event, at_s = dialler.read_line()
            assert event == "disconnected"
            assert float(at_s) - pushed_s >= UNACKED_S - 0.1  # without the limit, the kernel takes 15 minutes
        finally:
            dialler.end()
            listener.end()
