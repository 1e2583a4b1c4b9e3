"""Work that is accepted and has not started: the letters in the store that no worker has handled yet.

A *letter* is a stored message to a worker. ``pay.start.enqueue(...)`` stores the letter "pay.start", and the job has no
record until its worker handles that. Such a letter is a *start*. Any other letter stands for accepted work too, and its
handler may start a job. Reading them needs only the store: no node, and no class of the program.

The first job that a letter's handler starts has its id from the letter, so one id names it from the enqueue to its end.

To cancel such a job, its letter is replaced by a *cancellation*, which has another id. The store refuses the commit of
a worker that consumes a letter that is gone, so either the job has started and the replacement fails, or the job never
runs. The worker turns the cancellation into the job's outcome.

A cancellation uses up the idempotency key of its letter, unless that is a *duplicate*: an earlier letter of the inbox
has the same method and key. The cancellation may overtake that letter, whose job must still start.
"""

from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from zmqcluster.core import hash64
from zmqcluster.durable.mail.letter import Body, body_of, describe, letter_id, new_body, short_id, time_of
from zmqcluster.durable.state.state_format import SENT
from zmqcluster.errors import DecodeError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import Letter, RowStore
from zmqcluster.stores.store import Key
from zmqcluster.support.secret_text import masked_text

REPAIR = "@job repair"  # the typed method for an operator's commands
CANCELLER = "zc.cancelled"  # the kind of a cancellation's sender, whose name is that of the job
ORIGINAL = "cancelled"  # the entry of a cancellation's body that has the body of the letter
DUPLICATE = "duplicate"  # an entry that only the cancellation of a duplicate has
LIMIT = "limit"  # the entry of a start's body that names the limit of the whole job
ID_PREFIX = "e0"  # of the ids that come from letters. Few others have it, so no inbox is read for those

START = ".start"  # follows the name of a job in the method of its start
BEHIND = "it waits behind the message {} of the same sender: {}"


class Unstarted(NamedTuple):
    """A letter that no worker has handled. Times are Unix times. The texts are the user's, and are not escaped.

    Attributes:
        method: such as "pay.start" or "credit"; empty if the letter is malformed.
        status: "pending" if it is due, and only needs its worker; "delayed" until ``due_ms``; "retrying" after an
            error, or until its worker has room; "waiting", which people see as held, for a release that can handle it
            or the letter before it; "parked" for an operator; "cancelled", which only its worker has yet to record.
        due_ms: when it was sent, or when its delay ends.
        retry_ms: of its next attempt; 0 if none is scheduled.
        problem: why it is not handled; empty if nothing is known to be wrong.
        is_duplicate: whether an earlier letter has its method and idempotency key, if the reader has asked for that.
    """

    letter: Letter
    method: str
    status: str
    due_ms: int
    attempts: int
    retry_ms: int
    problem: str
    is_duplicate: bool = False

    @classmethod
    def of(cls, letter: Letter, now_ms: int) -> Unstarted:
        found = describe(letter)
        status = found.status
        if status == "pending" and is_cancellation(letter):
            status = "cancelled"
        elif status == "pending" and (letter.due_ms or 0) > now_ms:
            status = "delayed"
        method = f"Undelivered({found.method})" if found.is_undelivered else found.method
        return cls(letter, method, status, found.sent_ms, found.attempts, found.retry_ms, found.problem)

    @property
    def key(self) -> Key:
        return self.letter.to

    @property
    def job_name(self) -> str:
        """The name of the job if this is a start or a cancellation, and otherwise ""."""
        if is_cancellation(self.letter):
            return self.letter.sender.name
        return self.method.removesuffix(START) if self.method.endswith(START) else ""

    @property
    def job_id(self) -> str:
        return job_id_of(self.letter)

    @property
    def limit_name(self) -> str:
        """The limit that the whole job runs under, if the sender has named it. Raises DecodeError."""
        return str(dict(body_of(self.letter).unknown).get(LIMIT, ""))

    def info(self, job_name: str) -> JobInfo:
        """Describe the job that it will start. That has no attempt, and counts as started when it is due."""
        status: Any = self.status
        wake_ms = self.due_ms if status == "delayed" else self.retry_ms or None
        return JobInfo(self.job_id, job_name, status, 0, self.due_ms, wake_ms, masked_text(self.problem))


def with_limit(body: Body, name: str) -> Body:
    """Return the body of a start with the name of its job's limit. Only the command ``limits`` reads that."""
    return body.replace(unknown=((LIMIT, name),))


