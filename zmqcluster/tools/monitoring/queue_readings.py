"""``QueueReadings``: a node's last count of the stored queues in its store, for the dashboard and Prometheus.

There is no timer: a reader asks for the next count, so a node that nobody watches reads and imports nothing. Any node
with a Bus and a SQL store counts, also before its first ``enqueue``, because all members may be down.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any

from zmqcluster.core import STATE_WRITER, hash64
from zmqcluster.runtime.broadcasts.addressing import ADDRESSING
from zmqcluster.runtime.node import Node
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.traffic.node_counts import ROWS_MAX, brief, scopes_of
from zmqcluster.tools.monitoring.traffic.stored_queues import CountedQueue, QueueReport, StoreCounts
from zmqcluster.tools.monitoring.worker_counts import directories
lazy from zmqcluster.stores.queues import summary
lazy from zmqcluster.stores.queues.store import QueueStore
lazy from zmqcluster.stores.store import Store

CACHED_S = 10.0
LATE_S = 10.0  # a count that takes longer is reported as a problem

READINGS: NodeKey[QueueReadings] = NodeKey("monitoring.queue_readings")
NODE_QUEUES: NodeKey[Any] = NodeKey("bus.stored_queues")  # the NodeQueues of bus/, which lies in a higher layer
ENQUEUED: NodeKey[set[tuple[str, str]] | None] = NodeKey("bus.enqueued_topics")  # see there


def may_have_queues(node: Node) -> bool:
    """Any thread may call it, and the next two functions."""
    node_local = node.scheduler.node_local
    has_bus = ADDRESSING in node_local and bool(node_local[ADDRESSING].addressees)
    return NODE_QUEUES in node_local or (has_bus and hasattr(node.store, "queue_database"))


def store_use(node: Node) -> tuple[int, bool]:
    """Return a hash of the address of its store, and whether it has used stored queues. It opens no connection."""
    return hash64(repr(node.store)), NODE_QUEUES in node.scheduler.node_local


def store_file(node: Node) -> str | None:
    """Return the path of its store, if that is a file. The address of a database may need a password to be of use."""
    path = getattr(node.store, "path", None)
    return encodable(str(path)) if isinstance(path, Path) else None


def surveys_any_kind(node: Node) -> bool:
    """Whether it counts all jobs and mail of its store. That starts the state writer, which a mere Bus is spared."""
    has_workers = STATE_WRITER in node.scheduler.node_local or bool(directories(node.scheduler))
    return hasattr(node.store, "letters") and (has_workers or not may_have_queues(node))


def queue_readings(node: Node) -> QueueReadings:
    return node.scheduler.node_local.setdefault(READINGS, QueueReadings(node))


def enqueued_topics(node: Node) -> list[tuple[str, str]] | None:
    """Return the topics that it has ever enqueued, each after its scope; None if they are too many."""
    topics = node.scheduler.node_local.get(ENQUEUED, set())
    return None if topics is None else sorted((scope, brief(topic)) for scope, topic in topics)


def members_of(node: Node) -> Counter[tuple[str, str]]:
    """Return the number of this node's members, by scope and queue."""
    return Counter((each.definition.scope, each.definition.name) for each in _consumers(node))


def consumer_reports(node: Node) -> list[tuple[Any, ...]]:
    """Return the fields of a ``ConsumerReport`` for each consumer. Plain tuples are readable by every release."""
    reports = []
    for consumer in _consumers(node)[:ROWS_MAX]:
        is_failing, rates, running = consumer.activity()
        topics = [(brief(each), rates.get(each, 0.0), running.get(each, 0)) for each in rates.keys() | running.keys()]
        reports.append((consumer.definition.scope, consumer.definition.name, is_failing, sorted(topics)[:ROWS_MAX]))
    return reports


def _consumers(node: Node) -> list[Any]:
    handlers = [each for scope in scopes_of(node, ROWS_MAX) for each in scope.background_calls()]
    return [each for each in handlers if hasattr(each, "definition")]


