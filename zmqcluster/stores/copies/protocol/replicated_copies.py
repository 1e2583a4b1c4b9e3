"""Copies of saved states in the memory of nodes: each row is on two of them, and one of these decides who may write.

    save ──SaveRows──> first holder: may this writer? ──PutRows──> second holder
      <──── accepted ────────┘ <──────────── taken ────────────────────┘
    load ──FindRows──> all nodes ──> the latest row

Invariant: an accepted change is on two nodes, or on the only one, before it is acknowledged, so it survives the loss of
any one node; and of any one host, see ``copy_holders.py``. A load asks all nodes, so it finds the latest row even while
copies move.
Rules: of two rows of a server the later one wins, wherever they meet. A change has its term and its time from the node
of its writer, so it may be retried, and an old one that arrives late changes nothing. A node that joins asks the
others before it decides, until they have offered it what they hold.

A node makes requests only while it has a quorum, see ``copy_quorum.py``; it answers those of others at any time. After
a partition the rows that the larger side has written win. Of two equal sides, the one that has written a server last
keeps its whole history.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.errors import RemoteProtocolError
from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.stores.copies.protocol.copy_client import CopyClient
from zmqcluster.stores.copies.protocol.copy_holders import CopyHolders
from zmqcluster.stores.copies.protocol.copy_membership import CopyMembership
from zmqcluster.stores.copies.protocol.copy_messages import (
    CheckRows,
    CopyRequest,
    CopyResponse,
    FindAlarms,
    FindRows,
    HolderLeft,
    Leaving,
    ListRows,
    MemberView,
    OfferRows,
    PutRows,
    SaveRows,
    Settled,
)
from zmqcluster.stores.copies.protocol.copy_quorum import CopyLimits
from zmqcluster.stores.copies.protocol.copy_requests import CopyRequests, Countdown, Then
from zmqcluster.stores.copies.protocol.copy_table import CopyTable
from zmqcluster.stores.copies.protocol.revisions import term_of
from zmqcluster.stores.copies.protocol.rows import NAME, Change, Key, Row, count_for_message

SLICE_ROWS = 500  # 1 to 2 ms for each node that takes part
PAUSE_MS = 4  # between two slices, for everything else that the node does

Next = Callable[[], list[Effect]]


class ReplicatedCopies:
    """The copies of the node ``me``. Its processes make their requests through ``client``.

    Args:
        incarnation: distinguishes this node from earlier ones with its name; not 0.
        is_holder: whether the node holds copies. If not, it only asks the others.
    """

    def __init__(
        self, me: str, incarnation: int = 1, limits: CopyLimits | None = None, *, is_holder: bool = True
    ) -> None:
        limits = limits or CopyLimits()
        self._holders = CopyHolders(me, is_holder)
        self.table = CopyTable()
        self._requests = CopyRequests(me, self._holders, partial(self._answer, me))
        self._transfer = CopyTransfer(self._holders, self.table, self._requests)
        self._membership = CopyMembership(me, incarnation, limits, self._requests, is_voter=is_holder)
        self._membership.lost.on_settled(self._membership.quorum.present)
        self.client = CopyClient(self._holders, self.table, self._requests, self._membership, limits.give_up_ms)
        self._is_leaving = not is_holder

    @property
    def has_peers(self) -> bool:
        """Whether another node can be asked."""
        return bool(self._holders.visible)

    @property
    def is_settled(self) -> bool:
        """Whether each row has its two copies and this node a quorum, as far as it knows."""
        return self._transfer.is_over and self._holders.are_settled() and self._membership.quorum.problem is None

    # --- shutdown

    def leave(self, now_ms: int) -> list[Effect]:
        """Hand over all copies and stop deciding about changes. ``has_left`` is true when that is done."""
        self._is_leaving = True
        self._holders.retire(self._holders.me)
        return [*self._transfer.begin(), *(Send(peer, Leaving()) for peer in self._holders.peers)]

    @property
    def has_left(self) -> bool:
        """Whether this node holds nothing that others need."""
        return self._is_leaving and not self.table.rows

    def end(self) -> list[Effect]:
        """Tell the peers that nobody answers here any more."""
        return [Send(peer, HolderLeft()) for peer in self._holders.peers]

    # --- events

    def on_node_up(self, peer: str, now_ms: int, *, is_holder: bool = True) -> list[Effect]:
        """Handle a new session."""
        effects = self._membership.advance(now_ms)
        effects += self._transfer.begin()  # first: for the peer, any ``Settled`` means that it was offered all rows
        self._holders.add(peer, is_holder=is_holder)
        self._membership.on_up(peer, is_voter=is_holder)
        if self._is_leaving:
            effects.append(Send(peer, Leaving()))
        return effects + self._review()

    def on_node_down(self, peer: str, now_ms: int, *, has_left: bool = False) -> list[Effect]:
        """Handle the end of a session. ``has_left``: the peer has stopped gracefully, so it does not continue alone."""
        effects = self._membership.advance(now_ms)
        self._membership.on_down(peer, has_left=has_left)
        if self._holders.remove(peer):
            effects += self._transfer.begin()
        return [*effects, *self._review(), *self._requests.on_lost(peer)]

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        effects = self._membership.advance(now_ms)
        match message:
            case CopyRequest(number, content):
                return effects + self._answer(peer, content, partial(self._send_answer, peer, number))
            case CopyResponse():
                return effects + self._requests.on_answer(peer, message)
            case MemberView():
                self._membership.on_view(peer, message)
            case Settled(digest):
                self._holders.on_settled(peer, digest)
            case Leaving():
                if self._holders.retire(peer):
                    effects += self._transfer.begin()
            case HolderLeft():
                return effects + self.on_node_down(peer, now_ms, has_left=True)
            case _:
                raise RemoteProtocolError(f"unknown message between holders of copies: {message!r:.100}")
        return effects + self._review()

    def deadline_ms(self) -> int | None:
        times_ms = (self._transfer.next_ms, self.table.next_drop_ms(), self._membership.deadline_ms)
        return min((time_ms for time_ms in times_ms if time_ms is not None), default=None)

    def on_tick(self, now_ms: int) -> list[Effect]:
        effects = self._membership.advance(now_ms)
        self.table.drop_tombstones(now_ms)
        if self._transfer.next_ms is not None and self._transfer.next_ms <= now_ms:
            effects += self._transfer.next_slice(now_ms)
        return effects + self._review()

    def _review(self) -> list[Effect]:
        if self.table.revision_max:
            self._membership.quorum.on_rows(term_of(self.table.revision_max))
        if self._transfer.is_over and self._holders.are_settled():
            self._membership.lost.on_settled(self._holders.names())
        return self._membership.review()

    # --- answers

    def _send_answer(self, peer: str, number: int, value: Any) -> list[Effect]:
        return [Send(peer, CopyResponse(number, value))] if peer in self._holders.peers else []

    def _answer(self, asker: str, content: Any, reply: Then) -> list[Effect]:
        match content:
            case SaveRows(changes, digest):
                return self._decide(changes, self._membership.term_of(asker), digest, reply)
            case PutRows(rows, digest):
                self.table.put(rows)
                return [*reply(True), *self._look_after_rows(digest)]
            case CheckRows(claims):
                accepts = self.table.accepts
                return reply([accepts((kind, name), writer, loaded) for kind, name, writer, loaded in claims])
            case OfferRows(versions):
                return [*reply(self.table.lacks(versions)), *self._transfer.on_offer(versions)]
            case FindRows(keys):
                return reply(self.table.find(keys))
            case ListRows(kind, after):
                return reply(self.table.next_rows(kind, after))
            case FindAlarms(kind, until_ms, after):
                due = self.table.due(kind, until_ms, after)
                return reply([alarm for alarm in due if self._holders.belongs_here(alarm[1])])
            case _:
                raise RemoteProtocolError(f"unknown request to a holder of copies: {content!r:.100}")

    def _decide(self, changes: list[Change], term: int, digest: int, reply: Then) -> list[Effect]:
        """Accept or refuse changes, and reply when those that were accepted are on two nodes."""

        def decide(found: dict[Key, Row]) -> list[Effect]:
            self.table.put(found.values())
            accepted, new_rows = self.table.write(changes, term)
            return [*self._requests.copy(new_rows, lambda: reply(accepted)), *self._look_after_rows(digest)]

        unsure = self._unsure_keys(changes)
        return self._requests.find(unsure, decide) if unsure else decide({})

    def _unsure_keys(self, changes: list[Change]) -> list[Key]:
        """Return the keys of which another node may have a later row, because the holders have changed."""
        if self._holders.are_settled():
            return []
        has_newcomers = self._holders.has_newcomers()
        return [change[:2] for change in changes if has_newcomers or change[:2] not in self.table.rows]

    def _look_after_rows(self, digest: int) -> list[Effect]:
        """Transfer rows to our holders if they came from a node that sees other ones (``digest``)."""
        return self._transfer.repeat() if self._is_leaving or digest != self._holders.digest() else []


# --- the transfer of copies after a change of the holders
#
# A node goes through its rows in slices, in the order of their keys.
#
#     slice of rows ──OfferRows──> the other holders of each ──> those that they lack ──PutRows──> they have them
#          ^                                                                                          │
#          └── PAUSE_MS ── the next slice <── drop the rows that do not belong here any more <────────┘
#
# After the last slice it notifies its peers (``Settled``). Another change of the holders restarts it. Rows from a node
# that sees other holders make it run again, because that node has not sent them to all of ours. Whatever two nodes hold
# of a server after a partition, the newer row eventually reaches both of its holders.
#
# A node does not drop a row that is offered to it during the slice. Otherwise two nodes that follow different rules
# could each take the other for the holder, and both drop it.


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
