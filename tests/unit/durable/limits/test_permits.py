"""The side of a job that waits for permits: large jobs, and races with its own server."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from zmqcluster.durable.jobs.steps import STEPS
from zmqcluster.durable.limits import permits
from zmqcluster.durable.limits.permits import ServerPermits

inner, outer = zc.Limit("permits-inner", running=1), zc.Limit("permits-outer", running=1)
BODIES, ATTEMPTS = {}, []


async def run_body():
    ATTEMPTS.append(zc.own_key())
    return await BODIES[zc.own_key()]()


class Runner(zc.GenServer, durable="permit runners"):
    sleep_after_s = 1

    @zc.job
    async def plain(runner):
        return await run_body()

    @zc.job(limit=outer)
    async def whole(runner):
        return await run_body()


runners = zc.Workers(Runner)


@pytest.fixture(autouse=True)
async def tree(node):
    ATTEMPTS.clear()
    await zc.Supervisor.start_link([runners, inner, outer])


async def start(key, body, method="plain"):
    BODIES[key] = body
    return await getattr(runners[key], method).start()


async def fail():
    raise ConnectionError


def limited(name, duration_s=0, group=""):
    return zc.step(str(name), asyncio.sleep, duration_s, limit=inner(group=group))


@pytest.mark.parametrize(("rate", "duration_s"), [((1, 2.0), 0), (None, 2)])
async def test_a_large_job_is_not_replayed_for_each_grant(rate, duration_s):
    await inner.set(rate=rate)
    job_id = await start("a", lambda: asyncio.gather(*(limited(n, duration_s) for n in range(100))))
    await runners["a"].plain.result(job_id)
    assert ATTEMPTS == ["a"]


async def test_a_large_job_leaves_memory_in_a_long_wait():
    await inner.set(running=0)
    await start("a", lambda: asyncio.gather(*map(limited, range(100))))
    await asyncio.sleep(15)
    await inner.reset()
    await asyncio.sleep(5)
    assert (ATTEMPTS, await runners["a"].plain.list()) == (["a", "a"], [])


async def test_a_job_with_many_groups_has_a_bounded_number_of_requests(monkeypatch):
    monkeypatch.setattr(permits, "ASKED_IN_ALL_MAX", 20)
    await inner.set(running=0)
    await start("a", lambda: asyncio.gather(*(limited(n, group=n) for n in range(50))))
    await asyncio.sleep(15)
    assert (await inner.status()).backlog == 20
    await inner.reset()
    await asyncio.sleep(5)
    assert not await runners["a"].plain.list()


async def test_a_whole_job_lets_others_pass_when_only_a_retry_is_left():
    def body():
        return asyncio.gather(zc.step("bad", fail, retries=9), zc.step("slow", asyncio.sleep, 130))

    await start("a", body, "whole")
    await asyncio.sleep(129)
    assert (await outer.status()).holders == 1
    await asyncio.sleep(3)
    assert (await outer.status()).holders == 0


async def test_a_resumed_job_keeps_its_permit_for_the_step_beside_a_retry():
    await outer.set(rate=(1, 5.0))
    await inner.set(running=0)
    await start("a", lambda: asyncio.gather(zc.step("bad", fail, retries=9), limited("other", 50)), "whole")
    await asyncio.sleep(140)
    await start("b", lambda: zc.sleep("pause", 1000), "whole")
    await inner.reset()
    await asyncio.sleep(10)
    assert "b" not in ATTEMPTS and (await inner.status()).holders == 1


async def test_a_retry_that_times_out_needs_the_permit_for_the_next_step():
    async def body():
        with suppress(TimeoutError):
            await asyncio.wait_for(zc.step("bad", fail, retries=9), 5)
        return await zc.step("next", holders)

    async def holders():
        return [each.key for each in (await outer.status()).oldest_holders]

    job_id = await start("a", body, "whole")
    await asyncio.sleep(1)
    await start("b", lambda: zc.sleep("pause", 20), "whole")
    assert await runners["a"].whole.result(job_id) == ["a"]


async def under_timeout(step):
    async with asyncio.timeout(5):
        await step


async def beside_a_sleep(step):
    task = asyncio.ensure_future(step)
    await asyncio.sleep(5)
    task.cancel()


@pytest.mark.parametrize("give_up", [under_timeout, beside_a_sleep, lambda step: asyncio.wait_for(step, 5)])
async def test_the_code_after_a_cancelled_retry_has_the_permit(give_up):
    async def body():
        with suppress(TimeoutError):
            await give_up(zc.step("bad", fail, retries=9))
        return list(ATTEMPTS)

    job_id = await start("a", body, "whole")
    await asyncio.sleep(1)
    await start("b", lambda: zc.sleep("pause", 20), "whole")
    assert await runners["a"].whole.result(job_id) == ["a"]


async def test_a_grant_resumes_a_job_that_also_awaits_a_result():
    async def body():
        job_id = await zc.step("start", runners["child"].plain.start)
        await asyncio.gather(zc.step("result", runners["child"].plain.result, job_id), limited("own", 50))

    BODIES["child"] = lambda: zc.sleep("pause", 300)
    await inner.set(running=0)
    await start("a", body, "whole")
    await asyncio.sleep(100)
    await inner.reset()
    await asyncio.sleep(1)
    assert ATTEMPTS.count("a") == 2
    await asyncio.sleep(201)
    assert not await runners["a"].whole.list()


async def test_a_step_keeps_its_permit_while_it_awaits_a_result():
    async def body():
        job_id = await zc.step("start", runners["child"].plain.start)
        await zc.step("result", runners["child"].plain.result, job_id, limit=inner)

    BODIES["child"] = lambda: zc.sleep("pause", 300)
    await start("a", body)
    await asyncio.sleep(100)
    assert (await inner.status()).holders == 1


async def test_a_worker_that_cannot_start_leaves_the_rate_to_others(monkeypatch, caplog):
    def init(self):
        if zc.own_key() == "a":
            raise ValueError

    await inner.set(running=0, rate=(10, 10))
    await start("a", lambda: asyncio.gather(*map(limited, range(16))))
    await asyncio.sleep(30)
    with monkeypatch.context() as patch:
        patch.setattr(Runner, "init", init)
        await inner.set(running=None)
        await start("b", lambda: asyncio.gather(*map(limited, range(30))))
        await asyncio.sleep(35)
        assert not await runners["b"].plain.list() and "cannot be told" in caplog.text
    await asyncio.sleep(60)
    assert not await runners["a"].plain.list()


async def test_a_job_that_is_lost_repeatedly_leaves_the_rate_to_others():
    async def die():
        await asyncio.sleep(0.1)
        STEPS.get().attempt._exit()
        await asyncio.sleep(1)

    await inner.set(running=None, rate=(1, 5))
    await start("a", lambda: asyncio.gather(zc.step("die", die), limited("x", 10), limited("y", 10)))
    await asyncio.sleep(150)
    await start("b", lambda: asyncio.gather(*map(limited, range(3))))
    await asyncio.sleep(40)
    assert not await runners["b"].plain.list()
    BODIES["a"] = lambda: limited("x")
    await asyncio.sleep(300)
    assert not await runners["a"].plain.list()


async def test_a_raised_rate_applies_at_once():
    await inner.set(rate=(1, 3600))
    await start("a", lambda: asyncio.gather(*map(limited, range(3))))
    await asyncio.sleep(5)
    await inner.set(rate=(3600, 3600))
    await asyncio.sleep(5)
    assert not await runners["a"].plain.list()


async def test_the_grant_for_a_cancelled_retry_does_not_block_the_rate():
    async def body():
        task = asyncio.create_task(zc.step("bad", fail, retries=9))
        asyncio.get_running_loop().call_later(0.5, task.cancel)
        await asyncio.wait([task])
        await zc.sleep("pause", 50)
        await zc.step("last", asyncio.sleep, 0)

    await outer.set(running=None, rate=(1, 10))
    await start("a", body, "whole")
    await asyncio.sleep(15)
    await start("b", lambda: asyncio.sleep(0), "whole")
    await asyncio.sleep(15)
    assert "b" in ATTEMPTS
    await asyncio.sleep(30)
    assert not await runners["a"].whole.list()


async def test_the_permit_of_a_removed_step_is_released_while_the_job_goes_on():
    await inner.set(running=0)
    await start("a", lambda: limited("old"))
    await asyncio.sleep(5)
    BODIES["a"] = lambda: zc.step("new", asyncio.sleep, 1000)
    await inner.reset()
    await asyncio.sleep(5)
    assert (await inner.status()).holders == 0


async def test_the_request_of_a_renamed_step_is_withdrawn():
    await inner.set(running=0)
    await start("a", lambda: limited("old"))
    await asyncio.sleep(5)
    BODIES["a"] = lambda: asyncio.wait_for(limited("new"), 1000)
    await inner.reset()
    await asyncio.sleep(5)
    assert not await runners["a"].plain.list()


async def test_a_job_does_not_wait_for_a_request_that_its_record_lacks(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(ServerPermits, "acquire", lambda *_: 2**50)  # as if a restore had taken it back
        await start("a", lambda: limited("ask"))
        await asyncio.sleep(0.5)
    await asyncio.sleep(2)
    assert not await runners["a"].plain.list()
