"""The rules by which rows expire: the replies of ``once``, the outcomes of jobs, and failed jobs.

A *rule* looks at one state, the *subject*, and returns its next *edit*, or None if nothing is due. An edit is one
commit: it changes internal entries of the state, and deletes a bounded number of rows. The *sweep*, a background walk
over all states of a kind, applies edits until no rule has one. A further sort of rows needs a function in ``RULES``.

Rows carry no time. One sweep stores a *mark*, which is the present moment of the kind's stored clock, and a later sweep
deletes the rows that are older than the mark. So expiry adds nothing to the wake time of a state, and starts no server.
All rules count *running time*, which has certainly passed since a mark, whatever the wall clocks say. The marks are in
the entry "zc.expiry":

    {ENDED:   [generation, mark],
     REPLIES: [generation, mark, the key at which trimming continues],
     FAILED:  [[number of a failure, mark, the key at which deletion continues], ...]}

Replies and outcomes are stored in numbered *generations*, of which the current and the previous one are read. A rule
ends the current generation, marks that moment, and deletes the older rows when the mark is old enough. Only the
generations decide what is read, never the marks, so each edit leaves a state from which its server can continue. A mark
holds only for its own generation, because the server may have begun others and left the entry unchanged.

Failures have no generations, but they are numbered. A *checkpoint* says that those up to its number had happened at its
mark. When the first checkpoint is old enough, the rule goes through the rows once. Until then a sweep reads none.

*Garbage* is a range of rows that is no longer read, and that is deleted a page at a time.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from zmqcluster.durable.cleanup.sweep_clock import Mark, SweepTime
from zmqcluster.durable.commit.pending_rows import WriteSet
from zmqcluster.durable.jobs.outcomes import KEPT_MS, outcome_key
from zmqcluster.durable.jobs.record import ENDED, FAILED, FAILURES, FailedJob
from zmqcluster.durable.jobs.row_format import row_range
from zmqcluster.durable.once.kept_replies import REPLIES_MAX, KeptReplies
from zmqcluster.durable.once.reply_rows import Generations, position_of, prefix_of
from zmqcluster.durable.rows.collection import RowReader, unread_range
from zmqcluster.durable.rows.garbage import DELETED_ROWS_MAX
from zmqcluster.durable.rows.stored_format import GARBAGE
from zmqcluster.durable.state.state_format import EXPIRY, JOBS, REPLIES
from zmqcluster.runtime.wall_clock import wall_clock

log = logging.getLogger("zmqcluster.durable")

CHECKPOINTS_COUNT = 8  # in one period of ``keep_failed_jobs_s``
READ_JOBS_MAX = 100  # failed jobs that are read for one edit
AFTER_ALL_IDS = b"\xff"  # the ids of jobs are ASCII
EXPIRED = "%s %r: failed jobs are deleted after keep_failed_jobs_s, and can no longer be retried: %s"

# The handlers of an awake server may run between a rule and its edit, so an edit first checks what it relies on.
Edit = Callable[[WriteSet], None]


@dataclass
class Subject:
    """One state as the rules see it, whether its server is awake or sleeps."""

    entries: dict[str, Any]  # the internal entries of the state, which an edit changes in place
    reader: RowReader
    time: SweepTime
    window_s: float  # the ``once_window_s`` of its class
    keep_failed_s: float  # the ``keep_failed_jobs_s`` of its class
    is_writing: Callable[[str], bool] = lambda _: False  # whether a running handler has written to a collection

    def mark_of(self, collection: str, generation: int) -> Mark | None:
        """Return a moment after which no earlier generation has got a row, if such a moment is stored."""
        stored = self.entries.get(EXPIRY, {}).get(collection)
        if stored and stored[0] == generation and self.time.knows(stored[1]):
            mark: Mark = stored[1]
            return mark
        return None

    def put(self, entry: str, name: str, value: Any) -> None:
        """Set an item of an entry that is a dict. None removes the item, and an empty entry is removed too."""
        items = self.entries.setdefault(entry, {})
        if value is None:
            items.pop(name, None)
        else:
            items[name] = value
        if not items:
            del self.entries[entry]

    def discard_below(self, collection: str, end: bytes) -> None:
        """Make the rows of a collection before the key ``end`` garbage."""
        self.put(GARBAGE, collection, [b"", end])


async def next_edit(subject: Subject) -> Edit | None:
    """Return the edit of the first rule that has one."""
    for rule in RULES:
        edit = await rule(subject)
        if edit is not None:
            return edit
    return None


# --- garbage


async def _delete_garbage(subject: Subject) -> Edit | None:
    """Delete a page of garbage. This rule comes first, so that the others find no rows that they have discarded."""
    if GARBAGE not in subject.entries:
        return None
    collection, (start, end) = next(iter(subject.entries[GARBAGE].items()))
    page = await subject.reader.page(collection, start, end, DELETED_ROWS_MAX)
    rest, _ = unread_range(page, start, end)

    def edit(writes: WriteSet) -> None:
        if subject.entries.get(GARBAGE, {}).get(collection) == [start, end]:
            subject.put(GARBAGE, collection, [rest, end] if rest < end else None)
            writes.delete_range(collection, start, rest)

    return edit


# --- the outcomes of jobs


async def _expire_outcomes(subject: Subject) -> Edit | None:
    """Mark the outcomes that a state has. Discard them when KEPT_MS of running time have passed."""
    if ENDED not in subject.entries:
        return None
    generation = subject.entries[ENDED][0]
    mark = subject.mark_of(ENDED, generation)
    if mark is not None:
        if subject.time.running_s_since(mark) * 1000 < KEPT_MS:
            return None
        return partial(_discard_outcomes, subject, generation)
    first = await subject.reader.page(ENDED, b"", outcome_key(generation + 1), 1)
    if not first.items:
        return None
    first_key, _ = first.items[0]
    has_previous = first_key < outcome_key(generation)
    return partial(_mark_outcomes, subject, generation, has_previous)


def _mark_outcomes(subject: Subject, generation: int, has_previous: bool, _: WriteSet) -> None:
    """A generation may end only if the previous one is empty, because those outcomes would no longer be read."""
    if subject.entries[ENDED][0] == generation and not has_previous:
        subject.entries[ENDED] = [generation + 1, wall_clock().unix_ms()]
    subject.put(EXPIRY, ENDED, [subject.entries[ENDED][0], subject.time.mark()])


def _discard_outcomes(subject: Subject, generation: int, _: WriteSet) -> None:
    if subject.entries[ENDED][0] == generation:
        subject.discard_below(ENDED, outcome_key(generation))
        subject.put(EXPIRY, ENDED, None)


# --- the replies of ``once``


async def _expire_replies(subject: Subject) -> Edit | None:
    """Delete the replies that are older than ``once_window_s``. The last REPLIES_MAX always stay."""
    generations = Generations.of(subject.entries)
    if generations.kept_count <= REPLIES_MAX:
        return None
    mark = subject.mark_of(REPLIES, generations.number)
    if mark is None:
        is_previous_empty = not generations.previous_count
        return partial(_mark_replies, subject, generations.number, ends_generation=is_previous_empty)
    if subject.time.running_s_since(mark) <= subject.window_s:
        return None
    if generations.count >= REPLIES_MAX:  # the current generation has the last ones, so the previous one can go
        return partial(_mark_replies, subject, generations.number, ends_generation=True)
    return await _trim_replies(subject, generations)


def _mark_replies(subject: Subject, generation: int, _: WriteSet, *, ends_generation: bool) -> None:
    generations = Generations.of(subject.entries)
    if generations.number != generation:
        return
    if ends_generation:
        KeptReplies(subject.entries).record_dropped(generations.begin_next())
    previous_start = prefix_of(generations.number - 1)
    if generations.deleted_count < generations.expired_count:
        subject.discard_below(REPLIES, previous_start)
        generations.on_expired_deleted()
    generations.save(subject.entries)
    subject.put(EXPIRY, REPLIES, [generations.number, subject.time.mark(), previous_start])


async def _trim_replies(subject: Subject, generations: Generations) -> Edit | None:
    """Go through the previous generation once, and delete what is known not to be among the last REPLIES_MAX."""
    generation, mark, start = subject.entries[EXPIRY][REPLIES][:3]
    end = prefix_of(generation)
    if start >= end:
        return None
    page = await subject.reader.page(REPLIES, start, end, DELETED_ROWS_MAX)
    last_expired = generations.kept_count - REPLIES_MAX
    expired = [key for key, value in page.items if 0 < position_of(value) <= last_expired]
    rest, _ = unread_range(page, start, end)

    def edit(writes: WriteSet) -> None:
        for key in expired:
            writes.put(REPLIES, key, None)
        if expired:
            KeptReplies(subject.entries).record_dropped(generations.previous_stamp)
        subject.put(EXPIRY, REPLIES, [generation, mark, rest])

    return edit


# --- failed jobs


async def _expire_failed_jobs(subject: Subject) -> Edit | None:
    """Delete the failed jobs of a checkpoint that is older than ``keep_failed_jobs_s``, or add a checkpoint."""
    if FAILED not in subject.entries or subject.keep_failed_s == math.inf:
        return None
    checkpoints = _checkpoints(subject)
    if checkpoints:
        first_mark = checkpoints[0][1]
        if subject.time.running_s_since(first_mark) > subject.keep_failed_s:
            return await _delete_failed_jobs(subject, checkpoints[0])
        last_number, last_mark = checkpoints[-1][:2]
        is_recent = subject.time.running_s_since(last_mark) < subject.keep_failed_s / CHECKPOINTS_COUNT
        has_new_failures = last_number != subject.entries.get(FAILURES, 0)
        if is_recent or not has_new_failures:
            return None
    return partial(_add_checkpoint, subject)


def _checkpoints(subject: Subject) -> list[list[Any]]:
    """Return the checkpoints, the oldest first. Those with the clock of another store are left out."""
    return [each for each in subject.entries.get(EXPIRY, {}).get(FAILED, ()) if subject.time.knows(each[1])]


def _add_checkpoint(subject: Subject, _: WriteSet) -> None:
    checkpoint = [subject.entries.get(FAILURES, 0), subject.time.mark(), b""]
    _save_checkpoints(subject, [*_checkpoints(subject), checkpoint])


def _save_checkpoints(subject: Subject, checkpoints: list[list[Any]]) -> None:
    are_needed = bool(checkpoints) and FAILED in subject.entries
    subject.put(EXPIRY, FAILED, checkpoints if are_needed else None)


def _removed_count(subject: Subject) -> int:
    """Return how many failed jobs are gone. While this stays the same, none was retried or discarded."""
    return int(subject.entries.get(FAILURES, 0) - sum(subject.entries.get(FAILED, {}).values()))


async def _delete_failed_jobs(subject: Subject, checkpoint: list[Any]) -> Edit | None:
    """Return an edit that deletes the next failed jobs of the first checkpoint, with the rows of their steps."""
    if subject.is_writing(FAILED):  # the read would not show what the running handler has written
        return None
    number, mark, start = checkpoint[:3]
    removed_count = _removed_count(subject)
    expired, rest = await _read_expired_jobs(subject, number, start)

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
        checkpoints = _checkpoints(subject)[1:]
        if rest < AFTER_ALL_IDS:
            checkpoints.insert(0, [number, mark, rest])
        _save_checkpoints(subject, checkpoints)

    return edit


async def _read_expired_jobs(subject: Subject, number: int, start: bytes) -> tuple[dict[bytes, FailedJob], bytes]:
    """Return as many jobs up to failure ``number`` as one commit should delete, and the key at which to continue."""
    page = await subject.reader.page(FAILED, start, AFTER_ALL_IDS, READ_JOBS_MAX)
    failed = {key: FailedJob.of(row) for key, row in page.items}
    expired = {key: job for key, job in failed.items() if job.number <= number}
    with_rows = [key for key, job in expired.items() if job.record.has_stored_rows]
    counts = await asyncio.gather(*[subject.reader.count(JOBS, *row_range(key.decode())) for key in with_rows])
    rows_count = 0
    for key, count in zip(with_rows, counts, strict=True):
        if rows_count >= DELETED_ROWS_MAX:
            return {each: job for each, job in expired.items() if each < key}, key
        rows_count += count
    rest, _ = unread_range(page, start, AFTER_ALL_IDS)
    return expired, rest


RULES = (_delete_garbage, _expire_outcomes, _expire_replies, _expire_failed_jobs)
