"""TaskAdmin: the pages of Django's admin that list, show, retry and cancel tasks.

    GET  task/?status=&queue=&function=&after=      a page of the list; with id=, that task
    GET  task/<id>/change/                          one task
    POST to either, with retry or cancel            changes the selected tasks, those of the function, or that task

They read and write the store through the project's client, so they need no node. Only the templates make HTML.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from django.contrib import admin, messages
from django.contrib.admin.utils import unquote
from django.core.exceptions import BadRequest, PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.defaultfilters import pluralize
from django.template.response import TemplateResponse
from django.urls import reverse
from django.utils.http import urlencode

from zmqcluster.django import operations
from zmqcluster.django.backend import the_backend
from zmqcluster.django.models import Task
from zmqcluster.django.records import ID
from zmqcluster.errors import ClusterError, IndexNotReady
from zmqcluster.runtime.current_node import node
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.shown_text import printable, printable_lines
from zmqcluster.tools.monitoring.shown_values import masked

PAGE_TASKS = 50
READ_S = 5.0  # longer than a read waits for a new index
CHANGE_S = 20.0  # gunicorn ends a request after 30 s
FILTERS = ("status", "queue", "function")
NO_TASK = "0" * 32
NOT_READY = (
    "Tasks cannot be searched yet, because their index is not ready. The nodes build it in the background, once all of "
    "them run this release, and at least one must be running. Meanwhile you can open a task by its id. ({})"
)
UNREACHABLE = "The store of the tasks is unreachable: {}"
INCOMPLETE = (
    "This has not finished, and may have reached only some of the tasks. It is safe to repeat. For very many tasks, "
    "use `manage.py zmqcluster jobs`, which has no time limit."
)


class TaskAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    """For a site of your own: ``site.register(Task, TaskAdmin)``."""

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Task | None = None) -> bool:
        return False

    def get_object(self, request: HttpRequest, object_id: str, from_field: str | None = None) -> Task:
        """For the admin's own page of an object's history."""
        return Task(object_id)

    def changelist_view(self, request: HttpRequest, extra_context: dict[str, Any] | None = None) -> HttpResponse:
        self._check_permission(request)
        filters = {name: value for name in FILTERS if (value := request.GET.get(name, "").strip())}
        if request.method == "POST":
            return self._change(request, request.POST.getlist("id"), filters)
        result_id = request.GET.get("id", "").strip()
        if ID.fullmatch(result_id):
            return HttpResponseRedirect(self._url("change", result_id))
        context: dict[str, Any] = {"title": "Tasks", "filters": filters, "statuses": operations.STATUSES}
        if result_id:
            context["problem"] = "The id of a task has 32 hexadecimal digits."
        else:
            context |= _context_of(partial(_list_context, filters, request.GET.get("after")))
        return self._page(request, "task_list.html", context | (extra_context or {}))

    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        self._check_permission(request)
        object_id = unquote(object_id)
        if request.method == "POST":
            return self._change(request, [object_id], {})
        if "." in object_id:  # the admin's log names a change of all tasks by their function
            return HttpResponseRedirect(f"{self._url('changelist')}?{urlencode({'function': object_id})}")
        context = {"title": f"Task {object_id}", "result_id": object_id}
        context |= _context_of(partial(_task_context, object_id))
        return self._page(request, "task.html", context | (extra_context or {}))

    def _check_permission(self, request: HttpRequest) -> None:
        may = self.has_change_permission if request.method == "POST" else self.has_view_or_change_permission
        if not may(request):
            raise PermissionDenied

    def _url(self, view: str, *arguments: str) -> str:
        return reverse(f"admin:zmqcluster_task_{view}", args=arguments, current_app=self.admin_site.name)

    def _page(self, request: HttpRequest, template: str, context: dict[str, Any]) -> HttpResponse:
        request.current_app = self.admin_site.name
        common = {
            "opts": self.opts,
            "may_change": self.has_change_permission(request),
        }
        context = self.admin_site.each_context(request) | common | context
        return TemplateResponse(request, f"admin/zmqcluster/{template}", context)

    def _change(self, request: HttpRequest, result_ids: list[str], filters: dict[str, str]) -> HttpResponse:
        """The name of the button is the action, and its value says whether that is for all tasks of the function."""
        actions = [action for action in ("retry", "cancel") if action in request.POST]
        is_for_all = any(request.POST[action] == "all" for action in actions)
        if len(actions) != 1 or len(result_ids) > PAGE_TASKS or (is_for_all and "function" not in filters):
            raise BadRequest("either retry or cancel, for at most a page of tasks or for a function")
        if is_for_all and "confirmed" not in request.POST:
            question = {"title": "Are you sure?", "action": actions[0], "filters": filters}
            return self._page(request, "confirmation.html", question)
        try:
            _run(partial(operations.read_task, NO_TASK), READ_S)  # without the store, a change would wait much longer
        except (ClusterError, OSError) as error:
            self.message_user(request, f"Nothing was changed. {_explained(error)}", messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())
        try:
            if is_for_all:
                count = self._change_all(request, actions[0], filters["function"], filters.get("queue"))
            else:
                count = self._change_each(request, actions[0], result_ids)
        except (ClusterError, OSError) as error:
            self.message_user(request, _why_not_changed(error), messages.ERROR)
        else:
            self.message_user(request, _summary(actions[0], count), messages.SUCCESS if count else messages.WARNING)
        return HttpResponseRedirect(request.get_full_path())

    def _change_each(self, request: HttpRequest, action: str, result_ids: list[str]) -> int:
        change = operations.retry_task if action == "retry" else operations.cancel_task
        workers = the_backend().parsed_options.workers
        changed: list[str] = []

        async def change_one(result_id: str) -> None:
            if await change(workers, result_id):
                changed.append(result_id)

        try:
            _run(lambda: asyncio.gather(*map(change_one, set(result_ids))), CHANGE_S)
        finally:
            for result_id in sorted(changed):
                self.log_change(request, Task(result_id), f"Asked to {action} it.")
        return len(changed)

    def _change_all(self, request: HttpRequest, action: str, function: str, queue: str | None) -> int:
        change = operations.retry_all if action == "retry" else operations.cancel_all
        workers = the_backend().parsed_options.workers
        where = "" if queue is None else f" in the queue {queue}"
        # Logged first, because a change that fails halfway has had an effect too.
        self.log_change(request, Task(printable(function)), printable(f"Asked to {action} its tasks{where}."))
        return _run(partial(change, workers, function, queue=queue), CHANGE_S)


def _run[T](operation: Callable[[], Awaitable[T]], limit_s: float) -> T:
    """Run an operation on the node of the project's client. Raises ClusterError or OSError."""

    async def limited() -> T:
        async with asyncio.timeout(limit_s):
            return await operation()

    return the_backend().parsed_options.client.run(limited)


