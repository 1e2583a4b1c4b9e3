"""``QueueControl``: performs one method of ``bus.stored_queue(name)``, on the node's loop. See handle.py.

Reads are retried while the store is unreachable. A change is not repeated: if the first commit had succeeded and only
its answer was lost, the second would report that there was nothing to change.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import lru_cache, partial

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.stored_queues.bus_queues import queues_of
from zmqcluster.bus.stored_queues.error_text import may_take_effect
from zmqcluster.bus.stored_queues.joining import Operation, QueueJoin, poll_pause_s
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.errors import ConfigError, NoConnectionError
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.stores.queues import cancelling, progress, repairs
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.definitions import backfill_step, read_scope
from zmqcluster.stores.queues.progress import MessageStatus, QueueCounts
from zmqcluster.stores.queues.records import RUNNING, QueueDefinition
from zmqcluster.stores.queues.summary import tasks_with_id
from zmqcluster.support.constants import ENQUEUE_TIMEOUT_S

log = logging.getLogger("zmqcluster.bus")


MAY_TAKE_EFFECT = (
    "The message {!r} of the stored queue {!r} is cancelled, but its last attempt has timed out or lost its lease. "
    "That attempt may still take effect, or may have done so: check its result"
)
UNCONFIRMED = "{}. Some messages may have been changed, and it is safe to repeat the call"


async def finish_backfill(database: QueueDatabase, queue: QueueDefinition) -> None:
    """Give a new queue its earlier messages, which would otherwise be missed by a count or return after a purge."""

    @lru_cache(1024)
    def has_topic(topic: str) -> bool:
        return any(matches(pattern, topic) for pattern in queue.topics)

    while await backfill_step(database, queue, has_topic):
        pass


async def cancel_and_warn(
    database: QueueDatabase, queue: QueueDefinition, message_id: str, warn: Callable[[str], object]
) -> int:
    """Return the number of removed messages. Warn if the last attempt of one may still take effect."""
    errors = [task.error for task in await tasks_with_id(database, queue, message_id) if task.state != RUNNING]
    removed_count = await cancelling.cancel(database, queue, message_id)
    has_just_ended = removed_count > len(errors)  # an attempt has ended between the two transactions, for any reason
    if removed_count and (has_just_ended or any(map(may_take_effect, errors))):
        warn(MAY_TAKE_EFFECT.format(message_id, queue.name))
    return removed_count


class QueueControl:
    """Create it in any thread, for a single call."""

    def __init__(self, attachment: BusAttachment, name: str) -> None:
        self._attachment = attachment
        self.scope = attachment.scope
        self.name = name
        self.problem = ""  # why the last read has failed

    @property
    def _queues(self) -> NodeQueues:
        """Raises UsageError once the Bus is closed, which ends a wait."""
        return queues_of(self._attachment).of_node

    async def counts(self) -> QueueCounts:
        return await self.read(progress.exact_counts)

    async def status(self, message_id: str) -> MessageStatus | None:
        return await self.read(partial(progress.status_of, message_id=message_id))

    async def cancel(self, message_id: str) -> bool:
        return await self._change(partial(cancel_and_warn, message_id=message_id, warn=partial(log.warning, "%s"))) > 0

    async def retry(self, message_id: str) -> bool:
        return await self._change(partial(repairs.retry, message_id=message_id)) > 0

    async def purge(self) -> int:
        return await self._change(cancelling.purge)

    async def join(self, timeout_s: float, ids: list[str] | None) -> QueueCounts:
        join = QueueJoin(self, timeout_s)
        return await (join.wait_for_queue() if ids is None else join.wait_for_batch(ids))

    def command(self, *options: str) -> str:
        """Return the command ``queues`` for this queue."""
        return self._queues.store.command(f"--scope={self.scope}", f"--queue={self.name}", *options)

    async def _change(self, operation: Operation[int]) -> int:
        queue = await self.read(_definition)
        queues = self._queues
        try:
            changed_count = await operation(queues.store.synced, queue)
        except OSError as problem:
            raise NoConnectionError(repr(queues.store), UNCONFIRMED.format(problem)) from None
        if changed_count:
            queues.wakeups.seek_consumers(self.scope)
            queues.wakeups.wake([queue.id])  # a retry is due, or an ordered queue can go on
        return changed_count

    async def read[T](self, operation: Operation[T]) -> T:
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while True:
            queues = self._queues
            try:
                result = await operation(queues.store.synced, await self._find_queue(queues))
            except OSError as problem:
                self.problem = str(problem)
            else:
                self.problem = ""
                return result
            if clock() - began_s >= ENQUEUE_TIMEOUT_S:
                raise NoConnectionError(repr(queues.store), self.problem)
            await asyncio.sleep(poll_pause_s(clock() - began_s))

    async def _find_queue(self, queues: NodeQueues) -> QueueDefinition:
        stored: dict[str, QueueDefinition] = {}
        if await queues.store.open(may_migrate=False):
            await queues.open(self.scope)
            _, definitions = await read_scope(queues.store.synced, self.scope)
            stored = {name: queue for name, queue in definitions.items() if queue.topics}  # the others are deleted
        if self.name not in stored:
            existing = ", ".join(map(repr, sorted(stored))) or "none"
            raise ConfigError(
                f"Bus({self.scope!r}) has no stored queue {self.name!r} in {queues.store!r}. It has {existing:.1000}."
                f" A queue is created by its first consume(..., queue={self.name!r})"
            )
        await finish_backfill(queues.store.synced, stored[self.name])
        return stored[self.name]


async def _definition(_: QueueDatabase, queue: QueueDefinition) -> QueueDefinition:
    return queue
