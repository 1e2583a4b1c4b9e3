"""Flow control: the window, long messages, and senders that are paused."""

import asyncio
from collections.abc import Iterable
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.native.scheduler_network import Echo, Recorder, RunFunction, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.errors import LinkBusy, ServerExited, UnsendableReply
from zmqcluster.exits import Kill, Killed, NoProcess
from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.runtime.process import asend
from zmqcluster.support import constants

MEBIBYTE = bytes(1024 * 1024)
SHORT = bytes(100_000)  # not sent in parts


def send_all(dest: Any, messages: Iterable[Any]) -> list[Exception | None]:
    """Send messages in one step of a process; return what each ``send`` raised, or None."""
    results: list[Exception | None] = []
    for message in messages:
        try:
            core.send(dest, message)
            results.append(None)
        except LinkBusy as error:
            results.append(error)
    return results


def refusals_count(network: SchedulerNetwork) -> int:
    return network.hooks["a"].named("on_overload").count(("send_refused", "b", 1))


def test_full_window_then_sending_stops_until_acknowledgements_arrive(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])
    sender.run(send_all, receiver.pid, [MEBIBYTE] * 20)
    connected.turn()
    connection = connected.connection("a", "b")
    assert constants.WINDOW_BYTES_MIN <= connection.sent_bytes < 2 * constants.WINDOW_BYTES_MIN
    assert connection.unacked_count == 20
    connected.run()
    assert len(receiver.messages) == 20
    assert (connection.unacked_count, connection.buffered_bytes) == (0, 0)
    assert connection.acked_bytes == connection.sent_bytes
    assert connection.window_bytes == constants.WINDOW_BYTES_MAX  # acknowledgements took no time


def test_slow_acknowledgements_then_the_window_shrinks_and_grows_again(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])
    sender.run(send_all, receiver.pid, [MEBIBYTE] * 20)
    connected.run()
    connection = connected.connection("a", "b")
    sender.run(send_all, receiver.pid, [MEBIBYTE] * 30)
    for _ in range(20):
        connected.turn()
        connected.loop.call_later(1.0, connected.loop.stop)
        connected.loop.run_forever()
        connected.transfer()
    assert connection.window_bytes == constants.WINDOW_BYTES_MIN
    connected.run()
    assert connection.window_bytes > 8 * constants.WINDOW_BYTES_MIN


def test_windows_of_both_sides_full_then_all_messages_arrive(connected: SchedulerNetwork) -> None:
    recorders = [Recorder(connected["a"]), Recorder(connected["b"])]
    for _ in range(30):
        recorders[0].run(core.send, recorders[1].pid, MEBIBYTE)
        recorders[1].run(core.send, recorders[0].pid, MEBIBYTE)
    connected.run()
    assert [len(recorder.messages) for recorder in recorders] == [30, 30]
    assert not connected.hooks["a"].named("on_connection_broken") + connected.hooks["b"].named("on_connection_broken")


def test_long_turn_then_frames_are_sent_before_its_end_and_grow(connected: SchedulerNetwork) -> None:
    """The peer can then start while the turn is still running."""
    recorder, sender = Recorder(connected["b"]), Recorder(connected["a"])
    sender.run(lambda: [core.send(recorder.pid, number) for number in range(10_000)])
    sizes = [len(frame) for frame in connected.wires["a", "b"].frames]
    assert 2048 <= sizes[0] < 2100 and 3 * sizes[0] <= sizes[1] < 6300 and 12 * sizes[0] <= sizes[2] < 25_000
    connected.run()
    assert recorder.messages == list(range(10_000))


def test_peer_has_work_from_an_earlier_turn_then_the_next_turn_is_one_frame(connected: SchedulerNetwork) -> None:
    recorder, sender, wire = Recorder(connected["b"]), Recorder(connected["a"]), connected.wires["a", "b"]

    def frames_of_a_turn() -> int:
        before = len(wire.frames)
        sender.run(send_all, recorder.pid, [bytes(100)] * 200)
        return len(wire.frames) - before

    assert [frames_of_a_turn(), frames_of_a_turn(), frames_of_a_turn()] == [3, 1, 1]
    connected.run()
    assert frames_of_a_turn() == 3


