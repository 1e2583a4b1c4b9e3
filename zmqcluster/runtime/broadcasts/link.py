"""The publishing side of one session: it sends broadcasts, drops those that do not fit, and reports the gaps.

    accepted ──> the publisher's queue is full ──> Dropped(1); a gap is counted ──> the queue is empty ──> Dropped(rest)

A publisher that floods loses only its own broadcasts. If all queues together are full, all publishers lose theirs.
Invariant: ``totals`` counts each broadcast that was meant for this incarnation of the node, in any session.
"""

from __future__ import annotations

import itertools
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf

from zmqcluster.constants import BUFFER_BYTES_MAX, MESSAGE_BYTES_MAX
from zmqcluster.core import BroadcastLink, Conflation, Delivery, PeerConnection, encode
from zmqcluster.protocol.replication.keys import Key
from zmqcluster.protocol.session.handshake import CLIENT, STAMPS
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import KeptBroadcast
from zmqcluster.runtime.broadcasts.protocol.ledger import PeerAccount
from zmqcluster.runtime.broadcasts.protocol.notices import (
    ALL_TOPICS,
    Dropped,
    Filter,
    Greeting,
    Mark,
    MarkReached,
    Notice,
    RetainedWanted,
)
from zmqcluster.runtime.broadcasts.protocol.pacing import ConnectionSample
from zmqcluster.runtime.broadcasts.protocol.peer_interest import Filters, PeerInterest
from zmqcluster.runtime.broadcasts.replay.protocol.notices import ReplayNotice

__all__ = ["Link"]

PUBLISHER_BYTES_MAX = BUFFER_BYTES_MAX  # of one publisher; all plain tasks together are one
EXCUSED_BYTES_MAX = BUFFER_BYTES_MAX * 3 // 2  # of all publishers, for a node that paces none
PACING_BYTES_MAX = BUFFER_BYTES_MAX + MESSAGE_BYTES_MAX  # the same otherwise: many may be paused after a long message
GAP_KEYS_MAX = 1_000  # topics or groups that one gap counts; the broadcasts to further ones are counted by scope
ALL_PUBLISHERS = None
BYSTANDER_S = 2.0  # after a node has said that it discards the broadcasts

Gap = Counter[tuple[str, Key | None]]  # by scope and key, the number of dropped broadcasts that are not reported yet