def job_id_of(letter: Letter) -> str:
    """Return the id of the job that a letter starts."""
    if is_cancellation(letter):
        return letter.id[8:16].hex()
    return ID_PREFIX + hash64(letter.id).to_bytes(8)[1:].hex()


def may_be_letter(job_id: str) -> bool:
    """Return whether an id may come from a letter."""
    return job_id.startswith(ID_PREFIX)


async def find_letter(store: RowStore, key: Key, job_id: str, last_id: bytes | None = None) -> Letter | None:
    """Return the letter that would start a job, or its cancellation. Read only up to ``last_id``. Raises OSError."""
    async for letter in store.letters(*key):
        if last_id is not None and letter.id > last_id:
            break
        if job_id_of(letter) == job_id:
            return letter
    return None


async def unstarted_work(
    store: RowStore, kind: str | None, now_ms: int, name: str | None = None, *, finds_duplicates: bool = False
) -> AsyncIterator[Unstarted]:
    """Iterate over the letters to all kinds, to one, or to one worker: those of a worker together, in their order.

    The store reads a page at a time, so a caller that stops early pays only for what it has seen. Raises OSError.
    """
    inbox: Key | None = None
    blockers: dict[Key, Unstarted] = {}  # by sender: the letter that holds back its later ones in this inbox
    once_keys: set[tuple[str, str]] = set()
    async for letter in store.letters(kind, name):
        if letter.to != inbox:
            inbox = letter.to
            blockers = {}
            once_keys = set()
        work = Unstarted.of(letter, now_ms)
        once_key = _once_key_of(letter) if finds_duplicates else None
        if once_key is not None:
            work = work._replace(is_duplicate=once_key in once_keys)
            once_keys.add(once_key)
        blocker = blockers.get(letter.sender)
        if blocker is None and work.status in ("retrying", "waiting"):
            blockers[letter.sender] = work
        elif blocker is not None and work.status == "pending":
            problem = BEHIND.format(short_id(blocker.letter), blocker.problem)
            work = work._replace(status="waiting" if blocker.status == "waiting" else "pending", problem=problem)
        yield work


def _once_key_of(letter: Letter) -> tuple[str, str] | None:
    """Return the method and the idempotency key of a letter; None if it has no key, or is malformed."""
    try:
        body = body_of(letter)
    except DecodeError:
        return None
    return (body.method, body.once_key) if body.has_once_key else None


# --- cancelling


async def cancel_unstarted(
    store: RowStore, letter: Letter, job_name: str, now_ms: int, is_duplicate: bool = False
) -> bool:
    """Keep the job of a letter from ever running. Return False if the worker has handled the letter. Raises OSError."""
    job_id = job_id_of(letter)
    # With a sender of its own it does not wait behind a held letter.
    sender = Key(CANCELLER, job_name)
    # It sorts before the letter, so a later one with the same idempotency key finds that key used up.
    own_id = letter_id(max(0, min(now_ms, time_of(letter) - 1)), int(job_id, 16), 0)
    marks = ((DUPLICATE, True),) if is_duplicate else ()
    found: Letter | None = letter
    while found is not None and not is_cancellation(found):
        body = new_body(REPAIR, ("cancel", job_id), {}).replace(unknown=((ORIGINAL, found.body), *marks))
        if await store.replace_letter(found, Letter(letter.to, own_id, sender, 0, body.encoded())):
            return True
        # Its worker may only have held it, or planned a retry.
        found = await find_letter(store, letter.to, job_id, letter.id)
    return found is not None


def is_sent_after(start: Letter, command: Letter) -> bool:
    """Return whether a start is known to be later than a command. The id of a delayed letter has only its due time."""
    is_same_sender = start.sender == command.sender and start.id[16:] == command.id[16:]
    if is_same_sender and not command.due_ms:
        return start.id[8:16] > command.id[8:16]  # the sequence numbers
    sent_ms = dict(body_of(start).unknown).get(SENT)
    if isinstance(sent_ms, int):
        return sent_ms > time_of(command)
    return not start.due_ms and start.id > command.id


def is_cancellation(letter: Letter) -> bool:
    return letter.sender.kind == CANCELLER


def is_of_duplicate(cancellation: Letter) -> bool:
    return DUPLICATE in dict(body_of(cancellation).unknown)


def cancelled_letter(cancellation: Letter) -> Letter:
    """Return a cancellation with the body of the letter that it has replaced."""
    return cancellation._replace(body=dict(body_of(cancellation).unknown)[ORIGINAL])
