"""Floods of joins, presences and names towards a replica that is slow or stalled: its mailbox is bounded."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from zmqcluster._core import is_paused
from zmqcluster.cluster import map_replica
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.replica import Replica
from zmqcluster.network.protocol.replication import reader_window
from zmqcluster.network.protocol.replication.replication_messages import ReadMark, StreamDelta, StreamSnapshot
from zmqcluster.otp import sys
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import forever, spawn
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

groups, online, names = Groups("crowd"), Presence("online"), ClusterRegistry("names")

WRITES = 6_000  # in 300 ms, if nothing pauses the writer
SCALE = 32  # the bounds are so much lower here


async def join(number: int) -> None:
    groups.join(number)


async def track(number: int) -> None:
    online.track("room", str(number))


async def register(number: int) -> None:
    await names.register(number)


Write = Callable[[int], Awaitable[None]]
COUNTS = {join: lambda: len(groups.which_groups()), track: lambda: len(online.list("room")), register: names.count}


class SlowReader:
    """Makes the replicas of the node ``b`` apply ``rate`` changes a millisecond, and counts those that wait."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rate = 5.0
        self.waiting: list[tuple[Replica, Any]] = []
        self.most = 0
        self.marks = 0
        self._credit = 0.0
        self._handle = handle = Replica._on_peer_message

        def hold(replica: Replica, peer: str, inner: Any, now_ms: int) -> None:
            if not replica._me.node.startswith("b@"):
                handle(replica, peer, inner, now_ms)
                return
            self.waiting.append((replica, (peer, inner)))
            self.marks += type(inner) is ReadMark
            self.most = max(self.most, sum(changes_of(each) for _, (_, each) in self.waiting))

        monkeypatch.setattr(Replica, "_on_peer_message", hold)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(0.005)
            self._credit = min(0, self._credit) + 5 * self.rate
            while self.waiting and self._credit > 0:
                replica, (peer, inner) = self.waiting.pop(0)
                self._credit -= changes_of(inner)
                self._handle(replica, peer, inner, replica.now_ms())


def changes_of(inner: Any) -> int:
    return len(inner.changes if type(inner) is StreamDelta else inner.entries if type(inner) is StreamSnapshot else ())


async def main() -> None:
    await Supervisor.start_link([groups, online, names])
    await forever()


@pytest.fixture
def reader(monkeypatch: pytest.MonkeyPatch) -> SlowReader:
    for name in ("MARK_BYTES", "SLOW_BYTES", "PUSHED_BYTES_MAX"):
        monkeypatch.setattr(reader_window, name, getattr(reader_window, name) // SCALE)
    return SlowReader(monkeypatch)


@pytest.fixture
def cluster(reader: SlowReader) -> Iterator[Simulation]:
    with Simulation(1, 3, conditions=Conditions(gossip_loss=0.0)) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.spawn("b", reader.run)
        simulation.run_ms(1_000)
        yield simulation


async def flood(write: Write, done: list[int]) -> None:
    """Write 20,000 times a second."""
    for number in range(WRITES):
        await write(number)
        done.append(number)
        if number % 20 == 19:
            await asyncio.sleep(0.001)
    await forever()


@pytest.mark.parametrize("write", COUNTS)
def test_a_writer_waits_if_all_replicas_are_slow(cluster: Simulation, reader: SlowReader, write: Write) -> None:
    cluster.stop("c")
    sessions = cluster.peers()
    cluster.spawn("a", flood, write, [])
    cluster.eventually(lambda: cluster.at("b", COUNTS[write]) == WRITES, 5_000)
    assert reader.most < WRITES / 6
    assert cluster.peers() == sessions


@pytest.mark.parametrize("write", COUNTS)
def test_a_slow_replica_delays_the_others_by_less_than_a_second(
    cluster: Simulation, reader: SlowReader, write: Write
) -> None:
    """It keeps making progress, and would hold the writer up for six seconds."""
    reader.rate = 1
    cluster.spawn("a", flood, write, [])
    cluster.eventually(lambda: cluster.at("c", COUNTS[write]) == WRITES, 300 + 1_000)
    reader.rate = 100
    cluster.eventually(lambda: cluster.at("b", COUNTS[write]) == WRITES, 2_000)


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_replica_that_is_slow_again_and_again_delays_the_others_once(
    cluster: Simulation, reader: SlowReader, reconnects: bool
) -> None:
    for burst in range(1, 4):
        reader.rate = 1
        cluster.spawn("a", flood, lambda number, burst=burst: join(burst * WRITES + number), [])
        cluster.run_ms(320 + (1_000 if burst == 1 else 0))
        assert cluster.at("c", COUNTS[join]) == burst * WRITES
        reader.rate = 100
        if reconnects:
            cluster.at("a", lambda: node().disconnect(cluster.full_name("b")))
            cluster.run_on("a", lambda: node().connect(cluster.full_name("b")))
        cluster.run_ms(2_000)
        assert cluster.at("b", COUNTS[join]) == burst * WRITES


@pytest.mark.parametrize("sessions_max", [10, 0], ids=["sessions", "gossip"])
def test_a_new_process_for_each_join_does_not_fill_a_slow_replica(
    cluster: Simulation, reader: SlowReader, monkeypatch: pytest.MonkeyPatch, sessions_max: int
) -> None:
    """Pausing does not slow these down. The replica skips changes, and has the members at the end."""

    async def member() -> None:
        groups.join("hall")
        await asyncio.sleep(0.01)

    async def churn(number: int) -> None:
        spawn(member)
        if number % 100 == 0:
            groups.join("stay", spawn(forever))

    async def spawner() -> None:
        for first in range(0, 2 * WRITES, 20):
            spawn(some, first)
            await asyncio.sleep(0.001)

    async def some(first: int) -> None:
        for number in range(first, first + 20):
            await churn(number)

    monkeypatch.setattr(map_replica, "SESSIONS_MAX", sessions_max)
    cluster.spawn("a", spawner)
    cluster.run_ms(4_000)
    assert reader.most < 2.5 * WRITES  # of 4 * WRITES: its share, and one answer as long as the entries that live
    assert cluster.at("b", lambda: (groups.which_groups(), len(groups.get_members("stay")))) == (["stay"], 120)


def test_a_replica_that_has_stalled_pauses_a_writer_once(cluster: Simulation, reader: SlowReader) -> None:
    done: list[int] = []
    reader.rate = 0
    cluster.spawn("a", flood, join, done)
    cluster.run_ms(1_500)
    assert len(done) == cluster.at("c", COUNTS[join]) == WRITES
    assert reader.most < WRITES / 2
    reader.rate = 100
    cluster.eventually(lambda: cluster.at("b", COUNTS[join]) == WRITES, 2_000)


def test_a_writer_waits_for_the_replica_of_its_own_node(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else it takes the time that the replica needs for the changes of other nodes."""
    seen: list[Any] = []

    async def write() -> None:
        await sys.resume("zmqcluster.groups:crowd")
        groups.join("here")
        seen.append(is_paused())
        await asyncio.sleep(0.001)
        seen.append(len(groups.which_groups()))

    async def trickle() -> None:
        for number in range(300):
            groups.join(number)
            await asyncio.sleep(0.002)
        await forever()

    monkeypatch.setattr(map_replica, "SLOW_BYTES", reader_window.SLOW_BYTES)
    cluster.run_on("c", lambda: sys.suspend("zmqcluster.groups:crowd"))
    cluster.spawn("a", trickle)
    cluster.run_ms(3_000)
    cluster.spawn("c", write)
    cluster.run_ms(10)
    assert seen == [True, 301]
