"""TaskBackend: the class that ``TASKS`` names.

Django creates an instance for each thread or request, and a process can run one client, so they share their Options.
Under Django's test runner a task runs at once, in its caller: a real node would run it against the real database.
That of a handler waits for the handler's commit, and runs on the node of the test.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import cache
from typing import Any
from uuid import uuid4

from django.conf import settings
from django.core import checks
from django.core.signals import setting_changed
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.dispatch import receiver
from django.tasks import signals, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task, TaskResult
from django.tasks.exceptions import TaskResultDoesNotExist
from django.urls import get_resolver
from django.utils import timezone, translation

from zmqcluster.core import DEFAULT_TIMEOUT_S, is_in_durable
from zmqcluster.django.execution import Execution
from zmqcluster.django.lookup import Found, find_task
from zmqcluster.django.options import Options
from zmqcluster.django.records import ID, Record, delay_s_of, new_request, now_s, result_of, with_attempt
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.durable.mail.transactional.django_adapter import after_commit, has_writes, waiting_callbacks
from zmqcluster.durable.mail.transactional.send import OtherDatabase, is_on_node
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.integrations.django.private_names import has_committed_manually, is_django_test, is_in_atomic, is_manual
from zmqcluster.runtime.lazy_nodes import current_test

log = logging.getLogger("zmqcluster.durable")

WEAKER = (
    "a task cannot join the transaction on %r, because the store is in another database or a second transaction is "
    "open. It is stored after the commit, and is lost if the process is killed between the two"
)
LATE = "a transaction is committed, and its task %s (%s) still waits for the store"
LOST = "a transaction is committed, but its task %s (%s) may be lost: %r"
BLOCKS = "{0}() would block the event loop of this node: await a{0}() instead"

_options: dict[str, Options] = {}
_tasks_of_tests: dict[str, tuple[Record, Record]] = {}


class TaskBackend(BaseTaskBackend):
    """A backend for Django's tasks framework. It saves tasks in the store, and the nodes of ``manage.py runnode`` run
    them.

    Name ``"zmqcluster.django.TaskBackend"`` as the ``BACKEND`` in the ``TASKS`` setting. The backend supports deferred
    tasks, async tasks, priorities and results. docs/integrations/django.md describes its options.
    """

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    @property
    def parsed_options(self) -> Options:
        """Parsed at their first use, because the module of the client may import tasks. Raises ConfigError."""
        if self.alias not in _options:
            _options.setdefault(self.alias, Options(self.alias, self.queues, self.options))
        return _options[self.alias]

    def enqueue[**P, R](self, task: Task[P, R], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskResult[P, R]:
        """Store a task, and return its ``TaskResult``. Django's ``task.enqueue(...)`` calls this method.

        Inside a transaction or a worker's handler, the task is stored together with that commit.

        Args:
            task: The task.
            args: The positional arguments for the task's function.
            kwargs: The keyword arguments for the task's function.
        Raises:
            InvalidTask: The task is not valid for this backend. Nothing was stored.
            TypeError: The arguments are not valid for a task. Nothing was stored.
            ConfigError: The backend's settings are invalid. Nothing was stored.
            CallTimeout: The store did not answer in time. The task may have been stored.
        """
        submission = self._submission(task, args, kwargs)
        if is_in_durable():
            submission.options.serve_in_test()
            submission.send_from_handler()
        elif _is_on_loop():
            raise UsageError(BLOCKS.format("enqueue"))
        elif is_django_test():
            return self._run_in_test(submission)
        else:
            submission.options.serve_in_test()
            submission.send_from_thread()
        return submission.result

    async def aenqueue[**P, R](
        self, task: Task[P, R], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> TaskResult[P, R]:
        if is_in_durable():
            return self.enqueue(task, args, kwargs)
        if is_django_test() or not is_on_node():
            return await super().aenqueue(task, list(args), dict(kwargs))  # in the thread that may have a transaction
        submission = self._submission(task, args, kwargs)
        if STEP.get() is not None:  # a test that enqueues on its node itself decides when the tasks begin
            submission.options.serve_in_test()
        await submission.send_from_loop()
        return submission.result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Return the current ``TaskResult`` of a task that was enqueued earlier.

        Args:
            result_id: The ``id`` of the result that ``enqueue`` returned.
        Raises:
            TaskResultDoesNotExist: The id is unknown.
            CallTimeout: The store is unreachable.
            InvalidTask: The running code no longer has the task's function.
        """
        result_id = _checked_id(result_id)
        has_store = current_test() is not None or not is_django_test()
        if result_id in _tasks_of_tests or not has_store:
            return self._result(result_id, _tasks_of_tests.get(result_id))
        if _is_on_loop():
            raise UsageError(BLOCKS.format("get_result"))
        found = find_uncommitted(result_id) or self.parsed_options.client.run(find_task, result_id)
        return self._result(result_id, found)

    async def aget_result(self, result_id: str) -> TaskResult[..., Any]:
        if not is_on_node():
            return await super().aget_result(result_id)
        result_id = _checked_id(result_id)
        return self._result(result_id, _tasks_of_tests.get(result_id) or await find_task(result_id))

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        if getattr(settings, "ROOT_URLCONF", None):
            _ = get_resolver().urlconf_module  # the views import the project's client
        try:
            the_backend().parsed_options.check_clients()
        except ConfigError as error:
            return [checks.Error(str(error), obj=f"TASKS[{self.alias!r}]", id="zmqcluster.E001")]
        return []

    def _submission(self, task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskSubmission:
        self.validate_task(task)
        request = new_request(task, args, kwargs)
        return TaskSubmission(self.parsed_options, request, result_of(self.alias, uuid4().hex, request, {}))

    def _result(self, result_id: str, found: Found) -> TaskResult[..., Any]:
        if found is None:
            raise TaskResultDoesNotExist(result_id)
        return result_of(self.alias, result_id, *found)

    def _run_in_test(self, submission: TaskSubmission) -> TaskResult[Any, Any]:
        result_id, request = submission.result.id, submission.request
        _, progress = _tasks_of_tests.setdefault(result_id, (request, {}))
        signals.task_enqueued.send_robust(type(self), task_result=submission.result)
        if (request["run_after"] or 0) <= now_s():
            progress |= with_attempt({}, "test")
            progress |= copy_context().run(_execute_in_test, self.alias, result_id, request, progress)
        return self.get_result(result_id)


def the_backend() -> TaskBackend:
    """Return the project's one TaskBackend. Raises ConfigError."""
    found = [each for each in task_backends.all() if isinstance(each, TaskBackend)]
    if len(found) != 1:
        raise ConfigError(
            f'TASKS needs one entry with "BACKEND": "zmqcluster.django.TaskBackend", and has {len(found)}. '
            "That entry may have several QUEUES"
        )
    return found[0]


def _checked_id(result_id: object) -> str:
    """An id may come from a URL."""
    if not isinstance(result_id, str) or not ID.fullmatch(result_id):
        raise TaskResultDoesNotExist(result_id)
    return str.__str__(result_id)


def _is_on_loop() -> bool:
    """Whether a wait would block a node. In virtual time, the function of a thread runs on the node without a loop."""
    return asyncio._get_running_loop() is not None and is_on_node()


def _execute_in_test(alias: str, result_id: str, request: Record, progress: Record) -> Record:
    """On a node, a task does not have the language and the time zone of its caller."""
    translation.deactivate()
    timezone.deactivate()
    return Execution(result_of(alias, result_id, request, progress), request, progress).run().entries


@receiver(setting_changed)
def _on_setting_changed(*, setting: str, **_: object) -> None:
    while setting == "TASKS" and _options:
        _options.popitem()[1].client.stop()


# --- submission


@dataclass(slots=True)
class TaskSubmission:
    """A new task on its way to the store. The task is stored only if its caller's work is committed."""

    options: Options
    request: Record
    result: TaskResult[Any, Any]
    _awaited: list[BaseDatabaseWrapper] = field(default_factory=list)  # other transactions that were open at first
    _is_announced: bool = False

    def send_from_handler(self) -> None:
        self.options.workers[self.result.id].accept.on_commit.after(self._delay_s())(self.request)
        self._announce()

    async def send_from_loop(self) -> None:
        await self._commit()
        await signals.task_enqueued.asend_robust(type(self.result.task.get_backend()), task_result=self.result)

    def send_from_thread(self) -> None:
        """With transactions on several databases, it waits for each of them."""
        transactions = [each for each in connections.all(initialized_only=True) if _is_followed(each)]
        if not transactions:
            self.options.client.run(self._commit)
            self._announce()
            return
        self._follow(transactions)
        # After a manual commit, the query of a receiver would begin a transaction that the program does not expect.
        if any(map(is_manual, transactions)):
            self._announce()

    def _follow(self, transactions: list[BaseDatabaseWrapper]) -> None:
        connection, *self._awaited = transactions
        self.options.client.start()
        if not is_in_atomic(connection) and not has_writes(connection):
            # The program may never commit, as it has nothing to lose. An INSERT of ours would then be lost.
            after_commit(connection, self._on_commit)
        elif not self._awaited and self._joins(connection):
            after_commit(connection, self._announce)
        else:
            _warn_once(connection.alias)
            after_commit(connection, self._on_commit)

    def _on_commit(self) -> None:
        transactions = [each for each in self._awaited if _is_followed(each)]
        if transactions:
            self._follow(transactions)
        else:
            self.options.client.run(self._commit_in_background)
            self._announce()

    async def _commit(self, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
        await self.options.workers[self.result.id].accept.enqueue.after(self._delay_s()).within(timeout_s)(self.request)

    async def _commit_in_background(self) -> None:
        """Nobody would retry, so the task outlasts an outage of the store. A view waits only for a while."""
        committing = asyncio.create_task(self._commit(None))
        committing.add_done_callback(self._log_loss)
        await asyncio.wait([committing], timeout=DEFAULT_TIMEOUT_S if STEP.get() is None else None)
        if not committing.done():
            log.warning(LATE, self.request["path"], self.result.id)

    def _log_loss(self, committing: asyncio.Task[None]) -> None:
        if problem := "the process stops" if committing.cancelled() else committing.exception():
            log.error(LOST, self.request["path"], self.result.id, problem)

    def _joins(self, connection: BaseDatabaseWrapper) -> bool:
        """Leave the task to ``enqueue.using``, unless that refuses the connection."""
        try:
            self.options.workers[self.result.id].accept.enqueue.after(self._delay_s()).using(connection)(self.request)
        except OtherDatabase:
            return False
        return True

    def _announce(self) -> None:
        if self._is_announced:
            return
        self._is_announced = True
        signals.task_enqueued.send_robust(type(self.result.task.get_backend()), task_result=self.result)

    def _delay_s(self) -> float:
        return delay_s_of(self.request)


def find_uncommitted(result_id: str) -> Found:
    """Find a task of this thread's open transactions. A rollback drops their callbacks."""
    for connection in connections.all(initialized_only=True):
        for callback in waiting_callbacks(connection):
            owner = getattr(callback, "__self__", None)
            if isinstance(owner, TaskSubmission) and owner.result.id == result_id:
                return owner.request, {}
    return None


@cache
def _warn_once(alias: str) -> None:
    log.warning(WEAKER, alias)


def _is_followed(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a new task waits for the transaction of this connection.

    Without autocommit a transaction is always open, but ``commit(); task.enqueue()`` expects no further commit. So such
    a transaction counts only if it has written, or if ``set_autocommit(False)`` has begun it.
    """
    if is_in_atomic(connection):
        return True
    if not is_manual(connection):
        return False
    is_begun_explicitly = connection.settings_dict["AUTOCOMMIT"] and not has_committed_manually(connection)
    return is_begun_explicitly or has_writes(connection)
