"""Convergence after random faults: each worker runs once, and its name resolves on all nodes."""

import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.simulation.supervisor.scenario import Scenario, Worker, new_simulation, run_seed
from zmqcluster.testing.simulation import Simulation

HERE = Path(__file__).parent


@pytest.mark.usefixtures("quiet")
def test_faults_and_heal_then_each_worker_runs_once_and_its_name_resolves(seeds: Iterable[int]) -> None:
    for seed in seeds:
        assert run_seed(seed)


@pytest.mark.soak
@pytest.mark.usefixtures("quiet")
def test_faults_and_heal_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        assert run_seed(seed)


def test_trace_does_not_depend_on_the_hash_seed() -> None:
    program = "import scenario; print(scenario.run_seed(17))"
    digests = set()
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        environment["PYTHONPATH"] = os.pathsep.join([str(HERE), str(HERE.parents[2])])
        run = subprocess.run(
            [sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=60, check=True
        )
        digests.add(run.stdout)
    assert len(digests) == 1, digests


def test_seed_when_it_fails_then_the_error_has_the_command_that_replays_it() -> None:
    def plant_error(simulation: Simulation) -> None:
        simulation.loop.call_later(0.003, lambda: 1 // 0)

    with pytest.raises(ZeroDivisionError) as failed:
        run_seed(7, plant_error)
    note = failed.value.__notes__[-1]
    file = "tests/simulation/supervisor/test_convergence.py"
    assert f"replay: ZMQCLUSTER_SEED=7 python -m pytest {file} -k test_seed_when" in note
    assert "a            start" in note


@pytest.mark.usefixtures("quiet")
def test_scenario_when_a_worker_runs_twice_then_it_reports_a_violation() -> None:
    with new_simulation(3) as simulation:
        scenario = Scenario(simulation)
        scenario.run()

        async def start_duplicate() -> None:
            await Worker.start("w07")

        simulation.run_on("a", start_duplicate)
        assert [each[:16] for each in scenario.liveness()] == ["w07: 2 processes"]
