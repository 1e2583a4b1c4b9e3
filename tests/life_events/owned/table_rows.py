"""The rows of a Table are committed with the attributes, and so have their promises: docs/workers/rows.md."""

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.row import Release


class TableRows(Attributes):
    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, durable=self.kind):
            if release is not Release.LACKING:
                counts: zc.Table[str, int]

            if release is Release.CURRENT:

                @zc.call
                async def add(self, item: str) -> str:
                    self.counts[item] = await self.counts.get(item, 0) + 1
                    if item == "second":
                        await life.work()
                    return item

            if release is Release.CHANGED:

                @zc.call
                def add(self, item: str, note: str) -> None: ...

            @zc.call(read_only=True)
            async def read(self) -> list[str]:
                return [item async for item, count in self.counts.items() for _ in range(count)]

        return Worker
