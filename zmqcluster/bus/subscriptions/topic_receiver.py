"""``TopicReceiver``: a subscription without a queue, and how it gets retained values.

Once the subscription is in effect, it sends ``RetainedWanted`` and a ``Mark`` to each publisher that retains. The
publisher sends its values to that subscription alone, and its ``MarkReached`` then says that they are complete.

A subscription asks when it begins, when a publisher that retains first connects, and when its reader has met a gap.
Those of one node take turns, because all answers together might not fit into the link.
Invariant: a retained value never follows a newer message of its topic, unless that is of another publisher which has
gone. It follows itself only after a gap. native/bus/sinks.pxi decides that.
"""

import asyncio
import heapq
import logging
from collections.abc import Iterable, Mapping
from functools import partial
from math import inf
from typing import NamedTuple
from weakref import WeakSet

from zmqcluster.bus.checks import TopicFilter
from zmqcluster.bus.retained import RETAINED_MAX, Retainer
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.receiver import Receiver
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery, Gap
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.broadcasts.interest import CONFIRMATION_S_MAX
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import PeerAccount, forget_oldest
from zmqcluster.runtime.broadcasts.protocol.notices import (
    CLOSED,
    JOINING,
    OPEN,
    EarlierValuesWanted,
    RetainedWanted,
    ValuesWanted,
)
from zmqcluster.runtime.broadcasts.replay.recoveries import replay_own_past
from zmqcluster.runtime.broadcasts.replay.recovery import begins_in_past
from zmqcluster.runtime.fairness import wait_until

log = logging.getLogger("zmqcluster.bus")

UNCONFIRMED = "the handler of %r stops, and may miss the last messages of %s, which has not answered in time"

PAST_S_MAX = 5.0  # for a replay, in ``until_replayed``
PUBLISHERS_MAX = 1_000  # in ``value_numbers``
ASK_AGAIN_S = 1.0  # a reader that keeps losing messages asks at most this often


