"""A whole job waits in the backlog of a limit, and has had no attempt yet: docs/workers/rate-limits.md."""

from tests.life_events.life import Life
from tests.life_events.owned.awaited_step_permits import AwaitedStepPermits


class AwaitedJobPermits(AwaitedStepPermits):
    def __init__(self, life: Life) -> None:
        super().__init__(life)
        self.job_limit, self.step_limit = self.step_limit, None

    async def begin(self) -> None:
        await super().begin()
        await super().run_first(self.life.worker)

    async def run_first(self, worker) -> None:
        """The client has saved the first item."""
