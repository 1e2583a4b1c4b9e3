"""Workers in shards: how they are found and started, their crashes, and the moves of their shards."""

import asyncio
import enum
from collections.abc import Iterator
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

import zmqcluster as zc
from tests.simulation.durable.shards.sharded_workers import (
    KEYS,
    KIND,
    SHARDS,
    Meter,
    counts,
    join,
    key_on,
    member,
    meters,
    running,
    starts,
)
from zmqcluster.cluster.supervisor.protocol.placement import count_of, shard_id
from zmqcluster.core import STATE_WRITER, encode
from zmqcluster.durable.workers import shards as shard
from zmqcluster.durable.workers.call import CallRetries
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.durable.workers.shards import ShardedLayout, address_prefix, shard_of
from zmqcluster.network.protocol.session.handshake import CLIENT
from zmqcluster.testing import Simulation

callers = pytest.mark.parametrize("caller", ["a", "b"], ids=["local", "remote"])


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with running() as simulation:
        yield simulation


def sent_count(cluster: Simulation) -> int:
    """The messages that all nodes have sent to each other."""
    nodes = [cluster.node(name) for name in cluster.running]
    return sum(node.scheduler.connection_to(peer).sent_count for node in nodes for peer in node.links.up)


# --- finding and starting


def test_ids_and_addresses_are_frozen() -> None:
    assert [shard_of(key, 1024) for key in ("aisha", "device-7", "ü")] == [500, 474, 317]
    assert shard_id(7, 1024) == "zmqcluster.shard:7/1024"
    assert [count_of(each) for each in (shard_id(7, 1024), "7/1024", "zmqcluster.shard:x")] == [1024, None, None]
    assert address_prefix("a/b%") == "zmqcluster.worker:a%2Fb%25"
    assert encode(meters.names.via("k")) == encode(zc.ClusterRegistry(KIND).via("k"))


def test_only_the_node_of_a_shard_knows_its_workers(cluster: Simulation) -> None:
    async def use() -> list[int]:
        for key in KEYS:
            meters[key].note("cast")
        return [await meters[key].add.once(f"once {key}")("call") for key in KEYS]

    for name in "ab":
        assert cluster.run_on(name, use, 60_000) == [2] * len(KEYS)
    assert cluster.run_on("c", meters["k1"].read) == ["cast", "call", "cast"]
    assert sorted(starts) == sorted(KEYS)
    assert sum(counts(cluster).values()) == len(KEYS) and all(counts(cluster).values())
    shards = sorted({shard_id(shard_of(key, SHARDS), SHARDS) for key in KEYS})
    for name in cluster.running:
        assert [child for child, _, _ in cluster.at(name, meters.supervisor.which_children)] == shards
        assert cluster.at(name, meters.names.count) == len(shards)
        assert not cluster.at(name, lambda: current_send_queue().routes)
        known = cluster.at(name, lambda: [key for key in KEYS if meters.names.whereis(key)])
        assert len(known) == counts(cluster)[name]
    cluster.run_ms(30_000)
    assert not any(counts(cluster).values())


@pytest.mark.parametrize("nodes_count", [3, 12, pytest.param(100, marks=pytest.mark.soak)])
def test_start_takes_one_round_trip_however_many_nodes_there_are(nodes_count: int) -> None:
    few = zc.Workers(Meter, shards=1)
    with Simulation(1, [f"n{number}" for number in range(nodes_count)]) as cluster:
        for name in cluster.names:
            cluster.start(name)
        cluster.run_ms(300)
        for name in cluster.names:
            cluster.spawn(name, member, few)
        cluster.run_ms(300)
        home = cluster.run_on("n0", few["first"].instance).node
        caller = next(name for name in cluster.names if cluster.full_name(name) != home)
        cluster.run_ms(200)
        before = sent_count(cluster)
        assert cluster.run_on(caller, lambda: few["cold"].add(1)) == 1
        cluster.run_ms(10)
        assert sent_count(cluster) - before == 2