def test_payloads_in_one_turn_then_they_are_collected_if_the_window_is_large(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])

    def payloads_per_frame() -> list[int]:
        sender.run(send_all, receiver.pid, [bytes(40_000)] * 16)
        counts = [len(frame) // 40_000 for frame in connected.wires["a", "b"].frames]
        connected.run()
        return counts

    assert payloads_per_frame() == [1, 2, 2]  # then the window is full
    sender.run(send_all, receiver.pid, [MEBIBYTE] * 20)
    connected.run()
    assert payloads_per_frame() == [1, 7, 7, 1]


def test_frames_written_while_blocked_then_acknowledgements_never_decrease(connected: SchedulerNetwork) -> None:
    recorders = [Recorder(connected["a"]), Recorder(connected["b"])]
    connected.block("a", "b")
    Recorder(connected["a"]).run(send_all, recorders[1].pid, [[number, bytes(10_000)] for number in range(200)])
    Recorder(connected["b"]).run(send_all, recorders[0].pid, [[number, bytes(10_000)] for number in range(10)])
    connected.run()
    assert len(recorders[0].messages) == 10
    connected.wires["a", "b"].room = 1
    connected.connection("a", "b").writable()
    connected.run()
    assert [message[0] for message in recorders[1].messages] == list(range(200))
    assert connected.hooks["b"].named("on_connection_broken") == []
    assert connected.connection("b", "a").unacked_count == 0


# --- long messages


def test_long_message_then_a_short_one_of_another_process_overtakes_it(connected: SchedulerNetwork) -> None:
    slow, quick, receiver = Recorder(connected["a"]), Recorder(connected["a"]), Recorder(connected["b"])
    long = bytes(range(256)) * 4096
    slow.run(send_all, receiver.pid, ["before", long, "after"])
    quick.run(core.send, receiver.pid, "quick")
    connected.run()
    assert [message for message in receiver.messages if message != "quick"] == ["before", long, "after"]
    assert receiver.messages.index("quick") < receiver.messages.index(long)
    assert connected.connection("a", "b").unacked_count == 0


def test_long_message_after_a_backlog_of_its_sender_then_it_stays_behind_that(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])
    sender.run(send_all, receiver.pid, [*[SHORT] * 9, b"last short one", MEBIBYTE])
    connected.run()
    assert [len(message) for message in receiver.messages] == [*[len(SHORT)] * 9, 14, len(MEBIBYTE)]


def test_messages_and_signals_after_a_long_message_then_they_stay_behind_it(connected: SchedulerNetwork) -> None:
    """Signals of all kinds keep their order, until the end of the process. Those of other processes may overtake."""
    watcher, receiver = Recorder(connected["b"]), Recorder(connected["b"])
    sender = Recorder(connected["a"], trap=False)
    ref = receiver.run(core.monitor, sender.pid)
    receiver.run(core.link, sender.pid)
    connected.run()

    def program() -> None:
        core.send(receiver.pid, MEBIBYTE)
        connected["a"].exit(sender.pid, receiver.pid, "told to")
        core.send(receiver.pid, 1)
        core.exit_self("over")

    connected["a"].deliver(sender.pid, RunFunction(program))
    connected.run()
    assert receiver.messages == [
        MEBIBYTE,
        core.Exit(sender.pid, "told to"),
        1,
        core.Exit(sender.pid, "over"),
        core.Down(ref, sender.pid, "over"),
    ]
    late = watcher.run(core.monitor, sender.pid)
    connected.run()
    assert watcher.messages == [core.Down(late, sender.pid, NoProcess())]


def test_reply_after_a_long_message_of_the_server_then_it_stays_behind_it(connected: SchedulerNetwork) -> None:
    receiver = Recorder(connected["b"])

    def answer() -> Any:
        core.send(receiver.pid, MEBIBYTE)
        return "reply"

    server = start_echo(connected["a"], Echo())
    call = connected["b"].call(server, "hold", None)
    connected.run()
    reply = connected["a"].call(server, ("run", answer), None)
    connected.turn()
    assert receiver.messages == []
    connected.run()
    assert receiver.messages == [MEBIBYTE] and reply.result() == "reply"
    connected["a"].exit(server, server, Kill())
    connected.run()
    assert isinstance(outcome(call), ServerExited)


def messages_when_done(network: SchedulerNetwork, call: core.Call, receiver: Recorder) -> int:
    """Deliver the frames from ``a`` to ``b`` one by one; return how many messages were there when ``call`` was done."""
    network.turn()
    for _ in range(100):
        for sender, other in ("ba", "ab"):
            frames = network.wires[sender, other].frames
            network.deliver(sender, other, [frames.pop(0)] if frames else [])
        network.turn()
        if call.done():
            outcome(call)
            return len(receiver.messages)
    raise AssertionError("no reply")


