"""Busy polling: which calls keep the event loop awake, and for how long."""

import itertools
import time
from collections.abc import Callable

import pytest

from tests.support.native.scheduler_network import SchedulerNetwork, start_echo
from zmqcluster import _core as core
from zmqcluster.support.constants import POLL_CALLS, POLLS_MAX, SKIPPED_POLLS_MAX

FOR_EVER_NS, NO_TIME_NS = 3_600 * 10**9, 0


class Loop:
    """The loop that polls for a node."""

    def __init__(self, node: core.Scheduler, poll_ns: int) -> None:
        self.ready: list[Callable[[], None]] = []
        node.busy_poll = core.BusyPoll(self, poll_ns)

    def call_soon(self, callback: Callable[[], None], context: object) -> None:
        self.ready.append(callback)

    def is_polling(self) -> bool:
        """Run an iteration of the loop; return whether another follows without a sleep."""
        ready, self.ready = self.ready, []
        for callback in ready:
            callback()
        assert len(self.ready) <= 1
        return bool(self.ready)


class Caller(Loop):
    """Processes of ``a`` that call ``b`` so many times, one after the other; and the loop that polls for them."""

    def __init__(self, network: SchedulerNetwork, poll_ns: int, calls_count: int, callers_count: int = 1) -> None:
        super().__init__(network["a"], poll_ns)
        self.network = network
        self.echo = start_echo(network["b"])
        for _ in range(callers_count):
            network["a"].spawn(self.call(calls_count))
        network.turn()

    async def call(self, count: int) -> None:
        for number in range(count):
            await core.call(self.echo, number)

    def answer(self) -> None:
        """Let the open calls be answered."""
        for sender, receiver in ("ab", "ba"):
            wire = self.network.wires[sender, receiver]
            frames, wire.frames = wire.frames, []
            self.network.deliver(sender, receiver, frames)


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


@pytest.mark.parametrize(("callers_count", "polls"), [(1, False), (POLL_CALLS - 1, False), (POLL_CALLS, True)])
def test_calls_come_in_one_batch_then_the_called_node_polls_if_they_are_many(
    connected: SchedulerNetwork, callers_count: int, polls: bool
) -> None:
    called, callers = Loop(connected["b"], FOR_EVER_NS), Caller(connected, FOR_EVER_NS, 3, callers_count)
    for _ in range(3):
        callers.answer()
        assert called.is_polling() == polls


def test_many_casts_in_one_batch_then_their_receiver_sleeps(connected: SchedulerNetwork) -> None:
    receiver, echo = Loop(connected["b"], FOR_EVER_NS), start_echo(connected["b"])

    async def cast() -> None:
        for number in range(10 * POLL_CALLS):
            core.cast(echo, number)

    connected["a"].spawn(cast())
    connected.run()
    assert not receiver.ready


def test_batches_come_too_late_then_the_called_node_polls_once_in_so_many_calls(connected: SchedulerNetwork) -> None:
    callers_count, rounds_count = SKIPPED_POLLS_MAX // 64, 400
    called, callers = Loop(connected["b"], NO_TIME_NS), Caller(connected, FOR_EVER_NS, rounds_count, callers_count)
    polled = []
    for number in range(rounds_count):
        callers.answer()
        if called.ready:
            polled.append(number)
        assert not called.is_polling()
    assert polled[-1] - polled[-2] - 1 == 64


def test_poll_loses_its_core_for_long_then_no_call_polls_for_a_while(connected: SchedulerNetwork) -> None:
    poll_ns = 100_000_000  # then the rest takes 40 s
    caller = Caller(connected, poll_ns, 20)
    caller.answer()
    assert caller.ready
    time.sleep((POLLS_MAX + 1.1) * poll_ns / 1e9)  # another program runs
    for _ in range(10):
        assert not caller.is_polling()
        caller.answer()
