"""Floods of calls and casts while the store is down or slow: memory is bounded, nothing is lost, no session ends."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of, only_without_shards
from zmqcluster import _core
from zmqcluster.cluster.supervisor import loading_children
from zmqcluster.durable.commit import staleness
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers import send_queue
from zmqcluster.durable.workers import shards as shard
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts

MIB = 1024 * 1024
SERVER_BYTES_MAX, NODE_BYTES_MAX = 8 * MIB, 32 * MIB
REPLY_BYTES = 100_000
PAYLOAD = bytes(64_000)
noted: list[Any] = []


class Cart(zc.GenServer, durable="test outage carts"):
    total: int = 0

    @zc.call
    def add(self, attachment: bytes = b"") -> tuple[int, bytes]:
        self.total += 1
        return self.total, bytes(REPLY_BYTES)

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.total

    @zc.cast
    async def note(self, entry: Any, attachment: bytes = b"", takes_s: float = 0.0) -> None:
        await asyncio.sleep(takes_s)
        self.total += 1
        noted.append(entry)

    @zc.cast
    def bounce(self, other: str, left: int, attachment: bytes) -> None:
        noted.append(left)
        if left:
            carts[other].bounce(zc.own_key(), left - 1, attachment)


carts = zc.Workers(Cart)


class World:
    """Two nodes that trust their workers. ``outcomes`` counts how the requests of floods have ended."""

    def __init__(self, cluster: Simulation, store: SimulatedStore) -> None:
        self.cluster, self.store = cluster, store
        self.outcomes: Counter[str] = Counter()
        self.errors: dict[str, Exception] = {}
        self.lost_sessions: list[Any] = []

    async def member(self) -> None:
        zc.node().monitor_nodes(zc.self())
        await zc.Supervisor.start_link([carts])
        while True:
            self.lost_sessions.append(await zc.receive(zc.NodeDown))

    def keys_on(self, name: str, count: int) -> list[str]:
        """Start workers, and return some that run on this node."""
        keys = [f"k{number}" for number in range(3 * count + 10)]
        self.cluster.run_on("a", lambda: carts.start_many(keys))
        self.cluster.run_ms(100)
        return self.cluster.at("a", lambda: [key for key in keys if node_of(carts, key)[0] == name])[:count]

    def lose_store(self) -> None:
        self.store.away.update(self.cluster.names)

    def flood(self, request: Callable[[int], Awaitable[Any] | None], count: int, seconds: float) -> None:
        """Make each request in a process of its own on node b."""

        async def one(number: int) -> None:
            try:
                if (waiting := request(number)) is not None:
                    await waiting
                self.outcomes["done"] += 1
            except zc.ClusterError as error:
                name = "MailboxFull" if isinstance(error, zc.MailboxFull) else type(error).__name__
                self.outcomes[name] += 1
                self.errors[name] = error

        async def load() -> None:
            for number in range(count):
                zc.spawn(one, number)
                if number % 10 == 9:
                    await asyncio.sleep(10 * seconds / count)

        self.cluster.spawn("b", load)
        self.cluster.run_ms(int(seconds * 1000) + 100)

    def recover(self, within_ms: int = 5_000) -> None:
        self.store.away.clear()
        self.cluster.run_ms(within_ms)
        assert not self.lost_sessions
        for name in self.cluster.names:
            budget = self.cluster.at(name, current_send_queue).budget
            assert (self.held_bytes(name), budget.casts_bytes, budget.calls_bytes) == (0, 0, 0)

    def held_bytes(self, name: str = "a") -> int:
        return self.cluster.at(name, current_writer).held_bytes

    def total(self, key: str) -> int:
        return self.cluster.run_on("b", lambda: carts[key].read())

    def reports(self, name: str, reason: str) -> int:
        counts = self.cluster.at(name, _core.current_scheduler).hooks.overload.counts()
        return sum(count for each, _, count in counts if each == reason)


@pytest.fixture
def world() -> Iterator[World]:
    noted.clear()
    store = SimulatedStore(1)
    with Simulation(1, 2, store=store, timing=zc.Timing.lan()) as cluster:
        world = World(cluster, store)
        for name in cluster.names:
            cluster.start(name, world.member)
        cluster.run_ms(staleness.SETTLE_S * 1000 + 2_000)
        yield world


# --- held replies


@pytest.mark.parametrize("home", ["a", "b"])
def test_replies_of_callers_that_have_gone_are_freed(world: World, home: str) -> None:
    (key,) = world.keys_on(home, 1)
    world.lose_store()
    world.flood(lambda _: carts[key].add.within(0.5)(), 200, 10)
    world.cluster.run_ms(2_000)
    assert world.held_bytes(home) < REPLY_BYTES and world.outcomes == {"CallTimeout": 200}
    world.recover()
    assert world.total(key) == 200


@pytest.mark.parametrize("has_attachment", [False, True])
def test_a_worker_refuses_patient_callers_above_its_bound(world: World, has_attachment: bool) -> None:
    key, other = world.keys_on("a", 2)
    world.lose_store()
    world.flood(lambda _: carts[key].add.within(None)(PAYLOAD if has_attachment else b""), 500, 5)
    assert SERVER_BYTES_MAX < world.held_bytes() < SERVER_BYTES_MAX + 2 * REPLY_BYTES
    assert world.outcomes["Overloaded"] == world.reports("a", "store_backlog") > 400
    assert "the store cannot be reached" in str(world.errors["Overloaded"])
    assert world.total(other) == 0
    world.recover()
    assert world.total(key) == world.outcomes["done"] == 500 - world.outcomes["Overloaded"]


def test_a_node_refuses_a_flood_over_many_workers_and_replies_in_turns(world: World) -> None:
    """The replies that are held then are more than a connection takes at once."""
    idle, *keys = world.keys_on("a", 401)
    world.lose_store()
    world.flood(lambda number: carts[keys[number % 400]].add.within(None)(), 800, 1.6)
    held_bytes = world.held_bytes()
    world.flood(lambda number: carts[keys[number % 400]].add.within(None)(), 800, 2)
    assert world.held_bytes() == held_bytes < NODE_BYTES_MAX + 400 * REPLY_BYTES
    assert world.total(idle) == 0
    world.recover()
    assert world.outcomes.keys() == {"done", "Overloaded"} and world.outcomes.total() == 1_600
    assert world.outcomes["done"] * REPLY_BYTES > NODE_BYTES_MAX


def test_kept_replies_of_calls_that_count_once_are_in_the_bound(world: World) -> None:
    (key,) = world.keys_on("a", 1)
    world.lose_store()
    world.flood(lambda number: carts[key].add.within(0.5).once(str(number))(), 200, 10)
    world.cluster.run_ms(1_000)
    world.recover()
    assert 0 < world.total(key) == world.outcomes["CallTimeout"] <= SERVER_BYTES_MAX // REPLY_BYTES + 1


def test_a_burst_on_a_healthy_store_is_slowed_down_and_not_refused(world: World) -> None:
    (key,) = world.keys_on("a", 1)
    world.flood(lambda _: carts[key].add.within(None)(), 500, 0)
    world.recover()
    assert world.outcomes == {"done": 500}


def test_a_worker_pauses_above_its_bound_until_a_slow_store_commits(world: World) -> None:
    (key,) = world.keys_on("a", 1)
    world.store._delay_s = 0.8
    world.flood(lambda _: carts[key].add.within(None)(), 300, 0)
    assert SERVER_BYTES_MAX < world.held_bytes() < SERVER_BYTES_MAX + 2 * REPLY_BYTES
    world.recover(10_000)
    assert world.outcomes == {"done": 300}


# --- starts


def limit_late_starts(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    for module in (loading_children, shard):
        monkeypatch.setattr(module, "LATE_MAX", count)


def test_starts_that_wait_for_the_store_are_bounded(world: World, monkeypatch) -> None:
    limit_late_starts(monkeypatch, 50)
    world.lose_store()
    world.flood(lambda number: carts[f"new{number}"].read.within(None)(), 300, 6)
    assert world.outcomes["Overloaded"] >= 200
    world.recover()
    assert world.outcomes.total() == 300 and world.cluster.at("a", carts.supervisor.count) <= 2 * (1 + 50)


def test_calls_that_wait_for_one_start_are_bounded_in_bytes(world: World, shards: int | None) -> None:
    """Without shards they wait at their sender. With shards they wait in the worker's mailbox, under its bound."""
    for name in world.cluster.names if shards else ():
        world.cluster.node(name).scheduler.mailbox_bytes_max = 32 * MIB
    world.lose_store()
    world.flood(lambda _: carts["new"].add.within(None)(PAYLOAD), 1_000, 5)
    world.cluster.run_ms(6_000)
    assert world.outcomes["Overloaded"] > 500
    world.recover()
    assert world.total("new") == world.outcomes["done"] == 1_000 - world.outcomes["Overloaded"]


