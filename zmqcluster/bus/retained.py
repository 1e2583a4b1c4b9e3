"""Retained values: a publisher keeps the last value of a topic for later subscriptions.

A subscription asks for them in bus/subscriptions/topic_receiver.py. The publisher also keeps the values that it
has replaced last, because the messages that are kept for a server's next instance may be older than the present ones.
Source: the latched topics of ROS, which also end with their publisher.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery, running_sender
from zmqcluster.errors import UsageError
from zmqcluster.native.long_payload import Payload
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import EarlierValuesWanted, Retaining, ValuesWanted
from zmqcluster.runtime.broadcasts.protocol.patterns import TopicIndex

RETAINED_MAX = 50_000  # topics of one scope on one node
RETAINED_BYTES_MAX = 16 * 1024 * 1024
REPLACED_BYTES_MAX = 8 * 1024 * 1024
REPLACED_ENTRY_BYTES = 300  # the memory of a replaced value, without its payload


class Retained(NamedTuple):
    message: Delivery  # with the number and the time of its publication
    sender: int  # it is sent in order with the broadcasts of that sender
    owner: object  # the Bus with which it ends


class RetainedValues:
    """Those of one scope on one node."""

    def __init__(self) -> None:
        self._values: dict[str, Retained] = {}
        self._index = TopicIndex()
        self._by_owner: dict[object, set[str]] = {}
        self._size_bytes = 0
        self._replaced: deque[tuple[Delivery, int]] = deque()  # each with the number of the value that has replaced it
        self._replaced_bytes = 0

    def __contains__(self, topic: object) -> bool:
        return topic in self._values

    def check_room(self, topic: str, payload: Payload) -> None:
        before = self._values.get(topic)
        is_full = before is None and len(self._values) >= RETAINED_MAX
        freed_bytes = 0 if before is None else len(before.message.payload)
        if is_full or self._size_bytes - freed_bytes + len(payload) > RETAINED_BYTES_MAX:
            raise UsageError(
                f"a program retains at most {RETAINED_MAX:,} topics and {RETAINED_BYTES_MAX // 2**20} MiB in a scope, "
                f"so {topic!r:.100} was not published: end others with bus.unretain(topic)"
            )

    def put(self, published: Delivery, sender: int, owner: object) -> None:
        topic = published.topic
        if topic in self._values:
            self._discount(self._values[topic])
            self._keep_replaced(self._values[topic].message, published.number)
        else:
            self._index.add(topic)
        payload = bytes(published.payload)  # in no shared slot
        message = Delivery(
            topic, payload, published.publisher, is_retained=True, number=published.number, time_ns=published.time_ns
        )
        self._values[topic] = Retained(message, sender, owner)
        self._by_owner.setdefault(owner, set()).add(topic)
        self._size_bytes += len(payload)

    def _keep_replaced(self, message: Delivery, next_number: int) -> None:
        self._replaced.append((message, next_number))
        self._replaced_bytes += REPLACED_ENTRY_BYTES + len(message.payload)
        while self._replaced_bytes > REPLACED_BYTES_MAX:
            oldest, _ = self._replaced.popleft()
            self._replaced_bytes -= REPLACED_ENTRY_BYTES + len(oldest.payload)

    def remove(self, topic: str) -> None:
        if topic in self._values:
            self._discount(self._values.pop(topic))
            self._index.remove(topic)

    def _discount(self, value: Retained) -> None:
        self._size_bytes -= len(value.message.payload)
        self._by_owner[value.owner].remove(value.message.topic)

    def remove_those_of(self, owner: object) -> None:
        for topic in list(self._by_owner.get(owner, ())):
            self.remove(topic)
        self._by_owner.pop(owner, None)

    def matching(self, text: str, *, is_pattern: bool) -> dict[str, Retained]:
        """Return the values of a topic or pattern, the oldest first."""
        if is_pattern:
            topics = sorted(self._index.matching(text), key=lambda topic: self._values[topic].message.number)
            return {topic: self._values[topic] for topic in topics}
        if text in self._values:
            return {text: self._values[text]}
        return {}

    def with_earlier(self, values: dict[str, Retained], number: int) -> list[Retained]:
        """Return ``values`` after those that their topics had at the message ``number``, if these are still known."""
        earlier = self._replaced_after(number) if values else {}
        replaced = [value._replace(message=earlier[topic]) for topic, value in values.items() if topic in earlier]
        return [*replaced, *values.values()]

    def _replaced_after(self, number: int) -> dict[str, Delivery]:
        found = {}
        for message, next_number in reversed(self._replaced):
            if next_number <= number:
                break
            if message.number <= number:
                found[message.topic] = message
        return found


class Retainer(RetainedValues):
    """Publishes retained values, and sends them to the peers that ask. ``is_used`` stays true after the first one."""

    def __init__(self, topics: Topics, on_first_use: Callable[[], None]) -> None:
        super().__init__()
        self.is_used = False
        self._topics = topics
        self._on_first_use = on_first_use

    def publish(self, message: Delivery, owner: object, route: Callable[[Delivery], None] | None = None) -> None:
        """``route`` sends a message that has booked its places, in place of ``topics.publish``."""
        self.check_room(message.topic, message.payload)
        if not self.is_used:
            self.is_used = True
            self._topics.addressing.tell_all(Retaining(self._topics.scope))
            self._on_first_use()
        (route or self._topics.publish)(message)
        self.put(message, running_sender(), owner)

    def answer(self, link: Link, wanted: ValuesWanted) -> None:
        values = self.matching(wanted.topic, is_pattern=wanted.is_pattern)
        link.send_held(lambda scope, topic: scope == wanted.scope and topic in values)  # they are not newer
        due = self.with_earlier(values, wanted.number) if isinstance(wanted, EarlierValuesWanted) else values.values()
        for value in due:
            link.send_retained(wanted.scope, wanted.subscription, value.message, value.sender)
        self._topics.addressing.review_if_behind(link)
