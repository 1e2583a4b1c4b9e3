"""A resumed step is compared by all its arguments and its callee, and a failed one keeps nothing in memory."""

import asyncio
import gc
import logging
import weakref
from dataclasses import dataclass
from functools import partial

import attrs
import msgspec
import numpy as np
import pytest

import zmqcluster as zc
from tests.support.program_releases import release as release
from zmqcluster.durable.jobs import fingerprints, steps
from zmqcluster.native.codec import encode_declaring
from zmqcluster.stores.memory import MemoryStore

BODIES = []
HANDLES = []


class Sale(zc.GenServer, durable="sales with arguments"):
    @zc.call
    def book(self, price):
        return "booked"

    @zc.cast
    def note(self, price): ...

    @zc.job
    async def pay(sale):
        HANDLES[:] = [sale]
        return await BODIES[-1]()

    @zc.job
    async def ship(sale): ...


@zc.message
@dataclass
class Price:
    cents: int

    async def charge(self):
        return "charged"

    __call__ = charge


class Client:
    async def charge(self):
        return "charged"


@zc.message
@attrs.define
class AttrsPrice:
    cents: int


@zc.message
class StructPrice(msgspec.Struct):
    cents: int
    tags: list[str] = []


@dataclass
class HookedPrice:
    cents: range


zc.message(HookedPrice, encode=lambda price: len(price.cents), decode=lambda cents: HookedPrice(range(cents)))
sales = zc.Workers(Sale)


async def charge(cents):
    return "charged"


FORMS = {
    "keyword": lambda cents: (partial(charge, cents=cents),),
    "bound": lambda cents: (partial(charge, cents),),
    "passed partial": lambda cents: (charge, partial(print, cents)),
    "array": lambda cents: (charge, {"prices": np.array([cents])}),
    "scalar": lambda cents: (charge, np.int64(cents)),
    "attrs": lambda cents: (charge, AttrsPrice(cents)),
    "msgspec": lambda cents: (charge, StructPrice(cents)),
    "hook": lambda cents: (charge, HookedPrice(range(cents))),
    "method": lambda cents: (Price(cents).charge,),
    "method in a partial": lambda cents: (partial(Price(cents).charge),),
    "callable object": lambda cents: (Price(cents),),
}
WORKER_METHODS = {
    "call": lambda sale: (sale.book, 1),
    "call with options": lambda sale: (sale.book.within(9).once("key"), 1),
    "call in a partial": lambda sale: (partial(sale.book, price=1),),
    "cast": lambda sale: (sale.note, 1),
    "start of a job": lambda sale: (sale.ship.start,),
    "cancel": lambda sale: (sale.ship.cancel,),
    "list of jobs": lambda sale: (sale.ship.list,),
    "enqueue": lambda sale: (sale.book.enqueue, 1),
}


async def body(form, cents):
    charged = await zc.step("charge", *FORMS[form](cents))
    await zc.sleep("cool off", 100)
    return charged


async def begin(form):
    await zc.Supervisor.start_link([sales])
    BODIES[:] = [partial(body, form, 1)]
    job_id = await sales["a"].pay.start()
    await asyncio.sleep(1)
    return job_id


@pytest.mark.parametrize("form", FORMS)
async def test_another_value_holds_the_job_until_a_rollback(node, form):
    job_id = await begin(form)
    BODIES.append(partial(body, form, 2))
    await asyncio.sleep(110)
    assert [job.status for job in await sales["a"].pay.list()] == ["waiting"]
    BODIES.pop()
    assert await sales["a"].pay.result(job_id, timeout_s=200) == "charged"


@pytest.mark.parametrize("form", ["keyword", "array", "method"])
@pytest.mark.parametrize("order", [1, -1])
async def test_a_release_without_full_fingerprints_shares_the_job(node, monkeypatch, form, order):
    releases = [steps.step_fingerprints, lambda _, arguments: (fingerprints.fingerprint(arguments), None)][::order]
    monkeypatch.setattr(steps, "step_fingerprints", releases[0])
    job_id = await begin(form)
    monkeypatch.setattr(steps, "step_fingerprints", releases[1])
    assert await sales["a"].pay.result(job_id, timeout_s=200) == "charged"


async def is_held(first, second):
    """Run a job with one step, and resume it with another. Both functions return the arguments of ``zc.step``."""

    async def run(step):
        await zc.step("charge", *step())
        await zc.sleep("cool off", 100)

    await zc.Supervisor.start_link([sales])
    BODIES[:] = [partial(run, first)]
    await sales["a"].pay.start()
    await asyncio.sleep(1)
    BODIES.append(partial(run, second))
    await asyncio.sleep(110)
    statuses = [job.status for job in await sales["a"].pay.list()]
    assert statuses in ([], ["waiting"])
    return bool(statuses)


@pytest.mark.parametrize("form", WORKER_METHODS)
@pytest.mark.parametrize("key", ["b", "c"])
async def test_another_worker_holds_the_job(node, caplog, form, key):
    method_of = WORKER_METHODS[form]
    assert await is_held(lambda: method_of(sales["b"]), lambda: method_of(sales[key])) == (key == "c")
    assert ("has called another worker" in caplog.text) == (key == "c")