def test_casts_outlast_refused_starts(world: World, monkeypatch) -> None:
    limit_late_starts(monkeypatch, 10)
    world.lose_store()
    world.flood(lambda number: carts[f"new{number % 200}"].note((number % 200, number)), 400, 4)
    assert world.reports("a", "store_backlog")
    world.recover()
    assert sorted(noted, key=lambda entry: entry[0]) == sorted((number % 200, number) for number in range(400))


@only_without_shards
def test_few_routes_ask_for_a_start_at_a_time(world: World, monkeypatch) -> None:
    monkeypatch.setattr(send_queue, "FIRST_STARTS_MAX", 20)
    monkeypatch.setattr(send_queue, "RETRIED_STARTS_MAX", 5)
    start, asking, counts = carts._starter.start, set(), []

    async def counted_start(key: str, *, lazily: bool = False) -> None:
        asking.add(key)
        counts.append(len(asking))
        try:
            await start(key, lazily=lazily)
        finally:
            asking.remove(key)

    monkeypatch.setattr(carts._starter, "start", counted_start)
    world.lose_store()
    world.flood(lambda number: carts[f"new{number}"].note(number), 100, 12)
    world.recover()
    assert max(counts) == 25 and sorted(noted) == list(range(100))


# --- casts


@pytest.mark.parametrize("home", ["a", "b"])
def test_a_process_that_casts_to_a_slow_worker_is_paused(world: World, home: str) -> None:
    (key,) = world.keys_on(home, 1)

    async def send() -> int:
        peak_bytes = 0
        for number in range(400):
            carts[key].note(number, PAYLOAD, 0.01)
            peak_bytes = max(peak_bytes, current_send_queue().budget.casts_bytes)
            await asyncio.sleep(0)
        return peak_bytes

    assert world.cluster.run_on("b", send) < send_queue.ROUTE_BYTES_MAX + MIB
    world.recover()
    assert noted == list(range(400)) and world.reports("b", "sender_paused")


