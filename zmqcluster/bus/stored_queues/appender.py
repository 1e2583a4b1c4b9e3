"""``Appender``: group commit for the messages that one Bus enqueues. Those that arrive during a commit share the next.

It finds the queues of each topic in a copy of the scope's definitions. The store refuses a commit if that is stale.
A commit is retried until its callers give up. The ids keep a retry from storing a message twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.stored_queues.node_queues import acquire_queues, retry_pause_s
from zmqcluster.core import Delivery
from zmqcluster.errors import ConfigError
from zmqcluster.runtime.broadcasts import offer  # noqa: F401  the copies need it, and a fork waits only for this import
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.database import SHORT_LOCK_S, NotCommitted
from zmqcluster.stores.queues.definitions import read_scope
from zmqcluster.stores.queues.records import NewMessage, QueueDefinition
from zmqcluster.support.end_of_loop import outlast_end_of_loop

__all__ = ["Appender", "PendingMessage", "QueueMatcher", "appender_of"]

BATCH_MAX = 1_000
BATCH_BYTES_MAX = 4 * 2**20


@dataclass(slots=True, eq=False)
class PendingMessage:
    """One call of ``enqueue``, which its caller shares with the node's loop.

    A caller that gives up sets ``is_withdrawn``, and then reads ``open_commits_count``. The loop raises that count, and
    then reads the flag. So no message is sent after its caller was told that it is not stored.
    """

    message: NewMessage
    copy: Delivery  # for subscribers
    wake: Callable[[], None] = lambda: None
    is_stored: bool = False
    is_withdrawn: bool = False
    open_commits_count: int = 0  # they have had it, and their outcome is unknown
    problem: OSError | None = None  # the last one, which is retried
    error: Exception | None = None  # it is not retried


class QueueMatcher:
    """Finds the queues that match a topic, at a cost that does not depend on the others."""

    def __init__(self, queues: Iterable[QueueDefinition]) -> None:
        self._patterns = PatternIndex()
        self._queues: dict[str, list[int]] = {}  # by topic or pattern
        for queue in queues:
            for pattern in queue.topics:
                self._patterns.add(pattern)
                self._queues.setdefault(pattern, []).append(queue.id)

    def matching(self, topic: str) -> list[int]:
        return sorted({queue for pattern in self._patterns.matching(topic) for queue in self._queues[pattern]})


def appender_of(attachment: BusAttachment) -> Appender:
    """On the node's loop. Raises ConfigError, and UsageError after the close."""
    appender = attachment.endpoint.start_stored_queues(lambda: Appender(attachment))
    assert isinstance(appender, Appender)
    return appender


class Appender:
    """All of it runs on the node's loop. It keeps the node's ``queues`` open until its Bus ends, also for members."""

    def __init__(self, attachment: BusAttachment) -> None:
        self.queues = acquire_queues()
        self._scope = attachment.scope
        self._topics = attachment.endpoint.topics
        self._publisher = self.queues.node.scheduler.node
        self._pending: dict[PendingMessage, None] = {}
        self._version = 0
        self._matcher: QueueMatcher | None = None
        self._problem: OSError | None = None
        self._committing: asyncio.Task[None] | None = None
        self._releasing: asyncio.Task[None] | None = None
        attachment.portal.call_at_end(lambda: attachment.portal.call_soon(self._release))

    def add(self, pending: PendingMessage) -> None:
        pending.problem = self._problem
        self._pending[pending] = None
        if self._committing is None or self._committing.done():
            self._start_committing()

    def discard(self, pending: PendingMessage) -> None:
        self._pending.pop(pending, None)

    async def close(self, limit_s: float) -> None:
        """Wait for the calls that are under way."""
        await wait_until(lambda: not self._pending, limit_s)
        await asyncio.shield(self._release())

    def _release(self) -> asyncio.Task[None]:
        if self._releasing is None:
            if self._committing is not None:
                self._committing.cancel()
            self._releasing = asyncio.create_task(self.queues.release())
        return self._releasing

    def _start_committing(self) -> None:
        if self._releasing is None:
            scheduler = self.queues.node.scheduler
            self._committing = scheduler.loop.create_task(self._commit_all(), context=scheduler.context.copy())
            if not scheduler.virtual:
                outlast_end_of_loop(self._committing)  # a handler that finishes then may still enqueue

    async def _commit_all(self) -> None:
        failed_count = 0
        count_max = BATCH_MAX
        while self._pending:
            batch = self._next_batch(count_max)
            try:
                await self._commit(batch)
            except OSError as problem:
                self._on_outage(problem)
                failed_count += 1
                await asyncio.sleep(retry_pause_s(failed_count))
            except Exception as error:
                if len(batch) > 1 and self._matcher is not None:  # one message may be at fault
                    count_max = len(batch) // 2
                else:
                    self._refuse(batch, error)
                    count_max = BATCH_MAX
            else:
                self._problem = None
                failed_count = 0

    def _next_batch(self, count_max: int) -> list[PendingMessage]:
        batch = []
        size_bytes = 0
        for pending in islice(self._pending, count_max):
            batch.append(pending)
            size_bytes += len(pending.message.value) + len(pending.message.headers)
            if size_bytes >= BATCH_BYTES_MAX:
                break
        return batch

    async def _commit(self, batch: list[PendingMessage]) -> None:
        """The messages stay pending if the definitions were stale."""
        matcher = self._matcher or await self._read_definitions()
        batch = [pending for pending in batch if self._begin(pending)]
        if not batch:
            return
        messages = [pending.message for pending in batch]
        queues = {topic: matcher.matching(topic) for topic in dict.fromkeys(each.topic for each in messages)}
        try:
            new = await self.queues.store.synced.run(
                MessageBatch(self._scope, self._publisher, self._version, messages, queues), SHORT_LOCK_S
            )
        except (NotCommitted, ConfigError):
            _on_rolled_back(batch)
            raise
        if new is None:
            _on_rolled_back(batch)
            self._matcher = None
            return
        self.queues.wakeups.wake({queue for matching in queues.values() for queue in matching})
        self.queues.note_enqueued(self._scope, queues)
        self._confirm(batch, set(new.new))

    async def _read_definitions(self) -> QueueMatcher:
        await self.queues.open(self._scope)
        self._version, definitions = await read_scope(self.queues.store.synced, self._scope)
        self._matcher = QueueMatcher(definitions.values())
        return self._matcher

    def _begin(self, pending: PendingMessage) -> bool:
        """Return whether the message is to be sent."""
        pending.open_commits_count += 1
        if pending.is_withdrawn:
            self.discard(pending)
        return not pending.is_withdrawn

    def _confirm(self, batch: list[PendingMessage], new: set[tuple[str, str]]) -> None:
        for pending in batch:
            key = (pending.message.id, pending.message.topic)
            has_lost_answer = pending.open_commits_count > 1
            if key in new or has_lost_answer:
                new.discard(key)
                self._topics.publish_best_effort(pending.copy)
            pending.is_stored = True
            self.discard(pending)
            pending.wake()

    def _on_outage(self, problem: OSError) -> None:
        self._matcher = None  # so the next attempt sends no message before the store has answered
        self._problem = problem
        for pending in self._pending:
            pending.problem = problem

    def _refuse(self, batch: list[PendingMessage], error: Exception) -> None:
        for pending in batch:
            pending.error = error
            self.discard(pending)
            pending.wake()


def _on_rolled_back(batch: list[PendingMessage]) -> None:
    for pending in batch:
        pending.open_commits_count -= 1
