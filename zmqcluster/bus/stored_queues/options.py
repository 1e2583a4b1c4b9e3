"""``ConsumerOptions``: the checked arguments of ``consume``, and the creation of the queue that they describe."""

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable
from functools import lru_cache, partial
from typing import Any

from zmqcluster.bus.checks import check_callback, check_flag, checked_filters, checked_name, checked_timeout
from zmqcluster.bus.message import Message
from zmqcluster.bus.stored_queues.enqueue import storable_ms
from zmqcluster.bus.stored_queues.group_commit import QueueMatcher
from zmqcluster.bus.stored_queues.message_ids import check_storable
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.bus.values import Decoder
from zmqcluster.errors import ConfigError, NoConnectionError
from zmqcluster.runtime.backoff import RetryOn, check_retry_on, retry_pause_s
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.definitions import backfill_step, create_queue, read_scope, waiting_count
from zmqcluster.stores.queues.records import QueueDefinition
from zmqcluster.stores.queues.repairs import matched_topics, release_name, repeated_times
from zmqcluster.stores.queues.store import QueueStore
from zmqcluster.support.constants import ENQUEUE_TIMEOUT_S

log = logging.getLogger("zmqcluster.bus")


BACKFILLED = "Bus(%r): the new queue %r begins with the messages that were enqueued earlier: %d"
DELETED = (
    "the stored queue {!r} was deleted, and creating it again would repeat the retained messages that it has handled. "
    "To get those messages again, use another name. To get only later messages, pass past_s=0, or run: {}"
)


class ConsumerOptions:
    """Raises ConfigError for a bad argument."""

    def __init__(
        self,
        scope: str,
        topic: object,
        function: Callable[[Message[Any]], object],
        kind: Any,
        queue: object,
        ordered: bool,
        concurrency: int,
        retries: int,
        retry_on: RetryOn,
        timeout_s: object,
        past_s: object,
    ) -> None:
        topics = sorted(each.text for each in checked_filters(topic, "bus.consume({!r}, ...)"))
        queue = checked_name(queue, "the name of a queue")
        check_storable(scope, queue, *topics)
        check_callback(function, "consume", ("message",))
        check_flag(ordered, "ordered")
        if type(concurrency) is not int or concurrency < 1:
            raise ConfigError(f"concurrency is a number of messages, at least 1, not {concurrency!r:.100}")
        if ordered and concurrency > 1:
            raise ConfigError("an ordered queue runs one message at a time: leave out ordered or concurrency")
        if type(retries) is not int or retries < 0:
            raise ConfigError(f"retries is the number of attempts after the first, at least 0, not {retries!r:.100}")
        check_retry_on(retry_on)
        self.timeout_s = checked_timeout(timeout_s)
        if not self.timeout_s:
            raise ConfigError("timeout_s=0 would fail each message: give some seconds, or None for no limit")
        self.definition = QueueDefinition(scope, queue, tuple(topics), ordered)
        self.function = function
        self.is_async = inspect.iscoroutinefunction(function)
        self.decoder = Decoder(kind)
        self.concurrency = concurrency
        self.retries = retries
        self.retry_on = retry_on
        self._past_ms = storable_ms(checked_timeout(past_s, "past_s"))

    async def store_queue(self, queues: NodeQueues) -> None:
        """Return when the queue exists, and has the earlier messages. Raises ConfigError and NoConnectionError."""
        wanted = self.definition
        database = queues.store.synced
        await _retried(queues, lambda: queues.open(wanted.scope))
        stored = await _retried(queues, lambda: create_queue(database, wanted, self._past_ms))
        matches = _topic_check(wanted)
        if not stored.topics:
            await self._refuse_repetition(queues, matches)
            await _retried(queues, lambda: release_name(database, wanted))
            stored = await _retried(queues, lambda: create_queue(database, wanted, self._past_ms))
        if stored != wanted:
            raise ConfigError(_difference(stored, wanted, queues.store))
        is_new = False
        while await _retried(queues, lambda: backfill_step(database, wanted, matches)):
            is_new = True
        if is_new and (count := await _retried(queues, lambda: waiting_count(database, wanted))):
            log.warning(BACKFILLED, wanted.scope, wanted.name, count)

    async def _refuse_repetition(self, queues: NodeQueues, matches: Callable[[str], bool]) -> None:
        """Raise ConfigError if the queue would begin with a message that its deleted predecessor may have handled.

        Each page has its own time limit, because the search may have to read all messages of a large store.
        """
        wanted = self.definition
        database = queues.store.synced
        times_ms = await _retried(queues, lambda: repeated_times(database, wanted, self._past_ms))
        after = 0
        while times_ms:
            topics, after = await _retried(queues, partial(matched_topics, database, wanted.scope, times_ms, after))
            if any(map(matches, topics)):
                raise ConfigError(DELETED.format(wanted.name, _change_command(wanted, queues.store)))
            if not after:
                return


async def continue_backfill(database: QueueDatabase, queue: QueueDefinition) -> bool:
    """Run a step of a backfill that was left unfinished, as in a restored backup. Return whether the queue exists."""
    _, definitions = await read_scope(database, queue.scope)
    stored = definitions.get(queue.name)
    if stored is None or not stored.topics:
        return False
    await backfill_step(database, stored, _topic_check(stored))
    return True


def _topic_check(queue: QueueDefinition) -> Callable[[str], bool]:
    matcher = QueueMatcher([queue])
    return lru_cache(1024)(lambda topic: bool(matcher.matching(topic)))


async def _retried[T](queues: NodeQueues, step: Callable[[], Awaitable[T]]) -> T:
    cause = f"it has not answered within {ENQUEUE_TIMEOUT_S:g} s"
    failed_count = 0
    try:
        async with asyncio.timeout(ENQUEUE_TIMEOUT_S):
            while True:
                try:
                    return await step()
                except OSError as problem:
                    cause = str(problem)
                failed_count += 1
                await asyncio.sleep(retry_pause_s(failed_count))
    except TimeoutError:
        raise NoConnectionError(repr(queues.store), f"{cause}. No member was started") from None


def _change_command(wanted: QueueDefinition, store: QueueStore) -> str:
    change = [f"--topic={topic}" for topic in wanted.topics] + ["--ordered" if wanted.is_ordered else "--no-ordered"]
    return store.command(f"--scope={wanted.scope}", f"--queue={wanted.name}", *change)


def _difference(stored: QueueDefinition, wanted: QueueDefinition, store: QueueStore) -> str:
    return (
        f"the queue {stored.name!r} is stored with the topics {list(stored.topics)} and ordered={stored.is_ordered}, "
        f"not {list(wanted.topics)} and ordered={wanted.is_ordered}. Use another name for a further queue, or change "
        f"this one for later messages: {_change_command(wanted, store)}"
    )
