"""``handle_job_ended``: a letter to the job's own server, which is committed with the job's end.

Its sender is the job. So a letter that keeps failing delays no other, and is parked instead of being returned.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Any

from zmqcluster.otp.durable.agenda import misfit
from zmqcluster.otp.durable.jobs.listing import JobInfo, info_of, info_of_failed
from zmqcluster.otp.durable.jobs.record import JOBS, FailedJob, Job
from zmqcluster.otp.durable.letters.inbox import MailHint
from zmqcluster.otp.durable.letters.posting import CLOCK, new_body, new_letter
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import awake_servers
from zmqcluster.otp.server.server_classes import alike
from zmqcluster.runtime.process import send
from zmqcluster.stores.store import Key

__all__ = ["TELL_END", "hint_own_inbox", "tell_cancelled", "tell_failed", "warn_of_unusable_handler"]

log = logging.getLogger("zmqcluster.durable")

TELL_END = "@job ended"  # the method of the letter
HANDLER = "handle_job_ended"


def tell_failed(state: SavedState, job_id: str, failed: FailedJob) -> None:
    _tell_end(state, info_of_failed(job_id, failed), failed.record.trace)


def tell_cancelled(state: SavedState, job: Job) -> None:
    _tell_end(state, replace(info_of(job.id, job), status="cancelled", wake_ms=None), job.trace)


def _tell_end(state: SavedState, job: JobInfo, trace: str) -> None:
    """Add the letter to the running handler's change, if the class takes it."""
    if state.fields.cls._handles_job_ends():
        rows, now_ms = state.pending_rows(), state.writer.clock.unix_ms()
        clock, body = state.extra_fields.setdefault(CLOCK, [0, 0]), new_body(TELL_END, (job,), {})
        body = body.replace(trace=trace)
        rows.writes().send(new_letter(Key(JOBS, job.id), rows.life, clock, state.store_key, body, now_ms))
        rows.writes().callbacks.append(lambda: hint_own_inbox(state))


def hint_own_inbox(state: SavedState) -> None:
    """Nothing else tells a server without ``Workers`` of its letters."""
    if not awake_servers(state.store_key.kind).has_workers and state.fields.cls._handles_job_ends():
        send(state.pid, MailHint())


def warn_of_unusable_handler(cls: type[Any], base: type[Any]) -> None:
    """A class of release 0.2 may use these names for something else, so they are no errors."""
    if cls._handles_job_ends():
        if problem := misfit(cls.handle_job_ended, 1):
            log.warning("%s.%s is called with one JobInfo, and will fail: %s", cls.__qualname__, HANDLER, problem)
    elif hasattr(cls, HANDLER):
        log.warning("%s.%s is not told of ended jobs: make it a method without a decorator", cls.__qualname__, HANDLER)
    else:
        own = (name for name in dir(cls) if name.isidentifier() and name != "handle_job" and not hasattr(base, name))
        if found := alike(HANDLER, own):
            log.warning("%s.%s is not told of ended jobs: did you mean %s?", cls.__qualname__, found, HANDLER)
