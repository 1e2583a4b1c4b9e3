"""Replicas beside a full, slow or blocked connection: they join and converge in bounded memory, and no session ends."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.cluster.replica import running_replica
from zmqcluster.core import current_scheduler
from zmqcluster.support.constants import BUFFER_BYTES_MAX, BUSY_BYTES, INTERNAL_BYTES_MAX
from zmqcluster.testing import Conditions, Simulation

names, groups, online = zc.ClusterRegistry("names"), zc.Groups("groups"), zc.Presence("online")
children = zc.ClusterSupervisor("children")
MB = 1_000_000
downs: list[zc.NodeDown] = []
starts: list[str] = []


class Child(zc.GenServer):
    def init(self, settings: str) -> None:
        starts.append(settings[:8])


class Sink(zc.GenServer):
    def handle_call(self, request: Any, caller: Any) -> None: ...

    def handle_info(self, message: Any) -> None: ...


async def main() -> None:
    await zc.Supervisor.start_link([names, groups, online, children])
    await Sink.start_link(name="sink")
    zc.monitor_nodes()
    while True:
        if isinstance(event := await zc.receive(), zc.NodeDown):
            downs.append(event)


async def register(key: str, value: str) -> None:
    await names.register(key, value=value)


async def put_meta(key: str, value: str) -> None:
    names.put_meta(key, value)


async def track(key: str, value: str) -> None:
    online.track("room", key, value)


async def join(key: str, value: str) -> None:
    groups.join(value)


async def ensure(key: str, value: str) -> None:
    await children.ensure(key, Child, value)


Write = Callable[[str, str], Awaitable[None]]
COUNTS: dict[Write, Callable[[], int]] = {
    register: names.count,
    put_meta: lambda: len(names._names().meta.by_key),
    track: lambda: len(online.list("room")),
    join: lambda: len(groups.which_groups()),
    ensure: children.count,
}


@pytest.fixture
def links(monkeypatch: pytest.MonkeyPatch) -> SlowLinks:
    return SlowLinks(monkeypatch)


@pytest.fixture
def cluster(links: SlowLinks) -> Iterator[Simulation]:
    downs.clear()
    starts.clear()
    with Simulation(1, 3, timing=zc.Timing.lan(), conditions=Conditions(gossip_loss=0.0)) as simulation:
        simulation.start("a", main)
        simulation.run_ms(100)
        yield simulation
        assert not downs


def fill(cluster: Simulation, write: Write, count: int, size_bytes: int) -> None:
    done = []

    async def run() -> None:
        for number in range(count):
            await write(f"k{number}", str(number).ljust(size_bytes))
        done.append(True)
        await zc.forever()

    cluster.spawn("a", run)
    cluster.eventually(lambda: done, 30_000)


def connection(cluster: Simulation) -> Any:
    return cluster.node("a").scheduler.connection_to(cluster.full_name("b"))


def start_b(cluster: Simulation) -> None:
    cluster.start("b", main)
    cluster.eventually(lambda: cluster.full_name("b") in cluster.peers()[cluster.full_name("a")], 5_000, step_ms=1)


async def flood(peer: str) -> None:
    """Keep the connection to ``peer`` full from a plain task, which cannot be paused."""

    async def run() -> None:
        while True:
            with suppress(zc.LinkBusy):
                while True:
                    zc.send(("sink", peer), bytes(50_000))
            await asyncio.sleep(0.005)

    await asyncio.get_running_loop().create_task(run())


def test_large_replicas_join_together_while_calls_and_sends_continue(cluster: Simulation, links: SlowLinks) -> None:
    waits_s: list[float] = []
    buffered: list[int] = []

    async def use_connection() -> None:
        sink, time = ("sink", cluster.full_name("b")), asyncio.get_running_loop().time
        while True:
            began_s = time()
            zc.send(sink, None)
            await zc.call(sink, None)
            waits_s.append(time() - began_s)
            buffered.append(connection(cluster).buffered_bytes)

    for write, size_bytes in zip(COUNTS, (150_000, 20_000, 20_000, 4_000, 150_000), strict=True):
        fill(cluster, write, 240, size_bytes)
    links.bytes_per_s["b"] = 10 * MB
    start_b(cluster)
    cluster.spawn("a", use_connection)

    cluster.eventually(lambda: all(cluster.at("b", count) == 240 for count in COUNTS.values()), 10_000, step_ms=200)
    assert links.sent_bytes["b"] < 90 * MB  # the replicas have 83 MB
    assert max(buffered) < BUSY_BYTES
    assert max(waits_s) < 0.25


def test_one_snapshot_is_enough_although_the_log_of_changes_overflows(cluster: Simulation, links: SlowLinks) -> None:
    async def churn() -> None:
        for number in itertools.count():
            for _ in range(30):
                online.track("hall", "visitor")
                online.untrack("hall", "visitor")
            online.track("hall", str(number))
            await asyncio.sleep(0.01)

    def missing_count() -> int:
        return cluster.at("a", lambda: len(online.list("hall"))) - cluster.at("b", lambda: len(online.list("hall")))

    fill(cluster, track, 100, 30_000)
    links.bytes_per_s["b"] = 2 * MB
    cluster.spawn("a", churn)
    start_b(cluster)
    cluster.run_ms(3_000)

    assert cluster.at("b", COUNTS[track]) == 100 and missing_count() <= 2
    assert links.sent_bytes["b"] < 5 * MB


def test_replicas_join_and_change_while_a_user_keeps_the_connection_full(cluster: Simulation, links: SlowLinks) -> None:
    fill(cluster, register, 100, 60_000)
    links.bytes_per_s["b"] = 50 * MB
    start_b(cluster)
    cluster.spawn("a", flood, cluster.full_name("b"))
    cluster.run_ms(100)
    for write in (put_meta, track, join):
        fill(cluster, write, 3, 10)

    assert connection(cluster).buffered_bytes > 0.9 * BUFFER_BYTES_MAX
    cluster.eventually(lambda: [cluster.at("b", count) for count in COUNTS.values()] == [100, 3, 3, 3, 0], 3_000)


def test_a_member_is_known_before_a_later_message_on_a_full_connection(cluster: Simulation, links: SlowLinks) -> None:
    seen: list[Any] = []

    async def look() -> None:
        await zc.receive()
        seen.append(groups.which_groups())

    async def join_and_tell(looker: zc.Pid) -> None:
        with suppress(zc.LinkBusy):
            while True:
                current_scheduler().deliver(("sink", looker.node), bytes(50_000))
        groups.join("late")
        await asyncio.sleep(0.002)  # the pause of a sender lasts longer
        await zc.asend(looker, "look")
        await zc.forever()

    start_b(cluster)
    cluster.run_ms(1_000)
    links.bytes_per_s["b"] = 50 * MB
    cluster.spawn("a", join_and_tell, cluster.spawn("b", look))
    cluster.eventually(lambda: seen, 2_000)
    assert seen == [["late"]]


@pytest.mark.parametrize("by_broadcast", [False, True], ids=["send", "broadcast"])
def test_a_member_is_known_before_a_later_message_of_a_publisher_that_is_ahead(
    cluster: Simulation, links: SlowLinks, by_broadcast: bool
) -> None:
    """Its broadcasts wait in a queue of their own, which takes turns with the messages of others."""
    seen: list[Any] = []

    async def look() -> None:
        groups.join("news")
        await zc.receive(match=lambda message: message == "look")
        seen.append(groups.which_groups())

    def send_many(peer: str) -> None:
        for _ in range(200):
            zc.send(("sink", peer), bytes(50_000))

    async def publish_and_join(looker: zc.Pid) -> None:
        for _ in range(200):
            groups.broadcast("news", bytes(5_000))
        asyncio.get_running_loop().call_soon(send_many, looker.node)  # a callback cannot be paused
        await asyncio.sleep(0.001)
        groups.join("late")
        await asyncio.sleep(0.002)
        if by_broadcast:
            groups.broadcast("news", "look")
        else:
            zc.send(looker, "look")
        await zc.forever()

    start_b(cluster)
    looker = cluster.spawn("b", look)
    cluster.run_ms(1_000)
    links.bytes_per_s["b"] = 10 * MB
    cluster.spawn("a", publish_and_join, looker)
    cluster.eventually(lambda: seen, 3_000)
    assert "late" in seen[0]


def test_metadata_for_a_blocked_node_waits_as_the_latest_values(cluster: Simulation, links: SlowLinks) -> None:
    async def rewrite() -> None:
        for number in range(1_000):
            names.put_meta(number % 5, str(number).ljust(50_000))
            await asyncio.sleep(0.002)

    start_b(cluster)
    cluster.run_ms(1_000)
    cluster.block("b")
    cluster.run_on("a", rewrite)
    assert connection(cluster).buffered_bytes < INTERNAL_BYTES_MAX + MB
    cluster.resume("b")
    cluster.eventually(lambda: cluster.at("b", lambda: names.get_meta(4, "").strip()) == "999", 2_000)
    assert links.sent_bytes["b"] < INTERNAL_BYTES_MAX + 2 * MB


def test_records_for_a_blocked_node_wait_as_the_latest_of_each_child(cluster: Simulation, links: SlowLinks) -> None:
    def ids_on_a() -> list[str]:
        chosen = children._supervisor().selection.chosen
        return [each for each in map(str, range(60)) if chosen(each) == cluster.full_name("a")][:3]

    async def start_and_stop(ids: list[str]) -> None:
        for _ in range(130):
            for child_id in ids:
                await children.terminate(child_id)
                await children.ensure(child_id, Child, " " * 100_000)

    start_b(cluster)
    cluster.start("c", main)
    cluster.run_ms(2_000)
    cluster.block("b")
    cluster.run_on("a", lambda: start_and_stop(ids_on_a()), 20_000)
    assert connection(cluster).buffered_bytes < INTERNAL_BYTES_MAX + MB
    cluster.resume("b")
    cluster.run_ms(2_000)
    assert cluster.at("b", children.which_children) == cluster.at("a", children.which_children)
    assert links.sent_bytes["b"] < INTERNAL_BYTES_MAX + 3 * MB


def test_a_joining_node_starts_no_child_whose_record_is_on_the_way(cluster: Simulation, links: SlowLinks) -> None:
    """The node that sends the records may still start new children there."""

    async def ensure_all(numbers: range) -> None:
        await asyncio.gather(*[children.ensure(f"k{number}", Child, str(number)) for number in numbers])

    fill(cluster, ensure, 100, 30_000)
    links.bytes_per_s["b"] = MB
    start_b(cluster)
    cluster.run_ms(1_000)
    cluster.run_on("a", lambda: ensure_all(range(100, 110)), 1_000)
    cluster.run_on("b", lambda: ensure_all(range(90, 100)))
    assert len(starts) == 110


def test_a_joining_node_waits_for_the_first_records_on_a_slow_link(cluster: Simulation, links: SlowLinks) -> None:
    """The snapshots of other replicas do not delay the hello that announces them."""

    async def ensure_all() -> None:
        await asyncio.gather(*[children.ensure(f"k{number}", Child, "", timeout_s=10) for number in range(4)])

    fill(cluster, ensure, 4, 80_000)
    fill(cluster, register, 30, 5_000)
    links.bytes_per_s["b"] = 100_000
    start_b(cluster)
    cluster.run_on("b", ensure_all)
    assert len(starts) == 4


def test_a_supervisor_that_stops_first_finishes_its_transfer(cluster: Simulation, links: SlowLinks) -> None:
    fill(cluster, ensure, 100, 30_000)
    links.bytes_per_s["b"] = MB
    start_b(cluster)
    cluster.run_ms(500)
    cluster.stop("a")
    cluster.eventually(lambda: len(starts) == 200, 5_000)
    downs.clear()


def test_a_transfer_ends_with_its_session(cluster: Simulation, links: SlowLinks) -> None:
    fill(cluster, register, 100, 30_000)
    fill(cluster, ensure, 100, 30_000)
    links.bytes_per_s["b"] = 2 * MB
    start_b(cluster)
    cluster.run_ms(1_000)
    cluster.at("a", lambda: zc.node().disconnect(cluster.full_name("b")))
    cluster.at("a", lambda: zc.send(("sink", cluster.full_name("b")), "connect"))
    cluster.eventually(lambda: cluster.at("b", lambda: (names.count(), children.count())) == (100, 100), 10_000)
    assert len(downs) == 2
    downs.clear()


def test_hints_pass_a_full_connection_up_to_a_bound_of_their_own(cluster: Simulation) -> None:
    start_b(cluster)
    cluster.run_ms(1_000)
    cluster.block("b")
    cluster.spawn("a", flood, cluster.full_name("b"))
    cluster.run_ms(50)
    offer, sink = cluster.node("a").scheduler.offer_internal, ("sink", cluster.full_name("b"))

    accepted_count = sum(cluster.at("a", lambda: offer(sink, bytes(100_000))) for _ in range(200))

    assert accepted_count == INTERNAL_BYTES_MAX // 100_000 + 1


def test_a_replica_that_cannot_encode_a_part_restarts(cluster: Simulation, caplog: pytest.LogCaptureFixture) -> None:
    value: list[Any] = []

    def replica() -> Any:
        return running_replica(cluster.node("a").scheduler, "zmqcluster.registry:names")

    fill(cluster, register, 150, 1)
    holder = cluster.spawn("a", zc.forever)
    cluster.run_on("a", lambda: names.register("changed", holder, value))
    cluster.run_ms(100)
    value.append(object())
    first = replica()
    cluster.start("b", main)
    cluster.eventually(lambda: replica() is not first, 5_000, step_ms=0.1)
    value.clear()
    cluster.eventually(lambda: cluster.at("b", names.count) == 151, 5_000)
    assert "cannot send to b@" in caplog.text
