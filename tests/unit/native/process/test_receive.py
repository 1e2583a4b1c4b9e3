"""Selective receives: mailboxes that change meanwhile, timeouts, and awaits that let others run."""

import asyncio
import contextlib
import time
from typing import Any

import zmqcluster as zc
from tests.support.native.scheduler_network import SchedulerNetwork
from tests.support.running import run_real
from zmqcluster import _core as core
from zmqcluster.otp.task import TaskResult


def test_selective_receive_when_messages_were_dropped_then_it_finds_later_ones(network: SchedulerNetwork) -> None:
    node, found = network["a"], []

    async def waits() -> None:
        found.append(await core.receive(str))

    pid = node.spawn(waits(), bound=3, policy="drop_old")
    for message in [0, 1, 2, 3, 4, "found"]:
        node.deliver(pid, message)
        network.turn()
    assert found == ["found"]


def test_pattern_for_refs_then_it_finds_their_messages_among_others(network: SchedulerNetwork) -> None:
    node, found = network["a"], []
    ref, other = zc.Ref("a", 1, 1), zc.Ref("a", 1, 2)
    result, down = TaskResult(ref, "value"), zc.Down(ref, "what", zc.Normal())

    async def waits() -> None:
        for _ in range(2):
            found.append(await core.receive(core.MessageAbout(TaskResult, {ref})))
        found.append(await core.receive())

    pid = node.spawn(waits())
    for message in (TaskResult(other, "another"), ref, result, zc.Down(other, "what", zc.Normal()), down):
        node.deliver(pid, message)
    network.turn()
    assert found == [result, down, TaskResult(other, "another")]


def test_predicate_changes_the_mailbox_then_it_is_called_again(network: SchedulerNetwork) -> None:
    node, found = network["a"], []

    async def waits() -> None:
        def match(message: Any) -> bool:
            if message == 0:
                for number in range(10):
                    core.send(core.self(), f"{number}")
            return isinstance(message, str)

        found.append(await core.receive(match))
        found.append(await core.receive())

    pid = node.spawn(waits(), bound=3, policy="drop_old")
    node.deliver(pid, 0)
    network.turn()
    assert found == ["7", "8"]


def test_predicate_raises_then_the_timer_is_stopped(network: SchedulerNetwork) -> None:
    node, seen = network["a"], []

    async def waits() -> None:
        try:
            await core.receive(lambda message: 1 // message, timeout_s=0.01)
        except ZeroDivisionError:
            seen.append(await core.receive(int))
        seen.append(await core.receive())
        try:
            await core.receive(str, timeout_s=1.0)
        except TimeoutError:
            seen.append(network.loop.time())

    pid = node.spawn(waits())
    network.turn()
    node.deliver(pid, 0)
    network.sleep(0.05)
    began = network.loop.time()
    node.deliver(pid, "next")
    network.sleep(2.0)
    assert seen[:2] == [0, "next"]
    assert seen[2] - began >= 1.0


def test_timeout_just_after_another_message_then_timeout_error(network: SchedulerNetwork) -> None:
    node, seen = network["a"], []

    async def waits() -> None:
        try:
            await core.receive(str, timeout_s=0.01)
        except TimeoutError:
            seen.append("timeout")

    pid = node.spawn(waits())
    network.turn()

    def deliver_and_tick() -> None:
        node.deliver(pid, 1)
        node.on_tick()

    network.loop.call_later(0.0105, deliver_and_tick)
    network.sleep(0.1)
    assert seen == ["timeout"]


def test_receive_in_a_loop_when_its_timeout_is_0_then_others_run_meanwhile() -> None:
    async def poll() -> None:
        while True:
            time.sleep(0.001)  # works, and looks for a message in between
            with contextlib.suppress(TimeoutError):
                await zc.receive("stop", timeout_s=0)
                return

    async def main() -> Any:
        pid, _ = zc.spawn_monitor(poll)
        await asyncio.sleep(0.01)
        zc.send(pid, "stop")
        return (await zc.receive(zc.Down, timeout_s=20)).reason

    assert run_real(main) == zc.Normal()


def test_handle_continue_when_it_returns_continue_forever_then_others_run_meanwhile() -> None:
    class Endless(zc.GenServer):
        def init(self) -> Any:
            return zc.Continue(0)

        def handle_continue(self, value: int) -> Any:
            time.sleep(0.001)
            return zc.Continue(value + 1)

    async def main() -> str:
        await Endless.start()
        await asyncio.sleep(0.01)
        return "still here"

    assert run_real(main) == "still here"
