"""Stored data of one worker, for its page in the dashboard. Reading it does not start the worker.

The result has only the types of JSON, so that a later release can add to it. Its size is bounded by the counts below
and the limits of shown_values.py. The queries go through the state writer, between two commits.
"""

import asyncio
import heapq
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from zmqcluster.core import decode
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.indexes.job_search import ALL_IDS
from zmqcluster.durable.jobs.listing import info_of_failed, job_rows, jobs_in
from zmqcluster.durable.jobs.record import FAILED, FailedJob, JobRecord, records_in
from zmqcluster.durable.jobs.row_format import StepRecord, step_name
from zmqcluster.durable.jobs.unstarted import Unstarted
from zmqcluster.durable.mail.letter import body_of, describe, short_id
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import LOG, ROWS, CollectionHead, heads_of
from zmqcluster.durable.state.state_format import (
    ALARMS,
    MARKS,
    REPEATS,
    RETRIES,
    TIMEOUTS,
    attempts_of,
    decode_or_keep,
    is_placeholder,
    noted_entries,
)
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import split_parts
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import Letter, RowStore, Stage
from zmqcluster.stores.store import Key, Saved
from zmqcluster.tools.monitoring.readable_state import is_internal
from zmqcluster.tools.monitoring.shown_values import ShownValues, sendable
from zmqcluster.tools.monitoring.workers.repair_commands import job_commands, letter_commands
from zmqcluster.tools.monitoring.workers.waiting_mail import known_start

Fields = dict[str, Any]

ROWS_SHOWN = 10  # of each Log and Table
JOBS_SHOWN = 10
LISTED_MAX = 50  # alarms, steps of a job, and letters


async def load_saved(key: Key) -> Saved:
    """Return the row of a worker. It waits while the store is unreachable."""
    loaded: asyncio.Future[Saved] = asyncio.get_running_loop().create_future()
    current_writer().load(key, loaded)
    saved = await loaded
    return saved._replace(state=None) if is_placeholder(saved.state) else saved


async def saved_worker(key: Key, values: ShownValues) -> Fields:
    """Return the last commit of a worker, and its mail. ``size_bytes`` is None if it has no state.

    Raises:
        DecodeError: the state is damaged.
    """
    saved, writer = await load_saved(key), current_writer()
    entries = {} if saved.state is None else noted_entries(saved.state)
    own = _decoded(entries, LIFE, ROWS, FAILED)
    alarms = [] if saved.state is None else saved_alarms(saved.state)
    found: Fields = {
        "size_bytes": None if saved.state is None else len(saved.state),
        "version": saved.version,
        "hidden_by": values.hidden_by,
        "attributes": [await _attribute(*each, values) for each in entries.items() if not is_internal(each[0])],
        "alarms": [each._asdict() for each in alarms[:LISTED_MAX]],
        "alarms_count": len(alarms),
        "collections": [],
        "jobs": [],
        "jobs_count": 0,
        "mail": [],
        "has_more_mail": False,
    }
    if isinstance(store := writer.store, RowStore) and writer.stage is not Stage.NO_ROWS:
        reader = RowReader(store, key, own.get(LIFE, 0), writer.queries.ask)
        found["collections"] = [await _collection(reader, *each, values) for each in heads_of(own).items()]
        jobs, records = jobs_in(saved.state), records_in(saved.state)
        found["jobs"] = [await _job(reader, job, records[job.id], values) for job in jobs[:JOBS_SHOWN]]
        found["failed_jobs"] = await _failed_jobs(reader, values) if FAILED in own else []
        found["jobs_count"] = len(records) + sum(own.get(FAILED, {}).values())
        letters = await _query(lambda: _first_letters(store, key))
        found["mail"] = [await shown_letter(letter, values) for letter in letters[:LISTED_MAX]]
        found["has_more_mail"] = len(letters) > LISTED_MAX
    return found


async def _query[T](read: Callable[[], Awaitable[T]]) -> T:
    async def request(_: list[None]) -> list[T]:
        return [await read()]

    return await current_writer().queries.ask(request, None)


async def _attribute(name: str, encoded: bytes, values: ShownValues) -> Fields:
    await asyncio.sleep(0)
    return {"name": name, "size_bytes": len(encoded), "value": values.value(encoded, name)}


class SavedAlarm(NamedTuple):
    """An alarm, or a timeout of a state machine. After a failure ``due_ms`` is the time of its retry."""

    name: str
    due_ms: int
    first_due_ms: int
    every_ms: int | None
    failures: int
    losses: int


def saved_alarms(state: bytes) -> list[SavedAlarm]:
    """Return the alarms, and the timeouts without their content; the earliest first. Raises DecodeError."""
    entries = noted_entries(state)
    own = _decoded(entries, ALARMS, REPEATS, *RETRIES.values(), *MARKS.values())
    due = [(due_ms, name, ALARMS) for name, due_ms in own.get(ALARMS, {}).items()]
    parts = split_parts(entries[TIMEOUTS]) if TIMEOUTS in entries else []
    contents: Any = zip(map(decode_or_keep, parts[::2]), map(decode_or_keep, parts[1::2]), strict=True)
    due += [(each[0], name, TIMEOUTS) for name, each in contents if isinstance(each, tuple) and not is_internal(name)]
    repeats = own.get(REPEATS, {})
    alarms = []
    for due_ms, name, table in sorted(due):
        first_due_ms, failures = attempts_of(own, table, name, due_ms)
        every_ms = repeats[name][1] if table == ALARMS and name in repeats else None
        losses = _losses_of(own, table, name, due_ms)
        alarms.append(SavedAlarm(sendable(name), due_ms, first_due_ms, every_ms, failures, losses))
    return alarms


