"""A failed job is kept with its steps, inline and in rows, until a retry: docs/workers/job-repair.md."""

import zmqcluster as zc
from tests.life_events.owned.jobs import Jobs
from zmqcluster.durable.jobs.record import INLINE_BYTES_MAX


async def quote() -> bytes:
    assert zc.current_job().attempt == 1, "a finished step has run again"
    return bytes(INLINE_BYTES_MAX)


async def charge() -> None:
    if zc.current_job().attempt == 1:
        raise ConnectionError("the payment service is down")


class FailedJobs(Jobs):
    def on_start(self, job_id: str) -> None:
        self.life.worker.add_both.retry.on_commit.after(self.life.left_s)(job_id, force=True)

    async def until_due(self, delay_s: float) -> None:
        await zc.step("quote", quote)
        await zc.step("charge", charge)
