"""A kind whose workers cannot start shares a limit with a healthy one; and grants that arrive too late."""

import asyncio
import copy
from collections import Counter

import pytest

import zmqcluster as zc
from tests.life_events.life import HOSTS, TIMING
from tests.simulation.durable.jobs.limit_faults import restored_revision
from zmqcluster.durable.limits import delivery
from zmqcluster.durable.limits.delivery import revoke_permits
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation

FRAGILE = "fragile limited tasks"


class Shared:
    """One slot. ``peak`` is the most steps that have run at once."""

    def __init__(self, cluster, is_whole, shards):
        self.cluster, self.limit = cluster, zc.Limit("shared", running=1, rate=(5, 1))
        self.done, self.running, self.peak, self.fault, self.failed_starts = [], 0, 0, "", Counter()
        job_limit, step_limit = (self.limit, None) if is_whole else (None, self.limit)
        shared = self

        class Healthy(zc.GenServer, durable="healthy limited tasks"):
            sleep_after_s = 1

            @zc.job(limit=job_limit)
            async def run(task, duration_s=0.1):
                await zc.step("work", shared.work, duration_s, limit=step_limit)

        class Fragile(Healthy, durable=FRAGILE):
            version = 2

            async def code_change(self, *_):
                await shared.hang()

            async def init(self):
                if shared.fault == "hangs":
                    await shared.hang()
                elif shared.fault == "slow":
                    await asyncio.sleep(70)
                elif shared.fault in ("raises", "removed"):
                    shared.failed_starts[zc.own_key()] += 1
                    raise ValueError

            @zc.cast
            def crash(self):
                raise ValueError

            @zc.job(limit=shared.limit)
            async def approve(task):
                await zc.step("work", shared.work, await zc.wait("go"))

        self.healthy, self.fragile = zc.Workers(Healthy, shards=shards), zc.Workers(Fragile, shards=shards)
        self.deploy()

    async def work(self, duration_s):
        self.running += 1
        self.peak = max(self.peak, self.running)
        try:
            await asyncio.sleep(duration_s)
        finally:
            self.running -= 1
        self.done.append(zc.own_key())

    async def hang(self):
        while self.fault:
            await asyncio.sleep(1)

    def break_worker(self, key, fault):
        """Restart the nodes with a fault in one worker. Return the function that repairs it, without a restart."""
        key, rows = Key(FRAGILE, key), self.cluster.store.rows
        for host in HOSTS:
            self.cluster.stop(host)
        good = rows[key][1]
        damage = {
            "hangs": {},
            "converts": {"version": 1},
            "too new": {"version": 3},
            "truncated": {"state": good.state[:-9]},
            "overwritten": {"state": b"not a state"},
        }[fault]
        rows[key] = "damage", good._replace(**damage)
        self.deploy(fault)

        def repair():
            self.fault = ""
            stored = rows[key][1]
            state = good.state if "state" in damage else stored.state
            rows[key] = "repair", stored._replace(revision=stored.revision + 1, version=2, state=state)

        return repair

    def deploy(self, fault=""):
        self.fault, children = fault, [self.limit, self.healthy, *[self.fragile] * (fault != "removed")]
        for host in HOSTS:
            if host in self.cluster.running:
                self.cluster.stop(host)
            self.cluster.start(host, type("Program", (zc.Supervisor,), {"children": children}))
            self.run(1)

    def run(self, seconds):
        self.cluster.run_ms(seconds * 1000)

    def ask(self, function, *arguments, **keywords):
        return self.cluster.run_on("a", lambda: function(*arguments, **keywords))

    def queue(self, *keys, duration_s=0.1):
        self.ask(self.limit.set, running=0)
        for key in keys:
            self.ask(self.fragile[key].run.start, duration_s)
        self.run(8)

    def expect(self, keys, within_s):
        self.cluster.eventually(lambda: sorted(self.done) == sorted(keys), within_s * 1000, step_ms=500)
        self.run(1)
        status = self.ask(self.limit.status)
        assert (self.peak, status.holders, status.backlog) == (1, 0, 0)

    async def listed(self, status):
        return sorted([key async for key, _ in self.fragile.jobs(status=status)])


@pytest.fixture(params=[(False, None), (True, 4)], ids=["step", "sharded job"])
def shared(request):
    with Simulation(nodes=HOSTS, timing=TIMING, store=SimulatedStore(latency_s=0.005)) as cluster:
        yield Shared(cluster, *request.param)


@pytest.mark.parametrize(("fault", "within_s"), [("raises", 5), ("removed", 40)])
def test_broken_backlog_lets_others_pass_and_runs_after_the_fix(shared, fault, within_s):
    keys = [f"k{number:02}" for number in range(10)]
    shared.queue(*keys, keys[0])
    shared.deploy(fault)
    shared.ask(shared.healthy["good"].run.start)
    shared.ask(shared.limit.reset)
    shared.expect(["good"], within_s)
    if fault == "raises":
        assert shared.ask(shared.listed, "interrupted") == [keys[0], *keys]
        shared.run(120)  # until the pauses of both the waker and the limit exceed a minute
        shared.failed_starts.clear()
        shared.run(50)
        assert shared.failed_starts.total() <= len(HOSTS) * len(keys)
    shared.deploy()
    shared.expect(["good", *keys, keys[0]], 25)


@pytest.mark.parametrize("fault", ["raises", "removed"])
def test_job_that_was_running_gives_its_slot_back(shared, fault):
    shared.ask(shared.fragile["long"].run.start, 60)
    shared.run(3)
    shared.deploy(fault)
    shared.ask(shared.healthy["good"].run.start)
    shared.expect(["good"], 55)
    shared.deploy()
    shared.expect(["good", "long"], 80)


