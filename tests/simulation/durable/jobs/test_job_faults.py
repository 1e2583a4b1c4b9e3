"""Jobs under random faults finish each step once, and leave nothing; planted bugs are found. See job_faults.py."""

from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from tests.simulation.durable import call_bugs
from tests.simulation.durable.jobs import job_bugs
from tests.simulation.durable.jobs.job_faults import BranchingJobs, Jobs
from tests.simulation.planted_bugs import search_from

SEEDS_COUNT_MAX = 200

pytestmark = pytest.mark.usefixtures("quiet")


@pytest.mark.seeds(range(0, 200, 2))
def test_faults_then_each_step_is_recorded_once_and_nothing_is_left(seeds: Sequence[int]) -> None:
    Jobs.run_seeds(seeds)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Sequence[int]) -> None:
    Jobs.run_seeds(soak_seeds)


@pytest.mark.seeds(range(10))
def test_no_job_that_branches_on_the_clock_runs_both_branches(seeds: Sequence[int]) -> None:
    assert BranchingJobs.run_seeds(seeds)["held for its path"]


@pytest.mark.usefixtures("unshrunk")
@pytest.mark.always
def test_job_that_runs_both_branches_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    job_bugs.saved_steps_may_be_passed_over(monkeypatch)
    with pytest.raises(AssertionError, match="runs steps of two branches"):
        BranchingJobs.run_seeds(search_from(0))


def test_seeds_have_repeated_steps_cancels_and_stale_instances() -> None:
    wanted = {"resumed", "repeated", "woken", "cancelled", "refused", "commit arrives late", "commit loses its answer"}
    wanted |= {"inline", "in a row", "accept", "retry"}
    counts: Counter[str] = Counter()
    for first in range(0, SEEDS_COUNT_MAX, 5):
        counts += Jobs.run_seeds(range(first, first + 5))
        if wanted <= counts.keys():
            break
    assert wanted <= counts.keys()


def test_seed_is_replayed_exactly(capsys: pytest.CaptureFixture[str]) -> None:
    Jobs.run_seed(3, prints=True)
    first = capsys.readouterr().out
    Jobs.run_seed(3, prints=True)
    assert "resumed" in first and capsys.readouterr().out == first


@pytest.mark.parametrize(
    ("plant", "problem", "seed"),
    [
        (job_bugs.finished_steps_are_not_loaded, "runs again after its commit", 2),
        (job_bugs.inline_steps_are_not_loaded, "runs again after its commit", 0),
        (job_bugs.calls_of_steps_have_no_key, "counts twice", 0),
        (job_bugs.job_begins_before_the_commit, "its handler has not committed", 0),
        (job_bugs.stale_attempt_reaches_the_live_worker, "has written", 28),
        (job_bugs.resumed_sleep_ends_at_once, "is cut short", 179),
        (job_bugs.changes_of_arguments_are_not_saved, "has lost the change", 0),
        (job_bugs.steps_are_not_deleted, "a row is left", 1),
        (call_bugs.refusal_keeps_its_change, "a refused call has taken effect", 0),
        (call_bugs.other_arguments_get_the_first_reply, "a confirmed call has not taken effect", 0),
        (call_bugs.arguments_are_compared_as_written, "an equal call has held its job", 0),
        (call_bugs.step_that_runs_again_gets_the_error, "gets KeyReused", 0),
    ],
)
@pytest.mark.usefixtures("unshrunk")
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], None], problem: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=problem):
        Jobs.run_seeds(search_from(seed))