def test_first_call_to_a_shard_is_not_preceded_by_a_call_that_starts_its_worker(cluster: Simulation) -> None:
    with patch.object(ShardedLayout, "_ask_shard", side_effect=AssertionError):
        assert [cluster.run_on("a", partial(meters[f"new-{number}"].add, 1)) for number in range(30)] == [1] * 30


@pytest.mark.parametrize(("pause_s", "is_warm"), [(0.0, True), (0.2, False)])
def test_burst_of_first_calls_starts_all_shards_and_occasional_ones_do_not(pause_s: float, is_warm: bool) -> None:
    many = zc.Workers(Meter, shards=256)

    async def use(number: int) -> None:
        await asyncio.sleep(number * pause_s)
        await many[f"new-{number}"].add(1)

    with running(many) as cluster:
        cluster.run_on("a", lambda: asyncio.gather(*map(use, range(60))), 20_000)
        cluster.run_ms(3_000)
        shards = counts(cluster, "shards_count").values()
        assert (sum(shards) == 256 and max(shards) <= 88) if is_warm else sum(shards) <= 60
        cluster.crash("c")  # a failover is no reason for a warm-up
        cluster.run_ms(1_000)
        assert sum(counts(cluster, "shards_count").values()) == sum(shards)
        assert cluster.run_on("b", lambda: asyncio.gather(*(many[f"new-{n}"].read() for n in range(60)))) == [[1]] * 60


def test_unused_shards_do_not_take_the_places_of_max_children() -> None:
    limited = zc.Workers(Meter, shards=256, supervisor=zc.ClusterSupervisor(KIND, max_children=50))

    async def add_to(keys: list[str]) -> list[int]:
        return await asyncio.gather(*(limited[key].add(1) for key in keys))

    with running(limited) as cluster:
        for first in (0, 60):
            keys = [f"new-{number}" for number in range(first, first + 60)]
            assert cluster.run_on("a", partial(add_to, keys)) == [1] * 60
            cluster.run_ms(1_000)


def test_letter_to_a_key_that_is_reserved_for_shards_is_refused(cluster: Simulation) -> None:
    with pytest.raises(zc.ConfigError, match="reserved for shards"):
        cluster.run_on("a", lambda: meters["zmqcluster.shard:0/8"].add.enqueue(1))


@callers
def test_untyped_call_reaches_a_worker_by_its_name(cluster: Simulation, caller: str) -> None:
    key = key_on(cluster, "a")
    assert cluster.run_on(caller, lambda: zc.call(meters.names.via(key), "ping")) == ("ping", key)


@callers
@pytest.mark.parametrize("prefix", ["broken", "ignored"])
def test_failed_init_reaches_callers_and_start(cluster: Simulation, caller: str, prefix: str) -> None:
    key = key_on(cluster, "a", prefix)
    for use in (meters[key].read, lambda: meters.start(key)):
        with pytest.raises(zc.StartFailed, match="no such meter" if prefix == "broken" else "ignore"):
            cluster.run_on(caller, use)
    with pytest.raises(ExceptionGroup, match="1 of 2 children did not start"):
        cluster.run_on(caller, lambda: meters.start_many([key, "k1"]))
    assert sum(counts(cluster).values()) == len(KEYS)


@pytest.mark.parametrize(("shards", "nodes_count"), [(None, 3), (4, 1)])
def test_failing_init_is_tried_on_three_nodes_or_on_that_of_its_shard(shards: int | None, nodes_count: int) -> None:
    tried = set()

    class Broken(zc.GenServer, durable="test/broken"):
        total: int = 0

        def init(self) -> None:
            tried.add(zc.node().name)
            raise ValueError("no such meter")

    broken = zc.Workers(Broken, shards=shards)
    with running(broken, names="abcd") as cluster, pytest.raises(zc.StartFailed):
        cluster.run_on("a", lambda: broken.start("k"))
    assert len(tried) == nodes_count


