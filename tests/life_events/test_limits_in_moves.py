"""A worker that waits for a long step before it moves keeps no slot of a limit unused."""

import asyncio
from functools import partial

import pytest

import zmqcluster as zc
from tests.life_events.life import TIMING
from zmqcluster.cluster.supervisor import departures
from zmqcluster.testing import Simulation

KEYS = [f"k{number}" for number in range(6)]
BEGUN = []
slots = zc.Limit("slots_in_moves", running=2)
inner = zc.Limit("inner_in_moves", running=1)


async def work(name, duration_s):
    BEGUN.append(name)
    await asyncio.sleep(duration_s)


class Tenant(zc.GenServer, durable="moving tenants"):
    @zc.call
    def where(self):
        return zc.node().name[0]

    @zc.job(limit=slots)
    async def whole(tenant, name, duration_s):
        await zc.step("work", work, name, duration_s)

    @zc.job(limit=slots)
    async def nested(tenant, name):
        await zc.step("work", work, name, 5, limit=inner)

    @zc.job(limit=slots)
    async def late(tenant, has_first_step):
        if has_first_step:
            await zc.step("first", work, "first", 0)
        await asyncio.sleep(5)
        await zc.step("work", work, "late", 1)

    @zc.job
    async def unlimited(tenant, duration_s):
        await zc.step("work", work, "long", duration_s)

    @zc.job
    async def stepwise(tenant, name, duration_s):
        await zc.step("work", work, name, duration_s, limit=slots)

    @zc.job
    async def concurrent(tenant):
        async def run_short_steps():
            for number in range(8):
                await zc.step(f"short {number}", work, "short", 1, limit=slots)

        await asyncio.gather(zc.step("long", work, "long", 40), run_short_steps())

    @zc.job
    async def delegate(tenant):
        async def start_and_wait():
            await work("outer", 20)  # the move begins meanwhile
            await tenant.whole.result(await tenant.whole.start("inner", 3))

        await zc.step("delegate", start_and_wait)


class Guest(zc.GenServer, durable="staying guests"):
    @zc.job(limit=slots)
    async def visit(guest):
        await zc.step("work", work, "guest", 30)


tenants = zc.Workers(Tenant)
guests = zc.Workers(Guest)


@pytest.fixture
def cluster():
    BEGUN.clear()
    with Simulation(nodes=2, timing=TIMING) as cluster:
        yield cluster


def start(cluster, names, shards):
    supervisor = zc.ClusterSupervisor("moving tenants", redistribute=True)

    class Program(zc.Supervisor):
        children = (slots, inner, zc.Workers(Tenant, shards=shards, supervisor=supervisor))

    for name in names:
        cluster.start(name, Program)
    cluster.run_ms(3_000)


@pytest.mark.parametrize("shards", [None, 8])
@pytest.mark.parametrize("method", ["whole", "stepwise"])
def test_stopping_worker_leaves_slots_to_others_and_keeps_its_places(cluster, method, shards):
    def start_job(key, name, duration_s):
        cluster.run_on(staying, lambda: getattr(tenants[key], method).start(name, duration_s))
        cluster.run_ms(100)

    start(cluster, "ab", shards)
    stopping = cluster.run_on("a", lambda: tenants["big"].where())
    staying = "ab".replace(stopping, "")
    start_job("big", "long", 20)
    for name in ("first", "second", "third"):
        start_job("big", name, 1)
    cluster.stop(stopping, wait=False)
    for _ in range(10):
        start_job("small", "other", 8)
    cluster.eventually(lambda: "other" in BEGUN, 5_000)
    cluster.eventually(lambda: len(BEGUN) == 14, 90_000)
    assert [name for name in BEGUN if name != "other"] == ["long", "first", "second", "third"]
    assert BEGUN[-3:] == ["other"] * 3


@pytest.mark.parametrize("shards", [None, 8])
def test_steps_beside_a_long_one_go_on_after_a_node_is_added(cluster, shards):
    start(cluster, "a", shards)
    for key in KEYS:
        cluster.run_on("a", tenants[key].concurrent.start)
    start(cluster, "b", shards)
    cluster.eventually(lambda: BEGUN.count("short") == 8 * len(KEYS), 30_000)
    cluster.run_ms(20_000)
    assert BEGUN.count("long") == len(KEYS)
    assert "b" in {cluster.run_on("a", tenants[key].where.__call__) for key in KEYS}


