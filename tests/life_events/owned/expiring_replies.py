"""Replies of ``once`` that expire at about the time of the event: docs/reference/worker-rules.md#expiry.

The promises are those of other replies. In the end the old ones are gone, and the last ones still answer.
"""

import asyncio

from tests.life_events.life import KEY, Life
from tests.life_events.owned.replies import Replies
from tests.support.durable.quick_expiry import LAST, quick_expiry
from zmqcluster.durable.state.state_format import REPLIES
from zmqcluster.stores.store import Key


async def add_replies(life: Life) -> None:
    await asyncio.gather(*[life.worker.touch.once(f"{life.now_s} {number}")() for number in range(3 * LAST)])


async def count_replies(life: Life) -> int:
    key, store = Key(life.row.kind, KEY), life.store
    rows = [row async for _, each in store.lives(*key) async for row in store.rows_of(key, each)]
    return sum(row.collection == REPLIES for row in rows)


class ExpiringReplies(Replies):
    def __init__(self, life: Life) -> None:
        super().__init__(life)
        life.enter_context(quick_expiry())

    async def begin(self) -> None:
        await add_replies(self.life)
        await super().begin()

    async def observe(self) -> object:
        while await count_replies(self.life) > 2 * LAST:
            await asyncio.sleep(5)
        return await super().observe()
