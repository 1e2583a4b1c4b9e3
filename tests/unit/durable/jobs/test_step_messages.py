"""The keys of a step's messages: none is lost or doubled when the step runs again."""

import asyncio

import numpy as np
import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.stores.row_store import Stage

pytestmark = both_layouts

BODIES = []


class Till(zc.GenServer, durable="job_tills"):
    roll_back_refusals = False
    payments: zc.Log[int]

    @zc.call
    def begin(self):
        return self.work.start()

    @zc.call
    def pay(self, amount):
        self.payments.append(amount)

    @zc.call
    def pay_and_refuse(self, amount):
        self.payments.append(amount)
        raise zc.Refusal(ValueError("too late"))

    @zc.cast
    def tip(self, amount):
        self.payments.append(amount)

    @zc.call(read_only=True)
    async def read(self):
        return sorted(await self.payments.slice())

    @zc.job
    async def work(till):
        return await zc.step("pay", BODIES[-1], till, retries=1)


tills = zc.Workers(Till)


async def run(body):
    BODIES[:] = [body]
    await zc.Supervisor.start_link([tills])
    await tills["own"].work.result(await tills["own"].begin())
    await asyncio.sleep(1)


async def unfinished(body):
    BODIES[:] = [body]
    await zc.Supervisor.start_link([tills])
    await tills["own"].begin()
    await asyncio.sleep(100)
    [job] = await tills["own"].work.list()
    return job


def racing(send):
    """Return a step that fails once, and whose two tasks swap their order in the retry."""

    async def pay(amount):
        await asyncio.sleep(amount if zc.current_job().retry else 3 - amount)
        await send(amount)

    async def body(_):
        await asyncio.gather(pay(1), pay(2))
        assert zc.current_job().retry

    return body


@pytest.mark.parametrize("send", [lambda n: tills["b"].pay(n), lambda n: tills["b"].pay(np.int64(n))])
async def test_calls_whose_order_is_a_race_are_refused_and_their_retry_is_held(node, send):
    job = await unfinished(racing(send))
    assert job.status == "waiting" and "several tasks of the step 'pay'" in job.error


async def test_messages_whose_order_is_a_race_are_refused(node):
    with pytest.raises(zc.JobFailed, match="several tasks of the step 'pay'"):
        await run(racing(lambda n: tills["b"].tip.enqueue(n)))


@pytest.mark.parametrize(
    ("send", "paid"),
    [(lambda n: tills["b"].pay.once(f"{zc.step_key()} {n}")(n), [1, 2]), (lambda _: tills["b"].pay(5), [5, 5])],
)
async def test_racing_calls_with_own_keys_or_equal_arguments_count_once(node, send, paid):
    await run(racing(send))
    assert await tills["b"].read() == paid


@pytest.mark.parametrize("first", [[1], [1, 2]])
async def test_a_step_that_changes_the_order_of_its_calls_is_held(node, first):
    """Numbered alone, the retry's call with 2 would be skipped, and that with 1 would count again."""

    async def body(_):
        for amount in [2, 1] if zc.current_job().retry else first:
            await tills["b"].pay(amount)
        assert zc.current_job().retry

    assert (await unfinished(body)).status == "waiting"
    assert await tills["b"].read() == first


@pytest.mark.parametrize("stage", [Stage.SHARED, Stage.UPGRADED])
@pytest.mark.parametrize("key", ["own", "b"])
async def test_a_change_before_a_refusal_counts_once(node, stage, key):
    node.store.present_stage = stage

    async def body(till):
        await (till if key == "own" else tills[key]).pay_and_refuse(1)

    with pytest.raises(zc.JobFailed, match="too late"):
        await run(body)
    assert await tills[key].read() == [1]


async def test_messages_that_are_gathered_directly_count_once(node):
    async def body(_):
        await asyncio.gather(*map(tills["b"].pay, (1, 2)), *map(tills["b"].tip.enqueue, (3, 4)))
        assert zc.current_job().retry

    await run(body)
    assert await tills["b"].read() == [1, 2, 3, 4]


async def test_both_handles_of_the_own_worker_number_their_messages_together(node):
    async def body(till):
        await till.tip.enqueue(1)
        await tills["own"].tip.enqueue(2)

    await run(body)
    assert await tills["own"].read() == [1, 2]


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda till: till.pay.on_commit(1), r"call pay\(...\) in a step"),
        (lambda till: till.pay.enqueue(1), r"call pay\(...\) in a step"),
        (lambda till: till.tip.on_commit(1), r"call tip\(...\) in a step"),
        (lambda till: till.payments.follow(), r"own_key\(\)\].payments.follow"),
    ],
)
async def test_what_the_handle_lacks_is_explained(node, mistake, advice):
    with pytest.raises(zc.JobFailed, match=advice):
        await run(mistake)
