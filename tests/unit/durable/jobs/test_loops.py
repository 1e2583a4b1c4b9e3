"""The work for a signal does not grow with a job's rounds or waits, and the log warns before a bound."""

import asyncio
import random

import pytest

import zmqcluster as zc
from zmqcluster.durable.indexes import maintenance
from zmqcluster.durable.indexes.maintenance import rewrite_here
from zmqcluster.durable.jobs import host, pool, steps

passes = []


async def echo(value):
    return value


class Radio(zc.GenServer, durable="looping radios"):
    touches: int = 0

    @zc.call
    def touch(self):
        self.touches += 1

    @zc.job
    async def rounds(radio, count):
        for number in range(count):
            await zc.step(f"echo {number}", echo, await zc.wait("next"))
            passes.append(number)
        return zc.current_job().attempt

    @zc.job
    async def any_order(radio, names):
        async def wait_for_each():
            for name in names:
                await zc.wait(name)

        await asyncio.gather(wait_for_each(), zc.wait("never"))

    @zc.job
    async def parts(radio, count):
        await asyncio.gather(*(zc.wait(f"part {number}") for number in range(count)))
        return zc.current_job().attempt


radios = zc.Workers(Radio)


@pytest.fixture
async def tree(node):
    passes.clear()
    return await zc.Supervisor.start_link([radios])


async def send(count, pause_s=1, value=None):
    for _ in range(count):
        await asyncio.sleep(pause_s)
        assert await radios["a"].rounds.signal("next", value)
    await asyncio.sleep(0.5)


def attempts_in_memory():
    return len(pool.node_jobs().servers())


async def listed(**wanted):
    return [job.status async for _, job in radios.jobs(**wanted)]


@pytest.mark.zmqcluster(within_s=2_000)
@pytest.mark.parametrize(("pause_s", "attempts_max"), [(1, 7), (30, 17)])
async def test_a_loop_stops_replaying_while_signals_follow_closely(tree, pause_s, attempts_max):
    job_id = await radios["a"].rounds.start(60)
    await send(60, pause_s)
    assert await radios["a"].rounds.result(job_id) <= attempts_max
    assert len(passes) <= 3 * 60


async def test_a_long_job_lingers_as_suspended_without_a_slot_and_then_leaves(tree):
    await radios["a"].rounds.start(99)
    await send(2)
    assert attempts_in_memory() == 0  # it is still short
    await send(8)
    assert attempts_in_memory() == 1 and not pool.node_jobs().running_attempts
    assert await listed(signal="next") == ["suspended"]
    await asyncio.sleep(21)
    assert attempts_in_memory() == 0
    assert await listed(signal="next") == ["suspended"]


async def test_a_lingering_job_keeps_its_worker_awake(node):
    class Sleepy(Radio, durable="sleepy looping radios"):
        sleep_after_s = 2

    sleepy = zc.Workers(Sleepy)
    await zc.Supervisor.start_link([sleepy])
    await sleepy["a"].rounds.start(99)
    for _ in range(10):
        await asyncio.sleep(1)
        assert await sleepy["a"].rounds.signal("next")
    await asyncio.sleep(15)
    assert sleepy.names.whereis("a") is not None
    await asyncio.sleep(15)
    assert sleepy.names.whereis("a") is None


async def test_a_lingering_job_delays_no_stop_and_does_not_linger_after_it(tree):
    job_id = await radios["a"].rounds.start(21)
    await send(20)
    began_s = asyncio.get_running_loop().time()
    await zc.stop(tree)
    assert asyncio.get_running_loop().time() - began_s < 0.1
    await zc.Supervisor.start_link([radios])
    await asyncio.sleep(10)
    assert attempts_in_memory() == 0 and await listed() == ["suspended"]
    await send(1)
    await radios["a"].rounds.result(job_id, timeout_s=1)


@pytest.mark.parametrize("max_awake", [None, 4])
async def test_only_so_many_jobs_linger_and_their_places_are_used_again(node, monkeypatch, max_awake):
    if max_awake is None:
        monkeypatch.setattr(pool, "LINGERING_MAX", 2)
    crowd = zc.Workers(Radio, max_awake=max_awake)
    await zc.Supervisor.start_link([crowd])
    for keys in ("abcdef", "ghijkl"):
        job_ids = {key: await crowd[key].rounds.start(11) for key in keys}
        for _ in range(10):
            await asyncio.sleep(1)
            for key in keys:
                assert await crowd[key].rounds.signal("next")
        await asyncio.sleep(1)
        assert attempts_in_memory() == 2
        for key, job_id in job_ids.items():
            assert await crowd[key].rounds.signal("next")
            await crowd[key].rounds.result(job_id, timeout_s=1)


