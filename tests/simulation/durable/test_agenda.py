"""Rules of the agenda that need more than one cell of tests/life_events."""

import asyncio
import gc
import weakref
from contextlib import contextmanager
from functools import partial, wraps
from itertools import pairwise
from typing import ClassVar

import pytest

import zmqcluster as zc
from zmqcluster.core import pending_timers
from zmqcluster.durable.workers.due_scan import SCAN_S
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
        await is_paying.wait()  # a step that has not begun does not begin in a held job
        try:
            await ledgers["x"].reserve()
        except Exception:
            events.append("compensated")

    is_paying = asyncio.Event()

    async def pay():
        events.append("paid")
        is_paying.set()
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


def test_due_alarms_run_before_a_later_call_and_one_in_the_past_starves_no_other():
    handled = []

    class Auction(zc.GenServer, durable="auctions with alarms"):
        count: int = 0

        @zc.call
        async def open(self):
            self.opened = zc.now()
            for number, name in enumerate(("poll", "warn", "close")):
                zc.set_alarm(name, 0.1 * number)
            await asyncio.sleep(1)

        @zc.call
        def bid(self):
            handled.append("bid")

        def handle_info(self, alarm):
            handled.append(alarm.name)
            if alarm.name == "poll" and len(handled) < 5:
                zc.set_alarm("poll", at=self.opened)

    auctions = zc.Workers(Auction)
    with running(auctions) as cluster:
        cluster.spawn("a", auctions["x"].open)
        cluster.run_ms(800)
        cluster.run_on("a", auctions["x"].bid)
        cluster.run_ms(100)
    assert handled == ["poll", "warn", "close", "bid", "poll"]


def test_overdue_alarms_share_a_mark_and_keep_their_order_after_one_loss():
    begun = []

    class Calendar(zc.GenServer, durable="calendars"):
        count: int = 0

        def handle_info(self, alarm):
            begun.append((int(alarm.name), alarm.attempt))
            return asyncio.sleep(60) if begun == [(49, 1)] else None

    state = zc.encode({"count": 0, "zc.alarms": {str(number): 50 - number for number in range(50)}})
    with running(zc.Workers(Calendar)) as cluster:
        cluster.run_on("a", lambda: cluster.store.save([Change(Key("calendars", "x"), "test", 0, 1, state, 1)]))
        cluster.eventually(lambda: begun, 6_000)
        (saved,) = cluster.run_on("a", lambda: cluster.store.load([Key("calendars", "x")]))
        assert len(zc.decode(saved.state)["zc.alarms.marks"]) == 50
        cluster.crash("a")
        cluster.restart("a")
        cluster.run_ms(7_000)
    assert begun[1:] == [(number, 1) for number in reversed(range(50))]


def test_a_node_that_is_back_does_not_yield_because_another_one_is_missing():
    ticks = []

    class Ticker(zc.GenServer, durable="agenda tickers"):
        count: int = 0

        @zc.call
        def begin(self):
            self.tick.start()

        @zc.job
        async def tick(ticker):
            for number in range(999):
                await zc.step(str(number), asyncio.sleep, 1)
                ticks.append((zc.now().timestamp(), zc.node().name[0]))

    tickers = zc.Workers(Ticker)
    with running(tickers, nodes=3) as cluster:
        cluster.crash("c")
        cluster.run_ms(15_000)
        cluster.run_on("a", tickers["x"].begin)
        cluster.run_ms(3_000)
        cluster.stall(home := ticks[-1][1])
        cluster.run_ms(25_000)
        cluster.resume(home)
        cluster.run_ms(90_000)
    assert ticks[-1][1] == home and max(later[0] - earlier[0] for earlier, later in pairwise(ticks)) < 10