def _context_of(read: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Return what ``read`` has for a template, or the problem that has prevented it."""
    try:
        context = read()
        client = the_backend().parsed_options.client
        return context | {"is_alone": not client.run(lambda: node().nodes_without_clients())}
    except (ClusterError, OSError) as error:
        return {"problem": _explained(error)}


def _list_context(filters: dict[str, str], after: str | None) -> dict[str, Any]:
    backend = the_backend()
    workers = backend.parsed_options.workers
    page = _run(partial(operations.list_tasks, workers, after=after, limit=PAGE_TASKS, **filters), READ_S)
    return {
        "rows": [(task, _arguments_of(task), _last_error_of(task)) for task in page.tasks],
        "columns": ("Id", "Function", "Arguments", "Queue", "Status", "Enqueued", "Tries", "Last error"),
        "queues": sorted(backend.queues),
        "first_page": f"?{urlencode(filters)}" if after else None,
        "next_page": page.cursor and f"?{urlencode(filters | {'after': page.cursor})}",
        "letters_max": operations.LETTERS_MAX if page.omits_letters else None,
    }


def _task_context(result_id: str) -> dict[str, Any]:
    task = _run(partial(operations.read_task, result_id), READ_S)
    if task is None:
        return {"problem": "There is no task with this id. A finished task is deleted after KEEP_RESULTS_S."}
    return {
        "task": task,
        "arguments": _arguments_of(task),
        "result": task.return_value and _shown(masked(json.loads(task.return_value))),
        "errors": [(name, printable_lines(masked_text(traceback))) for name, traceback in task.errors],
        "times": {
            "Enqueued": task.enqueued_at,
            "Not before": task.run_after,
            "First try": task.started_at,
            "Last try": task.last_attempted_at,
            "Finished": task.finished_at,
        },
    }


def _arguments_of(task: operations.TaskInfo) -> str:
    positional, keywords = json.loads(task.arguments)
    named = [f"{printable(name)}={_shown(value)}" for name, value in masked(keywords).items()]
    return ", ".join([*map(_shown, masked(positional)), *named])


def _last_error_of(task: operations.TaskInfo) -> str:
    """Return the name of its class, without the module."""
    return task.errors[-1][0].rpartition(".")[2] if task.errors else ""


def _shown(value: object) -> str:
    return printable(json.dumps(value, ensure_ascii=False))


def _explained(error: Exception) -> str:
    if isinstance(error, IndexNotReady):
        return NOT_READY.format(error)
    if isinstance(error, OSError):
        return UNREACHABLE.format(str(error) or f"it has not answered within {READ_S:g} s")
    return f"The tasks cannot be read: {error}"


def _why_not_changed(error: Exception) -> str:
    if isinstance(error, IndexNotReady):
        return f"Nothing was changed. {_explained(error)}"
    return f"{INCOMPLETE} {error}"


def _summary(action: str, count: int) -> str:
    if not count:
        return f"Nothing was changed: there is no {'failed' if action == 'retry' else 'unfinished'} task among these."
    done = "retried" if action == "retry" else "cancelled"
    return f"{count:,} task{pluralize(count)} will be {done}. The status changes as soon as a node has done so."


if not admin.site.is_registered(Task):  # a project may register all models by itself
    admin.site.register(Task, TaskAdmin)
