"""``OwnInterest`` and a publisher's ``PeerInterest``, with notices and answers that are delayed for any time."""

from collections import deque
from unittest import mock

from hypothesis import given
from hypothesis import strategies as st

from zmqcluster.runtime.broadcasts.protocol import interest
from zmqcluster.runtime.broadcasts.protocol.interest import FILTER_BYTES, LINGER_S, OwnInterest, PeerInterest
from zmqcluster.runtime.broadcasts.protocol.notices import Confirmed, Filter, Interest

TOPICS = "abcd"
FILTERS_COUNT_MAX = 3
# Each filter is a notice of its own, and all filters together exceed the bound.
SMALL_BOUNDS = {
    "UNCONFIRMED_MAX": 2,
    "NOTICE_BYTES_MAX": 1,
    "FILTERS_BYTES_MAX": FILTERS_COUNT_MAX * (FILTER_BYTES + 1),
}

steps = st.sampled_from([*TOPICS, *["deliver", "answer"] * 3, "tick", "tick", "restart", "reconnect"])


def filter_of(topic: str) -> Filter:
    return Filter(topic)


class Pair:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.subscribed: set[str] = set()
        self.own = OwnInterest()
        self.connect()
        self.own.start("shop", self.now_s, is_routed=True)

    def connect(self) -> None:
        self.notices: deque[Interest] = deque()
        self.answers: deque[Confirmed] = deque()
        self.peer = PeerInterest()
        self.peer.on_greeting(self.own.on_up("publisher", lambda _: True, is_hidden=False))
        self.own.on_publishes("publisher", "shop")

    def reconnect(self) -> None:
        self.own.on_down("publisher")
        self.connect()

    def restart(self) -> None:
        self.own.stop("shop")
        self.subscribed.clear()
        self.flush()
        self.own.start("shop", self.now_s, is_routed=True)

    def toggle(self, topic: str) -> None:
        self.subscribed ^= {topic}
        if topic in self.subscribed:
            self.own.want("shop", filter_of(topic), self.now_s)
        else:
            self.own.release("shop", filter_of(topic), self.now_s)

    def tick(self) -> None:
        self.now_s += LINGER_S
        self.own.on_tick(self.now_s)

    def flush(self) -> None:
        self.notices += [notice for _, notice in self.own.flush(self.now_s)]

    def deliver(self) -> None:
        if self.notices:
            self.peer.on_interest(self.notices.popleft(), self.now_s)
            self.answers.append(Confirmed("shop", ()))

    def answer(self) -> None:
        if self.answers:
            self.own.on_confirmed("publisher", self.answers.popleft(), self.now_s)

    def settle(self) -> None:
        self.flush()
        while self.notices or self.answers:
            self.deliver()
            self.answer()
            self.flush()

    def topics_in_effect(self) -> set[str]:
        number = self.own.number_in_effect("shop")
        return {each for each in self.subscribed if self.own.number_of("shop", filter_of(each)) <= number}

    def sent_topics(self) -> set[str]:
        return {each for each in TOPICS if self.peer.wants("shop", each)}


@given(st.lists(steps, min_size=30, max_size=50))
def test_a_filter_in_effect_is_sent_and_in_the_end_no_other(steps: list[str]) -> None:
    with mock.patch.multiple(interest, **SMALL_BOUNDS):
        pair = Pair()
        for step in steps:
            if step in TOPICS:
                pair.toggle(step)
            else:
                getattr(pair, step)()
            pair.flush()
            assert pair.topics_in_effect() <= pair.sent_topics()
        pair.settle()
        assert pair.topics_in_effect() == pair.subscribed <= pair.sent_topics()

        for topic in sorted(pair.subscribed)[1:]:  # to be well below the bound
            pair.toggle(topic)
        pair.tick()
        pair.settle()
        assert pair.sent_topics() == pair.subscribed
