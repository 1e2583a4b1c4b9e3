"""The history of a job: its saved steps, as an attempt finds them and adds to them, and their fingerprints.

Each saved step is a *row*: an encoded StepRecord under the step's name. Rows are numbered in the order in which they
were made. The attempt's server commits them. A row that need not be committed before the job continues stays *unsaved*,
and goes with the next commit.

The arguments of a step are not stored, only their *fingerprint*, which a later attempt compares. Fingerprints are a
stored format, with these rules:

- A fingerprint is the same in every OS process, whatever the order of a dict or a set.
- It leaves out fields that have their default, so a deploy may add a field to a class.
- It leaves out what cannot be encoded, such as a client or a handle.
- It leaves out what release 0.3.0 cannot encode, such as an array: a job that began there must find it unchanged.
"""

from __future__ import annotations

import asyncio
import dataclasses
from bisect import bisect_left
from collections.abc import Awaitable
from functools import lru_cache
from itertools import accumulate
from typing import Any

from zmqcluster.core import decode, encode, hash64
from zmqcluster.durable.jobs.attempt import SAVE, SAVE_ALL, Attempt
from zmqcluster.durable.jobs.record import StepRecord, Tries, encode_name, row_name, step_name
from zmqcluster.errors import EncodeError
from zmqcluster.native.newer_types import without_newer_types

__all__ = ["History", "Turn", "fingerprint", "full_fingerprint"]

Turn = tuple[float, int]  # sorts the ends of steps in the order in which the job gets them

PLAIN = frozenset((type(None), bool, int, float, str, bytes))
DEPTH_MAX = 16  # what is nested more deeply is not compared
CLASSES_MAX = 256  # whose defaults are cached
EMPTY: dict[object, object] = {list: [], dict: {}, set: set(), tuple: ()}  # the defaults that common factories make
NO_DEFAULT = object()


class History:
    """The rows of one job. ``rows`` are the saved ones, by name. Raises DecodeError.

    Attributes:
        steps: the records of the steps that the job has not asked for yet, by ascending number. They include cancelled
            steps, and sleeps and waits that have only begun.
        tries: the records of the failed tries of the steps that are being retried.
        tries_counts: how many tries of a step have failed, also if the step has ended since.
        unsaved: the rows that go with the next commit.
        number: the highest number of a row so far.
    """

    __slots__ = ("_attempt", "_saving", "number", "size_bytes", "steps", "tries", "tries_counts", "unsaved")

    def __init__(self, attempt: Attempt, rows: dict[str, bytes]) -> None:
        self._attempt = attempt
        self._saving: asyncio.Lock | None = None
        self.steps: dict[str, StepRecord] = {}
        self.tries: dict[str, StepRecord] = {}
        self.tries_counts: dict[str, int] = {}
        self.unsaved: dict[str, bytes] = {}
        self.number = 0
        self.size_bytes = 0
        if rows:
            self._load(rows)

    def _load(self, rows: dict[str, bytes]) -> None:
        records = sorted(((StepRecord.of(row), name) for name, row in rows.items()), key=lambda each: each[0].number)
        for record, stored_name in records:
            name = step_name(stored_name, record)
            self.number = record.number
            self.size_bytes += len(record.value)
            if record.status == "signal":
                self._attempt.on_signal(name, record)
                continue
            self.steps.pop(name, None)  # a step may be cancelled while its result is saved: the later record counts
            if record.status == "tries":
                self.tries[name] = record
            else:
                self.steps[name] = record
        self.tries_counts = {name: Tries.of(record).failed_count for name, record in self.tries.items()}
        self.tries = {name: record for name, record in self.tries.items() if name not in self.steps}

    def turns(self) -> dict[str, Turn]:
        """Return the order in which the job got the ends of its saved steps. Call this before the job runs."""
        turns: dict[str, Turn] = {}
        records = list(self.steps.values())
        times_ms = list(accumulate((each.at_ms for each in records), max))
        for index, (name, record) in enumerate(self.steps.items()):
            if record.status == "cancelled":  # just after the last end that the job had seen, which is its value
                turns[name] = (_int_in(record) + 0.5, record.number)
            elif record.has_ended:
                turns[name] = (record.number, 0)
            elif not record.phase:
                # Release 0.2 has not saved the end of a sleep. It came just before the first row after its deadline.
                wake_ms = _int_in(record)
                later = bisect_left(times_ms, wake_ms, index + 1)
                if later < len(records):
                    turns[name] = (records[later].number - 0.25, wake_ms)
        return turns

    def take(self, name: str) -> StepRecord | None:
        """Return the record of a step that the job asks for, and forget it."""
        return self.steps.pop(name, None)

    def new_row(self, status: str, fingerprint: int, value: bytes, others: tuple[object, ...] = ()) -> bytes:
        """Return an encoded StepRecord with the next number. ``others`` are its fields after ``value``."""
        self.number += 1
        self.size_bytes += len(value)
        first = (status, self.number, fingerprint, self._attempt.writer.clock.unix_ms(), value)
        return encode(first + others)

    def save_result(self, name: str, row: bytes) -> Awaitable[None]:
        """Commit the end of a step that has a function."""
        if self.unsaved or self.tries:
            self.forget_tries(name)
            return self.save({name: row})
        return self._attempt.call(SAVE, (encode_name(name), row))

    def save_tries(self, name: str, fingerprint: int, tries: Tries) -> Awaitable[None]:
        """Commit that a try has failed, in place of the step's earlier tries."""
        earlier = self.tries.pop(name, None)
        if earlier is not None:
            self.size_bytes -= len(earlier.value)
        row = self.new_row("tries", fingerprint, encode(tuple(tries)))
        self.tries[name] = StepRecord.of(row)
        self.tries_counts[name] = tries.failed_count
        return self.save({row_name("tries", name): row})

    def forget_tries(self, name: str) -> None:
        """Note that a step is no longer being retried."""
        self.tries.pop(name, None)

    def save_later(self, name: str, row: bytes) -> None:
        self.unsaved[name] = row

    def has_unsaved_cancellation(self) -> bool:
        return any(name.startswith("\0") for name in self.unsaved)  # the other unsaved rows have their steps' names

    async def save(self, rows: dict[str, bytes]) -> None:
        """Commit rows, with the unsaved ones. Those stay unsaved until then, because this task may be cancelled."""
        if self.unsaved:
            self._saving = self._saving or asyncio.Lock()
            async with self._saving:  # else each step of a ``gather`` would write them all
                taken = dict(self.unsaved)
                if taken:
                    await self._commit(taken | rows)
                    self.unsaved = {name: row for name, row in self.unsaved.items() if taken.get(name) is not row}
                    return
        if rows:
            await self._commit(rows)

    def _commit(self, rows: dict[str, bytes]) -> Awaitable[None]:
        encoded = {encode_name(name): row for name, row in rows.items()}
        return self._attempt.call(SAVE_ALL, (encoded, self._retrying()))

    def _retrying(self) -> list[Any] | None:
        """Return what the job's record shows of retries: the step that has failed last, and its Tries."""
        if not self.tries:
            return None
        name, record = next(reversed(self.tries.items()))
        tries: Any = decode(record.value)
        return [encode_name(name).decode(errors="replace"), *tries]


