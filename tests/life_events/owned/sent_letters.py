"""A letter is sent if and only if its sender's change is committed: docs/workers/sends.md, "Guarantees".

The events happen to the sender. Seen: what the receiver has.
"""

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.promises import BOTH, FIRST, NOTHING, SECOND, Between, Fate, Outcome
from tests.life_events.row import Release


class SentLetters(Attributes):
    promises = {
        Fate.UNHARMED | Fate.MOVED_IN_HANDLER | Fate.LOST | Fate.LOST_IN_COMMIT | Fate.DOUBLED: Outcome(BOTH, 1, BOTH),
        Fate.STOPPED | Fate.IMPORTED | Fate.STOPPED_IN_HANDLER | Fate.STOPPED_IN_COMMIT: Outcome(BOTH, 1, BOTH),
        Fate.LOST_IN_HANDLER | Fate.DOUBLED_IN_HANDLER | Fate.RAISED | Fate.KILLED_ITS_NODE: Outcome(FIRST, 1, FIRST),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), BOTH),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, 1, BOTH),
        Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, Between(1, 2), BOTH),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, FIRST),
        Fate.RESTORED: Outcome(FIRST, 1, FIRST),
        Fate.METHOD_MISSING | Fate.METHOD_CHANGED: Outcome(FIRST, 0, FIRST),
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
                    life.partner.take.on_commit(item)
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

    def define_partner(self) -> type[zc.GenServer]:
        class Receiver(zc.GenServer, durable="receivers of SentLetters"):
            items: list[str] = []

            @zc.cast
            def take(self, item: str) -> None:
                self.items.append(item)

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Receiver

    async def observe(self) -> object:
        return await self.life.partner.read()
