"""The task of tasks_ours.py. Django's tasks cannot be defined in the module that Python runs."""

from __future__ import annotations

import django

from benchmarks.tasks.loads import note_start

if django.VERSION >= (6,):
    from django.tasks import task
else:
    from django_tasks import task


@task
def empty_task(enqueued_s: float) -> None:
    note_start(enqueued_s)
