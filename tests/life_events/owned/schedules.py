"""A worker in ``start=`` sets its alarm in ``init``, and needs no call: docs/workers/alarms.md, "Schedules".

Seen: the values of ``alarm.attempt``.
"""

import zmqcluster as zc
from tests.life_events.owned.alarms import Alarms
from tests.life_events.promises import BOTH, Between, Fate, Outcome


class Schedules(Alarms):
    is_listed = True
    promises = {fates: each for fates, each in Alarms.promises.items() if Fate.FORGOTTEN not in fates} | {
        Fate.FORGOTTEN | Fate.FORGOTTEN_BY_COMMAND: Outcome(BOTH, 1, {1}),
        Fate.FORGOTTEN_UNREACHABLE: Outcome(BOTH, Between(1, 3), {1}),  # each side of the partition starts it again
        Fate.FORGOTTEN_IN_HANDLER: Outcome(BOTH, 2, {1}),
    }

    def on_init(self, worker) -> None:
        if worker.key in self.life.start_keys and not worker.items:
            worker.items.append("first")
            zc.set_alarm("second", max(self.life.left_s, 0))

    async def begin(self) -> None:
        """Nobody calls it."""

    async def observe(self) -> object:
        return {alarm.attempt for alarm in self.seen}
