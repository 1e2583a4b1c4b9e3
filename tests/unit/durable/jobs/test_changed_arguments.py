"""A resumed job has what its steps have changed in their arguments, in place, or else it is held."""

import asyncio
import copy
import random
from collections import Counter, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace

import attrs
import msgspec
import numpy as np
import pydantic
import pytest

import zmqcluster as zc
from tests.support.durable.scripted_jobs import leave_memory
from tests.support.durable.scripted_jobs import script as script
from tests.support.layouts import both_layouts
from zmqcluster.durable.jobs import changed_arguments
from zmqcluster.durable.jobs.snapshots import DataChange, DataSnapshot, Rewrite
from zmqcluster.durable.jobs.steps import STEPS


class Client:
    requests_count = 0


@dataclass
class Line:
    cents: int


@dataclass(slots=True)
class Order:
    lines: list = field(default_factory=list)
    total: int = 0
    client: object = field(default_factory=Client, repr=False)
    invoice: str = field(init=False, repr=False)


@attrs.define
class AttrsOrder:
    total: int = 0


class StructOrder(msgspec.Struct):
    total: int = 0


class ModelOrder(pydantic.BaseModel):
    total: int = 0


@dataclass
class Mailer:
    """A client that is a dataclass."""

    sent_count: int = 0
    cache: dict = field(default_factory=dict, compare=False)
    _socket: object = None
    _pool: list = field(default_factory=list)


def set_total(order):
    order.total = 30


def reorder(prices):
    prices["a"] = prices.pop("a")


CHANGES = {
    "list": (list, lambda lines: lines.append(Line(30))),
    "middle of a list": (lambda: [1, 2, 3, 4], lambda lines: lines.pop(1)),
    "dict": (lambda: {"a": 1, "b": 2}, lambda prices: prices.update(a=3, c=prices.pop("b"))),
    "order of a dict": (lambda: {"a": 1, "b": 2}, reorder),
    "set": (lambda: {1, 2}, lambda numbers: numbers.symmetric_difference_update({2, 3})),
    "deque": (lambda: deque([1, 2], 2), lambda numbers: numbers.append(3)),
    "counter": (lambda: Counter("ab"), lambda counts: counts.update("bc")),
    "defaultdict": (lambda: defaultdict(list), lambda groups: groups["a"].append(1)),
    "dataclass": (Order, set_total),
    "nested": (lambda: ({"order": Order([Line(1)])},), lambda it: setattr(it[0]["order"].lines[0], "cents", 2)),
    "namespace": (SimpleNamespace, set_total),
    "attrs": (AttrsOrder, set_total),
    "msgspec": (StructOrder, set_total),
    "pydantic": (ModelOrder, set_total),
}


async def resumed(script, make, change, show=repr):
    """Return how the first attempt and the second have seen an argument after the step."""

    async def body():
        value = make()
        await zc.step("change", change, value)
        seen.append(show(value))
        await leave_memory()

    seen = []
    await script.start(body, 110)
    return seen


@both_layouts
@pytest.mark.parametrize("name", CHANGES)
async def test_a_resumed_job_has_the_change(script, name):
    make, change = CHANGES[name]
    first, second = await resumed(script, make, change)
    assert first == second != repr(make())


async def test_objects_stay_the_same_also_if_they_have_moved(script):
    def sort_and_discount(order):
        order.lines.sort(key=lambda line: line.cents)
        order.lines[0].cents -= 5
        order.invoice = "A-1"

    async def body():
        dear, cheap = Line(30), Line(10)
        order = Order([dear, cheap])
        lines, client = order.lines, order.client
        await zc.step("discount", partial(sort_and_discount, order=order))
        await leave_memory()
        return order.lines is lines, lines[0] is cheap, order.client is client, cheap.cents, order.invoice

    await script.start(body)
    assert await script.result() == (True, True, True, 5, "A-1")


