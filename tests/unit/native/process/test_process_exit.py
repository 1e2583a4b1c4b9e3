"""The end of a process: its cleanup, and errors in it."""

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from tests.support.running import now_ms, run
from zmqcluster import _core as core
from zmqcluster.exits import Kill, Killed


def test_unwinding_raises_then_the_process_still_ends(failing_network: SchedulerNetwork) -> None:
    async def raises() -> None:
        try:
            await core.receive()
        finally:
            raise ValueError("at the end")

    node, watcher = failing_network["a"], Recorder(failing_network["a"])
    failing_network.hooks["a"].failing.add("on_unwind_error")
    pids = [node.spawn(raises()) for _ in range(3)]
    for pid in pids:
        watcher.run(core.monitor, pid)
        node.exit(watcher.pid, pid, Kill())
    failing_network.turn()
    assert [down.reason for down in watcher.messages] == [Killed()] * 3


def test_future_that_cannot_be_cancelled_then_the_process_still_ends(failing_network: SchedulerNetwork) -> None:
    class Uncancellable(asyncio.Future[None]):
        def cancel(self, msg: Any = None) -> bool:
            raise ValueError("odd")

    async def wait() -> None:
        await Uncancellable(loop=failing_network.loop)

    pid = failing_network["a"].spawn(wait())
    failing_network.turn()
    failing_network["a"].exit(pid, pid, Kill())
    failing_network.turn()
    assert not failing_network["a"].is_alive(pid)
    assert len(failing_network.problems) == 1


# --- cleanup: ``finally`` and ``__aexit__`` may await


async def guarded(log: list[str], cleanup_s: float) -> None:
    try:
        await zc.forever()
    finally:
        log.append("begins")
        await asyncio.sleep(cleanup_s)
        log.append("ends")


def test_process_keeps_its_name_and_delays_down_during_cleanup() -> None:
    async def main() -> None:
        log: list[str] = []
        pid, _ = zc.spawn_monitor(guarded, log, 1.0)
        zc.register("guarded", pid)
        await asyncio.sleep(0.1)
        zc.exit(pid, zc.Shutdown("enough"))
        await asyncio.sleep(0.1)
        assert (log, zc.whereis("guarded")) == (["begins"], pid)
        with pytest.raises(zc.AlreadyRegistered):
            zc.register("guarded")
        with pytest.raises(zc.NoProcessError):
            await zc.call("guarded", "a question")
        down = await zc.receive(zc.Down)
        assert (log, zc.whereis("guarded"), down.reason) == (["begins", "ends"], None, zc.Shutdown("enough"))

    run(main)


def test_cleanup_begins_then_the_mailbox_counts_what_has_stayed_in_it() -> None:
    async def main() -> None:
        pid = zc.spawn(guarded, [], 1.0)
        zc.send(pid, "first")
        call = asyncio.ensure_future(zc.call(pid, "a question"))
        zc.send(pid, "second")
        await asyncio.sleep(0.1)
        zc.exit(pid, zc.Shutdown())
        with pytest.raises(zc.ServerExited):
            await call
        info = zc.process_info(pid)
        assert info is not None and info["queued"] == 2

    run(main)


def test_cleanup_when_nobody_gives_it_a_time_then_it_has_five_seconds() -> None:
    async def main() -> float:
        pid, _ = zc.spawn_monitor(guarded, [], 100.0)
        await asyncio.sleep(0.1)
        began_ms = now_ms()
        zc.exit(pid, zc.Shutdown("enough"))
        await zc.receive(zc.Down)
        return now_ms() - began_ms

    assert run(main) == pytest.approx(5_000, abs=2)


def test_cleanup_when_killed_then_it_ends_at_once() -> None:
    async def main() -> None:
        log: list[str] = []
        pid, _ = zc.spawn_monitor(guarded, log, 1.0)
        await asyncio.sleep(0.1)
        zc.exit(pid, zc.Shutdown("enough"))
        await asyncio.sleep(0.1)
        began_ms = now_ms()
        zc.exit(pid, zc.Kill())
        down = await zc.receive(zc.Down)
        assert (down.reason, now_ms(), log) == (zc.Killed(), began_ms, ["begins"])

    run(main)


