"""A worker whose start kills its node is named and paused, and other starts do not pay for that."""

import asyncio
from contextlib import contextmanager, suppress

import pytest

import zmqcluster as zc
from tests.simulation.durable.test_agenda import running
from tests.support.layouts import both_layouts, node_of
from zmqcluster.core import encode
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.last_commit import STARTS_KIND
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import SimulatedStore

pytestmark = both_layouts

KILLS_MAX = 20
INNOCENTS = [f"ada {number}" for number in range(5)]
KILLERS = set()
RAISERS = set()
DOOMED = set()  # the nodes that have run out of memory
STARTED = set()
SERVED = set()


async def prepare():
    await asyncio.sleep(0.1)
    if zc.own_key() in KILLERS:
        DOOMED.add(zc.node().name[0])
        await zc.forever()
    if zc.own_key() in RAISERS:
        raise ValueError("not yet")
    await asyncio.sleep(0.5)
    STARTED.add(zc.own_key())


class Cache(zc.GenServer, durable="lost caches"):
    count: int = 0

    async def init(self):
        await prepare()

    @zc.call
    def use(self):
        self.count += 1
        zc.after_commit(SERVED.add, zc.own_key())

    @zc.call
    def remind(self):
        zc.set_alarm("use", 3)

    def handle_info(self, alarm):
        SERVED.add(zc.own_key())


class Converted(zc.GenServer, durable="lost conversions"):
    version = 2
    count: int = 0

    async def code_change(self, old_version, extra):
        await prepare()

    @zc.call
    def use(self):
        zc.after_commit(SERVED.add, zc.own_key())


@contextmanager
def cluster_of(cls, nodes=1, killers=(), store=None, **options):
    for each in (KILLERS, RAISERS, DOOMED, STARTED, SERVED):
        each.clear()
    KILLERS.update(killers)
    workers = zc.Workers(cls, **options)
    with running(workers, nodes=nodes, store=store) as cluster:
        yield cluster, workers


def for_each(cluster, keys, act):
    cluster.run_on("a", lambda: asyncio.gather(*map(act, keys)))


def restart_doomed(cluster, seconds):
    """Act as the kernel and a process manager. Return the number of kills."""
    kills_count = 0
    for _ in range(seconds * 4):
        for name in sorted(DOOMED):
            DOOMED.remove(name)
            cluster.crash(name)
            cluster.restart(name)
            kills_count += 1
            assert kills_count <= KILLS_MAX
        cluster.run_ms(250)
    return kills_count


def check_paused_until_fixed(cluster, caplog, kind, done):
    assert restart_doomed(cluster, 100) >= 3
    assert restart_doomed(cluster, 60) <= 2
    assert f"{kind} 'mallet' was lost with its node 5 times" in caplog.text
    assert done == set(INNOCENTS)
    KILLERS.clear()
    cluster.eventually(lambda: "mallet" in done and not marks(cluster), 600_000, step_ms=5_000)


def marks(cluster):
    async def read():
        return [name async for name, _ in zc.node().store.states(STARTS_KIND)]

    return cluster.run_on("a", read)


@pytest.mark.parametrize("nodes", [1, 2])
def test_a_new_worker_with_a_letter_is_paused_and_those_beside_it_start(nodes, caplog):
    with cluster_of(Cache, nodes, killers=["mallet"]) as (cluster, caches):
        for_each(cluster, ["mallet", *INNOCENTS], lambda key: caches[key].use.enqueue())
        check_paused_until_fixed(cluster, caplog, "lost caches", SERVED)


def test_a_worker_with_an_alarm_is_paused(caplog):
    with cluster_of(Cache) as (cluster, caches):
        for_each(cluster, ["mallet", *INNOCENTS], lambda key: caches[key].remind())
        KILLERS.add("mallet")
        DOOMED.add("a")
        check_paused_until_fixed(cluster, caplog, "lost caches", SERVED)


def test_a_start_fails_if_its_pause_is_long(caplog):
    with cluster_of(Cache, killers=["mallet"]) as (cluster, caches):
        cluster.run_on("a", caches["mallet"].use.enqueue)
        while "with its node 6 times" not in caplog.text:  # the next pause is 16 s or more
            restart_doomed(cluster, 1)
            assert cluster.loop.time() < 120
        with pytest.raises(zc.StartFailed, match="StartPaused"):
            cluster.run_on("a", caches["mallet"].use)


def test_a_listed_worker_is_paused(caplog):
    with cluster_of(Cache, killers=["mallet"], start=["mallet", *INNOCENTS]) as (cluster, _):
        check_paused_until_fixed(cluster, caplog, "lost caches", STARTED)


