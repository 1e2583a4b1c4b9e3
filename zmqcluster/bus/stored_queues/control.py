"""``QueueControl``: performs one method of ``bus.stored_queue(name)``, on the node's loop. See handle.py.

Reads are retried while the store is unreachable. A change is not repeated: if the first commit had succeeded and only
its answer was lost, the second would report that there was nothing to change.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import lru_cache, partial
from math import inf

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.stored_queues.bus_queues import queues_of
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.bus.stored_queues.retries import may_take_effect
from zmqcluster.errors import ConfigError, NoConnectionError
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.stores.queues import progress, repairs
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.definitions import backfill_step, read_scope
from zmqcluster.stores.queues.progress import MessageStatus, PageProgress, QueueCounts, examine_page
from zmqcluster.stores.queues.records import RUNNING, QueueDefinition
from zmqcluster.stores.queues.retention import knows_all_ids
from zmqcluster.stores.queues.summary import tasks_with_id
from zmqcluster.support.constants import ENQUEUE_TIMEOUT_S, QUEUE_COUNT_MAX

log = logging.getLogger("zmqcluster.bus")

MAY_TAKE_EFFECT = (
    "The message {!r} of the stored queue {!r} is cancelled, but its last attempt has timed out or lost its lease. "
    "That attempt may still take effect, or may have done so: check its result"
)
UNCONFIRMED = "{}. Some messages may have been changed, and it is safe to repeat the call"

type Operation[T] = Callable[[QueueDatabase, QueueDefinition], Awaitable[T]]

POLL_S_MIN = 0.02
POLL_S_MAX = 1.0
POLL_SHARE = 0.25  # of the time that has passed, so a short wait ends promptly and a long one is cheap
ANSWER_S = 2.0  # beyond the timeout of a join, for each of its last reads
PAGE_IDS = 1_000
UNFINISHED = ("waiting", "delayed", "running")
OUTAGE = "Bus(%r): join() of the stored queue %r cannot read its store, and keeps trying: %s"
UNKNOWN = (
    "Bus(%r): the stored queue %r does not know %s of the ids of join(), such as %r, so they count as finished. "
    "They were never enqueued, or their messages are no longer retained"
)
NEVER_HAD = (
    "join() cannot wait for {:,} of its ids, because the stored queue {!r} has never had messages with them, such as "
    "{!r}. Pass the ids that enqueue has returned, and give all programs the same store"
)
UNMATCHED = (
    "join() cannot wait for {:,} of its ids, because its queue has not matched their messages. For example, {!r} has "
    "the topic {!r}, and the stored queue {!r} has the topics {}. The messages stay in the store"
)
STOPPED = (
    "Bus(%r): join() returns before its messages have finished (%s), because a dead letter has stopped the ordered "
    "queue %r. To find the dead letter, run `%s`"
)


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
    removed_count = await repairs.cancel(database, queue, message_id)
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
        return await self._change(repairs.purge)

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


# --- join
#
# A join polls the store until a queue is finished, or until a *batch* is, which is the messages with some ids.
#
# A large batch cannot be read at every poll. The join reads all ids once, and keeps those that are still in the queue,
# in pages. It then polls only the first page that is unfinished. When it has passed the last page, it reads the
# remaining ids again, because somebody may have retried a dead letter. The total cost is therefore linear in the number
# of ids.


def poll_pause_s(waited_s: float) -> float:
    return min(max(POLL_SHARE * waited_s, POLL_S_MIN), POLL_S_MAX)


class QueueJoin:
    """One call of ``join``. Create it on the node's loop."""

    def __init__(self, queue: QueueControl, timeout_s: float) -> None:
        self._queue = queue
        self._timeout_s = timeout_s
        self._clock = asyncio.get_running_loop().time
        self._began_s = self._clock()
        self._deadline_s = self._began_s + timeout_s
        self._pages: list[list[str]] = []  # of the ids that were still in the queue at their last reading
        self._subject = f"the stored queue {queue.name!r}"

    async def wait_for_queue(self) -> QueueCounts:
        while (counts := await self._read(progress.final_counts)) is None:
            if self._is_late():
                raise self._timeout_error(await self._read(progress.capped_counts), QUEUE_COUNT_MAX)
            await self._pause()
        return counts

    async def wait_for_batch(self, ids: list[str]) -> QueueCounts:
        """``ids`` has no duplicates."""
        self._subject = f"the batch of {len(ids):,} id(s) in {self._subject}"
        self._pages = _in_pages(ids) or [[]]  # even an empty batch raises if the queue does not exist
        counts = await self._count_batch(checks_ids=True)
        while any(getattr(counts, state) for state in UNFINISHED):
            if await self._read(progress.is_stopped):
                counts = await self._count_batch()  # the queue may have stopped after the last count
                if counts.waiting or counts.delayed:
                    command = self._queue.command("--list", "failed")
                    log.warning(STOPPED, self._queue.scope, _described(counts), self._queue.name, command)
                return counts
            if self._is_late():
                raise self._timeout_error(counts)
            await self._pause()
            await self._poll_pages()
            self._pages = [ids for ids in self._pages if ids]
            counts = await self._count_batch()
        return counts

    async def _poll_pages(self) -> None:
        """Return when each page has been seen finished, the queue has stopped, or the time is over."""
        for ids in self._pages:
            while not self._is_late():
                page = await self._examine(ids)
                ids[:] = page.queued_ids
                if page.counts.keys().isdisjoint(UNFINISHED):
                    break
                if await self._read(progress.is_stopped):
                    return
                await self._pause()

    async def _count_batch(self, *, checks_ids: bool = False) -> QueueCounts:
        counts = Counter[str]()
        queued_ids: list[str] = []
        unknown_ids: list[str] = []
        unmatched: dict[str, str] = {}
        for ids in self._pages:
            page = await self._examine(ids)
            counts += page.counts
            queued_ids += page.queued_ids
            unknown_ids += page.unknown_ids
            unmatched |= page.unmatched
        self._pages = _in_pages(queued_ids)
        if unmatched and checks_ids:
            raise ConfigError(await self._read(partial(self._unmatched_text, unmatched)))
        if unknown_ids and checks_ids:
            if await self._read(knows_all_ids):
                raise ConfigError(NEVER_HAD.format(len(unknown_ids), self._queue.name, unknown_ids[0]))
            log.warning(UNKNOWN, self._queue.scope, self._queue.name, f"{len(unknown_ids):,}", unknown_ids[0])
        return QueueCounts._make(counts[state] for state in QueueCounts._fields)

    async def _unmatched_text(self, unmatched: dict[str, str], _: QueueDatabase, queue: QueueDefinition) -> str:
        message_id, topic = next(iter(unmatched.items()))
        return UNMATCHED.format(len(unmatched), message_id, topic, queue.name, list(queue.topics))

    async def _examine(self, ids: list[str]) -> PageProgress:
        return await self._read(partial(examine_page, ids=ids, matches=matches))

    async def _read[T](self, operation: Operation[T]) -> T:
        """Keep trying during an outage. Raises TimeoutError if the store does not answer in time."""
        limit_s = max(self._deadline_s - self._clock(), 0) + ANSWER_S
        with suppress(TimeoutError):
            async with asyncio.timeout(None if limit_s == inf else limit_s):
                while True:
                    try:
                        return await self._queue.read(operation)
                    except NoConnectionError:
                        log.warning(OUTAGE, self._queue.scope, self._queue.name, self._queue.problem)
                    await self._pause()
        problem = self._queue.problem or "it does not answer"
        raise TimeoutError(f"{self._not_finished()}. Its store cannot be read: {problem}")

    def _is_late(self) -> bool:
        return self._clock() >= self._deadline_s

    async def _pause(self) -> None:
        now_s = self._clock()
        await asyncio.sleep(min(poll_pause_s(now_s - self._began_s), max(self._deadline_s - now_s, 0.001)))

    def _not_finished(self) -> str:
        return f"{self._subject} has not finished within {self._timeout_s:g} s"

    def _timeout_error(self, counts: QueueCounts, count_max: float = inf) -> TimeoutError:
        # A delayed message is the least expected reason for a long wait.
        state = "delayed" if counts.delayed else "waiting" if counts.waiting else "running"
        command = self._queue.command("--list", state)
        return TimeoutError(
            f"{self._not_finished()}: {_described(counts, count_max)}. To see the {state} messages, run `{command}`"
        )


def _in_pages(ids: list[str]) -> list[list[str]]:
    return [ids[start : start + PAGE_IDS] for start in range(0, len(ids), PAGE_IDS)]


def _described(counts: QueueCounts, count_max: float = inf) -> str:
    return ", ".join(
        f"{'at least ' if count >= count_max else ''}{count:,} {state}" for state, count in counts._asdict().items()
    )
