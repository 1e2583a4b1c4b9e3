"""``Link``: the publishing side of a session. It sends broadcasts, drops those that do not fit, and reports the gaps.

    accepted ──> the publisher's queue is full ──> Dropped(1); a gap is counted ──> the queue is empty ──> Dropped(rest)

A publisher that floods loses only its own broadcasts. If all queues together are full, all publishers lose theirs.
Invariant: ``totals`` counts each broadcast that was meant for this incarnation of the node, in any session.

A *notice* is a control message among the broadcasts: see protocol/notices.py. A link also carries the other state of
its session:

    interest      what the peer wants                              protocol/interest.py
    marks         tells when the peer has read what was sent       promises.py
    promises      whether it lacks more than offered messages      promises.py
    pace          what a review needs to know of the peer          ``LinkPace``
    retained      asks the peer for its retained values            ``RetainedQuestions``
    conflation    holds broadcasts if it wants only the latest     ``ConflatingLink``, the base class
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import NamedTuple

from zmqcluster.core import BroadcastLink, Conflation, Delivery, PeerConnection, encode
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.session.handshake import CLIENT, DEADLOCKS, EARLIER
from zmqcluster.runtime.broadcasts.promises import LinkPromises, Marks
from zmqcluster.runtime.broadcasts.protocol.interest import Filters, PeerInterest
from zmqcluster.runtime.broadcasts.protocol.ledger import PeerAccount
from zmqcluster.runtime.broadcasts.protocol.notices import ALL_TOPICS, Dropped, Filter, Notice, ValuesWanted
from zmqcluster.runtime.broadcasts.protocol.pacing import ConnectionSample
from zmqcluster.runtime.broadcasts.replay.protocol.notices import ReplayNotice
from zmqcluster.support.constants import BUFFER_BYTES_MAX, MESSAGE_BYTES_MAX

# --- Conflation on a link: when the broadcasts are sent that were held for a peer that wants only the latest.
#
#     the quota is used ──> a mark is sent, and broadcasts are held ──> the mark is reached ──> they are sent
#
# The *quota* bounds the bytes of such broadcasts that the peer has yet to read. promises.py tells when it has read
# them. native/bus/routing.pxi holds the broadcasts. It calls ``mark_quota`` and ``send_due`` on the link itself,
# which is why this part of ``Link`` is a base class.


class ConflatingLink(BroadcastLink):
    """``held_number`` is what ``drop_held`` has returned at the end of the previous session: see ``Conflation``."""

    def __init__(self, connection: PeerConnection, held_number: int, loop: asyncio.AbstractEventLoop) -> None:
        self.connection = connection
        self.marks = Marks(connection, loop)
        self.conflation = Conflation(held_number=held_number)

    def send_held(self, is_due: Callable[[str, str], bool]) -> None:
        """Send the held broadcasts for which ``is_due(scope, topic)`` is true, whatever the quota."""
        self.send_all(self.conflation.take_matching(is_due))

    def send_due(self) -> None:
        """Send the held broadcasts that the quota has room for."""
        due = self.conflation.take_due()
        self.send_all(due)
        if due and self.conflation.is_quota_used:
            self.mark_quota(due[-1].sender)

    def mark_quota(self, last_sender: int) -> None:
        self.marks.send(self._on_quota_read, after=last_sender)

    def _on_quota_read(self) -> None:
        self.conflation.on_mark_reached()
        self.send_due()

    def drop_held(self) -> int:
        """The session has ended. Return the ``held_number`` for the next one."""
        held_number = self.conflation.held_number
        self.conflation = Conflation()
        return held_number


# --- Questions for retained values: how the subscriptions of this node ask one peer for them.
#
#     RetainedWanted, Mark ──> the peer sends its values ──> the mark is reached ──> the next question
#
# Invariant: one question is open at a time, because its answer may exceed the peer's bound: see ``Link.send_retained``.


class WaitingQuestion(NamedTuple):
    wanted: ValuesWanted
    on_answered: Callable[[], None]


class RetainedQuestions:
    """The questions of one session."""

    def __init__(self, connection: PeerConnection, marks: Marks) -> None:
        self.scopes: set[str] = set()  # in which the peer has retained values
        self._connection = connection
        self._marks = marks
        self._waiting: OrderedDict[tuple[int, str], WaitingQuestion] = OrderedDict()  # by subscription and topic
        self._is_asking = False

    def ask(self, wanted: ValuesWanted, on_answered: Callable[[], None]) -> None:
        """Ask after the earlier questions. The end of the session also calls ``on_answered``."""
        self._waiting[wanted.subscription, wanted.topic] = WaitingQuestion(wanted, on_answered)
        self._ask_next()

    def withdraw(self, subscription: int, topic: str) -> None:
        """Forget a question, unless it has been sent."""
        self._waiting.pop((subscription, topic), None)

    def on_down(self) -> None:
        while self._waiting:
            _, question = self._waiting.popitem()
            question.on_answered()

    def _ask_next(self) -> None:
        if self._waiting and not self._is_asking:
            self._is_asking = True
            _, question = self._waiting.popitem(last=False)
            self._connection.send_broadcast_notice(encode(question.wanted), None)
            self._marks.send(partial(self._on_answered, question), behind_queues=True)

    def _on_answered(self, question: WaitingQuestion) -> None:
        self._is_asking = False
        question.on_answered()
        self._ask_next()


# --- The link

PUBLISHER_BYTES_MAX = BUFFER_BYTES_MAX  # of one publisher; all plain tasks together are one
EXCUSED_BYTES_MAX = BUFFER_BYTES_MAX * 3 // 2  # of all publishers, for a node that paces none
PACING_BYTES_MAX = BUFFER_BYTES_MAX + MESSAGE_BYTES_MAX  # for a node that does: many may pause after a long message
OFFERED_BYTES_MAX = BUFFER_BYTES_MAX // 4  # with more waiting, an offered message is dropped
GAP_KEYS_MAX = 1_000  # topics or groups that one gap counts; the broadcasts to further ones are counted by scope
ALL_PUBLISHERS = None

Unreported = Counter[tuple[str, Key | None]]  # by scope and key, the dropped broadcasts that are not reported yet

DISCARDING_S = 2.0


class LinkPace:
    """What a *review* needs to know of a peer: there protocol/pacing.py decides who may slow the publishers down.

    A peer is a *receiver* if it has recently said that a broadcast had a subscriber or a member there. It counts as
    discarding for a while after it has said that it only discards the broadcasts.
    """

    def __init__(self, connection: PeerConnection, *, is_hidden: bool) -> None:
        self.can_pace = not is_hidden  # a hidden node is a tool, and never slows a publisher down
        self._connection = connection
        self._has_refused = False  # since the last review
        self._heard_s = -inf
        self._discarded_s = -inf

    def on_listening(self, now_s: float) -> None:
        self._heard_s = now_s
        self._discarded_s = -inf

    def on_discarding(self, now_s: float) -> None:
        self._discarded_s = now_s

    def on_refused(self) -> None:
        """A publisher waits for a queue's member on the peer. That delays its other receivers as a pause does."""
        self._has_refused = True

    def is_discarding(self, now_s: float) -> bool:
        return now_s < self._discarded_s + DISCARDING_S

    def is_receiver(self, recent_s: float) -> bool:
        """Return whether broadcasts have had a receiver on the peer since ``recent_s``, and it counts for the pace."""
        return self._heard_s >= recent_s and self.can_pace

    def sample(self, recent_s: float, *, is_behind: bool) -> ConnectionSample:
        """Return the state for a review."""
        connection = self._connection
        in_flight_bytes = connection.sent_bytes - connection.acked_bytes
        has_delayed = connection.has_paused_publishers or self._has_refused
        self._has_refused = False
        return ConnectionSample(
            connection.acked_bytes,
            is_behind=is_behind,
            has_paused_publishers=has_delayed,
            is_receiver=self.is_receiver(recent_s),
            is_idle=not is_behind and in_flight_bytes < connection.window_bytes // 2,
        )


