"""Index entries, which commit with the attributes: docs/workers/rows.md#indexes. Seen: the caller's answer.

Whoever has a reply finds its change, and in the end the worker has one entry, for the items that it has saved.
"""

import asyncio
from contextlib import suppress
from typing import Any

import zmqcluster as zc
from tests.life_events.life import KEY
from tests.life_events.owned.attributes import Attributes
from tests.life_events.promises import BOTH, FIRST, SECOND
from tests.life_events.row import Release


class IndexEntries(Attributes):
    index: Any

    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, durable=self.kind):
            if release is not Release.LACKING:
                items: tuple[str, ...] = ()

            if release is Release.CURRENT:
                by_items = zc.Index("items")

                @zc.call
                async def add(self, item: str) -> str:
                    self.items += (item,)
                    if item == "second":
                        await life.work()
                    return item

            if release is Release.CHANGED:
                by_items = zc.Index("touches", "items")

                @zc.call
                def add(self, item: str, note: str) -> None: ...

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return list(self.items)

        if release is Release.CURRENT:
            self.index = Worker.by_items
        return Worker

    async def add(self, item: str) -> str:
        answer = await super().add(item)
        return answer if any(item in items for items in await self.entries()) else f"{item} is not found"

    async def observe(self) -> object:
        items = await self.life.worker.read()
        assert await self.entries() == ([items] if items else [])
        if items:
            assert [(key, list(state["items"])) async for key, state in self.index.find(tuple(items))] == [(KEY, items)]
        return self.seen

    async def entries(self) -> list[list[str]]:
        """It counts, because ``find`` would hide an outdated entry."""
        while True:
            with suppress(zc.IndexNotReady):
                return [items for items in (FIRST, SECOND, BOTH) if await self.index.count(tuple(items))]
            await asyncio.sleep(1)
