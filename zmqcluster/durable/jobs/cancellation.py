"""Cancellations that meet a worker's inbox: those that are letters themselves, and those of starts that are letters.

``jobs --cancel`` and ``cancel.enqueue`` store a *letter*, which is a message in the worker's inbox. The worker may
learn of it only at the next scan, and handles earlier letters first. So a job that has been at rest looks for such a
letter itself, before it goes on: see ``CancelLetters``. Jobs that ask at the same time share one read. The letters stay
in the inbox, and later find their jobs ended.

While a worker runs no job, ``jobs --cancel`` replaces its starts in the store. The worker would restart at one that it
has read already, and so repeat the steps that have begun since. The same read therefore reports them to the inbox.

``CancelledStarts`` lets a handler cancel the starts that are still letters.
``self.pay.cancel()`` cannot wait for the store. So it saves a *cutoff* with the handler's change, which says which
starts are cancelled. A start that a cutoff covers begins no job. After the commit the worker *sweeps* its inbox: it
replaces those starts by cancellations, and removes the cutoffs. See ``commands.sweep_starts``.

A sweep reads the whole inbox. So while the worker has a backlog of letters, it pauses between two sweeps.
"""

import asyncio
from typing import Any, NamedTuple

from zmqcluster.core import UndroppableMessage, current_scheduler
from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.unstarted import REPAIR, cancel_unstarted, is_cancellation, job_id_of, unstarted_work
from zmqcluster.durable.mail.enqueuer import ENQUEUER
from zmqcluster.durable.mail.inbox import PAGE_LETTERS_MAX, Inbox, MailHint
from zmqcluster.durable.mail.letter import CLOCK, body_of, letter_id, time_of
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import SENT
from zmqcluster.errors import DecodeError
from zmqcluster.runtime.process import send
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowStore
from zmqcluster.stores.store import Key

RETRY_S = 0.25
SKIP_S = 10.0  # how long full pages without a cancellation are not read again; else each job would read a whole backlog
LATE_MS = 5_000  # a slow commit or clock may yet put a letter among those that are younger, so these are read again

CUTOFFS = "zc.cutoffs"  # entry of the state
RECENT_MS = 60_000  # an older cutoff may have outlasted a rollback
PAUSE_MS = 1_000  # the pause after a sweep that has failed, or in a backlog
MERGED_MAX = 16  # the latest cutoffs, which a new one may replace
CUTOFFS_MAX = 256  # so many cutoffs end the pause in a backlog


# --- cancellations that are letters


class CancelLetter(NamedTuple):
    """The jobs that a letter cancels. None stands for any method, or for any job."""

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
        self._readers: list[asyncio.Future[list[CancelLetter] | None]] = []  # who awaits the current read
        self._next_readers: list[asyncio.Future[list[CancelLetter] | None]] = []
        self._found: list[CancelLetter] = []
        self._skipped_id = b""
        self._skips_until_s = 0.0
        self._replaced_ids: set[bytes] = set()  # the cancelled starts that the current read has found
        self._reported_ids: set[bytes] = set()  # those that the previous read has found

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
        self._end_read(None)  # the committer has logged the error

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
    except DecodeError:  # the inbox reports such a letter
        return None
    if body.method != REPAIR:
        job_id = arguments[0] if arguments else keywords.get("job_id")
        return CancelLetter(body.method.removesuffix(".cancel"), job_id, body.has_once_key)
    if len(arguments) == 2 and arguments[0] == "cancel" and not keywords:
        return CancelLetter(None, str(arguments[1]), body.has_once_key)
    return None


# --- the cancellation of starts that are letters


class SweepDue(UndroppableMessage):
    """Message of a server to itself: sweep the inbox."""