@pytest.mark.parametrize("fault", ["raises", "removed"])
def test_job_that_cannot_get_its_signal_asks_for_its_slot_again(shared, fault):
    shared.ask(shared.fragile["waits"].approve.start)
    shared.run(70)
    shared.deploy(fault)
    shared.ask(shared.fragile["waits"].approve.signal.enqueue, "go", 1)
    shared.ask(shared.healthy["good"].run.start)
    shared.expect(["good"], 55)
    shared.ask(shared.limit.set, running=0)
    shared.deploy()
    shared.run(15)
    assert shared.done == ["good"]
    shared.ask(shared.limit.reset)
    shared.expect(["good", "waits"], 5)


def test_step_that_outlives_its_worker_keeps_the_slot(shared):
    shared.ask(shared.fragile["long"].run.start, 60)
    shared.cluster.eventually(lambda: shared.running, 5000, step_ms=10)
    shared.fault = "raises"
    shared.cluster.at("a", shared.fragile["long"].crash)
    shared.ask(shared.healthy["good"].run.start)
    shared.expect(["good"], 45)


def test_workers_whose_restarts_have_long_failed_are_passed_quickly(shared):
    shared.queue(*"xyz")
    for key in "xyz":
        shared.ask(shared.fragile[key].run.list)
    shared.fault = "raises"
    for key in "xyz":
        shared.cluster.at("a", shared.fragile[key].crash)
    shared.run(150)
    shared.ask(shared.healthy["good"].run.start)
    shared.ask(shared.limit.reset)
    shared.expect(["good"], 5)


START_FAULTS = ["hangs", "converts", "too new", "truncated", "overwritten"]


@pytest.mark.parametrize("fault", START_FAULTS)
def test_backlog_of_a_worker_that_cannot_start_is_passed_once(shared, fault, caplog):
    """Each of its four requests could occupy the slot for 30 s. After the repair, all of them run."""
    shared.queue(*["stuck"] * 4)
    repair = shared.break_worker("stuck", fault)
    shared.ask(shared.healthy["good"].run.start)
    shared.ask(shared.limit.reset)
    shared.expect(["good"], 70)
    assert "'stuck' holds a permit" in caplog.text
    repair()
    shared.expect(["good", *["stuck"] * 4], 90)


@pytest.mark.parametrize(
    ("fault", "is_waiting"), [("hangs", False), ("truncated", False), ("converts", True), ("overwritten", True)]
)
def test_holder_that_starts_after_all_waits_for_the_next_holder(shared, fault, is_waiting):
    if is_waiting:
        shared.ask(shared.fragile["late"].approve.start)
    else:
        shared.ask(shared.fragile["late"].run.start, 70)  # longer than a graceful stop waits
    shared.run(3)
    repair = shared.break_worker("late", fault)
    if is_waiting:
        shared.ask(shared.fragile["late"].approve.signal.enqueue, "go", 1)
    shared.ask(shared.healthy["good"].run.start, 80)
    shared.cluster.eventually(lambda: shared.running, 90_000, step_ms=500)
    repair()
    shared.expect(["good", "late"], 180)
    assert shared.done == ["good", "late"]


@pytest.mark.parametrize("shared", [(True, 4)], indirect=True)
def test_worker_that_always_starts_slowly_gets_its_permit_in_the_end(shared):
    """It sleeps while it waits behind the healthy jobs, so each grant has to start it."""
    shared.queue("slow")
    shared.fault = "slow"
    shared.ask(shared.limit.reset)
    for number in range(12):
        shared.ask(shared.healthy[str(number)].run.start, 60)
        shared.run(55)
    assert "slow" in shared.done and shared.peak == 1


def test_short_absence_of_a_kind_keeps_its_order(shared):
    shared.queue("z", "y", "x")
    shared.deploy("removed")
    shared.ask(shared.limit.reset)
    shared.run(15)
    assert shared.ask(shared.limit.status).backlog == 2
    shared.deploy()
    shared.expect("xyz", 20)
    assert shared.done == list("zyx")


@pytest.mark.parametrize("delay_ms", range(0, 64, 16))
def test_grant_in_flight_and_revocation_do_not_both_succeed(shared, delay_ms):
    async def revoke():
        key = Key(FRAGILE, "first")
        await revoke_permits(key, *await shared.cluster.store.load([key]))

    shared.queue("first", "second", duration_s=3)
    shared.cluster.spawn("a", shared.limit.reset)
    shared.cluster.run_ms(delay_ms)
    shared.ask(revoke)
    shared.expect(["first", "second"], 25)


def test_grant_from_before_a_restore_begins_nothing(shared, monkeypatch):
    async def restore_and_call(*arguments):
        monkeypatch.undo()
        revision = restored_revision(store)
        store.rows.update({key: ("restore", saved._replace(revision=revision)) for key, (_, saved) in rows.items()})
        store.alarms, store.row_table, store.mail_table, store.entry_table = tables
        return await delivery.call_job(*arguments)

    shared.queue("late")
    store = shared.cluster.store
    rows, tables = dict(store.rows), copy.deepcopy((store.alarms, store.row_table, store.mail_table, store.entry_table))
    monkeypatch.setattr(delivery, "call_job", restore_and_call)
    shared.ask(shared.limit.reset)
    shared.run(1)
    assert not shared.peak  # the restored limit is paused
    shared.ask(shared.limit.reset)
    shared.expect(["late"], 2)