def test_reply_of_an_async_handler_after_its_long_message_then_it_stays_behind_it(connected: SchedulerNetwork) -> None:
    receiver = Recorder(connected["b"])

    class Slow(zc.GenServer):
        async def handle_call(self, request: Any, caller: core.Call) -> str:
            await asyncio.sleep(0)
            core.send(receiver.pid, MEBIBYTE)
            return "reply"

    async def start() -> None:
        await Slow.start(name="slow")

    connected["a"].spawn(start())
    connected.turn()
    assert messages_when_done(connected, connected["b"].call(("slow", "a"), 1, None), receiver) == 1


def test_other_process_replies_after_its_long_message_then_it_stays_behind_it(connected: SchedulerNetwork) -> None:
    receiver, helper, echo = Recorder(connected["b"]), Recorder(connected["a"]), Echo()
    call = connected["b"].call(start_echo(connected["a"], echo), "hold", None)
    connected.run()
    helper.run(core.send, receiver.pid, MEBIBYTE)
    helper.run(echo.held[0].reply, "reply")
    assert messages_when_done(connected, call, receiver) == 1


def test_process_ends_after_a_long_message_then_calls_in_its_mailbox_fail_after_that(
    connected: SchedulerNetwork,
) -> None:
    receiver = Recorder(connected["b"])

    async def send_and_end() -> None:
        await core.receive("go")
        core.send(receiver.pid, MEBIBYTE)

    pid = connected["a"].spawn(send_and_end())
    call = connected["b"].call(pid, "a question", None)
    connected.run()
    connected["a"].deliver(pid, "go")
    assert messages_when_done(connected, call, receiver) == 1


def test_long_messages_together_above_what_the_peer_keeps_then_some_wait(connected: SchedulerNetwork) -> None:
    senders, receiver = [Recorder(connected["a"]) for _ in range(5)], Recorder(connected["b"])
    for one, other in ("ab", "ba"):
        connected.connection(one, other).partial_bytes_max = 2 * len(MEBIBYTE) + 1_000
    for sender in senders:
        sender.run(send_all, receiver.pid, [MEBIBYTE] * 2)
    connected.run()
    assert (len(receiver.messages), connected.hooks["b"].named("on_connection_broken")) == (10, [])


def test_long_messages_of_many_processes_then_round_robin(connected: SchedulerNetwork) -> None:
    senders, receiver = [Recorder(connected["a"]) for _ in range(4)], Recorder(connected["b"])
    for number, sender in enumerate(senders):
        sender.run(send_all, receiver.pid, [[number, part, MEBIBYTE] for part in range(3)])
    connected.run()
    numbers = [message[0] for message in receiver.messages]
    assert sorted(numbers[:4]) == [0, 1, 2, 3]
    for number in range(4):
        assert [message[1] for message in receiver.messages if message[0] == number] == [0, 1, 2]


def test_long_messages_of_one_process_then_only_its_own_queue_is_full(connected: SchedulerNetwork) -> None:
    receiver, sender, other = Recorder(connected["b"]), Recorder(connected["a"]), Recorder(connected["a"])
    connected.block("a", "b")
    results = sender.run(send_all, receiver.pid, [MEBIBYTE] * 70)
    assert isinstance(results[-1], LinkBusy)
    assert other.run(core.send, receiver.pid, "short") is None
    assert other.run(core.send, receiver.pid, MEBIBYTE) is None
    connected.unblock("a", "b")
    connected.run()
    assert len(receiver.messages) == results.count(None) + 2


# --- paused senders


def test_process_fills_a_connection_then_only_it_is_paused(connected: SchedulerNetwork) -> None:
    receiver, sender, other = Recorder(connected["b"]), Recorder(connected["a"]), Recorder(connected["a"])
    connected.block("a", "b")
    sender.run(send_all, receiver.pid, [bytes(20_000)] * 100)
    connected["a"].deliver(sender.pid, "while paused")
    connected["a"].deliver(other.pid, "not paused")
    connected.turn()
    assert (sender.messages, other.messages) == ([], ["not paused"])
    connected.unblock("a", "b")
    connected.run()
    assert sender.messages == ["while paused"]
    assert len(receiver.messages) == 100


def test_process_sends_long_messages_then_only_it_is_paused(connected: SchedulerNetwork) -> None:
    receiver, sender, other = Recorder(connected["b"]), Recorder(connected["a"]), Recorder(connected["a"])
    sender.run(send_all, receiver.pid, [MEBIBYTE] * 4)
    other.run(core.send, receiver.pid, "short")
    for recorder in (sender, other):
        connected["a"].deliver(recorder.pid, "continue")
    connected.turn()
    assert (sender.messages, other.messages) == ([], ["continue"])
    connected.run()
    assert sender.messages == ["continue"]