def _int_in(record: StepRecord) -> int:
    number: Any = decode(record.value)
    return int(number)


# --- fingerprints


def fingerprint(arguments: tuple[Any, ...]) -> int:
    """Return the fingerprint of a step's arguments. It is never negative: such numbers mark sleeps and waits."""
    if PLAIN.issuperset(map(type, arguments)):
        try:
            return hash64(encode(arguments)) >> 1
        except EncodeError:
            pass  # the other arguments are compared below
    return hash64(without_newer_types(_canonical, arguments, DEPTH_MAX)) >> 1


def full_fingerprint(arguments: tuple[Any, ...]) -> int:
    """Return a fingerprint that includes arrays and buffers. It must not be stored."""
    return hash64(_canonical(arguments, DEPTH_MAX))


def _canonical(value: Any, depth: int) -> bytes:
    """Return bytes that are equal for equal values."""
    cls: Any = type(value)
    if not depth:
        return b""
    if cls is tuple or cls is list:
        return b"[" + b",".join([_canonical(each, depth - 1) for each in value]) + b"]"
    if cls is dict or cls is set or cls is frozenset:
        items = value.items() if cls is dict else value
        return b"{" + b",".join(sorted([_canonical(each, depth - 1) for each in items])) + b"}"
    try:
        encoded = encode(value)
    except EncodeError:
        return b"?"
    if cls in PLAIN or (defaults := _defaults(cls)) is None:
        return encoded
    fields = {name: _canonical(getattr(value, name, None), depth - 1) for name in defaults}
    for name, default in defaults.items():
        if default is not NO_DEFAULT and fields[name] == _canonical(default, depth - 1):
            del fields[name]
    return encode(sorted(fields.items()))


@lru_cache(CLASSES_MAX)
def _defaults(cls: Any) -> dict[str, Any] | None:
    """Return the default of each field of a dataclass, a NamedTuple or a pydantic model; None for another class."""
    if dataclasses.is_dataclass(cls):
        return {
            each.name: EMPTY.get(each.default_factory, NO_DEFAULT)
            if each.default is dataclasses.MISSING
            else each.default
            for each in dataclasses.fields(cls)
        }
    if hasattr(cls, "_field_defaults"):
        return {name: cls._field_defaults.get(name, NO_DEFAULT) for name in cls._fields}
    if hasattr(cls, "model_fields"):
        return {
            name: EMPTY.get(each.default_factory, NO_DEFAULT)
            if each.is_required() or each.default_factory
            else each.default
            for name, each in cls.model_fields.items()
        }
    return None
