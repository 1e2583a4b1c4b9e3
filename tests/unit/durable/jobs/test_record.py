"""The record of a job: its table of transitions, and the lists that earlier and later releases save."""

import ast
import inspect
import re
from collections.abc import Callable
from typing import Any, get_args

import pytest

from zmqcluster.core import decode
from zmqcluster.durable.jobs import record
from zmqcluster.durable.jobs.record import FailedJob, Job, JobRecord, Permit, RetryPlan, Status, record_of
from zmqcluster.durable.state.state_format import JOBS

Entries = dict[str, Any]
NOW_MS = 5_000
NO_RECORD = "-"
NO_CHANGE = RetryPlan([], [], [], 0, {})


def documented_transitions() -> dict[str, tuple[set[str], set[str]]]:
    """Return the statuses before and after each method, from the table in the module's docstring."""
    table = (record.__doc__ or "").partition("    method ")[2].partition("\n\n")[0]
    transitions = {}
    for line in table.splitlines()[1:]:
        method, before, after, _ = re.split(r" {2,}", line.strip())
        statuses = get_args(Status) if before == "any" else before.split(", ")
        transitions[method] = set(statuses), set(after.split(", "))
    return transitions


def entries_with(fields: list[Any]) -> Entries:
    return {JOBS: {"id": fields}}


def plain(status: str) -> list[Any]:
    return ["pay", status, 1, 100, 200, 0, "", {}, 384]


def job_in(entries: Entries) -> Job:
    (job,) = Job.all(entries)
    return job


def failure(fields: list[Any]) -> FailedJob:
    return FailedJob(JobRecord(fields), 300, "ValueError", "no", [], 0)


TRANSITIONS = documented_transitions()
CALLS: dict[str, list[Callable[[Entries], object]]] = {
    "start": [
        lambda entries: Job.start(entries, "id", "pay", NOW_MS),
        lambda entries: Job.start(entries, "id", "pay", NOW_MS, needs_permit=True),
    ],
    "resume": [lambda entries: job_in(entries).resume(NOW_MS)],
    "suspend": [
        lambda entries: job_in(entries).suspend("sleeping", 9_000, NOW_MS),
        lambda entries: job_in(entries).suspend("suspended", 9_000, NOW_MS),
        lambda entries: job_in(entries).suspend("suspended", 9_000, NOW_MS, misses_permit=True),
    ],
    "interrupt": [lambda entries: job_in(entries).interrupt(NOW_MS)],
    "lose": [lambda entries: job_in(entries).lose(NOW_MS)],
    "hold": [lambda entries: job_in(entries).hold("it does not fit", 0, NOW_MS)],
    "hold_call": [lambda entries: job_in(entries).hold_call("a reused key", record.ReusedKey("call", 1))],
    "wake": [lambda entries: job_in(entries).wake(NOW_MS)],
    "finish": [lambda entries: job_in(entries).finish(entries)],
    "retry": [lambda entries: Job.retry(entries, "id", failure(plain("running")), NO_CHANGE, NOW_MS)],
}


@pytest.mark.parametrize("method", TRANSITIONS)
def test_transition_leads_to_the_documented_statuses(method: str) -> None:
    before, after = TRANSITIONS[method]
    for status in before:
        reached = set()
        for call in CALLS[method]:
            entries = {} if status == NO_RECORD else entries_with(plain(status))
            call(entries)
            job = record_of(entries, "id")
            reached.add(NO_RECORD if job is None else job.status)
        assert reached == after


def test_only_the_documented_methods_change_the_status() -> None:
    writes_status = re.compile(r"\._set_status\(|\[_STATUS\] = |del entries\[JOBS\]")
    functions = [node for node in ast.walk(ast.parse(inspect.getsource(record))) if isinstance(node, ast.FunctionDef)]
    writers = {function.name for function in functions if writes_status.search(ast.unparse(function))}
    assert writers == {*TRANSITIONS, "_set_status"}


def test_view_reads_a_short_record_without_extending_it() -> None:
    fields = ["pay", "sleeping", 1, 100, 200, 0, ""]
    view = JobRecord(fields)
    for name, member in vars(JobRecord).items():
        if isinstance(member, property):
            getattr(view, name)
    assert (view.inline, view.has_stored_rows, view.holds, view.permits) == ({}, True, 0, {})
    assert fields == ["pay", "sleeping", 1, 100, 200, 0, ""]


def test_short_record_resumes_with_its_rows_in_the_store() -> None:
    fields = ["pay", "sleeping", 1, 100, 200, 0, ""]
    job = Job("id", fields)
    job.resume(NOW_MS)
    assert not job.put_inline(b"step", b"row", 1)
    assert fields == ["pay", "running", 2, 100, NOW_MS, 0, "", None, -1, 0, None]


def test_plain_job_is_saved_without_the_optional_fields() -> None:
    entries: Entries = {}
    job = Job.start(entries, "id", "pay", 100)
    job.put_inline(b"a", b"row", 1)
    job.note_progress()
    job.suspend("sleeping", 900, 200)
    job.resume(900)
    assert entries == entries_with(["pay", "running", 2, 100, 900, 0, "", {b"a": b"row"}, 380])


def test_fields_and_details_of_a_later_release_are_kept() -> None:
    fields = [*plain("running"), 0, {"later": 1}, "new field"]
    job = Job("id", fields)
    job.hold("it does not fit", 3, NOW_MS)
    job.resume(NOW_MS)
    job.put_permit("step", Permit("asked", "ticket", 0, 0, "limit", "", 0, 1))
    job.pop_permit("step")
    job.note_progress()
    assert fields[9:] == [0, {"later": 1, "was_cut": True}, "new field"]


def test_failed_job_is_saved_with_all_known_fields() -> None:
    row = failure(plain("running")).to_row()
    assert decode(row) == ([*plain("running"), 0, None], 300, "ValueError", "no", [], 0, 0, b"")
    assert FailedJob.of(row).record.name == "pay"


def test_job_that_got_its_signal_as_it_suspended_is_due_at_once() -> None:
    job = Job("id", plain("running"))
    job.take_signal("paid")
    job.suspend("suspended", 9_000, NOW_MS, signals=["paid"])
    assert (job.status, job.wake_ms) == ("interrupted", NOW_MS)
