"""A node with durable workers that notice a gap in the numbers of a sender. It casts to all of them until it stops."""

from __future__ import annotations

import asyncio
import os
import sys

import zmqcluster as zc
from tests.support.cookie import COOKIE

KEYS = [f"k{number}" for number in range(6)]
WITHIN_S = 30.0


class Journal(zc.GenServer, durable="test rolling journals"):
    last: dict[str, int] = {}  # by sender
    gaps: list[tuple[str, int]] = []

    @zc.cast
    async def note(self, sender: str, number: int) -> None:
        await Journal.write.function(self, sender, number)

    @zc.call
    async def write(self, sender: str, number: int) -> None:
        try:
            await asyncio.sleep(0.002)
        except BaseException:
            print("cut off", file=sys.stderr)
            raise
        if number != self.last.get(sender, 0) + 1:
            self.gaps.append((sender, number))
        self.last[sender] = number

    @zc.call(read_only=True)
    def read(self) -> tuple[dict[str, int], list[tuple[str, int]]]:
        return self.last, self.gaps


journals = zc.Workers(Journal)


async def cast_until_the_end() -> None:
    await zc.Supervisor.start_link([journals])
    await zc.joined(1, WITHIN_S)
    number = 0
    try:
        while True:
            for _ in range(2):
                number += 1
                for key in KEYS:
                    journals[key].note(str(os.getpid()), number)
            await asyncio.sleep(0.1)
            await journals[KEYS[number % len(KEYS)]].read.within(WITHIN_S)()  # a slow machine gets less load
    finally:
        print(number)


def serve() -> None:
    store, name, *peers = sys.argv[1:]
    zc.run(cast_until_the_end, name=name, cookie=COOKIE, topologies=[zc.Static(peers)], store=store)
