"""Jobs, stored letters, Logs and Tables for people to read, without the classes of the program."""

import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from zmqcluster.durable.alarms import time_of
from zmqcluster.durable.indexes.job_search import JobFilter, jobs_of_worker, shown_status
from zmqcluster.durable.jobs.listing import info_of, info_of_failed, inline_rows, with_steps
from zmqcluster.durable.jobs.outcomes import EndedJob
from zmqcluster.durable.jobs.record import FAILED, FailedJob, records_in
from zmqcluster.durable.jobs.row_format import row_range
from zmqcluster.durable.mail.letter import body_of, describe, short_id
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import LOG, ROWS, CollectionHead, heads_of
from zmqcluster.durable.state.state_format import JOBS, entry_of
from zmqcluster.errors import DecodeError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import Letter, RowStore
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.monitoring.readable_state import readable_value, shown
from zmqcluster.tools.monitoring.shown_values import masked

RESULT_LENGTH_MAX = 200  # of a job's result in the text; --json has the whole result
LAST_MS = 253_402_300_799_000  # the last time that a datetime can have

LAST_COUNT = 3  # items in an overview
DAMAGED = (DecodeError, AttributeError, TypeError, ValueError)


# --- jobs


def readable_jobs(jobs: Sequence[JobInfo]) -> dict[str, Any]:
    """Return the field ``jobs`` of a line of ``states``; nothing if there are none."""
    return {"jobs": [_fields(job) for job in jobs]} if jobs else {}


def _fields(job: JobInfo) -> dict[str, Any]:
    fields = {"id": job.id, "name": job.name, "status": job.status, "steps": [step.name for step in job.steps]}
    details = ("signals", "limits", "step", "tries", "error_type", "error", "problem")
    return fields | {name: value for name in details if (value := getattr(job, name))}


async def jobs_with_steps(store: Store, key: Key, state: bytes | None) -> list[JobInfo]:
    """Return the unfinished and failed jobs of a state. Raises DecodeError, OSError."""
    return [await job.with_steps() async for job in jobs_of_worker(store, key, state, JobFilter())]


def jobs_with_rows(state: bytes, rows: Sequence[tuple[str, bytes, bytes]]) -> list[JobInfo]:
    """As ``jobs_with_steps``, for a state whose ``rows`` are all at hand. Raises DecodeError."""
    found = [(info_of(job_id, record), inline_rows(record)) for job_id, record in records_in(state).items()]
    failed = {key.decode(): FailedJob.of(row) for collection, key, row in rows if collection == FAILED}
    found += [(info_of_failed(job_id, job), inline_rows(job.record)) for job_id, job in failed.items()]
    by_prefix = {row_range(job.id)[0]: steps for job, steps in found}
    for collection, key, row in rows:
        job_id, slash, name = key.partition(b"/")
        if collection == JOBS and job_id + slash in by_prefix:
            by_prefix[job_id + slash][name.decode(errors="surrogatepass")] = row
    return [with_steps(job, steps.items()) for job, steps in found]


def job_lines(key: str, job: JobInfo) -> list[str]:
    """Return what the command ``jobs`` prints."""
    facts = [f"step {job.step!r}, tries: {job.tries}"] if job.step else []
    facts += [f"waits for {name!r}" for name in job.signals]
    facts += [f"waits for the limit {name!r}" for name in job.limits]
    if job.status == "suspended" and not job.signals and not job.limits:
        facts.append("waits for another job")
    due_ms = None if job.limits and job.status == "suspended" else job.wake_ms  # a job would only ask its limit again
    times = {"failed": job.failed_ms} if job.failed_ms else {"started": job.started_ms, "due": due_ms}
    facts += [f"{name} {_time(at_ms)}" for name, at_ms in times.items() if at_ms is not None]
    details = [job.problem, job.error_type and f"{job.error_type}: {job.error}"]
    details += [f"before a retry, {_time(at_ms)}: {name}: {text}" for at_ms, name, text in job.earlier_errors]
    details += [f"{_time(step.at_ms)}  {step.status:9}  {step.name!r}" for step in job.steps]
    return _lines(key, job, facts, details)


def unstarted_lines(key: str, job: JobInfo, message_id: str) -> list[str]:
    """As ``job_lines``, for a job that is still a letter."""
    facts = ["not started", f"message {message_id}"]
    if job.status != "cancelled":
        facts.append(f"due {_time(job.wake_ms or job.started_ms)}")
    return _lines(key, job, facts, [job.problem])


def ended_fields(job: EndedJob) -> dict[str, Any]:
    """Return what the JSON of an ended job has beside its JobInfo. Secrets in its result are masked."""
    fields: dict[str, Any] = {"ended_ms": job.ended_ms}
    if job.result is not None:
        try:
            fields["result"] = shown(masked(readable_value(job.result)))
        except (DecodeError, TypeError, ValueError, RecursionError) as error:  # its text may show a secret
            fields["result"] = f"<unreadable: {type(error).__name__}>"
    return fields


