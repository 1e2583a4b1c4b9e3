"""The rows of a Log are committed with the attributes, and so have their promises: docs/workers/rows.md."""

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.row import Release


class LogRows(Attributes):
    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, durable=self.kind):
            if release is not Release.LACKING:
                items: zc.Log[str]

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
            async def read(self) -> list[str]:
                return await self.items.slice()

        return Worker