async def add(lines, cents, before_s=0, after_s=0):
    await asyncio.sleep(before_s)
    lines.append(cents)
    await asyncio.sleep(after_s)
    if cents < 0:
        raise ValueError(cents)


async def test_steps_that_fail_or_are_cancelled_keep_their_changes(script):
    async def body():
        lines = []
        with suppress(ValueError):
            await zc.step("fails", add, lines, -1)
        with suppress(TimeoutError):
            await asyncio.wait_for(zc.step("is cancelled", add, lines, 2, 0, 5), 1)
        await zc.step("succeeds", add, lines, 3)
        await leave_memory()
        return lines

    await script.start(body)
    assert await script.result() == [-1, 2, 3]


async def test_a_growing_list_is_saved_by_its_new_items(script):
    async def body():
        lines = []
        for number in range(50):
            await zc.step(f"add {number}", add, lines, 1_000_000 + number)
        return STEPS.get().history.changes_bytes

    await script.start(body)
    assert await script.result() < 50 * 50


# --- what is no change


async def test_a_client_is_no_change_and_its_connection_neither(script):
    def use(clients):
        clients[0].requests_count += 1
        clients[1]._socket = Client()
        clients[1]._pool.append(Client())
        clients[1].cache["connection"] = Client()

    assert len(await resumed(script, lambda: [Client(), Mailer()], use)) == 2


async def test_a_dataclass_that_outlives_the_attempt_is_left_alone(script):
    def send(mailer):
        mailer.sent_count += 1

    async def body():
        for name in "ab":
            await zc.step(name, send, mailer)
        await leave_memory()

    mailer = Mailer()
    await script.start(body)
    mailer.sent_count = 7
    await script.result()
    assert mailer.sent_count == 7


async def test_data_that_contains_itself_can_be_changed(script):
    def make():
        order = Order()
        order.lines.append(order)
        return order

    assert await resumed(script, make, set_total, lambda order: order.total) == [30, 30]


# --- what cannot be restored


LOST = {
    "Client": (list, lambda lines: lines.append(Client())),
    "bytes are too many": (list, lambda lines: lines.append(bytes(2_000_000))),
    "ndarray": (lambda: [np.zeros(3)], lambda arrays: arrays[0].fill(1)),
    "bytearray": (bytearray, lambda buffer: buffer.extend(b"x")),
    "not as it was before": (lambda: Order(total=zc.current_job().attempt), set_total),
}


@pytest.mark.parametrize("cause", LOST)
async def test_a_change_that_cannot_be_restored_holds_only_the_replay(script, cause):
    seen = await resumed(script, *LOST[cause])
    problem = await script.problem()
    assert len(seen) == 1 and "'change' has changed an argument" in problem and cause in problem
    assert await script.job.accept()
    await script.result()


async def test_the_changes_of_a_job_have_a_bound(script, monkeypatch):
    async def body():
        for name in "abc":
            await zc.step(name, lambda lines: lines.append(bytes(400)), [])
        await leave_memory()

    monkeypatch.setattr(changed_arguments, "JOB_BYTES_MAX", 1_000)
    await script.start(body, 110)
    assert "its step 'c' has changed" in await script.problem()


# --- concurrent steps


@pytest.mark.parametrize("seed", range(25))
async def test_concurrent_steps_and_the_job_may_change_one_list(script, seed):
    """The job sees the same in each attempt, also if a step ends while the job reacts to another."""

    async def work(order, number):
        order.total += 1
        await asyncio.sleep(plans[number][0])
        for _ in range(plans[number][1]):
            await asyncio.sleep(0)
        order.total -= 1
        if seed % 2:
            order.lines.append(number)

    async def one(order, number):
        await zc.step(f"work {number}", work, order, number)
        order.lines.append(Line(number))
        return order.lines[-1]

    async def body():
        order = Order()
        added = await asyncio.gather(*(one(order, number) for number in range(len(plans))))
        assert all(any(line is each for each in order.lines) for line in added)
        seen.append(repr(order))
        await leave_memory()

    chance, seen = random.Random(seed), []
    plans = [(chance.choice([0, 0, 1]), chance.randrange(60)) for _ in range(8)]
    await script.start(body)
    await script.result()
    assert seen[0] == seen[1]


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_change_that_may_have_a_part_of_an_interrupted_step_holds_the_job(script, is_shared):
    async def body():
        lines, others = [], []

        async def slow(lines):
            await add(lines, 1, 0, 9)

        await asyncio.gather(zc.step("quick", add, lines, 2, 1), zc.step("slow", slow, lines if is_shared else others))
        return lines + others

    await script.start(body, 2)
    await script.restart()
    if is_shared:
        assert "while the step 'slow' was using it too" in await script.problem()
    else:
        assert await script.result() == [2, 1]