def ended_lines(key: str, job: JobInfo, fields: dict[str, Any]) -> list[str]:
    """As ``job_lines``, for a job that has ended, with its ``ended_fields``."""
    facts = ["its times were not kept"]
    if fields["ended_ms"] is not None:
        began = f"started {_time(job.started_ms)}" if job.attempt else "never ran"
        facts = [began, f"ended {_time(fields['ended_ms'])}", f"attempts: {job.attempt}"]
    details = []
    if job.error_type:
        place = f" of step {job.step!r}, failed tries: {job.tries}" if job.step else ""
        details.append(f"last error{place}: {job.error_type}: {job.error}")
    if "result" in fields:
        text = json.dumps(fields["result"], ensure_ascii=False)
        details.append(f"result: {text[:RESULT_LENGTH_MAX]}{'...' * (len(text) > RESULT_LENGTH_MAX)}")
    return _lines(key, job, facts, details)


def _lines(key: str, job: JobInfo, facts: list[str], details: list[str]) -> list[str]:
    head = f"{key!r}  {job.id}  {job.name}  {shown_status(job.status)}  {', '.join(facts)}"
    return [head, *(f"    {each}" for each in details if each)]


def _time(unix_ms: int) -> str:
    return f"{datetime.fromtimestamp(min(unix_ms, LAST_MS) // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


# --- letters


def readable_letter(letter: Letter, now_ms: int) -> dict[str, Any]:
    """Return ``values_of_letter`` as values of JSON."""
    return {name: shown(value) for name, value in values_of_letter(letter, now_ms).items()}


def values_of_letter(letter: Letter, now_ms: int) -> dict[str, Any]:
    """Return the fields of a letter. ``arguments`` and ``keywords`` are None if it is malformed."""
    found, sender = describe(letter), letter.sender
    arguments = keywords = None
    with suppress(DecodeError, TypeError, ValueError):  # the letter is malformed, and its ``problem`` says so
        arguments, keywords, *_ = readable_value(body_of(letter).arguments)
    is_delayed = found.status == "pending" and (letter.due_ms or 0) > now_ms
    return {
        "id": short_id(letter),
        "status": "delayed" if is_delayed else found.status,
        "sender": None if sender.kind.startswith("zc.") else {"kind": sender.kind, "name": sender.name},
        "method": found.method,
        "arguments": arguments,
        "keywords": keywords,
        "is_undelivered": found.is_undelivered,
        "due": _letter_time(found.sent_ms),
        "attempts": found.attempts,
        "retry": _letter_time(found.retry_ms) if found.retry_ms else None,
        "problem": found.problem,
    }


def _letter_time(unix_ms: int) -> str:
    try:
        return time_of(unix_ms).strftime("%Y-%m-%dT%H:%M:%SZ")
    except OverflowError:
        return f"{unix_ms} ms"


# --- Logs and Tables


class ReadableRows:
    """``attributes`` are the Logs and Tables of ``state`` by name; none if it is damaged."""

    def __init__(self, state: bytes) -> None:
        self.attributes: dict[str, CollectionHead] = {}
        with suppress(*DAMAGED):
            self.attributes = heads_of({ROWS: entry_of(state, ROWS) or {}})
        self._collections = {head.collection: (name, head, *head.key_range) for name, head in self.attributes.items()}

    def summaries(self) -> dict[str, dict[str, Any]]:
        """Return what the state alone says of each attribute."""
        return {
            name: {"$class": "Log", "count": head.end - head.start, "start": head.start}
            if head.type == LOG
            else {"$class": "Table"}
            for name, head in self.attributes.items()
        }

    async def overviews(self, store: RowStore, key: Key, life: int) -> dict[str, dict[str, Any]]:
        """Return the summaries with the size and the last items; those of a Table are pairs of key and value."""
        found, reader = self.summaries(), RowReader(store, key, life)
        for name, head in self.attributes.items():
            page = await reader.page(head.collection, *head.key_range, LAST_COUNT, is_reversed=True)
            last = [self.fields_of(head.collection, *row) for row in reversed(page.items)]
            if head.type == LOG:
                found[name]["last"] = [each.get("value") for each in last]
            else:
                found[name]["count"] = await reader.count(head.collection, *head.key_range)
                found[name]["last"] = [[each.get("key"), each.get("value")] for each in last]
        return found

    def fields_of(self, collection: str, key: bytes, value: bytes) -> dict[str, Any]:
        """Return ``values_of`` a row, as values of JSON."""
        return {name: shown(each) for name, each in self.values_of(collection, key, value).items()}

    def values_of(self, collection: str, key: bytes, value: bytes) -> dict[str, Any]:
        """Return attribute, key and value of a row; nothing if it is internal, damaged, or waits for its deletion."""
        if (known := self._collections.get(collection)) is None or not known[2] <= key < known[3]:
            return {}
        name, head = known[:2]
        try:
            return {"attribute": name, "key": head.decode_key(key), "value": readable_value(value)}
        except DAMAGED:
            return {}
