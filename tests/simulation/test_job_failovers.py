"""Jobs in a simulated cluster: a kill, a graceful shutdown and a stale instance."""

from __future__ import annotations

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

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

    @zc.job
    async def write(writer: Writer) -> int:
        job = zc.current_job()
        BEGUN.append((job.key, job.attempt))
        for number in range(20):
            await writer.add(job.attempt, number)
            await asyncio.sleep(1)
        return job.attempt


writers = zc.Workers(Writer)
KEYS = [f"w{number}" for number in range(9)]


async def program() -> None:
    await zc.Supervisor.start_link([writers])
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
        homes = simulation.at("a", lambda: {key: writers.names.via(key).whereis().node for key in KEYS})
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
