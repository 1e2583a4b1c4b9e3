"""CancelLetters: finds the cancellations that are stored in a worker's inbox, and that it has not handled yet.

``jobs --cancel`` and ``cancel.enqueue`` store a letter. The worker may learn of it only at the next scan, and handles
earlier letters first. So a job that has been at rest looks for such a letter itself, before it goes on.

Jobs that ask at the same time share one read. The letters stay in the inbox, and later find their jobs ended.

While a worker runs no job, ``jobs --cancel`` replaces its starts in the store. The worker would restart at one that it
has read already, and so repeat the steps that have begun since. The same read therefore reports them to the inbox.
"""

import asyncio
from typing import NamedTuple

from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.unstarted import REPAIR, is_cancellation
from zmqcluster.durable.mail.inbox import PAGE_LETTERS_MAX, Inbox, MailHint
from zmqcluster.durable.mail.letter import body_of, time_of
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import DecodeError
from zmqcluster.runtime.process import send
from zmqcluster.stores.row_store import InboxRange, Letter, Page

RETRY_S = 0.25
SKIP_S = 10.0  # how long full pages without a cancellation are not read again; else each job would read a whole backlog
LATE_MS = 5_000  # a slow commit or clock may yet put a letter among those that are younger, so these are read again


class CancelLetter(NamedTuple):
    """None stands for any method, or for any job."""

    method: str | None
    job_id: str | None
    has_once_key: bool

    def is_for(self, attempt: Attempt) -> bool:
        if self.job_id not in (None, attempt.id):
            return False
        return self.method is None or getattr(attempt.cls, self.method, None) is attempt.function


async def end_if_cancelled(attempt: Attempt) -> None:
    """End the calling attempt, and with it its job, if the store has a cancellation for it. Wait out an outage."""
    while True:
        attempt.check()
        state = attempt.state
        if state is not None:
            found = await state.feature(CancelLetters).read()
            attempt.check()
            if found is not None:
                own = [letter for letter in found if letter.is_for(attempt)]
                if not own:
                    attempt.on_not_cancelled()
                    return
                send(state.pid, MailHint())
                # Only the worker can tell whether an idempotency key is used up.
                if not all(letter.has_once_key for letter in own):
                    attempt.end_as_cancelled()
        await asyncio.sleep(RETRY_S)


class CancelLetters(Feature):
    """The reads for the jobs of one running server. It is an ``AnswerReceiver`` of queries."""

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._readers: list[asyncio.Future[list[CancelLetter] | None]] = []  # of the read under way
        self._next_readers: list[asyncio.Future[list[CancelLetter] | None]] = []
        self._found: list[CancelLetter] = []
        self._skipped_id = b""
        self._skips_until_s = 0.0
        self._replaced_ids: set[bytes] = set()  # of the cancelled starts that the read under way has found
        self._reported_ids: set[bytes] = set()  # the same, of the read before

    def read(self) -> asyncio.Future[list[CancelLetter] | None]:
        """Return a future of the cancellations that are due. Its result is None if the read has failed."""
        reader: asyncio.Future[list[CancelLetter] | None] = asyncio.get_running_loop().create_future()
        self._next_readers.append(reader)
        if not self._readers:
            self._begin_read()
        return reader

    def _begin_read(self) -> None:
        self._readers = self._next_readers
        self._next_readers = []
        self._found = []
        self._reported_ids = self._replaced_ids
        self._replaced_ids = set()
        now_s = self._state.writer.now_s()
        if now_s >= self._skips_until_s:
            self._skipped_id = b""
            self._skips_until_s = now_s + SKIP_S
        self._read_page(self._skipped_id)

    def _read_page(self, after: bytes) -> None:
        writer = self._state.writer
        wanted = InboxRange(self._state.store_key, writer.clock.unix_ms(), PAGE_LETTERS_MAX, after)
        writer.queries.add(writer.row_store.read_mail, wanted, self)

    def done(self) -> bool:
        return not self._readers

    def set_result(self, page: Page[Letter]) -> None:
        self._found.extend(filter(None, map(_as_cancel_letter, page.items)))
        for cancellation in filter(is_cancellation, page.items):
            self._report_replaced(cancellation)
        if not page.may_have_more:
            self._end_read(self._found)
            return
        age_ms = self._state.writer.clock.unix_ms() - time_of(page.items[-1])
        if not self._found and age_ms >= LATE_MS:
            self._skipped_id = page.items[-1].id
        self._read_page(page.items[-1].id)

    def _report_replaced(self, cancellation: Letter) -> None:
        self._replaced_ids.add(cancellation.id)
        inbox = self._state.find(Inbox)
        if inbox is not None and inbox.is_mid_page and cancellation.id not in self._reported_ids:
            inbox.on_replaced(cancellation)

    def set_exception(self, _: BaseException) -> None:
        self._end_read(None)  # the committer has logged it

    def on_exit(self) -> None:
        self._readers.extend(self._next_readers)
        self._next_readers = []
        self._end_read(None)

    def _end_read(self, found: list[CancelLetter] | None) -> None:
        for reader in self._readers:
            if not reader.done():
                reader.set_result(found)
        self._readers = []
        if self._next_readers:
            self._begin_read()


def _as_cancel_letter(letter: Letter) -> CancelLetter | None:
    """Return which started jobs a letter cancels; None for any other letter."""
    if b"cancel" not in letter.body or is_cancellation(letter):
        return None
    try:
        body = body_of(letter)
        if body.error or not (body.method == REPAIR or body.method.endswith(".cancel")):
            return None
        arguments, keywords = body.decoded_arguments()
    except DecodeError:  # the inbox reports it
        return None
    if body.method != REPAIR:
        job_id = arguments[0] if arguments else keywords.get("job_id")
        return CancelLetter(body.method.removesuffix(".cancel"), job_id, body.has_once_key)
    if len(arguments) == 2 and arguments[0] == "cancel" and not keywords:
        return CancelLetter(None, str(arguments[1]), body.has_once_key)
    return None
