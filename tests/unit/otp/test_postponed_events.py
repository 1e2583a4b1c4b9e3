"""The bound of the events that a state machine postpones."""

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.core import call, cast
from zmqcluster.errors import MailboxFull
from zmqcluster.otp.state_machine import StateMachine
from zmqcluster.otp.state_machine_events import Answer, Called, Elapsed, Keep, Next, Postpone, Received, Timeout, Told

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


class Door(StateMachine):
    def initial(self) -> Any:
        self.passed: list[int] = []
        return self.closed

    def closed(self, event: Any) -> Any:
        return Next(self.opened) if event == Told("open") else Keep(Postpone())

    def opened(self, event: Any) -> Any:
        if isinstance(event, Called):
            return Keep(Answer(event.caller, self.passed))
        self.passed.append(int(event.request))
        return Keep()


async def test_above_the_bound_calls_are_refused_and_casts_dropped_and_the_first_are_kept() -> None:
    door = await Door.start_link()
    for number in range(120):
        cast(door, str(number).ljust(2**20))
        await asyncio.sleep(0.001)
    with pytest.raises(MailboxFull):
        await call(door, "who?")
    cast(door, "open")
    assert await call(door, "who?") == list(range(90))


async def test_above_the_bound_exits_downs_and_timeouts_are_kept() -> None:
    kept = []

    class WatchingDoor(Door):
        def closed(self, event: Any) -> Any:
            if event == Told("watch"):
                zc.trap_exits()
                zc.monitor(zc.spawn_link(asyncio.sleep, 0.01))
                return Keep(Timeout(0.02, name="late"))
            return super().closed(event)

        def opened(self, event: Any) -> Any:
            kept.append(type(event.message if isinstance(event, Received) else event))
            return Keep()

    zc.node().scheduler.mailbox_bytes_max = 2**20
    door = await WatchingDoor.start_link()
    for number in range(20):
        cast(door, str(number).ljust(2**16))
        await asyncio.sleep(0.001)
    cast(door, "watch")
    await asyncio.sleep(0.1)
    cast(door, "open")
    await asyncio.sleep(0.1)
    assert kept.count(Told) < 20
    assert set(kept) == {Told, zc.Exit, zc.Down, Elapsed}
