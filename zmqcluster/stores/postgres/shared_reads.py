"""Batching of reads: those that wait for a connection at the same moment share one transaction, and one round trip.

    read ──┐                                                       ┌──> its rows
    read ──┼──> BEGIN, their preambles, their queries, COMMIT ─────┼──> its rows
    read ──┘                                                       └──> its rows

A *read* is a query, which may be repeated, after a *preamble* of settings and checks. Equal statements of preambles are
sent once. Under READ COMMITTED each query has a snapshot of its own, as it would have alone. They share a transaction,
and not only a pipeline, because a pooler may give its server connection to another client between two transactions.

An outage fails all reads. After any other error they are sent again in parts, until the one at fault is alone. Each
part waits for its turn, so a commit waits for one round trip at most.

The size of an answer is unknown until it comes. Those beyond ANSWERS_BYTES_MAX are dropped as they arrive, and their
reads are sent again, in parts of as many as have fitted.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from copy import copy
from typing import NamedTuple

from zmqcluster.stores.postgres.connection import ROWS_PER_TURN, Statement
from zmqcluster.stores.postgres.failures import Rejected, Unfinished
from zmqcluster.stores.postgres.values import Row

READS_MAX = 500  # in one transaction; so many small ones delay a commit by some tens of milliseconds
ANSWERS_BYTES_MAX = 16 * 1024 * 1024  # of one transaction; they are all in memory until it has committed


class Read(NamedTuple):
    preamble: Sequence[Statement]
    query: Statement
    rows: asyncio.Future[list[Row]]


class SharedReads:
    """The reads of one connection. A task sends them, so that a caller who is cancelled does not affect the others.

    Args:
        turn: is held during each transaction of the connection.
        transact: runs a transaction, with a bound on its answers: see ``Connection.transact``.
        abandon: ends the running transaction, for which nobody waits any more.
    """

    def __init__(
        self,
        turn: asyncio.Lock,
        transact: Callable[[Sequence[Statement], float], Awaitable[list[list[Row]]]],
        abandon: Callable[[], None],
    ) -> None:
        self._turn = turn
        self._transact = transact
        self._abandon = abandon
        self._waiting: list[Read] = []
        self._parts: list[list[Read]] = []  # taken from ``_waiting``, and not answered; the first is sent next
        self._is_sending = False
        self._sender: asyncio.Task[None] | None = None

    async def read(self, *statements: Statement) -> list[Row]:
        """Return the rows of the last statement. Raises as ``Connection.transact``."""
        loop = asyncio.get_running_loop()
        read = Read(statements[:-1], statements[-1], loop.create_future())
        self._waiting.append(read)
        if self._sender is None or self._sender.done():
            self._sender = loop.create_task(self._send_all(), context=Context())  # it belongs to no caller's process
        try:
            return await read.rows
        finally:
            read.rows.cancel()  # if its caller has ended without doing so
            if read.rows.cancelled() and self._is_sending and all(each.rows.done() for each in self._parts[0]):
                self._abandon()

    async def close(self) -> None:
        """Fail the reads that have no answer."""
        if self._sender is not None and not self._sender.done():
            self._sender.cancel()
            await asyncio.wait([self._sender])
        self._fail_all(OSError("the store was closed"))

    async def _send_all(self) -> None:
        try:
            while self._parts or self._waiting:
                await self._gather()
                await self._send_next()
        finally:
            self._fail_all(OSError("the store was closed"))

    async def _gather(self) -> None:
        """Let a burst of reads become complete: wait while each turn of the event loop adds some."""
        seen_count = 1
        while seen_count < len(self._waiting) < READS_MAX:
            seen_count = len(self._waiting)
            await asyncio.sleep(0)

    async def _send_next(self) -> None:
        """Send one transaction, and answer its reads or split them."""
        async with self._turn:
            if not self._parts:
                self._parts.append(self._waiting[:READS_MAX])
                del self._waiting[:READS_MAX]
            reads = [read for read in self._parts[0] if not read.rows.done()]
            statements = _statements_of(reads)
            bytes_max = ANSWERS_BYTES_MAX if len(reads) > 1 else math.inf
            self._is_sending = bool(reads)
            try:
                answers = await self._transact(statements, bytes_max) if reads else []
            except Exception as error:
                self._on_error(reads, error)
                return
            finally:
                self._is_sending = False
        del answers[: len(statements) - len(reads)]  # those of the preamble
        await _hand_out(reads[: len(answers)], answers)
        self._parts[:1] = _parts_of(reads[len(answers) :], max(1, len(answers)))

    def _on_error(self, reads: list[Read], error: Exception) -> None:
        is_outage = isinstance(error, OSError) and not isinstance(error, Unfinished)
        was_abandoned = all(read.rows.done() for read in reads)
        if was_abandoned:
            del self._parts[0]
        elif is_outage:
            while self._parts:
                _fail(self._parts.pop(), error)
        elif len(reads) == 1:
            _fail(self._parts.pop(0), error)
        else:
            # A refusal comes at once, so halves find its read soonest. They would repeat a timeout at each level.
            count = (len(reads) + 1) // 2 if isinstance(error, Rejected) else 1
            self._parts[:1] = _parts_of(reads, count)

    def _fail_all(self, error: OSError) -> None:
        for reads in (*self._parts, self._waiting):
            _fail(reads, error)
        self._parts = []
        self._waiting = []


def _parts_of(reads: list[Read], count: int) -> list[list[Read]]:
    return [reads[first : first + count] for first in range(0, len(reads), count)]


def _statements_of(reads: list[Read]) -> list[Statement]:
    preamble: list[Statement] = []
    for read in reads:
        preamble += [statement for statement in read.preamble if statement not in preamble]
    return preamble + [read.query for read in reads]


async def _hand_out(reads: list[Read], answers: list[list[Row]]) -> None:
    """Give each read its rows. Its caller decodes them, so large answers are spread over turns of the event loop."""
    rows_count = 0
    for read, rows in zip(reads, answers, strict=True):
        if rows_count >= ROWS_PER_TURN:
            rows_count = 0
            await asyncio.sleep(0)
        rows_count += len(rows)
        if not read.rows.done():
            read.rows.set_result(rows)


def _fail(reads: list[Read], error: Exception) -> None:
    """Fail the reads. Several get copies of the error, because each raise adds to its traceback."""
    for read in reads:
        if not read.rows.done():
            read.rows.set_exception(error if len(reads) == 1 else copy(error))
