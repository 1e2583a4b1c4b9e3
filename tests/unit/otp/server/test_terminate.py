"""A graceful stop runs ``terminate`` once, without ``trap_exits``."""

import asyncio
from collections.abc import Callable

import pytest

import zmqcluster as zc
from tests.support.running import now_ms, run
from zmqcluster.stores.memory import MemoryStore

events: list[object] = []


@pytest.fixture(autouse=True)
def _no_events() -> None:
    events.clear()


class Journal(zc.GenServer):
    async def init(self, init_s: float = 0, terminate_s: float = 0, continue_s: float = 0):
        self.terminate_s = terminate_s
        await asyncio.sleep(init_s)
        return zc.Continue(continue_s) if continue_s else None

    async def handle_continue(self, value):
        await self._write("continued", value)

    @zc.cast
    async def add(self, line: str, takes_s: float = 0) -> None:
        await self._write(line, takes_s)

    async def _write(self, line: str, takes_s: float) -> None:
        try:
            await asyncio.sleep(takes_s)
        except asyncio.CancelledError:
            events.append("interrupted")
            raise
        events.append(line)

    @zc.call
    def fail(self) -> None:
        raise ValueError("a bug")

    async def terminate(self, reason) -> None:
        await asyncio.sleep(self.terminate_s)
        events.append(reason)


async def under_supervisor(*arguments):
    tree = await zc.Supervisor.start_link([zc.ChildSpec("journal", Journal, arguments, name="journal")])
    return lambda: zc.stop(tree.pid, timeout_s=60)


async def under_dynamic_supervisor(*arguments):
    tree = await zc.DynamicSupervisor.start_link()
    await tree.start_child(zc.ChildSpec("journal", Journal, arguments, name="journal"))
    return lambda: zc.stop(tree.pid, timeout_s=60)


async def under_cluster_supervisor(*arguments):
    servers = zc.ClusterSupervisor("servers")
    await zc.Supervisor.start_link([servers])
    await servers.ensure("journal", Journal, *arguments, name="journal")
    return lambda: servers.terminate("journal", timeout_s=60)


supervisors = pytest.mark.parametrize("start", [under_supervisor, under_dynamic_supervisor, under_cluster_supervisor])


def stop_after(start: Callable, work: Callable[[Journal], object], *arguments: float) -> tuple[list[object], float]:
    """Return the events, with the class of each exit reason, and the seconds that the stop has taken."""

    async def main():
        stop = await start(*arguments)
        work(Journal.at("journal"))
        began_ms = now_ms()
        await stop()
        return [each if isinstance(each, str) else type(each) for each in events], (now_ms() - began_ms) / 1000

    return run(main)


@supervisors
def test_idle_server_terminates_at_once(start) -> None:
    assert stop_after(start, lambda _: None) == ([zc.Shutdown], pytest.approx(0, abs=0.1))


@supervisors
def test_running_handler_and_queued_messages_come_before_terminate(start) -> None:
    seen, _ = stop_after(start, lambda journal: [journal.add(line, 0.5) for line in "abc"])
    assert seen == ["a", "b", "c", zc.Shutdown]


@supervisors
def test_endless_handler_is_interrupted_after_half_of_the_time(start) -> None:
    seen, took_s = stop_after(start, lambda journal: journal.add("never", 1e6), 0, 2)
    assert seen == ["interrupted", zc.Shutdown] and took_s == pytest.approx(4.5, abs=0.1)


@supervisors
def test_endless_continuation_of_init_is_interrupted_too(start) -> None:
    assert stop_after(start, lambda _: None, 0, 0, 1e6)[0] == ["interrupted", zc.Shutdown]


@supervisors
def test_hanging_terminate_is_killed_after_shutdown_s(start) -> None:
    assert stop_after(start, lambda _: None, 0, 1e6) == ([], pytest.approx(5, abs=0.1))


