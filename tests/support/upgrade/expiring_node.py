"""A program with ``forget_after_s``. Its arguments are a store and a step."""

import asyncio
import sys

import zmqcluster as zc

KIND = "test expiring carts"


class Cart(zc.GenServer, durable=KIND):
    forget_after_s = 3
    total: int = 0

    @zc.call
    def add(self) -> None:
        self.total += 1


carts = zc.Workers(Cart)


class Program(zc.Supervisor):
    children = [carts]


async def main(step: str) -> None:
    await Program.start_link()
    if step == "add":
        await carts["ada"].add()
    while step == "until forgotten" and [each async for each in zc.states(KIND)]:
        await asyncio.sleep(0.1)
    print(len([each async for each in zc.states(KIND)]))


def run() -> None:
    zc.run(main, sys.argv[2], store=sys.argv[1])