def test_bad_addresses_start_nothing(cluster: Simulation) -> None:
    here, elsewhere, prefix = key_on(cluster, "a"), key_on(cluster, "c"), address_prefix(KIND)
    for name in (prefix, f"{prefix}/", f"{prefix}/{elsewhere}", f"{prefix}x/{here}", f"zmqcluster.worker:/{here}", "/"):
        with pytest.raises(zc.NoProcessError):
            cluster.run_on("b", Meter.at((name, cluster.full_name("a"))).read)
    assert sorted(starts) == sorted(KEYS)


@pytest.mark.parametrize("key", [shard_id(3, SHARDS), "zmqcluster.shard:", "\ud800"], ids=ascii)
def test_key_that_no_worker_can_have_is_refused(cluster: Simulation, key: str) -> None:
    key_on(cluster, "a")
    for name in cluster.running:
        with pytest.raises(zc.ConfigError):
            cluster.run_on(name, meters[key].read)


@pytest.mark.parametrize("former", [(), (0,)], ids=["shards", "switch"])
def test_name_of_a_shard_is_not_taken_for_a_worker(cluster: Simulation, former: tuple[int, ...]) -> None:
    key = shard_id(shard_of(key_on(cluster, "a"), SHARDS), SHARDS)
    cluster.at("a", lambda: directory_of(KIND).use(SHARDS, former))
    assert cluster.at("a", lambda: meters.names.whereis(key)) is None
    with pytest.raises(zc.ConfigError):
        cluster.run_on("a", meters[key].read)


def test_key_of_a_shard_is_an_ordinary_one_without_shards() -> None:
    workers = zc.Workers(Meter)
    with running(workers) as cluster:
        join_as_client(cluster, workers)
        assert cluster.run_on("a", lambda: workers[shard_id(1, SHARDS)].add("a")) == 1
        assert cluster.run_on("d", lambda: workers[shard_id(2, SHARDS)].add("d")) == 1


def test_worker_has_a_plain_key_whatever_its_first_sender_had(cluster: Simulation) -> None:
    key = enum.Enum("Key", {"FIRST": key_on(cluster, "a")}, type=str).FIRST
    assert cluster.run_on("a", lambda: meters[key].add("a")) == 1
    assert f"{starts[-1]}" == key.value


def test_timeout_names_the_deadlock_of_workers_on_two_nodes(cluster: Simulation) -> None:
    one, other, errors = key_on(cluster, "a"), key_on(cluster, "b"), []

    async def relay(first: str, second: str) -> None:
        try:
            await meters[first].relay.within(2.0)(second, 0.2)
        except zc.CallTimeout as error:
            errors.append(str(error))

    cluster.spawn("c", relay, one, other)
    cluster.spawn("c", relay, other, one)
    cluster.run_ms(3_000)
    assert len(errors) == 2 and all("Meter.add(str)" in error for error in errors)


def test_starts_that_wait_for_the_store_are_bounded(cluster: Simulation, monkeypatch) -> None:
    first, second = key_on(cluster, "a", "x"), key_on(cluster, "a", "y")
    monkeypatch.setattr(shard, "LATE_MAX", 1)
    monkeypatch.setattr(shard, "WAITING_MAX", 1)
    cluster.store.away.add("a")
    cluster.run_on("b", lambda: meters[first].note(1))
    cluster.run_ms(100)
    for caller in "ab":
        with pytest.raises(zc.Overloaded, match="too many starts wait for the store"):
            cluster.run_on(caller, meters[second].read)
    cluster.run_on("b", lambda: meters[second].note(2))
    cluster.run_ms(1_000)
    cluster.store.away.clear()
    cluster.run_ms(10_000)
    assert [cluster.run_on("c", meters[key].read) for key in (first, second)] == [[1], [2]]


