"""Nodes that start together ask for the same children before they know each other. No caller gets an error."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import ClassVar

import pytest

import zmqcluster as zc
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key, Saved
from zmqcluster.testing import Simulation, checkers

IDS = ["aisha", "bilal", "citra", "dawud", "emine"]
ASK_S_MAX = 60.0

pytestmark = pytest.mark.usefixtures("quiet")


class Pace:
    """How long things take in the run of one seed."""

    chance: ClassVar[random.Random]
    init_s_max: ClassVar[float]


class SlowStarter(zc.GenServer):
    async def init(self) -> None:
        zc.trap_exits(Pace.chance.random() < 0.5)  # then it outlives the loss of its name
        await asyncio.sleep(Pace.chance.uniform(0.0, Pace.init_s_max))


class Visitor(zc.GenServer, durable="test visitors"):
    visits_count: int = 0

    @zc.call
    def visit(self) -> int:
        self.visits_count += 1
        return self.visits_count


class UnevenStore(MemoryStore):
    """A node that asks later may get its answer earlier."""

    async def load(self, keys: list[Key]) -> list[Saved]:
        await asyncio.sleep(Pace.chance.uniform(0.0, 0.3))
        return await super().load(keys)


names = zc.ClusterRegistry("starters")
starters = zc.ClusterSupervisor("starters")
visitors = zc.Workers(Visitor)


def have_their_names(supervisor: zc.ClusterSupervisor) -> bool:
    registry = zc.ClusterRegistry(supervisor.scope)
    return all(supervisor.where(each) is not None and supervisor.where(each) == registry.whereis(each) for each in IDS)


def ask_everywhere(
    seed: int, supervisor: zc.ClusterSupervisor, ask: Callable[[str], Awaitable[object]], shards: int | None = None
) -> list[list[object]]:
    """Start nodes, each of which asks for all children at once. Return the answers of each node."""
    Pace.chance = chance = random.Random(seed)
    Pace.init_s_max = chance.choice([0.3, 1.5, 4.0])
    answers: list[list[object]] = []

    async def main() -> None:
        await zc.Supervisor.start_link([names, starters, visitors])
        for _ in range(2):
            answers.append(await asyncio.gather(*map(ask, IDS), return_exceptions=True))
            await asyncio.sleep(chance.uniform(0.0, 2.0))
        await zc.forever()

    with Simulation(seed, chance.choice([2, 3]), store=UnevenStore()) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
            simulation.run_ms(chance.uniform(0, 50))
        simulation.eventually(lambda: len(answers) == 2 * len(simulation.names), 3_000 * ASK_S_MAX)
        assert not [each for row in answers for each in row if isinstance(each, Exception)], f"seed {seed}"
        if shards:
            instances = partial(simulation.pids_by_id, Visitor, lambda visitor: visitor._saved.key)
            simulation.holds(lambda: checkers.one_process_per_id(IDS, instances()), 15_000)
            return answers
        ids = [f"{supervisor.scope}/{each}" for each in IDS]
        simulation.holds(lambda: checkers.one_process_per_id(ids, simulation.children()), 15_000)
        for name in simulation.names:
            simulation.eventually(partial(simulation.at, name, partial(have_their_names, supervisor)), 5_000)
    return answers


@pytest.mark.seeds(range(0, 200, 2))
def test_ensure_of_children_whose_init_takes_long_then_each_runs_once(seeds: Iterable[int]) -> None:
    def ensure(child_id: str) -> Awaitable[object]:
        return starters.ensure(child_id, SlowStarter, name=names.via(child_id), timeout_s=ASK_S_MAX)

    for seed in seeds:
        ask_everywhere(seed, starters, ensure)


@pytest.mark.seeds(range(0, 200, 2))
def test_calls_of_workers_whose_states_load_unevenly_then_each_counts_once(seeds: Iterable[int], shards) -> None:
    def visit(key: str) -> Awaitable[object]:
        return visitors[key].visit.once(f"{Pace.chance.random()}").within(ASK_S_MAX)()

    for seed in seeds:
        answers = ask_everywhere(seed, visitors.supervisor, visit, shards)
        for counts in zip(*answers, strict=True):
            assert sorted(counts) == list(range(1, len(answers) + 1)), f"seed {seed}"
