"""Rules of expiry. Each looks at one state, and returns its next edit, or None if nothing is due.

Replies and outcomes are stored in generations, of which the current and the previous one are read. A rule ends the
current generation, marks that moment, and deletes the rows when the mark is old enough. Only the generations decide
what is read, never the marks, so each step leaves a state from which its server can continue.
"""

from __future__ import annotations

from functools import partial

from zmqcluster.otp.durable.expiry.failed_jobs import expire_failed_jobs
from zmqcluster.otp.durable.expiry.subject import EXPIRY, Edit, Subject
from zmqcluster.otp.durable.jobs.outcomes import KEPT_MS, outcome_key
from zmqcluster.otp.durable.jobs.record import ENDED
from zmqcluster.otp.durable.kept_replies import REPLIES_MAX, KeptReplies
from zmqcluster.otp.durable.pending_rows import WriteSet
from zmqcluster.otp.durable.reply_rows import Generations, position_of, prefix_of
from zmqcluster.otp.durable.rows.collection import unread_range
from zmqcluster.otp.durable.rows.garbage import DELETED_ROWS_MAX
from zmqcluster.otp.durable.rows.stored_format import GARBAGE
from zmqcluster.otp.durable.state_format import REPLIES
from zmqcluster.runtime.wall_clock import wall_clock

__all__ = ["next_edit"]


async def next_edit(subject: Subject) -> Edit | None:
    """Return the edit of the first rule that has one."""
    for rule in RULES:
        if (edit := await rule(subject)) is not None:
            return edit
    return None


async def _delete_garbage(subject: Subject) -> Edit | None:
    """It comes first, so that the other rules find no rows that they have discarded."""
    if GARBAGE not in subject.entries:
        return None
    collection, (start, end) = next(iter(subject.entries[GARBAGE].items()))
    rest, _ = unread_range(await subject.reader.page(collection, start, end, DELETED_ROWS_MAX), start, end)

    def edit(writes: WriteSet) -> None:
        if subject.entries.get(GARBAGE, {}).get(collection) == [start, end]:
            subject.put(GARBAGE, collection, [rest, end] if rest < end else None)
            writes.delete_range(collection, start, rest)

    return edit


# --- outcomes of jobs


async def _expire_outcomes(subject: Subject) -> Edit | None:
    if ENDED not in subject.entries:
        return None
    number = subject.entries[ENDED][0]
    if (mark := subject.mark_of(ENDED, number)) is not None:
        is_due = subject.time.elapsed_s_since(mark) * 1000 >= KEPT_MS
        return partial(_discard_outcomes, subject, number) if is_due else None
    first = await subject.reader.page(ENDED, b"", outcome_key(number + 1), 1)
    return partial(_mark_outcomes, subject, number, first.items[0][0] < outcome_key(number)) if first.items else None


def _mark_outcomes(subject: Subject, number: int, has_previous: bool, _: WriteSet) -> None:
    if subject.entries[ENDED][0] == number and not has_previous:
        subject.entries[ENDED] = [number + 1, wall_clock().unix_ms()]
    subject.put(EXPIRY, ENDED, [subject.entries[ENDED][0], subject.time.mark()])


def _discard_outcomes(subject: Subject, number: int, _: WriteSet) -> None:
    if subject.entries[ENDED][0] == number:
        subject.discard_below(ENDED, outcome_key(number))
        subject.put(EXPIRY, ENDED, None)


# --- replies of ``once``. They protect money, so only running time counts.


async def _expire_replies(subject: Subject) -> Edit | None:
    generations = Generations.of(subject.entries)
    if generations.kept_count <= REPLIES_MAX:
        return None
    if (mark := subject.mark_of(REPLIES, generations.number)) is None:
        return partial(_mark_replies, subject, generations.number, not generations.previous_count)
    if subject.time.running_s_since(mark) <= subject.window_s:
        return None
    if generations.count >= REPLIES_MAX:
        return partial(_mark_replies, subject, generations.number, True)
    return await _trim_replies(subject, generations)


def _mark_replies(subject: Subject, number: int, ends_generation: bool, _: WriteSet) -> None:
    generations = Generations.of(subject.entries)
    if generations.number != number:
        return
    if ends_generation:
        KeptReplies(subject.entries).record_dropped(generations.begin_next())
    if generations.deleted_count < generations.expired_count:
        subject.discard_below(REPLIES, prefix_of(generations.number - 1))
        generations.deleted_count = generations.expired_count
    generations.save(subject.entries)
    subject.put(EXPIRY, REPLIES, [generations.number, subject.time.mark(), prefix_of(generations.number - 1)])


async def _trim_replies(subject: Subject, generations: Generations) -> Edit | None:
    """Go through the previous generation once, and delete what is known not to be among the last REPLIES_MAX."""
    number, mark, start = subject.entries[EXPIRY][REPLIES][:3]
    if start >= (end := prefix_of(number)):
        return None
    page = await subject.reader.page(REPLIES, start, end, DELETED_ROWS_MAX)
    expired = [key for key, value in page.items if 0 < position_of(value) <= generations.kept_count - REPLIES_MAX]
    rest, _ = unread_range(page, start, end)

    def edit(writes: WriteSet) -> None:
        for key in expired:
            writes.put(REPLIES, key, None)
        if expired:
            KeptReplies(subject.entries).record_dropped(generations.previous_stamp)
        subject.put(EXPIRY, REPLIES, [number, mark, rest])

    return edit


RULES = (_delete_garbage, _expire_outcomes, _expire_replies, expire_failed_jobs)
