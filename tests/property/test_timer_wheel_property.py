"""Timers in virtual time, compared with a sorted list."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork

DELAYS_MS = st.one_of(
    st.integers(0, 200),
    st.integers(0, 10**6),
    st.sampled_from([2**k + d for k in (6, 12, 18, 24, 30, 31, 32) for d in (-1, 0, 1)]),
)
LATE_MS_MAX = 2  # a delay is rounded up to a tick, and timers fire at the end of the tick
STEPS = st.lists(
    st.tuples(st.just("arm"), DELAYS_MS)
    | st.tuples(st.just("cancel"), st.integers(0, 30))
    | st.tuples(st.just("sleep"), st.one_of(st.integers(0, 300), st.integers(0, 10**7))),
    min_size=1,
    max_size=40,
)


@settings(max_examples=60)
@given(STEPS)
def test_timers_fire_like_those_of_a_sorted_list(steps: list[tuple[str, int]]) -> None:
    network = SchedulerNetwork("a")
    node, recorder = network["a"], Recorder(network["a"])
    armed: dict[int, tuple[int, object]] = {}
    now_ms = 0
    fired_count = 0
    for number, (step, value) in enumerate(steps):
        if step == "arm":
            armed[number] = (now_ms + value, node.send_after(value / 1000, recorder.pid, number))
        elif step == "cancel":
            if value in armed:
                left_s = node.cancel_timer(armed.pop(value)[1])
                assert left_s is not None
        else:
            network.sleep(value / 1000)
            now_ms += value
            fired = set(recorder.messages[fired_count:])
            fired_count += len(fired)
            due = {key for key, (due_ms, _) in armed.items() if due_ms <= now_ms}
            assert {key for key in due if armed[key][0] <= now_ms - LATE_MS_MAX} <= fired <= due
            for key in fired:
                del armed[key]
            assert fired_count == len(recorder.messages)
            assert all(node.read_timer(ref) is not None for _, ref in armed.values())
    network.close()
