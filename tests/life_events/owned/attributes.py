"""Attributes, which a plain call changes: docs/workers/workers.md. Seen: the caller's answer."""

import asyncio

import zmqcluster as zc
from tests.life_events.promises import BOTH, FIRST, NOTHING, SECOND, Between, Fate, Outcome
from tests.life_events.row import Release, Row


class Attributes(Row):
    promises = {
        Fate.UNHARMED | Fate.MOVED_IN_HANDLER | Fate.LOST | Fate.DOUBLED: Outcome(BOTH, 1, SECOND),
        Fate.STOPPED | Fate.IMPORTED | Fate.STOPPED_IN_HANDLER | Fate.STOPPED_IN_COMMIT: Outcome(BOTH, 1, SECOND),
        Fate.LOST_IN_HANDLER | Fate.DOUBLED_IN_HANDLER: Outcome(FIRST, 1, [zc.NoConnectionError]),
        Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, [zc.NoConnectionError]),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), SECOND),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, 1, SECOND),
        Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, Between(1, 2), SECOND),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, [zc.ServerExited]),
        Fate.RESTORED: Outcome(FIRST, 1, SECOND),
        Fate.METHOD_MISSING: Outcome(FIRST, 0, [zc.NoSuchMethod]),
        Fate.METHOD_CHANGED: Outcome(FIRST, 0, [TypeError]),
        Fate.RAISED: Outcome(FIRST, 1, [zc.ServerExited]),
        Fate.KILLED_ITS_NODE: Outcome(FIRST, 1, [zc.NoConnectionError]),
    }

    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, durable=self.kind):
            if release is not Release.LACKING:
                items: list[str] = []

            if release is Release.CURRENT:

                @zc.call
                async def add(self, item: str) -> str:
                    self.items.append(item)
                    if item == "second":
                        await life.work()
                    return item

            if release is Release.CHANGED:

                @zc.call
                def add(self, item: str, note: str) -> None: ...

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Worker

    async def begin(self) -> None:
        await self.add("first")
        zc.spawn(self.call_when_due)

    async def call_when_due(self) -> None:
        await asyncio.sleep(self.life.left_s)
        await self.record(self.add("second"))

    async def add(self, item: str) -> str:
        return await self.life.worker.add.within(60)(item)
