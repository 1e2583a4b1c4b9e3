"""Jobs in a simulated cluster: a kill, a graceful shutdown and a stale instance."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.testing import Simulation

pytestmark = both_layouts

BEGUN: list[tuple[str, int]] = []


class Writer(zc.GenServer, durable="job_writers"):
    words: list[tuple[int, int]] = []

    @zc.call
    def begin(self) -> str:
        return self.write.start()

    @zc.call
    def add(self, attempt: int, number: int) -> None:
        self.words.append((attempt, number))

    @zc.call
    def read(self) -> list[tuple[int, int]]:
        return self.words

    @zc.cast
    def crash(self) -> None:
        raise KeyError

    @zc.job
    async def write(writer: Writer) -> int:
        job = zc.current_job()
        BEGUN.append((job.key, job.attempt))
        for number in range(20):
            await writer.add(job.attempt, number)
            await asyncio.sleep(1)
        return job.attempt


class Fetcher(zc.GenServer, durable="job_fetchers"):
    @zc.call
    def begin(self) -> str:
        return self.fetch.start()

    @zc.call
    async def linger(self) -> None:
        await asyncio.sleep(2)

    @zc.job
    async def fetch(fetcher: Fetcher) -> int:
        return await zc.step("fetch", fetch_with_a_client_that_closes)


async def fetch_with_a_client_that_closes() -> int:
    while zc.current_job().attempt < 4:
        await asyncio.sleep(0.1)
        if is_stopping():
            raise ConnectionError("closed")
    return zc.current_job().attempt


writers, fetchers = zc.Workers(Writer), zc.Workers(Fetcher)
KEYS = [f"w{number}" for number in range(9)]


async def program() -> None:
    await zc.Supervisor.start_link([writers, fetchers])
    await zc.forever()


@pytest.mark.parametrize("fault", ["crash", "stop", "stall", "cut"])
def test_jobs_resume_without_a_call_and_attempts_never_interleave(fault: str) -> None:
    results: dict[str, int] = {}

    async def wait(key: str, job_id: str) -> None:
        results[key] = await writers[key].write.result(job_id)

    BEGUN.clear()
    with Simulation(1, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        simulation.run_ms(3_000)
        ids = {key: simulation.run_on("a", writers[key].begin.__call__) for key in KEYS}
        for key in KEYS[::2]:
            simulation.spawn("a", wait, key, ids[key])
        simulation.run_ms(2_500)
        homes = simulation.at("a", lambda: {key: node_of(writers, key) for key in KEYS})
        moved = {key for key in KEYS if homes[key] == simulation.full_name("c")}
        assert moved - set(KEYS[::2])
        simulation.cut({"c"}, {"a", "b"}) if fault == "cut" else getattr(simulation, fault)("c")
        if fault != "cut":
            simulation.eventually(lambda: {key for key, attempt in BEGUN if attempt == 2} == moved, 5_000)
        simulation.run_ms(8_000)
        simulation.resume("c") if fault == "stall" else simulation.heal()
        for key in KEYS[1::2]:
            simulation.spawn("b", wait, key, ids[key])
        simulation.eventually(lambda: len(results) == len(KEYS), 120_000, step_ms=1_000)
        for key in KEYS:
            words = simulation.run_on("a", writers[key].read.__call__)
            assert words == sorted(set(words))
            assert words[-20:] == [(results[key], number) for number in range(20)]
            assert fault in ("cut", "stall") or results[key] == 1 + (key in moved)


def test_graceful_shutdowns_neither_fail_nor_delay_a_job() -> None:
    with Simulation(1, 1) as simulation:
        simulation.start("a", program)
        simulation.run_ms(3_000)
        job_id = simulation.run_on("a", fetchers["f"].begin.__call__)
        for attempt in (1, 2, 3):
            (job,) = simulation.run_on("a", fetchers["f"].fetch.list)
            assert (job.status, job.attempt) == ("running", attempt)
            simulation.spawn("a", fetchers["f"].linger.within(None).__call__)
            simulation.run_ms(200)
            simulation.stop("a")
            simulation.restart("a")
            simulation.run_ms(3_000)
        assert simulation.run_on("a", lambda: fetchers["f"].fetch.result(job_id)) == 4


def test_an_attempt_whose_worker_does_not_restart_is_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    with Simulation(1, 2) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        simulation.run_ms(3_000)
        job_id = simulation.run_on("a", writers["w"].begin.__call__)
        with monkeypatch.context() as patch:
            patch.setattr(Writer, "init", lambda _: 1 / 0)
            simulation.at("a", writers["w"].crash)
            simulation.run_ms(6_000)
            assert [simulation.at(name, lambda: node_jobs().running.total()) for name in "ab"] == [0, 0]
        simulation.eventually(lambda: ("w", 2) in BEGUN, 60_000)
        assert simulation.run_on("a", lambda: writers["w"].write.result(job_id), 120_000) == 2
