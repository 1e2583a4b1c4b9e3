"""A job keeps its wait, and a signal that came early: docs/workers/jobs.md, "Waiting for a signal"."""

import zmqcluster as zc
from tests.life_events.owned.jobs import Jobs
from zmqcluster.durable.jobs.unstarted import REPAIR


class WaitingJobs(Jobs):
    def on_start(self, job_id: str) -> None:
        """An operator's signal also reaches a job whose method is gone, and is not parked if the job is."""
        worker = self.life.worker
        worker.add_both.signal.on_commit("early", 1)
        getattr(worker, REPAIR).on_commit.after(self.life.left_s)("signal", job_id, name="due", value=2)

    async def until_due(self, delay_s: float) -> None:
        assert [await zc.wait("due"), await zc.wait("early")] == [2, 1]
