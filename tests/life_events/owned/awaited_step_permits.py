"""A step waits for a limit, whose only permit a partner has until it is due: docs/workers/rate-limits.md."""

import asyncio

import zmqcluster as zc
from tests.life_events.life import Life
from tests.life_events.owned.held_permits import HeldPermits


class AwaitedStepPermits(HeldPermits):
    def __init__(self, life: Life) -> None:
        super().__init__(life)
        self.job_limit, self.limits = None, [self.step_limit]

    def define_partner(self) -> type[zc.GenServer]:
        class Partner(zc.GenServer, durable=f"{self.kind} partner"):
            @zc.job(limit=self.limits[0])
            async def occupy(partner, delay_s: float) -> None:
                await zc.sleep("until due", delay_s)

        return Partner

    async def begin(self) -> None:
        await self.life.partner.occupy.start(self.life.left_s)
        while not (await self.limits[0].status()).holders:
            await asyncio.sleep(0.02)
        await super().begin()

    async def until_due(self, delay_s: float) -> None:
        """Only the limit delays the step."""
