"""Bugs to plant into jobs. The checks of job_faults.py must find each."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.simulation.durable.jobs.job_workers import BUILDERS
from zmqcluster.durable.jobs import handles, runner, steps
from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.handles import BoundJob
from zmqcluster.durable.jobs.listing import inline_rows, job_rows
from zmqcluster.durable.jobs.record import JobRecord
from zmqcluster.durable.jobs.row_format import StepRecord
from zmqcluster.durable.jobs.steps import Steps
from zmqcluster.durable.jobs.tries import RunningStep


def finished_steps_are_not_loaded(patch: pytest.MonkeyPatch) -> None:
    async def only_arguments(*arguments: Any) -> AsyncIterator[tuple[str, bytes]]:
        async for name, row in job_rows(*arguments):
            if not name:
                yield name, row

    patch.setattr(runner, "job_rows", only_arguments)


def inline_steps_are_not_loaded(patch: pytest.MonkeyPatch) -> None:
    """Sleeps are loaded, or their jobs would never end, which is another finding."""

    def without_steps(record: JobRecord) -> dict[str, bytes]:
        rows = inline_rows(record).items()
        return {name: row for name, row in rows if not name or StepRecord.of(row).status == "sleep"}

    patch.setattr(runner, "inline_rows", without_steps)


def calls_of_steps_have_no_key(patch: pytest.MonkeyPatch) -> None:
    class KeylessStep(RunningStep):
        def key_by_order(self, *_: Any) -> None:
            return None

    patch.setattr(steps, "RunningStep", KeylessStep)


def job_begins_before_the_commit(patch: pytest.MonkeyPatch) -> None:
    start = BoundJob._start

    def start_and_launch(job: Any, *arguments: Any) -> str:
        job_id = start(job, *arguments)
        job._state.pending_rows().writes().callbacks.pop()()
        return job_id

    patch.setattr(BoundJob, "_start", start_and_launch)


def stale_attempt_reaches_the_live_worker(patch: pytest.MonkeyPatch) -> None:
    """The casts of a job go to its worker by name, as with a plain handle, and the worker accepts each attempt."""

    def cast(attempt: Attempt, name: str, /, *arguments: Any, **keywords: Any) -> None:
        attempt.check()
        getattr(BUILDERS[attempt.key.name], name)(*arguments, **keywords)

    patch.setattr(handles, "_cast", cast)


def resumed_sleep_ends_at_once(patch: pytest.MonkeyPatch) -> None:
    """A sleep is taken for finished when it is saved, like any other step."""

    class SleeplessSteps(Steps):
        async def sleep(self, name: str, delay_s: float) -> None:
            if name not in self.history.steps:
                await super().sleep(name, delay_s)

    patch.setattr(runner, "Steps", SleeplessSteps)


def changes_of_arguments_are_not_saved(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(steps, "snapshot_of", lambda roots: None)


def saved_steps_may_be_passed_over(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(steps, "SavedPath", lambda *_: None)


def steps_are_not_deleted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("zmqcluster.durable.jobs.host.row_range", lambda job_id: (b"", b""))
