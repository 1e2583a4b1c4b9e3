"""Steps that are plain functions, with real threads."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import zmqcluster as zc
from zmqcluster.durable.jobs.tries import run_in_thread


@pytest.mark.parametrize("is_whole", [False, True])
def test_all_holders_block_at_once(is_whole, tmp_path):
    limit, barrier = zc.Limit("blocking", running=50), threading.Barrier(50, timeout=30)

    class Caller(zc.GenServer, durable=f"blocking holders {is_whole}"):
        @zc.job(limit=limit if is_whole else None)
        async def meet(caller):
            return await zc.step("meet", barrier.wait, timeout_s=60, limit=None if is_whole else limit)

    async def main():
        await zc.Supervisor.start_link([limit, callers := zc.Workers(Caller)])
        jobs = [callers[str(number)].meet for number in range(50)]
        ids = await asyncio.gather(*[each.start() for each in jobs])
        return [await each.result(job_id) for each, job_id in zip(jobs, ids, strict=True)]

    assert sorted(zc.run(main, store=str(tmp_path / "state.db"))) == list(range(50))


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_timeout_begins_with_the_thread(is_cancelled):
    first, second, begun = threading.Event(), threading.Event(), []

    async def run_step():
        async with asyncio.timeout(0.001) as timeout:
            await run_in_thread(lambda: begun.append(second.wait(30)), False, timeout)

    async def main():
        (loop := asyncio.get_running_loop()).set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, first.wait, 30)
        step = asyncio.create_task(run_step())
        assert not (await asyncio.wait([step], timeout=0.05))[0]
        (step.cancel if is_cancelled else first.set)()
        with pytest.raises(asyncio.CancelledError if is_cancelled else TimeoutError):
            await step
        first.set()
        second.set()
        return await asyncio.to_thread(len, begun)

    assert zc.run(main) == (0 if is_cancelled else 1)
