"""``subscribers`` beside programs that were suspended before the caller started."""

import signal

import pytest

from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster

SUBSCRIBER = """
    with zc.Bus("f", name="{}") as bus, bus.subscribe("{}"):
        print("ready")
        bus.wait()
"""
ASKER = """
    with zc.Bus("f") as bus:
        bus.subscribers("oven.heat", min_count=1, timeout_s=30)
        print(bus.subscribers("oven.heat"))
        try:
            bus.subscribers("oven.heat", min_count=2, timeout_s=0.1)
        except TimeoutError:
            print("not reached")
"""


def test_suspended_program_is_estimated_from_its_entry(start):
    start(SUBSCRIBER.format("awake", "oven.heat"))
    for name, topic in [("asleep", "oven.*"), ("unrelated", "door")]:
        start(SUBSCRIBER.format(name, topic)).send_signal(signal.SIGSTOP)
    assert output(start(ASKER)) == "['asleep', 'awake']\nnot reached"
