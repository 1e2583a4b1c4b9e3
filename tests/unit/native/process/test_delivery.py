"""Delivery into full mailboxes."""

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.errors import MailboxFull


def test_drop_old_then_exit_and_down_messages_are_kept(network: SchedulerNetwork) -> None:
    node = network["a"]
    server = start_echo(node, bound=2, policy="drop_old")
    echo = node.server_of(server)
    hold = node.call(server, ("run", lambda: burst()), None)

    def burst() -> None:
        core.monitor(("nobody", "a"))
        for number in range(4):
            core.send(core.self(), number)

    network.turn()
    assert outcome(hold) is None
    assert [type(message) for message in echo.info] == [core.Down, int]
    assert echo.info[1] == 3


def test_refuse_then_the_sender_gets_mailbox_full(network: SchedulerNetwork) -> None:
    full, sender = Recorder(network["a"], bound=1, policy="refuse"), Recorder(network["a"])

    def two() -> None:
        core.send(full.pid, 1)
        core.send(full.pid, 2)

    assert isinstance(sender.run(two), MailboxFull)
    assert full.messages == [1]