def test_stop_neither_interrupts_nor_repeats_the_terminate_of_a_crash() -> None:
    async def main():
        stop = await under_supervisor(0, 4)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(Journal.at("journal").fail(), 0.1)
        await stop()

    run(main)
    assert list(map(type, events)) == [zc.Crashed]


def test_server_that_is_stopped_in_init_does_not_terminate() -> None:
    async def main():
        starter = zc.spawn(under_supervisor, 10)
        await asyncio.sleep(1)
        zc.exit(starter, zc.Shutdown())
        await asyncio.sleep(0.1)
        assert zc.whereis("journal") is None

    run(main)
    assert events == []


@pytest.mark.parametrize("cause", ["kill", "link", "link while it finishes", "signal of a stranger"])
def test_other_exit_signals_skip_terminate(cause) -> None:
    async def crash_beside(pid):
        zc.link(pid)
        await asyncio.sleep(1)
        raise ValueError("a bug")

    async def main():
        spec = zc.ChildSpec("journal", Journal, name="journal", restart="temporary")
        tree = await zc.Supervisor.start_link([spec])
        pid = zc.whereis("journal")
        if cause.startswith("link"):
            zc.spawn(crash_beside, pid)
        else:
            zc.exit(pid, zc.Kill() if cause == "kill" else zc.Shutdown())
        if cause == "link while it finishes":
            Journal.at(pid).add("never", 2)
            await tree.terminate_child("journal")
        await asyncio.sleep(2)
        assert not zc.is_alive(pid)

    run(main)
    assert events in ([], ["interrupted"])


@pytest.mark.parametrize("exits", [False, True], ids=["main returns", "main is stopped"])
def test_server_of_main_finishes_and_terminates(exits) -> None:
    async def main():
        journal = await Journal.start_link(0, 1)
        journal.add("a", 0.5)
        journal.add("never", 1e6)
        if exits:
            zc.exit(zc.Shutdown())

    run(main)
    assert events[:2] == ["a", "interrupted"] and list(map(type, events[2:])) == [zc.Shutdown]


def test_server_without_a_parent_terminates_with_its_node() -> None:
    async def main():
        await Journal.start(0, 1)

    run(main)
    assert events == [zc.Shutdown("node stopped")]


def test_call_during_terminate_is_told_that_it_did_not_run() -> None:
    async def main():
        stopping = asyncio.ensure_future((await under_supervisor(0, 2))())
        await asyncio.sleep(1)
        assert zc.whereis("journal") is not None
        with pytest.raises(zc.NoProcessError):
            await Journal.at("journal").fail()
        await stopping

    run(main)


def test_failure_of_terminate_is_reported(caplog) -> None:
    class Careless(zc.GenServer):
        def terminate(self, reason):
            raise OSError("the disk is full")

    async def main():
        await zc.Supervisor.start_link([Careless])

    run(main)
    assert "the disk is full" in caplog.text


class Till(zc.GenServer, durable="test tills that terminate"):
    total: int = 0
    stops_count: int = 0

    @zc.cast
    async def add(self, amount: int, takes_s: float) -> None:
        self.total += amount
        await asyncio.sleep(takes_s)

    @zc.call
    def read(self) -> tuple[int, int]:
        return self.total, self.stops_count

    def terminate(self, reason) -> None:
        events.append("terminate")
        self.stops_count += 1


@pytest.mark.parametrize("shards", [None, 4])
@pytest.mark.parametrize(("takes_s", "saved"), [(0.5, (5, 1)), (1e6, (0, 0))], ids=["finished", "interrupted"])
def test_worker_saves_the_changes_of_terminate_but_none_of_an_interrupted_handler(shards, takes_s, saved) -> None:
    store, tills = MemoryStore(), zc.Workers(Till, shards=shards, shutdown_s=5)

    async def main(amount):
        await zc.Supervisor.start_link([tills])
        state = await tills["a"].read()
        if amount:
            tills["a"].add(amount, takes_s)
            await asyncio.sleep(0.1)
        return state

    run(main, 5, store=store)
    assert events == ["terminate"]
    assert run(main, 0, store=store) == saved
