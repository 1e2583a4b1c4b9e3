"""Observers of servers."""

from typing import Any

from tests.support.native.scheduler_network import SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core


def test_observer_raises_then_it_is_removed_and_the_server_continues(failing_network: SchedulerNetwork) -> None:
    def observer(*_: Any) -> None:
        raise ValueError("observer")

    node = failing_network["a"]
    server = start_echo(node)
    first = node.call(server, ("run", lambda: core.observe(observer)), None)
    calls = [node.call(server, number, None) for number in range(3)]
    failing_network.turn()
    assert [outcome(call) for call in [first, *calls]] == [None, 0, 1, 2]
    assert len(failing_network.problems) == 1
