"""A program that leaves jobs with all optional fields of their records and rows, or that finishes such jobs.

Its argument is "begin", "continue" or "finish". It prints each step with an effect, and uses the current directory.
"""

import asyncio
import sys
from functools import partial

import zmqcluster as zc
from zmqcluster.durable.jobs import pool, record

PHASE = sys.argv[1]
LOSSES = []
BLOCKED = []
slot = zc.Limit("slot", running=1)


async def note(text):
    print(text, flush=True)
    return text


async def until(condition):
    while not condition():
        await asyncio.sleep(0.01)


async def block(may_end):
    BLOCKED.append(may_end)
    await until(lambda: PHASE == "finish" or may_end())


def is_stopping():
    return pool.node_jobs().drain.is_closed("desks")


class Desk(zc.GenServer, durable="desks"):
    @zc.job
    async def suspect(desk):
        text = await zc.step("bound", partial(note, "bound"))
        if PHASE == "begin" and len(LOSSES) < 6:
            LOSSES.append(True)
            zc.exit(zc.self(), zc.Killed())
        await zc.step("long", block, lambda: False)
        await zc.step("last", note, f"after-{text}")

    @zc.job(limit=slot)
    async def queued(desk, name):
        await zc.step("hold", block, is_stopping)
        await note(name)


desks = zc.Workers(Desk)


async def main():
    await zc.Supervisor.start([slot, desks])
    desk = desks["a"]
    if PHASE == "begin":
        await desk.suspect.start()
        for name in "1234":
            await desk.queued.start(name)
    if PHASE == "finish":
        while await desk.suspect.list() or await desk.queued.list():
            await asyncio.sleep(0.05)
    else:
        await desk.queued.list()
        await until(lambda: len(BLOCKED) == 2)


if __name__ == "__main__":
    if PHASE != "finish":  # without the pauses of minutes
        record.spread_backoff_ms = lambda *_: 0
        pool._calm_delay_ms = lambda *_: 0
        pool._pause_left_ms = lambda *_: 0
    zc.run(main, store="jobs.db", shutdown_s=3)