class QueueReadings:
    """The counts of one node, of its own store or of another ``store``.

    Attributes:
        last: None before the first count, and after one has failed.
        delayed: The scope, the name and the number of delayed messages of each queue of ``last``. They are kept apart,
            because the fields of a ``CountedQueue`` are part of the wire format.
    """

    def __init__(self, node: Node, store: Store | None = None) -> None:
        self.last: StoreCounts | None = None
        self.delayed: list[tuple[str, str, int]] = []
        self._node = node
        self._other_store = store
        self._loop = node.scheduler.loop
        self._problem = ""
        self._ended_s = -inf
        self._wanted_s = inf  # the beginning of the first count since the last one that has succeeded
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    @property
    def late_s(self) -> float:
        """For how long the next count has been running or failing."""
        return max(0.0, self._loop.time() - self._wanted_s)

    def refresh_soon(self) -> None:
        """Begin the next count if it is due. Any thread may call it."""
        with suppress(RuntimeError):  # the loop has just been closed
            self._loop.call_soon_threadsafe(self._start)

    def expire(self) -> None:
        """Let the next report count again."""
        self._ended_s = -inf

    async def report(self, wait_s: float) -> QueueReport:
        """Wait so long for a count that is due."""
        self._start()
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._is_idle.wait()
        age_s = self._loop.time() - self._ended_s
        counts = self.last if age_s <= CACHED_S + LATE_S else None
        problem = self._problem or ("the store does not answer" if self.late_s > LATE_S else "")
        shared = self._shared_store()
        members = tuple(members_of(self._node)) if self._other_store is None else ()
        return QueueReport(counts, age_s, problem, shared.identity if shared else "", members)

    def _shared_store(self) -> QueueStore | None:
        queues = self._node.scheduler.node_local.get(NODE_QUEUES)
        return None if queues is None or self._other_store is not None else queues.store

    def _start(self) -> None:
        now_s = self._loop.time()
        if self._is_idle.is_set() and now_s >= self._ended_s + CACHED_S and not self._node.scheduler.has_left:
            self._is_idle.clear()
            self._wanted_s = min(self._wanted_s, now_s)
            self._node.scheduler.spawn(self._refresh())

    async def _refresh(self) -> None:
        try:
            self.last, self.delayed = await self._read()
        except Exception as error:
            self.last = None
            self._problem = brief(masked_text(f"{type(error).__name__}: {error}"))
        else:
            self._problem = ""
            self._wanted_s = inf
        finally:
            self._ended_s = self._loop.time()
            self._is_idle.set()

    async def _read(self) -> tuple[StoreCounts, list[tuple[str, str, int]]]:
        store = self._shared_store() or QueueStore(self._other_store or self._node.store)
        try:
            return await _count(store, shows_values=self._node.inspect_values)
        finally:
            if store is not self._shared_store():  # also if its last Bus has closed meanwhile
                await store.close()


async def _count(store: QueueStore, *, shows_values: bool) -> tuple[StoreCounts, list[tuple[str, str, int]]]:
    if not await store.open(may_migrate=False):
        return StoreCounts("", (), 0, ()), []
    queues = []
    delayed = []
    for queue in await summary.all_queues(store.synced):
        counts = await summary.count_queue(store.synced, queue)
        failed = await summary.tasks_with_errors(store.synced, queue, 1) if counts.failed else []
        line = failed[0].error_line if failed else ""
        error = brief(line) if shows_values else _class_of(line)
        queues.append(CountedQueue(*queue, counts.waiting, counts.running, counts.failed, counts.oldest_s, error))
        delayed.append((queue.scope, queue.name, counts.delayed))
    unmatched = await summary.count_unmatched(store.synced)
    return StoreCounts(store.identity, tuple(queues), unmatched.total, tuple(unmatched.topics)), delayed


def _class_of(error_line: str) -> str:
    """The text of an exception may quote a value."""
    name = error_line.partition(":")[0].rpartition(".")[2]
    return brief(name) if name.isidentifier() else ""
