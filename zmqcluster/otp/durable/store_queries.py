"""Batched queries: what the servers of a node ask of the store goes out in one request for each kind of query.

The state writer sends them between its commits. A query therefore sees each change that was settled before it was
asked, and no commit of this node is in flight while it runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, TypeVar

from zmqcluster.otp.durable.locked_changes import LockedChanges
from zmqcluster.otp.durable.store_requests import Request, StoreRequests, key_of

__all__ = ["Receiver", "StoreQueries"]

R = TypeVar("R")
T = TypeVar("T")
T_contra = TypeVar("T_contra", contravariant=True)


class Receiver(Protocol[T_contra]):
    """Waits for one answer of the store: an ``asyncio.Future``, or a cheaper equivalent."""

    def done(self) -> bool: ...

    def set_result(self, result: T_contra, /) -> None: ...

    def set_exception(self, error: BaseException, /) -> None: ...


Waiting = dict[Request[Any, Any], list[tuple[Any, Receiver[Any]]]]


class StoreQueries:
    """The waiting queries of a node. ``wake`` tells the state writer of them; a request has ``count_max`` at most."""

    def __init__(
        self, requests: StoreRequests, locked: LockedChanges, wake: Callable[[], None], count_max: int
    ) -> None:
        self._requests = requests
        self._locked = locked
        self._wake = wake
        self._count_max = count_max
        self._waiting: Waiting = {}
        self._taken: Waiting = {}
        self.is_answering = False  # otherwise each query without an answer will see all that is committed now

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting or self._taken)

    def ask(self, request: Request[R, T], query: R) -> asyncio.Future[T]:
        """Return a future of what ``request``, a method of the store, answers to ``query``. It waits out an outage."""
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self.add(request, query, answer)
        return answer

    def add(self, request: Request[R, T], query: R, answer: Receiver[T]) -> None:
        if not answer.done():
            self._waiting.setdefault(request, []).append((query, answer))
            self._wake()

    def take(self) -> None:
        """Select the queries that ``answer`` sends. Those that are asked later wait for the commit after that."""
        waiting, self._waiting = self._waiting, {}
        for request, queries in waiting.items():
            self._taken.setdefault(request, []).extend(queries)

    async def answer(self) -> None:
        """Send the selected queries. If this is interrupted, the next call sends those that have no answer."""
        self.is_answering = True
        for request, queries in self._taken.items():
            if locked := self._locked:
                queries[:] = [q for q in queries if not locked.defers(key_of(q[0]), partial(self.add, request, *q))]
            for first in range(0, len(queries), self._count_max):
                if part := [each for each in queries[first : first + self._count_max] if not each[1].done()]:
                    await self._send(request, part)
        self._taken, self.is_answering = {}, False

    async def _send(self, request: Request[R, T], queries: list[tuple[R, Receiver[T]]]) -> None:
        results = await self._requests.ask(request, [query for query, _ in queries])
        for (_, answer), result in zip(queries, results, strict=True):
            if answer.done():
                continue  # its process was cancelled
            if isinstance(result, Exception):
                answer.set_exception(result)
            else:
                answer.set_result(result)
