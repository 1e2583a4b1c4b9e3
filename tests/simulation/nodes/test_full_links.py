"""Workers, strong names and copies beside a connection that a user fills, or a peer that reads nothing."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.cluster.strong_registry.protocol import voter_leases
from zmqcluster.cluster.strong_registry.protocol.lease_messages import NameRequest
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.stores.store import Key
from zmqcluster.testing import Conditions, Simulation

KEYS = [f"k{number}" for number in range(12)]
LIMITS = LeaseLimits.of(zc.Timing.local().silence_ms)


class Tally(zc.GenServer, durable="test tallies beside floods"):
    count: int = 0

    @zc.cast
    def add(self) -> None:
        self.count += 1

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.count


class Sink(zc.GenServer):
    def handle_info(self, message: Any) -> None: ...


tallies = zc.Workers(Tally)
names = zc.StrongRegistry("main", voters=["a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"])


async def host() -> None:
    await Sink.start_link(name="sink")
    await zc.Supervisor.start_link([tallies])
    await zc.forever()


async def voter() -> None:
    await zc.Supervisor.start_link([names])
    await zc.forever()


async def flood(peer: str, duration_s: float) -> None:
    """Keep the connection to ``peer`` full from a plain task, which cannot be paused."""
    loop = asyncio.get_running_loop()

    async def run() -> None:
        end_s = loop.time() + duration_s
        while loop.time() < end_s:
            with suppress(zc.LinkBusy):
                while True:
                    zc.send(("sink", peer), bytes(50_000))
            await asyncio.sleep(0.005)

    await loop.create_task(run())


def add_to_all() -> None:
    for key in KEYS:
        tallies[key].add()


async def read_all() -> list[int]:
    return [await tallies[key].read() for key in KEYS]


def waiting_bytes(cluster: Simulation, peer: str) -> int:
    """Return what ``a`` has written for ``peer``, and that has not read."""
    connection = cluster.node("a").scheduler.connection_to(cluster.full_name(peer))
    return connection.buffered_bytes + connection.sent_bytes - connection.acked_bytes


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    links = SlowLinks(monkeypatch)
    with Simulation(1, 2, timing=zc.Timing.lan(), conditions=Conditions(gossip_loss=0.0)) as cluster:
        for name in cluster.names:
            cluster.start(name, host)
        cluster.run_ms(3_000)
        links.bytes_per_s.update(a=30e6, b=30e6)
        yield cluster


@both_layouts
@pytest.mark.parametrize(("sender", "receiver"), ["ab", "ba"], ids=["requests", "replies"])
def test_casts_wait_while_a_full_connection_refuses_the_start(hosts: Simulation, sender: str, receiver: str) -> None:
    hosts.spawn(sender, flood, hosts.full_name(receiver), 1.5)
    hosts.run_ms(100)
    hosts.run_on("a", add_to_all)
    hosts.run_ms(5_000)
    assert hosts.run_on("a", read_all) == [1] * len(KEYS)


@both_layouts
@pytest.mark.parametrize(("sender", "receiver"), ["ab", "ba"], ids=["requests", "replies"])
def test_a_node_that_stops_beside_a_flood_loses_no_cast(hosts: Simulation, sender: str, receiver: str) -> None:
    hosts.run_on("a", read_all)
    hosts.run_on("a", add_to_all)
    hosts.spawn(sender, flood, hosts.full_name(receiver), 2.5)
    hosts.run_ms(100)
    hosts.run_on(receiver, add_to_all)
    hosts.stop("a")
    hosts.run_ms(5_000)
    assert hosts.run_on("b", read_all) == [2] * len(KEYS)


@pytest.mark.parametrize("is_needed", [False, True], ids=["it catches up", "another voter is lost"])
def test_a_voter_that_reads_nothing_gets_no_more_requests(monkeypatch: pytest.MonkeyPatch, is_needed: bool) -> None:
    asked: set[Any] = set()  # the names that b is asked for
    on_messages = StrongNames.on_messages

    def note_requests(core: StrongNames, peer: str, messages: Any, now_ms: int) -> Any:
        if core.node.startswith("b@"):
            asked.update(each.name for each in messages if type(each) is NameRequest)
        return on_messages(core, peer, messages, now_ms)

    async def churn(name: str, duration_ms: int) -> None:
        for _ in range(duration_ms // LIMITS.retry_ms):
            await names.register(name)
            await asyncio.sleep(LIMITS.retry_ms / 1000)
            await names.unregister(name)

    async def hold() -> None:
        await names.register("kept")
        await zc.forever()

    monkeypatch.setattr(voter_leases, "UNHEARD_REQUESTS_MAX", 10, raising=False)
    monkeypatch.setattr(StrongNames, "on_messages", note_requests)
    with Simulation(1, 3, conditions=Conditions(gossip_loss=0.0)) as cluster:
        for name in cluster.names:
            cluster.start(name, voter)
        cluster.run_ms(LIMITS.hold_ms + 500)
        released = cluster.spawn("a", zc.forever)
        cluster.run_on("a", lambda: names.register("released", released))
        cluster.run_ms(100)
        cluster.block("b")
        cluster.run_on("a", lambda: churn("early", 4 * LIMITS.renew_ms))
        cluster.run_on("a", lambda: names.unregister("released", released))
        holder = cluster.spawn("a", hold)
        cluster.run_on("a", lambda: churn("late", 200))

        cluster.resume("b")
        cluster.run_ms(0 if is_needed else 2 * LIMITS.renew_ms)
        cluster.crash("c")
        cluster.run_ms(2 * LIMITS.hold_ms)
        assert "early" in asked
        assert "late" not in asked
        assert cluster.run_on("b", lambda: names.locate("kept"))[0] == holder
        cluster.run_on("b", lambda: names.register("released"))


def test_a_holder_of_copies_that_reads_nothing_gets_no_more_loads() -> None:
    async def load(count: int) -> None:
        store: Any = zc.node().store
        for number in range(count):
            await store.load([Key("kind", str(number).ljust(200))])

    with Simulation(1, 3, store="copies", conditions=Conditions(gossip_loss=0.0)) as cluster:
        for name in cluster.names:
            cluster.start(name, zc.forever)
        cluster.run_ms(3_000)
        cluster.block("b")
        cluster.run_on("a", lambda: load(100))
        before_bytes = waiting_bytes(cluster, "b")
        cluster.run_on("a", lambda: load(100))
        assert waiting_bytes(cluster, "b") - before_bytes < 2_000

        cluster.resume("b")
        cluster.run_ms(100)
        cluster.block("c")
        cluster.run_on("a", lambda: load(1), 100)
        cluster.resume("c")
