"""Copies of saved states in the memory of nodes: each row is on two of them, and one of these decides who may write.

    save ──SaveRows──> first holder: may this writer? ──PutRows──> second holder
      <──── accepted ────────┘ <──────────── taken ────────────────────┘
    load ──FindRows──> all nodes ──> the latest row

Invariant: an accepted change is on two nodes, or on the only one, before its answer. So it survives the loss of any one
node. To load asks all nodes, so it finds the latest row also while copies move.
Rules: of two rows of a server the later one wins, wherever they meet. A change has its time from the node of its
writer, so it may be sent again, and an old one that arrives late changes nothing. A node that joins asks the others
before it decides, until they have offered it what they hold.

After a partition the side that has written a server last keeps its whole history; what the other one has written
meanwhile is lost. That cannot be avoided without a majority, which a cluster of two nodes does not have.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from zmqcluster.errors import RemoteProtocolError
from zmqcluster.native.copy_rows import timed_changes
from zmqcluster.protocol.copies.copy_holders import CopyHolders
from zmqcluster.protocol.copies.copy_messages import (
    Answer,
    CheckRows,
    FindAlarms,
    FindRows,
    Leaving,
    Left,
    ListRows,
    OfferRows,
    PutRows,
    Request,
    SaveRows,
    Settled,
)
from zmqcluster.protocol.copies.copy_requests import CopyRequests, Countdown, Then
from zmqcluster.protocol.copies.copy_table import CopyTable
from zmqcluster.protocol.copies.copy_transfer import CopyTransfer
from zmqcluster.protocol.copies.revisions import begin_history, time_of
from zmqcluster.protocol.copies.rows import NAME, REVISION, ROWS_MAX, STATE, Change, Key, Row, keep_latest
from zmqcluster.protocol.effects import Effect, Reply, Send
from zmqcluster.protocol.replication.hybrid_clock import HybridClock

__all__ = ["ChangeRequest", "ReplicatedCopies"]

ChangeRequest = tuple[Key, str, int, int, bytes | None, int | None]  # key, writer, loaded, version, state, wake_ms


class ReplicatedCopies:
    """The copies of the node ``me``. Requests of its processes end with a ``Reply`` to their ``ref``.

    Args:
        is_holder: whether the node holds copies. If not, it only asks the others.
    """

    def __init__(self, me: str, *, is_holder: bool = True) -> None:
        self._clock = HybridClock()
        self._now_ms = 0
        self._holders = CopyHolders(me, is_holder)
        self._me = me
        self.table = CopyTable()
        self._requests = CopyRequests(me, self._holders, self._answer)
        self._transfer = CopyTransfer(self._holders, self.table, self._requests)
        self._is_leaving = not is_holder

    # --- requests of this node: each has at most what ``rows.count_for_message`` allows

    def load(self, ref: Any, keys: Sequence[Key], now_ms: int) -> list[Effect]:
        """Reply with the latest row of each key. One of which nothing is saved has no state, and begins a history."""
        found: dict[Key, Row] = {}
        history = begin_history(self._clock.next(now_ms))

        def reply() -> list[Effect]:
            for row in found.values():
                self._clock.observe(time_of(row[REVISION]), self._now_ms)
            return [Reply(ref, [found.get(key, (*key, history, "", 0, None, None)) for key in keys])]

        self._now_ms = now_ms
        return self._find(keys, found, reply)

    def save(self, ref: Any, changes: Sequence[ChangeRequest], now_ms: int) -> list[Effect]:
        """Reply with whether each change was accepted, when those that were are on two nodes.

        None: it is refused now, and a holder that was lost may have accepted it before.
        """
        time = self._clock.next(now_ms)
        self._clock.last += len(changes)  # each has its own

        def request(part: list[Change]) -> SaveRows:
            return SaveRows(part, self._holders.digest())

        return self._requests.ask_first_holders(timed_changes(changes, time), request, partial(_reply, ref))

    def check(self, ref: Any, changes: Sequence[ChangeRequest], now_ms: int) -> list[Effect]:
        """Reply with whether each change would be accepted."""
        claims = [(kind, name, writer, loaded) for (kind, name), writer, loaded, *_ in changes]
        return self._requests.ask_first_holders(claims, CheckRows, partial(_reply, ref))

    def next_rows(self, ref: Any, kind: str, after: str) -> list[Effect]:
        """Reply with the next rows of a kind that have a state, by name, and where to go on: None at the end."""

        def reply(answers: list[tuple[list[Row], bool]]) -> list[Effect]:
            found: dict[Key, Row] = {}
            for rows, _ in answers:
                keep_latest(found, rows)
            end = min((rows[-1][NAME] for rows, is_last in answers if not is_last), default=None)
            listed = [row for row in found.values() if row[STATE] is not None and (end is None or row[NAME] <= end)]
            return [Reply(ref, (sorted(listed), end))]

        return self._requests.ask_all(ListRows(kind, after), reply)

    def due(self, ref: Any, kind: str, until_ms: int, after: tuple[int, str]) -> list[Effect]:
        """Reply with time and name of the next alarms until then, the earliest first; with none at the end."""

        def reply(answers: list[list[tuple[int, str]]]) -> list[Effect]:
            return [Reply(ref, sorted({alarm for alarms in answers for alarm in alarms})[:ROWS_MAX])]

        return self._requests.ask_all(FindAlarms(kind, until_ms, after), reply)

    @property
    def has_peers(self) -> bool:
        """Whether another node can be asked."""
        return bool(self._holders.peers)

    @property
    def is_settled(self) -> bool:
        """Whether each row has its two copies, as far as this node knows."""
        return self._transfer.is_over and self._holders.are_settled()

    # --- the end of this node

    def leave(self, now_ms: int) -> list[Effect]:
        """Hand all copies over, and decide nothing any more. ``has_left`` tells when that is done."""
        self._is_leaving = True
        self._holders.retire(self._me)
        self._transfer.begin()
        return [Send(peer, Leaving()) for peer in self._holders.peers]

    @property
    def has_left(self) -> bool:
        """Whether this node holds nothing that others need."""
        return self._is_leaving and not self.table.rows

    def end(self) -> list[Effect]:
        """Tell the peers that nobody answers here any more."""
        return [Send(peer, Left()) for peer in self._holders.peers]

    # --- events

    def on_node_up(self, peer: str, now_ms: int, *, is_holder: bool = True) -> list[Effect]:
        self._holders.add(peer, is_holder)
        self._transfer.begin()
        return [Send(peer, Leaving())] if self._is_leaving else []

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        self._now_ms = now_ms
        if self._holders.remove(peer):
            self._transfer.begin()
        return self._requests.on_lost(peer)

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        self._now_ms = now_ms
        match message:
            case Request(number, content):
                return self._answer(content, partial(self._send_answer, peer, number))
            case Answer():
                return self._requests.on_answer(peer, message)
            case Settled(digest):
                self._holders.on_settled(peer, digest)
            case Leaving():
                if self._holders.retire(peer):
                    self._transfer.begin()
            case Left():
                return self.on_node_down(peer, now_ms)
            case _:
                raise RemoteProtocolError(f"no message between holders of copies: {message!r:.100}")
        return []

    def deadline_ms(self) -> int | None:
        times_ms = (self._transfer.next_ms, self.table.next_drop_ms())
        return min((time_ms for time_ms in times_ms if time_ms is not None), default=None)

    def on_tick(self, now_ms: int) -> list[Effect]:
        self.table.drop_tombstones(now_ms)
        if self._transfer.next_ms is None or self._transfer.next_ms > now_ms:
            return []
        return self._transfer.next_slice(now_ms)

    # --- answers

    def _send_answer(self, peer: str, number: int, value: Any) -> list[Effect]:
        return [Send(peer, Answer(number, value))] if peer in self._holders.peers else []

    def _answer(self, content: Any, reply: Then) -> list[Effect]:
        match content:
            case SaveRows(changes, digest):
                return self._decide(changes, digest, reply)
            case PutRows(rows, digest):
                self.table.put(rows)
                return [*reply(True), *self._look_after_rows(digest)]
            case CheckRows(claims):
                accepts = self.table.accepts
                return reply([accepts((kind, name), writer, loaded) for kind, name, writer, loaded in claims])
            case OfferRows(versions):
                return reply(self.table.lacks(versions))
            case FindRows(keys):
                return reply(self.table.find(keys))
            case ListRows(kind, after):
                return reply(self.table.next_rows(kind, after))
            case FindAlarms(kind, until_ms, after):
                due = self.table.due(kind, until_ms, after)
                return reply([alarm for alarm in due if self._holders.belongs_here(alarm[1])])
            case _:
                raise RemoteProtocolError(f"no request to a holder of copies: {content!r:.100}")

    def _decide(self, changes: list[Change], digest: int, reply: Then) -> list[Effect]:
        """Accept or refuse changes, and reply when those that were accepted are on two nodes."""
        found: dict[Key, Row] = {}

        def decide() -> list[Effect]:
            self.table.put(found.values())
            accepted, new_rows = self.table.write(changes)
            return [*self._copy(new_rows, lambda: reply(accepted)), *self._look_after_rows(digest)]

        unsure = self._unsure_keys(changes)
        return self._find(unsure, found, decide) if unsure else decide()

    def _unsure_keys(self, changes: list[Change]) -> list[Key]:
        """Return the keys of which another node may have a later row, because the holders have changed."""
        if self._holders.are_settled():
            return []
        has_newcomers = self._holders.has_newcomers()
        return [change[:2] for change in changes if has_newcomers or change[:2] not in self.table.rows]

    def _look_after_rows(self, digest: int) -> list[Effect]:
        """Rows have come from a node that sees the holders ``digest``: have them on ours."""
        return self._transfer.repeat() if self._is_leaving or digest != self._holders.digest() else []

    def _copy(self, rows: list[Row], then: Callable[[], list[Effect]]) -> list[Effect]:
        """Have the rows on their other holders, then go on. The successor of a holder that is lost gets them too."""
        parts = self._holders.parts(rows)
        end = Countdown(len(parts) + 1, then)

        def take(part: list[Row], answer: Any) -> list[Effect]:
            return self._copy(part, end.count) if answer is None else end.count()

        effects: list[Effect] = []
        for holder, part in parts.items():
            effects += self._requests.ask(holder, PutRows(part, self._holders.digest()), partial(take, part))
        return effects + end.count()

    def _find(self, keys: Sequence[Key], found: dict[Key, Row], then: Callable[[], list[Effect]]) -> list[Effect]:
        """Add the latest rows that any node has to ``found``, then go on."""

        def take(answers: Sequence[tuple[int, Sequence[Row]]]) -> list[Effect]:
            for _, rows in answers:
                keep_latest(found, rows)
            count = min((count for count, _ in answers), default=len(keys))
            return self._find(keys[count:], found, then) if count < len(keys) else then()

        return self._requests.ask_all(FindRows([*keys]), take)


def _reply(ref: Any, value: Any) -> list[Effect]:
    return [Reply(ref, value)]
