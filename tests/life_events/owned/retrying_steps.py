"""A step keeps the count of its tries, and the time of the next: docs/workers/jobs.md."""

import asyncio
from unittest.mock import patch

import zmqcluster as zc
from tests.life_events.owned.jobs import Jobs


async def charge() -> None:
    job = zc.current_job()
    if not job.retry:
        assert job.attempt == 1, "the count has begun again"
        raise ConnectionError("the payment service is down")


class RetryingSteps(Jobs):
    async def until_due(self, delay_s: float) -> None:
        await zc.step("charge", charge, retries=1, retry_on=ConnectionError)

    async def begin(self) -> None:
        """The first pause lasts until the handler is due."""
        with patch("zmqcluster.durable.jobs.steps.backoff_ms", lambda _: int(self.life.left_s * 1000)):
            await super().begin()
            while [job.status for job in await self.life.worker.add_both.list()] != ["retrying"]:
                await asyncio.sleep(0.02)
