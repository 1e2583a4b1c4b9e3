"""Crash test of a user's jobs: ``check_jobs`` compares runs with a kill at each step boundary to one without."""

from __future__ import annotations

import reprlib
from collections.abc import Awaitable, Callable, Collection
from typing import Any, TypeVar, cast

from zmqcluster.errors import ConfigError
from zmqcluster.testing.comparison import ABSENT, Comparison
from zmqcluster.testing.job_boundaries import Boundary
from zmqcluster.testing.job_run import RESULT, JobRun
from zmqcluster.testing.scenario_run import check_scenario

__all__ = ["check_jobs"]

T = TypeVar("T")

SHOWN_MAX = 5  # differences of a run, and further boundaries
OUTSIDE = "Code outside of steps runs again when a job resumes. Move its effects, and what may change, into steps."
INSIDE = "A step runs again if its result was not saved. Give an outside service zc.step_key() as an idempotency key."
UNSTABLE = (
    "two runs without a kill differ, so runs with one cannot be compared:\n{}\nLet the scenario reset your fakes and "
    "seed random values, or name the attribute in ignore=."
)
NO_JOB = "the scenario has started no job, so there is nothing to check"
SHORT = reprlib.Repr()
SHORT.maxstring = SHORT.maxother = 300
SHORT.maxlist = SHORT.maxtuple = SHORT.maxdict = SHORT.maxset = 12


def check_jobs(
    scenario: Callable[[], Awaitable[T]], /, *children: Any, ignore: Collection[str] = (), within_s: float = 600.0
) -> T:
    """Run ``scenario`` in a simulated cluster, and again with a ``kill -9`` around each step, signal and retry.

    Every run must end with the same result of the scenario, outcome of each job, and state and rows of each worker.
    Call it in a plain ``def`` test, without the fixtures ``node`` and ``cluster``.

    Args:
        scenario: an async function that starts jobs. It gets an empty store, is never killed, and its calls count once.
            To have effects on your fakes compared, let it reset them first, and return what they record.
        children: the ``Workers`` that it uses, and other children that each node runs.
        ignore: attributes, fields and keys that may differ, at any depth: ``"paid_at"``, or ``"payment.at"``.
        within_s: the virtual time in which the scenario and its jobs must end. Long waits of jobs are skipped.
    Returns:
        The result of the run without a kill. An exception of that run is raised.
    Raises:
        AssertionError: a run differs; the message names the boundary and the difference.
    """
    check_scenario("check_jobs", scenario, children, within_s)
    if isinstance(ignore, str):
        raise ConfigError(f"ignore is a list of attributes: write ignore=[{ignore!r}]")

    def run(kill_at: Boundary | None = None) -> JobRun:
        return JobRun(scenario, children, ignore, kill_at, within_s).run()

    expected = run()
    if not (count := len(expected.jobs.boundaries)):
        raise AssertionError(NO_JOB)
    if differences := _differences(expected, run(), "in the second run", "in the first"):
        raise AssertionError(UNSTABLE.format(differences))
    failed = [
        (each, _differences(expected, run(each), "after the kill", "without")) for each in expected.jobs.boundaries
    ]
    # A mistake outside of steps also shows at kills inside of them, where the advice would be wrong.
    if failed := sorted((each for each in failed if each[1]), key=lambda each: each[0].is_in_step):
        (first, differences), *others = failed
        lines = [f"a kill {first.place} changes the outcome:", differences, INSIDE if first.is_in_step else OUTSIDE]
        if others:
            lines += [f"So do {len(others)} more of {count} kills:"]
            lines += [f"  {boundary.place}" for boundary, _ in others[:SHOWN_MAX]]
        raise AssertionError("\n".join(lines))
    return cast("T", expected.outcome[RESULT])


def _differences(expected: JobRun, found: JobRun, found_in: str, expected_in: str) -> str:
    """Return a line for each of the first differences. Of a run that has not ended, only that is known."""
    if found.problem:
        return f"  {found.problem}"
    names = dict.fromkeys([*expected.outcome, *found.outcome])
    compare = Comparison(expected.ignore, expected.jobs.names, found.jobs.names).differences
    lines = [
        f"  {where}: {SHORT.repr(other)} {found_in}, {SHORT.repr(one)} {expected_in}"
        for name in names
        for where, one, other in compare(name, expected.outcome.get(name, ABSENT), found.outcome.get(name, ABSENT))
    ]
    return "\n".join(lines[:SHOWN_MAX])