@pytest.fixture
def indexings(monkeypatch):
    """Has an item for each time that the index entries of a worker's jobs are computed."""
    calls = []
    compute = maintenance.JobCounts.entries
    monkeypatch.setattr(maintenance.JobCounts, "entries", lambda counts: calls.append(None) or compute(counts))
    return calls


async def test_concurrent_waits_are_neither_replayed_nor_indexed_for_each_signal(tree, indexings):
    job_id = await radios["a"].parts.start(100)
    for number in range(100):
        await asyncio.sleep(1)
        if number == 50:
            assert await listed(signal="part 49") == []
            assert await listed(signal="part 50") == await listed() == ["suspended"]
        assert await radios["a"].parts.signal(f"part {number}")
    assert await radios["a"].parts.result(job_id) == 2
    assert len(indexings) < 30
    assert await listed() == []


async def test_a_signal_to_one_of_many_jobs_indexes_them_once(tree, indexings):
    job_ids = [await radios["a"].rounds.start(1) for _ in range(20)]
    await asyncio.sleep(1)
    indexings.clear()
    assert await radios["a"].rounds.signal("next", job_id=job_ids[7])
    await radios["a"].rounds.result(job_ids[7])
    assert len(indexings) == 1
    assert await listed() == ["suspended"] * 19


async def test_a_signal_to_one_of_many_jobs_does_not_count_the_others_again(tree, monkeypatch):
    job_ids = [await radios["a"].rounds.start(2) for _ in range(20)]
    await asyncio.sleep(1)
    decoded = []
    entry_of = maintenance.entry_of
    monkeypatch.setattr(maintenance, "entry_of", lambda state, name: decoded.append(name) or entry_of(state, name))
    for job_id in job_ids[:5] + job_ids[:3]:
        assert await radios["a"].rounds.signal("next", job_id=job_id)
        await asyncio.sleep(1)
    assert not decoded
    assert await listed(signal="next") == ["suspended"] * 17


async def test_a_wait_that_opens_again_after_a_backfill_is_found(tree, monkeypatch):
    """The backfill removes the entry of the ended wait, which the worker had left in the index."""
    monkeypatch.setattr(maintenance, "FEW_ENTRIES", 1)
    job = radios["a"].any_order
    await job.start(["b"])  # so the index has the entry for "b" all the time
    job_id = await job.start([*"x" * 12, "a", "b", "a"])

    async def signal(name):
        await job.signal(name, job_id=job_id)
        await asyncio.sleep(0.5)

    for name in [*"x" * 12, "a"]:
        await signal(name)
    rewrite_here("looping radios", ["a"], [])
    await radios["a"].touch()
    await signal("b")
    assert [key async for key, _ in radios.jobs(signal="a")] == ["a"]


async def test_the_kept_counts_always_find_each_job(tree, monkeypatch):
    """Jobs share the names of their signals, so an entry that one needs may be left over from another."""
    monkeypatch.setattr(maintenance, "FEW_ENTRIES", 2)
    add_to = maintenance.JobEntries.add_to
    differences = []

    def compare(self, entries, state):
        add_to(self, entries, state)
        differences.append((self._sent or {}).keys() ^ maintenance.job_entries_in(state).keys())

    monkeypatch.setattr(maintenance.JobEntries, "add_to", compare)
    chance = random.Random(1)
    job = radios["a"].any_order
    job_ids = [await job.start([chance.choice("abcdef") for _ in range(30)]) for _ in range(8)]
    for _ in range(600):
        _ = await job.signal(chance.choice("abcdef"), job_id=chance.choice([*job_ids, None]))
        await asyncio.sleep(chance.choice([0, 0, 0.5]))
    assert len(differences) > 50 and not any(differences)


@pytest.mark.zmqcluster(within_s=2_000)
@pytest.mark.parametrize(("bound", "value"), [("STEPS_MAX", 20), ("STEPS_BYTES_MAX", 10_000)])
async def test_a_job_is_warned_of_once_at_half_of_a_bound(tree, monkeypatch, caplog, bound, value):
    monkeypatch.setattr(steps, bound, value)
    await radios["a"].rounds.start(99)
    await send(2, 100, "x" * 600)
    assert "fails at" not in caplog.text
    await send(7, 100, "x" * 600)  # each in an attempt of its own
    (line,) = [each for each in caplog.messages if "fails at" in each]
    assert "the job rounds" in line and "start a new job" in line


async def test_a_worker_with_many_jobs_is_warned_of_once(tree, monkeypatch, caplog):
    monkeypatch.setattr(host, "JOBS_WARNED", 3)
    for _ in range(2):
        for _ in range(5):
            await radios["a"].rounds.start(1)
        await send(1)
        await asyncio.sleep(61)
    (line,) = [each for each in caplog.messages if "unfinished jobs" in each]
    assert "'a' has 3" in line and "more keys" in line
