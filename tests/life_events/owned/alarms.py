"""An alarm stays saved until its handler has returned: docs/workers/alarms.md.

Seen: the values of ``alarm.attempt``, which only an exception raises.
"""

import zmqcluster as zc
from tests.life_events.promises import BOTH, NOTHING, Between, Fate, NotApplicable, Outcome
from tests.life_events.row import Release, Row


class Alarms(Row):
    is_retried = True
    promises = {
        Fate.UNHARMED | Fate.STOPPED | Fate.IMPORTED | Fate.LOST: Outcome(BOTH, 1, {1}),
        Fate.STOPPED_IN_COMMIT | Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, {1}),
        Fate.MOVED_IN_HANDLER | Fate.STOPPED_IN_HANDLER: Outcome(BOTH, 1, {1}),
        Fate.LOST_IN_HANDLER | Fate.RESTORED: Outcome(BOTH, 2, {1}),
        Fate.DOUBLED | Fate.DOUBLED_IN_HANDLER: Outcome(BOTH, Between(1, 3), {1}),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), {1}),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE | Fate.FORGOTTEN_BY_COMMAND: Outcome(NOTHING, 0, set()),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, {1}),
        Fate.METHOD_MISSING: Outcome(BOTH, 1, {1}),
        Fate.METHOD_CHANGED: NotApplicable("no release can choose other arguments for handle_info"),
        Fate.RAISED: Outcome(BOTH, 4, {1, 2, 3, 4}),
        Fate.KILLED_ITS_NODE: Outcome(BOTH, Between(3, 13), {1}),
    }

    def define(self, release: Release) -> type[zc.GenServer]:
        life, seen, row = self.life, self.seen, self

        class Worker(life.Owner, durable=self.kind):
            items: list[str] = []

            def init(self) -> None:
                super().init()
                row.on_init(self)

            @zc.call
            def plan(self) -> None:
                self.items.append("first")
                zc.set_alarm("second", life.left_s)

            if release is Release.CURRENT:

                async def handle_info(self, alarm: zc.Alarm) -> None:
                    seen.append(alarm)
                    self.items.append(alarm.name)
                    await life.work()

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Worker

    def on_init(self, worker) -> None:
        """Called in the ``init`` of each instance."""

    async def begin(self) -> None:
        await self.life.worker.plan()

    async def observe(self) -> object:
        assert len({alarm.at_ms for alarm in self.seen}) <= 1, "idempotency keys are made of at_ms"
        return {alarm.attempt for alarm in self.seen}