def join_as_client(cluster: Simulation, workers: Any) -> None:
    make = cluster._make

    def make_client(machine: Any) -> Any:
        node = make(machine)
        node.capabilities += (CLIENT,)
        return node

    cluster._make = make_client
    join(cluster, "d", workers.client_spec())
    cluster.run_ms(1_000)


def test_client_calls_the_node_of_the_shard(cluster: Simulation) -> None:
    join_as_client(cluster, meters)
    assert [cluster.run_on("d", lambda key=key: meters[key].add(1)) for key in KEYS] == [1] * len(KEYS)
    before = sent_count(cluster)
    assert cluster.run_on("d", meters["k0"].read) == [1]
    assert sent_count(cluster) - before == 2
    assert counts(cluster, "shards_count")["d"] == 0


# --- overload


def test_call_that_expires_while_the_state_loads_does_not_run(cluster: Simulation) -> None:
    key = key_on(cluster, "a")
    cluster.store.away.add("a")
    with pytest.raises(zc.CallTimeout, match="store cannot be reached"):
        cluster.run_on("b", lambda: meters[key].add.within(2.0)("late"))
    cluster.run_ms(500)
    cluster.store.away.clear()
    assert cluster.run_on("b", meters[key].read.within(10.0), 20_000) == []


def test_full_mailbox_refuses_calls_to_its_worker_alone(cluster: Simulation) -> None:
    key, neighbour = key_on(cluster, "a"), key_on(cluster, "a", "y")
    cluster.node("a").scheduler.mailbox_bytes_max = 2**21
    cluster.spawn("b", meters[key].relay, "k0", 3.0)

    async def flood() -> list[Any]:
        calls = []
        for _ in range(100):
            await asyncio.sleep(0.005)
            calls.append(asyncio.ensure_future(meters[key].add("x" * 20_000)))
        assert await meters[neighbour].add(1) == 1
        return await asyncio.gather(*calls, return_exceptions=True)

    results = cluster.run_on("b", flood, 20_000)
    assert {type(each) for each in results} == {int, zc.Overloaded}
    assert len(cluster.run_on("b", meters[key].read)) == sum(type(each) is int for each in results)


# --- crashes


@callers
def test_casts_to_a_stale_instance_are_retried_in_order(cluster: Simulation, caller: str) -> None:
    key = key_on(cluster, "a")
    cluster.run_on("b", lambda: meters[key].add(0))

    async def change_elsewhere() -> None:
        await (await Meter.start(name=key)).add(1)

    async def send() -> list[Any]:
        for number in range(2, 20):
            meters[key].note(number)
        return await meters[key].read()

    cluster.run_on("c", change_elsewhere)
    assert cluster.run_on(caller, send) == list(range(20))


@callers
def test_casts_keep_their_order_through_crashes_and_stops(cluster: Simulation, caller: str) -> None:
    key = key_on(cluster, "a")

    async def send() -> list[Any]:
        for number in range(120):
            meters[key].note(number)
            if number % 40 == 7:
                meters[key].note("crash")
            if number % 9 == 0:
                meters[key].rest()
            await asyncio.sleep(cluster.chance.choice([0, 0, 0.001, 0.01, 0.1]))
        return await meters[key].read.within(30)()

    assert cluster.run_on(caller, send, 60_000) == list(range(120))


def test_burst_of_casts_waits_at_its_sender_until_the_first_is_committed(cluster: Simulation) -> None:
    key = key_on(cluster, "a")
    pid = cluster.run_on("a", meters[key].instance)
    cluster.store.away = {"a"}
    cluster.run_on("b", lambda: [meters[key].note(number) for number in range(5)])
    cluster.run_ms(500)
    assert cluster.node("a").scheduler.server_of(pid).entries == [0]
    cluster.store.away = set()
    assert cluster.run_on("b", meters[key].read) == list(range(5))


