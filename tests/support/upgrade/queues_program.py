"""Programs that share a store: ``queues_program.py donate|enqueue STORE``. Each first prints "ready".

donate    calls a durable worker until it gets a line, and checks each total. It also runs on release 0.6
enqueue   waits for a line, enqueues a message, and handles it in a queue of its own
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading

import zmqcluster as zc


class Donor(zc.GenServer, durable="donors beside queues"):
    total: int = 0

    @zc.call
    def give(self) -> int:
        self.total += 1
        return self.total


async def donate() -> None:
    donor = await Donor.start(name="aisha")
    totals = [await donor.give.within(60)()]
    print("ready", flush=True)
    line = asyncio.create_task(asyncio.to_thread(input))
    while not line.done():
        await asyncio.wait([line], timeout=0.01)
        totals.append(await donor.give.within(60)())
    assert totals == list(range(totals[0], totals[-1] + 1))
    print(totals[0], totals[-1])


def enqueue(store: str) -> None:
    name = f"of_{os.getpid()}"
    is_handled = threading.Event()
    with zc.Bus("docs", store=store) as bus:
        print("ready", flush=True)
        input()
        bus.enqueue(name, "report")
        bus.consume(name, lambda _: is_handled.set(), queue=name)
        assert is_handled.wait(60)


if __name__ == "__main__":
    if sys.argv[1] == "donate":
        zc.run(donate, store=sys.argv[2])
    else:
        enqueue(sys.argv[2])
