"""Work that is accepted and has not started: the letters in the store that no worker has handled yet.

A *letter* is a stored message to a worker. ``pay.start.enqueue(...)`` stores the letter "pay.start", and the job has no
record until its worker handles that. Such a letter is a *start*. Any other letter stands for accepted work too, and its
handler may start a job. Reading them needs only the store: no node, and no class of the program.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from typing import NamedTuple

from zmqcluster.core import hash64
from zmqcluster.durable.mail.letter import describe, short_id
from zmqcluster.stores.row_store import Letter, RowStore
from zmqcluster.stores.store import Key

__all__ = ["Unstarted", "UnstartedCounts", "count_unstarted", "job_id_of", "unstarted_work"]

START = ".start"  # follows the name of a job in the method of its start
BEHIND = "it waits behind the message {} of the same sender: {}"


class Unstarted(NamedTuple):
    """A letter that no worker has handled. Times are Unix times. The texts are the user's, and are not escaped.

    Attributes:
        method: such as "pay.start" or "credit"; empty if the letter is malformed.
        status: "pending" if it is due, and only needs its worker; "delayed" until ``due_ms``; "retrying" after an
            error, or until its worker has room; "waiting", which people see as held, for a release that can handle it
            or the letter before it; "parked" for an operator.
        due_ms: when it was sent, or when its delay ends.
        retry_ms: of its next attempt; 0 if none is scheduled.
        problem: why it is not handled; empty if nothing is known to be wrong.
    """

    letter: Letter
    method: str
    status: str
    due_ms: int
    attempts: int
    retry_ms: int
    problem: str

    @property
    def key(self) -> Key:
        return self.letter.to

    @property
    def job_name(self) -> str:
        """The name of the job if this is a start, and otherwise ""."""
        return self.method.removesuffix(START) if self.method.endswith(START) else ""

    @property
    def job_id(self) -> str:
        return job_id_of(self.letter)

    def overdue_ms(self, now_ms: int) -> int:
        """Return for how long it has been due."""
        return max(0, now_ms - self.due_ms)


def job_id_of(letter: Letter) -> str:
    """Return the id of the job that a letter starts."""
    return hash64(letter.id).to_bytes(8).hex()


async def unstarted_work(store: RowStore, kind: str, now_ms: int, name: str | None = None) -> AsyncIterator[Unstarted]:
    """Iterate over the letters to a kind, or to one worker: those of a worker together, in their order of delivery.

    The store reads a page at a time, so a caller that stops early pays only for what it has seen. Raises OSError.
    """
    inbox: Key | None = None
    blockers: dict[Key, Unstarted] = {}  # by sender: the letter that holds back its later ones in this inbox
    async for letter in store.letters(kind, name):
        if letter.to != inbox:
            inbox = letter.to
            blockers = {}
        work = _unstarted(letter, now_ms)
        blocker = blockers.get(letter.sender)
        if blocker is None and work.status in ("retrying", "waiting"):
            blockers[letter.sender] = work
        elif blocker is not None and work.status == "pending":
            problem = BEHIND.format(short_id(blocker.letter), blocker.problem)
            work = work._replace(status="waiting" if blocker.status == "waiting" else "pending", problem=problem)
        yield work


def _unstarted(letter: Letter, now_ms: int) -> Unstarted:
    found = describe(letter)
    is_delayed = found.status == "pending" and (letter.due_ms or 0) > now_ms
    status = "delayed" if is_delayed else found.status
    method = f"Undelivered({found.method})" if found.is_undelivered else found.method
    return Unstarted(letter, method, status, found.sent_ms, found.attempts, found.retry_ms, found.problem)


class UnstartedCounts(NamedTuple):
    """The letters to a kind, as far as they were read. Without ``is_complete`` the counts are lower bounds.

    Attributes:
        counts: by method and status.
        oldest: by status, the letter that has been due for longest, or will be due first.
    """

    counts: Counter[tuple[str, str]]
    oldest: dict[str, Unstarted]
    is_complete: bool


async def count_unstarted(store: RowStore, kind: str, now_ms: int, read_max: int) -> UnstartedCounts:
    """Count the first ``read_max`` letters to a kind. Raises OSError."""
    counts = Counter[tuple[str, str]]()
    oldest: dict[str, Unstarted] = {}
    read_count = 0
    async for work in unstarted_work(store, kind, now_ms):
        if read_count == read_max:
            return UnstartedCounts(counts, oldest, is_complete=False)
        read_count += 1
        counts[work.method, work.status] += 1
        if work.status not in oldest or work.due_ms < oldest[work.status].due_ms:
            oldest[work.status] = work
    return UnstartedCounts(counts, oldest, is_complete=True)
