"""A backlog does what a plain list does that counts its messages and their bytes anew at each step."""

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from zmqcluster.core import BaseBacklog, Delivery, Gap
from zmqcluster.support.constants import HUGE_BROADCAST_BYTES

ENTRY_BYTES = 120
BYTES_MAX = 2_000
PAYLOADS = (b"x", bytes(BYTES_MAX // 2 - ENTRY_BYTES), bytes(BYTES_MAX), bytes(HUGE_BROADCAST_BYTES))

puts = st.tuples(st.just("put"), st.sampled_from("abc"), st.sampled_from([0, 0, 0, 1, 1, 2, 3]), st.booleans())
gaps = st.tuples(st.just("gap"), st.integers(0, 3))
shrinks = st.tuples(st.just("shrink"), st.sampled_from([0, 500, BYTES_MAX]))
steps = st.lists(st.one_of(puts, gaps, shrinks, st.just(("take",))), min_size=10, max_size=60)


def bytes_of(message: Delivery) -> int:
    return ENTRY_BYTES + len(message.payload)


def counted(item: Delivery | Gap | None) -> Delivery | int | None:
    return item.count if isinstance(item, Gap) else item


class Model:
    def __init__(self, count_max: int, *, latest: bool) -> None:
        self.items: list[Delivery | int] = []
        self.huge: Delivery | None = None
        self.dropped_count = 0
        self._count_max = count_max
        self._latest = latest

    @property
    def messages(self) -> list[Delivery]:
        return [each for each in self.items if isinstance(each, Delivery)]

    def put(self, message: Delivery) -> list[Delivery]:
        older = [each for each in self.messages if each.topic == message.topic]
        if self._latest and older:
            self.items[self.items.index(older[0])] = message
        else:
            self.items.append(message)
        if bytes_of(message) > HUGE_BROADCAST_BYTES:
            self.huge = message
        return self.shrink(BYTES_MAX)

    def put_gap(self, count: int) -> None:
        if self.items and isinstance(self.items[-1], int):
            self.items[-1] += count
        else:
            self.items.append(count)

    def take(self) -> Delivery | int | None:
        return self.items.pop(0) if self.items else None

    def shrink(self, bytes_max: int) -> list[Delivery]:
        removed = []
        while self._exceeds(bytes_max):
            removed.append(self.items.pop(0))
        if removed:
            self.items.insert(0, sum(each if isinstance(each, int) else 1 for each in removed))
        dropped = [each for each in removed if isinstance(each, Delivery)]
        self.dropped_count += len(dropped)
        return dropped

    def _exceeds(self, bytes_max: int) -> bool:
        live_count = sum(not each.is_retained for each in self.messages)
        size_bytes = sum(bytes_of(each) for each in self.messages if each is not self.huge)
        return live_count > self._count_max or size_bytes > bytes_max


@settings(max_examples=50, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
@given(steps=steps, count_max=st.sampled_from([1, 3, 100]), latest=st.booleans())
def test_a_backlog_agrees_with_its_model(steps: list[tuple], count_max: int, latest: bool) -> None:
    backlog = BaseBacklog("*", True, latest, None, count_max, BYTES_MAX)
    model = Model(count_max, latest=latest)
    for step in steps:
        match step:
            case "put", topic, size, is_retained:
                message = Delivery(topic, PAYLOADS[size], is_retained=is_retained)
                assert (backlog.put(message) or []) == model.put(message)
            case "gap", count:
                backlog.put_gap(Gap(count, "slow", ""))
                model.put_gap(count)
            case "shrink", bytes_max:
                assert backlog.shrink(bytes_max, id(model.huge)) == model.shrink(bytes_max)
            case _:
                assert counted(backlog.take()) == model.take()
        assert len(backlog) == len(model.items)
        assert backlog.size_bytes == sum(map(bytes_of, model.messages))
        assert backlog.dropped_count == model.dropped_count
    assert list(map(counted, backlog.take_all())) == model.items
    assert backlog.size_bytes == 0


def test_a_waiting_reader_is_woken_once_by_a_message_a_gap_or_the_close() -> None:
    backlog = BaseBacklog("t", False, False, None, 10, BYTES_MAX)
    wakes = []
    for change in (lambda: backlog.put(Delivery("t", b"x")), lambda: backlog.put_gap(Gap(1, "lost")), backlog.close):
        assert backlog.take(lambda: wakes.append("woken")) is None
        change()
        change()
        assert wakes == ["woken"]
        wakes.clear()
        backlog.take_all()


def test_adjacent_gaps_keep_the_graver_cause_and_a_common_publisher() -> None:
    backlog = BaseBacklog("t", False, False, None, 10, BYTES_MAX)
    for gap in (Gap(1, "slow", "a"), Gap(0, "crashed", "a"), Gap(2, "lost", "a")):
        backlog.put_gap(gap)
    assert backlog.take() == Gap(3, "crashed", "a")
    for gap in (Gap(1, "lost", "a"), Gap(1, "lost", "b"), Gap(1, "lost", "b")):
        backlog.put_gap(gap)
    assert backlog.take() == Gap(3, "lost", None)
