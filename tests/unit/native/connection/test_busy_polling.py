"""Busy polling: which calls keep the event loop awake, and for how long."""

from __future__ import annotations

import itertools
from collections.abc import Callable

from tests.support.scheduler_network import SchedulerNetwork, start_echo
from zmqcluster import _core as core
from zmqcluster.constants import SKIPPED_POLLS_MAX

FOR_EVER_NS, NO_TIME_NS = 3_600 * 10**9, 0


class Caller:
    """A process of ``a`` that calls ``b`` so many times, one after the other; and the loop that polls for it."""

    def __init__(self, network: SchedulerNetwork, poll_ns: int, calls_count: int) -> None:
        self.network = network
        self.ready: list[Callable[[], None]] = []
        network["a"].busy_poll = core.BusyPoll(self, poll_ns)
        self.echo = start_echo(network["b"])
        network["a"].spawn(self.call(calls_count))
        network.turn()

    async def call(self, count: int) -> None:
        for number in range(count):
            await core.call(self.echo, number)

    def call_soon(self, callback: Callable[[], None], context: object) -> None:
        self.ready.append(callback)

    def answer(self) -> None:
        """Let the open call be answered."""
        for sender, receiver in ("ab", "ba"):
            wire = self.network.wires[sender, receiver]
            frames, wire.frames = wire.frames, []
            self.network.deliver(sender, receiver, frames)

    def is_polling(self) -> bool:
        """Run an iteration of the loop; return whether another follows without a sleep."""
        ready, self.ready = self.ready, []
        for callback in ready:
            callback()
        assert len(self.ready) <= 1
        return bool(self.ready)


def test_single_call_then_the_loop_sleeps(connected: SchedulerNetwork) -> None:
    caller = Caller(connected, FOR_EVER_NS, 1)
    assert not caller.ready
    caller.answer()
    assert not caller.ready


def test_calls_follow_each_other_then_the_loop_polls_until_the_last_reply(connected: SchedulerNetwork) -> None:
    caller = Caller(connected, FOR_EVER_NS, 4)
    for _ in range(3):
        caller.answer()
        assert caller.is_polling() and caller.is_polling()
    caller.answer()
    assert not caller.is_polling()


def test_replies_come_too_late_then_ever_fewer_calls_poll(connected: SchedulerNetwork) -> None:
    count = 4 * SKIPPED_POLLS_MAX
    caller, polled = Caller(connected, NO_TIME_NS, count + 1), []
    for number in range(count):
        caller.answer()
        if caller.ready:
            polled.append(number)
        assert not caller.is_polling()
    skipped = [later - earlier - 1 for earlier, later in itertools.pairwise(polled)]
    assert skipped[:4] == [1, 2, 4, 8] and skipped[-2:] == [SKIPPED_POLLS_MAX] * 2
