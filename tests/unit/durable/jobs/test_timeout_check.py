"""The log warns of an asyncio timeout that can expire between two steps, and of no other."""

import asyncio

import pytest

import zmqcluster as zc


async def work():
    return 1


async def both():
    await zc.step("first", work)
    await zc.step("second", work)


class Order(zc.GenServer, durable="orders with timeouts"):
    @zc.job
    async def block(order):
        async with asyncio.timeout(30):
            await both()

    @zc.job
    async def wait_for(order):
        await asyncio.wait_for(both(), 30)

    @zc.job
    async def each(order):
        for name in ("first", "second"):
            async with asyncio.timeout(30):
                await zc.step(name, work)

    @zc.job
    async def together(order):
        async with asyncio.timeout(30):
            await asyncio.gather(zc.step("first", work), zc.step("second", work))


orders = zc.Workers(Order)


@pytest.mark.parametrize(("name", "count"), [("block", 1), ("wait_for", 1), ("each", 0), ("together", 0)])
async def test_timeout_around_steps_in_a_row_is_logged_once(node, caplog, name, count):
    await zc.Supervisor.start_link([orders])
    for key in "ab":
        job = getattr(orders[key], name)
        await job.result(await job.start())
        await asyncio.sleep(120)  # the log allows the same warning once a minute
    assert caplog.text.count(f"the job {name} has an asyncio timeout around its steps 'first' and 'second'") == count
