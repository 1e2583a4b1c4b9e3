"""A program that uses a cluster and no durable workers, and then prints the names of the modules that it has imported.

Its argument is the way in which it runs its node: run, Node, running, client or Background. "durable" is "run" after
the definition of a durable class.
"""

from __future__ import annotations

import asyncio
import atexit
import sys
from collections.abc import AsyncIterator
from typing import Any

import zmqcluster as zc
from zmqcluster.otp.state_machine import Answer, Called, Event, Keep, Result, State, Timeout

local_names = zc.Registry("local names")
names = zc.ClusterRegistry("names")
groups = zc.Groups("groups")
news = zc.PubSub("news")
counters = zc.ClusterSupervisor("counters")


class Counter(zc.GenServer):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.stream
    async def count(self) -> AsyncIterator[int]:
        for number in range(self.total):
            yield number


class Door(zc.StateMachine):
    def initial(self) -> State:
        return self.locked

    def locked(self, event: Event) -> Result:
        return Keep(Answer(event.caller, "locked"), Timeout(0)) if isinstance(event, Called) else None


class Tree(zc.Supervisor):
    children = (local_names, names, groups, news, counters, zc.ChildSpec("door", Door, name="door"))


async def use_pubsub() -> None:
    async def listen() -> None:
        news.subscribe("topic")
        news.broadcast("topic", "hello")
        heard.set_result(await zc.receive())

    heard: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    zc.spawn(listen)
    assert await heard == "hello"


async def use_all() -> None:
    counter = await counters.ensure("counter", Counter, name=names.via("counter"))
    assert await counter.add(2) == 2
    assert [number async for number in counter.count()] == [0, 1]
    assert await zc.call("door", "open") == "locked"
    groups.join("all", counter.pid)
    assert groups.get_members("all") == [names.whereis("counter")]
    await use_pubsub()


async def main() -> None:
    await Tree.start_link()
    await use_all()


async def with_node() -> None:
    node = zc.Node()
    await node.start()
    await Tree.start()
    await use_all()
    await node.stop()


async def with_running() -> None:
    async with zc.running(Tree):
        await use_all()


def run(way: str) -> None:
    if way == "durable":
        type("Saved", (zc.GenServer,), {"__annotations__": {"total": int}}, durable="saved")
    if way in ("run", "durable"):
        zc.run(main, name="bus@127.0.0.1", topologies=[zc.Local()])
    elif way == "client":
        with zc.client(news, names, groups) as client:
            client.run(use_pubsub)
    elif way == "Background":
        zc.Background(Tree).run(use_all)  # it stops at the exit
    else:
        asyncio.run(with_node() if way == "Node" else with_running())


atexit.register(lambda: print(*sys.modules))  # it is registered first, so it runs last

if __name__ == "__main__":
    run(sys.argv[1])
