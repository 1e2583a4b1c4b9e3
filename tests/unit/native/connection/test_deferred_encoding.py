"""Deferred encoding of long messages: their memory, their order, and that they arrive as they were sent."""

import sys
import tracemalloc
from typing import Any

import pytest

from tests.support.native.scheduler_network import Echo, Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.errors import CallTimeout, LinkBusy

LONG = bytes(range(256)) * 1024  # 256 KiB: sent in parts
GROWN_BYTES_MAX = 32 << 20


@pytest.fixture
def stopped(network: SchedulerNetwork) -> SchedulerNetwork:
    """The peer of ``a`` has stopped reading."""
    network.connect("a", "b")
    network.block("a", "b")
    return network


def test_hundreds_of_senders_to_a_stopped_peer_then_the_memory_is_limited(stopped: SchedulerNetwork) -> None:
    receiver, senders = Recorder(stopped["b"]), [Recorder(stopped["a"]) for _ in range(300)]
    tracemalloc.start()
    try:
        for sender in senders:
            assert sender.run(core.send, receiver.pid, (sender.pid.id, LONG)) is None
        grown_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert grown_bytes < GROWN_BYTES_MAX < stopped.connection("a", "b").buffered_bytes
    stopped.unblock("a", "b")
    stopped.run()
    assert sorted(number for number, _ in receiver.messages) == sorted(sender.pid.id for sender in senders)
    assert stopped.connection("a", "b").buffered_bytes == stopped.connection("a", "b").unacked_count == 0


def test_messages_after_a_deferred_one_then_they_stay_behind_it(stopped: SchedulerNetwork) -> None:
    stopped.connection("a", "b").encoded_bytes_max = 0
    receiver, filler, sender = Recorder(stopped["b"]), Recorder(stopped["a"]), Recorder(stopped["a"])
    filler.run(core.send, receiver.pid, LONG)
    messages = [("one", LONG), "two", ["three", LONG], ("four", LONG), "five"]
    for message in messages:
        sender.run(core.send, receiver.pid, message)
    stopped.unblock("a", "b")
    stopped.run()
    assert [message for message in receiver.messages if message != LONG] == messages


def test_message_changed_after_it_was_sent_then_it_arrives_unchanged(stopped: SchedulerNetwork) -> None:
    stopped.connection("a", "b").encoded_bytes_max = 0
    receiver, sender = Recorder(stopped["b"]), Recorder(stopped["a"])
    batch, fields = [LONG], {"body": LONG}
    for message in (LONG, batch, ("in a tuple", batch), fields):
        sender.run(core.send, receiver.pid, message)
    batch.clear()
    fields.clear()
    stopped.unblock("a", "b")
    stopped.run()
    assert receiver.messages == [LONG, [LONG], ("in a tuple", [LONG]), {"body": LONG}]


def test_calls_with_dicts_of_more_bytes_than_may_be_queued_then_all_get_replies(connected: SchedulerNetwork) -> None:
    server, body = start_echo(connected["b"]), bytes(1 << 20)
    calls = [connected["a"].call(server, {"number": number, "body": body}, None) for number in range(200)]
    connected.run()
    assert [call.result()["number"] for call in calls] == list(range(200))


@pytest.mark.parametrize("is_pending", [False, True])
def test_calls_with_more_bytes_than_the_buffer_then_all_get_replies(
    network: SchedulerNetwork, is_pending: bool
) -> None:
    """For example ``gather`` over a list of images, perhaps before the session is established."""
    server, calls = start_echo(network["b"], name="echo"), []
    if not is_pending:
        network.connect("a", "b")
    calls = [network["a"].call(("echo", "b"), (number, LONG), None) for number in range(200)]
    if is_pending:
        network.connect("a", "b")
    network.run()
    assert [outcome(call) for call in calls] == [(number, LONG) for number in range(200)]
    assert network["b"].is_alive(server)


def test_deferred_call_times_out_then_it_is_not_sent_and_its_request_is_freed(
    stopped: SchedulerNetwork,
) -> None:
    stopped.connection("a", "b").encoded_bytes_max = 0
    echo, request = Echo(), bytes(300_000)
    server, before = start_echo(stopped["b"], echo), sys.getrefcount(request)
    Recorder(stopped["a"]).run(core.cast, server, LONG)
    call: Any = stopped["a"].call(server, request, 0.01)
    stopped.sleep(0.02)
    assert isinstance(outcome(call), CallTimeout)
    del call
    assert sys.getrefcount(request) == before
    stopped.unblock("a", "b")
    stopped.run()
    assert echo.cast == [LONG]
    assert stopped.connection("a", "b").unacked_count == 0


def test_process_that_never_awaits_then_link_busy_when_its_queue_is_full(stopped: SchedulerNetwork) -> None:
    receiver, sender = Recorder(stopped["b"]), Recorder(stopped["a"])

    def flood() -> int:
        for count in range(1_000):
            try:
                core.send(receiver.pid, LONG)
            except LinkBusy:
                return count
        return 1_000

    assert 100 < sender.run(flood) < 200


def test_session_ends_then_deferred_messages_are_freed(stopped: SchedulerNetwork) -> None:
    stopped.connection("a", "b").encoded_bytes_max = 0
    receiver, sender, message = Recorder(stopped["b"]), Recorder(stopped["a"]), bytes(300_000)
    before = sys.getrefcount(message)
    for _ in range(3):
        sender.run(core.send, receiver.pid, message)
    stopped.cut("a", "b")
    stopped.turn()
    sender.run(int)  # its frame refers to the last RunFunction until the next one
    assert sys.getrefcount(message) == before
