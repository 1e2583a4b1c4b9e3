"""A job whose start is a letter runs once, under the id that it had from its enqueue: docs/workers/job-repair.md.

Until it is due it is a letter, and so outlives a ``forget``. Seen: the error of a returned letter, and the result.
"""

import zmqcluster as zc
from tests.life_events.owned.jobs import Jobs
from tests.life_events.promises import BOTH, NOTHING, SECOND, Between, Fate, Outcome
from tests.life_events.row import Release, Row
from zmqcluster.durable.jobs.unstarted import unstarted_work
from zmqcluster.durable.state.state_writer import current_writer

FOUND = ["second"]


class UnstartedJobs(Row):
    is_retried = True
    promises = {
        **{fates: Outcome(BOTH, each.runs, FOUND) for fates, each in Jobs.promises.items() if each.saved == BOTH},
        Fate.FORGOTTEN | Fate.FORGOTTEN_BY_COMMAND: Outcome(SECOND, 1, FOUND),
        Fate.FORGOTTEN_UNREACHABLE: Outcome(SECOND, Between(1, 3), FOUND),
        Fate.FORGOTTEN_IN_HANDLER: Outcome(NOTHING, 1, [zc.NoSuchJob]),
        Fate.FORGOTTEN_WITH_MAIL: Outcome(NOTHING, 0, [zc.CallRefused, zc.NoSuchJob]),
    }

    def define(self, release: Release) -> type[zc.GenServer]:
        life = self.life

        class Worker(life.Owner, durable=self.kind):
            items: list[str] = []

            if release is Release.CURRENT:

                @zc.job
                async def add_second(worker) -> str:
                    await zc.step("work", life.work, retries=3)
                    return await zc.step("save", worker.add, "second")

            if release is Release.CHANGED:

                @zc.job
                async def add_second(worker, note: str) -> None: ...

            @zc.call
            def add(self, item: str) -> str:
                self.items.append(item)
                return item

            @zc.call(read_only=True)
            def read(self) -> list[str]:
                return self.items

        return Worker

    def define_partner(self) -> type[zc.GenServer]:
        life, kind, seen = self.life, self.kind, self.seen

        class Sender(zc.GenServer, durable="senders of UnstartedJobs"):  # the client has no store
            has_sent: bool = False

            @zc.call
            def send(self) -> None:
                self.has_sent = True
                life.worker.add_second.start.on_commit.after(life.left_s)()

            @zc.call(read_only=True)
            async def job_ids(self) -> list[str]:
                return [work.job_id async for work in unstarted_work(current_writer().row_store, kind, 0)]

            def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
                seen.append(type(undelivered.error))

        return Sender

    async def begin(self) -> None:
        await self.life.worker.add("first")
        await self.life.partner.send()
        (self.job_id,) = await self.life.partner.job_ids()

    async def observe(self) -> object:
        await self.record(self.life.worker.add_second.result(self.job_id))
        return self.seen