def test_paused_process_then_it_can_be_killed_and_resumes_when_the_session_ends(connected: SchedulerNetwork) -> None:
    receiver, sender, doomed = Recorder(connected["b"]), Recorder(connected["a"]), Recorder(connected["a"])
    connected.block("a", "b")
    for recorder in (sender, doomed):
        recorder.run(send_all, receiver.pid, [bytes(20_000)] * 100)
        connected["a"].deliver(recorder.pid, "continue")
    connected["a"].exit(receiver.pid, doomed.pid, Kill())
    connected.turn()
    assert not doomed.is_alive and sender.messages == []
    connected.cut("a", "b")
    connected.turn()
    assert sender.messages == ["continue"]


def test_never_pause_then_the_process_continues(connected: SchedulerNetwork) -> None:
    receiver, sender = Recorder(connected["b"]), Recorder(connected["a"])
    connected.block("a", "b")
    sender.run(core.never_pause)
    sender.run(send_all, receiver.pid, [bytes(20_000)] * 100)
    connected["a"].deliver(sender.pid, "continues")
    connected.turn()
    assert sender.messages == ["continues"]


def test_asend_when_the_connection_is_full_then_it_waits_for_room(connected: SchedulerNetwork) -> None:
    receiver, filler, sent = Recorder(connected["b"]), Recorder(connected["a"]), []
    connected.block("a", "b")
    filler.run(send_all, receiver.pid, [MEBIBYTE] * 70)

    async def run() -> None:
        for number in range(3):
            await asend(receiver.pid, [number, MEBIBYTE])
            sent.append(number)

    connected["a"].spawn(run())
    connected.turn()
    assert sent == []
    connected.unblock("a", "b")
    connected.run()
    assert sent == [0, 1, 2]
    assert [message[0] for message in receiver.messages if isinstance(message, list)] == [0, 1, 2]


def test_asend_in_a_plain_task_when_the_connection_is_full_then_link_busy(connected: SchedulerNetwork) -> None:
    receiver, filler = Recorder(connected["b"]), Recorder(connected["a"])
    connected.block("a", "b")
    filler.run(send_all, receiver.pid, [SHORT] * 700)

    async def run() -> None:
        with pytest.raises(LinkBusy):
            await asend(receiver.pid, 1)

    refusals_before = refusals_count(connected)
    connected.loop.run_until_complete(connected["a"].context.copy().run(connected.loop.create_task, run()))
    assert refusals_count(connected) == refusals_before + 1


def test_asend_waits_for_a_full_connection_then_no_refusal_is_reported(connected: SchedulerNetwork) -> None:
    receiver, filler = Recorder(connected["b"]), Recorder(connected["a"])
    connected.block("a", "b")
    filler.run(send_all, receiver.pid, [SHORT] * 700)
    refusals_before = refusals_count(connected)
    connected["a"].spawn(asend(receiver.pid, "last"))
    connected.turn()
    connected.unblock("a", "b")
    connected.run()
    assert receiver.messages[-1] == "last"
    assert refusals_count(connected) == refusals_before


# --- limits and errors


def test_full_buffer_then_messages_are_refused_and_signals_and_replies_are_not(connected: SchedulerNetwork) -> None:
    near, far = Recorder(connected["a"]), Recorder(connected["b"])
    watched = Recorder(connected["a"], trap=False)
    ref = far.run(core.monitor, watched.pid)
    far.run(core.link, watched.pid)
    echo = Echo()
    call = connected["b"].call(start_echo(connected["a"], echo), "hold", None)
    connected.run()
    connected.block("a", "b")
    results = near.run(send_all, far.pid, [SHORT] * 700)
    assert isinstance(results[-1], LinkBusy)
    late = Recorder(connected["a"])
    assert isinstance(late.run(connected["a"].call, far.pid, 1, None), LinkBusy)
    assert isinstance(late.run(connected["a"].cast, far.pid, 1), LinkBusy)
    echo.held[0].reply("a reply")
    late.run(core.link, far.pid)
    connected["a"].exit(near.pid, watched.pid, "ended")
    connected.turn()
    sent = sum(result is None for result in results)
    connected.unblock("a", "b")
    connected.run()
    assert len(far.messages) == sent + 2
    ends = [message for message in far.messages if message != SHORT]
    assert ends == [core.Exit(watched.pid, "ended"), core.Down(ref, watched.pid, "ended")]
    assert outcome(call) == "a reply"
    assert near.run(core.send, far.pid, 1) is None


