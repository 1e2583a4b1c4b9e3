"""``ReplaySender``: the publisher's side of the replays in one session.

    ReplayWanted ──> a round of items, and a mark ──> the mark is reached ──> the next round

A round is sent in order with the live messages of Buses. So when it arrives, all that were sent before have arrived.
A node has at most one replay of all messages, and one of the latest, for each scope. Nobody waits for a replay, apart
from a publisher that stops.

The subscriber finds the beginning of its block from this node's clock, and errs by the time for which that notice has
waited. So the time is told again while it does not read, and before each replay.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import inf

from zmqcluster.core import Histories, History, Scheduler
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import UNNOTICED_S_MAX
from zmqcluster.runtime.broadcasts.protocol.notices import ALL_TOPICS, Filter
from zmqcluster.runtime.broadcasts.replay.protocol.notices import (
    ANSWER,
    CONFIRMATION,
    OPENING,
    SIZE_QUERY,
    HistoryPosition,
    Item,
    Positions,
    Replayed,
    ReplayKind,
    ReplayWanted,
)
from zmqcluster.runtime.broadcasts.replay.protocol.selection import (
    STAMP_BYTES,
    HistorySnapshot,
    Matcher,
    RoundSize,
    matcher_of,
    select_items,
    size_items,
)
from zmqcluster.support.frozen import mutable

BUS_SENDER = 0  # under this id a connection keeps the order of the messages of all Buses
ROUND_BYTES = 512 * 1024  # at most
PART_BYTES = 32 * 1024  # of one notice, unless its last item is longer
ITEM_BYTES = 128  # what each message counts, even if it is not sent. That bounds the time of a step too
BUFFERED_BYTES_MAX = 4 * 1024 * 1024  # a peer may answer a mark without reading what precedes it
RETRY_S = 0.05
TIME_INTERVAL_S = 0.1
TIME_COUNT_MAX = 600  # for one mark
SCOPES_MAX = 128  # of the opening. For the others, the ledger reports a gap
STALL_S = 1.0  # a node that stops waits this long for each answer


@mutable
class Replay:
    wanted: ReplayWanted
    size: RoundSize
    items: Iterator[Item | None] | None = None  # selected at its first step


class ReplaySender:
    def __init__(self, link: Link, histories: Histories, scheduler: Scheduler, now_s: Callable[[], float]) -> None:
        self._link = link
        self._histories = histories
        self._scheduler = scheduler
        self._now_s = now_s
        self._replays: dict[ReplayKind, Replay] = {}
        self._snapshots: dict[ReplayKind, HistorySnapshot] = {}  # from a size query until the node asks no further
        self._is_awaiting = False  # a mark is on its way, before which the node may ask
        self._needs_mark = False
        self._time_timer: asyncio.TimerHandle | None = None
        self._progress_s = -inf
        self._is_down = False

    @property
    def is_pending(self) -> bool:
        """Whether a replay is under way, or the node may be about to ask for one."""
        return bool(self._replays or self._is_awaiting)

    @property
    def is_busy(self) -> bool:
        """Whether that makes progress."""
        return self.is_pending and self._now_s() < self._progress_s + STALL_S

    def on_down(self) -> None:
        self._is_down = True
        self._replays.clear()
        self._snapshots.clear()

    # --- positions

    def open(self, *, sends_first: bool, doubted_scopes: Iterable[str] = ()) -> None:
        """The node gets broadcasts from now on. In ``doubted_scopes`` it has missed those of a third node."""
        used = {scope: each for scope, each in self._histories.by_scope.items() if each.newest_number}
        scopes = sorted(used, key=lambda scope: used[scope].newest_number)
        since_s = self._link.account.lost_s - UNNOTICED_S_MAX
        # A hidden node gets the first broadcasts one round trip later, and may discard some as older than itself.
        sends_all = sends_first and not self._link.is_hidden
        positions = [
            _position(
                scope,
                used[scope],
                is_replayable=used[scope].unnumbered_s <= since_s and scope not in doubted_scopes,
                is_sent=sends_all and used[scope].is_complete,
            )
            for scope in scopes[-SCOPES_MAX:]
        ]
        will_follow = sends_first and self._histories.is_starting
        self._tell(OPENING, positions, is_in_order=not will_follow)
        if any(not each.is_sent and self._link.interest.may_run(each.scope) for each in positions):
            self._await_question()

    def on_widened(self, scope: str, *, has_skipped: bool) -> None:
        """Call this before the confirmation. A subscription may have begun already, and ask for what was skipped."""
        positions = self._positions_of(scope)
        if positions:
            self._tell(CONFIRMATION, positions)
            if has_skipped:
                self._scheduler.loop.call_soon(self._await_question, context=self._scheduler.context.copy())

    def on_position_wanted(self, scope: str) -> None:
        self._tell(ANSWER, self._positions_of(scope))
        self._await_question()

    def _positions_of(self, scope: str) -> list[HistoryPosition]:
        history = self._histories.by_scope.get(scope)
        if history is None or not history.newest_number:
            return []
        return [_position(scope, history, is_replayable=history.unnumbered_s < self._now_s() - UNNOTICED_S_MAX)]

    def _tell(self, occasion: str, positions: list[HistoryPosition], *, is_in_order: bool = True) -> None:
        link = self._link
        has_waiting = bool(link.gaps) or BUS_SENDER in link.connection.queued_senders()
        sent_number = self._histories.last_number if is_in_order and not has_waiting else 0
        now_s = self._histories.time_at(self._now_s())
        link.notify(Positions(occasion, now_s, sent_number, link.conflation.held_number, tuple(positions)))

    def _tell_time(self, further_count: int = 0) -> None:
        if further_count:
            self._tell_time_later(further_count)
        self._tell(CONFIRMATION, [], is_in_order=False)

    def _tell_time_later(self, count: int) -> None:
        context = self._scheduler.context.copy()
        self._time_timer = self._scheduler.loop.call_later(TIME_INTERVAL_S, self._tell_time, count - 1, context=context)

    def _await_question(self) -> None:
        """Stay busy until the node has had its chance to ask for a replay. It asks before it answers a mark.

        At most one such mark is on its way, so a node that answers none costs no memory.
        """
        self._progress_s = self._now_s()
        self._needs_mark = True
        if not self._is_awaiting:
            self._mark_again()

    def _mark_again(self) -> None:
        self._is_awaiting = self._needs_mark and not self._is_down
        self._needs_mark = False
        if self._time_timer is not None:
            self._time_timer.cancel()
        if self._is_awaiting:
            self._tell_time_later(TIME_COUNT_MAX)
            self._link.marks.send(self._mark_again, after=BUS_SENDER)
        else:
            self._snapshots = {kind: each for kind, each in self._snapshots.items() if kind in self._replays}

    # --- replays

    def on_wanted(self, wanted: ReplayWanted) -> None:
        """A node asks again only after the last part. So a question during a replay is ignored."""
        kind = ReplayKind(wanted.scope, wanted.latest)
        if kind not in self._replays and wanted.scope in self._histories.by_scope:
            self._replays[kind] = Replay(wanted, RoundSize())
            self._progress_s = self._now_s()
            self._step_later(0.0, kind)

    def _step_later(self, delay_s: float, kind: ReplayKind) -> None:
        self._scheduler.loop.call_later(delay_s, self._step, kind, context=self._scheduler.context.copy())

    def _step(self, kind: ReplayKind) -> None:
        replay = self._replays.get(kind)
        if replay is None:
            return
        if self._link.connection.direct_bytes_before(BUS_SENDER) > BUFFERED_BYTES_MAX:
            self._step_later(RETRY_S, kind)
            return
        self._progress_s = self._now_s()
        if replay.items is None:
            replay.items = self._select(kind, replay.wanted)
            self._tell_time()
        parts, is_complete = _next_round(replay.items, replay.size.size_bytes)
        is_size_query = replay.wanted.oldest_s == SIZE_QUERY
        for part in parts:
            if not is_size_query:
                self._note_losses(kind.scope, part)
            self._link.notify(Replayed(kind.scope, kind.latest, part, False), BUS_SENDER)
        if is_complete:
            self._replays.pop(kind, None)
            self._link.notify(Replayed(kind.scope, kind.latest, (), True), BUS_SENDER)
            self._await_question()
        elif parts:
            self._link.marks.send(partial(self._end_round, kind, replay.size, self._now_s()), after=BUS_SENDER)
        else:
            self._step_later(0.0, kind)

    def _note_losses(self, scope: str, items: Iterable[Item]) -> None:
        for topic, _, _, _, content in items:
            if type(content) is int or not content:
                self._link.on_loss_reported(scope, Filter(topic, is_pattern=False) if topic else ALL_TOPICS)

    def _end_round(self, kind: ReplayKind, size: RoundSize, began_s: float) -> None:
        # What exceeds the congestion window only waits, but a little more lets that grow.
        size_bytes_max = min(self._link.connection.window_bytes + PART_BYTES, ROUND_BYTES)
        size.on_round(self._now_s() - began_s, size_bytes_max)
        self._step_later(0.0, kind)

    def _select(self, kind: ReplayKind, wanted: ReplayWanted) -> Iterator[Item | None]:
        if wanted.latest:  # one that is held would follow its own replay
            self._link.send_held(lambda held_scope, _topic: held_scope == wanted.scope)
        history = self._histories.of(wanted.scope)
        if wanted.oldest_s == SIZE_QUERY:
            self._snapshots[kind] = HistorySnapshot(history, wanted)
            return size_items(self._snapshots[kind], self._matcher_for(wanted))
        if kind in self._snapshots and not self._snapshots[kind].covers(wanted):
            del self._snapshots[kind]
        return select_items(self._snapshots.get(kind, history), wanted, self._matcher_for(wanted))

    def _matcher_for(self, wanted: ReplayWanted) -> Matcher:
        if wanted.filters is not None:
            return matcher_of(wanted.filters)
        scope = wanted.scope
        interest = self._link.interest

        def match(topic: str) -> str | None:
            is_wanted = interest.wants(scope, topic) or (wanted.latest and interest.wants_latest(scope, topic))
            return topic if is_wanted else None

        return match


def _position(scope: str, history: History, *, is_replayable: bool, is_sent: bool = False) -> HistoryPosition:
    return HistoryPosition(scope, history.newest_number, history.newest_s, is_replayable, is_sent)


def _next_round(items: Iterator[Item | None], sent_bytes_max: int) -> tuple[list[tuple[Item, ...]], bool]:
    """Return the parts of a round, and whether it is the last."""
    parts: list[list[Item]] = []
    round_bytes = 0
    sent_bytes = 0
    part_bytes = PART_BYTES
    for item in items:
        size_bytes = ITEM_BYTES
        if item is not None:
            topic, _, _, _, content = item
            size_bytes += len(topic) + (len(content) if isinstance(content, bytes) else 0)
            if part_bytes >= PART_BYTES:
                parts.append([])
                part_bytes = 0
            parts[-1].append(item)
            part_bytes += size_bytes
            sent_bytes += size_bytes - ITEM_BYTES + STAMP_BYTES
        round_bytes += size_bytes
        if round_bytes >= ROUND_BYTES or sent_bytes >= sent_bytes_max:
            return list(map(tuple, parts)), False
    return list(map(tuple, parts)), True
