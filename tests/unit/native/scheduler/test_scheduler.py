"""The scheduler: hooks that raise, and close() called by its own processes."""

import asyncio

from tests.support.native.scheduler_network import Echo, Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster import _core as core
from zmqcluster.errors import ServerExited
from zmqcluster.exits import Crashed, Shutdown


def problems(network: SchedulerNetwork) -> list[str]:
    return [f"{context['message']}: {context['exception']}" for context in network.problems]


# --- hooks that raise


def test_crash_hook_raises_then_monitors_still_get_down(failing_network: SchedulerNetwork) -> None:
    async def crash() -> None:
        await core.receive()
        raise KeyError("crashed")

    watcher, node = Recorder(failing_network["a"]), failing_network["a"]
    failing_network.hooks["a"].failing.add("on_crash")
    pid = node.spawn(crash(), name="crasher")
    ref = watcher.run(core.monitor, pid)
    node.deliver(pid, "now")
    failing_network.turn()
    [down] = watcher.messages
    assert (down.ref, type(down.reason), down.reason.kind) == (ref, Crashed, "KeyError")
    assert node.whereis("crasher") is None
    assert problems(failing_network) == ["zmqcluster: the hook on_crash failed: on_crash fails"]


def test_reporting_hooks_raise_then_no_message_is_lost(failing_network: SchedulerNetwork) -> None:
    node = failing_network["a"]
    failing_network.hooks["a"].failing.update(["on_full_mailbox", "on_refused_cast", "on_undecodable", "on_control"])
    full, echo = Recorder(node, bound=1), Echo()
    server = start_echo(node, echo)
    for number in range(3):
        node.deliver(full.pid, number)
    node.cast(server, (), "missing")
    node.cast(server, "there")
    node.begin_batch()
    node.feed_bytes(b"x", b"\x02control")
    node.feed_bytes(b"x", b"")
    node.end_batch()
    failing_network.turn()
    assert full.messages == [0]
    assert echo.cast == ["there"]
    assert len(failing_network.problems) == 5


# --- closing


def test_handler_closes_its_scheduler_then_the_others_end_before_it(network: SchedulerNetwork) -> None:
    node, ended = network["a"], []

    async def waits() -> None:
        try:
            await core.receive()
        finally:
            ended.append(core.self())

    others = [node.spawn(waits()) for _ in range(3)]
    network.turn()
    server = start_echo(node)
    call = node.call(server, ("run", node.close), None)
    network.turn()
    assert ended == others
    assert isinstance(outcome(call), ServerExited)
    assert node.process_count == 0


def test_coroutine_closes_its_scheduler_then_it_stays_the_current_task(network: SchedulerNetwork) -> None:
    node, seen = network["a"], []

    async def closes() -> None:
        before = asyncio.current_task()
        node.close()
        seen.extend([asyncio.current_task() is before, before is not None])
        await core.receive()

    node.spawn(closes())
    network.turn()
    assert seen == [True, True]
    assert node.process_count == 0


def test_process_started_during_close_then_it_ends_too(network: SchedulerNetwork) -> None:
    node = network["a"]

    async def waits() -> None:
        await core.receive()

    async def spawns() -> None:
        try:
            await core.receive()
        finally:
            node.spawn(waits())

    node.spawn(spawns())
    network.turn()
    node.close()
    assert node.process_count == 0


def test_close_then_remote_monitors_get_shutdown(network: SchedulerNetwork) -> None:
    network.connect("a", "b")
    watcher, recorder = Recorder(network["b"]), Recorder(network["a"])
    ref = watcher.run(core.monitor, recorder.pid)
    network.run()
    network["a"].close()
    network.run()
    assert watcher.messages == [core.Down(ref, recorder.pid, Shutdown("node stopped"))]
