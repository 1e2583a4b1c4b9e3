"""Promised broadcasts: those that a close waits for. That is all of them, apart from the *offered* ones.

An offered message is the copy that ``bus.enqueue`` sends to subscribers, and is best effort. It has the order, the
history and the gaps of any other, and shares their acknowledgements. So a link counts the offered ones, to tell whether
a peer lacks anything else. A *mark* tells what the peer has read.
"""

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from math import inf
from typing import NamedTuple

from zmqcluster.core import PeerConnection, encode
from zmqcluster.runtime.broadcasts.protocol.interest import Filters, PeerInterest
from zmqcluster.runtime.broadcasts.protocol.notices import Mark, MarkReached
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, matches
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTableMember

# --- Marks: round trips that tell this node when a peer has read what was sent to it before.
#
#     Mark(n) ──> the peer reads all that precedes it ──> MarkReached(n) ──> ``on_reached`` is called
#
# Each publisher has its own queue in a connection, so a mark follows the broadcasts of at most one of them.
# Invariant: each ``on_reached`` is called once, at the latest when the session ends.


class Marks:
    """The marks of one session, in both directions."""

    def __init__(self, connection: PeerConnection, loop: asyncio.AbstractEventLoop) -> None:
        self.is_overdue = False  # the peer has not reached a mark in time, and is not waited for until it does
        self._connection = connection
        self._loop = loop
        self._unreached: dict[int, Callable[[], None]] = {}
        self._reached_parts: Counter[int] = Counter()
        self._numbers = itertools.count(1)

    def send(self, on_reached: Callable[[], None], *, after: int | None = None, behind_queues: bool = False) -> None:
        """Call ``on_reached`` when the peer has read the earlier notices, or the session has ended.

        Args:
            after: a publisher whose broadcasts it must have read too.
            behind_queues: all that it has broadcast until then must have arrived here.
        """
        number = next(self._numbers)
        self._unreached[number] = on_reached
        self._connection.send_broadcast_notice(encode(Mark(number, behind_queues)), after)

    def round_trip(self, *, after: int | None = None, behind_queues: bool = False) -> asyncio.Future[None]:
        """``send``, with a future in place of ``on_reached``. Do not cancel the future."""
        reached: asyncio.Future[None] = self._loop.create_future()
        self.send(partial(reached.set_result, None), after=after, behind_queues=behind_queues)
        return reached

    def answer(self, mark: Mark) -> None:
        publishers: list[int | None] = [None]
        if mark.behind_queues:
            publishers += self._connection.queued_senders()
        for publisher in publishers:
            self._connection.send_broadcast_notice(encode(MarkReached(mark.number, len(publishers))), publisher)

    def on_reached(self, reached: MarkReached) -> None:
        self.is_overdue = False
        if reached.number not in self._unreached:
            return
        self._reached_parts[reached.number] += 1
        if self._reached_parts[reached.number] >= reached.parts_count:
            del self._reached_parts[reached.number]
            self._unreached.pop(reached.number)()

    def on_overdue(self) -> None:
        self.is_overdue = True

    def on_down(self) -> None:
        while self._unreached:
            _, on_reached = self._unreached.popitem()
            on_reached()


# --- What a peer was promised


TopicTimes = Mapping[str | None, float]  # by topic, the time of its latest broadcast. None stands for any topic


class PeerTopics(NamedTuple):
    """The subscriptions of a peer, and its members of queue groups."""

    interest: PeerInterest
    members: Sequence[QueueTableMember]


class Owed:
    """The promised broadcasts that one close waits for: the ``topics`` of each scope.

    The node has offered messages in the scopes ``offering``, and passed on a queue group's in ``handed_over``.
    """

    def __init__(self, topics: Mapping[str, TopicTimes], offering: Container[str], handed_over: Container[str]) -> None:
        self.scopes = [scope for scope in topics if topics[scope]]  # those in which the node has published
        self._topics = topics
        self._offering = offering
        self._handed_over = handed_over

    def matches(self, scope: str, pattern: str) -> bool:
        topics = self._topics[scope]
        if ONE not in pattern and REST not in pattern:
            return None in topics or pattern in topics
        return any(topic is None or matches(pattern, topic) for topic in topics)

    def is_wanted_by(self, subscribed: PeerTopics, since_s: float = -inf) -> bool:
        for scope, promised_s in self._topics.items():
            members = [each for each in subscribed.members if each.notice.scope == scope]
            for topic in (topic for topic, time_s in promised_s.items() if time_s >= since_s):
                is_for_member = any(topic is None or each.matches(topic) for each in members)
                if is_for_member or subscribed.interest.may_want(scope, topic):
                    return True
        return False

    def has_work(self, subscribed: PeerTopics) -> bool:
        """Return whether a member of a queue group has not finished messages that may be promised."""
        busy = [each for each in subscribed.members if each.has_unfinished_work and each.notice.scope in self._topics]
        return any(self._may_be_promised(each.notice.scope, each.matches) for each in busy)

    def is_among(self, losses: Mapping[str, Filters]) -> bool:
        """Return whether the topics that could not be replayed to a peer may have a promised message."""
        return any(self._may_be_promised(scope, lost.matches) for scope, lost in losses.items())

    def _may_be_promised(self, scope: str, is_match: Callable[[str], bool]) -> bool:
        if scope not in self._offering or scope in self._handed_over:
            return True
        return any(topic is None or is_match(topic) for topic in self._topics.get(scope, ()))


class LinkPromises:
    """The promises of one session. Each ``total_count`` counts all broadcasts that were meant for the peer."""

    def __init__(self, marks: Marks) -> None:
        self._marks = marks
        self._offered_count = 0
        self._confirmed_count: int | None = None  # of the promised ones; None until the first offer
        self._is_asking = False

    def are_confirmed(self, total_count: int) -> bool:
        return self._confirmed_count == total_count - self._offered_count

    def on_offered(self, count: int) -> None:
        self._offered_count += count

    def on_acknowledged(self, total_count: int) -> None:
        self._confirmed_count = total_count - self._offered_count

    def ask(self, total_count: int, publisher: int) -> None:
        """Have the peer confirm those so far. In a stream of offers, it may never have acknowledged everything."""
        if not self._is_asking and not self.are_confirmed(total_count):
            self._is_asking = True
            self._marks.send(partial(self._on_answer, total_count - self._offered_count), after=publisher)

    def _on_answer(self, promised_count: int) -> None:
        self._is_asking = False
        self._confirmed_count = max(promised_count, self._confirmed_count or 0)
