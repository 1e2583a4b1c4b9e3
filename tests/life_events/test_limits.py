"""Events in the life of a limit itself: deploys, its place in the tree, ``forget``, an outage, and deadlocks."""

import asyncio
import logging
from functools import partial
from itertools import pairwise

import pytest

import zmqcluster as zc
from tests.life_events.life import HOSTS, TIMING
from zmqcluster.durable.cleanup.forgetting import delete_state
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.testing import SimulatedStore, Simulation

KIND, KEYS = "deployed limited tasks", [f"k{number}" for number in range(8)]


class Queue:
    """Two hosts. ``begun`` has the key and the time of each try."""

    shards, saves_in_init = None, False

    def __init__(self, cluster, store, is_whole):
        self.cluster, self.store, self.is_whole, self.begun = cluster, store, is_whole, []

    def program(self, limit, children):
        job_limit, step_limit = (limit, None) if self.is_whole else (None, limit)

        saves_in_init = self.saves_in_init

        async def work(duration_s):
            self.begun.append((zc.own_key(), self.cluster.loop.time()))
            await asyncio.sleep(duration_s)

        class Task(zc.GenServer, durable=KIND):
            starts: int = 0
            sleep_after_s = 1

            def init(self):
                self.starts += saves_in_init

            @zc.job(limit=job_limit)
            async def run(task, duration_s):
                await zc.step("work", work, duration_s, limit=step_limit)

        self.limit, self.tasks = limit, zc.Workers(Task, shards=self.shards)
        others = [limit] if children is None and limit else children or []
        return type("Program", (zc.Supervisor,), {"children": [self.tasks, *others]})

    def deploy(self, limit, children=None):
        program = self.program(limit, children)
        for host in HOSTS:
            if host in self.cluster.running:
                self.cluster.stop(host)
            self.cluster.start(host, program)
            self.run(1)

    def run(self, seconds):
        self.cluster.run_ms(seconds * 1000)

    def ask(self, function, *arguments, **keywords):
        return self.cluster.run_on(self.cluster.running[0], lambda: function(*arguments, **keywords))

    def collect(self, function, *arguments):
        async def collect():
            return [each async for each in function(*arguments)]

        return self.ask(collect)

    def fill(self, keys=KEYS, duration_s=1):
        for key in keys:
            self.ask(self.tasks[key].run.start, duration_s)
        self.run(3)

    def finish(self, within_s=30):
        self.cluster.eventually(lambda: not self.collect(self.tasks.jobs), within_s * 1000, step_ms=1000)
        assert sorted(key for key, _ in self.begun) == KEYS
        if self.limit is not None:
            self.run(6)
            status = self.ask(self.limit.status)
            assert (status.holders, status.backlog) == (0, 0)

    def least_gap_s(self, first=0):
        return min(later - earlier for (_, earlier), (_, later) in pairwise(self.begun[first:]))


@pytest.fixture(params=["step", "job"])
def queue(request):
    store = SimulatedStore(latency_s=0.005)
    with Simulation(nodes=HOSTS, timing=TIMING, store=store) as cluster:
        yield Queue(cluster, store, request.param == "job")


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


# --- deploys


def test_deploy_adds_a_limit(queue, caplog):
    queue.deploy(None)
    queue.fill(KEYS[:4], duration_s=4)
    queue.deploy(zc.Limit("q", running=1))
    queue.fill(KEYS[4:])
    queue.finish()
    assert queue.least_gap_s(4) >= 1 and not warnings(caplog)


def test_deploy_changes_the_settings_and_is_rolled_back(queue):
    queue.deploy(zc.Limit("q", running=0))
    queue.fill(duration_s=4)
    queue.deploy(zc.Limit("q", running=1))
    queue.cluster.eventually(lambda: queue.begun, 15_000)
    queue.deploy(zc.Limit("q", running=0))
    queue.run(30)
    assert queue.ask(queue.limit.status).backlog == len(KEYS) - len(queue.begun) > 0
    queue.ask(queue.limit.set, running=1)
    queue.finish(60)
    assert queue.least_gap_s() >= 4


