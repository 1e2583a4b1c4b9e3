"""A resumed job takes the path of its first attempt, or is held. A sleep or a wait refuses an asyncio timeout."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

import zmqcluster as zc
from tests.support.durable.scripted_jobs import Stage, is_resumed, leave_memory
from tests.support.durable.scripted_jobs import script as script
from tests.support.layouts import both_layouts
from tests.support.program_releases import deploy
from zmqcluster.durable.jobs import steps
from zmqcluster.durable.jobs.replay import JobHistory


async def returns(script):
    return "expired"


async def raises(script):
    raise LookupError


async def in_group(script):
    async with asyncio.TaskGroup() as group:
        group.create_task(script.step("refund"))


async def behind_a_queue(script):
    results = asyncio.Queue()
    task = asyncio.create_task(script.step("refund"))
    task.add_done_callback(results.put_nowait)
    await results.get()


OTHER_BRANCHES = {
    "begin 'refund'": lambda script: script.step("refund"),
    "begin 'mail'": lambda script: asyncio.gather(script.step("mail"), script.step("refund")),
    "begin 'refund' w": in_group,
    "begin 'refund' wi": behind_a_queue,
    "begin 'pause'": lambda script: zc.sleep("pause", 1),
    "begin 'paid (wait 1)'": lambda script: zc.wait("paid"),
    "return": returns,
    "fail with LookupError": raises,
}


def ship_or(script, other):
    async def body():
        if is_resumed():
            return await other(script)
        await script.step("ship")
        return await leave_memory()

    return body


@both_layouts
@pytest.mark.parametrize("action", OTHER_BRANCHES)
async def test_another_branch_is_held_before_it_has_an_effect(script, action):
    await script.start(ship_or(script, OTHER_BRANCHES[action]), 161)
    problem = await script.problem()
    assert f"would {action}" in problem and "without its saved step 'ship'" in problem
    assert script.ran == ["ship"]


@pytest.mark.parametrize(("action", "result"), [("begin 'refund'", "refund"), ("return", "expired")])
async def test_accept_lets_the_job_take_the_other_branch(script, action, result):
    await script.start(ship_or(script, OTHER_BRANCHES[action]), 110)
    assert await script.job.accept()
    assert await script.result() == result


async def test_steps_after_an_accept_are_binding_again(script):
    async def body():
        await script.step(branches[-1])
        await zc.forever()

    branches = ["ship"]
    await script.start(body)
    branches.append("refund")
    await script.restart()
    assert await script.job.accept()
    await asyncio.sleep(1)
    branches.append("donate")
    await script.restart(then_s=10)
    assert "saved step 'refund'" in await script.problem()


async def test_only_a_deploy_that_takes_the_saved_path_ends_the_hold(script, monkeypatch):
    async def corrected():
        return [await script.step("ship"), await script.step("thank")]

    await script.start(ship_or(script, lambda script: script.step("refund")), 110)
    for name in ("second", "third"):
        deploy(monkeypatch, name)
        await script.restart(then_s=10)
        assert "another path" in await script.problem()
    await script.restart(corrected)
    assert (await script.result(), script.ran) == (["ship", "thank"], ["ship", "thank"])


@pytest.mark.parametrize("cause", ["files", "function", "0.10"])
async def test_a_step_of_another_release_may_be_passed_over(script, monkeypatch, cause):
    async def play(stage):
        return await script.step("refund")

    with monkeypatch.context() as patch:
        if cause == "0.10":
            patch.setattr(JobHistory, "mark", 0)
        await script.start(ship_or(script, lambda script: script.step("refund")))
    if cause == "files":
        deploy(monkeypatch)
    elif cause == "function":
        monkeypatch.setattr(Stage.play, "function", play)
    assert await script.result() == "refund"


async def test_a_retry_may_pass_over_the_steps_that_have_handled_the_failure(script):
    async def charge():
        if not is_resumed():
            raise ConnectionError

    async def body():
        try:
            await zc.step("charge", charge)
        except ConnectionError:
            await script.step("alert")
            raise
        return await script.step("ship")

    await script.start(body)
    assert await script.job.retry(script.id, from_step="charge")
    assert await script.result() == "ship"


@pytest.mark.parametrize("first", ["failed", "retried", "cancelled", "signalled"])
async def test_each_step_that_may_have_had_an_effect_is_binding(script, first):
    async def body():
        if is_resumed():
            return await script.step("refund")
        with suppress(ConnectionError, TimeoutError):
            if first == "signalled":
                await zc.wait("paid")
            elif first == "cancelled":
                await asyncio.wait_for(script.step("slow", 5), 0.5)
            else:
                await script.step("down", retries=9 * (first == "retried"), backoff=lambda *_: 100)
        return await leave_memory()

    await script.start(body)
    if first == "signalled":
        assert await script.job.signal("paid")
    await asyncio.sleep(110)
    assert "another path" in await script.problem()


@pytest.mark.parametrize("first", ["sleep", "wait", "race"])
async def test_a_sleep_an_unanswered_wait_and_the_steps_of_a_race_may_be_passed_over(script, first):
    async def body():
        if not is_resumed():
            if first == "race":
                await asyncio.wait([asyncio.create_task(script.step(name)) for name in "ab"])
            await (zc.wait("paid", timeout_s=100) if first == "wait" else leave_memory())
        return await script.step("send")

    await script.start(body)
    assert await script.result() == "send"


async def test_a_task_that_is_ahead_in_a_replay_waits_for_the_saved_steps(script):
    async def remind():
        await asyncio.sleep(1 if is_resumed() else 30)
        return await script.step("remind")

    async def body():
        reminder = asyncio.create_task(remind())
        await asyncio.sleep(10)
        return [await script.step("ship"), await reminder, zc.current_job().attempt]

    await script.start(body, 11)
    await script.restart()
    assert await script.result() == ["ship", "remind", 2]


@pytest.mark.parametrize(("saved", "is_held"), [("abc", False), ("ab", True)])
async def test_a_loop_in_another_order_is_held_only_if_it_was_unfinished(script, saved, is_held):
    async def body():
        for name in "cba" if is_resumed() else saved:
            await script.step(name)
        await leave_memory()

    await script.start(body, 110)
    assert await script.job.accept() == is_held
    await script.result()
    assert script.ran == ["a", "b", "c"]


async def test_a_timeout_that_has_expired_between_steps_holds_the_job(script):
    async def body():
        try:
            async with asyncio.timeout(5):
                await script.step("quote", 4)
                await asyncio.sleep(2)
                await script.step("ship")
        except TimeoutError:
            await script.step("refund")
        await leave_memory()

    await script.start(body, 107.5)
    await asyncio.sleep(0.5)
    assert "would begin 'ship' without its saved step 'refund'" in await script.problem()


# --- the steps of ``gather`` and of a TaskGroup


async def grouped(*coroutines):
    async with asyncio.TaskGroup() as group:
        for each in coroutines:
            group.create_task(each)


async def after(delay_s, script, name, takes_s=0):
    await asyncio.sleep(delay_s)
    await script.step(name, takes_s)


gatherings = pytest.mark.parametrize("gather", [asyncio.gather, grouped])


@gatherings
@pytest.mark.parametrize("action", [each for each in OTHER_BRANCHES if OTHER_BRANCHES[each] is not behind_a_queue])
async def test_another_branch_is_held_after_gathered_steps(script, gather, action):
    async def body():
        if is_resumed():
            return await OTHER_BRANCHES[action](script)
        return await gather(script.step("pack", 50), after(1, script, "ship"))

    await script.start(body, 2)
    await script.restart(then_s=10)
    problem = await script.problem()
    assert f"would {action}" in problem and "without its saved step 'ship'" in problem
    assert script.ran == ["pack", "ship"]


@gatherings
async def test_an_interrupted_step_does_not_wait_for_a_gathered_one(script, gather):
    await script.start(lambda: gather(script.step("pack", 200), after(100, script, "ship")), 110)
    await script.restart()
    assert script.ran == ["pack", "ship", "pack"]
    await script.result()


@gatherings
async def test_gathered_steps_may_pass_a_semaphore_in_another_order(script, gather):
    async def body():
        async def one(name):
            async with semaphore:
                await script.step(name, 2)

        semaphore = asyncio.Semaphore(1)
        await gather(*map(one, "dcba" if is_resumed() else "abcd"))
        await script.step("end")

    await script.start(body, 5)
    await script.restart()
    await script.result()
    assert script.ran == [*"abcdc", "end"]


async def test_a_step_that_outlives_its_gather_may_be_passed_over(script):
    async def body():
        with suppress(ConnectionError):
            await asyncio.gather(script.step("down"), after(5, script, "late"))
        await zc.sleep("pause", 10)
        await script.step("end")

    await script.start(body, 8)
    await script.restart()
    await script.result()
    assert script.ran == ["down", "late", "end"]


@pytest.mark.parametrize("iterations", range(0, 60, 3))
async def test_a_step_that_begins_while_a_failure_ends_its_gather_may_be_passed_over(script, iterations):
    """The failure is saved first, and the job gets it some iterations of the event loop later."""

    async def late():
        await asyncio.sleep(5)
        for _ in range(iterations):
            await asyncio.sleep(0)
        await script.step("late")

    async def body():
        with suppress(ConnectionError):
            await asyncio.gather(script.step("down", 5), late())
        await script.step("undo", 10)

    await script.start(body, 8)
    await script.restart()
    await script.result()


async def test_a_step_beside_the_block_of_a_group_may_come_later(script):
    async def body():
        async with asyncio.TaskGroup() as group:
            group.create_task(script.step("mail"))
            await script.step("pack", 5)

    await script.start(body, 2)
    await script.restart()
    await script.result()
    assert sorted(script.ran) == ["mail", "pack", "pack"]


# --- sleeps and waits under a timeout of asyncio


@asynccontextmanager
async def deadline():
    async with asyncio.timeout(300):
        yield


async def in_block(wait, timeout=lambda: asyncio.timeout(300)):
    async with timeout():
        await wait


async def in_task_group(wait):
    async with asyncio.timeout(300), asyncio.TaskGroup() as group:
        group.create_task(wait)


async def after_an_inner_timeout(wait):
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.sleep(5), 1)
    await wait


async def first_of(wait):
    (done,), _ = await asyncio.wait([asyncio.create_task(wait)])
    return done.result()


AROUND = {
    "timeout": in_block,
    "context manager": lambda wait: in_block(wait, deadline),
    "wait_for": lambda wait: asyncio.wait_for(wait, 300),
    "task": lambda wait: in_block(asyncio.create_task(wait)),
    "gather": lambda wait: in_block(asyncio.gather(wait)),
    "race": lambda wait: in_block(first_of(wait)),
    "after an inner timeout": lambda wait: in_block(after_an_inner_timeout(wait)),
    "group": in_task_group,
}
WAITS = {"sleep": lambda: zc.sleep("x", 120), "wait": lambda: zc.wait("x")}


@pytest.mark.parametrize("around", AROUND)
@pytest.mark.parametrize("kind", WAITS)
async def test_a_new_sleep_or_wait_under_a_timeout_raises(script, kind, around):
    await script.start(lambda: AROUND[around](WAITS[kind]()), 0)
    with pytest.raises(zc.JobFailed, match="ExceptionGroup" if around == "group" else rf"zc.{kind}\('x'\).*timeout_s="):
        await script.result()


async def after_expiry(script):
    with suppress(TimeoutError):
        async with asyncio.timeout(1) as timeout:
            await script.step("slow", 5)
    await zc.sleep("x", 1)
    assert timeout.expired()


async def beside_a_timeout(script):
    async with asyncio.TaskGroup() as group:
        group.create_task(zc.sleep("x", 1))
        task = asyncio.create_task(zc.sleep("y", 1))
        await asyncio.wait_for(script.step("slow", 5), 10)
        await task


async def without_limit(script):
    await asyncio.wait_for(in_block(zc.sleep("x", 1), lambda: asyncio.timeout(None)), None)


@pytest.mark.parametrize("body", [after_expiry, beside_a_timeout, without_limit])
async def test_a_timeout_that_cannot_cancel_the_sleep_is_allowed(script, body):
    await script.start(lambda: body(script))
    await script.result()


async def test_a_sleep_that_is_saved_under_a_timeout_continues(script, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(steps, "is_under_timeout", lambda *_: asyncio.sleep(0, False))  # as in release 0.10
        await script.start(lambda: in_block(zc.sleep("x", 120)))
    await script.result()
