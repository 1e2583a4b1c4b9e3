"""The task of tasks_ours.py. Django's tasks cannot be defined in the module that Python runs."""

from __future__ import annotations

from django.tasks import task

from benchmarks.tasks.loads import note_start


@task
def empty_task(enqueued_s: float) -> None:
    note_start(enqueued_s)