@pytest.mark.parametrize("successor", [None, zc.Limit("renamed", running=1)])
def test_jobs_continue_when_their_limit_is_removed(queue, successor, caplog):
    queue.deploy(zc.Limit("q", running=0))
    queue.fill()
    queue.deploy(successor)
    queue.finish()
    assert successor is None or queue.least_gap_s() >= 1
    assert "forget {} {} --mail --removed".format(*key_of_limit("q")) in caplog.text
    queue.run(40)
    queue.ask(zc.forget, *key_of_limit("q"), mail=True)
    caplog.clear()
    queue.deploy(successor)
    queue.run(25)
    assert not queue.collect(queue.store.letters) and not warnings(caplog)


@pytest.mark.parametrize("after_s", [0, 25])
def test_renaming_is_rolled_back(queue, after_s):
    queue.deploy(zc.Limit("q", running=0))
    queue.fill()
    queue.deploy(zc.Limit("renamed", running=0))
    queue.run(after_s)
    queue.deploy(zc.Limit("q", running=1))
    queue.finish()
    assert queue.least_gap_s() >= 1


def test_limit_that_leaves_only_the_tree_holds_its_jobs_until_the_rollback(queue):
    queue.deploy(zc.Limit("q", running=0))
    queue.fill()
    queue.deploy(queue.limit, children=[])
    queue.run(25)
    assert [job.status for _, job in queue.collect(queue.tasks.jobs)] == ["waiting"] * len(KEYS)
    queue.deploy(zc.Limit("q", running=1))
    queue.finish(60)


# --- the tree


class SlowChild(zc.GenServer):
    async def init(self):
        await asyncio.sleep(8)


def test_jobs_wait_for_a_limit_that_starts_after_their_workers(queue, caplog):
    limit = zc.Limit("q", running=1)
    queue.deploy(limit, children=[SlowChild, limit])
    queue.fill()
    assert not queue.begun
    queue.finish()
    assert not warnings(caplog)


@pytest.mark.parametrize("together", [False, True])
def test_graceful_stop_under_load_is_quick_and_quiet(queue, together, caplog):
    queue.deploy(zc.Limit("q", running=1))
    queue.fill()
    began_s = queue.cluster.loop.time()
    for host in HOSTS:
        queue.cluster.stop(host, wait=not together)
    queue.cluster.eventually(lambda: not queue.cluster.running, 30_000)
    assert queue.cluster.loop.time() - began_s < 3 and len(queue.begun) < len(KEYS)
    queue.deploy(queue.limit)
    queue.finish()
    assert queue.least_gap_s() >= 1 and not warnings(caplog)


async def test_second_limit_of_a_name_is_refused_and_changes_nothing(node):
    first, second = zc.Limit("twice", running=1), zc.Limit("twice", running=9)
    with pytest.raises(zc.ClusterError, match="limit:twice"):
        await zc.Supervisor.start([first, second])
    await zc.Supervisor.start_link([first])
    with pytest.raises(zc.ClusterError, match="already runs on this node"):
        await zc.Supervisor.start([second])
    assert (await first.status()).settings["running"] == 1


@pytest.mark.parametrize("store", [None, "copies"])
def test_limit_needs_a_store_with_rows(store):
    with Simulation(nodes=["a"], store=store) as cluster:
        cluster.store = store
        cluster.start("a")
        with pytest.raises(zc.StartFailed, match="needs a store with rows"):
            cluster.run_on("a", lambda: zc.Supervisor.start([zc.Limit("q")]))


# --- forget, and an outage


def test_limit_in_use_is_not_forgotten(queue):
    def assert_refused():
        with pytest.raises(zc.UsageError, match="'q' is in use"):
            queue.ask(zc.forget, *key_of_limit("q"), mail=True)

    queue.deploy(limit := zc.Limit("q", running=1))
    queue.ask(limit.set, running=0)
    assert_refused()  # it is idle
    queue.fill()
    queue.deploy(limit, children=[])
    assert_refused()  # only the store shows it
    queue.deploy(limit)
    assert queue.ask(limit.status).overrides == {"running": 0}
    queue.ask(limit.reset)
    queue.finish()


