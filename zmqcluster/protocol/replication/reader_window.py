"""Flow control from a replica to its readers: how many bytes wait on the way to each, and in its mailbox.

    writer ── delta, delta, ReadMark(n) ──> mailbox of the reader ──> applied
           <─────────────────────────────── ReadMarkReached(n)

A mark follows every ``MARK_BYTES``, and the reader returns it when it has handled everything before it. Pushed changes
and answers to fetches are counted separately, so the snapshot for a new node slows nobody down.

    pushed bytes wait    above SLOW_BYTES       the processes that write are paused, unless the reader is left behind
                         above its share        it gets no more; it notices the gap, and fetches what it missed
    answers wait         above SLOW_BYTES       its fetches are ignored; it retries them

A reader is *left behind* when it has returned no mark for ``STALLED_MS``, or when writers have waited for it for
``WAIT_MS_MAX`` in all while another reader kept up. That lasts until it has not been slow for ``FORGIVEN_MS``.

Invariant: whatever the writers do, a reader's mailbox holds at most its share of pushed changes, and one answer.
Source: the receive window of TCP.
"""

from __future__ import annotations

from dataclasses import field

from zmqcluster.frozen import mutable
from zmqcluster.protocol.replication.replication_messages import ReadMark, ReadMarkReached

__all__ = ["MARK_BYTES", "PUSHED_BYTES_MAX", "SLOW_BYTES", "STALLED_MS", "Patience", "ReaderWindow", "share_bytes"]

MARK_BYTES = 256 * 1024  # about 1,000 changes; all sizes here are memory in the reader's mailbox
SLOW_BYTES = 2 * 1024 * 1024  # a reader applies this much in a tenth of a second
PUSHED_BYTES_MAX = 32 * 1024 * 1024  # from all writers together
STALLED_MS = 1_000
WAIT_MS_MAX = 750  # with the time that the other readers need to show that they keep up, less than a second
FORGIVEN_MS = 60_000
START = ReadMark(0, 0)

assert 2 * MARK_BYTES < SLOW_BYTES < PUSHED_BYTES_MAX


def share_bytes(nodes_count: int) -> int:
    """Return how many pushed bytes of one writer may wait at a reader, which has as many writers as this one."""
    return max(PUSHED_BYTES_MAX // max(1, nodes_count), 2 * SLOW_BYTES)


@mutable
class Patience:
    """How long writers have waited for one node. It outlasts a session, because a node may reconnect in a loop."""

    waited_ms: int = 0
    slow_ms: int = 0  # when the node was last seen to be slow

    def is_forgiven(self, now_ms: int) -> bool:
        return now_ms - self.slow_ms >= FORGIVEN_MS


@mutable
class ReaderWindow:
    """What was sent to one reader, how much of that is followed by a mark, and how much it has handled."""

    patience: Patience = field(default_factory=Patience)
    pushed_bytes: int = 0
    answered_bytes: int = 0
    sequence: int = -1  # the reader has the changes up to this one when it has handled all that was sent
    marked: ReadMark = START
    reached: ReadMark = START
    progress_ms: int = 0  # when it returned the last mark, or got the first of those that it has not returned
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
    def is_left_behind(self) -> bool:
        return self.patience.waited_ms >= WAIT_MS_MAX

    @property
    def keeps_up(self) -> bool:
        """Whether the reader could take changes faster."""
        return not self.is_left_behind and self.waiting_bytes <= SLOW_BYTES // 2

    def wait_left_ms(self, now_ms: int) -> int:
        """Return how soon this reader, which is slow, may be left behind."""
        return min(WAIT_MS_MAX - self.patience.waited_ms, self.progress_ms + STALLED_MS - now_ms)

    def on_answer_sent(self, size_bytes: int, now_ms: int) -> None:
        self.answered_bytes += size_bytes
        if self.is_left_behind:  # it is not forgiven while it still catches up
            self.patience.slow_ms = now_ms

    def is_full(self, readers_count: int, now_ms: int) -> bool:
        """Whether the reader gets no more changes. A lastingly slow one gets few: its calls wait behind them."""
        is_lastingly_slow = self.is_left_behind and not self.is_stalled(now_ms)
        return self.waiting_bytes > (2 * SLOW_BYTES if is_lastingly_slow else share_bytes(readers_count))

    def is_stalled(self, now_ms: int) -> bool:
        """Whether the reader, which has marks to return, has returned none for long."""
        return now_ms - self.progress_ms >= STALLED_MS

    def review(self, now_ms: int, *, do_others_keep_up: bool) -> None:
        """Count the time that writers have waited since the last review, and update ``is_slow``."""
        patience = self.patience
        is_behind = self.waiting_bytes > SLOW_BYTES
        if patience.is_forgiven(now_ms) and not (self.is_slow and is_behind):
            patience.waited_ms = 0
        elif self.is_slow and do_others_keep_up:
            patience.waited_ms += now_ms - patience.slow_ms
        if is_behind:
            patience.slow_ms = now_ms
            if self.is_stalled(now_ms):
                patience.waited_ms = WAIT_MS_MAX
        self.is_slow = is_behind and not self.is_left_behind

    def due_mark(self) -> ReadMark | None:
        """Return the mark to send now, if any."""
        if self.pushed_bytes + self.answered_bytes - sum(self.marked) < MARK_BYTES:
            return None
        return ReadMark(self.pushed_bytes, self.answered_bytes)

    def on_mark_sent(self, mark: ReadMark, now_ms: int) -> None:
        if self.reached == self.marked:
            self.progress_ms = now_ms
        self.marked = mark

    def on_mark_reached(self, mark: ReadMarkReached, now_ms: int) -> None:
        """Note the reader's progress. A mark that was never sent is from an earlier session, and is ignored."""
        if mark.pushed_bytes <= self.marked.pushed_bytes and mark.answered_bytes <= self.marked.answered_bytes:
            self.reached = ReadMark(*mark)
            self.progress_ms = now_ms
