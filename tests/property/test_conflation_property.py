"""However broadcasts and marks interleave, ``Conflation`` keeps each topic in order and sends its latest broadcast."""

from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.core import Conflation, Delivery, Held

QUOTA_BYTES = 64 * 1024
BATCH_BYTES = 256 * 1024
HELD_BYTES_MAX = BATCH_BYTES
PAYLOADS = {"short": b"", "half a quota": bytes(QUOTA_BYTES // 2), "a batch": bytes(BATCH_BYTES)}

steps = st.tuples(st.sampled_from([*PAYLOADS, *PAYLOADS, "mark", "flush"]), st.sampled_from("abcd"))


class Link:
    """Drives a Conflation as a link does, and checks it against a plain dictionary of what is not sent yet."""

    def __init__(self) -> None:
        self.conflation = Conflation(HELD_BYTES_MAX)
        self.unsent: dict[str, Held] = {}
        self.unmarked_bytes = 0

    def publish(self, broadcast: Held) -> None:
        topic = broadcast.message.topic
        others_bytes = sum(each.size_bytes for each in self.unsent.values() if each.message.topic != topic)
        self.unsent[topic] = broadcast
        is_held = self.conflation.hold(broadcast)
        assert is_held == (others_bytes <= HELD_BYTES_MAX)
        if not is_held:
            self.send(broadcast)
        self.send_due()

    def reach_mark(self) -> None:
        self.conflation.on_mark_reached()
        self.unmarked_bytes = 0
        self.send_due()

    def flush(self, topic: str) -> None:
        for each in self.conflation.take_matching(lambda _, its_topic: its_topic == topic):
            self.send(each)
        assert topic not in self.unsent

    def send_due(self) -> None:
        had_room = self.unmarked_bytes < QUOTA_BYTES
        for each in self.conflation.take_due():
            assert had_room and self.unmarked_bytes < BATCH_BYTES
            assert each.message.topic == next(iter(self.unsent)), "another topic has waited longer"
            self.unmarked_bytes += each.size_bytes
            self.send(each)
        assert not self.unsent or self.conflation.is_quota_used, "no mark will release what is held"

    def send(self, broadcast: Held) -> None:
        latest = self.unsent.pop(broadcast.message.topic)
        assert broadcast.sender == latest.sender


@settings(max_examples=60)
@given(st.lists(steps, min_size=15, max_size=30))
def test_only_the_latest_is_sent_and_none_is_left_behind(steps: list[tuple[str, str]]) -> None:
    link = Link()
    for number, (event, topic) in enumerate(steps):
        if event == "mark":
            link.reach_mark()
        elif event == "flush":
            link.flush(topic)
        else:
            link.publish(Held.of("plant", Delivery(topic, PAYLOADS[event]), number))
    for _ in range(len(link.unsent)):
        link.reach_mark()
    assert not link.unsent
