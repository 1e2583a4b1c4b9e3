"""Outcomes of the ended jobs of one server, and the callers that wait for one.

Outcomes are rows, in generations. The previous one is kept until the current one is KEPT_MS old. The sweep measures
that time once it has marked the server: see expiry/rules.py. Until then the next job that ends does so, by the wall
clock, because a short-lived node never sweeps.
"""

from __future__ import annotations

import asyncio
from typing import Any

from zmqcluster.core import Call, NoReply, caller, current_scheduler, decode, encode
from zmqcluster.errors import NotSaved, Refusal
from zmqcluster.otp.durable.expiry.subject import EXPIRY
from zmqcluster.otp.durable.jobs.failed_jobs import find_failed
from zmqcluster.otp.durable.jobs.record import ENDED, JOBS, Outcome, is_job_id
from zmqcluster.otp.durable.pending_rows import WriteSet
from zmqcluster.otp.durable.rows.collection import key_after, reader_of
from zmqcluster.otp.durable.rows.garbage import delete_later
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.process import spawn

__all__ = ["KEPT_MS", "POLL_S", "UNKNOWN", "Outcomes", "outcome_key"]

KEPT_MS = 86_400_000
POLL_S = 30.0  # a caller is told to ask again after at most this time, so one that has left is not kept
UNKNOWN = ()  # the reply for a job without an outcome, beside None for one that is unfinished
NO_REPLY = NoReply()


class Outcomes:
    """The outcomes of one running server."""

    __slots__ = ("_state", "_timer", "_waiting")

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._waiting: dict[str, list[Call]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def count_waiting(self) -> int:
        """Return how many replies it has deferred."""
        return sum(not call.done() for calls in self._waiting.values() for call in calls)

    def write(self, writes: WriteSet, job_id: str, outcome: Outcome) -> None:
        """Add an outcome to the running handler's change."""
        state, now_ms = self._state, self._state.writer.clock.unix_ms()
        generation, began_ms = state.extra_fields.setdefault(ENDED, [0, now_ms])
        if now_ms - began_ms >= KEPT_MS and ENDED not in state.extra_fields.get(EXPIRY, ()):
            if generation:
                delete_later(state, ENDED, outcome_key(generation - 1), outcome_key(generation))
            generation += 1
            state.extra_fields[ENDED] = [generation, now_ms]
        writes.put(ENDED, outcome_key(generation, job_id), encode(tuple(outcome)))

    def on_committed(self, job_id: str, outcome: Outcome) -> None:
        for call in self._waiting.pop(job_id, ()):
            call.reply(tuple(outcome))

    def wait(self, job_id: str) -> Any:
        """Handle a call for an outcome. The reply is its fields, UNKNOWN, or None if the caller should ask again."""
        entries = self._state.extra_fields
        if job_id in entries.get(JOBS, ()):
            self._waiting.setdefault(job_id, []).append(caller())
            if self._timer is None:
                scheduler = current_scheduler()
                self._timer = scheduler.loop.call_later(POLL_S, self._end_poll, context=scheduler.context.copy())
        else:
            may_exist = ENDED in entries and is_job_id(job_id)
            spawn(self._reply_from_store, caller(), job_id, entries[ENDED][0] if may_exist else -1)
        return NO_REPLY

    def close(self) -> None:
        """The server has exited, which fails the calls."""
        if self._timer is not None:
            self._timer.cancel()
        self._waiting = {}

    def _end_poll(self) -> None:
        waiting, self._waiting, self._timer = self._waiting, {}, None
        for calls in waiting.values():
            for call in calls:
                call.reply(None)

    async def _reply_from_store(self, call: Call, job_id: str, generation: int) -> None:
        try:
            reply = await self._read(job_id, generation)
        except Exception as error:
            reply = Refusal(error)
        if current_scheduler().is_alive(self._state.pid):
            call.reply(reply)

    async def _read(self, job_id: str, generation: int) -> Any:
        state = self._state
        for each in (generation, generation - 1):
            if each >= 0:
                key = outcome_key(each, job_id)
                for _, row in (await reader_of(state).page(ENDED, key, key_after(key), 1)).items:
                    return decode(row)
        if (failed := await find_failed(state, job_id)) is not None:
            return failed.record.name, "failed", (failed.error_type, failed.text)
        if job_id in state.extra_fields.get(JOBS, ()):  # it was retried meanwhile
            return None
        if not await state.is_current():  # a later instance may have the job
            raise NotSaved(*state.store_key)
        return UNKNOWN


def outcome_key(generation: int, job_id: str = "") -> bytes:
    return generation.to_bytes(8) + job_id.encode()
