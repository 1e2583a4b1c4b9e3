"""The stored replies of ``once``: docs/workers/workers.md, "Idempotency keys".

Seen: the caller's answer. In the end both calls are repeated, and exactly those run whose change is not saved.
"""

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.promises import BOTH, FIRST, SECOND, Between, Fate, Outcome


class Replies(Attributes):
    promises = {
        Fate.UNHARMED | Fate.MOVED_IN_HANDLER | Fate.LOST | Fate.DOUBLED: Outcome(BOTH, 1, SECOND),
        Fate.STOPPED | Fate.IMPORTED | Fate.STOPPED_IN_HANDLER | Fate.STOPPED_IN_COMMIT: Outcome(BOTH, 1, SECOND),
        Fate.LOST_IN_HANDLER: Outcome(BOTH, 2, SECOND),
        Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, SECOND),
        Fate.DOUBLED_IN_HANDLER: Outcome(BOTH, 2, SECOND),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), SECOND),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, 1, SECOND),
        Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, Between(1, 2), SECOND),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(SECOND, 2, SECOND),
        Fate.RESTORED: Outcome(FIRST, 1, SECOND),
        Fate.METHOD_MISSING: Outcome(FIRST, 0, [zc.NoSuchMethod]),
        Fate.METHOD_CHANGED: Outcome(FIRST, 0, [TypeError]),
        Fate.RAISED: Outcome(FIRST, 1, [zc.ServerExited]),
        Fate.KILLED_ITS_NODE: Outcome(BOTH, Between(2, 21), SECOND),  # retried at once, within its timeout
    }

    async def add(self, item: str) -> str:
        return await self.life.worker.add.once(item).within(60)(item)

    async def observe(self) -> object:
        assert [await self.add(item) for item in BOTH] == BOTH
        assert sorted(await self.life.worker.read()) == BOTH, "a saved call ran again, or a reply outlived its change"
        return self.seen