async def test_interrupted_steps_that_only_read_what_the_job_changes_hold_nothing(script):
    async def read(results, number):
        await asyncio.sleep(number)

    async def one(results, number):
        results[number] = await zc.step(f"read {number}", read, results, number)

    async def body():
        results = {}
        await asyncio.gather(*(one(results, number) for number in (1, 2, 9)))
        return list(results)

    await script.start(body, 3)
    await script.restart()
    assert await script.result() == [1, 2, 9]


# --- any change of any data


def random_data(chance, depth):
    parts = [random_data(chance, depth - 1) for _ in range(chance.randrange(4))] if depth else []
    forms = [lambda: parts, lambda: dict(enumerate(parts)), lambda: Order(parts, client=None), lambda: tuple(parts)]
    return chance.choice([lambda: chance.randrange(3), lambda: {chance.randrange(3)}, *forms * bool(depth)])()


def mutable_parts(value):
    if isinstance(value, list | dict | set | Order):
        yield value
    inner = [value.lines] if isinstance(value, Order) else value.values() if isinstance(value, dict) else value
    for part in inner if isinstance(value, list | tuple | dict | Order) else ():
        yield from mutable_parts(part)


def change_randomly(chance, value):
    key, new = chance.randrange(4), random_data(chance, 1)
    if isinstance(value, Order):
        value.total = key
    elif isinstance(value, set):
        value ^= {key}
    elif isinstance(value, list):
        changes = [partial(chance.shuffle, value), partial(value.insert, key, new), lambda: value and value.pop(0)]
        chance.choice(changes)()
    elif chance.random() < 0.5:
        value[key] = value.pop(chance.randrange(4), new)
    else:
        value.pop(key, None)


def test_random_changes_are_repeated_on_a_copy():
    for seed in range(300):
        chance = random.Random(seed)
        roots = ([random_data(chance, 3), random_data(chance, 3)],)
        replayed, snapshot = copy.deepcopy(roots), DataSnapshot(roots)
        for _ in range(chance.randrange(1, 6)):
            change_randomly(chance, chance.choice(list(mutable_parts(roots))))
        changes = [DataChange(*copy.deepcopy(tuple(change))) for _, _, change in snapshot.changes(snapshot.changed())]
        for rewrite in [Rewrite(replayed, change) for change in changes]:
            rewrite.write()
        assert repr(replayed) == repr(roots), seed


async def test_a_shared_client_with_slots_holds_no_job(script):
    @dataclass(slots=True)
    class Meter:
        calls: int = 0

    async def use(meter):
        meter.calls += 1

    async def body():
        own = [Meter() for _ in range(50)]
        for number, meter in enumerate([shared, shared, *own]):
            await zc.step(f"use {number}", use, meter)
        await leave_memory()
        return sum(each.calls for each in own)

    shared = Meter()
    await script.start(body)
    assert (await script.result(), shared.calls) == (50, 2)


def test_records_with_slots_are_not_kept_after_their_jobs():
    @dataclass(slots=True)
    class Meter:
        calls: int = 0

    count = len(changed_arguments.SLOTTED_RECORDS)
    for _ in range(1000):
        changed_arguments._note_changed(Meter())
    assert len(changed_arguments.SLOTTED_RECORDS) <= 2 * count + 2
