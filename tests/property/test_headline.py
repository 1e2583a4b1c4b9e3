"""The dashboard's headline: whenever accepted work has failed, or is overdue and cannot start, it is not "All is well".

A case is some work, a deploy that may bring a trouble, and perhaps a restart. The headline comes from the real
surveys and the real view. The oracle knows neither them nor the store: the program notes in a ledger when it expects
each piece of work to make progress, and the work crosses itself out.

Conversely, a case without a trouble must be "All is well".
"""

import asyncio
import logging
import random
from contextlib import aclosing
from typing import NamedTuple

import pytest

import zmqcluster as zc
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.tools.dashboard.watch import ClusterWatch
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.workers import surveys, waiting_mail

KIND = "headline orders"
SOON_S, MONTH_S = 20, 30 * 86_400
LATE_S = 75  # the dashboard's minute, and the age of a count


class Ledger:
    """``due_s`` has the time by which each unfinished piece of work should make progress."""

    def reset(self):
        self.due_s, self.failed, self.trouble = {}, set(), None

    def expect(self, key, in_s=0):
        self.due_s[key] = asyncio.get_running_loop().time() + in_s

    def finish(self, trouble):
        """Do the work of the running worker, unless this trouble has come."""
        if self.trouble == trouble:
            if trouble != "alarm raises":  # which is retried for ever
                self.failed.add(zc.own_key())
            raise ValueError(trouble)
        self.due_s.pop(zc.own_key(), None)

    def is_wrong(self, now_s):
        return bool(self.failed) or any(now_s - due_s > LATE_S for due_s in self.due_s.values())


ledger = Ledger()
limit = zc.Limit("headline", running=2)


async def charge():
    ledger.finish("step raises")


async def note(_):
    pass


async def work_for_ever():
    while True:
        ledger.expect(zc.own_key(), SOON_S)
        await asyncio.sleep(SOON_S)


def release(*, has_other_arguments=False):
    """Define the class anew, as a deploy does."""

    class Order(zc.GenServer, durable=KIND):
        max_delivery_attempts = 1

        async def init(self):
            if ledger.trouble == "init hangs":
                await zc.forever()
            if ledger.trouble == "init raises":
                raise ValueError("no configuration")

        @zc.job
        async def pay(order, plan):
            await zc.step("note", note, ledger.trouble == "steps differ")
            if plan == "approval":
                ledger.finish("never")
                await zc.wait("approval")
            elif plan == "long step":
                await zc.step("work", work_for_ever)
            elif plan == "sleep":
                await zc.sleep("pause", SOON_S)
            await zc.step("charge", charge, retries=0, limit=limit if plan == "limited" else None)

        @zc.call
        def credit(self, amount):
            ledger.finish("handler raises")

        @zc.call
        def remind(self, in_s):
            ledger.expect(zc.own_key(), in_s)
            zc.set_alarm("reminder", in_s)

        def handle_info(self, message):
            ledger.finish("alarm raises")

        if has_other_arguments:

            @zc.job
            async def pay(order, plan, currency):
                ledger.finish("never")

            @zc.call
            def credit(self, amount, currency):
                ledger.finish("never")

    return zc.Workers(Order)


# For each form of work: when it is due, and how a web process enqueues it.
WORK = {
    "start": (0, lambda order: order.pay.start.enqueue("plain")),
    "message": (0, lambda order: order.credit.enqueue(5)),
    "start soon": (SOON_S, lambda order: order.pay.start.enqueue.after(SOON_S)("plain")),
    "start next month": (MONTH_S, lambda order: order.pay.start.enqueue.after(MONTH_S)("plain")),
    "alarm": (0, lambda order: order.remind.enqueue(SOON_S)),
    "alarm next month": (0, lambda order: order.remind.enqueue(MONTH_S)),
    "sleep": (SOON_S, lambda order: order.pay.start.enqueue("sleep")),
    "long step": (0, lambda order: order.pay.start.enqueue("long step")),
    "approval": (0, lambda order: order.pay.start.enqueue("approval")),
    "limited": (0, lambda order: order.pay.start.enqueue("limited")),
}
SAVED = ("alarm", "sleep", "long step")  # they are in a state when the deploy comes, if they were enqueued before it
NOT_DUE = ("start next month", "alarm next month")
# For each trouble, some work that it harms.
TROUBLES = {
    "step raises": ("start", "limited"),
    "steps differ": ("sleep",),
    "handler raises": ("message",),
    "alarm raises": ("alarm",),
    "other arguments": ("start", "message", "sleep"),
    "kind not hosted": ("start soon", "alarm", "long step"),
    "limit not hosted": ("limited",),
    "limit paused": ("limited",),
    "init hangs": ("start", *SAVED),
    "init raises": ("message", "alarm", "long step"),
    "store down": ("start soon",),
}


