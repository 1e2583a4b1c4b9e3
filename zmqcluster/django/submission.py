"""Submission: a new task on its way to the store. It is stored only if its caller's work is committed."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from functools import cache
from typing import Any

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from zmqcluster.cluster.workers.mail.transactional.django_adapter import on_commit_first
from zmqcluster.cluster.workers.mail.transactional.pending_letter import OtherDatabase
from zmqcluster.core import DEFAULT_TIMEOUT_S
from zmqcluster.django.framework import TaskResult, signals
from zmqcluster.django.lookup import Found
from zmqcluster.django.options import Options
from zmqcluster.django.records import Record, now_s
from zmqcluster.otp.durable.jobs.running_step import STEP

__all__ = ["Submission", "find_uncommitted"]

log = logging.getLogger("zmqcluster.durable")

WEAKER = (
    "a task cannot join the transaction on %r, because the store is in another database or a second transaction is "
    "open. It is stored after the commit, and is lost if the process is killed between the two"
)
LATE = "a transaction is committed, and its task %s (%s) still waits for the store"
LOST = "a transaction is committed, but its task %s (%s) may be lost: %r"


@dataclass(slots=True)
class Submission:
    options: Options
    request: Record
    result: TaskResult[Any, Any]

    def send_from_handler(self) -> None:
        self.options.workers[self.result.id].accept.on_commit.after(self._delay_s())(self.request)
        self._announce()

    async def send_from_loop(self) -> None:
        await self._commit()
        await signals.task_enqueued.asend_robust(type(self.result.task.get_backend()), task_result=self.result)

    def send_from_thread(self) -> None:
        """With transactions on several databases, it waits for each of them."""
        match _in_transaction():
            case []:
                self.options.client.run(self._commit)
                self._announce()
            case [connection] if self._joins(connection):
                connection.on_commit(self._announce)
            case [connection, *_]:
                _warn_once(connection.alias)
                on_commit_first(connection, self._on_commit, robust=True)  # an error would look like a rollback

    def _on_commit(self) -> None:
        if _in_transaction():
            self.send_from_thread()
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
        """Leave the task to ``enqueue.using``, unless the store is another PostgreSQL database, which that refuses."""
        self.options.client.start()
        try:
            self.options.workers[self.result.id].accept.enqueue.after(self._delay_s()).using(connection)(self.request)
        except OtherDatabase:
            return False
        return True

    def _announce(self) -> None:
        signals.task_enqueued.send_robust(type(self.result.task.get_backend()), task_result=self.result)

    def _delay_s(self) -> float:
        return max(0.0, (self.request["run_after"] or 0.0) - now_s())


def find_uncommitted(result_id: str) -> Found:
    """Find a task of this thread's open transactions. Django drops their callbacks at a rollback."""
    for connection in _in_transaction():
        for _, callback, *_ in connection.run_on_commit:
            owner = getattr(callback, "__self__", None)
            if isinstance(owner, Submission) and owner.result.id == result_id:
                return owner.request, {}
    return None


@cache
def _warn_once(alias: str) -> None:
    log.warning(WEAKER, alias)


def _in_transaction() -> list[BaseDatabaseWrapper]:
    return [each for each in connections.all(initialized_only=True) if each.in_atomic_block]
