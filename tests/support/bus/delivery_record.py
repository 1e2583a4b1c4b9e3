"""What has happened in a campaign of the Bus, simulated or with real processes. The checks beside it judge it.

All times are of one clock. A *life* is one run of a program. A *trouble* is a time in which two lives had no session,
or a fault may have delayed what they sent. It lasts until they have been undisturbed for a while.
Some properties are cached, so read them only when the record is complete.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate
from math import inf
from operator import attrgetter
from typing import Any, NamedTuple

ENTRY_BYTES = 300  # at most, what a message needs beside its padding


class Span(NamedTuple):
    from_s: float
    to_s: float

    def overlaps(self, from_s: float, to_s: float) -> bool:
        return self.from_s <= to_s and from_s <= self.to_s


@dataclass
class Session:
    """As one of its ends has seen it."""

    up_s: float
    down_s: float = inf
    has_goodbye: bool = False


@dataclass(eq=False, repr=False)
class Published:
    """One message. Its ``caller`` is a thread or a task, and ``serial`` counts the messages of that caller."""

    life: Life
    caller: str
    serial: int
    topic: str
    padding_bytes: int
    began_s: float
    done_s: float = inf  # when ``publish`` returned
    is_retained: bool = False
    is_valid: bool = True  # for a subscription with a type
    is_of_pubsub: bool = False
    headers: dict[str, str] = field(default_factory=dict)  # long ones count in ``padding_bytes``

    def __repr__(self) -> str:
        return f"{self.life}.{self.caller} #{self.serial} ({self.topic}, at {self.began_s:.3f} s)"


@dataclass(eq=False, repr=False)
class Life:
    label: str
    started_s: float
    history_bytes: int
    name: str = ""  # of its node
    program: str = ""  # the name by which other programs know it
    closing_s: float = inf  # when it began to end gracefully
    ended_s: float = inf
    has_crashed: bool = False
    host: str | None = None  # if its programs can see each other's locks
    is_relay: bool = False  # it names its peers to the others
    may_serve: bool = True
    unreached: list[str] | None = None  # the nodes that its close has named; None if its end promises nothing
    published: list[Published] = field(default_factory=list)  # by ``began_s``
    tasks_s: list[float] = field(default_factory=list)  # when it sent to the queue group of bus_waiting.py
    has_worker: bool = False  # it has had a consumer in that group
    sessions: dict[Life, list[Session]] = field(default_factory=lambda: defaultdict(list))
    faults: list[Span] = field(default_factory=list)
    relay_faults: list[Span] = field(default_factory=list)  # for a client, those of the nodes that may relay for it
    events: list[list[Any]] = field(default_factory=list)  # as in journal.py, of service_load.py and presence_load.py

    def __repr__(self) -> str:
        return self.label

    @property
    def open_until_s(self) -> float:
        return min(self.closing_s, self.ended_s)

    @cached_property
    def has_pubsub(self) -> bool:
        """Whether a PubSub broadcasts in it. Its subscribers then get gaps that concern the whole scope."""
        return any(each.is_of_pubsub for each in self.published)

    @cached_property
    def topics(self) -> set[str]:
        return {each.topic for each in self.published}

    @cached_property
    def listened_topics(self) -> list[str]:
        """One for each listener of a PubSub."""
        return [event[2] for event in self.events if event[1] == "listening"]

    @cached_property
    def _total_bytes(self) -> list[int]:
        return list(accumulate((each.padding_bytes + ENTRY_BYTES for each in self.published), initial=0))

    def published_bytes(self, from_s: float, to_s: float) -> int:
        first = bisect_left(self.published, from_s, key=attrgetter("began_s"))
        end = bisect_right(self.published, to_s, key=attrgetter("began_s"))
        return self._total_bytes[end] - self._total_bytes[first]


class Arrival(NamedTuple):
    """A message that a reader has got, with the attributes of its ``zc.Message``."""

    read_s: float
    message: Published
    retained: bool
    publisher: str
    number: int | None
    time_s: float | None
    headers: dict[str, str]


class Gap(NamedTuple):
    """A call of ``on_lagged``."""

    read_s: float
    lost_count: int
    publisher: str | None
    cause: str

    def may_be_of(self, life: Life) -> bool:
        return self.publisher in (None, life.name)


@dataclass(eq=False, repr=False)
class Subscription:
    """``option`` is "plain", "typed", "short" (a backlog that overflows), "latest" or "queue".

    A handler of ``bus.on`` has *left* when its stop, or the close of its Bus, begins.
    """

    life: Life
    topics: Sequence[str]  # and patterns
    option: str
    replay_s: float
    past_s: float
    asked_s: float  # before its block
    entered_s: float = inf
    left_s: float = inf
    got: list[Arrival | Gap] = field(default_factory=list)
    is_handler: bool = False
    returned_s: list[float] = field(default_factory=list)  # the end of each call of a handler
    stopped_s: float = inf  # when its stop has returned
    has_stopped_itself: bool = False

    def __repr__(self) -> str:
        options = f"{self.option}, replay_s={self.replay_s}, past_s={self.past_s}"
        kind = "handler of" if self.is_handler else "subscription to"
        return f"{self.life}'s {kind} {' and '.join(self.topics)} ({options}, since {self.entered_s:.3f} s)"

    def matches(self, topic: str) -> bool:
        return any(topic == each or (each.endswith("*") and topic.startswith(each[:-1])) for each in self.topics)

    @property
    def has_drained(self) -> bool:
        """Whether it must have handled all that had arrived when it left."""
        return self.stopped_s < inf and not self.has_stopped_itself

    @property
    def has_survived(self) -> bool:
        return self.left_s == inf and self.life.ended_s == inf

    @cached_property
    def arrivals(self) -> list[Arrival]:
        return [each for each in self.got if isinstance(each, Arrival)]

    @cached_property
    def gaps(self) -> list[Gap]:
        return [each for each in self.got if isinstance(each, Gap)]


class Pair:
    """The connection from one life to another. ``calm_s`` is enough for several round trips.

    Attributes:
        breaks: the times without a session at both ends, also before the first. There is none after a goodbye.
    """

    def __init__(self, publisher: Life, subscriber: Life, calm_s: float) -> None:
        self.calm_s = calm_s
        self.seen = subscriber.sessions[publisher]
        self.has_goodbye = bool(self.seen) and self.seen[-1].has_goodbye
        self.breaks = [] if publisher is subscriber else list(self._breaks(publisher, subscriber))
        self._troubles: list[Span] = []
        is_relayed = publisher is not subscriber and bool(subscriber.relay_faults)
        relay_faults = publisher.relay_faults if is_relayed else []
        for from_s, to_s in sorted([*self.breaks, *publisher.faults, *subscriber.faults, *relay_faults]):
            trouble = Span(from_s - calm_s, to_s + calm_s)
            if self._troubles and self._troubles[-1].to_s >= from_s:
                earlier = self._troubles.pop()
                trouble = Span(earlier.from_s, max(earlier.to_s, trouble.to_s))
            self._troubles.append(trouble)

    def __repr__(self) -> str:
        return f"without a session: {[(round(from_s, 3), round(to_s, 3)) for from_s, to_s in self.breaks]}"

    def _breaks(self, publisher: Life, subscriber: Life) -> Iterator[Span]:
        down_s = -inf
        for ours in self.seen:
            for theirs in publisher.sessions[subscriber]:
                both = Span(max(ours.up_s, theirs.up_s), min(ours.down_s, theirs.down_s, publisher.ended_s))
                if both.from_s <= both.to_s:
                    yield Span(down_s, both.from_s)
                    down_s = both.to_s
        if down_s < inf and not self.has_goodbye:
            yield Span(down_s, inf)

    @property
    def met_s(self) -> float:
        return self.breaks[0].to_s if self.breaks else -inf

    def trouble_at(self, time_s: float) -> Span | None:
        troubles = [each for each in self._troubles if each.from_s <= time_s <= each.to_s]
        return Span(troubles[0].from_s, troubles[-1].to_s) if troubles else None

    def settled_s(self, time_s: float) -> float:
        """Return by when all that was asked or sent at ``time_s`` has arrived, if it ever does."""
        trouble = self.trouble_at(time_s)
        return max(time_s + self.calm_s, trouble.to_s if trouble else -inf)

    def has_trouble(self, from_s: float, to_s: float) -> bool:
        return any(each.overlaps(from_s, to_s) for each in self._troubles)

    def has_break(self, from_s: float, to_s: float) -> bool:
        return any(each.overlaps(from_s, to_s) for each in self.breaks)