def test_a_process_that_casts_in_bursts_is_paused_while_they_drain(world: World) -> None:
    (key,) = world.keys_on("a", 1)

    async def send() -> None:
        for number in range(200):
            carts[key].note(number, bytes(MIB), 0.1)
            if number % 50 == 49:
                await asyncio.sleep(0)

    world.cluster.run_on("b", send, within_ms=30_000)
    world.recover()
    assert noted == list(range(200))


@pytest.mark.parametrize("is_running", [True, False])
def test_casts_of_ever_new_processes_raise_above_the_budget(world: World, is_running: bool) -> None:
    key, other = world.keys_on("a", 2) if is_running else ("new", "other")
    accepted: list[int] = []

    def cast(number: int) -> None:
        carts[key].note(number, PAYLOAD)
        accepted.append(number)

    world.lose_store()
    world.flood(cast, 1_200, 3)
    assert world.outcomes["MailboxFull"] == world.reports("b", "send_refused") > 300
    assert len(noted) * len(PAYLOAD) < 5 * MIB
    world.cluster.at("b", lambda: carts[other].note("another worker still gets casts"))
    world.recover()
    assert [entry for entry in noted if isinstance(entry, int)] == accepted and len(noted) == len(accepted) + 1


def test_a_cast_that_a_full_mailbox_refuses_raises_each_time(world: World) -> None:
    (key,) = world.keys_on("b", 1)
    accepted: list[int] = []

    def send() -> None:
        carts[key].note(-1, takes_s=1.0)
        with pytest.raises(zc.MailboxOverloaded):
            for _ in range(200):
                Cart.at(carts.names.whereis(key)).note(-1, bytes(MIB))
        for number in range(600):
            with suppress(zc.MailboxOverloaded):
                carts[key].note(number)
                accepted.append(number)

    world.cluster.at("b", send)
    world.recover()
    assert [entry for entry in noted if entry >= 0] == accepted and len(accepted) < 600


def test_the_casts_of_one_turn_may_pass_the_budget(world: World) -> None:
    async def send() -> None:
        for number in range(1_003):
            carts["x"].note(number, PAYLOAD)
            if number >= 1_000:
                await asyncio.sleep(0)

    world.lose_store()
    world.cluster.run_on("b", send)
    world.recover()
    assert noted == list(range(1_003))


def test_workers_that_cast_to_each_other_do_not_lock(world: World, monkeypatch) -> None:
    monkeypatch.setattr(send_queue, "ROUTE_BYTES_MAX", 10_000)
    world.cluster.at("a", current_send_queue).budget.free_bytes = 0
    one, other = world.keys_on("a", 2)
    world.cluster.at("b", lambda: [carts[one].bounce(other, 9, bytes(10_000)) for _ in range(50)])
    world.recover(30_000)
    assert len(noted) == 500 and world.reports("a", "sender_paused")
