"""When a job without an attempt resumes. Holds, and losses without a new step between them, have growing pauses."""

from __future__ import annotations

import logging

from zmqcluster.otp.durable.jobs.attempt import Pause
from zmqcluster.otp.durable.jobs.entry import HOLDS, LOSSES, NAME, PROBLEM, STATUS, WAKE_MS, Entry, details_of
from zmqcluster.otp.durable.jobs.node_jobs import node_jobs
from zmqcluster.otp.durable.jobs.permits.server_permits import ServerPermits, has_permits
from zmqcluster.otp.durable.jobs.signals import Signals
from zmqcluster.otp.durable.jobs.stored_format import HELD_AT
from zmqcluster.otp.durable.retry_rules import backoff_ms, spread_backoff_ms
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["pause_after_loss", "pause_job"]

log = logging.getLogger("zmqcluster.durable")

WAITS = "%s %r: the job %s (%s) waits for a release that can run it: %s"
LOST = "%s %r: the job %s (%s) was lost %d times without finishing a step, and may be the cause. It resumes in %d s"


def pause_after_loss(state: SavedState, job_id: str, entry: Entry, now_ms: int, is_counted: bool) -> Pause:
    losses = entry[LOSSES] = entry[LOSSES] + is_counted
    node_jobs().count(state.store_key.kind, "lost")
    delay_ms = spread_backoff_ms(losses, job_id)
    if delay_ms and state.writer.may_log((state.store_key.kind, entry[NAME], LOST)):
        log.warning(LOST, *state.store_key, entry[NAME], job_id, losses, round(delay_ms / 1000))
    return Pause("interrupted", now_ms + delay_ms)


def pause_job(state: SavedState, job_id: str, entry: Entry, pause: Pause) -> None:
    entry[STATUS], entry[WAKE_MS], entry[PROBLEM] = pause[:3]
    must_ask = (pause.permits or has_permits(entry)) and ServerPermits(state, job_id, entry).on_pause(pause)
    if pause.status in ("sleeping", "suspended") and len(entry) > HOLDS:
        if pause.number or not pause.permits:  # else its code has not run
            details_of(entry).pop(HELD_AT, None)
        if must_ask or not {*pause.awaited} <= {*Signals(details_of(entry)).awaited()}:  # as the attempt ended
            entry[STATUS], entry[WAKE_MS] = "interrupted", state.writer.clock.unix_ms()
    elif pause.status == "waiting":
        details_of(entry)[HELD_AT] = pause.number
        entry[HOLDS] += 1
        entry[WAKE_MS] = state.writer.clock.unix_ms() + backoff_ms(entry[HOLDS] + 1)
        node_jobs().count(state.store_key.kind, "waiting")
        if state.writer.may_log((state.store_key.kind, entry[NAME], WAITS)):
            log.warning(WAITS, *state.store_key, entry[NAME], job_id, pause.problem)
