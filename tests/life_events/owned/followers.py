"""A follower of a Log gets each committed item once and in order: docs/workers/rows.md, "Following a log".

Seen: the items. After ``LogReplaced`` the reader follows again, as the guide advises.
"""

import asyncio

import zmqcluster as zc
from tests.life_events.owned.log_rows import LogRows
from tests.life_events.promises import BOTH, FIRST, NOTHING, SECOND, Between, Fate, Outcome


class Followers(LogRows):
    promises = {
        Fate.UNHARMED | Fate.MOVED_IN_HANDLER | Fate.LOST | Fate.LOST_IN_COMMIT | Fate.DOUBLED: Outcome(BOTH, 1, BOTH),
        Fate.STOPPED | Fate.STOPPED_IN_HANDLER | Fate.STOPPED_IN_COMMIT: Outcome(BOTH, 1, BOTH),
        Fate.LOST_IN_HANDLER | Fate.DOUBLED_IN_HANDLER | Fate.RAISED | Fate.KILLED_ITS_NODE: Outcome(FIRST, 1, FIRST),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), BOTH),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, 1, ["first", zc.LogReplaced, "second"]),
        Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, Between(1, 2), ["first", zc.LogReplaced, "second"]),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, ["first", zc.LogReplaced]),
        Fate.RESTORED: Outcome(FIRST, 1, ["first", "second", zc.LogReplaced, "first"]),
        Fate.IMPORTED: Outcome(BOTH, 1, ["first", zc.LogReplaced, "first", "second"]),
        Fate.METHOD_MISSING | Fate.METHOD_CHANGED: Outcome(FIRST, 0, FIRST),
    }

    async def begin(self) -> None:
        await super().begin()
        zc.spawn(self.follow_twice)

    async def call_when_due(self) -> None:
        await LogRows(self.life).call_when_due()  # which keeps the caller's answer to itself

    async def follow_twice(self) -> None:
        await self.record(self.follow())
        await self.record(self.follow())

    async def follow(self) -> None:
        async for _, item in self.life.worker.items.follow():
            self.seen.append(item)

    async def observe(self) -> object:
        """The reader must still be following."""
        seen = list(self.seen)
        await self.add("third")
        await asyncio.sleep(5.5)
        assert self.seen == [*seen, "third"]
        return seen
