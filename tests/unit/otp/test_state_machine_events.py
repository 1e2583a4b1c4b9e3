"""Timers of a state machine."""

import pytest

from zmqcluster.otp.state_machine_events import Elapsed, StateTimers, Timeout, TimeoutFired
from zmqcluster.runtime.process import receive

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


async def test_state_timers_return_only_the_latest_timeout_of_a_name() -> None:
    timers = StateTimers()
    assert timers.set(Timeout(0.01, "first")) is None
    assert timers.set(Timeout(0.02, "second")) is None
    late = await receive(TimeoutFired, timeout_s=1.0)
    assert timers.find(late) == Elapsed("state", "second")
    timers.cancel("state")
    assert timers.find(late) is None
    timers.set(Timeout(0.01, "third"))
    early = await receive(TimeoutFired, timeout_s=1.0)
    timers.set(Timeout(0.01, "fourth"))  # the message of the third is in the mailbox already
    assert timers.find(early) is None
    assert timers.find(await receive(TimeoutFired, timeout_s=1.0)) == Elapsed("state", "fourth")
    at_once = timers.set(Timeout(0, "now", "event"))
    assert at_once is not None
    timers.cancel("event")
    timers.cancel("event")
    assert timers.find(at_once) is None
    with pytest.raises(TimeoutError):
        await receive(TimeoutFired, timeout_s=1.0)
