"""Changes of a job's permits by the handlers of its server. Each commits with its letter to the limit.

The sender of these letters is the job, so they meet neither ``InboxFull`` nor ``handle_undelivered``. A grant lives in
the memory of one attempt, and is good for one try. An attempt that finds none asks again, and keeps the slot.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from zmqcluster.core import hash64
from zmqcluster.otp.durable.jobs.attempt import Attempt, Grant, Pause, Terms
from zmqcluster.otp.durable.jobs.permits.node_limits import node_limits, time_of_ticket
from zmqcluster.otp.durable.jobs.permits.terms import Pace, Request, key_of_limit
from zmqcluster.otp.durable.jobs.record import JOBS, WHOLE_JOB, Job, Permit
from zmqcluster.otp.durable.letters.posting import CLOCK, new_body, new_letter
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.stores.store import Key

__all__ = ["ServerPermits"]

# A job that waits resumes now and then, and repeats its request: the limit's state may have been deleted.
RECHECK_MS_MIN, RECHECK_MS_MAX = 3_600_000, 43_200_000


class ServerPermits:
    """A view of the permits of one job. ``attempt`` is its running one."""

    __slots__ = ("_attempt", "_job", "_state")

    def __init__(self, state: SavedState, job: Job, attempt: Attempt | None = None) -> None:
        self._state, self._job, self._attempt = state, job, attempt

    def ask(self, step: str, terms: Terms) -> int:
        """Make sure that a grant comes. Return the Unix time at which to call this again."""
        permit, now_ms = self._job.permit(step), self._state.writer.clock.unix_ms()
        if permit is None or permit.limit != terms.limit:
            self.release(step)
            permit = Permit("asked", node_limits().new_ticket(now_ms, self._job.id, self._job.attempt), 0, 0, *terms)
        elif self._attempt is not None and step in self._attempt.grants:
            return now_ms + RECHECK_MS_MIN
        elif permit.status != "asked":
            permit = permit._replace(status="asked", number=permit.number + 1)
        elif now_ms < (recheck_ms := _recheck_ms(permit)):
            return recheck_ms
        self._send("ask_again" if permit.sent_ms else "ask", step, permit)
        return _recheck_ms(self._put(step, permit._replace(sent_ms=now_ms)))

    def grant(self, step: str, permit: Permit, pace: Pace) -> None:
        """Give the attempt a grant, which it may use after this commit."""
        assert self._attempt is not None
        self._put(step, permit._replace(status="granted"))
        grant = self._attempt.grants[step] = Grant(permit.limit, pace)
        self._state.pending_rows().writes().callbacks.append(partial(self._attempt.on_granted, step, grant))

    def release(self, step: str) -> None:
        """Give a permit back, or withdraw its request."""
        if (permit := self._job.pop_permit(step)) is None:
            return
        if self._attempt is not None:
            self._attempt.grants.pop(step, None)
        self._send("release", step, permit)

    def release_all(self, kept: Collection[str] = ()) -> None:
        for step in [each for each in self._job.permits if each not in kept]:
            self.release(step)

    def on_pause(self, pause: Pause) -> bool:
        """The attempt has ended. Return whether it waited for a grant that has come, or that is not asked for.

        A request is missing if the server has adopted the attempt after a restore.
        """
        if pause.status == "interrupted":
            return False
        awaited = () if pause.status == "waiting" else pause.permits
        whole = self._job.permit(WHOLE_JOB)
        if pause.status != "waiting" and whole is not None and whole.status != "asked" and WHOLE_JOB not in awaited:
            self._put(WHOLE_JOB, whole._replace(status="kept"))
            awaited = (*awaited, WHOLE_JOB)
        self.release_all({*awaited})
        permits = self._job.permits
        return any(each not in permits or permits[each].status == "granted" for each in awaited)

    def on_resume(self) -> None:
        if (whole := self._job.permit(WHOLE_JOB)) is not None and whole.status == "kept":
            self.grant(WHOLE_JOB, whole, Pace())

    def _put(self, step: str, permit: Permit) -> Permit:
        self._job.put_permit(step, permit)
        return permit

    def _send(self, method: str, step: str, permit: Permit) -> None:
        state, job_id = self._state, self._job.id
        request = Request(
            permit.ticket, permit.number, *state.store_key, job_id, step, permit.group, permit.priority, permit.cost
        )
        rows, clock = state.pending_rows(), state.extra_fields.setdefault(CLOCK, [0, 0])
        body, now_ms = new_body(method, (tuple(request),), {}), state.writer.clock.unix_ms()
        rows.writes().send(new_letter(Key(JOBS, job_id), rows.life, clock, key_of_limit(permit.limit), body, now_ms))


def _recheck_ms(permit: Permit) -> int:
    delay_ms = min(max(permit.sent_ms - time_of_ticket(permit.ticket), RECHECK_MS_MIN), RECHECK_MS_MAX)
    return permit.sent_ms + delay_ms + hash64(permit.ticket.encode()) % delay_ms