def test_crash_restarts_the_worker_up_to_its_limit_and_spares_its_shard(cluster: Simulation, caplog) -> None:
    key = key_on(cluster, "a")
    shards = cluster.at("a", lambda: meters.supervisor.which_children(details=True))
    for count in (2, 3, 4, 4):
        cluster.run_on("b", lambda: meters[key].note("crash"))
        cluster.run_ms(300)
        assert starts.count(key) == count
    assert f"child {key!r} has failed, it exceeded its restart limit" in caplog.text
    assert f"child: {key!r}" in caplog.text
    assert cluster.run_on("b", lambda: meters[key].add(1)) == 1
    assert cluster.at("a", lambda: meters.supervisor.which_children(details=True)) == shards


def test_backoff_delays_the_restart_and_the_calls() -> None:
    slow = zc.Workers(Meter, shards=SHARDS, supervisor=zc.ClusterSupervisor(KIND, backoff=zc.Backoff(first_s=2.0)))
    with running(slow) as cluster:
        key = key_on(cluster, "a", workers=slow)
        cluster.run_on("b", lambda: slow[key].note("crash"))
        began_ms = cluster.loop.now_ms
        assert cluster.run_on("b", slow[key].read, 10_000) == []
        assert cluster.loop.now_ms - began_ms > 1_000


def test_killed_shard_takes_its_workers_along_and_restarts(cluster: Simulation) -> None:
    key = key_on(cluster, "a")
    before = cluster.run_on("b", meters[key].instance)
    cluster.run_on("a", lambda: zc.exit(meters.supervisor.where(shard_id(shard_of(key, SHARDS), SHARDS)), zc.Kill()))
    assert cluster.run_on("b", meters[key].instance) != before
    assert not cluster.at("a", lambda: zc.is_alive(before))


# --- moves


@pytest.mark.parametrize("seed", range(3))
def test_join_and_rolling_restart_fail_no_call_and_keep_casts_in_order(seed: int, caplog) -> None:
    sent, failures, is_sending = dict.fromkeys(KEYS[:12], 0), [], True

    async def send(key: str) -> None:
        while is_sending:
            sent[key] += 1
            try:
                meters[key].note(sent[key]) if sent[key] % 4 else await meters[key].add(sent[key])
            except zc.ClusterError as error:
                failures.append(error)
            await asyncio.sleep(cluster.chance.choice([0, 0.02, 0.2]))

    with running(seed=seed) as cluster:
        for key in sent:
            cluster.spawn("a", send, key)
        cluster.run_ms(500)
        join(cluster, "d")
        cluster.eventually(lambda: counts(cluster, "shards_count")["d"], 10_000)
        for name in "bcd":
            cluster.stop(name)
            cluster.restart(name)
            cluster.run_ms(1_000)
        is_sending = False  # a sender that is killed instead takes along a call that waits for its shard
        cluster.run_ms(1_000)
        assert not failures and "lost" not in caplog.text
        for key, count in sent.items():
            assert cluster.run_on("b", meters[key].read) == list(range(1, count + 1))


def test_draining_handlers_may_call_workers_of_shards_that_leave_too(cluster: Simulation) -> None:
    keys = [key_on(cluster, "a", prefix) for prefix in "wxyz"]
    done = []

    async def relay(key: str, other: str) -> None:
        done.append(await meters[key].relay(other, 0.5))
        done.append(await meters[key].read())

    cluster.spawn("b", relay, keys[0], keys[1])
    cluster.spawn("b", relay, keys[2], keys[3])
    cluster.run_ms(100)
    cluster.stop("a")
    cluster.run_ms(500)
    assert sorted(done, key=repr) == [None, None, [], []]
    assert [cluster.run_on("c", meters[key].read) for key in keys] == [[], ["relayed"], [], ["relayed"]]


