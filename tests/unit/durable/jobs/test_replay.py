"""Resumed jobs: timeouts, ended attempts, changed releases and large histories. See also test_job_replay.py."""

import asyncio
import gc
import sys
import weakref
from contextlib import asynccontextmanager, suppress
from enum import Enum, StrEnum

import pytest

import zmqcluster as zc
from tests.support.program_releases import deploy
from zmqcluster.durable.jobs.steps import STEPS

BODIES, RAN, PIDS = [], [], []


class Racer(zc.GenServer, durable="replayed racers"):
    @zc.job
    async def work(racer):
        PIDS.append(zc.self())
        return await BODIES[-1]()


racers = zc.Workers(Racer)


@pytest.fixture
async def work(node):
    for each in (BODIES, RAN, PIDS):
        each.clear()
    await zc.Supervisor.start_link([racers])
    return racers["a"].work


async def effect(name, takes_s=0):
    RAN.append(name)
    await asyncio.sleep(takes_s)
    if name == "down":
        raise ConnectionError
    return name


def step(name, takes_s=0, **options):
    return zc.step(name, effect, name, takes_s, **options)


async def begin(work, body, for_s=0):
    BODIES.append(body)
    job_id = await work.start()
    await asyncio.sleep(for_s)
    return job_id


async def run(work, body, timeout_s=500):
    return await work.result(await begin(work, body), timeout_s=timeout_s)


async def kill():
    await racers["a"].work.list()
    zc.exit(racers.names.via("a").whereis(), zc.Kill())
    await asyncio.sleep(0.01)


async def within(awaitable, timeout_s):
    with suppress(TimeoutError):
        return await asyncio.wait_for(awaitable, timeout_s)


async def in_timeout(awaitable, timeout_s):
    async with asyncio.timeout(timeout_s):
        return await awaitable


# --- timeouts


async def test_a_deadline_around_shorter_timeouts_expires_again_at_once(work):
    async def body():
        try:
            async with asyncio.timeout(25):
                for name in "abcd":
                    await within(step(name, 8), 10) or await step("fallback")
        except TimeoutError:
            await step("give up")
        await zc.sleep("later", 100)

    await run(work, body, 131)
    assert [*"abcd", "give up"] == RAN


@pytest.mark.parametrize("limit", [asyncio.wait_for, in_timeout])
@pytest.mark.parametrize("deadline_s", [2.9999, 3.0, 3.0001])
async def test_of_two_timeouts_at_nearly_one_time_the_same_expires(work, limit, deadline_s):
    async def inner():
        await step("a", 1)
        with suppress(TimeoutError):
            await limit(step("b", 8), 2)
        return "inner"

    async def body():
        try:
            seen.append(await limit(inner(), deadline_s))
        except TimeoutError:
            seen.append("outer")
        await zc.sleep("later", 100)

    seen = []
    await run(work, body)
    assert seen[0] == seen[1]


async def test_a_timer_that_is_early_in_a_replay_counts_after_the_saved_steps(work):
    async def late():
        await step("a", 4)
        with suppress(TimeoutError):
            async with asyncio.timeout(3):
                await step("b", 2)
                await step("c", 5)

    async def body():
        slow = asyncio.create_task(step("slow", 50))
        asyncio.get_running_loop().call_later(5, slow.cancel)  # a replay has to wait for this timer
        await late()
        await zc.sleep("later", 100)

    await run(work, body)
    assert sorted(RAN) == [*"abc", "slow"]


async def test_a_timeout_inside_a_step_is_no_cancellation_by_the_job(work):
    async def hang_once():
        if zc.current_job().attempt == 1:
            try:
                await zc.forever()
            finally:
                await asyncio.sleep(5)

    async def other():
        return [await step("a", 2), await step("b")]

    job_id = await begin(work, lambda: asyncio.gather(zc.step("hang", hang_once, timeout_s=1), other()), 3)
    await kill()
    assert await work.result(job_id, timeout_s=30) == [None, ["a", "b"]]


# --- the end of an attempt


async def test_an_exit_signal_records_no_cancellation(work):
    async def body():
        beside = asyncio.create_task(step("beside", 2))
        try:
            return await asyncio.gather(step("long", 10), asyncio.shield(beside))
        finally:
            await asyncio.sleep(3)

    job_id = await begin(work, body, 1)
    zc.exit(PIDS[0], zc.Shutdown("lost"))
    assert await work.result(job_id, timeout_s=100) == ["long", "beside"]


@pytest.mark.zmqcluster(within_s=3_000)
async def test_ten_retries_are_eleven_tries_over_ten_restarts(work):
    job_id = await begin(work, lambda: step("down", retries=10))
    for pause_s in (1, 2, 4, 8, 16, 32, 64, 128, 200, 200):
        await asyncio.sleep(pause_s)
        await kill()
    with pytest.raises(zc.JobFailed):
        await work.result(job_id)
    assert len(RAN) == 11


@pytest.mark.parametrize("in_group", [False, True])
async def test_a_wait_keeps_the_attempt_while_another_task_works(work, in_group):
    async def remind():
        await asyncio.sleep(10)
        await step("remind")

    async def body():
        async with asyncio.TaskGroup() as group:
            tasks = [(group if in_group else asyncio).create_task(remind())][in_group:]
            await zc.wait("answer")
            await asyncio.gather(*tasks)

    await begin(work, body, 20)
    assert (RAN, zc.process_info(PIDS[0])) == (["remind"], None)


async def test_a_long_retry_keeps_a_timeout_in_a_context_manager(work):
    @asynccontextmanager
    async def deadline():
        async with asyncio.timeout(100):
            yield

    async def body():
        async with deadline():
            await step("down", retries=20)

    with pytest.raises(zc.JobFailed, match="TimeoutError"):
        await run(work, body, 101)


