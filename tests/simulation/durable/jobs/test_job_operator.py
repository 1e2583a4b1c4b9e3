"""Jobs stay safe and make progress under an operator, and do not on release 0.4.0. See job_operator.py."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.simulation.durable.jobs.job_operator import ACTIONS, run_seed
from tests.support.releases import PYTHON_0_4, needs_0_4

SEEDS = range(len(ACTIONS))  # each action comes first once

pytestmark = pytest.mark.usefixtures("quiet")


@pytest.mark.parametrize("seed", SEEDS)
def test_jobs_are_safe_and_make_progress_under_an_operator(seed: int) -> None:
    run_seed(seed)


@pytest.mark.soak
def test_operator_with_more_seeds(soak_seeds: Sequence[int]) -> None:
    for seed in soak_seeds[::7]:
        run_seed(seed)


@pytest.mark.always
def test_begun_jobs_may_keep_their_permits_only_within_the_shutdown_time(monkeypatch: pytest.MonkeyPatch) -> None:
    run_seed(120)
    monkeypatch.setattr("tests.simulation.durable.jobs.operated_jobs.SHUTDOWN_S", 0.0)
    with pytest.raises(AssertionError, match="waits beside a free slot"):
        run_seed(120)


@pytest.mark.parametrize(("seed", "problem"), [(6, "hides stuck jobs"), (14, "miscounts failed jobs")])
@pytest.mark.always
def test_headline_that_leaves_out_jobs_is_found(seed: int, problem: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zmqcluster.tools.dashboard.sentences._of_work", lambda work: ())
    with pytest.raises(AssertionError, match=problem):
        run_seed(seed)


def test_seed_is_replayed_exactly(capsys: pytest.CaptureFixture[str]) -> None:
    run_seed(10, prints=True)
    first = capsys.readouterr().out
    run_seed(10, prints=True)
    assert "cancels" in first and capsys.readouterr().out == first


@needs_0_4
@pytest.mark.parametrize(
    ("seed", "problems"),
    [
        pytest.param(10, ["a cancelled job begins a step", "a cancelled delayed start runs"], id="cancel"),
        pytest.param(2, ["a healthy node interrupts a step", "an idle tenant waits beside a free slot"], id="scale"),
        pytest.param(7, ["the backlog crawls after a rollback"], id="rollback"),
        pytest.param(3, ["a job passes an earlier one"], id="rename"),
    ],
)
def test_campaign_finds_the_faults_of_release_0_4(seed: int, problems: list[str], tmp_path: Path) -> None:
    (tmp_path / "tests").symlink_to(Path(__file__).parents[3])
    command = [PYTHON_0_4, "-m", "tests.simulation.durable.jobs.job_operator", str(seed)]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=600)
    assert run.returncode == 1
    for problem in problems:
        assert f"{problem}: " in run.stderr
