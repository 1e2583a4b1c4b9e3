"""The window on a modelled TCP path, in virtual time: what it carries, and how long a short message waits."""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass
from statistics import median

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from zmqcluster import _core as core
from zmqcluster.support import constants

PACKET_BYTES = 1_448
STEP_S = 0.005
QUEUE_DELAY_S = constants.QUEUE_DELAY_NS / 1e9


@dataclass
class Path:
    """A bottleneck with a queue of any length. A lost packet comes a round trip later, and holds up all after it."""

    rtt_s: float
    bytes_per_s: float
    loss: float = 0.0

    def __post_init__(self) -> None:
        self._chance = random.Random(1)
        self._free_s = 0.0
        self._delivered_s = 0.0

    def hold_until(self, time_s: float) -> None:
        """Deliver nothing before ``time_s``, as if the peer's loop were blocked."""
        self._delivered_s = max(self._delivered_s, time_s)

    def arrival_s(self, now_s: float, size_bytes: int) -> float:
        for start in range(0, size_bytes, PACKET_BYTES):
            self._free_s = max(self._free_s, now_s) + min(PACKET_BYTES, size_bytes - start) / self.bytes_per_s
            arrival_s = self._free_s + self.rtt_s / 2
            while self._chance.random() < self.loss:
                arrival_s += self.rtt_s * 9 / 8  # the sender first waits for packets that were only reordered
            self._delivered_s = max(self._delivered_s, arrival_s)
        return self._delivered_s


