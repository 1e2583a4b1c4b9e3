"""Streams under seeded cuts, crashes and resets: a reader has a gapless prefix, then the end or an error."""

import asyncio
import random

import pytest

import zmqcluster as zc
from tests.support.layouts import with_shards
from zmqcluster.testing import Simulation

LENGTH = 300


class Numbers(zc.GenServer):
    def init(self) -> None:
        self.running = 0

    @zc.stream
    async def count(self):
        self.running += 1
        try:
            for number in range(LENGTH):
                yield number
                if number % 20 == 0:
                    await asyncio.sleep(0.1)
        finally:
            self.running -= 1

    @zc.call
    def running_count(self) -> int:
        return self.running


class DurableNumbers(Numbers, durable="test streamed numbers"):
    """The same as workers, whose keys are the names of the nodes."""

    unused: int = 0


workers = zc.Workers(DurableNumbers)


def numbers(node: str, is_worker: bool) -> Numbers:
    return workers[node] if is_worker else Numbers.at(("numbers", node))


async def program() -> None:
    await zc.Supervisor.start_link([workers])
    await Numbers.start_link(name="numbers")
    await zc.forever()


async def read(server: Numbers, wanted: int, pause_s: float, outcomes: list[tuple[str, list[int]]]) -> None:
    items, outcome = [], "end"
    try:
        async for item in server.count():
            items.append(item)
            if len(items) == wanted:
                outcome = "break"
                break
            if item % 50 == 0:
                await asyncio.sleep(pause_s)
    except zc.ClusterError:
        outcome = "error"
    outcomes.append((outcome, items))


@pytest.mark.parametrize("seed", range(4))
def test_streams_end_completely_or_with_an_error_and_leave_nothing(seed: int) -> None:
    """Of four seeds two read from named servers, one from workers, and one from workers in shards."""
    draw, outcomes, is_worker = random.Random(seed), [], seed % 4 >= 2
    with with_shards(4 if seed % 4 == 3 else None), Simulation(seed, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, program)
        for _ in range(12):
            for _ in range(6):
                node, wanted = simulation.full_name(draw.choice(simulation.names)), draw.randrange(1, 3 * LENGTH)
                server = numbers(node, is_worker)
                simulation.spawn(draw.choice(simulation.names), read, server, wanted, draw.random(), outcomes)
            simulation.run_ms(draw.randrange(2_000))
            one, *others = draw.sample(simulation.names, 3)
            match draw.randrange(3):
                case 0:
                    simulation.cut({one}, others)
                    simulation.run_ms(draw.randrange(5_000))
                    simulation.heal()
                case 1:
                    simulation.crash(one)
                    simulation.start(one, program)
                case _:
                    simulation.reset(one, others[0])
        simulation.run_ms(30_000)
        for name in simulation.names:
            assert simulation.run_on(name, numbers(simulation.full_name(name), is_worker).running_count) == 0
            scheduler = simulation.node(name).scheduler
            labels = [str(scheduler.describe(pid)["label"]) for pid in scheduler.pids()]
            assert [label for label in labels if "the stream" in label or label == "read"] == []
    assert {outcome for outcome, _ in outcomes} == {"end", "break", "error"}
    for outcome, items in outcomes:
        assert items == list(range(LENGTH if outcome == "end" else len(items)))
