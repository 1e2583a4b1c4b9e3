"""Destinations that cannot be reached."""

import inspect
import sys
from functools import partial

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from zmqcluster import _core as core
from zmqcluster.errors import EncodeError, NoConnectionError
from zmqcluster.exits import NoConnection


def test_cast_to_an_unreachable_node_then_dropped_and_counted(network: SchedulerNetwork) -> None:
    sender = Recorder(network["a"])
    network.may_dial.clear()
    for dest in (("p", "b"), Recorder(network["b"]).pid):
        assert sender.run(network["a"].cast, dest, "request") is None
        assert isinstance(sender.run(network["a"].cast, dest, object()), EncodeError)
    assert network["a"].dropped_messages == 2


def test_link_monitor_and_call_to_an_unreachable_node_then_no_connection(network: SchedulerNetwork) -> None:
    one = Recorder(network["a"])
    pid = type(one.pid)("nowhere", 1, 1)
    one.run(core.link, pid)
    ref = one.run(core.monitor, pid)
    one.run(core.send, pid, 1)
    assert isinstance(one.run(network["a"].call, pid, 1, None), NoConnectionError)
    network.run()
    assert one.messages == [core.Exit(pid, NoConnection("nowhere")), core.Down(ref, pid, NoConnection("nowhere"))]


def test_send_and_cast_take_their_arguments_by_name(network: SchedulerNetwork) -> None:
    one = Recorder(network["a"])
    one.run(partial(core.send, dest=one.pid, message=1))
    one.run(partial(core.cast, one.pid, request=2))
    network.turn()
    assert (one.messages[0], one.messages[1].request) == (1, 2)
    assert isinstance(one.run(core.send, one.pid), TypeError)
    assert [str(inspect.signature(function)) for function in (core.send, core.receive)] == [
        "(dest, message)",
        "(match=None, *, timeout_s=None)",
    ]


def test_fast_send_receive_and_cast_then_no_reference_to_the_message_is_left(network: SchedulerNetwork) -> None:
    message, counts = object(), []

    async def send_to_itself() -> None:
        for _ in range(3):
            core.send(core.self(), message)
            assert await core.receive() is message
            core.cast(core.self(), message)
            assert (await core.receive()).request is message
            counts.append(sys.getrefcount(message))

    network["a"].spawn(send_to_itself())
    network.run()
    assert counts == [counts[0]] * 3
