"""A letter takes effect on its receiver exactly once, and belongs to the key: docs/workers/sends.md.

The events happen to the receiver. Seen: the errors of letters that were returned to their sender.
"""

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.promises import BOTH, NOTHING, SECOND, Between, Fate, Outcome


class ReceivedLetters(Attributes):
    is_retried = True
    promises = {
        Fate.UNHARMED | Fate.STOPPED | Fate.IMPORTED | Fate.LOST: Outcome(BOTH, 1, NOTHING),
        Fate.STOPPED_IN_COMMIT | Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, NOTHING),
        Fate.MOVED_IN_HANDLER | Fate.STOPPED_IN_HANDLER: Outcome(BOTH, 1, NOTHING),
        Fate.LOST_IN_HANDLER | Fate.RESTORED: Outcome(BOTH, 2, NOTHING),
        Fate.DOUBLED | Fate.DOUBLED_IN_HANDLER: Outcome(BOTH, Between(1, 4), NOTHING),  # nobody yields to the first two
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), NOTHING),
        Fate.FORGOTTEN | Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, 1, NOTHING),
        Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, Between(1, 3), NOTHING),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(SECOND, 2, NOTHING),
        Fate.FORGOTTEN_WITH_MAIL: Outcome(NOTHING, 0, [zc.CallRefused]),
        Fate.METHOD_MISSING | Fate.METHOD_CHANGED: Outcome(BOTH, 1, NOTHING),
        Fate.RAISED: Outcome(BOTH, 4, NOTHING),
        Fate.KILLED_ITS_NODE: Outcome(BOTH, Between(3, 13), NOTHING),
    }

    def define_partner(self) -> type[zc.GenServer]:
        life, seen = self.life, self.seen

        class Sender(zc.GenServer, durable="senders of ReceivedLetters"):
            has_sent: bool = False

            @zc.call
            def send(self) -> None:
                self.has_sent = True
                life.worker.add.on_commit("first")
                life.worker.add.on_commit.after(life.left_s)("second")

            def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
                seen.append(type(undelivered.error))

        return Sender

    async def begin(self) -> None:
        await self.life.partner.send()
