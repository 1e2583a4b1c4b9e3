"""Calls that wait for replies of a peer: each gets its own, however many there are and in whatever order they come."""

import random

from tests.support.native.scheduler_network import Echo, SchedulerNetwork, outcome, start_echo
from zmqcluster.errors import NoConnectionError


def test_replies_in_any_order_then_each_call_has_its_own(connected: SchedulerNetwork) -> None:
    echo = Echo()
    server = start_echo(connected["b"], echo)
    calls = [connected["a"].call(server, "hold", 5.0) for _ in range(1_000)]
    connected.run()
    for number in random.Random(1).sample(range(1_000), 1_000):
        echo.held[number].reply(number)
    connected.run()
    assert [outcome(call) for call in calls] == list(range(1_000))


def test_call_that_waits_while_thousands_pass_then_it_has_its_reply(connected: SchedulerNetwork) -> None:
    echo = Echo()
    server = start_echo(connected["b"], echo)
    held = connected["a"].call(server, "hold", 5.0)
    for _ in range(20):
        calls = [connected["a"].call(server, number, 5.0) for number in range(100)]
        connected.run()
        assert [outcome(call) for call in calls] == list(range(100))
    echo.held[0].reply("at last")
    connected.run()
    assert outcome(held) == "at last"


def test_session_ends_then_calls_fail_in_the_order_in_which_they_were_sent(connected: SchedulerNetwork) -> None:
    server = start_echo(connected["b"])
    failed: list[int] = []
    for number in range(100):
        call = connected["a"].call(server, number if number < 50 else "hold", 5.0)
        call.add_done_callback(lambda call, number=number: failed.append(number))
        if number == 49:
            connected.run()
            failed.clear()
    connected.cut("a", "b")
    connected.run()
    assert failed == list(range(50, 100))
    assert isinstance(outcome(call), NoConnectionError)