@pytest.mark.parametrize("form", ["call", "cast", "start of a job", "list of jobs"])
@pytest.mark.parametrize("key", ["a", "b"])
async def test_the_handle_of_a_job_stands_for_its_worker(node, form, key):
    method_of = WORKER_METHODS[form]
    assert await is_held(lambda: method_of(HANDLES[0]), lambda: method_of(sales[key])) == (key == "b")


@pytest.mark.parametrize("second", [Client().charge, Price(1).__call__, partial(charge, 1)])
async def test_neither_a_client_nor_the_name_of_a_method_is_compared(node, second):
    assert not await is_held(lambda: (Price(1).charge,), lambda: (second,))


async def test_an_operator_can_accept_another_callee(node):
    assert await is_held(lambda: (Price(1).charge,), lambda: (Price(2).charge,))
    (job,) = await sales["a"].pay.list()
    assert await sales["a"].pay.accept()
    await sales["a"].pay.result(job.id)


def paid_of(release, cents, *, is_published):
    """Return a value of an undeclared class, as a new OS process has it."""
    program = release("@dataclass\nclass Paid:\n    cents: int\n    async def charge(self, *_): ...")
    if is_published:
        encode_declaring(program.Paid(0))
    return program.Paid(cents)


@pytest.mark.parametrize("published", [(False, True), (True, False), (True, True)])
async def test_an_undeclared_class_is_not_compared_even_if_it_is_published(node, release, published):
    def step(attempt):
        paid = paid_of(release, attempt, is_published=published[attempt])
        return paid.charge, paid

    assert not await is_held(partial(step, 0), partial(step, 1))


async def test_the_arguments_beside_an_undeclared_class_are_compared(node, release):
    paid = paid_of(release, 1, is_published=False)
    assert await is_held(lambda: (partial(paid.charge, paid, 1),), lambda: (partial(paid.charge, paid, 2),))


@pytest.mark.parametrize("was_published", [False, True])
@pytest.mark.parametrize("cents", [1, 2])
def test_a_full_fingerprint_of_0_5_is_compared_with_what_it_had_published(release, was_published, cents):
    paid = paid_of(release, 1, is_published=was_published)
    full = zc.core.hash64(fingerprints._canonical((1, paid, {}), fingerprints.DEPTH_MAX)) >> 1
    saved = steps.StepRecord("done", 1, fingerprints.fingerprint((paid,)), 0, b"", full_fingerprint=full)
    step = partial(print, cents), (paid_of(release, 1, is_published=False),)
    assert fingerprints.has_same_arguments(saved, *step, *fingerprints.step_fingerprints(*step)) == (cents == 1)


DECLARATIONS = [
    "zc.message(Paid)",
    "@zc.message\n@dataclass\nclass Outer:\n    paid: Paid",
    "class Server(zc.GenServer):\n    @zc.call\n    def take(self, paid: Paid): ...",
]


@pytest.mark.parametrize("declaration", DECLARATIONS, ids=["message", "field", "annotation"])
@pytest.mark.parametrize("fee", [1, 2])
async def test_a_declaration_alone_does_not_hold_the_job(node, release, declaration, fee):
    def step(source, fee):
        program = release(f"@dataclass\nclass Paid:\n    cents: int\n{source}")
        return charge, [program.Paid(1), Price(fee)]

    assert await is_held(partial(step, "", 1), partial(step, declaration, fee)) == (fee == 2)


@pytest.mark.parametrize("price", [int, np.int64, AttrsPrice, StructPrice])
@pytest.mark.parametrize("change", [0, 1])
async def test_a_call_that_is_retried_with_another_value_holds_the_job(node, price, change):
    async def book():
        retry = zc.current_job().retry
        reply = await sales["b"].book(price(retry * change))
        assert retry
        return reply

    await zc.Supervisor.start_link([sales])
    BODIES[:] = [lambda: zc.step("book", book, retries=1)]
    await sales["a"].pay.start()
    await asyncio.sleep(10)
    assert [job.status for job in await sales["a"].pay.list()] == ["waiting"] * change


@pytest.mark.parametrize("options", [{}, {"timeout_s": 60, "retries": 1}])
@pytest.mark.parametrize("around", [lambda step: step, asyncio.gather, partial(asyncio.wait_for, timeout=60)])
def test_the_locals_of_a_failed_step_are_freed_without_the_collector(options, around):
    images = []

    def resize():
        image = np.zeros(1)
        images.append(weakref.ref(image))
        raise ValueError("no image")

    async def main():
        await zc.Supervisor.start_link([sales])
        with pytest.raises(zc.JobFailed):
            await sales["a"].pay.result(await sales["a"].pay.start())
        async with asyncio.timeout(3):
            while any(image() is not None for image in images):
                await asyncio.sleep(0.01)

    BODIES[:] = [lambda: around(zc.step("resize", resize, **options))]
    gc.disable()
    logging.disable()  # pytest keeps the records, with their tracebacks
    try:
        zc.run(main, store=MemoryStore())
    finally:
        logging.disable(logging.NOTSET)
        gc.enable()
