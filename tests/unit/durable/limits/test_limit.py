"""A limit and its jobs on one node."""

import asyncio

import pytest

import zmqcluster as zc

models = zc.Limit("unit-models", running=2)
exports = zc.Limit("unit-exports", running=1)
BEGUN, RUNNING, PEAKS, BODIES = [], set(), [], []


async def work(name, duration_s=10):
    BEGUN.append((name, asyncio.get_running_loop().time()))
    RUNNING.add(name)
    PEAKS.append(len(RUNNING))
    try:
        await asyncio.sleep(duration_s)
    finally:
        RUNNING.remove(name)
    if name == "bad":
        raise ConnectionError
    return name


class Chat(zc.GenServer, durable="limited chats"):
    starts: int = 0
    sleep_after_s = 1

    def init(self):
        self.starts += 1

    @zc.job
    async def ask(chat, duration_s=10, **terms):
        return await zc.step("ask", work, zc.own_key(), duration_s, retries=3, limit=models(**terms))

    @zc.job(limit=lambda tenant, pause_s: exports(group=tenant))
    async def export(chat, tenant="", pause_s=0):
        await zc.sleep("pause", pause_s)
        return await zc.step("export", work, zc.own_key(), retries=3)

    @zc.job
    async def free(chat):
        return await BODIES[-1]()

    @zc.job(limit=exports)
    async def whole(chat):
        return await BODIES[-1]()


chats = zc.Workers(Chat)


@pytest.fixture(autouse=True)
async def tree(node):
    for each in (BEGUN, RUNNING, PEAKS, BODIES):
        each.clear()
    await zc.Supervisor.start_link([chats, models, exports])


def begun():
    return [name for name, _ in BEGUN]


async def finish():
    await asyncio.sleep(300)
    assert [(each.holders, each.backlog) for each in (await models.status(), await exports.status())] == [(0, 0)] * 2


async def test_steps_wait_in_order_and_say_for_what():
    for key in "abcde":
        await chats[key].ask.start()
    await asyncio.sleep(5)
    status = await models.status()
    assert (status.holders, status.backlog, round(status.oldest_wait_s)) == (2, 3, 5)
    assert [each.key for each in status.oldest_holders] == ["a", "b"]
    assert {key: j.limits async for key, j in chats.jobs(status="suspended")} == dict.fromkeys("cde", (models.name,))
    await finish()
    assert (begun(), max(PEAKS)) == (list("abcde"), 2)
    assert BEGUN[-1][1] - BEGUN[0][1] < 20.1


async def test_priorities_go_first_and_groups_take_turns():
    await models.set(running=0)
    for key in ("a1", "a2", "a3", "b1", "b2"):
        await chats[key].ask.start(group=key[0])
    await chats["urgent"].ask.start(group="a", priority=1)
    await asyncio.sleep(100)
    assert not BEGUN
    await models.set(running=1)
    await finish()
    assert " ".join(begun()) in ("urgent a1 b1 a2 b2 a3", "urgent b1 a1 b2 a2 a3")


async def test_a_full_group_holds_up_no_other_and_follows_a_reset():
    await models.set(running=5, running_per_group=1)
    for key in ("a1", "a2", "a3", "b1"):
        await chats[key].ask.start(group=key[0])
    await asyncio.sleep(2)
    assert begun() == ["a1", "b1"]
    await models.reset("running_per_group")
    await asyncio.sleep(1)
    assert (len(BEGUN), (await models.status()).overrides) == (4, {"running": 5})


@pytest.mark.parametrize("duration_s", [0, 30])
async def test_no_window_has_more_than_the_rate(duration_s):
    await models.set(running=None, rate=(20, 1.0))
    for key in range(100):
        await chats[str(key)].ask.start(duration_s, cost=2)
    await finish()
    times = [time_s for _, time_s in BEGUN]
    assert min(later - earlier for earlier, later in zip(times, times[10:], strict=False)) >= 1
    assert len(times) == 100 and times[-1] - times[0] < 10.5


@pytest.mark.parametrize("method", ["ask", "export"])
async def test_a_job_that_retries_lets_others_pass(method):
    await models.set(running=1)
    for key in ("bad", "good"):
        await getattr(chats[key], method).start()
    await finish()
    assert (begun(), max(PEAKS)) == (["bad", "good", "bad", "bad", "bad"], 1)


async def test_a_whole_job_keeps_its_permit_while_it_sleeps():
    await chats["a"].export.start(pause_s=200)
    await asyncio.sleep(1)
    await chats["b"].export.start("other")
    await finish()
    assert begun() == ["a", "b"]


@pytest.mark.parametrize("method", ["ask", "export"])
async def test_cancelled_and_forgotten_jobs_leave_nothing(method):
    await models.set(running=1)
    for key in "abcde":
        await getattr(chats[key], method).start()
        await asyncio.sleep(0.01)
    await asyncio.sleep(8)
    await getattr(chats["c"], method).cancel()
    await zc.forget("limited chats", "d")
    await getattr(chats["a"], method).cancel()
    await asyncio.sleep(3)
    await zc.forget("limited chats", "b")
    await finish()
    assert begun() == list("abe")
    assert "d" not in [key async for key, _ in zc.states("limited chats")]


async def test_a_job_gathers_more_steps_than_it_may_ask_for():
    BODIES.append(lambda: asyncio.gather(*[zc.step(str(n), work, n, limit=models) for n in range(50)]))
    assert await chats["a"].whole.result(await chats["a"].whole.start()) == begun() == list(range(50))
    assert max(PEAKS) == 2


@pytest.mark.parametrize("running", [0, 1])
async def test_a_step_that_times_out_releases_at_once(running):
    async def body():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(zc.step("slow", work, "slow", limit=models), 5)
        await asyncio.sleep(1)
        status = await models.status()
        return status.holders + status.backlog

    BODIES.append(body)
    await models.set(running=running)
    assert await chats["a"].free.result(await chats["a"].free.start()) == 0


async def test_a_job_cannot_ask_for_the_limit_that_it_holds():
    BODIES.append(lambda: zc.step("again", work, "again", limit=exports))
    with pytest.raises(zc.JobFailed, match="holds the limit"):
        await chats["a"].whole.result(await chats["a"].whole.start())
    await finish()


async def test_a_limit_that_is_in_no_tree_holds_the_job():
    BODIES.append(lambda: zc.step("ask", work, "a", limit=zc.Limit("unstarted")))
    await chats["a"].free.start()
    await asyncio.sleep(1)
    (job,) = await chats["a"].free.list()
    assert job.status == "waiting" and "children of its supervisor" in job.problem


@pytest.mark.parametrize("settings", [{"running": -1}, {"running": True}, {"rate": 10}, {"rate": (0, 1)}, {"run": 1}])
async def test_bad_settings_are_refused(settings):
    with pytest.raises(zc.ConfigError):
        await models.set(**settings)


async def test_set_cannot_change_the_order():
    with pytest.raises(zc.ConfigError, match="ordered"):
        await models.set(running_per_group=1, ordered=True)
