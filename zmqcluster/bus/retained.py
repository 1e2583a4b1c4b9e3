"""Retained values: a publisher keeps the last value of a topic, and each new subscription asks for it.

    subscriber   in effect ──RetainedWanted, Mark──> publisher ──its values, for that subscription; MarkReached──>

A subscription asks when it begins, when a publisher that retains first connects, and when its reader has met a gap.
Those of one node take turns, because all answers together might not fit into the link.
Until the mark is reached, it remembers the topics that arrive from that publisher, and ignores their retained values.
Invariant: a retained value never follows the same broadcast or a newer one, unless a gap lies between them.
Source: the latched topics of ROS, which also end with their publisher.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakSet

from zmqcluster.bus.backlog import Backlog
from zmqcluster.bus.receiver import Receiver
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery
from zmqcluster.errors import UsageError
from zmqcluster.native.long_payload import Payload
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import Account
from zmqcluster.runtime.broadcasts.protocol.notices import RetainedWanted
from zmqcluster.runtime.broadcasts.protocol.topic_index import TopicIndex

__all__ = ["Retained", "RetainedValues", "TopicReceiver"]

RETAINED_MAX = 50_000  # topics of one scope on one node
RETAINED_BYTES_MAX = 16 * 1024 * 1024
ASK_AGAIN_S = 1.0  # a reader that keeps losing messages asks at most this often


class Retained(NamedTuple):
    payload: bytes
    sender: int  # it is sent in order with the broadcasts of that sender
    owner: object  # the Bus with which it ends


class RetainedValues:
    """Those of one scope on one node."""

    def __init__(self) -> None:
        self.is_used = False
        self._values: dict[str, Retained] = {}
        self._index = TopicIndex()
        self._numbers: dict[str, int] = {}  # by topic, the place of its value in the order of publication
        self._next_number = 0
        self._size_bytes = 0

    def __contains__(self, topic: object) -> bool:
        return topic in self._values

    def check_room(self, topic: str, payload: Payload) -> None:
        before = self._values.get(topic)
        is_full = before is None and len(self._values) >= RETAINED_MAX
        freed_bytes = 0 if before is None else len(before.payload)
        if is_full or self._size_bytes - freed_bytes + len(payload) > RETAINED_BYTES_MAX:
            raise UsageError(
                f"a program retains at most {RETAINED_MAX:,} topics and {RETAINED_BYTES_MAX // 2**20} MiB in a scope, "
                f"so {topic!r:.100} was not published: end others with bus.unretain(topic)"
            )

    def put(self, topic: str, value: Retained) -> None:
        if topic in self._values:
            self._size_bytes -= len(self._values[topic].payload)
        else:
            self._index.add(topic)
        self._values[topic] = value
        self._numbers[topic] = self._next_number
        self._next_number += 1
        self._size_bytes += len(value.payload)

    def remove(self, topic: str) -> None:
        if topic in self._values:
            self._size_bytes -= len(self._values.pop(topic).payload)
            self._index.remove(topic)
            del self._numbers[topic]

    def remove_those_of(self, owner: object) -> None:
        for topic in [topic for topic, value in self._values.items() if value.owner is owner]:
            self.remove(topic)

    def matching(self, text: str, *, is_pattern: bool) -> dict[str, Retained]:
        """Return the values of a topic or pattern, the oldest first."""
        if is_pattern:
            topics = sorted(self._index.matching(text), key=self._numbers.__getitem__)
            return {topic: self._values[topic] for topic in topics}
        if text in self._values:
            return {text: self._values[text]}
        return {}


class TopicReceiver(Receiver):
    """A subscription without a queue. ``own`` are the retained values of its node."""

    def __init__(self, topics: Topics, backlog: Backlog, own: RetainedValues) -> None:
        super().__init__(topics, backlog)
        self._own = own
        self._is_in_effect = False
        self._asked_s = -inf
        # These are guarded by the lock of the backlog.
        self._arrived: dict[str, set[str]] = {}  # by publisher whose answer is awaited, the topics since the question
        self._answered: WeakSet[Account] = WeakSet()  # since the last gap
        self._interrupted: WeakKeyDictionary[Account, set[str]] = WeakKeyDictionary()  # ``_arrived`` of lost sessions
        self._is_asking_again = False

    async def begin(self) -> None:
        await self._topics.take_effect(self.filter)
        self._is_in_effect = True
        self._ask_all()

    def detach(self) -> None:
        super().detach()
        for link in self._addressing.links.values():
            link.questions.pop(self.number, None)

    def admits(self, delivery: Delivery) -> bool:
        if not self._is_in_effect:
            return False
        self.backlog.is_observed = bool(self._arrived) or self._is_asking_again
        arrived = self._arrived.get(delivery.publisher)
        if delivery.is_retained and (arrived is None or delivery.topic in arrived or self._is_asking_again):
            return False
        if arrived is not None:
            arrived.add(delivery.topic)
        return True

    def report_gap(self, count: int) -> None:
        if self._is_in_effect:
            super().report_gap(count)

    # --- asking

    def ask(self, link: Link) -> None:
        """Ask a publisher for its retained values."""
        if not self._is_in_effect:
            return
        with self.backlog.lock:
            if link.account in self._answered:
                return
            self.backlog.is_observed = True
            arrived = self._arrived.setdefault(link.node, self._interrupted.pop(link.account, set()))
            if self._is_asking_again:
                return
        wanted = RetainedWanted(self._topics.scope, self.number, self.backlog.topic, self.backlog.is_pattern)
        link.ask(wanted, partial(self._on_answered, link, arrived))

    def _on_answered(self, link: Link, arrived: set[str]) -> None:
        with self.backlog.lock:
            if self._arrived.get(link.node) is not arrived:  # it has been asked again
                return
            del self._arrived[link.node]
            if self._addressing.links.get(link.node) is link:
                self._answered.add(link.account)
            else:
                self._interrupted[link.account] = arrived

    def _ask_all(self) -> None:
        here = self._scheduler.node
        with self.backlog.lock:
            self._is_asking_again = False
            if self.backlog.is_closed:
                return
            links = self._retaining_links()
            self._arrived = {node: self._arrived.get(node, set()) for node in (here, *(each.node for each in links))}
            for delivery in self.backlog.deliveries():
                self._note_arrival(delivery)
            for topic, value in self._own.matching(self.backlog.topic, is_pattern=self.backlog.is_pattern).items():
                self.put(Delivery(topic, value.payload, here, is_retained=True))
            del self._arrived[here]
            for link in links:
                self.ask(link)

    def _retaining_links(self) -> list[Link]:
        """Safe in the reader's thread, because the links are copied in one step."""
        return [link for link in self._addressing.links.copy().values() if self._topics.scope in link.retaining_scopes]

    def _note_arrival(self, delivery: Delivery) -> None:
        if delivery.publisher in self._arrived:
            self._arrived[delivery.publisher].add(delivery.topic)

    def on_taken(self, delivery: Delivery) -> None:
        if self._is_asking_again:
            self._note_arrival(delivery)

    def on_gap_read(self) -> None:
        """Forget what has arrived. What waits behind the gap is noted when it is read, or at the next question."""
        self._answered.clear()
        self._interrupted.clear()
        publishers = [link.node for link in self._retaining_links()]
        if self._own.is_used:
            publishers.append(self._scheduler.node)
        if not publishers:
            return
        self.backlog.is_observed = True
        self._arrived = {publisher: set() for publisher in publishers}
        if not self._is_asking_again:
            self._is_asking_again = True
            self._call_on_loop(self._ask_again)

    def _ask_again(self) -> None:
        loop = self._scheduler.loop
        self._asked_s = max(loop.time(), self._asked_s + ASK_AGAIN_S)
        loop.call_at(self._asked_s, self._ask_all)
