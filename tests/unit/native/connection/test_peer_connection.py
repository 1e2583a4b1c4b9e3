"""Envelopes between two nodes: messages, signals and calls, and their order."""

import pytest

from tests.support.native.scheduler_network import Echo, Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.errors import (
    AlreadyReplied,
    CallTimeout,
    ConfigError,
    EncodeError,
    FrameTooLarge,
    NoProcessError,
    ServerExited,
    UnsendableReply,
)
from zmqcluster.exits import Kill, Killed, NoProcess, Normal, Shutdown

MEBIBYTE = bytes(1024 * 1024)


def test_messages_to_the_pid_name_and_alias_of_a_process_then_one_order(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"], name="box"), Recorder(connected["a"])
    alias = receiver.run(core.alias)

    def burst() -> None:
        for number in range(0, 300, 3):
            core.send(receiver.pid, number)
            core.send(("box", "b"), number + 1)
            core.send(alias, number + 2)

    sender.run(burst)
    connected.run()
    assert receiver.messages == list(range(300))


def test_messages_and_signals_then_one_order(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"], name="box"), Recorder(connected["a"])

    def program() -> None:
        core.link(receiver.pid)
        core.send(receiver.pid, 1)
        core.monitor(("box", "b"))
        core.send(("box", "b"), 2)
        core.exit_self(Shutdown("done"))
        core.send(receiver.pid, 3)

    connected["a"].exit(sender.pid, receiver.pid, "asked")
    sender.run(core.trap_exits, False)
    sender.run(program)
    connected.run()
    assert receiver.messages == [
        core.Exit(sender.pid, "asked"),
        1,
        2,
        core.Exit(sender.pid, Shutdown("done")),
    ]


def test_exit_signal_then_it_has_the_pid_of_the_remote_sender(connected: SchedulerNetwork) -> None:
    trapping, other, plain = Recorder(connected["b"]), Recorder(connected["a"]), Recorder(connected["b"], trap=False)
    connected["a"].exit(other.pid, trapping.pid, Normal())
    connected["a"].exit(other.pid, plain.pid, Normal())
    connected.run()
    assert trapping.messages == [core.Exit(other.pid, Normal())]
    assert plain.is_alive
    connected["a"].exit(other.pid, plain.pid, "reason")
    connected["a"].exit(other.pid, trapping.pid, Kill())
    connected.run()
    assert not plain.is_alive
    assert not trapping.is_alive


def test_remote_processes_end_then_exit_comes_from_the_linked_one_only(connected: SchedulerNetwork) -> None:
    one, two, three = Recorder(connected["a"]), Recorder(connected["b"]), Recorder(connected["b"])
    one.run(core.link, two.pid)
    one.run(core.link, three.pid)
    one.run(core.unlink, two.pid)
    connected.run()
    connected["b"].exit(two.pid, two.pid, Kill())
    connected["b"].exit(three.pid, three.pid, Kill())
    connected.run()
    assert one.messages == [core.Exit(three.pid, Killed())]


def test_unlink_when_the_exit_signal_is_on_the_way_then_it_is_ignored(connected: SchedulerNetwork) -> None:
    one, two = Recorder(connected["a"]), Recorder(connected["b"])
    one.run(core.link, two.pid)
    connected.run()
    connected["b"].exit(two.pid, two.pid, Kill())
    connected.turn()
    one.run(core.unlink, two.pid)
    connected.run()
    assert one.messages == []


def test_monitors_of_remote_processes_then_down_has_ref_object_and_reason(connected: SchedulerNetwork) -> None:
    one, two = Recorder(connected["a"]), Recorder(connected["b"], name="two")
    by_pid, by_name = one.run(core.monitor, two.pid), one.run(core.monitor, ("two", "b"))
    gone, removed = one.run(core.monitor, ("nobody", "b")), one.run(core.monitor, two.pid)
    one.run(core.demonitor, removed)
    connected.run()
    connected["b"].exit(two.pid, two.pid, Kill())
    connected.run()
    assert one.messages == [
        core.Down(gone, ("nobody", "b"), NoProcess()),
        core.Down(by_pid, two.pid, Killed()),
        core.Down(by_name, ("two", "b"), Killed()),
    ]


def test_link_and_monitor_of_an_exiting_process_then_they_get_its_reason(connected: SchedulerNetwork) -> None:
    one, two = Recorder(connected["a"]), Recorder(connected["b"])
    one.run(core.link, two.pid)
    ref = one.run(core.monitor, two.pid)
    connected.turn()
    frames, connected.wires["a", "b"].frames = connected.wires["a", "b"].frames, []
    connected["b"].begin_batch()
    connected["b"].exit(two.pid, two.pid, Kill())
    for frame in frames:
        connected["b"].feed_bytes(b"a>b", frame)
    connected["b"].end_batch()
    connected.run()
    assert one.messages == [core.Exit(two.pid, Killed()), core.Down(ref, two.pid, Killed())]


def test_link_to_a_dead_process_then_exit_with_no_process(connected: SchedulerNetwork) -> None:
    one, two = Recorder(connected["a"]), Recorder(connected["b"])
    connected["b"].exit(two.pid, two.pid, Kill())
    connected.run()
    one.run(core.link, two.pid)
    connected.run()
    assert one.messages == [core.Exit(two.pid, NoProcess())]


def test_exit_reason_that_cannot_be_sent_then_its_repr_arrives(connected: SchedulerNetwork) -> None:
    class WithoutRepr:
        def __repr__(self) -> str:
            raise ValueError

    one, two, three = Recorder(connected["a"]), Recorder(connected["b"]), Recorder(connected["b"])
    refs = [one.run(core.monitor, recorder.pid) for recorder in (two, three)]
    connected.run()
    connected["b"].exit(two.pid, two.pid, Kill())
    three.run(core.trap_exits, False)
    three.run(core.exit_self, WithoutRepr())
    connected.run()
    assert one.messages == [core.Down(refs[0], two.pid, Killed()), core.Down(refs[1], three.pid, "<WithoutRepr>")]


def test_message_that_cannot_be_sent_then_those_around_it_arrive(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])

    def batch() -> None:
        core.send(receiver.pid, "before")
        for bad in (object(), [1, {"deep": object()}], "\ud800", MEBIBYTE * 129):
            with pytest.raises((EncodeError, FrameTooLarge)):
                core.send(receiver.pid, bad)
        with pytest.raises(ConfigError, match="is not a destination"):
            core.send((object(), "b"), 1)
        core.send(receiver.pid, "after")

    assert sender.run(batch) is None
    connected.run()
    assert receiver.messages == ["before", "after"]


def test_value_that_sends_while_it_is_encoded_then_only_that_message_is_refused(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])
    errors: list[Exception] = []

    class Reason(Exception):
        def __str__(self) -> str:
            try:
                core.send(receiver.pid, "inside")
            except Exception as error:
                errors.append(error)
            return "reason"

        __repr__ = __str__

    sender.run(core.trap_exits, False)
    ref = receiver.run(core.monitor, sender.pid)
    connected.run()
    sender.run(core.exit_self, Reason())
    connected.run()
    assert receiver.messages == [core.Down(ref, sender.pid, "reason")]
    assert len(errors) == 1