async def test_attempts_are_freed_without_the_collector(work):
    async def body():
        orders.append(weakref.ref(STEPS.get().order))
        await asyncio.gather(step("a"), zc.sleep("short", 1))
        with suppress(TimeoutError):
            async with asyncio.timeout(1):
                await step("slow", 5)
        with suppress(ConnectionError):
            await step("down", retries=1)
        await zc.sleep("long", 100)

    orders = []
    asyncio.get_running_loop().set_task_factory(None)  # that of the leak check keeps all tasks
    gc.disable()
    try:
        await run(work, body)
        await asyncio.sleep(100)
        assert [each() for each in orders] == [None, None]
    finally:
        gc.enable()


# --- other releases


@pytest.mark.parametrize("after", ["a c", "c b a", "x a b c", "ac", "cxa b", "b ca", "x"])
@pytest.mark.parametrize("before", ["a b c", "abc", "a bc"])
async def test_a_release_removes_adds_and_reorders_steps(work, monkeypatch, before, after):
    async def body(words):
        for word in words.split():
            await (asyncio.gather(*map(step, word)) if word[1:] else step(word))
        await zc.sleep("later", 100)

    job_id = await begin(work, lambda: body(before), 1)
    BODIES.append(lambda: body(after))
    deploy(monkeypatch)
    await work.result(job_id, timeout_s=115)
    assert [*"abc", *"x" * after.count("x")] == RAN


@pytest.mark.zmqcluster(within_s=3_000)
@pytest.mark.parametrize("kind", ["step", "wait", "retries"])
async def test_what_a_release_no_longer_cancels_is_held_until_accepted(work, kind):
    async def ask():
        with suppress(ConnectionError):
            await (zc.wait("go") if kind == "wait" else step("down", 5, retries=8 * (kind == "retries")))

    async def before():
        asking = asyncio.create_task(ask())
        await asyncio.wait([asking], timeout=1)
        asking.cancel()
        await zc.sleep("later", 100)

    job_id = await begin(work, before, 2)
    BODIES.append(ask)
    await asyncio.sleep(300)
    assert len(RAN) == (kind != "wait")
    assert await work.accept()
    await asyncio.sleep(7)
    assert kind != "wait" or await work.signal("go")
    await work.result(job_id, timeout_s=500)
    assert len(RAN) == {"wait": 0, "step": 2, "retries": 10}[kind]


async def test_a_history_of_0_2_keeps_the_sleep_that_has_won(work):
    """Release 0.2 saves five fields, and neither cancellations nor the ends of sleeps."""

    async def old():
        history = STEPS.get().history
        wake_ms = history._attempt.writer.clock.unix_ms_after(1)
        await history.save({"limit": zc.core.encode(("sleep", 1, -1, wake_ms - 1_000, zc.core.encode(wake_ms)))})
        history.number = 1
        await step("slow", 5)
        await zc.forever()

    async def body():
        return [await each for each in asyncio.as_completed([step("slow", 5), zc.sleep("limit", 1)])]

    job_id = await begin(work, old, 10)
    BODIES.append(body)
    await kill()
    assert (await work.result(job_id, timeout_s=1), RAN) == ([None, "slow"], ["slow"])


# --- large jobs


async def one_by_one(names):
    for name in names:
        await zc.sleep(name, 0.1)


async def with_fallback(name):
    return await within(step(name, 5), 1) or await step(f"after {name}")


SHAPES = {
    "steps": lambda names: asyncio.gather(*map(step, names)),
    "sleeps": lambda names: asyncio.gather(*(zc.sleep(name, int(name) / 100) for name in names)),
    "timeouts": lambda names: asyncio.gather(*map(with_fallback, names)),
    "sequence": one_by_one,
}


@pytest.mark.parametrize("shape", SHAPES)
async def test_the_work_of_a_job_and_its_replay_is_linear(work, shape):
    async def body(count):
        await SHAPES[shape](map(str, range(count)))
        await zc.sleep("later", 61)

    def count_call(*_):
        calls[-1] += 1

    calls, profiler = [], sys.getprofile()
    for count in (110, 440):
        calls.append(0)
        sys.setprofile(count_call)
        try:
            await run(work, lambda count=count: body(count))
        finally:
            sys.setprofile(profiler)
    assert calls[1] < 4.5 * calls[0]


async def test_a_job_shows_where_its_step_waits(work):
    """A compiled coroutine between the job and the step's function would hide that function."""
    await begin(work, lambda: step("slow", 10, timeout_s=20), for_s=1)
    assert "effect:" in str(zc.process_info(PIDS[-1]))


# --- unusual values and handled exceptions


@pytest.mark.parametrize("base", [(StrEnum,), (str, Enum)])
async def test_the_members_of_an_enum_name_steps_and_signals(work, base):
    class Name(*base):
        STEP, SLEEP, SIGNAL = "step", "sleep", "signal"

    async def body():
        await zc.step(Name.STEP, effect, "a")
        await zc.sleep(Name.SLEEP, 100.5)
        return await zc.wait(Name.SIGNAL, timeout_s=10**30)

    job_id = await begin(work, body, 200)
    assert await work.signal("signal", (1, 2))
    assert (await work.result(job_id, timeout_s=float("inf")), RAN) == ((1, 2), ["a"])


async def test_a_wait_sees_the_exception_that_its_job_handles(work):
    async def body():
        try:
            raise KeyError
        except KeyError as error:
            with pytest.raises(TimeoutError) as late:
                await zc.wait("never", timeout_s=1)
            assert late.value.__context__ is error
            reaction = STEPS.get().reaction_to(error)
        return reaction, sys.exception() is None

    assert await run(work, body) == ("never (wait 1)", True)
