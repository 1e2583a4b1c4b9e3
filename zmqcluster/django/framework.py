"""Django's tasks framework: ``django.tasks``, or its backport ``django_tasks`` before Django 6."""

# pyright: reportMissingModuleSource=false
from importlib.util import find_spec
from typing import TYPE_CHECKING

import django

__all__ = [
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "normalize_json",
    "signals",
    "task_backends",
]

if TYPE_CHECKING or django.VERSION >= (6,):
    from django.tasks import signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.utils.json import normalize_json
elif find_spec("django_tasks") is None:  # an extra cannot depend on the version of Django
    raise ImportError(f"Django {django.__version__} has no django.tasks: run `pip install django-tasks`, its backport")
else:
    from django_tasks import checks, signals, task_backends  # noqa: F401  the import registers the checks
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task, TaskContext, TaskError, TaskResult, TaskResultStatus
    from django_tasks.exceptions import TaskResultDoesNotExist
    from django_tasks.utils import normalize_json

    try:
        from django_tasks.exceptions import InvalidTask
    except ImportError:  # its name up to django-tasks 0.12
        from django_tasks.exceptions import InvalidTaskError as InvalidTask