def test_replies_above_their_bound_then_only_short_ones_are_sent(connected: SchedulerNetwork) -> None:
    replies = [bytearray(constants.REPLIES_BYTES_MAX * 3 // 8)] * 3 + [SHORT, "short"]
    echoes = [Echo() for _ in replies]
    calls = [connected["b"].call(start_echo(connected["a"], echo), "hold", None) for echo in echoes]
    connected.run()
    for echo, reply in zip(echoes, replies, strict=True):
        echo.held[0].reply(reply)
    for _ in range(3):
        connected.turn()
        connected.transfer()
    *long, dropped, short = calls
    assert all(call.cancel() for call in long)  # their replies are on their way
    assert isinstance(outcome(dropped), UnsendableReply)
    assert "handled the request" in str(outcome(dropped))
    assert outcome(short) == "short"


class ProgramsEcho(Echo):
    _sheds_load = True  # as every server of a program does


def test_burst_of_long_replies_then_none_is_dropped_and_calls_still_begin(connected: SchedulerNetwork) -> None:
    """Replies of ``bytes`` wait without being encoded. The caller may be healthy, and gather them all."""
    echoes = [Echo() for _ in range(300)]
    calls = [connected["b"].call(start_echo(connected["a"], echo), "hold", None) for echo in echoes]
    connected.run()
    connected.block("a", "b")
    for echo in echoes:
        echo.held[0].reply(MEBIBYTE)
    server = start_echo(connected["a"], ProgramsEcho())
    late = connected["b"].call(server, "late", None)
    connected.run()
    assert connected.connection("a", "b").buffered_bytes > constants.REPLIES_BYTES_MAX
    connected.unblock("a", "b")
    connected.run()
    assert [type(outcome(call)) for call in calls] == [bytes] * 300
    assert outcome(late) == "late"


def test_full_buffer_of_a_pending_connection_then_messages_are_refused(network: SchedulerNetwork) -> None:
    near, far = Recorder(network["a"]), Recorder(network["b"])
    results = near.run(send_all, far.pid, [MEBIBYTE] * 70)
    assert isinstance(results[-1], LinkBusy)
    late = Recorder(network["a"])
    ref = late.run(core.monitor, far.pid)
    network.connect("a", "b")
    network.run()
    network["b"].exit(far.pid, far.pid, Kill())
    network.run()
    assert late.messages == [core.Down(ref, far.pid, Killed())]


def test_frame_sender_raises_then_only_its_connection_is_broken(network: SchedulerNetwork) -> None:
    network.connect("a", "b")
    network.connect("a", "c")
    sender, b, c = Recorder(network["a"]), Recorder(network["b"]), Recorder(network["c"])
    network.wires["a", "b"].problem = OSError("closed")

    def both() -> None:
        core.send(b.pid, 1)
        core.send(c.pid, 1)

    sender.run(both)
    network.run()
    assert c.messages == [1]
    [(connection, problem)] = network.hooks["a"].named("on_connection_broken")
    assert connection.node == "b" and "closed" in problem


def test_blocked_connection_goes_down_then_its_buffers_are_empty(connected: SchedulerNetwork) -> None:
    sender, receiver = Recorder(connected["a"]), Recorder(connected["b"])
    connected.block("a", "b")
    for _ in range(30):
        sender.run(core.send, receiver.pid, bytes(20_000))
    connection = connected.connection("a", "b")
    connected["a"].connection_down(connection)
    assert connection.state == "down"
    connection.writable()
    assert connection.buffered_bytes == 0


@pytest.mark.parametrize("size_bytes", [20_000, 200_000])
def test_session_ends_inside_push_then_nothing_more_is_sent(network: SchedulerNetwork, size_bytes: int) -> None:
    sender, far = Recorder(network["a"]), Recorder(network["b"])
    sender.run(send_all, far.pid, [bytes(size_bytes)] * 30)
    connection, pushes = network.connection("a", "b"), []

    def push(frame: bytes) -> bool:
        pushes.append(len(frame))
        network["a"].connection_down(connection)
        return True

    network["a"].connection_up(connection, CallableFrameSender(push), 77, b"b", network["b"].incarnation)
    network.run()
    assert len(pushes) == 1
    assert (connection.state, connection.buffered_bytes) == ("down", 0)
