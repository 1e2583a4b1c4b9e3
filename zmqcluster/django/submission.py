"""Submission: a new task on its way to the store. It is stored only if its caller's work is committed."""

import asyncio
import logging
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.tasks import signals
from django.tasks.base import TaskResult

from zmqcluster.core import DEFAULT_TIMEOUT_S
from zmqcluster.django.lookup import Found
from zmqcluster.django.options import Options
from zmqcluster.django.records import Record, delay_s_of
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.durable.mail.transactional.django_adapter import after_commit, has_writes, waiting_callbacks
from zmqcluster.durable.mail.transactional.send import OtherDatabase
from zmqcluster.integrations.django.private_names import has_committed_manually, is_in_atomic, is_manual

log = logging.getLogger("zmqcluster.durable")

WEAKER = (
    "a task cannot join the transaction on %r, because the store is in another database or a second transaction is "
    "open. It is stored after the commit, and is lost if the process is killed between the two"
)
LATE = "a transaction is committed, and its task %s (%s) still waits for the store"
LOST = "a transaction is committed, but its task %s (%s) may be lost: %r"


@dataclass(slots=True)
class TaskSubmission:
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
