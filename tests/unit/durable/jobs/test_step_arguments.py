"""A resumed step is compared by all its arguments, and a failed one keeps nothing in memory."""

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
from zmqcluster.durable.jobs import replay, steps
from zmqcluster.durable.mail.skipped_calls import skipped_calls
from zmqcluster.stores.memory import MemoryStore

BODIES = []


class Sale(zc.GenServer, durable="sales with arguments"):
    @zc.call
    def book(self, price):
        return "booked"

    @zc.job
    async def pay(sale):
        return await BODIES[-1]()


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


@pytest.mark.parametrize("form", ["keyword", "array"])
@pytest.mark.parametrize("order", [1, -1])
async def test_a_release_without_full_fingerprints_shares_the_job(node, monkeypatch, form, order):
    releases = [replay.step_fingerprint, lambda _, arguments: replay.fingerprint(arguments)][::order]
    monkeypatch.setattr(steps, "step_fingerprint", releases[0])
    job_id = await begin(form)
    monkeypatch.setattr(steps, "step_fingerprint", releases[1])
    assert await sales["a"].pay.result(job_id, timeout_s=200) == "charged"


@pytest.mark.parametrize("price", [int, np.int64, AttrsPrice, StructPrice])
@pytest.mark.parametrize("change", [0, 1])
async def test_a_call_that_is_retried_with_another_value_is_reported(node, price, change):
    async def book():
        retry = zc.current_job().retry
        reply = await sales["b"].book(price(retry * change))
        assert retry
        return reply

    await zc.Supervisor.start_link([sales])
    BODIES[:] = [lambda: zc.step("book", book, retries=1)]
    assert await sales["a"].pay.result(await sales["a"].pay.start()) == "booked"
    assert len(await skipped_calls(node.store)) == change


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