def test_worker_does_not_start_elsewhere_while_it_drains_and_is_ended_in_time(cluster: Simulation) -> None:
    key, ended = key_on(cluster, "a"), []

    async def hang() -> None:
        with pytest.raises(zc.ServerExited):
            await meters[key].relay.within(None)("k0", 1_000)
        ended.append(starts.count(key))

    async def read() -> None:
        await asyncio.sleep(1.0)
        ended.append(await meters[key].read.within(60)())

    cluster.spawn("b", hang)
    cluster.spawn("c", read)
    cluster.run_ms(100)
    began_ms = cluster.loop.now_ms
    cluster.stop("a")
    assert cluster.loop.now_ms - began_ms < 49_000  # the handler has 80 % of the node's time
    cluster.run_ms(500)
    assert ended == [1, []]


def test_failover_restarts_shards_at_once_and_workers_on_demand(cluster: Simulation) -> None:
    key = key_on(cluster, "a")
    cluster.run_on("b", lambda: meters[key].add(1))
    shards_count, starts_count = sum(counts(cluster, "shards_count").values()), len(starts)
    cluster.crash("a")
    cluster.eventually(lambda: sum(counts(cluster, "shards_count").values()) == shards_count, 1_000)
    assert len(starts) == starts_count
    assert cluster.run_on("b", lambda: meters[key].add(2)) == 2


@pytest.mark.parametrize("caller", "bc")
def test_calls_in_a_failover_wait_for_their_shards_without_asking_for_them(cluster: Simulation, caller: str) -> None:
    keys = [key_on(cluster, "a", f"moved {number}-") for number in range(8)]
    with patch.object(ShardedLayout, "_ask_shard") as ask, patch.object(ShardedLayout, "start_shard") as start:
        cluster.crash("a")
        added = cluster.run_on(caller, lambda: asyncio.gather(*(meters[key].add.once("1")(1) for key in keys)))
    assert (added, ask.call_count, start.call_count) == ([1] * 8, 0, 0)


@pytest.mark.parametrize("is_moved", [False, True], ids=["waits for the shard", "finds the shard"])
def test_failed_start_after_a_failover_does_not_hide_that_the_call_may_have_run(is_moved: bool, monkeypatch) -> None:
    async def pause(_: object) -> None:
        await asyncio.sleep(0.5 * is_moved)

    with running() as cluster:
        key = key_on(cluster, "a")
        cluster.run_on("b", meters[key].read)
        monkeypatch.setattr(Meter, "init", lambda self: zc.Ignore())
        monkeypatch.setattr(CallRetries, "_pause", pause)
        cluster.crash("a")
        with pytest.raises(zc.NoConnectionError) as raised:
            cluster.run_on("b", lambda: meters[key].add.once("1")(1))
    assert isinstance(raised.value.__cause__, zc.StartFailed)


def test_duplicate_shards_end_after_a_partition_and_no_change_is_lost(cluster: Simulation) -> None:
    cluster.run_on("a", lambda: meters.start_many(KEYS))
    cluster.cut("a", "bc")
    cluster.run_ms(5_000)

    async def add(entry: str) -> None:
        await asyncio.gather(*(meters[key].add(entry) for key in KEYS))

    for name in "ab":
        cluster.run_on(name, lambda name=name: add(name))
    assert sum(counts(cluster).values()) == 2 * len(KEYS)
    cluster.heal()
    cluster.run_ms(8_000)
    cluster.run_on("c", lambda: add("c"))
    assert sum(counts(cluster).values()) == len(KEYS)
    assert {tuple(cluster.run_on("a", meters[key].read)) for key in KEYS} == {("a", "b", "c")}


@pytest.mark.parametrize("is_killed", [False, True], ids=["healed", "other side restarted"])
def test_idle_stale_workers_end_after_a_partition_before_a_handler_runs(cluster: Simulation, is_killed: bool) -> None:
    def add_to_all(name: str) -> None:
        cluster.run_on(name, lambda: asyncio.gather(*(meters[key].add(name) for key in KEYS[:16])), 60_000)

    def awake_on(scheduler: Any) -> list[Any]:
        return scheduler.node_local[STATE_WRITER].awake()

    def loaded() -> list[list[str]]:
        nodes = [cluster.node(name).scheduler for name in cluster.running]
        return [each.server_of(state.pid).entries for each in nodes for state in awake_on(each)]

    add_to_all("a")
    cluster.cut("a", "bc")
    cluster.run_ms(4_000)
    add_to_all("b")
    for name in "bc" * is_killed:
        cluster.crash(name)
    if not is_killed:
        add_to_all("a")
    cluster.heal()
    for name in "bc" * is_killed:
        join(cluster, name)
    cluster.run_ms(9_000)
    assert {tuple(entries) for entries in loaded()} == {tuple("ab" if is_killed else "aba")}