def test_jobs_ask_a_deleted_limit_again(queue):
    queue.deploy(zc.Limit("q", running=1))
    queue.ask(queue.limit.set, running=0)
    queue.fill()
    assert queue.ask(delete_state, queue.store, key_of_limit("q")).state
    for host in HOSTS:
        queue.cluster.set_clock(host, 2 * 3600)
    queue.finish()
    assert queue.least_gap_s() >= 1


@pytest.mark.parametrize("delay_ms", [0, 8, 16, 22, 28, 40, 64])
@pytest.mark.parametrize("shards_count", [None, 4])
def test_grant_does_not_create_a_forgotten_worker(queue, shards_count, delay_ms):
    """The deletion comes before, during or after the start for the grant. Any further ``init`` would save a state."""
    queue.shards, queue.saves_in_init = shards_count, True
    queue.deploy(zc.Limit("q", running=0))
    queue.fill()
    queue.run(10)
    queue.cluster.spawn("a", lambda: queue.limit.set(running=None))
    queue.cluster.run_ms(delay_ms)
    queue.ask(lambda: asyncio.gather(*[zc.forget(KIND, key) for key in KEYS]))
    queue.run(12)
    assert not queue.collect(zc.states, KIND)
    assert not queue.collect(queue.tasks.jobs) and not queue.ask(queue.limit.status).holders


def test_grants_that_an_outage_has_delayed_begin_one_by_one(queue):
    queue.deploy(zc.Limit("q", running=0, rate=(8, 8.0)))
    queue.fill()
    servers = partial(awake_servers, key_of_limit("q").kind)
    (other,) = [host for host in HOSTS if not queue.cluster.at(host, servers).count]
    queue.store.away.add(other)  # so the limit keeps granting
    queue.ask(queue.limit.set, running=None)
    queue.run(20)
    early_count = len(queue.begun)
    queue.store.away.clear()
    queue.finish()
    # The second try is paced 0.1 s after the first, which may meanwhile wait for two round trips to the store.
    assert len(KEYS) - early_count >= 3 and queue.least_gap_s(early_count) >= 0.08


# --- operators and deadlocks, on one node

slots, gate = zc.Limit("life-slots", running=1), zc.Limit("life-gate", running=0)


class Tree(zc.GenServer, durable="limited trees"):
    @zc.job(limit=slots)
    async def grow(tree, waits_for=""):
        if waits_for == "child":
            await trees["child"].grow.result(await zc.step("start", trees["child"].grow.start))
        elif waits_for == "limit":
            await zc.step("pass", asyncio.sleep, 0, limit=gate)
        elif waits_for == "signal":
            return await zc.wait("go")
        elif waits_for == "repair" and zc.current_job().attempt == 1:
            raise ConnectionError
        return None


trees = zc.Workers(Tree)


async def test_no_command_lets_a_job_pass_its_limit(node):
    await zc.Supervisor.start_link([trees, slots])
    grow = trees["a"].grow
    failed = await grow.start("repair")
    with pytest.raises(zc.JobFailed):
        await grow.result(failed)
    await slots.set(running=0)
    waiting = await grow.start("signal")
    assert await grow.signal("go", 7) and await grow.retry(failed)
    assert not await grow.retry(waiting) and not await grow.accept(waiting)
    await asyncio.sleep(30)
    assert [(job.status, job.limits) for job in await grow.list()] == [("suspended", (slots.name,))] * 2
    assert (await slots.status()).backlog == 2
    await slots.reset()
    assert [await grow.result(waiting), await grow.result(failed)] == [7, None]


@pytest.mark.parametrize("bound", ["running", "running_per_group"])
@pytest.mark.parametrize("waits_for", ["child", "limit", "signal"])
async def test_audit_warns_of_a_deadlock(node, waits_for, bound, caplog):
    await zc.Supervisor.start_link([trees, slots, gate])
    await slots.set(**{"running": None, bound: 1})
    await trees["parent"].grow.start(waits_for)
    await asyncio.sleep(1)
    other = await trees["other"].grow.start()
    await asyncio.sleep(50)
    assert not warnings(caplog)
    await asyncio.sleep(40)
    assert ("'life-slots' may be deadlocked" in caplog.text) == (waits_for != "signal")
    await slots.set(**{bound: 2})
    await trees["other"].grow.result(other)
