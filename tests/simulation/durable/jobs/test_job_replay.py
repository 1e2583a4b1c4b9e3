"""Random jobs take one branch of each race, and have the same effects with a loss at any commit. See random_jobs.py."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from itertools import cycle, islice
from typing import Any
from unittest.mock import patch

import pytest

import zmqcluster as zc
from tests.simulation.durable.jobs.random_jobs import Program, draw
from tests.simulation.planted_bugs import search_from
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.durable.jobs.replay import JobHistory, Turn
from zmqcluster.durable.jobs.steps import STEPS
from zmqcluster.testing.environments import NodeEnvironment
from zmqcluster.testing.simulated_store import SimulatedStore

pytestmark = pytest.mark.usefixtures("quiet")

KIND = "random jobs"
LOSSES = [(how, after_s) for after_s in (0, 0.03, 0.4) for how in ("kill", "exit", "kill", "drain")]
RUNS: list[Run] = []


class Runner(zc.GenServer, durable=KIND):
    @zc.job
    async def work(runner: Runner) -> str:
        run = RUNS[-1]
        run.pid, run.steps = zc.self(), STEPS.get()
        return await run.program.attempt(run.root)


runners = zc.Workers(Runner)


class Run:
    """One job on a node of its own. ``losses`` are by the number of the commit that they follow."""

    def __init__(self, seed: int, losses: dict[int, tuple[str, float]]) -> None:
        self.is_clear = seed % 3 == 0
        self.root, self.program, self.losses = draw(seed, self.is_clear), Program(), losses
        self.store = SimulatedStore(seed, latency_s=0.02 * (seed % 2))
        self.about = f"ZMQCLUSTER_SEED={seed}, losses {losses}\n{self.root}"
        self.commits_count = 0
        self.pid: Any = None
        self.steps: Any = None

    def check(self) -> Run:
        RUNS[:] = [self]
        with patch("zmqcluster.testing.environments.MemoryStore", lambda: self.store):
            environment = NodeEnvironment()
        with closing(environment):
            environment.run(self._run, 10_000)
            assert not environment.leaks(), self.about
        return self

    async def _run(self) -> None:
        await zc.Supervisor.start_link([runners])
        work, program = runners["a"].work, self.program
        job_id, result = await work.start(), None
        waits = [each for each in self.root.walk() if each.kind == "wait" and each.seconds % 2 == 0]
        for each in waits:
            zc.spawn_link(_signal, each.name, each.seconds)
        zc.spawn_link(self._lose)
        with suppress(TimeoutError):
            result = await work.result(job_id, timeout_s=2_000)
        assert not program.repeated, f"{program.repeated} ran after their end: {self.about}"
        for name, effects in program.effects.items():
            assert effects == {program.results.get(name)} or not result, f"two branches of {name}: {self.about}"
        assert not node_jobs().events[KIND, "waiting"], f"held: {await work.list()} {self.about}"
        assert result, f"hung: {self.about}"

    async def _lose(self) -> None:
        while True:
            await self.store.next_commit()
            self.commits_count += 1
            if self.commits_count in self.losses:
                how, after_s = self.losses[self.commits_count]
                await asyncio.sleep(after_s)
                if how == "kill" and (worker := runners.names.via("a").whereis()):
                    zc.exit(worker, zc.Kill())
                elif how == "exit" and self.pid:
                    zc.exit(self.pid, zc.Shutdown("lost"))
                elif how == "drain" and self.steps:
                    self.steps.attempt.end_after_steps(self.steps.attempt.interruption(), 5)


async def _signal(name: str, after_s: float) -> None:
    await asyncio.sleep(after_s)
    await runners["a"].work.signal.once(name)(name, name)


def check_seeds(seeds: Iterable[int]) -> None:
    for seed in seeds:
        expected = Run(seed, {}).check()
        losses = list(enumerate(islice(cycle(LOSSES), seed % 11, seed % 11 + expected.commits_count), 1))
        for chosen in [*([each] for each in losses), losses[::7][:3]]:
            found = Run(seed, dict(chosen)).check()
            if found.is_clear:
                assert found.program.effects == expected.program.effects, f"other effects: {found.about}"


def test_a_resumed_job_takes_the_same_branches(seeds: Sequence[int]) -> None:
    for seed in seeds:
        Run(seed, {}).check()


@pytest.mark.seeds(range(0, 200, 10))
def test_a_loss_at_any_commit_changes_no_branch(seeds: Sequence[int]) -> None:
    check_seeds(seeds)


@pytest.mark.soak
def test_losses_with_more_seeds(soak_seeds: Sequence[int]) -> None:
    check_seeds(soak_seeds)


class HistoryByName(JobHistory):
    def turns(self) -> dict[str, Turn]:
        return {name: (0, 0) for name, record in self.steps.items() if record.has_ended}


@pytest.mark.parametrize(
    ("target", "bug", "seed", "problem"),
    [
        ("runner.JobHistory", HistoryByName, 7, "two branches"),
        ("replay.DeliveryOrder._record_cancelled", lambda *_: None, 0, "ran after their end"),
        ("replay.ReplayedTimeouts.expire_for", lambda *_: False, 187, "two branches"),
        ("replay.REACTION_ITERATIONS", 1, 74, "two branches"),
        ("waits.status_of", lambda _: "sleeping", 0, "hung"),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(target: str, bug: object, seed: int, problem: str) -> None:
    with (
        patch("zmqcluster.durable.jobs.steps.SavedPath", lambda *_: None),  # it would hold most of these jobs
        patch(f"zmqcluster.durable.jobs.{target}", bug),
        pytest.raises(AssertionError, match=problem),
    ):
        test_a_resumed_job_takes_the_same_branches(search_from(seed))
