"""Flow control from a replica to its readers: how many bytes wait on the way to each, and in its mailbox.

    writer ── delta, delta, ReadMark(n) ──> mailbox of the reader ──> applied
           <─────────────────────────────── ReadMarkReached(n)

A mark follows every ``MARK_BYTES``, and the reader returns it when it has handled everything before it. Pushed changes
and answers to fetches are counted separately, so the snapshot for a new node slows nobody down.

    pushed bytes wait    above SLOW_BYTES       the processes that write are paused, unless the reader is excused
                         above its share        it gets no more; it notices the gap, and fetches what it missed
    answers wait         above SLOW_BYTES       its fetches are ignored; it retries them

network/protocol/patience.py says when a reader is *excused*. Here it is behind while more than ``SLOW_BYTES`` of pushed
changes wait, and makes progress when it returns a mark.

Invariant: whatever the writers do, a reader's mailbox holds at most its share of pushed changes, and one answer.
Source: the receive window of TCP.
"""

from zmqcluster.network.protocol.patience import Patience, PatienceLimits
from zmqcluster.network.protocol.replication.replication_messages import (
    ReadMark,
    ReadMarkReached,
    StreamDelta,
    StreamSnapshot,
)
from zmqcluster.support.frozen import mutable

MARK_BYTES = 256 * 1024  # about 1,000 changes; all sizes here are memory in the reader's mailbox
SLOW_BYTES = 2 * 1024 * 1024  # a reader applies this much in a tenth of a second
PUSHED_BYTES_MAX = 32 * 1024 * 1024  # from all writers together
LIMITS = PatienceLimits(
    stall_ms=1_000,
    delay_ms_max=750,  # with the time that the other readers need to show that they keep up, less than a second
    calm_ms=60_000,
    stall_lasts_until_forgiven=True,
)
START = ReadMark(0, 0)

assert 2 * MARK_BYTES < SLOW_BYTES < PUSHED_BYTES_MAX


def share_bytes(nodes_count: int) -> int:
    """Return how many pushed bytes of one writer may wait at a reader, which has as many writers as this one."""
    return max(PUSHED_BYTES_MAX // max(1, nodes_count), 2 * SLOW_BYTES)


@mutable
class ReaderWindow:
    """What was sent to one reader, how much of that is followed by a mark, and how much it has handled."""

    patience: Patience
    pushed_bytes: int = 0
    answered_bytes: int = 0
    sequence: int = -1  # the reader has the changes up to this one when it has handled all that was sent
    marked: ReadMark = START
    reached: ReadMark = START
    is_slow: bool = False  # whether writers must wait for it, as of the last ``review``

    @property
    def waiting_bytes(self) -> int:
        """The pushed bytes that the reader is not known to have handled."""
        return self.pushed_bytes - self.reached.pushed_bytes

    @property
    def may_answer(self) -> bool:
        """Whether the reader has handled enough of the earlier answers to get another one."""
        return self.answered_bytes - self.reached.answered_bytes <= SLOW_BYTES

    @property
    def keeps_up(self) -> bool:
        """Whether the reader could take changes faster."""
        return not self.patience.is_excused and self.waiting_bytes <= SLOW_BYTES // 2

    def is_full(self, readers_count: int, now_ms: int) -> bool:
        """Whether the reader gets no more changes. A lastingly slow one gets few: its calls wait behind them."""
        is_lastingly_slow = self.patience.is_excused and not self.patience.is_stalled(now_ms)
        return self.waiting_bytes > (2 * SLOW_BYTES if is_lastingly_slow else share_bytes(readers_count))

    def review(self, now_ms: int, *, do_others_keep_up: bool) -> None:
        """Count the time that writers have waited since the last review, and update ``is_slow``."""
        patience = self.patience
        is_behind = self.waiting_bytes > SLOW_BYTES
        if patience.is_forgiven(now_ms) and not (self.is_slow and is_behind):
            patience.forgive()
        elif self.is_slow and do_others_keep_up:
            patience.on_slower_than_others(now_ms - patience.behind_ms)
        if is_behind:
            patience.on_behind(now_ms)
        self.is_slow = is_behind and not patience.is_excused

    def on_sent_in_session(self, sent: StreamDelta | StreamSnapshot) -> None:
        """Note how far the reader's copy gets with a message of the session, which cannot be lost."""
        if isinstance(sent, StreamSnapshot):
            if sent.part + 1 == sent.parts:
                self.sequence = sent.sequence
        elif sent.first <= self.sequence + 1:
            self.sequence = max(self.sequence, sent.first + len(sent.changes) - 1)

    def on_fetch(self, after: int) -> int:
        """The reader has the changes up to ``after``. Return the last one that it has, or that is on its way."""
        self.sequence = max(self.sequence, after)
        return self.sequence

    def on_pushed(self, size_bytes: int, now_ms: int) -> ReadMark | None:
        """Count pushed changes. Return the mark that must follow them, if any."""
        self.pushed_bytes += size_bytes
        return self._next_mark(now_ms)

    def on_answered(self, size_bytes: int, now_ms: int) -> ReadMark | None:
        """Count a part of an answer. Return the mark that must follow it, if any."""
        self.answered_bytes += size_bytes
        if self.patience.is_excused:  # it is not forgiven while it still catches up
            self.patience.on_behind(now_ms)
        return self._next_mark(now_ms)

    def _next_mark(self, now_ms: int) -> ReadMark | None:
        if self.pushed_bytes + self.answered_bytes - sum(self.marked) < MARK_BYTES:
            return None
        if self.reached == self.marked:  # it has had no mark to return until now
            self.patience.on_progress(now_ms)
        self.marked = ReadMark(self.pushed_bytes, self.answered_bytes)
        return self.marked

    def on_mark_reached(self, mark: ReadMarkReached, now_ms: int) -> None:
        """Note the reader's progress. A mark that was never sent is from an earlier session, and is ignored."""
        if mark.pushed_bytes <= self.marked.pushed_bytes and mark.answered_bytes <= self.marked.answered_bytes:
            self.reached = ReadMark(*mark)
            self.patience.on_progress(now_ms)