def test_calls_then_reply_or_error(connected: SchedulerNetwork) -> None:
    server = start_echo(connected["b"], name="echo")
    calls = [connected["a"].call(dest, {"n": 1}, 5.0) for dest in (server, ("echo", "b"))]
    nobody = connected["a"].call(("nobody", "b"), 1, 5.0)
    bad = connected["a"].call(server, "object", 5.0)
    connected.run()
    assert [outcome(call) for call in calls] == [{"n": 1}, {"n": 1}]
    assert isinstance(outcome(nobody), NoProcessError)
    refused = outcome(bad)
    assert isinstance(refused, UnsendableReply) and "value of type object" in refused.problem
    assert connected["b"].is_alive(server)
    assert len(connected.hooks["b"].named("on_unsendable_reply")) == 1


def test_server_ends_then_its_remote_callers_get_server_exited(connected: SchedulerNetwork) -> None:
    server = start_echo(connected["b"])
    call = connected["a"].call(server, "hold", 5.0)
    connected.run()
    connected["b"].exit(server, server, Kill())
    connected.run()
    error = outcome(call)
    assert isinstance(error, ServerExited)
    assert error.reason == Killed()


def test_reply_after_the_timeout_then_ignored_and_a_second_one_raises(connected: SchedulerNetwork) -> None:
    echo = Echo()
    server = start_echo(connected["b"], echo)
    call = connected["a"].call(server, "hold", 0.01)
    connected.run()
    connected.sleep(0.02)
    assert isinstance(outcome(call), CallTimeout)
    echo.held[0].reply("late")
    with pytest.raises(AlreadyReplied):
        echo.held[0].reply("again")
    connected.run()
    assert isinstance(outcome(call), CallTimeout)
