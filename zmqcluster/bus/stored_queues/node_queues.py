"""``NodeQueues``: what the Buses of one node share for their stored queues. It ends with the last that has used it."""

import asyncio
import logging
from collections.abc import Hashable, Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from zmqcluster.bus.lifecycle.own_node import has_addresses
from zmqcluster.bus.stored_queues.throttle import FetchThrottle, QueuePause
from zmqcluster.bus.stored_queues.wakeups import Wakeups
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.store_notes import note_store
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.queues.retention import delete_step
from zmqcluster.stores.queues.store import QueueStore
from zmqcluster.stores.sql_store import SqlStore
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import FailureLimit, RateLimit

log = logging.getLogger("zmqcluster.bus")

NODE_QUEUES: NodeKey[NodeQueues] = NodeKey("bus.stored_queues")
# Scopes with topics, by which the tools tell ``enqueue`` from ``publish``; None once they were too many.
ENQUEUED: NodeKey[set[tuple[str, str]] | None] = NodeKey("bus.enqueued_topics")
ENQUEUED_MAX = 100
RECORDS_MAX = 1_000
REPEATS_MAX = 3  # the failures of one kind that a consumer logs in a minute
REST_FACTOR = 4  # after each step of the deletion, the store is left to others for so much longer
NOT_DELETED = "the expired messages of stored queues are not deleted, which is tried again later: %s"


class FailureRecord(NamedTuple):
    """What a consumer remembers of its failures."""

    throttle: FetchThrottle
    log_limit: FailureLimit


def acquire_queues() -> NodeQueues:
    """Return those of the current node, until ``release``. Raises ConfigError if its store cannot have queues."""
    node_local = node().scheduler.node_local
    if NODE_QUEUES not in node_local:
        node_local[NODE_QUEUES] = NodeQueues()
    queues = node_local[NODE_QUEUES]
    queues.users_count += 1
    return queues


class NodeQueues:
    """All of it runs on the node's loop."""

    def __init__(self) -> None:
        self.node = node()
        self.store = QueueStore(self.node.store)
        self.wakeups = Wakeups(self.node, self.store)
        self.users_count = 0
        self._pauses: dict[int, QueuePause] = {}
        self._records: dict[tuple[int, Hashable], FailureRecord] = {}  # the least recently started first
        self._deleting: asyncio.Task[None] | None = None
        self._warnings = RateLimit()
        if self.node.is_of_bus and not has_addresses(self.node):
            self.node._expect_no_peer()  # programs that share a store need not run at the same time

    async def open(self, scope: str) -> None:
        """Idempotent. Raises OSError and ConfigError."""
        was_open = bool(self.store.identity)
        await self.store.open()
        if not was_open:
            self._note_store()
        self.wakeups.add_scope(scope)

    def _note_store(self) -> None:
        """Let the tools find the store when no program has it any more."""
        node, store = self.node, self.node.store
        if self.store.identity and isinstance(store, SqlStore):
            file = str(getattr(store, "path", ""))
            with suppress(ConfigError):  # no run directory is left
                note_store(node.run_directories(), node.cluster, self.store.identity, file, node.name)

    async def release(self) -> None:
        self.users_count -= 1
        if self.users_count:
            return
        self.node.scheduler.node_local.pop(NODE_QUEUES, None)
        self._note_store()
        self.wakeups.close()
        if self._deleting is not None:
            self._deleting.cancel()
        await self.store.close()

    def record_for(self, queue: int, server_identity: Hashable | None, consumer_name: str) -> FailureRecord:
        """Return the record for a new consumer. A server that registers its own method keeps it across restarts."""
        pause = self._pauses.setdefault(queue, QueuePause())
        throttle = FetchThrottle(pause, partial(self.wakeups.has_other_consumer, queue))
        new = FailureRecord(throttle, FailureLimit(consumer_name, REPEATS_MAX, asyncio.get_running_loop()))
        if server_identity is None:
            return new
        key = (queue, server_identity)
        record = self._records[key] = self._records.pop(key, new)
        if len(self._records) > RECORDS_MAX:
            del self._records[next(iter(self._records))]
        return record

    def note_enqueued(self, scope: str, topics: Iterable[str]) -> None:
        node_local = self.node.scheduler.node_local
        known = node_local.setdefault(ENQUEUED, set())
        if known is not None:
            known.update((scope, topic) for topic in topics)
            if len(known) > ENQUEUED_MAX:
                node_local[ENQUEUED] = None

    def delete_expired(self) -> None:
        """Begin to delete the expired messages of all scopes, unless that is under way."""
        if self._deleting is None or self._deleting.done():
            self._deleting = asyncio.create_task(self._delete_in_steps())

    async def _delete_in_steps(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            began_s = loop.time()
            from_ms: int | None = 0
            while (from_ms := await delete_step(self.store.synced, from_ms or 0)) is not None:
                await asyncio.sleep(REST_FACTOR * (loop.time() - began_s))
                began_s = loop.time()
        except (OSError, ConfigError) as problem:
            if self._warnings.allows(NOT_DELETED, int(loop.time() * 1000)):
                log.warning(NOT_DELETED, problem)