class Cutoff(NamedTuple):
    """The cancellation of one start of a method, or of all that were sent until the Unix time ``time_ms``.

    ``last_ids`` has the id of the last letter of some senders. For their starts, no clocks are compared.
    """

    method: str
    job_id: str | None
    time_ms: int
    last_ids: list[bytes]

    def covers(self, start: Letter, now_ms: int) -> bool:
        """Return whether it cancels a start of its method."""
        if is_cancellation(start):
            return False
        if self.job_id is not None:
            return self.job_id == job_id_of(start)
        return self._follows(start, now_ms)

    def replaces(self, earlier: Cutoff) -> bool:
        """Return whether it covers all that an earlier cutoff does."""
        if self.method != earlier.method or self.job_id != earlier.job_id:
            return False
        if self.time_ms != earlier.time_ms:
            return self.time_ms > earlier.time_ms
        sequences = {last_id[16:]: last_id[8:16] for last_id in self.last_ids}
        return all(sequences.get(last_id[16:], b"") >= last_id[8:16] for last_id in earlier.last_ids)

    def _follows(self, start: Letter, now_ms: int) -> bool:
        """Return whether a start was sent before this cancellation."""
        for last_id in self.last_ids:
            if start.id[16:] == last_id[16:]:  # the lives of the senders
                return start.id[8:16] <= last_id[8:16]  # the sequence numbers
        sent_ms = dict(body_of(start).unknown).get(SENT)
        if isinstance(sent_ms, int):
            return sent_ms <= self.time_ms
        if start.due_ms and now_ms - self.time_ms < RECENT_MS:  # release 0.4 stores only when it is due
            return True
        return time_of(start) <= self.time_ms


async def sweep_forgotten(store: RowStore, key: Key, saved_cutoffs: list[Any], now_ms: int) -> None:
    """Replace the cancelled starts of a worker whose cutoffs are deleted with its state. Raises OSError."""
    cutoffs = [Cutoff._make(each) for each in saved_cutoffs]
    async for work in unstarted_work(store, key.kind, now_ms, key.name, finds_duplicates=True):
        if any(each.method == work.job_name and each.covers(work.letter, now_ms) for each in cutoffs):
            await cancel_unstarted(store, work.letter, work.job_name, now_ms, work.is_duplicate)


class CancelledStarts(Feature):
    """Saves the cutoffs of one running server, and plans its sweeps."""

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._retry_ms: int | None = None
        self._paused_until_s = 0.0

    @property
    def is_busy(self) -> bool:
        return self._retry_ms is not None

    @property
    def is_paused(self) -> bool:
        """Whether the next sweep waits, because the worker has a backlog."""
        state = self._state
        inbox = state.find(Inbox)
        if inbox is None or not inbox.is_mid_page or len(state.extra_fields[CUTOFFS]) >= CUTOFFS_MAX:
            return False
        return state.writer.now_s() < self._paused_until_s

    def add(self, method: str, job_id: str | None) -> None:
        """Add a cutoff to the running handler's change. That of a letter's handler spares the later letters."""
        state = self._state
        rows = state.pending_rows()
        time_ms = state.writer.clock.unix_ms()
        _, sent_count = state.extra_fields.get(CLOCK, (0, 0))
        last_ids = [letter_id(0, sent_count, rows.life)]
        inbox = state.find(Inbox)
        enqueuer = current_scheduler().node_local.get(ENQUEUER)
        if inbox is not None and inbox.running is not None:
            letter = inbox.running.letter
            time_ms = time_of(letter)
            if not letter.due_ms:
                last_ids.append(letter.id)
        elif enqueuer is not None:
            last_ids.append(enqueuer.last_id)
        cutoff = Cutoff(method, job_id, time_ms, last_ids)
        saved = state.extra_fields.setdefault(CUTOFFS, [])
        saved[-MERGED_MAX:] = [each for each in saved[-MERGED_MAX:] if not cutoff.replaces(Cutoff._make(each))]
        saved.append(tuple(cutoff))
        rows.writes().callbacks.append(self.ask_for_sweep)

    def begin(self) -> None:
        self.ask_for_sweep()

    def on_swept(self) -> None:
        del self._state.extra_fields[CUTOFFS]
        self._retry_ms = None
        self._paused_until_s = self._state.writer.now_s() + PAUSE_MS / 1000

    def retry_later(self) -> None:
        self._retry_ms = self._state.writer.clock.unix_ms() + PAUSE_MS
        self._state.agenda.plan()

    def next_due_ms(self) -> int | None:
        return self._retry_ms

    def run_due(self, now_ms: int) -> None:
        self._retry_ms = None
        self.ask_for_sweep()

    def ask_for_sweep(self) -> None:
        send(self._state.pid, SweepDue())
