"""History: the saved steps of one job, as an attempt finds them and adds to them. See stored_format.py."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Awaitable
from itertools import accumulate
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.otp.durable.jobs.attempt import SAVE, SAVE_ALL, Attempt
from zmqcluster.otp.durable.jobs.record import StepRecord, Tries, encode_name, row_name, step_name

__all__ = ["History", "Turn"]

Turn = tuple[float, int]  # the place of a step's end among the others


class History:
    """``rows`` are the saved ones, by name. Raises DecodeError.

    Attributes:
        steps: those that the job has not asked for yet, also the cancelled ones, and sleeps and waits that are open.
        tries: the records of the steps that are being retried. ``tries_counts`` also has those that have ended.
        unsaved: rows that go with the next save.
        number: the highest one so far.
    """

    def __init__(self, attempt: Attempt, rows: dict[str, bytes]) -> None:
        self._attempt = attempt
        self._saving: asyncio.Lock | None = None
        self.steps: dict[str, StepRecord] = {}
        self.tries: dict[str, StepRecord] = {}
        self.tries_counts: dict[str, int] = {}
        self.unsaved: dict[str, bytes] = {}
        self.number = self.size_bytes = 0
        if rows:
            self._load(rows)

    def _load(self, rows: dict[str, bytes]) -> None:
        records = sorted(((StepRecord.of(row), name) for name, row in rows.items()), key=lambda each: each[0].number)
        for record, stored_name in records:
            name = step_name(stored_name, record)
            self.number, self.size_bytes = record.number, self.size_bytes + len(record.value)
            if record.status == "signal":
                self._attempt.signals[name] = record
            else:  # a step may be cancelled while its result is saved: the later record counts
                self.steps.pop(name, None)
                (self.tries if record.status == "tries" else self.steps)[name] = record
        self.tries_counts = {name: Tries.of(record).failed_count for name, record in self.tries.items()}
        self.tries = {name: record for name, record in self.tries.items() if name not in self.steps}

    def turns(self) -> dict[str, Turn]:
        """Return when each step has ended. Call it before the job runs."""
        found: dict[str, Turn] = {}
        records = list(self.steps.values())  # by number
        times_ms = list(accumulate((each.at_ms for each in records), max))
        for index, (name, record) in enumerate(self.steps.items()):
            if record.status == "cancelled":
                found[name] = _int_in(record) + 0.5, record.number
            elif record.has_ended:
                found[name] = record.number, 0
            elif not record.phase:  # release 0.2 has not saved the end of a sleep
                wake_ms = _int_in(record)
                if (later := bisect_left(times_ms, wake_ms, index + 1)) < len(records):
                    found[name] = records[later].number - 0.25, wake_ms
        return found

    def new_row(self, status: str, fingerprint: int, value: bytes, others: tuple[object, ...] = ()) -> bytes:
        """Return a StepRecord with the next number. ``others`` are its fields after ``value``."""
        self.number += 1
        self.size_bytes += len(value)
        first = status, self.number, fingerprint, self._attempt.writer.clock.unix_ms(), value
        return encode(first + others)

    def save_result(self, name: str, row: bytes) -> Awaitable[None]:
        """Commit the end of a step that has a function."""
        if self.unsaved or self.tries:
            self.tries.pop(name, None)
            return self.save({name: row})
        return self._attempt.call(SAVE, (encode_name(name), row))

    def save_tries(self, name: str, fingerprint: int, tries: Tries) -> Awaitable[None]:
        if (before := self.tries.pop(name, None)) is not None:
            self.size_bytes -= len(before.value)
        row = self.new_row("tries", fingerprint, encode(tuple(tries)))
        self.tries[name], self.tries_counts[name] = StepRecord.of(row), tries.failed_count
        return self.save({row_name("tries", name): row})

    async def save(self, rows: dict[str, bytes]) -> None:
        """Commit rows, with the unsaved ones. Those stay unsaved until then, because this task may be cancelled."""
        if self.unsaved:
            self._saving = self._saving or asyncio.Lock()
            async with self._saving:  # else each step of a ``gather`` would write them all
                if taken := dict(self.unsaved):
                    await self._commit(taken | rows)
                    self.unsaved = {name: row for name, row in self.unsaved.items() if taken.get(name) is not row}
                    return
        if rows:
            await self._commit(rows)

    def _commit(self, rows: dict[str, bytes]) -> Awaitable[None]:
        return self._attempt.call(SAVE_ALL, ({encode_name(name): row for name, row in rows.items()}, self.retrying()))

    def retrying(self) -> list[Any] | None:
        """Return the detail RETRYING: the step that has failed last, unless all that have failed have ended."""
        if not self.tries:
            return None
        name, record = next(reversed(self.tries.items()))
        tries: Any = decode(record.value)
        return [encode_name(name).decode(errors="replace"), *tries]


def _int_in(record: StepRecord) -> int:
    number: Any = decode(record.value)
    return int(number)