def test_kill_after_a_pending_exit_signal_skips_the_cleanup() -> None:
    async def main() -> None:
        log: list[str] = []
        pid, _ = zc.spawn_monitor(guarded, log, 1.0)
        await asyncio.sleep(0.1)
        began_ms = now_ms()
        zc.exit(pid, zc.Shutdown("enough"))
        zc.exit(pid, zc.Kill())
        down = await zc.receive(zc.Down)
        assert (down.reason, now_ms(), log) == (zc.Killed(), began_ms, ["begins"])

    run(main)


class Slow(zc.GenServer):
    @zc.cast
    async def work(self, log: list[str]) -> None:
        await guarded(log, 20.0)


def test_cleanup_of_a_child_then_it_has_the_time_that_its_supervisor_gives() -> None:
    async def main() -> None:
        log: list[str] = []
        supervisor = await zc.Supervisor.start_link([zc.ChildSpec("slow", Slow, name="slow", shutdown_s=30.0)])
        Slow.at("slow").work(log)
        await asyncio.sleep(0.1)
        await zc.stop(supervisor)
        assert log == ["begins", "ends"]

    run(main)


@pytest.mark.parametrize("body_s", [0, 100], ids=["at its end", "in its body"])
def test_task_group_cleans_up_before_its_process_exits(caplog: pytest.LogCaptureFixture, body_s: float) -> None:
    async def main() -> None:
        log: list[str] = []

        async def group() -> None:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(part())
                await asyncio.sleep(body_s)

        async def part() -> None:
            try:
                await asyncio.sleep(100)
            finally:
                await asyncio.sleep(0.5)
                log.append("part ends")

        pid, _ = zc.spawn_monitor(group)
        await asyncio.sleep(0.1)
        zc.exit(pid, zc.Shutdown("enough"))
        await zc.receive(zc.Down)
        assert log == ["part ends"]

    run(main)
    assert "raised while it was exiting" not in caplog.text


def test_process_without_links_when_its_node_tells_it_to_end_then_it_ends(network: SchedulerNetwork) -> None:
    async def wait() -> None:
        await core.receive()

    node = network["a"]
    pid = node.spawn(wait())
    network.turn()
    node.exit(zc.Pid("a", node.incarnation, 0), pid, zc.Shutdown())
    network.turn()
    assert not node.is_alive(pid)


class Lingering(zc.GenServer):
    """Takes a second to end."""

    def init(self) -> None:
        zc.trap_exits()

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(1)


def test_at_stop_runs_at_the_signal_of_the_parent_and_at_end_later() -> None:
    async def main() -> None:
        calls: list[str] = []
        stopped, killed = await Lingering.start_link(), await Lingering.start_link()
        zc.trap_exits()
        for name, pid in (("stopped", stopped.pid), ("killed", killed.pid)):
            core.at_stop(pid, "test", lambda _, name=name: calls.append(f"{name} is told"))
            core.at_end(pid, "test", lambda _, name=name: calls.append(f"{name} has ended"))
        zc.exit(stopped.pid, zc.Shutdown())
        assert calls == ["stopped is told"]
        zc.exit(killed.pid, Kill())
        await asyncio.sleep(2)
        assert calls == ["stopped is told", "killed has ended", "stopped has ended"]

    run(main)


def test_at_stop_when_another_process_sends_the_exit_signal_then_not_called() -> None:
    async def main() -> None:
        calls: list[zc.Pid] = []
        slow = await Lingering.start()
        core.at_stop(slow.pid, "test", calls.append)
        zc.exit(slow.pid, zc.Shutdown())
        await asyncio.sleep(2)
        assert calls == []

    run(main)


def test_only_the_stop_call_with_the_exit_reason_gets_a_reply() -> None:
    async def main() -> None:
        slow, scheduler = await Lingering.start(), core.current_scheduler()
        requests: list[Any] = [(zc.Shutdown("first"),), (zc.Shutdown("second"),), (), "malformed"]
        calls = [scheduler.call(slow.pid, request, None, "$stop") for request in requests]
        first, *others = await asyncio.gather(*calls, return_exceptions=True)
        assert first is None
        assert [each.reason for each in others if isinstance(each, zc.ServerExited)] == [zc.Shutdown("first")] * 3

    run(main)