def test_a_code_change_is_paused(caplog):
    keys = ["mallet", *INNOCENTS]
    old = [Change(Key("lost conversions", key), "old", 0, 1, encode({"count": 1})) for key in keys]
    with cluster_of(Converted, killers=["mallet"]) as (cluster, workers):
        cluster.run_on("a", lambda: zc.node().store.save(old))
        for_each(cluster, keys, lambda key: workers[key].use.enqueue())
        check_paused_until_fixed(cluster, caplog, "lost conversions", SERVED)


@pytest.mark.parametrize("shards", [None], indirect=True)  # a shard starts without its workers
def test_a_worker_that_is_only_taken_over_is_paused(caplog):
    with cluster_of(Cache, nodes=3) as (cluster, caches):
        for_each(cluster, ["mallet", *INNOCENTS], lambda key: caches[key].use())
        KILLERS.add("mallet")
        STARTED.remove("mallet")
        DOOMED.add(cluster.run_on("a", lambda: asyncio.sleep(0, node_of(caches, "mallet")))[0])
        check_paused_until_fixed(cluster, caplog, "lost caches", STARTED)


def test_ordinary_starts_and_an_ordinary_failover_commit_no_mark():
    keys = [f"ada {number}" for number in range(30)]
    with cluster_of(Cache, nodes=3) as (cluster, caches):
        for_each(cluster, keys, lambda key: caches[key].use.enqueue())
        cluster.run_ms(12_000)
        cluster.crash("b")
        cluster.run_ms(12_000)
        for_each(cluster, keys, lambda key: caches[key].use())
        assert STARTS_KIND not in cluster.run_on("a", lambda: zc.node().store.kinds())


def test_an_init_that_raises_is_not_taken_for_a_killer(caplog):
    with cluster_of(Cache) as (cluster, caches):
        RAISERS.add("mallet")
        for_each(cluster, ["mallet"], lambda key: caches[key].use.enqueue())
        cluster.run_ms(60_000)
        RAISERS.clear()
        cluster.eventually(lambda: "mallet" in SERVED, 6_000)
        assert "was lost with its node" not in caplog.text


def test_a_graceful_stop_during_init_is_no_loss(caplog):
    with cluster_of(Cache, killers=["ada"], start=["ada"]) as (cluster, _):  # nobody acts on DOOMED, so it only hangs
        for _ in range(3):
            assert marks(cluster)
            cluster.stop("a")
            cluster.restart("a")
            cluster.run_ms(2_000)
        assert "was lost with its node" not in caplog.text


def test_no_row_but_its_own_has_the_key_of_a_worker():
    store = SimulatedStore(1, latency_s=0.002)
    with cluster_of(Cache, store=store, start=["ada@example.org"]):
        (name,) = [key.name for key in store.rows if key.kind == STARTS_KIND]
        assert "ada" not in name


class RefusingStore(SimulatedStore):
    """Raises for the requests of one sort, as a store with a table for each kind, or without some privileges."""

    def __init__(self, refused):
        super().__init__(1, latency_s=0.002)
        self.refused = refused

    async def load(self, keys):
        if self.refused == "load" and any(key.kind == STARTS_KIND for key in keys):
            raise LookupError("no such table")
        return await super().load(keys)

    async def save(self, changes):
        if self.refused == "save" and any(change.key.kind == STARTS_KIND for change in changes):
            raise LookupError("no such table")
        return await super().save(changes)

    def inboxes(self, kind, until_ms):
        if self.refused == "mail":
            raise LookupError("no such table")
        return super().inboxes(kind, until_ms)

    async def read_mail(self, ranges):
        if self.refused == "mail":
            raise LookupError("no such table")
        return await super().read_mail(ranges)


@pytest.mark.parametrize("refused", ["load", "save", "mail"])
def test_a_worker_starts_although_the_store_refuses_its_mark(refused, caplog):
    with cluster_of(Cache, store=RefusingStore(refused), start=["listed"]) as (cluster, caches):
        cluster.run_on("a", caches["called"].use)
        assert {"listed", "called"} == STARTED
        assert "the mark of its start cannot be read, saved or removed" in caplog.text


@pytest.mark.parametrize("alarms", [5, {"use": "soon"}])
def test_damaged_alarms_fail_only_their_own_worker(alarms):
    damaged = Change(Key("lost caches", "damaged"), "editor", 0, 1, encode({"count": 1, "zc.alarms": alarms}))

    async def use(key):
        with suppress(zc.ClusterError):
            await caches[key].use()

    with cluster_of(Cache) as (cluster, caches):
        cluster.run_on("a", lambda: zc.node().store.save([damaged]))
        before = cluster.run_on("a", lambda: current_writer().pid)
        for_each(cluster, ["damaged", *INNOCENTS], use)
        assert set(INNOCENTS) <= SERVED
        assert cluster.run_on("a", lambda: current_writer().pid) == before
