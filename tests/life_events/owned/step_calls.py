"""The call of a step counts once, and waits out a failover: docs/workers/jobs.md, "Calling workers".

The events happen to the receiver, and to the job if it is on the same node. Seen: the result of the job.
"""

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.promises import BOTH, SECOND, Between, Fate, Outcome


class StepCalls(Attributes):
    is_retried = True
    promises = {
        Fate.UNHARMED | Fate.STOPPED | Fate.IMPORTED | Fate.LOST: Outcome(BOTH, 1, SECOND),
        Fate.STOPPED_IN_COMMIT | Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, SECOND),
        Fate.MOVED_IN_HANDLER | Fate.STOPPED_IN_HANDLER: Outcome(BOTH, 1, SECOND),
        Fate.LOST_IN_HANDLER: Outcome(BOTH, 2, SECOND),
        Fate.RESTORED: Outcome(BOTH, Between(2, 3), SECOND),  # a stale instance in a shard may run the call first
        Fate.DOUBLED | Fate.DOUBLED_IN_HANDLER: Outcome(BOTH, Between(1, 3), SECOND),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), SECOND),
        Fate.FORGOTTEN: Outcome(SECOND, 1, SECOND),
        Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, Between(1, 2), SECOND),
        Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, Between(1, 3), SECOND),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(SECOND, 2, SECOND),
        Fate.METHOD_MISSING | Fate.METHOD_CHANGED: Outcome(BOTH, 1, SECOND),
        Fate.RAISED: Outcome(BOTH, 4, SECOND),
        Fate.KILLED_ITS_NODE: Outcome(BOTH, Between(3, 13), SECOND),
    }

    def define_partner(self) -> type[zc.GenServer]:
        life = self.life

        class Caller(zc.GenServer, durable="callers of StepCalls"):
            @zc.call
            def plan(self) -> str:
                return self.add_both.start(life.left_s)

            @zc.job
            async def add_both(caller, delay_s: float) -> str:
                await zc.step("first", life.worker.add, "first")
                await zc.sleep("until due", delay_s)
                return await zc.step("second", life.worker.add, "second", retries=3)

        return Caller

    async def begin(self) -> None:
        self.job_id = await self.life.partner.plan()

    async def observe(self) -> object:
        await self.record(self.life.partner.add_both.result(self.job_id))
        return self.seen
