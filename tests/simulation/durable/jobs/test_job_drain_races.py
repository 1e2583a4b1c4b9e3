"""A drain changes the winner of no race, and a timeout that it causes interrupts no other step."""

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

EVENTS: list[str] = []


async def effect(name: str, duration_s: float) -> str:
    EVENTS.append(f"{name} begins")
    await asyncio.sleep(duration_s)
    EVENTS.append(f"{name} ends")
    return name


async def step(name: str, duration_s: float) -> str:
    return await zc.step(name, effect, name, duration_s)


async def race(*coroutines: Any, **options: Any) -> list[Any]:
    done, pending = await asyncio.wait([*map(asyncio.create_task, coroutines)], **options)
    for task in pending:
        task.cancel()
    return [task.result() for task in done]


async def two_limits() -> str:
    await asyncio.wait_for(step("first", 1), 2)
    return await asyncio.wait_for(step("second", 1), 2)


async def one_limit() -> str:
    async with asyncio.timeout(3):
        return await step("first", 1) + await step("second", 1)


async def unawaited_loser() -> list[Any]:
    slow = asyncio.create_task(asyncio.wait_for(zc.step("slow", asyncio.sleep, 8), 20))
    await step("first", 1)
    results = await race(step("second", 1), timeout=2)
    slow.cancel()
    return results


async def retried() -> str:
    async def fail_twice() -> str:
        EVENTS.append(f"try {zc.current_job().retry}")
        return {2: "third"}[zc.current_job().retry]

    return await zc.step("retried", fail_twice, retries=2)


BODIES = {
    "deadline": lambda: race(step("slow", 8), zc.sleep("deadline", 2), return_when="FIRST_COMPLETED"),
    "signal": lambda: race(step("slow", 8), zc.wait("abort"), return_when="FIRST_COMPLETED"),
    "two steps": lambda: race(step("slow", 8), step("quick", 1), return_when="FIRST_COMPLETED"),
    "wait": lambda: race(step("slow", 8), step("quick", 1), timeout=3),
    "wait_for": lambda: asyncio.gather(step("slow", 8), two_limits()),
    "timeout": lambda: asyncio.gather(step("slow", 8), one_limit()),
    "unawaited loser": unawaited_loser,
    "retry": lambda: asyncio.gather(step("slow", 8), retried()),
}


class Racer(zc.GenServer, durable="drained_racers"):
    @zc.job
    async def work(racer: Racer, body: str) -> Any:
        return await BODIES[body]()


racers = zc.Workers(Racer, shutdown_s=10)


async def program() -> None:
    await zc.Supervisor.start_link([racers])
    await zc.forever()


def outcome(body: str, is_stopped: bool) -> tuple[Any, list[str]]:
    EVENTS.clear()
    with Simulation(1, 1) as simulation:
        simulation.start("a", program)
        simulation.run_ms(3_000)
        job_id = simulation.run_on("a", lambda: racers["r"].work.start(body))
        simulation.run_ms(300)
        if is_stopped:
            simulation.stop("a", wait=False)
        simulation.run_ms(300)
        simulation.spawn("a", lambda: racers["r"].work.signal("abort", "aborted"))
        if is_stopped:
            simulation.eventually(lambda: not simulation.running, 9_000)
            simulation.restart("a")
            simulation.run_ms(3_000)
        return simulation.run_on("a", lambda: racers["r"].work.result(job_id), 30_000), sorted(EVENTS)


@pytest.mark.parametrize("body", BODIES)
def test_a_graceful_stop_changes_no_result_and_no_effect(body):
    assert outcome(body, True) == outcome(body, False)


def test_an_exception_during_a_stop_is_not_saved(monkeypatch):
    async def fail_in_first_attempt() -> None:
        await asyncio.sleep(1)
        if zc.current_job().attempt == 1:
            raise ConnectionError("the pool is closed")

    monkeypatch.setitem(BODIES, "failing", lambda: zc.step("query", fail_in_first_attempt))
    with pytest.raises(zc.JobFailed):
        outcome("failing", False)
    assert outcome("failing", True) == (None, [])