@pytest.mark.parametrize("entry", [{"zc.alarms": {"x": 1}}, {"zc.jobs": {"id": ["gone", "sleeping", 1, 1, 1, 0, ""]}}])
def test_a_sleeping_worker_is_started_for_held_work_with_the_backoff(entry):
    starts = []

    class RolledBack(zc.GenServer, durable="rolled back"):
        sleep_after_s = 1.0
        count: int = 0

        def init(self):
            starts.append(zc.own_key())

    change = Change(Key("rolled back", "x"), "test", 0, 1, zc.encode({"count": 0, **entry}), 1)
    with running(zc.Workers(RolledBack)) as cluster:
        cluster.run_on("a", lambda: cluster.store.save([change]))
        cluster.run_ms(300_000)
        assert 2 <= len(starts) <= 8 and change.key in cluster.store.alarms


@pytest.mark.parametrize(("method", "statuses"), [("refund", ["waiting"]), ("charge", [])])
def test_a_new_keyword_holds_a_job_and_a_type_error_of_the_handler_does_not(method, statuses):
    def logged(function):
        return wraps(function)(lambda *arguments, **keywords: function(*arguments, **keywords))

    class Api:
        def charge(self, cents):
            pass

    async def call():
        await getattr(new["y"], method)(why="gift")

    def release(is_new):
        class Till(zc.GenServer, durable="decorated tills"):
            count: int = 0

            def refund(self):
                pass

            if is_new:

                def refund(self, why=""):
                    pass

            refund = zc.call(logged(refund))

            @zc.call(raises=TypeError)
            def charge(self, why=""):
                Api().charge()

            @zc.call
            def begin(self):
                self.pay.start()

            @zc.job
            async def pay(till):
                await zc.step("pay", call)

        return zc.Workers(Till, shards=8)

    old, new = release(False), release(True)
    with running(old) as cluster:
        cluster.run_on("a", lambda: old.start("y"))
        cluster.run_on("a", old["x"].begin)
        cluster.run_ms(1_000)
        assert [job.status for job in cluster.run_on("a", lambda: old["x"].pay.list())] == statuses


class Chores(zc.GenServer, durable="chores"):
    count: int = 0
    begun: ClassVar[list[str]] = []

    @zc.call
    def plan(self, *names, traps_exits=False, **schedule):
        zc.trap_exits(traps_exits)
        for name in names:
            zc.set_alarm(name, 1, **schedule)

    async def handle_info(self, alarm):
        self.begun.append(alarm.name)
        await asyncio.sleep(3)
        if alarm.name == "forget":
            await zc.forget("chores", zc.own_key())
        if alarm.name == "fail" and alarm.attempt == 1:
            raise ConnectionError


chores = zc.Workers(Chores)


@pytest.mark.parametrize(("second", "begun"), [("forget", ["a", "forget"]), ("fail", ["a", "fail", "fail", "c"])])
def test_a_round_ends_with_forget_and_continues_with_a_first_retry(second, begun):
    Chores.begun.clear()
    with running(chores) as cluster:
        cluster.run_on("a", partial(chores["x"].plan, "a", second, "c"))
        cluster.run_ms(30_000)
    assert Chores.begun == begun


def test_a_call_waits_for_at_most_two_rounds_of_alarms_that_are_always_due():
    with running(chores) as cluster:
        cluster.run_on("a", partial(chores["x"].plan, *"abc", every_s=1))
        cluster.run_ms(2_000)
        for _ in range(8):
            Chores.begun.clear()
            cluster.run_on("a", chores["x"].plan.within(None), 600_000)
            assert len(Chores.begun) <= 2 * 3


def test_a_graceful_stop_in_a_round_repeats_no_alarm_of_a_server_that_traps_exits():
    Chores.begun.clear()
    with running(chores, nodes=2) as cluster:
        cluster.run_on("a", partial(chores["x"].plan, *"abcde", traps_exits=True))
        cluster.run_ms(1_300)
        cluster.stop(cluster.at("a", lambda: chores.names.whereis("x")).node[0])
        cluster.run_ms(30_000)
    assert Chores.begun == list("abcde")


async def test_states_of_a_class_in_place_of_its_name_is_an_error(node):
    with pytest.raises(zc.ConfigError, match="durable="):
        await anext(zc.states(Chores))