def _decoded(entries: dict[str, bytes], *names: str) -> Fields:
    return {name: decode_or_keep(entries[name]) for name in names if name in entries}


def _losses_of(own: Fields, table: str, name: str, due_ms: int) -> int:
    """Return how often the attempt of a timer was lost with its worker or node."""
    marked_ms, losses = own.get(MARKS[table], {}).get(name, (None, 0))[:2]
    return int(losses) if marked_ms == due_ms else 0


async def _collection(reader: RowReader, name: str, head: CollectionHead, values: ShownValues) -> Fields:
    """Return the size of a Log and its last items, or those of a Table and its first rows."""
    is_log = head.type == LOG
    count = head.end - head.start if is_log else await reader.count(head.collection, *head.key_range)
    rows = []
    if count and not values.hidden_by:
        page = await reader.page(head.collection, *head.key_range, ROWS_SHOWN, is_reversed=is_log)
        for encoded_key, value in sorted(page.items):
            row_key = head.decode_key(encoded_key)
            names = row_key if isinstance(row_key, tuple) else (row_key,)
            shown_key = str(row_key) if is_log else values.key(row_key, name)
            rows.append({"key": shown_key, "value": values.value(value, name, *names)})
            await asyncio.sleep(0)
    return {"name": name, "type": "Log" if is_log else "Table", "count": count, "start": head.start, "rows": rows}


async def _failed_jobs(reader: RowReader, values: ShownValues) -> list[Fields]:
    rows = (await reader.page(FAILED, *ALL_IDS, JOBS_SHOWN)).items
    failed = {job_id.decode(): FailedJob.of(row) for job_id, row in rows}
    return [await _job(reader, info_of_failed(job_id, job), job.record, values) for job_id, job in failed.items()]


def shown_job(key: Key, job: JobInfo, values: ShownValues) -> Fields:
    """Return a job without its arguments and steps."""
    plain = ("id", "name", "status", "attempt", "started_ms", "wake_ms", "failed_ms", "tries")
    has_text = job.error and not values.hidden_by
    return {
        **{name: getattr(job, name) for name in plain},
        "step": sendable(job.step),
        "signals": list(job.signals[:LISTED_MAX]),
        "limits": list(job.limits),
        "problem": values.error(job.problem),
        "error": values.error(f"{job.error_type}: {job.error}") if has_text else sendable(job.error_type),
        "commands": job_commands(key, job),
    }


async def _job(reader: RowReader, job: JobInfo, record: JobRecord, values: ShownValues) -> Fields:
    """Return a job with its last steps. Their rows are ordered by name, so all are read."""
    arguments, steps_count = None, 0
    last: list[tuple[int, str, StepRecord]] = []
    async for name, row in job_rows(reader, job.id, record):
        if not name:
            arguments = values.arguments(job.name, row)
            continue
        if (step := StepRecord.of(row)).status == "tries":  # the job itself has the last one
            continue
        steps_count += 1
        (heapq.heappush if len(last) < LISTED_MAX else heapq.heappushpop)(last, (step.number, name, step))
    return {
        **shown_job(reader.key, job, values),
        "arguments": arguments,
        "steps": [await _step(step_name(name, step), step, values) for _, name, step in sorted(last)],
        "steps_count": steps_count,
    }


async def _step(name: str, step: StepRecord, values: ShownValues) -> Fields:
    await asyncio.sleep(0)
    names = (name, name.rpartition(" (wait ")[0])  # a signal may have the name of a secret
    shown = values.value(step.value, *names) if step.status in ("done", "signal") else None
    if step.status == "failed":
        error: Any = decode(step.value)  # see durable/jobs/saved_errors.py
        shown = values.error(f"{re.split(r'[.:]', error[0][0])[-1]}: {error[1]}")
    return {
        "name": sendable(name),
        "status": step.status,
        "at_ms": step.at_ms,
        "size_bytes": len(step.value),
        "value": shown,
    }


async def _first_letters(store: RowStore, key: Key) -> list[Letter]:
    found = []
    async for letter in store.letters(*key):
        found.append(letter)
        if len(found) > LISTED_MAX:
            break
    return found


async def shown_letter(letter: Letter, values: ShownValues) -> Fields:
    await asyncio.sleep(0)
    found, sender, arguments = describe(letter), letter.sender, None
    with suppress(DecodeError):  # its problem says so
        # An Undelivered has the arguments for a method of its sender, whose class may be another.
        is_own = not found.is_undelivered or sender.kind == letter.to.kind
        arguments = values.arguments(found.method if is_own else "", body_of(letter).arguments)
    work = Unstarted.of(letter, wall_clock().unix_ms())
    start = known_start(work)
    return {
        "id": short_id(letter),
        "job": {"name": sendable(start.name), "id": work.job_id} if start else None,
        "status": work.status,
        "sender": None if is_internal(sender.kind) else {"kind": sender.kind, "key": sender.name},
        "method": found.method,
        "arguments": arguments,
        "is_undelivered": found.is_undelivered,
        "due_ms": found.sent_ms,
        "attempts": found.attempts,
        "retry_ms": found.retry_ms,
        "problem": values.error(found.problem),
        "commands": letter_commands(work),
    }
