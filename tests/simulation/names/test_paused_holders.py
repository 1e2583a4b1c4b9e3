"""The holder of a strong name takes no step after its lease, wherever its node was paused."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.testing import Simulation

LIMITS = LeaseLimits.of(zc.Timing.local().silence_ms)
names = zc.StrongRegistry("paused", voters=["a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"])

Step = Callable[[], None]


async def program() -> None:
    await zc.Supervisor.start_link([names])
    await zc.forever()


@pytest.fixture
def three() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=3, timing=zc.Timing.local()) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        simulation.run_ms(LIMITS.hold_ms + 500)
        yield simulation


class Holder(zc.GenServer):
    def init(self, step: Step) -> None:
        self.step = step

    @zc.cast
    def plain(self) -> None:
        self.step()

    @zc.cast
    async def awaiting(self) -> None:
        self.step()

    @zc.cast
    def continued(self) -> zc.Continue:
        self.step()
        return zc.Continue(None)

    def handle_continue(self, value: Any) -> None:
        self.step()

    @zc.cast
    def timed(self) -> zc.NoReply:
        self.step()
        return zc.NoReply(timeout_s=0)

    def handle_info(self, message: Any) -> None:
        self.step()


def server(method: str, count: int) -> Callable[[Step], Awaitable[None]]:
    async def start(step: Step) -> None:
        holder = await Holder.start(step, name=names.via("one"))
        for _ in range(count):
            getattr(holder, method)()

    return start


def process(wait: Callable[[], Awaitable[Any]]) -> Callable[[Step], Awaitable[None]]:
    async def run(step: Step) -> None:
        await names.register("one")
        zc.send(zc.self(), "work")
        step()
        await wait()
        step()

    return run


HOLDERS = {
    "next message": server("plain", 2),
    "next async handler": server("awaiting", 2),
    "handle_continue": server("continued", 1),
    "timeout": server("timed", 1),
    "receive": process(zc.receive),
    "selective receive": process(lambda: zc.receive("work")),
    "sleep(0)": process(lambda: asyncio.sleep(0)),
}


@pytest.mark.parametrize("holder", HOLDERS)
@pytest.mark.parametrize(("pause_ms", "steps_count"), [(LIMITS.lease_ms // 2, 2), (LIMITS.lease_ms, 1)])
def test_pause_within_a_step_allows_the_next_only_within_the_lease(
    three: Simulation, caplog: pytest.LogCaptureFixture, holder: str, pause_ms: int, steps_count: int
) -> None:
    steps: list[None] = []

    def step() -> None:
        if not steps:
            three.loop.advance(pause_ms / 1000)
        steps.append(None)

    three.spawn("a", HOLDERS[holder], step)
    three.run_ms(pause_ms + 200)
    assert len(steps) == steps_count
    assert caplog.text.count("loses the name 'one'") == 2 - steps_count


def test_holder_that_was_told_to_end_before_the_pause_is_killed_after_it(three: Simulation) -> None:
    steps: list[Any] = []

    async def hold() -> None:
        await names.register("one")
        zc.trap_exits()
        steps.append((await zc.receive(zc.Exit)).reason.key)
        three.loop.advance(LIMITS.ending_ms / 1000)
        await asyncio.sleep(0)
        steps.append("too late")

    three.spawn("a", hold)
    three.run_ms(100)
    three.cut("a", "bc")
    three.run_ms(LIMITS.hold_ms)
    assert steps == ["one"]


def test_timer_that_is_due_after_a_pause_runs_no_handler(three: Simulation) -> None:
    steps: list[None] = []
    holder = three.run_on("a", lambda: Holder.start(lambda: steps.append(None), name=names.via("one")))
    three.at("a", lambda: zc.send_after(0.001, holder.pid, "tick"))
    three.stall("a")
    three.run_on("b", lambda: names.register("one", wait=True))
    three.resume("a")
    three.run_ms(100)
    assert steps == []