class Link(BroadcastLink):
    """The broadcasts to one node, in the session that began at ``up_s``."""

    def __init__(
        self, account: PeerAccount, connection: PeerConnection, up_s: float, capabilities: Sequence[str]
    ) -> None:
        self.node = connection.node
        self.account = account
        self.connection = connection
        self.up_s = up_s
        self.is_hidden = account.peer.is_hidden
        self.is_client = CLIENT in capabilities
        self.reads_stamps = STAMPS in capabilities
        self.safe_bytes = min(PUBLISHER_BYTES_MAX, EXCUSED_BYTES_MAX, PACING_BYTES_MAX)
        self.totals = account.sent
        self.gaps: dict[int | None, Gap] = {}
        self.interest = PeerInterest()
        self.skipped_directly_s: dict[str, float] = {}  # by scope, the latest direct broadcast that it did not want
        self.retaining_scopes: set[str] = set()  # in which the node has retained values
        self.conflation = Conflation()
        self.conflation.held_number = account.held_number
        self.is_overdue = False  # it has not reached a mark in time, and is not waited for until it does
        # By the number of the subscription, and its topic or pattern.
        self.questions: OrderedDict[tuple[int, str], tuple[RetainedWanted, Callable[[], None]]] = OrderedDict()
        self._is_asking = False
        self._marks: dict[int, Callable[[], None]] = {}
        self._reached_parts: Counter[int] = Counter()
        self._mark_numbers = itertools.count(1)
        self._has_refused = False  # since the last review
        self._heard_s = -inf
        self._discarded_s = -inf
        self._unwanted = Filters()  # withdrawn while the link was behind, so their broadcasts may still wait

    def on_listening(self, now_s: float) -> None:
        """The node has said that a broadcast had a receiver there."""
        self._heard_s = now_s
        self._discarded_s = -inf

    def on_discarding(self, now_s: float) -> None:
        self._discarded_s = now_s

    def on_refused(self) -> None:
        """A publisher waits for a queue's member on the node. That delays its other receivers as a pause does."""
        self._has_refused = True

    def is_bystander(self, now_s: float) -> bool:
        """Return whether the node is behind with broadcasts that it only discards."""
        return self.is_behind and now_s < self._discarded_s + BYSTANDER_S

    def on_narrowed(self, removed: Iterable[Filter], now_s: float) -> None:
        if self.is_behind:
            for each in removed:
                is_full = len(self._unwanted.topics) + len(self._unwanted.patterns) >= GAP_KEYS_MAX
                self._unwanted.add(ALL_TOPICS if is_full else each, now_s)

    def on_skipped_directly(self, scope: str, now_s: float) -> None:
        self.skipped_directly_s[scope] = now_s

    def report_behind_unwanted(self, scope: str, topic: str, skipped_s: float) -> None:
        """A topic is wanted again. If its older broadcasts may still wait, report the skipped ones after those."""
        if skipped_s >= self._unwanted.since_s(topic):
            for publisher in self.connection.queued_senders():
                self.notify(Dropped(scope, topic, 0), publisher)

    @property
    def can_pace(self) -> bool:
        """A hidden node is a tool, and never slows a publisher down."""
        return not self.is_hidden

    @property
    def is_behind(self) -> bool:
        return self.connection.broadcast_bytes > 0 or bool(self.gaps)

    def is_receiver(self, recent_s: float) -> bool:
        """Return whether broadcasts have had a receiver on the node since ``recent_s``, and it counts for the pace."""
        return self._heard_s >= recent_s and self.can_pace

    def sample(self, recent_s: float) -> ConnectionSample:
        """Return the state for a review."""
        connection = self.connection
        in_flight_bytes = connection.sent_bytes - connection.acked_bytes
        has_delayed = connection.has_paused_publishers or self._has_refused
        self._has_refused = False
        return ConnectionSample(
            connection.acked_bytes,
            is_behind=self.is_behind,
            has_paused_publishers=has_delayed,
            is_receiver=self.is_receiver(recent_s),
            is_idle=not self.is_behind and in_flight_bytes < connection.window_bytes // 2,
        )

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the node has neither acknowledged all broadcasts nor been told of their loss."""
        connection = self.connection
        is_in_flight = connection.acked_count < min(self.last_count, connection.sent_count)
        return is_in_flight or self.is_behind

    def may_drop(self) -> bool:
        """Return whether the link is in a gap, or may be full for some publisher."""
        return bool(self.gaps) or self.connection.broadcast_bytes > PUBLISHER_BYTES_MAX or self._is_full_for_all()

    def is_full_for(self, publisher: int) -> bool:
        return self._is_full_for_all() or self.connection.broadcast_bytes_of(publisher) > PUBLISHER_BYTES_MAX

    def has_room_for(self, publisher: int) -> bool:
        return publisher not in self.gaps and ALL_PUBLISHERS not in self.gaps and not self.is_full_for(publisher)

    def _is_full_for_all(self) -> bool:
        limit_bytes = PACING_BYTES_MAX if self.connection.paces_publishers else EXCUSED_BYTES_MAX
        return self.connection.broadcast_memory_bytes > limit_bytes

    def drops(self, publisher: int, scope: str, key: Key | None) -> bool:
        """Return whether the next broadcast of ``publisher`` is dropped. If so, count it."""
        self.close_gaps()
        gap = self.gaps.get(publisher, self.gaps.get(ALL_PUBLISHERS))
        if gap is None:
            if not self.is_full_for(publisher):
                return False
            gap = self.gaps[ALL_PUBLISHERS if self._is_full_for_all() else publisher] = Counter()
        counted_key = key if len(gap) < GAP_KEYS_MAX or (scope, key) in gap else None
        if (scope, counted_key) in gap:
            gap[scope, counted_key] += 1
        else:  # the first is reported now, because no later message of the publisher, such as "done", may pass that
            gap[scope, counted_key] = 0
            self.notify(Dropped(scope, counted_key, 1), publisher)
        return True

    def report_unsent(self, publisher: int, scope: str, key: Key | None, count: int) -> None:
        """Report broadcasts that have no bytes to send. These notices have the bounds of the broadcasts themselves."""
        is_sent = self.send_unless_full(scope, key, encode(Dropped(scope, key, count)), Delivery("", b""), publisher)
        self.totals[scope] += count if is_sent else 1

    def close_gaps(self, *, at_once: bool = False) -> None:
        """Report the gaps before which all was sent. That puts each report at its place, and frees the whole queue."""
        for publisher in list(self.gaps):
            if at_once or self._waiting_bytes(publisher) == 0:
                for (scope, key), count in self.gaps.pop(publisher).items():
                    if count > 0:
                        self.notify(Dropped(scope, key, count), publisher)
                self.last_count = self.connection.sent_count
        if not self.is_behind:
            self._unwanted = Filters()

    def _waiting_bytes(self, publisher: int | None) -> int:
        if publisher is None:
            return self.connection.broadcast_bytes
        return self.connection.broadcast_bytes_of(publisher)

    # --- for a Bus

    def ask(self, wanted: RetainedWanted, on_answered: Callable[[], None]) -> None:
        """Ask for retained values after the earlier questions. The end of the session also calls ``on_answered``."""
        self.questions[wanted.subscription, wanted.topic] = (wanted, on_answered)
        self._ask_next()

    def _ask_next(self) -> None:
        if self.questions and not self._is_asking:
            self._is_asking = True
            wanted, on_answered = self.questions.popitem(last=False)[1]
            self.notify(wanted)
            self.mark(partial(self._on_answered, on_answered), behind_queues=True)

    def _on_answered(self, on_answered: Callable[[], None]) -> None:
        self._is_asking = False
        on_answered()
        self._ask_next()

    def send_retained(self, scope: str, address: int, value: Delivery, publisher: int) -> None:
        """An answer may exceed the bound of its publisher, which a burst keeps filled: there is one at a time."""
        head = encode((scope, value.topic, None, address))
        self.totals[scope] += 1
        if self._is_full_for_all():
            self.send_unless_full(scope, None, head, value, publisher)
        else:
            self.send(head, value, publisher)

    def send_held(self, is_due: Callable[[str, str], bool]) -> None:
        """Send the held broadcasts of some scopes and topics now: see native/bus/conflation.pxi."""
        self.send_all(self.conflation.take_matching(is_due))

    def send_due(self) -> None:
        due = self.conflation.take_due()
        self.send_all(due)
        if due and self.conflation.is_window_full:
            self.mark_window(due[-1].sender)

    def mark_window(self, last_sender: int) -> None:
        self.mark(self._on_window_read, after=last_sender)

    def _on_window_read(self) -> None:
        self.conflation.on_mark_reached()
        self.send_due()

    def mark(self, on_reached: Callable[[], None], *, after: int | None = None, behind_queues: bool = False) -> None:
        """Call ``on_reached`` when the node has read the earlier notices, or the session has ended.

        Args:
            after: a publisher whose broadcasts it must have read too.
            behind_queues: all that it has broadcast until then must have arrived here.
        """
        number = next(self._mark_numbers)
        self._marks[number] = on_reached
        self.notify(Mark(number, behind_queues), after)

    def on_mark(self, mark: Mark) -> None:
        publishers: list[int | None] = [None]
        if mark.behind_queues:
            publishers += self.connection.queued_senders()
        for publisher in publishers:
            self.notify(MarkReached(mark.number, len(publishers)), publisher)

    def on_mark_reached(self, reached: MarkReached) -> None:
        self.is_overdue = False
        if reached.number not in self._marks:
            return
        self._reached_parts[reached.number] += 1
        if self._reached_parts[reached.number] >= reached.parts_count:
            del self._reached_parts[reached.number]
            self._marks.pop(reached.number)()

    def on_overdue(self) -> None:
        self.is_overdue = True

    def on_down(self) -> None:
        self.connection.broadcast_source = None
        self.account.held_number = self.conflation.held_number
        self.conflation = Conflation()
        while self.questions:
            _, on_answered = self.questions.popitem()[1]
            on_answered()
        while self._marks:
            _, on_reached = self._marks.popitem()
            on_reached()

    # --- the start of a session

    def greet(self, greeting: Greeting) -> None:
        """Send the first notice, and hold the broadcasts that have to wait until ``release``."""
        self.notify(greeting)
        is_queued = bool(self.connection.queued_senders())  # two nodes must not hold their greetings for each other
        self.connection.holds_broadcasts = not is_queued

    def release(self) -> None:
        """The node has said what it wants. Send the held broadcasts, but only a notice of the long unwanted ones."""
        self.connection.release_broadcasts(self._notice_if_unwanted)

    def release_if_heard(self) -> None:
        """The greeting is the node's first data. If that has not ended the hold, it could not be read."""
        if self.connection.holds_broadcasts and self.connection.received_bytes > 0:
            self.release()

    def _notice_if_unwanted(self, head: object) -> bytes | None:
        """The notice is counted as the broadcast was, and is a gap for a subscriber that has begun meanwhile."""
        match head:
            case (str(scope), str(key), _):  # an addressed broadcast has a fourth field
                topic = str.__str__(key)
                if not self.interest.wants(scope, topic) and not self.interest.wants_latest(scope, topic):
                    return encode(Dropped(scope, key, 1))  # the member of an enum has subscribers of its own
        return None

    # --- first broadcasts and notices

    def send_kept(self, kept: KeptBroadcast, uptime_ms: int) -> None:
        """Send one of the node's first broadcasts, after the direct messages that were sent before it.

        The peer discards it unless it has run for ``uptime_ms``, which precedes the head.
        """
        self.totals[kept.scope] += 1
        self.connection.send_pending(kept.number)
        self.send(kept.head, kept.message, kept.sender, encode(uptime_ms))

    def end_kept(self, scope: str, uptime_ms: int) -> None:
        """Report a gap after the kept broadcasts of each publisher, if the peer has run for ``uptime_ms``."""
        content = encode(uptime_ms) + encode(Dropped(scope, None, 1))
        for publisher in [ALL_PUBLISHERS, *self.connection.queued_senders()]:
            self.totals[scope] += 1
            self.connection.send_broadcast_notice(content, publisher)
        self.last_count = self.connection.sent_count

    def notify(self, notice: Notice | ReplayNotice, publisher: int | None = None) -> None:
        """Send a notice after the waiting broadcasts of ``publisher``. Without one, no later broadcast passes it."""
        self.connection.send_broadcast_notice(encode(notice), publisher)
