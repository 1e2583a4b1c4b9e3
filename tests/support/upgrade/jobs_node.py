"""A program with jobs, driven as expiry_node.py is. Files in its folder say how its services behave."""

import asyncio
import json
import sys
from pathlib import Path

import zmqcluster as zc


def effect(name: str, _: object = None) -> str:
    if Path(f"{name} is down").exists():
        raise ConnectionError(name)
    with open("effects", "a", encoding="utf-8") as file:
        file.write(f"{zc.current_job().id} {name}\n")
    return name


async def gate() -> None:
    while not Path("open").exists():
        await asyncio.sleep(0.05)


async def race() -> str:
    slow = asyncio.create_task(zc.step("slow", asyncio.sleep, 3_600, "slow"))
    fast = asyncio.create_task(zc.step("fast", effect, "raced"))
    (done,), _ = await asyncio.wait([slow, fast], return_when=asyncio.FIRST_COMPLETED)
    slow.cancel()
    return done.result()


class Order(zc.GenServer, durable="test upgraded orders"):
    @zc.call
    def begin(self, sort: str, size_bytes: int) -> str:
        return self.work.start(sort, bytes(size_bytes))

    @zc.call
    def host(self) -> str:
        return zc.node().name

    @zc.job
    async def work(order: "Order", sort: str, _: bytes) -> str:  # noqa: UP037
        await zc.step("first", effect, "first", sort == "held" and Path("reworded").exists())
        await zc.step("fill", list.append, [], sort)  # its row has a changed argument
        await zc.sleep("pause", 0.01)
        result = await (race() if sort == "raced" else zc.step(sort, effect, sort, retries=99 * (sort == "retrying")))
        await zc.step("last", effect, "last")
        await gate()
        return result


orders = zc.Workers(Order)


async def begin(key: str, sort: str, size_bytes: int = 0) -> str:
    return await orders[key].begin.within(30)(sort, size_bytes)


async def host(key: str) -> str:
    return await orders[key].host.within(30)()


async def statuses(key: str) -> dict[str, str]:
    await host(key)
    return {job.id: job.status for job in await orders[key].work.list()}


async def command(key: str, name: str, job_id: str) -> object:
    try:
        return await asyncio.wait_for(getattr(orders[key].work, name)(job_id), 60)
    except zc.ClusterError as error:
        return type(error).__name__


async def listed() -> dict[str, str]:
    return {job.id: job.status async for _, job in orders.jobs()}


async def members() -> int:
    return len(orders.supervisor.members())


async def serve() -> None:
    await zc.Supervisor.start_link([orders])
    while line := await asyncio.to_thread(sys.stdin.readline):
        function, *arguments = json.loads(line)
        print(json.dumps(await globals()[function](*arguments)), flush=True)


def main() -> None:
    store, name, *others = sys.argv[1:]
    zc.run(serve, store=store, name=name, topologies=[zc.Static(others)] if others else [])