class TopicReceiver(Receiver):
    """``own`` are the retained values of its node. ``close_s`` limits ``close_windows``.

    Attributes:
        value_numbers: for a handler, the greatest number among the retained values that it has got of each publisher.
    """

    def __init__(self, topics: Topics, backlog: Backlog, own: Retainer, close_s: float) -> None:
        super().__init__(topics, backlog)
        self.value_numbers: dict[str, int] = {}
        self._own = own
        self._close_s = close_s
        self._last_marks: dict[str, asyncio.Future[None]] = {}  # by waiting publisher, while its windows close
        self._takes_only_own = False
        self._own_window_state = self._window_state = JOINING  # for this node, and for the others
        self._asked_s = -inf
        self._has_asked = False
        self._answers: dict[Link, asyncio.Future[None]] = {}  # to the open questions
        # These are guarded by the lock of the backlog.
        self._answered: WeakSet[PeerAccount] = WeakSet()  # since the last gap
        self._gaps_count = 0
        self._invalid: dict[tuple[str, str], int] = {}  # by publisher and topic, the hash of its last invalid payload
        self._is_asking_again = False

    async def begin(self) -> None:
        topics = self._topics
        began_s = topics.histories.time_at(topics.now_s())
        await topics.take_effect(*self.filters)
        if begins_in_past(self) and not self.backlog.is_closed and not self._takes_only_own:
            await replay_own_past(self, topics.history, self._scheduler.node, began_s)
            waited_s = topics.histories.time_at(topics.now_s()) - began_s  # these waits do not shorten the past
            if self.past_s:
                self.past_s += waited_s
            else:
                self.earlier_s += waited_s
        if self.backlog.is_closed or self._takes_only_own:
            return
        self.is_in_effect = True
        if self._own.is_used:
            self.backlog.remember()
        self._begin_recovery()
        self._ask_all()
        if self._window_state == JOINING:
            self._set_window_states(own=OPEN, others=OPEN)

    async def until_answered(self) -> None:
        """After ``begin``: wait for the retained values, unless their publisher is blocked."""
        answers = {link: answer for link, answer in self._answers.items() if not link.marks.is_overdue}
        if answers:
            await asyncio.wait(answers.values(), timeout=CONFIRMATION_S_MAX)
        for link, answer in answers.items():
            if not answer.done():
                self._addressing.on_overdue(link)

    async def until_replayed(self) -> None:
        """After ``begin``: wait for the messages from before its block, unless their publisher is blocked."""
        driver = self._topics.driver
        if driver is not None and begins_in_past(self):
            is_blocked = any(link.marks.is_overdue for link in self._addressing.links.values())
            limit_s = CONFIRMATION_S_MAX if is_blocked else PAST_S_MAX
            await wait_until(lambda: not driver.recoveries.is_replaying_to(self), limit_s)

    def window_state_for(self, node: str) -> str:
        return self._own_window_state if node == self._scheduler.node else self._window_state

    def _set_window_states(self, *, own: str, others: str) -> None:
        self._own_window_state = own
        self._window_state = others
        if self.backlog.protects:
            self._addressing.credits.on_state_changed(self)

    async def close_windows(self, *, keeps_own: bool = False) -> None:
        """Make the waiting publishers wait again, and return when what they have sent until then has arrived."""
        was_open = self._window_state == OPEN and self.backlog.protects
        self._set_window_states(own=OPEN if keeps_own else CLOSED, others=CLOSED)
        if was_open:
            links = self._addressing.links
            publishers = [links[node] for node in self._addressing.credits.publishers_in(self.scope) if node in links]
            self._last_marks = {link.node: link.marks.round_trip(behind_queues=True) for link in publishers}
        if not self._last_marks:
            return
        with Barrier({node: asyncio.shield(mark) for node, mark in self._last_marks.items()}) as barrier:
            await barrier.wait(self._close_s)
        if late := [node for node, mark in self._last_marks.items() if not mark.done()]:
            log.warning(UNCONFIRMED, self.backlog.topic, ", ".join(late))
        self._last_marks = {}

    async def refuse_other_nodes(self) -> None:
        await self.close_windows(keeps_own=True)
        self.release_publishers()
        self._takes_only_own = True
        self.is_in_effect = False

    def detach(self) -> None:
        super().detach()
        for link in self._addressing.links.values():
            for each in self.backlog.filters:
                link.retained.withdraw(self.number, each.text)

    # --- arrivals

    def _take_unusual(self, delivery: Delivery) -> None:
        self._hold_or_pass_on(delivery)

    def report_gap(self, gap: Gap) -> None:
        self._hold_or_pass_on(gap)

    def _hold_or_pass_on(self, item: Delivery | Gap) -> None:
        if self._takes_only_own:
            if item.publisher == self._scheduler.node:
                self.pass_on(item)
        elif item.publisher in self.holds:
            self.holds[item.publisher].hold(self, item)
        elif self.is_in_effect:
            self.pass_on(item)

    def pass_on(self, item: Delivery | Gap) -> None:
        if not self.is_in_effect and self._own.is_used:  # a retained value must not follow its replay from the past
            self.backlog.remember()
        if isinstance(item, Gap) or not item.is_retained:
            super().pass_on(item)
        elif self._is_due(item):
            if self.backlog.callback is not None:
                self.value_numbers[item.publisher] = max(item.number, self.value_numbers.get(item.publisher, 0))
                forget_oldest(self.value_numbers, PUBLISHERS_MAX)
            super().pass_on(item)

    def _is_due(self, value: Delivery) -> bool:
        backlog = self.backlog
        with backlog.lock:
            if self._is_asking_again or backlog.last_messages is None:  # it may be older than what the gap has lost
                return False
            if backlog.last_messages.is_stale(value, self._is_rival):
                return False
            invalid_hash = self._invalid.get((value.publisher, value.topic))
        return invalid_hash is None or invalid_hash != hash(bytes(value.payload))

    # --- asking

    def ask(self, link: Link) -> None:
        """Ask a publisher for its retained values."""
        if not self.is_in_effect:
            return
        backlog = self.backlog
        with backlog.lock:
            backlog.remember()
            self._has_asked = True
            if link.account in self._answered or self._is_asking_again:
                return
            on_answered = partial(self._on_answered, link, self._gaps_count)
        self._answers.setdefault(link, self._scheduler.loop.create_future())
        *earlier, last = [self._question(link, each) for each in backlog.filters]
        for wanted in earlier:
            link.retained.ask(wanted, lambda: None)
        link.retained.ask(last, on_answered)

    def _question(self, link: Link, wanted: TopicFilter) -> ValuesWanted:
        return RetainedWanted(self.scope, self.number, wanted.text, wanted.is_pattern)

    def _own_values(self, wanted: TopicFilter) -> Iterable[Delivery]:
        return [each.message for each in self._own.matching(wanted.text, is_pattern=wanted.is_pattern).values()]

    def _on_answered(self, link: Link, gaps_count: int) -> None:
        """This is also called when the session ends."""
        if link in self._answers:
            self._answers.pop(link).set_result(None)
        with self.backlog.lock:
            if gaps_count == self._gaps_count and self._addressing.links.get(link.node) is link:
                self._answered.add(link.account)

    def _ask_all(self) -> None:
        with self.backlog.lock:
            self._is_asking_again = False
        if self.backlog.is_closed:
            return
        for each in self.backlog.filters:
            for value in self._own_values(each):
                self.pass_on(value)
        for link in list(self._addressing.links.values()):
            if self.scope in link.retained.scopes:
                self.ask(link)

    # --- in the reader's thread, under the lock of the backlog

    def on_gap_read(self) -> None:
        if self.backlog.last_messages is None or not (self._has_asked or self._own.is_used):
            return
        self._answered.clear()
        self._gaps_count += 1
        if not self._is_asking_again:
            self._is_asking_again = True
            self._call_on_loop(self._ask_again)

    def on_rejected(self, delivery: Delivery) -> None:
        """An invalid value is not taken again, or each answer would cause the next question."""
        key = (delivery.publisher, delivery.topic)
        if self.backlog.last_messages is None:
            return
        if key in self._invalid or len(self._invalid) < RETAINED_MAX:
            self._invalid[key] = hash(bytes(delivery.payload))
        elif delivery.is_retained:
            return
        self.on_gap_read()

    def _ask_again(self) -> None:
        loop = self._scheduler.loop
        self._asked_s = max(loop.time(), self._asked_s + ASK_AGAIN_S)
        loop.call_at(self._asked_s, self._ask_all)


