"""Rules of the agenda that need more than one cell of tests/life_events."""

import asyncio
import gc
import weakref
from contextlib import contextmanager
from functools import partial
from itertools import pairwise

import pytest

import zmqcluster as zc
from zmqcluster.cluster.workers.due_scan import SCAN_S
from zmqcluster.core import pending_timers
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import SimulatedStore, Simulation

layouts = pytest.mark.parametrize("shards", [None, 8])


async def member(*children):
    await zc.Supervisor.start_link(children)
    await zc.forever()


@contextmanager
def running(*children, nodes=1, store=None):
    with Simulation(1, nodes, timing=zc.Timing.lan(), store=store or SimulatedStore(1, latency_s=0.002)) as cluster:
        for name in cluster.names:
            cluster.start(name, partial(member, *children))
        cluster.run_ms(12_000)
        yield cluster


def test_a_worker_has_one_timer_and_is_freed_with_its_features():
    class Busy(zc.GenServer, durable="busy workers"):
        count: int = 0

        @zc.call
        def plan(self):
            for hours in (1, 2, 3):
                zc.set_alarm(str(hours), hours * 3600)
            self.nap.start()
            workers["other"].plan_nothing.on_commit()
            return zc.self()

        @zc.cast
        def plan_nothing(self):
            pass

        @zc.job
        async def nap(worker):
            await zc.sleep("nap", 600)

    class Tracer(dict):
        pass

    workers = zc.Workers(Busy)
    with running(workers) as cluster:
        pid = cluster.run_on("a", workers["x"].plan)
        cluster.run_ms(1_000)
        assert [dest for dest, _ in cluster.at("a", pending_timers)].count(pid) == 1
        entries = cluster.node("a").scheduler.server_of(pid)._saved.extra_fields
        traced = weakref.ref(entries.setdefault("zc.tracer", Tracer()))
        del entries
        cluster.at("a", lambda: zc.exit(pid, zc.Kill()))
        cluster.run_ms(11_000)
        gc.collect()
        assert traced() is None


@layouts
def test_an_interrupted_letter_is_retried_while_its_worker_keeps_falling_asleep(shards):
    failed, starts = set(), []

    class Account(zc.GenServer, durable="sleepy accounts"):
        balance: int = 0

        def init(self):
            starts.append(zc.own_key())

        @zc.call
        async def credit(self, amount):
            if zc.own_key() not in failed:
                failed.add(zc.own_key())
                raise ConnectionError
            await asyncio.sleep(0.5)
            self.balance += amount
            return self.balance

    accounts = zc.Workers(Account, shards=shards, max_awake=1)
    with running(accounts) as cluster:
        cluster.run_on("a", lambda: asyncio.gather(*(accounts[key].credit.enqueue(1) for key in "uvwxyz" * 2)))
        cluster.run_ms(300)
        cluster.crash("a")
        starts.clear()
        cluster.restart("a")
        cluster.eventually(lambda: not cluster.store.mail_table.letters(), 15_000)
        assert len(starts) <= 6 * 4
        assert [cluster.run_on("a", partial(accounts[key].credit, 0)) for key in "uvwxyz"] == [2] * 6


@layouts
@pytest.mark.parametrize("wait", [partial(zc.sleep, "cooling off"), asyncio.sleep], ids=["durable", "plain"])
def test_a_job_that_was_cancelled_elsewhere_begins_no_step(shards, wait):
    charges = []

    async def charge():
        charges.append(100)

    class Order(zc.GenServer, durable="cancelled orders"):
        count: int = 0

        @zc.call
        def place(self):
            self.checkout.start()
            return zc.node().name[0]

        @zc.job
        async def checkout(order):
            await wait(30)
            await zc.step("charge", charge)

    orders = zc.Workers(Order, shards=shards)
    with running(orders, nodes=3) as cluster:
        home = cluster.run_on("a", orders["x"].place)
        cluster.run_ms(1_000)
        cluster.stall(home)
        cluster.run_ms(3_000)
        cluster.run_on("b" if home == "a" else "a", lambda: orders["x"].checkout.cancel())
        cluster.run_ms(40_000)
        cluster.resume(home)
        cluster.run_ms(15_000)
    assert charges == []


def test_a_held_step_backs_off_cannot_be_caught_and_lets_the_others_finish():
    tried_s, events = [], []

    class Ledger(zc.GenServer, durable="two releases"):
        count: int = 0

    old_ledgers = zc.Workers(Ledger, shards=8)

    class Ledger(zc.GenServer, durable="two releases"):
        count: int = 0

        @zc.call
        def reserve(self):
            pass

    async def reserve():
        tried_s.append(zc.now().timestamp())
        try:
            await ledgers["x"].reserve()
        except Exception:
            events.append("compensated")

    async def pay():
        events.append("paid")
        await asyncio.sleep(3)

    class Order(zc.GenServer, durable="held orders"):
        count: int = 0

        @zc.call
        def place(self):
            self.checkout.start()

        @zc.job
        async def checkout(order):
            await asyncio.gather(zc.step("reserve", reserve), zc.step("pay", pay))

    ledgers, orders = zc.Workers(Ledger, shards=8), zc.Workers(Order)
    with running(old_ledgers, orders) as cluster:
        cluster.run_on("a", lambda: old_ledgers.start("x"))
        cluster.run_on("a", orders["x"].place)
        cluster.run_ms(40_000)
        (job,) = cluster.run_on("a", lambda: orders["x"].checkout.list())
    assert job.status == "waiting" and "reserve" in job.problem
    assert events == ["paid"]
    assert [round(later - earlier) for earlier, later in pairwise(tried_s)] == [3 + 2, 4, 8, 16]


def test_another_member_wakes_the_workers_of_one_whose_scan_fails():
    rung = set()

    class HalfBlindStore(SimulatedStore):
        def due(self, kind, now_ms):
            if zc.node().name[0] == "a":
                raise ConnectionError
            return super().due(kind, now_ms)

    class Reminder(zc.GenServer, durable="reminders"):
        count: int = 0

        def handle_info(self, alarm):
            rung.add(zc.own_key())

    state = zc.encode({"count": 0, "zc.alarms": {"remind": 1}})
    changes = [Change(Key("reminders", str(number)), "test", 0, 1, state, 1) for number in range(20)]
    with running(zc.Workers(Reminder), nodes=2, store=HalfBlindStore(1)) as cluster:
        cluster.run_on("b", lambda: cluster.store.save(changes))
        cluster.eventually(lambda: len(rung) == 20, 2 * SCAN_S * 1000 + 500)
