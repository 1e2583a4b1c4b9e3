"""The rule for failed jobs. They may stand for money, so only running time counts.

    "zc.expiry"   {"zc.jobs.failed": [[number, mark, cursor], ...]}

The failures of a worker are numbered, and a checkpoint says that those up to a number had happened at its mark. When
the first checkpoint is old enough, its cursor goes through the rows once. Until then a sweep reads none.
"""

from __future__ import annotations

import asyncio
import logging
import math
from functools import partial
from typing import Any

from zmqcluster.otp.durable.expiry.subject import EXPIRY, Edit, Subject
from zmqcluster.otp.durable.jobs.record import FAILED, FAILURES, JOBS, FailedJob, row_range
from zmqcluster.otp.durable.pending_rows import WriteSet
from zmqcluster.otp.durable.rows.collection import unread_range
from zmqcluster.otp.durable.rows.garbage import DELETED_ROWS_MAX

__all__ = ["expire_failed_jobs"]

log = logging.getLogger("zmqcluster.durable")

EXPIRED = "%s %r: failed jobs are deleted after keep_failed_jobs_s, and can no longer be retried: %s"
CHECKPOINTS_COUNT = 8  # in one period
READ_JOBS_MAX = 100  # for one edit
END = b"\xff"  # ids are ASCII


async def expire_failed_jobs(subject: Subject) -> Edit | None:
    if FAILED not in subject.entries or subject.keep_failed_s == math.inf:
        return None
    if checkpoints := _checkpoints(subject):
        if subject.time.running_s_since(checkpoints[0][1]) > subject.keep_failed_s:
            return await _delete_next(subject, checkpoints[0])
        number, mark = checkpoints[-1][:2]
        is_recent = subject.time.running_s_since(mark) < subject.keep_failed_s / CHECKPOINTS_COUNT
        if is_recent or number == subject.entries.get(FAILURES, 0):
            return None
    return partial(_add_checkpoint, subject)


def _checkpoints(subject: Subject) -> list[list[Any]]:
    return [each for each in subject.entries.get(EXPIRY, {}).get(FAILED, ()) if subject.time.knows(each[1])]


def _add_checkpoint(subject: Subject, _: WriteSet) -> None:
    checkpoint = [subject.entries.get(FAILURES, 0), subject.time.mark(), b""]
    _save(subject, [*_checkpoints(subject), checkpoint])


def _save(subject: Subject, checkpoints: list[list[Any]]) -> None:
    subject.put(EXPIRY, FAILED, checkpoints if checkpoints and FAILED in subject.entries else None)


def _removed_count(subject: Subject) -> int:
    """While it stays the same, no failed job was retried or discarded."""
    return int(subject.entries.get(FAILURES, 0) - sum(subject.entries.get(FAILED, {}).values()))


async def _delete_next(subject: Subject, checkpoint: list[Any]) -> Edit | None:
    if subject.is_writing(FAILED):  # the read would not show that
        return None
    (number, mark, start), removed_count = checkpoint[:3], _removed_count(subject)
    expired, rest = await _read_expired(subject, number, start)

    def edit(writes: WriteSet) -> None:
        if _removed_count(subject) != removed_count:
            return
        for key, job in expired.items():
            writes.put(FAILED, key, None)
            if job.record.has_stored_rows:
                writes.delete_range(JOBS, *row_range(key.decode()))
            count = subject.entries.get(FAILED, {}).get(job.record.name, 0) - 1
            subject.put(FAILED, job.record.name, count if count > 0 else None)
        if expired:
            jobs = ", ".join(f"{job.record.name} {key.decode()}" for key, job in expired.items())
            writes.callbacks.append(partial(log.warning, EXPIRED, *subject.reader.key, jobs))
        _save(subject, ([[number, mark, rest]] if rest < END else []) + _checkpoints(subject)[1:])

    return edit


async def _read_expired(subject: Subject, number: int, start: bytes) -> tuple[dict[bytes, FailedJob], bytes]:
    """Return as many jobs as one commit should delete, and the key at which to continue."""
    page = await subject.reader.page(FAILED, start, END, READ_JOBS_MAX)
    jobs = {key: job for key, row in page.items if (job := FailedJob.of(row)).number <= number}
    with_rows, rows_count = [key for key, job in jobs.items() if job.record.has_stored_rows], 0
    counts = await asyncio.gather(*[subject.reader.count(JOBS, *row_range(key.decode())) for key in with_rows])
    for key, count in zip(with_rows, counts, strict=True):
        if rows_count >= DELETED_ROWS_MAX:
            return {each: job for each, job in jobs.items() if each < key}, key
        rows_count += count
    return jobs, unread_range(page, start, END)[0]
