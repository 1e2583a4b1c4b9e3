"""The beginning and the end of a session, and processes of earlier incarnations."""

from typing import Any

import pytest

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.errors import NoConnectionError, NoProcessError
from zmqcluster.exits import Kill, Killed, NoConnection, NoProcess


def test_pending_connection_comes_up_then_messages_arrive_in_order(network: SchedulerNetwork) -> None:
    receiver, sender = Recorder(network["b"], name="box"), Recorder(network["a"])

    def burst() -> None:
        core.link(receiver.pid)
        for number in range(10_000):
            core.send(receiver.pid if number % 2 else ("box", "b"), number)

    sender.run(burst)
    assert network.connection("a", "b").state == "pending"
    network.connect("a", "b")
    network.run()
    assert receiver.messages == list(range(10_000))
    assert network.connection("a", "b").unacked_count == 0
    network["a"].exit(sender.pid, sender.pid, Kill())
    network.run()
    assert receiver.messages[-1] == core.Exit(sender.pid, Killed())


def test_pids_of_an_earlier_incarnation_then_no_process(network: SchedulerNetwork) -> None:
    old = Recorder(network["b"])
    server = start_echo(network["b"])
    network["b"].close()
    new = Recorder(network.start("b"), name="box")
    assert new.pid.id == old.pid.id
    sender = Recorder(network["a"])
    sender.run(core.link, old.pid)
    ref = sender.run(core.monitor, old.pid)
    call = network["a"].call(Via(server), 1, None)
    sender.run(core.send, old.pid, "old")
    sender.run(core.send, ("box", "b"), "any")
    network.connect("a", "b")
    network.run()
    assert sender.messages == [core.Exit(old.pid, NoProcess()), core.Down(ref, old.pid, NoProcess())]
    assert isinstance(outcome(call), NoProcessError)
    assert new.messages == ["any"]
    later = sender.run(core.monitor, old.pid)
    sender.run(core.link, old.pid)
    sender.run(core.send, old.pid, "older")
    network.run()
    assert sender.messages[2:] == [core.Down(later, old.pid, NoProcess()), core.Exit(old.pid, NoProcess())]
    with pytest.raises(NoProcessError):
        network["a"].call(old.pid, 1, None)


class Via:
    def __init__(self, pid: Any) -> None:
        self.pid = pid

    def whereis(self) -> Any:
        return self.pid


def test_session_ends_then_links_monitors_and_calls_get_no_connection(connected: SchedulerNetwork) -> None:
    one, two = Recorder(connected["a"]), Recorder(connected["b"])
    one.run(core.link, two.pid)
    ref = one.run(core.monitor, ("anybody", "b"))
    call = connected["a"].call(start_echo(connected["b"]), "hold", 5.0)
    connected.turn()
    connected.cut("a", "b")
    connected.run()
    assert one.messages == [core.Exit(two.pid, NoConnection("b")), core.Down(ref, ("anybody", "b"), NoConnection("b"))]
    assert isinstance(outcome(call), NoConnectionError)
    assert connected["a"].connection_to("b") is None


def test_new_session_then_no_link_or_monitor_of_the_old_one_is_left(connected: SchedulerNetwork) -> None:
    one, two = Recorder(connected["a"]), Recorder(connected["b"])
    one.run(core.link, two.pid)
    one.run(core.monitor, two.pid)
    connected.run()
    connected.cut("a", "b")
    connected.connect("a", "b")
    connected.run()
    one.messages.clear()
    connected["b"].exit(two.pid, two.pid, Kill())
    connected.run()
    assert one.messages == []


def test_connect_hook_raises_then_the_process_is_not_linked(network: SchedulerNetwork) -> None:
    one, two = Recorder(network["a"]), Recorder(network["b"])
    network.hooks["a"].failing.add("connect")
    assert isinstance(one.run(core.link, two.pid), ValueError)
    network.hooks["a"].failing.clear()
    one.run(core.link, two.pid)
    network.connect("a", "b")
    network.run()
    network["b"].exit(two.pid, two.pid, Kill())
    network.run()
    assert one.messages == [core.Exit(two.pid, Killed())]
