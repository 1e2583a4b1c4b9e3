"""StoreQueries: the queue of a node's queries, which the committer sends between its commits.

A *query* is any read of the store but that of a state, such as a page of rows or of an inbox. A *request* is a method
of the store that takes a list of queries, and returns an answer for each.

    ask, add ──> waiting ──take, before a commit──> selected ──answer, after it──> each query's receiver

The node's own recurring query is that of the store's *stage*, which says how far the schema is migrated: see
``StoreStage`` and stores/migrations.py.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from zmqcluster.durable.commit.store_requests import LockedChanges, Request, StoreRequests, key_of
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Store

Read = tuple[Request[Any, Any], list[Any]]  # a request that changes nothing, and its rows

POLL_S = 30.0  # the time between two reads of the stage of a store that lacks the tables of rows and mail


class AnswerReceiver[T](Protocol):
    """Waits for one answer of the store: an ``asyncio.Future``, or a cheaper equivalent."""

    def done(self) -> bool: ...

    def set_result(self, result: T, /) -> None: ...

    def set_exception(self, error: BaseException, /) -> None: ...


Waiting = dict[Request[Any, Any], list[tuple[Any, AnswerReceiver[Any]]]]


class StoreQueries:
    """The waiting queries of a node. All queries for one function of the store go out in one request.

    The committer sends them between its commits. A query therefore sees each change that was settled before it was
    asked, and no commit of this node is in flight while it runs.

    Args:
        wake: tells the committer that a query waits.
        count_max: the most queries in one request.
        shared_reads: the requests that are sent at the same moment, because they then share a round trip.
    """

    def __init__(
        self,
        requests: StoreRequests,
        locked: LockedChanges,
        wake: Callable[[], None],
        count_max: int,
        shared_reads: Sequence[Request[Any, Any]] = (),
    ) -> None:
        self.shared_reads = shared_reads
        self._requests = requests
        self._locked = locked
        self._wake = wake
        self._count_max = count_max
        self._waiting: Waiting = {}
        self._taken: Waiting = {}
        self.is_answering = False  # if not, each unanswered query will see all that is committed now

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting or self._taken)

    def ask[R, T](self, request: Request[R, T], query: R) -> asyncio.Future[T]:
        """Return a future of what ``request``, a method of the store, answers to ``query``. It waits out an outage."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self.add(request, query, answer)
        return answer

    def add[R, T](self, request: Request[R, T], query: R, answer: AnswerReceiver[T]) -> None:
        """As ``ask``, with a receiver in place of the future."""
        if not answer.done():
            self._waiting.setdefault(request, []).append((query, answer))
            self._wake()

    def take(self) -> None:
        """Select the queries that ``answer`` sends. Those that are asked later wait for the commit after that."""
        waiting = self._waiting
        self._waiting = {}
        for request, queries in waiting.items():
            self._taken.setdefault(request, []).extend(queries)

    async def answer(self) -> None:
        """Send the selected queries. If this is interrupted, the next call sends those that have no answer."""
        if self.shared_reads and len(self._taken) > 1:
            await self.answer_together([])
        self.is_answering = True
        for request, queries in self._taken.items():
            if self._locked:
                queries[:] = [each for each in queries if not self._defers(request, *each)]
            for first in range(0, len(queries), self._count_max):
                part = [each for each in queries[first : first + self._count_max] if not each[1].done()]
                if part:
                    await self._send(request, part)
        self._taken = {}
        self.is_answering = False

    async def answer_together(self, reads: list[Read]) -> list[list[Any] | None]:
        """Try ``reads`` in one round trip with the selected queries that can share it. See ``try_together``.

        Return the answers to ``reads``. The queries that get none are left to ``answer``.
        """
        parts: Waiting = {}
        for request in filter(self._taken.__contains__, self.shared_reads):
            queries = self._taken[request]
            queries[:] = [each for each in queries if not each[1].done() and not self._defers(request, *each)]
            if queries:
                parts[request] = queries[: self._count_max]
        if len(reads) + len(parts) < 2:
            return [None] * len(reads)
        own_reads = [(request, [query for query, _ in part]) for request, part in parts.items()]
        self.is_answering = bool(parts)
        answers = await self._requests.try_together(reads + own_reads)
        for (request, part), results in zip(parts.items(), answers[len(reads) :], strict=True):
            if results is not None:
                del self._taken[request][: len(part)]
                _hand_out(part, results)
        self.is_answering = False
        return answers[: len(reads)]

    def _defers[R, T](self, request: Request[R, T], query: R, answer: AnswerReceiver[T]) -> bool:
        """Return whether a query must wait for a locked change of its server. If so, it is added again later."""
        return self._locked.defers(key_of(query), partial(self.add, request, query, answer))

    async def _send[R, T](self, request: Request[R, T], queries: list[tuple[R, AnswerReceiver[T]]]) -> None:
        _hand_out(queries, await self._requests.ask(request, [query for query, _ in queries]))


def _hand_out[R, T](queries: list[tuple[R, AnswerReceiver[T]]], results: list[T | Exception]) -> None:
    for (_, answer), result in zip(queries, results, strict=True):
        if answer.done():
            continue  # the process that has asked was cancelled
        if isinstance(result, Exception):
            answer.set_exception(result)
        else:
            answer.set_result(result)


class StoreStage:
    """How far the node's store is migrated, as the node has last read it.

    Attributes:
        may_have_rows: the store is of a kind that has rows, even if its tables are missing.
    """

    def __init__(self, store: Store, queries: StoreQueries, now_s: Callable[[], float]) -> None:
        self.present = Stage.NO_ROWS
        self._store = store if isinstance(store, RowStore) else None
        self.may_have_rows = self._store is not None
        self._queries = queries
        self._now_s = now_s
        self._polled_s = now_s()

    async def update(self, requests: list[None]) -> list[Stage]:
        """Read the stage. This is a request to the store, for the state writer."""
        if self._store is not None:
            self.present = await self._store.stage()
        return [self.present] * len(requests)

    async def has_rows(self) -> bool:
        """Whether the store has the tables of rows and mail. If that is not known yet, wait until it has been read."""
        if self.present is Stage.NO_ROWS:
            await self._queries.ask(self._update_if_no_rows, None)
        return self.present is not Stage.NO_ROWS

    async def _update_if_no_rows(self, requests: list[None]) -> list[Stage]:
        return await self.update(requests) if self.present is Stage.NO_ROWS else [self.present] * len(requests)

    def refresh(self) -> asyncio.Future[Stage]:
        """Run ``update`` with the node's next requests."""
        self._polled_s = self._now_s()
        stage = self._queries.ask(self.update, None)
        stage.add_done_callback(lambda done: done.cancelled() or done.exception())  # ``poll`` retries a failure
        return stage

    def poll(self) -> None:
        """Read the stage again if that is due, to notice a migration by another node or by an administrator."""
        if self.may_have_rows and self.present is Stage.NO_ROWS and self._now_s() - self._polled_s >= POLL_S:
            self.refresh()
