"""Calls that are used again keep nothing of their last use."""

from __future__ import annotations

import gc
import weakref

from tests.support.scheduler_network import SchedulerNetwork
from zmqcluster import _core as core
from zmqcluster.testing.virtual_loop import VirtualLoop


class Value:
    pass


def test_call_is_freed_then_so_are_its_server_and_its_reply(network: SchedulerNetwork) -> None:
    server, reply = Value(), Value()
    found = [weakref.ref(server), weakref.ref(reply)]
    network["a"].promise(server).reply(reply)
    del server, reply
    assert [each() for each in found] == [None, None]
    assert not network["a"].promise().done()


def test_call_was_left_in_the_run_queue_of_a_closed_node_then_later_calls_run_their_callbacks(
    network: SchedulerNetwork,
) -> None:
    loop = VirtualLoop()
    scheduler = core.Scheduler(loop, virtual=True)
    left = scheduler.promise()
    left.add_done_callback(print)
    left.reply(1)
    left.remove_done_callback(print)
    scheduler.close()
    loop.close()
    del left, scheduler, loop
    gc.collect()

    calls, done = [network["a"].promise() for _ in range(2_000)], []
    for call in calls:
        call.add_done_callback(done.append)
        call.reply(1)
    network.turn()
    assert done == calls
