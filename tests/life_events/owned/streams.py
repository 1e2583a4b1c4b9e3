"""A stream ends with its instance, and is never restarted: docs/servers/gen-server.md#streams, "How a stream ends".

It is open from the start. Seen: the items that its reader gets, and how the loop ends.
"""

import asyncio
from collections.abc import AsyncIterator

import zmqcluster as zc
from tests.life_events.promises import BOTH, FIRST, NOTHING, Fate, Outcome
from tests.life_events.row import Release, Row

HEARTBEAT = ""
COMPLETE = ["first", "second", "end"]
EXITED = ["first", zc.ServerExited]
DISCONNECTED = ["first", zc.NoConnectionError]


class Streams(Row):
    pins_worker = True
    promises = {
        Fate.UNHARMED | Fate.MOVED_IN_HANDLER: Outcome(BOTH, 1, COMPLETE),
        Fate.STOPPED | Fate.IMPORTED | Fate.METHOD_MISSING | Fate.METHOD_CHANGED: Outcome(FIRST, 0, EXITED),
        Fate.STOPPED_IN_HANDLER | Fate.RAISED: Outcome(FIRST, 1, EXITED),
        Fate.STOPPED_IN_COMMIT: Outcome(BOTH, 1, COMPLETE),  # the generator returns while the worker stops
        Fate.LOST | Fate.DOUBLED | Fate.CONTESTED: Outcome(FIRST, 0, DISCONNECTED),
        Fate.LOST_IN_HANDLER | Fate.DOUBLED_IN_HANDLER | Fate.KILLED_ITS_NODE: Outcome(FIRST, 1, DISCONNECTED),
        Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, DISCONNECTED),
        Fate.FORGOTTEN | Fate.FORGOTTEN_BY_COMMAND: Outcome(NOTHING, 0, EXITED),
        Fate.FORGOTTEN_UNREACHABLE: Outcome(NOTHING, 0, DISCONNECTED),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, EXITED),
        Fate.RESTORED: Outcome(FIRST, 1, COMPLETE),
    }

    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, durable=self.kind):
            items: list[str] = []

            if release is Release.CURRENT:

                @zc.stream
                async def add_both(self) -> AsyncIterator[str]:
                    yield await self.add("first")
                    while life.left_s > 1:
                        yield HEARTBEAT
                        await asyncio.sleep(1)
                    await asyncio.sleep(life.left_s)
                    await life.work()
                    yield await self.add.within(60)("second")

            if release is Release.CHANGED:

                @zc.stream
                async def add_both(self, note: str) -> AsyncIterator[str]:
                    yield note

            @zc.call
            def add(self, item: str) -> str:
                self.items.append(item)
                return item

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Worker

    async def begin(self) -> None:
        zc.spawn(lambda: self.record(self.read_stream()))

    async def read_stream(self) -> str:
        async for item in self.life.worker.add_both():
            if item != HEARTBEAT:
                self.seen.append(item)
        return "end"
