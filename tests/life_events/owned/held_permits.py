"""A job holds a permit from its start, and its step one of another limit. None leaks: docs/workers/rate-limits.md."""

import zmqcluster as zc
from tests.life_events.life import Life
from tests.life_events.owned.jobs import Jobs
from tests.life_events.promises import BOTH, Between, Fate, Outcome


class HeldPermits(Jobs):
    # A limit's call can start the second instance before the event's own call does, which interrupts one more try.
    promises = {fates & ~Fate.DOUBLED_IN_HANDLER: outcome for fates, outcome in Jobs.promises.items()}
    promises[Fate.DOUBLED_IN_HANDLER] = Outcome(BOTH, Between(1, 4), BOTH)

    def __init__(self, life: Life) -> None:
        super().__init__(life)
        self.job_limit, self.step_limit = self.limits = [zc.Limit("jobs", running=1), zc.Limit("steps", running=1)]

    async def observe(self) -> object:
        for limit in self.limits:
            status = await limit.status()
            assert (status.holders, status.backlog) == (0, 0), status
        return await super().observe()
