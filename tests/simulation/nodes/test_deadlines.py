"""Deadlines of calls: which calls a server drops when their time is over, and which always run."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.nodes.test_load_shedding import reports
from tests.support.layouts import both_layouts
from zmqcluster.testing import Simulation

NODES = pytest.mark.parametrize("node", ["a", "b"], ids=["local", "remote"])
ran: list[Any] = []


class Desk(zc.GenServer):
    @zc.cast
    async def hang(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @zc.cast
    async def wait_for_word(self) -> None:
        ran.append(await zc.receive("word"))

    @zc.call
    async def work(self, what: Any, seconds: float = 0.0, attachment: bytes = b"") -> float | None:
        ran.append(what)
        await asyncio.sleep(seconds)
        return zc.time_left_s()

    @zc.call
    def left(self) -> float | None:
        return zc.time_left_s()

    @zc.cast
    def note(self, what: Any) -> None:
        ran.append((what, zc.time_left_s()))

    @zc.call
    async def ask(self, other: zc.Pid) -> float | None:
        return await Desk.at(other).left()

    @zc.call
    def pass_on(self) -> None:
        raise zc.Refusal(zc.Overloaded("another", 1.0, 7, "it is slow"))


class DurableDesk(Desk, durable="test deadlines"):
    count: int = 0


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    ran.clear()
    with Simulation(seed=1, nodes=3, timing=zc.Timing.lan()) as simulation:
        simulation.start("a")
        simulation.start("b")
        simulation.run_ms(1_000)
        yield simulation


@pytest.fixture
def desk(simulation: Simulation) -> Desk:
    """It is busy for a second."""
    desk = simulation.run_on("a", Desk.start)
    simulation.at("a", lambda: desk.hang(1.0))
    return desk


async def time_out(call: Any) -> None:
    with pytest.raises(zc.CallTimeout):
        await call


@NODES
def test_call_whose_caller_has_timed_out_does_not_begin(simulation: Simulation, desk: Desk, node: str) -> None:
    simulation.run_on(node, lambda: time_out(desk.work.within(0.1)("late")))
    simulation.run_on(node, lambda: desk.work("in time"))
    assert ran == ["in time"]
    assert reports(simulation, "a") == {"call_expired": 1}


@NODES
def test_cancelled_call_runs_until_its_deadline(simulation: Simulation, desk: Desk, node: str) -> None:
    def cancel(timeout_s: float) -> None:
        call: Any = desk.work.within(timeout_s)(timeout_s)
        call.cancel()

    simulation.at(node, lambda: (cancel(0.1), cancel(5.0)))
    simulation.run_ms(2_000)
    assert ran == [5.0]


@NODES
def test_call_with_a_timeout_of_zero_runs(simulation: Simulation, desk: Desk, node: str) -> None:
    simulation.run_on(node, lambda: time_out(desk.work.within(0)("sent")))
    simulation.run_ms(2_000)
    assert ran == ["sent"]


def test_local_call_that_nobody_awaits_runs(simulation: Simulation, desk: Desk) -> None:
    simulation.at("a", lambda: desk.work.within(0.1)("closed").close())
    simulation.run_ms(2_000)
    assert ran == ["closed"]


@NODES
def test_system_call_runs_after_its_timeout(simulation: Simulation, desk: Desk, node: str) -> None:
    simulation.run_on(node, lambda: time_out(zc.stop(desk, timeout_s=0.1)))
    simulation.run_ms(2_000)
    assert not simulation.at("a", lambda: zc.is_alive(desk.pid))


def test_server_of_the_package_handles_a_call_after_its_timeout(simulation: Simulation) -> None:
    async def main() -> None:
        supervisor = await zc.DynamicSupervisor.start_link()
        await zc.sys.suspend(supervisor)
        await zc.sys.install(supervisor, lambda state, event, _: ran.append(event), None)
        await time_out(zc.call(supervisor.pid, "anything", timeout_s=0.1))
        await zc.sys.resume(supervisor)
        await asyncio.sleep(0.1)

    simulation.run_on("a", main)
    assert ran
    assert not reports(simulation, "a")


@NODES
def test_suspended_server_handles_all_calls_when_it_resumes(simulation: Simulation, desk: Desk, node: str) -> None:
    async def main() -> None:
        await zc.sys.suspend(desk)
        waiting = desk.work("waiting")
        await time_out(desk.work.within(2.0)("late"))
        await asyncio.sleep(1.5)
        await zc.sys.resume(desk)
        await waiting
        await desk.work("later")

    simulation.run_on(node, main)
    assert ran == ["waiting", "late", "later"]


@NODES
def test_expired_calls_leave_the_mailbox_of_a_stuck_server(simulation: Simulation, node: str) -> None:
    """The other messages keep their order, and the selective receive of the handler misses none."""

    async def main() -> None:
        desk.wait_for_word()
        await asyncio.sleep(0.01)
        for number in range(3):
            desk.note(number)
            await asyncio.gather(*(time_out(desk.work.within(0.5)("late")) for _ in range(100)))
        await asyncio.sleep(1.1)

    desk = simulation.run_on("a", Desk.start)
    simulation.run_on(node, main)
    assert reports(simulation, "a") == {"call_expired": 300}
    simulation.at("a", lambda: zc.send(desk.pid, "word"))
    simulation.run_ms(10)
    assert ran == ["word", (0, None), (1, None), (2, None)]


def test_time_on_the_way_does_not_count_against_a_call(simulation: Simulation) -> None:
    """It waits in the buffers behind long calls, and in the mailbox; its caller is answered just in time."""

    async def main() -> None:
        calls = [desk.work.within(1.0)(number, 0.0, bytes(1_000_000)) for number in range(30)]
        await asyncio.gather(*calls)

    desk = simulation.run_on("a", Desk.start)
    simulation.at("a", lambda: desk.hang(0.95))
    simulation.run_on("b", main)
    assert ran == list(range(30))


@NODES
@both_layouts
def test_receipted_casts_outlast_any_timeout(simulation: Simulation, node: str) -> None:
    async def main() -> None:
        await zc.Supervisor.start_link([desks])
        await zc.forever()

    def cast() -> None:
        for number in range(100):
            desks["k"].hang(0.1)
            desks["k"].note(number)

    desks = zc.Workers(DurableDesk)
    for name in "ab":
        simulation.spawn(name, main)
    simulation.run_ms(1_000)
    simulation.at(node, cast)
    simulation.run_ms(11_000)
    assert ran == [(number, None) for number in range(100)]


@NODES
def test_handler_reads_the_time_that_is_left(simulation: Simulation, desk: Desk, node: str) -> None:
    assert simulation.run_on(node, desk.left.within(3.0)) == pytest.approx(2.0, abs=0.02)
    assert simulation.run_on(node, lambda: desk.work.within(3.0)("", 0.5)) == pytest.approx(2.5, abs=0.02)
    assert simulation.run_on(node, desk.left.within(None)) is None
    assert simulation.run_on(node, zc.time_left_s) is None


def test_calls_of_a_handler_do_not_inherit_its_deadline(simulation: Simulation, desk: Desk) -> None:
    other = simulation.run_on("b", Desk.start)
    assert simulation.run_on("b", lambda: desk.ask.within(1.5)(other.pid)) == pytest.approx(5.0, abs=0.02)


@NODES
def test_refusal_that_a_handler_passes_on_is_a_plain_timeout(simulation: Simulation, desk: Desk, node: str) -> None:
    with pytest.raises(zc.CallTimeout, match="No reply from another"):
        simulation.run_on(node, desk.pass_on)