def test_added_node_does_not_interrupt_a_step_that_waits_for_a_job(cluster):
    start(cluster, "a", 8)
    for key in KEYS:
        cluster.run_on("a", tenants[key].delegate.start)
    start(cluster, "b", 8)
    cluster.run_ms(45_000)
    assert ["outer"] * len(KEYS) + ["inner"] * len(KEYS) == BEGUN
    assert "b" in {cluster.run_on("a", tenants[key].where.__call__) for key in KEYS}


@pytest.mark.parametrize("shards", [None, 8])
@pytest.mark.parametrize("event", ["stop", "join"])
def test_idle_workers_beside_long_steps_keep_no_slots(cluster, event, shards):
    start(cluster, "ab" if event == "stop" else "a", shards)
    for key in KEYS:
        cluster.run_on("a", partial(tenants[key].unlimited.start, 60))
    for number in range(20):
        cluster.run_on("a", partial(tenants[f"idle {number}"].whole.start, "short", 3))
    cluster.run_ms(500)
    if event == "stop":
        cluster.stop("b", wait=False)
    else:
        start(cluster, "b", shards)
    cluster.eventually(lambda: BEGUN.count("short") == 20, 35_000)
    assert BEGUN.count("long") == len(KEYS)


@pytest.mark.parametrize("shards", [None, 8])
def test_a_step_that_holds_up_a_move_for_long_is_logged(cluster, shards, caplog, monkeypatch):
    monkeypatch.setattr(departures, "FINISH_S", 20)
    start(cluster, "a", shards)
    for key in KEYS:
        cluster.run_on("a", partial(tenants[key].unlimited.start, 1_000))
    start(cluster, "b", shards)
    cluster.run_ms(25_000)
    assert "for the steps of its jobs" not in caplog.text
    cluster.run_ms(20_000)
    assert 1 <= caplog.text.count("for the steps of its jobs") <= len(KEYS)


def stop_beside_guests(cluster, *starts):
    """Stop the only node of the tenants during a long step, while two jobs on another node wait for slots."""

    class Guests(zc.Supervisor):
        children = (slots, inner, guests)

    start(cluster, "a", None)
    cluster.start("b", Guests)
    cluster.run_ms(3_000)
    for start_job in (partial(tenants["big"].unlimited.start, 40), *starts):
        cluster.run_on("a", start_job)
        cluster.run_ms(500)
    for _ in range(2):
        cluster.run_on("b", guests["guest"].visit.start)
    cluster.stop("a", wait=False)
    cluster.run_ms(15_000)


def test_idle_worker_without_a_successor_leaves_slots_to_others(cluster):
    stop_beside_guests(cluster, *(partial(tenants[key].whole.start, "short", 5) for key in KEYS))
    assert BEGUN.count("guest") == 2
    cluster.run_ms(40_000)
    start(cluster, "a", None)
    cluster.eventually(lambda: BEGUN.count("short") == len(KEYS), 60_000)


@pytest.mark.parametrize(("has_begun", "guests_count"), [(False, 2), (True, 1)])
def test_only_a_job_that_has_begun_a_step_keeps_its_permit_in_a_stop(cluster, has_begun, guests_count):
    stop_beside_guests(cluster, partial(tenants["big"].late.start, has_begun))
    assert BEGUN.count("guest") == guests_count
    cluster.run_ms(40_000)
    start(cluster, "a", None)
    cluster.eventually(lambda: "late" in BEGUN, 60_000)


def test_job_whose_first_step_waits_for_a_permit_gives_up_its_own_in_a_stop(cluster):
    stop_beside_guests(cluster, *(partial(tenants["big"].nested.start, name) for name in ("first", "second")))
    assert BEGUN == ["long", "first", "guest", "guest"]
    cluster.run_ms(40_000)
    start(cluster, "a", None)
    cluster.eventually(lambda: "second" in BEGUN, 60_000)