class Case(NamedTuple):
    trouble: str | None
    before: list[str]  # the work that is enqueued before the deploy
    after: list[str]
    members: list[str]
    is_graceful: bool
    restarts: bool


def drawn(trouble, harmed, seed):
    """Return a case with at most one harmed piece of work, because a second one could hide that the first is missed."""
    draw = random.Random(f"{trouble} {harmed} {seed}")
    bystanders = draw.sample(sorted(WORK), 7) if trouble is None else [draw.choice(NOT_DUE)]
    before = [each for each in bystanders if trouble is not None or draw.random() < 0.5]
    after = [each for each in bystanders if each not in before]
    if harmed is not None:
        (before if harmed in SAVED else after).append(harmed)
    members = ["a", "b"] if draw.random() < 0.25 else ["a"]  # heartbeats take most of the time
    return Case(trouble, before, after, members, draw.random() < 0.5, draw.random() < 0.5)


async def program():
    await inspect.serve()
    workers = [] if ledger.trouble == "kind not hosted" else [ledger.orders]
    limits = [] if ledger.trouble == "limit not hosted" else [limit]
    await zc.Supervisor.start_link([ledger.orders.client_spec()] if zc.node().is_client() else [*limits, *workers])
    await zc.forever()


async def enqueue(orders, forms):
    for form in forms:
        in_s, send = WORK[form]
        ledger.expect(form, in_s)
        await send(orders[form])


async def first_view():
    async with aclosing(ClusterWatch(zc.node()).views()) as views:
        return await anext(views)


def violations(case):
    """Return what the headline has got wrong, and whether the oracle has ever found that something is wrong."""
    ledger.reset()
    orders = ledger.orders = release()
    store = SimulatedStore(latency_s=0.001)
    with Simulation(1, case.members, clients=["web"], timing=zc.Timing.wan(), store=store) as cluster:

        def restart(trouble):
            for name in case.members:
                (cluster.stop if case.is_graceful else cluster.crash)(name)
            ledger.trouble = trouble
            if trouble == "other arguments":
                ledger.orders = release(has_other_arguments=True)
            for name in case.members:
                cluster.restart(name)
            cluster.run_ms(6_000)  # the first scan resumes the jobs

        for name in (*case.members, "web"):
            cluster.start(name, program)
        cluster.run_ms(1_000)
        cluster.run_on("web", lambda: enqueue(orders, case.before))
        cluster.run_ms(6_000)
        restart(case.trouble)
        if case.trouble == "limit paused":
            cluster.run_on("a", lambda: limit.set(running=0))
        cluster.run_on("web", lambda: enqueue(orders, case.after))
        cluster.stop("web")
        if case.trouble == "store down":
            store.away.update(cluster.names)
        found, was_wrong = [], False
        for pause_s in (15, 100, 60):
            cluster.run_ms(1_000 * pause_s)
            if case.restarts and pause_s == 100:
                restart(case.trouble)  # the nodes lose their events and counters
            is_wrong = ledger.is_wrong(cluster.loop.time()) or bool(store.away)
            said = cluster.run_on("a", first_view).sentences
            # Events of crashes and losses pass, so only what comes from the store counts.
            is_reported = any(each.link or "unknown" in each.what for each in said)
            was_wrong |= is_wrong
            if (is_wrong and not is_reported) or (case.trouble is None and said[0].what != "All is well:"):
                found.append((cluster.loop.time(), dict(ledger.due_s), said))
        store.away.clear()
        for name in case.members:
            cluster.crash(name)
    return found, was_wrong


@pytest.fixture(autouse=True)
def _without_logs():
    """Formatting the reports of crashes would take most of the time."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize(("trouble", "harmed"), [(trouble, each) for trouble in TROUBLES for each in TROUBLES[trouble]])
def test_work_that_has_failed_or_cannot_start_is_never_all_well(trouble, harmed):
    case = drawn(trouble, harmed, 0)
    assert violations(case) == ([], True), case


@pytest.mark.parametrize("seed", range(2))
def test_healthy_work_is_all_well(seed):
    case = drawn(None, None, seed)
    assert violations(case) == ([], False), case


async def nothing(*_):
    pass


@pytest.mark.parametrize(
    ("owner", "name", "planted", "trouble", "harmed"),
    [
        (waiting_mail.WaitingMail, "read", nothing, "other arguments", "start"),
        (surveys.Survey, "_read_overdue", nothing, "init hangs", "long step"),
        (surveys.KindList, "read", nothing, "kind not hosted", "alarm"),
        (surveys, "OVERDUE_MS", -1_000 * MONTH_S, None, None),
    ],
)
@pytest.mark.always
def test_planted_bugs_are_found(monkeypatch, owner, name, planted, trouble, harmed):
    monkeypatch.setattr(owner, name, planted)
    case = drawn(trouble, harmed, 0) if trouble else Case(None, ["approval", "sleep"], ["alarm"], ["a"], True, False)
    assert violations(case)[0]
