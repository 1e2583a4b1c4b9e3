"""Jobs stay safe and make progress under an operator. See job_operator.py."""

from collections.abc import Sequence

import pytest

from tests.simulation.durable.jobs.job_operator import ACTIONS, run_seed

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
