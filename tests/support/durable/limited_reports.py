"""Jobs that hold one limit while they wait for another, which the code has paused."""

import asyncio

import zmqcluster as zc

KIND = "limited-reports"
KEY, GROUP = "o'neil <i>$HOME</i>", "<b>acme</b>\x1b[2J"
desks = zc.Limit("desks", running=2)
printers = zc.Limit("printers", running=0, rate=(600, 60.0))
unused = zc.Limit("unused", running=7)


class Report(zc.GenServer, durable=KIND):
    @zc.job(limit=desks(group=GROUP))
    async def write(report: Report) -> None:
        await zc.step("print", asyncio.sleep, 0, limit=printers)

    @zc.job(limit=desks)
    async def delegate(report: Report) -> None:
        child = reports["child"].write
        await zc.step("result", child.result, await zc.step("start", child.start))


reports = zc.Workers(Report)
CHILDREN = [desks, printers, unused, reports]


async def start_five() -> None:
    for _ in range(5):
        await reports[KEY].write.start()
