"""Stored format of a task, and its conversion to Django's classes.

    request     path, arguments, queue, priority, run_after, enqueued_at            never changes
    progress    status, worker_ids, started_at, last_attempted_at, finished_at,     empty until the first attempt
                earlier_errors, and return_value or error

Both are plain dicts, so a release may add entries. Times are Unix seconds; arguments and return values are JSON text.
"""

import json
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from django.conf import settings
from django.tasks.base import Task, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

from zmqcluster.errors import EncodeError
from zmqcluster.integrations.django.private_names import set_return_value
from zmqcluster.native.annotations import signature

ID = re.compile("[0-9a-f]{32}")
JSON_BYTES_MAX = 1_000_000  # leaves room in the result of a step
EARLIER_ERRORS_MAX = 10
SIGNATURES_MAX = 1_024
NOT_A_TASK = "{!r} is no task of this release: define it with @task from {}, at the top level of an importable module"

INDEX_PARTS = {"status": str, "queue": str, "function": str, "enqueued_us": int}

Record = dict[str, Any]


def new_request(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Record:
    """Raises InvalidTask or TypeError for a task that no node could run."""
    if task.func.__module__ == "__main__" or _find_task(task.module_path).func is not task.func:
        raise _not_a_task(task.module_path)
    check_arguments(task, args, kwargs)
    return {
        "path": task.module_path,
        "arguments": to_json(f"the arguments of {task.module_path}", [args, kwargs]),
        "queue": str.__str__(task.queue_name),
        "priority": int(task.priority),
        "run_after": None if task.run_after is None else task.run_after.timestamp(),
        "enqueued_at": now_s(),
    }


def delay_s_of(request: Record) -> float:
    """Return how long a task must still wait for its ``run_after``."""
    return max(0.0, (request["run_after"] or 0.0) - now_s())


def with_attempt(progress: Record, worker_id: str) -> Record:
    """Return the progress of a task whose next attempt begins."""
    time_s = now_s()
    return progress | {
        "status": "RUNNING",
        "worker_ids": [*progress.get("worker_ids", ()), worker_id],
        "started_at": progress.get("started_at", time_s),
        "last_attempted_at": time_s,
    }


def awaiting_retry(progress: Record, error: Record) -> Record:
    """Return the progress of a task whose try has failed, and which will have another."""
    errors = [*progress.get("earlier_errors", ()), error]
    return progress | {"status": "READY", "earlier_errors": errors[-EARLIER_ERRORS_MAX:]}


def errors_of(progress: Record) -> list[Record]:
    """Return the errors of a task's tries, the oldest first. Each has a "class" and a "traceback"."""
    errors: list[Record] = list(progress.get("earlier_errors", ()))
    return [*errors, progress["error"]] if "error" in progress else errors


def index_key(request: Record, progress: Record) -> tuple[str, str, str, int] | None:
    """Return the INDEX_PARTS of a task; None for a worker without one."""
    if not request:
        return None
    return progress.get("status", "READY"), request["queue"], request["path"], round(request["enqueued_at"] * 1e6)


def result_of(
    alias: str, result_id: str, request: Record, progress: Record, task: Task[..., Any] | None = None
) -> TaskResult[..., Any]:
    """Raises InvalidTask if this release lacks the task or its queue. Without ``task``, that is imported."""
    task = task or _find_task(request["path"])
    queue = request["queue"]
    priority = request["priority"]
    run_after = time_of(request["run_after"])
    if (task.backend, task.queue_name, task.priority, task.run_after) != (alias, queue, priority, run_after):
        task = task.using(backend=alias, queue_name=queue, priority=priority, run_after=run_after)
    args, kwargs = json.loads(request["arguments"])
    errors = errors_of(progress)
    result = TaskResult(
        task=task,
        id=result_id,
        status=TaskResultStatus(progress.get("status", "READY")),
        enqueued_at=time_of(request["enqueued_at"]),
        started_at=time_of(progress.get("started_at")),
        last_attempted_at=time_of(progress.get("last_attempted_at")),
        finished_at=time_of(progress.get("finished_at")),
        args=args,
        kwargs=kwargs,
        backend=alias,
        errors=[TaskError(exception_class_path=error["class"], traceback=error["traceback"]) for error in errors],
        worker_ids=list(progress.get("worker_ids", ())),
    )
    set_return_value(result, json.loads(progress.get("return_value", "null")))
    return result


def check_arguments(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise TypeError unless they fit. A decorator may supply arguments, so only the outermost function counts."""
    try:
        _check_signature(task.func, len(args) + bool(task.takes_context), *kwargs)
    except TypeError as error:
        raise TypeError(f"the arguments do not fit {task.module_path}: {error}") from None


@lru_cache(SIGNATURES_MAX)
def _check_signature(function: Callable[..., Any], count: int, *keywords: str) -> None:
    signature(function, follow_wrapped=False).bind(*range(count), **dict.fromkeys(keywords))


def to_json(what: str, value: object) -> str:
    """Raises EncodeError, which is a TypeError."""
    try:
        text = json.dumps(normalize_json(value), separators=(",", ":"))
    except (TypeError, ValueError, RecursionError) as error:
        raise EncodeError(what, f"tasks take and return only JSON, such as a primary key ({error})") from None
    if len(text) > JSON_BYTES_MAX:
        raise EncodeError(what, f"{len(text)} bytes of JSON are more than the limit of {JSON_BYTES_MAX}")
    return text


def now_s() -> float:
    return timezone.now().timestamp()


def time_of(unix_s: float | None) -> datetime | None:
    return None if unix_s is None else datetime.fromtimestamp(unix_s, UTC if settings.USE_TZ else None)


def imported_task(path: str) -> Task[..., Any] | None:
    """Return a task whose module is imported already. This runs no code of the program, so it never blocks."""
    module, _, name = path.rpartition(".")
    found = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    return found if issubclass(type(found), Task) else None


def _find_task(path: str) -> Task[..., Any]:
    """Only what ``@task`` has marked can be run by its path."""
    try:
        found = import_string(path)
    except (Exception, SystemExit) as error:
        raise InvalidTask(f"cannot import the task {path!r}: {error!r}") from error
    if not isinstance(found, Task):
        raise _not_a_task(path)
    return found


def _not_a_task(path: str) -> InvalidTask:
    return InvalidTask(NOT_A_TASK.format(path, Task.__module__.removesuffix(".base")))
