"""``QueueControl``: performs one method of ``bus.stored_queue(name)``, on the node's loop. See handle.py.

Reads are retried while the store is unreachable. A change is not repeated: if the first commit had succeeded and only
its answer was lost, the second would report that there was nothing to change.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import lru_cache, partial
from math import inf
from typing import TypeVar

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.stored_queues.bus_queues import queues_of
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.errors import ConfigError, NoConnectionError
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.stores.queues import cancelling, progress, repairs
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.definitions import backfill_step, read_scope
from zmqcluster.stores.queues.progress import MessageStatus, QueueCounts
from zmqcluster.stores.queues.records import QueueDefinition
from zmqcluster.support.constants import ENQUEUE_TIMEOUT_S

__all__ = ["QueueControl", "finish_backfill"]

log = logging.getLogger("zmqcluster.bus")

T = TypeVar("T")
Operation = Callable[[QueueDatabase, QueueDefinition], Awaitable[T]]

POLL_S_MIN = 0.02
POLL_S_MAX = 1.0
POLL_SHARE = 0.25  # of the time that has passed, so a short wait ends promptly and a long one is cheap
ANSWER_S = 2.0  # beyond the timeout of a join, for its last look at the store
UNCONFIRMED = "{}. Some messages may have been changed, and it is safe to repeat the call"
OUTAGE = "Bus(%r): join() of the stored queue %r cannot read its store, and keeps trying: %s"


async def finish_backfill(database: QueueDatabase, queue: QueueDefinition) -> None:
    """Give a new queue its earlier messages, which would otherwise be missed by a count or return after a purge."""

    @lru_cache(1024)
    def has_topic(topic: str) -> bool:
        return any(matches(pattern, topic) for pattern in queue.topics)

    while await backfill_step(database, queue, has_topic):
        pass


class QueueControl:
    """Create it in any thread, for a single call."""

    def __init__(self, attachment: BusAttachment, name: str) -> None:
        self._attachment = attachment
        self._scope = attachment.scope
        self._name = name
        self._problem = ""  # why the last read has failed

    @property
    def _queues(self) -> NodeQueues:
        """Raises UsageError once the Bus is closed, which ends a wait."""
        return queues_of(self._attachment).of_node

    async def counts(self) -> QueueCounts:
        return await self._read(progress.exact_counts)

    async def status(self, message_id: str) -> MessageStatus | None:
        return await self._read(partial(progress.status_of, message_id=message_id))

    async def cancel(self, message_id: str) -> bool:
        return await self._change(partial(cancelling.cancel, message_id=message_id)) > 0

    async def retry(self, message_id: str) -> bool:
        return await self._change(partial(repairs.retry, message_id=message_id)) > 0

    async def purge(self) -> int:
        return await self._change(cancelling.purge)

    async def join(self, timeout_s: float) -> QueueCounts:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if timeout_s == inf else timeout_s + ANSWER_S):
                if (counts := await self._poll_until_finished(timeout_s)) is not None:
                    return counts
        cause = f". Its store cannot be read: {self._problem}" if self._problem else ""
        raise TimeoutError(f"the stored queue {self._name!r} has not finished within {timeout_s:g} s{cause}")

    async def _poll_until_finished(self, timeout_s: float) -> QueueCounts | None:
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while True:
            try:
                if (counts := await self._read(progress.final_counts)) is not None:
                    return counts
            except NoConnectionError:
                log.warning(OUTAGE, self._scope, self._name, self._problem)
            waited_s = clock() - began_s
            if waited_s >= timeout_s:
                return None
            await asyncio.sleep(min(_poll_pause_s(waited_s), max(timeout_s - waited_s, 0.001)))

    async def _change(self, operation: Operation[int]) -> int:
        queue = await self._read(_definition)
        queues = self._queues
        try:
            changed_count = await operation(queues.store.synced, queue)
        except OSError as problem:
            raise NoConnectionError(repr(queues.store), UNCONFIRMED.format(problem)) from None
        if changed_count:
            queues.wakeups.wake([queue.id])  # a retry is due, or an ordered queue can go on
        return changed_count

    async def _read(self, operation: Operation[T]) -> T:
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while True:
            queues = self._queues
            try:
                result = await operation(queues.store.synced, await self._find_queue(queues))
            except OSError as problem:
                self._problem = str(problem)
            else:
                self._problem = ""
                return result
            if clock() - began_s >= ENQUEUE_TIMEOUT_S:
                raise NoConnectionError(repr(queues.store), self._problem)
            await asyncio.sleep(_poll_pause_s(clock() - began_s))

    async def _find_queue(self, queues: NodeQueues) -> QueueDefinition:
        stored: dict[str, QueueDefinition] = {}
        if await queues.store.open(may_migrate=False):
            await queues.open(self._scope)
            _, stored = await read_scope(queues.store.synced, self._scope)
        if self._name not in stored:
            existing = ", ".join(map(repr, sorted(stored))) or "none"
            raise ConfigError(
                f"Bus({self._scope!r}) has no stored queue {self._name!r} in {queues.store!r}. It has {existing:.1000}."
                f" A queue is created by its first consume(..., queue={self._name!r})"
            )
        await finish_backfill(queues.store.synced, stored[self._name])
        return stored[self._name]


def _poll_pause_s(waited_s: float) -> float:
    return min(max(POLL_SHARE * waited_s, POLL_S_MIN), POLL_S_MAX)


async def _definition(_: QueueDatabase, queue: QueueDefinition) -> QueueDefinition:
    return queue
