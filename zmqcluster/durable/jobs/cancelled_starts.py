"""CancelledStarts: lets a handler cancel the starts that are still letters.

``self.pay.cancel()`` cannot wait for the store. So it saves a *cutoff* with the handler's change, which says which
starts are cancelled. A start that a cutoff covers begins no job. After the commit the worker *sweeps* its inbox: it
replaces those starts by cancellations, and removes the cutoffs. See ``commands.sweep_starts``.

A sweep reads the whole inbox. So while the worker has a backlog of letters, it pauses between two sweeps.
"""

from typing import Any, NamedTuple

from zmqcluster.core import UndroppableMessage, current_scheduler
from zmqcluster.durable.jobs.unstarted import cancel_unstarted, is_cancellation, job_id_of, unstarted_work
from zmqcluster.durable.mail.enqueuer import ENQUEUER
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.mail.letter import CLOCK, body_of, letter_id, time_of
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import SENT
from zmqcluster.runtime.process import send
from zmqcluster.stores.row_store import Letter, RowStore
from zmqcluster.stores.store import Key

CUTOFFS = "zc.cutoffs"  # entry of the state
RECENT_MS = 60_000  # an older cutoff may have outlasted a rollback
PAUSE_MS = 1_000  # after a sweep that has failed, or in a backlog
MERGED_MAX = 16  # the latest cutoffs, which a new one may replace
CUTOFFS_MAX = 256  # so many end the pause in a backlog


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