def test_minority_stops_its_workers_and_raises_no_quorum() -> None:
    safe = zc.Workers(Meter, shards=SHARDS, supervisor=zc.ClusterSupervisor(KIND, distribution=zc.UniformQuorum(3)))
    with running(safe) as cluster:
        key = key_on(cluster, "a", workers=safe)
        cluster.cut("a", "bc")
        cluster.run_ms(5_000)
        assert counts(cluster)["a"] == 0
        with pytest.raises(zc.NoQuorum):
            cluster.run_on("a", safe[key].read, 10)
        assert cluster.run_on("b", lambda: safe[key].add(1)) == 1


def test_shards_run_on_nodes_with_the_label_and_move_to_one_that_joins() -> None:
    def labelled(*labels: str) -> Any:
        supervisor = zc.ClusterSupervisor(KIND, distribution=zc.OnLabels("gpu"), labels=labels)
        return zc.Workers(Meter, shards=SHARDS, supervisor=supervisor)

    with running(labelled(), names="ab") as cluster:
        join(cluster, "c", labelled("gpu"))
        cluster.run_ms(1_000)
        cluster.run_on("a", lambda: meters.start_many(KEYS))
        assert counts(cluster) == {"a": 0, "b": 0, "c": len(KEYS)}
        join(cluster, "d", labelled("gpu"))
        cluster.eventually(lambda: counts(cluster, "shards_count")["d"], 10_000)
        assert counts(cluster, "shards_count")["c"]


def test_state_in_unreachable_copies_is_no_failed_start(caplog) -> None:
    async def read_all() -> list[Any]:
        return await asyncio.gather(*(meters[key].read() for key in KEYS), return_exceptions=True)

    with running(names="abcde", store="copies") as cluster:
        cluster.cut("abc", "de")
        cluster.run_ms(3_000)
        results = dict(zip(KEYS, cluster.run_on("a", read_all, 10_000), strict=True))
        assert {type(each) for each in results.values()} == {list, zc.StateUnreachable}
        key = next(key for key in KEYS if results[key] != [])
        for name in "abc":
            cluster.run_on(name, lambda: meters[key].note(1))
        cluster.run_ms(2_000)
        cluster.heal()
        cluster.run_ms(5_000)
        assert cluster.run_on("a", meters[key].read) == [1, 1, 1]
        assert "terminates" not in caplog.text


# --- options


@pytest.mark.parametrize("shards", [0, -1, True, 1.5, "1024", 65_537])
def test_bad_number_of_shards_is_refused(shards: Any) -> None:
    with pytest.raises(zc.ConfigError, match="shards is None, or an int from 1 to 65536"):
        zc.Workers(Meter, shards=shards)


@pytest.mark.parametrize("placement", [zc.Affinity(str), zc.OnLabels(list), zc.OnLabels("a", among=zc.Affinity(str))])
def test_placement_by_key_is_refused(placement: Any) -> None:
    with pytest.raises(zc.ConfigError, match="places each worker by its key"):
        zc.Workers(Meter, shards=4, supervisor=zc.ClusterSupervisor(KIND, distribution=placement))


@pytest.mark.parametrize("option", [{"restart": "often"}, {"shutdown_s": -1}, {"max_restarts": 1.5}])
def test_bad_options_are_refused(option: Any) -> None:
    with pytest.raises(zc.ConfigError):
        zc.Workers(Meter, shards=4, **option)
