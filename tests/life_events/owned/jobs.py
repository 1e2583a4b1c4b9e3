"""A job resumes, and repeats only its unfinished step: docs/workers/jobs.md, "Failures".

Seen: each run of its first step, and then its result. Nobody waits for that earlier, which would wake the worker.
"""

import zmqcluster as zc
from tests.life_events.promises import BOTH, NOTHING, Between, Fate, Outcome
from tests.life_events.row import Release, Row

DELETED = ["first", zc.NoSuchJob]


class Jobs(Row):
    is_retried = True
    job_limit = step_limit = None
    promises = {
        Fate.UNHARMED | Fate.STOPPED | Fate.IMPORTED | Fate.LOST: Outcome(BOTH, 1, BOTH),
        Fate.STOPPED_IN_COMMIT | Fate.LOST_IN_COMMIT: Outcome(BOTH, 1, BOTH),
        Fate.MOVED_IN_HANDLER | Fate.STOPPED_IN_HANDLER: Outcome(BOTH, 1, BOTH),
        Fate.LOST_IN_HANDLER | Fate.RESTORED: Outcome(BOTH, 2, BOTH),
        Fate.DOUBLED | Fate.DOUBLED_IN_HANDLER: Outcome(BOTH, Between(1, 3), BOTH),
        Fate.CONTESTED: Outcome(BOTH, Between(1, 12), BOTH),
        Fate.FORGOTTEN | Fate.FORGOTTEN_UNREACHABLE | Fate.FORGOTTEN_BY_COMMAND: Outcome(NOTHING, 0, DELETED),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, DELETED),
        Fate.METHOD_MISSING | Fate.METHOD_CHANGED: Outcome(BOTH, 1, BOTH),
        Fate.RAISED: Outcome(BOTH, 4, BOTH),
        Fate.KILLED_ITS_NODE: Outcome(BOTH, Between(3, 13), BOTH),
    }

    def define(self, release: Release) -> type[zc.GenServer]:
        life, row = self.life, self

        class Worker(life.Owner, durable=self.kind):
            items: list[str] = []

            @zc.call
            def plan(self) -> str:
                job_id = self.add_both.start(life.left_s)
                row.on_start(job_id)
                return job_id

            if release is Release.CURRENT:

                @zc.job(limit=row.job_limit)
                async def add_both(worker, delay_s: float) -> str:
                    await zc.step("first", row.run_first, worker)
                    await row.until_due(delay_s)
                    await zc.step("second", row.run_second, retries=3, limit=row.step_limit)
                    return await zc.step("save", worker.add, "second")

            if release is Release.CHANGED:

                @zc.job(limit=row.job_limit)
                async def add_both(worker, delay_s: float, note: str) -> None: ...

            @zc.call
            def add(self, item: str) -> str:
                self.items.append(item)
                return item

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Worker

    def on_start(self, job_id: str) -> None:
        """Called in the handler that starts the job."""

    async def until_due(self, delay_s: float) -> None:
        await zc.sleep("until due", delay_s)

    async def run_first(self, worker) -> None:
        self.seen.append(await worker.add("first"))

    async def run_second(self) -> None:
        self.step_keys.add(zc.step_key())
        await self.life.work()

    async def begin(self) -> None:
        self.step_keys: set[str] = set()
        self.job_id = await self.life.worker.plan()

    async def observe(self) -> object:
        assert len(self.step_keys) <= 1
        assert await self.life.worker.add_both.list() == [], "the job is unfinished"
        await self.record(self.life.worker.add_both.result(self.job_id))
        return self.seen
