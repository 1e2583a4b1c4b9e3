"""The handler of a limit's call that delivers a grant. The limit repeats the call until the grant is spent."""

from __future__ import annotations

from typing import Literal

from zmqcluster.otp.durable.jobs.attempt import Attempt
from zmqcluster.otp.durable.jobs.host import ServerJobs
from zmqcluster.otp.durable.jobs.permits.server_permits import ServerPermits
from zmqcluster.otp.durable.jobs.permits.terms import Pace, Request
from zmqcluster.otp.durable.jobs.record import WHOLE_JOB, Job
from zmqcluster.otp.durable.jobs.steps import Steps
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["STRAY_MS", "Answer", "take_grant"]

# "unknown": this instance has no such request. "later": the job cannot take it now. "taken": its try has not begun yet.
# "spent": it has begun, or never will. "paused": it cannot for PAUSED_MS or more, after repeated losses.
Answer = Literal["unknown", "later", "paused", "taken", "spent"]
PAUSED_MS = 10_000
STRAY_MS = 1_000  # a resumed job has so long to reach the steps for which it had asked


def take_grant(state: SavedState, request: Request, pace: Pace, revision_max: int) -> Answer | int:
    """A state above ``revision_max`` may have been restored since the grant, and answers with its revision."""
    job_id, step = request.job_id, request.step
    job = Job.find(state.extra_fields, job_id)
    permit = None if job is None else job.permit(step)
    if job is None or permit is None or permit.ticket != request.ticket:
        return "unknown"
    jobs = state.feature(ServerJobs)
    attempt = jobs.attempts.get(job_id)
    if permit.number > request.number or permit.status != "asked":
        if attempt is not None and step in attempt.grants:
            _drop_if_unwanted(jobs, job, attempt, step)
        return "taken" if attempt is not None and step in attempt.grants else "spent"
    if job.status == "interrupted" and job.wake_ms >= state.writer.clock.unix_ms() + PAUSED_MS:
        return "paused"
    if state.loaded_revision > revision_max:
        return state.loaded_revision
    if job.status == "suspended":
        jobs.resume_soon(job)
        attempt = jobs.attempts.get(job_id)
    is_ready = attempt is not None and not attempt.is_over and not attempt.is_draining
    if is_ready:
        ServerPermits(state, job, attempt).grant(step, permit._replace(number=request.number), pace)
    jobs.on_change()
    return "taken" if is_ready else "later"


def _drop_if_unwanted(jobs: ServerJobs, job: Job, attempt: Attempt, step: str) -> None:
    """A grant that no try spends would count against the rate for as long as the attempt runs."""
    steps = attempt.steps
    if not isinstance(steps, Steps):
        return
    has_had_time = attempt.loop.time() - steps.order.began_s > STRAY_MS / 1000
    if step == WHOLE_JOB:
        if all(each.permit != WHOLE_JOB for each in steps.open.values()):  # the retry that asked for it was cancelled
            attempt.take_grant(step)
    elif has_had_time and steps.open.working_count and step not in steps.open:
        jobs.permits(job).release(step)  # a release has removed the step, and the job has gone on
        jobs.on_change()