class Link(ConflatingLink):
    """The broadcasts to one node, in the session that began at ``up_s``."""

    def __init__(
        self,
        account: PeerAccount,
        connection: PeerConnection,
        up_s: float,
        capabilities: Sequence[str],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        super().__init__(connection, account.held_number, loop)
        self.node = connection.node
        self.account = account
        self.up_s = up_s
        self.is_hidden = account.peer.is_hidden
        self.is_client = CLIENT in capabilities
        self.reads_probes = DEADLOCKS in capabilities
        self.has_earlier_values = EARLIER in capabilities
        self.gives_credit = not self.is_hidden
        self.safe_bytes = min(PUBLISHER_BYTES_MAX, EXCUSED_BYTES_MAX, PACING_BYTES_MAX)
        self.totals = account.sent
        self.gaps: dict[int | None, Unreported] = {}  # by publisher
        self.losses: dict[str, Filters] = {}  # by scope: see ``on_loss_reported``
        self.interest = PeerInterest()
        self.pace = LinkPace(connection, is_hidden=self.is_hidden)
        self.promises = LinkPromises(self.marks)
        self.retained = RetainedQuestions(connection, self.marks)
        self.skipped_directly_s: dict[str, float] = {}  # by scope, the latest direct broadcast that it did not want
        self._unwanted = Filters()  # withdrawn while the link was behind, so their broadcasts may still wait

    def notify(self, notice: Notice | ReplayNotice, publisher: int | None = None) -> None:
        """Send a notice after the waiting broadcasts of ``publisher``. Without one, no later broadcast passes it."""
        self.connection.send_broadcast_notice(encode(notice), publisher)

    def on_down(self) -> None:
        self.connection.receive_broadcasts_with(None)
        self.account.on_session_ended(held_number=self.drop_held())
        self.retained.on_down()
        self.marks.on_down()

    # --- bounds

    @property
    def is_behind(self) -> bool:
        return self.connection.broadcast_bytes > 0 or bool(self.gaps)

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

    def send_retained(self, scope: str, address: int, value: Delivery, publisher: int) -> None:
        """Send a retained value that was asked for. It may exceed its publisher's bound, which a burst keeps filled."""
        head = encode((scope, value.topic, None, address))
        self.totals[scope] += 1
        if self._is_full_for_all():
            self.send_unless_full(scope, None, head, value, publisher)
        else:
            self.send(head, value, publisher)

    # --- offered messages

    @property
    def total_count(self) -> int:
        return sum(self.totals.copy().values())

    @property
    def may_lack_promised(self) -> bool:
        return self.is_unconfirmed and not self.promises.are_confirmed(self.total_count)

    def has_room_for_offer(self, size_bytes: int) -> bool:
        if not self.is_behind:
            return True
        return not self.may_drop() and self.connection.broadcast_bytes + size_bytes <= OFFERED_BYTES_MAX

    def confirm_promises(self, publisher: int) -> None:
        """Call this before an offer."""
        if self.gaps or self.conflation.is_quota_used:  # some are counted, but not sent yet
            return
        if self.is_unconfirmed:
            self.promises.ask(self.total_count, publisher)
        else:
            self.promises.on_acknowledged(self.total_count)

    # --- gaps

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

    def on_loss_reported(self, scope: str, topics: Filter) -> None:
        """The node was told that messages of ``topics`` from before this session cannot be sent again."""
        if scope not in self.losses:
            self.losses[scope] = Filters()
        _add_bounded(self.losses[scope], topics, self.up_s)

    def report_unsent(self, publisher: int, scope: str, key: Key | None, count: int) -> None:
        """Report broadcasts that have no bytes to send. These notices have the bounds of the broadcasts themselves."""
        is_sent = self.send_unless_full(scope, key, encode(Dropped(scope, key, count)), Delivery("", b""), publisher)
        self.totals[scope] += count if is_sent else 1

    def report_in_each_queue(self, scope: str, encoded_gap: bytes) -> None:
        """Report a gap after the waiting broadcasts of each publisher. Each report counts as a broadcast."""
        for publisher in [ALL_PUBLISHERS, *self.connection.queued_senders()]:
            self.totals[scope] += 1
            self.connection.send_broadcast_notice(encoded_gap, publisher)
        self.last_count = self.connection.sent_count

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

    # --- broadcasts that were skipped, because the node did not want them

    def on_narrowed(self, removed: Iterable[Filter], now_s: float) -> None:
        if self.is_behind:
            for each in removed:
                _add_bounded(self._unwanted, each, now_s)

    def on_skipped_directly(self, scope: str, now_s: float) -> None:
        self.skipped_directly_s[scope] = now_s

    def report_behind_unwanted(self, scope: str, topic: str, skipped_s: float) -> None:
        """A topic is wanted again. If its older broadcasts may still wait, report the skipped ones after those."""
        if skipped_s >= self._unwanted.since_s(topic):
            for publisher in self.connection.queued_senders():
                self.notify(Dropped(scope, topic, 0), publisher)


def _add_bounded(filters: Filters, added: Filter, since_s: float) -> None:
    is_full = len(filters.topics) + len(filters.patterns) >= GAP_KEYS_MAX
    filters.add(ALL_TOPICS if is_full else added, since_s)