class Transfer:
    """A process of node a that sends to node b as fast as it may."""

    def __init__(self, network: SchedulerNetwork, path: Path, message_bytes: int) -> None:
        self._network = network
        self._path = path
        self._connection = network.connection("a", "b")
        self._sender = Recorder(network["a"])
        self._receiver = Recorder(network["b"])
        self._messages = [bytes(message_bytes)] * max(1, 200_000 // message_bytes)
        self._frames: deque[tuple[float, bytes]] = deque()
        self._acks: deque[tuple[float, bytes]] = deque()
        self._sender.run(core.send, self._receiver.pid, "hello")  # as the replicas at the start of a session
        network.sleep(path.rtt_s)

    def run(self, duration_s: float) -> tuple[float, float]:
        """Return the bytes per second, and the median round trip that a short message of another process would have."""
        loop = self._network.loop
        acked_bytes = self._connection.acked_bytes
        round_trips_s = []
        for _ in range(round(duration_s / STEP_S)):
            if self._connection.buffered_bytes < constants.BUSY_BYTES // 2:
                self._sender.run(lambda: [core.send(self._receiver.pid, each) for each in self._messages])
            self._forward(loop.time())
            last_arrival_s = self._frames[-1][0] if self._frames else 0.0
            round_trips_s.append(max(last_arrival_s - loop.time(), self._path.rtt_s / 2) + self._path.rtt_s / 2)
            loop.call_later(STEP_S, loop.stop)
            loop.run_forever()
            self._receiver.messages.clear()
        return (self._connection.acked_bytes - acked_bytes) / duration_s, median(round_trips_s)

    def _forward(self, now_s: float) -> None:
        for route, in_flight in ((("a", "b"), self._frames), (("b", "a"), self._acks)):
            while in_flight and in_flight[0][0] <= now_s:
                self._network.deliver(*route, [in_flight.popleft()[1]])
        forward = self._network.wires["a", "b"].frames
        backward = self._network.wires["b", "a"].frames
        self._frames.extend((self._path.arrival_s(now_s, len(frame)), frame) for frame in forward)
        self._acks.extend((now_s + self._path.rtt_s / 2, frame) for frame in backward)
        forward.clear()
        backward.clear()


@pytest.mark.parametrize("message_bytes", [1_000, 1_000_000])
@pytest.mark.parametrize(("rtt_s", "loss"), [(0.1, 0.003), (0.1, 0.01), (0.1, 0.02), (0.03, 0.01), (0.2, 0.01)])
def test_lossy_path_carries_half_of_its_rate_and_calls_wait_for_little_but_retransmissions(
    connected: SchedulerNetwork, rtt_s: float, loss: float, message_bytes: int
) -> None:
    path = Path(rtt_s, 12.5e6, loss)
    transfer = Transfer(connected, path, message_bytes)
    transfer.run(30 * rtt_s)
    bytes_per_s, round_trip_s = transfer.run(6)
    assert bytes_per_s > path.bytes_per_s / 2
    assert round_trip_s < 3 * rtt_s + QUEUE_DELAY_S


@pytest.mark.parametrize("message_bytes", [1_000, 100_000, 1_000_000])
@pytest.mark.parametrize(("rtt_s", "bytes_per_s"), [(0.01, 2.5e6), (0.03, 0.6e6), (0.1, 2.5e6), (0.2, 12.5e6)])
def test_clean_path_is_filled_and_its_queue_stays_short(
    connected: SchedulerNetwork, rtt_s: float, bytes_per_s: float, message_bytes: int
) -> None:
    transfer = Transfer(connected, Path(rtt_s, bytes_per_s), message_bytes)
    transfer.run(3)
    carried, round_trip_s = transfer.run(4)
    smallest_window_s = (constants.WINDOW_BYTES_MIN + constants.FRAME_BYTES_FLUSH) / bytes_per_s
    assert carried > 0.8 * bytes_per_s
    assert round_trip_s < rtt_s + smallest_window_s + QUEUE_DELAY_S


def test_losses_end_then_the_queue_is_short_again(connected: SchedulerNetwork) -> None:
    path = Path(0.1, 2.5e6, 0.01)
    transfer = Transfer(connected, path, 1_000_000)
    assert transfer.run(8)[0] > path.bytes_per_s / 2
    path.loss = 0
    transfer.run(6)
    assert transfer.run(4)[1] < path.rtt_s + 2 * QUEUE_DELAY_S


def test_one_pause_of_the_peer_is_not_taken_for_a_lossy_path(connected: SchedulerNetwork) -> None:
    path = Path(0.1, 2.5e6)
    transfer = Transfer(connected, path, 1_000_000)
    transfer.run(4)
    path.hold_until(connected.loop.time() + 0.3)
    assert transfer.run(3)[1] < path.rtt_s + 2 * QUEUE_DELAY_S


@pytest.mark.parametrize("loss", [0, 0.01])
def test_window_returns_to_its_size_after_the_probe_of_the_round_trip(connected: SchedulerNetwork, loss: float) -> None:
    path = Path(0.1, 12.5e6, loss)
    transfer = Transfer(connected, path, 1_000_000)
    transfer.run(constants.RTT_PROBE_NS / 1e9)
    assert transfer.run(3)[0] > path.bytes_per_s / 2


@pytest.mark.parametrize("message_bytes", [100_000, 1_000_000])
def test_path_becomes_faster_then_the_window_grows(connected: SchedulerNetwork, message_bytes: int) -> None:
    """In a small window the peer often waits for another frame before it acknowledges, which looks like a queue."""
    path = Path(0.1, 0.5e6)
    transfer = Transfer(connected, path, message_bytes)
    transfer.run(5)
    path.bytes_per_s = 5e6
    transfer.run(4)
    assert transfer.run(3)[0] > 0.8 * path.bytes_per_s


@pytest.mark.parametrize(("rtt_s", "loss"), [(0.001, 0.01), (0.03, 0.01), (0.01, 0)])
def test_route_becomes_longer_then_the_next_probe_restores_the_rate(
    connected: SchedulerNetwork, rtt_s: float, loss: float
) -> None:
    path = Path(rtt_s, 5e6, loss)
    transfer = Transfer(connected, path, 1_000_000)
    transfer.run(2)
    path.rtt_s = 0.15
    transfer.run(constants.RTT_PROBE_NS / 1e9 + 5)
    assert transfer.run(4)[0] > path.bytes_per_s / 2


@pytest.mark.parametrize("loss", [0, 0.01])
@pytest.mark.parametrize("before_s", [0, 3])
def test_peer_is_blocked_for_long_then_the_window_recovers(
    connected: SchedulerNetwork, before_s: float, loss: float
) -> None:
    path = Path(0.1, 5e6, loss)
    transfer = Transfer(connected, path, 1_000_000)
    if before_s:
        transfer.run(before_s)
    path.hold_until(connected.loop.time() + 15)
    transfer.run(18)
    bytes_per_s, round_trip_s = transfer.run(4)
    assert bytes_per_s > path.bytes_per_s / 2
    assert round_trip_s < 4 * path.rtt_s