# --- ``PreludeReceiver``: a brief subscription that fetches the *prelude* of a server's next instance.
#
#     what earlier instances have read │ what they have left: the kept messages
#                            position ─┘
#
# The prelude is what a subscription would have begun with at that position: the values that were retained then, and the
# messages of ``past_s`` until then. A value that has been retained since is among the kept messages, in its place.


class Prelude(NamedTuple):
    items: list[Delivery | Gap]
    has_newer_values: bool  # among the kept messages


class PreludeReceiver(TopicReceiver):
    """It never holds a publisher.

    Args:
        read: by publisher, the greatest number that earlier instances have read.
        got: by publisher, the greatest number of a retained value that their subscription has got. That value may be
            unread, and the subscription has not seen the values that it has replaced.
    """

    def __init__(
        self, topics: Topics, backlog: Backlog, own: Retainer, read: Mapping[str, int], got: Mapping[str, int]
    ) -> None:
        super().__init__(topics, backlog, own, 0.0)
        self._read = read
        self._got = got
        self._values: list[Delivery] = []

    async def fetch(self, *, is_patient: bool) -> Prelude:
        """If it ``is_patient``, wait for each publisher of a message that was read, until that counts as down."""
        self.attach()
        try:
            await self.begin()
            await self.until_answered()
            if is_patient and (late := [each for link, each in self._answers.items() if link.node in self._read]):
                await asyncio.wait(late)
            await self.until_replayed()
        finally:
            self.backlog.observe(None)
            self.detach()
        return self._prelude()

    def _prelude(self) -> Prelude:
        past = [each for each in self.backlog.take_all() if isinstance(each, Gap) or self._was_read(each)]
        messages = [*filter(self._was_read, self._values), *(each for each in past if isinstance(each, Delivery))]
        newest = {each.topic: each for each in sorted(messages, key=_publication_order)}
        values = sorted((each for each in newest.values() if each.is_retained), key=_publication_order)
        items = list(heapq.merge(values, past, key=_publication_order))
        return Prelude(items, has_newer_values=not all(map(self._was_read, self._values)))

    def _was_read(self, message: Delivery) -> bool:
        return 0 < message.number <= self._read.get(message.publisher, 0)

    def _position_of(self, publisher: str) -> int:
        return max(self._read.get(publisher, 0), self._got.get(publisher, 0))

    def _is_due(self, value: Delivery) -> bool:
        """In the backlog, a newer message of its topic would make the value stale."""
        self._values.append(value)
        return False

    def _question(self, link: Link, wanted: TopicFilter) -> ValuesWanted:
        if not link.has_earlier_values:
            return super()._question(link, wanted)
        position = self._position_of(link.node)
        return EarlierValuesWanted(self.scope, self.number, wanted.text, wanted.is_pattern, position)

    def _own_values(self, wanted: TopicFilter) -> Iterable[Delivery]:
        current = self._own.matching(wanted.text, is_pattern=wanted.is_pattern)
        return [each.message for each in self._own.with_earlier(current, self._position_of(self._scheduler.node))]


def _publication_order(item: Delivery | Gap) -> tuple[int, int]:
    """In a merge, a gap stays directly behind the message before it."""
    return (0, 0) if isinstance(item, Gap) else (item.time_ns, item.number)
