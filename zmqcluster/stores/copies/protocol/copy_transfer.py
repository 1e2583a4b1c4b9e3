"""Transfer of copies after a change of the holders, in slices: a node goes through its rows in the order of their keys.

    slice of rows ──OfferRows──> the other holders of each ──> those that they lack ──PutRows──> they have them
         ^                                                                                          │
         └── PAUSE_MS ── the next slice <── drop the rows that do not belong here any more <────────┘

After the last slice it notifies its peers (``Settled``). Another change of the holders restarts it. Rows from a node
that sees other holders make it run again, because that node has not sent them to all of ours. Whatever two nodes hold
of a server after a partition, the newer row eventually reaches both of its holders.

A node does not drop a row that is offered to it during the slice. Otherwise two nodes that follow different rules could
each take the other for the holder, and both drop it.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.stores.copies.protocol.copy_holders import CopyHolders
from zmqcluster.stores.copies.protocol.copy_messages import OfferRows, PutRows, Settled
from zmqcluster.stores.copies.protocol.copy_requests import CopyRequests, Countdown
from zmqcluster.stores.copies.protocol.copy_table import CopyTable
from zmqcluster.stores.copies.protocol.rows import NAME, Key, Row, count_for_message

SLICE_ROWS = 500  # 1 to 2 ms for each node that takes part
PAUSE_MS = 4  # between two slices, for everything else that the node does

Next = Callable[[], list[Effect]]


class CopyTransfer:
    """The transfer from one node. ``next_ms`` is when its next slice is due, or None while it waits or is over."""

    def __init__(self, holders: CopyHolders, table: CopyTable, requests: CopyRequests) -> None:
        self._holders = holders
        self._table = table
        self._requests = requests
        self._number = 0  # of this transfer; answers to an earlier one are ignored
        self._after: Key | tuple[()] = ()
        self._is_to_repeat = False
        self._to_drop: dict[Key, Row] = {}  # the rows of the current slice that do not belong here
        self.next_ms: int | None = None
        self.is_over = True

    def begin(self) -> list[Effect]:
        """Start a pass over all rows."""
        was_over = self.is_over
        self._number += 1
        self._after = ()
        self._is_to_repeat = False
        self._to_drop = {}
        self.next_ms = 0
        self.is_over = False
        return [Send(peer, Settled(0)) for peer in self._holders.peers] if was_over else []

    def repeat(self) -> list[Effect]:
        """Make one more pass over all rows, now or after the current one."""
        if not self.is_over:
            self._is_to_repeat = True
            return []
        return self.begin()

    def on_offer(self, versions: list[tuple[str, str, int, str]]) -> list[Effect]:
        """Keep the rows that a peer offers until the next pass: it counts on the copies that this node has."""
        if not self._to_drop:
            return []
        kept = [self._to_drop.pop(version[:2], None) for version in versions]
        return self.repeat() if any(kept) else []

    def next_slice(self, now_ms: int) -> list[Effect]:
        """Offer the next rows to their other holders."""
        self.next_ms = None
        rows = self._table.after(self._after, SLICE_ROWS)
        if not rows and self._is_to_repeat:
            return self.begin()
        if not rows:
            self.is_over = True
            return [Send(peer, Settled(self._holders.digest())) for peer in self._holders.peers]
        self._after = rows[-1][:2]
        self._to_drop = {row[:2]: row for row in rows if not self._holders.belongs_here(row[NAME])}
        parts = self._holders.parts(rows)
        end = Countdown(len(parts) + 1, partial(self._end_slice, self._number, now_ms))
        effects: list[Effect] = []
        for holder, part in parts.items():
            then = partial(self._on_wanted, self._number, holder, part, end.count)
            effects += self._requests.ask(holder, OfferRows([row[:4] for row in part]), then)
        return effects + end.count()

    def _on_wanted(
        self, number: int, holder: str, rows: list[Row], end: Next, wanted: list[int] | None
    ) -> list[Effect]:
        """Send a holder what it lacks. If it is lost, the holders have changed and the next transfer has begun."""
        return self._put(number, holder, [rows[position] for position in wanted or ()], end, wanted)

    def _put(self, number: int, holder: str, rows: list[Row], end: Next, answer: Any) -> list[Effect]:
        """Send ``rows`` in parts, the next one after the ``answer`` to the one before."""
        if answer is None or number != self._number:
            return []
        if not rows:
            return end()
        count = count_for_message(rows)
        then = partial(self._put, number, holder, rows[count:], end)
        return self._requests.ask(holder, PutRows(rows[:count], self._holders.digest()), then)

    def _end_slice(self, number: int, began_ms: int) -> list[Effect]:
        """All rows of the slice are on their holders: drop those that do not belong here."""
        if number == self._number:
            for key, row in self._to_drop.items():
                if self._table.rows.get(key) is row:
                    self._table.drop(key)
            self._to_drop = {}
            self.next_ms = began_ms + PAUSE_MS
        return []
