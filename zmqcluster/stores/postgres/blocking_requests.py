"""``BlockingRequests``: sends a simple query or a pipeline on a ``Connection``, and waits for it in this thread."""

import asyncio
import select
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGresult

from zmqcluster.stores.postgres.client import ANSWER_S_MAX, LATE_S, close_after_failover
from zmqcluster.stores.postgres.connection import DRAIN_S, Connection, error_of, first_error, transfer_s
from zmqcluster.stores.postgres.failures import Unfinished
from zmqcluster.stores.postgres.url import PostgresUrl

ONE_WRITE_BYTES_MAX = 8_000  # libpq writes to the socket whenever it has 8 KiB
STATEMENT_BYTES = 64  # of the messages around the text of a statement
FIELD_BYTES = 6  # the length and the format of a parameter
READ_OR_WRITE = select.POLLIN | select.POLLOUT


class PipelinedStatement(NamedTuple):
    """``text`` is SQL, or the name of a statement that ``is_prepared``. ``fields`` are its parameters."""

    text: bytes
    fields: Sequence[bytes] = ()
    formats: Sequence[pq.Format] = ()
    is_prepared: bool = False


def size_of(statements: Sequence[PipelinedStatement]) -> int:
    """Return an upper bound of the bytes that libpq sends for the statements."""
    size_bytes = 0
    for text, fields, _, _ in statements:
        size_bytes += STATEMENT_BYTES + len(text) + FIELD_BYTES * len(fields) + sum(map(len, fields))
    return size_bytes


class BlockingRequests:
    """A request returns its results, one of which may be an error. It raises OSError if the answer is incomplete."""

    def __init__(self, connection: Connection, url: PostgresUrl) -> None:
        self._connection = connection
        self._pq = connection.pq
        self._url = url
        self._silence_s = ANSWER_S_MAX
        self._pq.exit_pipeline_mode()

    def query(self, statements: Sequence[bytes]) -> list[PGresult]:
        """Send one simple query. Outside of a transaction, the server runs its statements as one transaction."""
        request = b"\n;".join(statements)
        results: list[PGresult] = []
        self._begin(len(request))
        try:
            self._pq.send_query(request)
            self._wait(self._lacks_result, LATE_S)
            self._read_statement(results)
        except psycopg.OperationalError as error:
            raise _unfinished(error, results) from None
        return results

    def pipeline(self, head: Sequence[PipelinedStatement], tail: Sequence[PipelinedStatement]) -> list[PGresult]:
        """Send the statements in one round trip. ``tail`` has at most ONE_WRITE_BYTES_MAX, and is a single write."""
        size_bytes = size_of(head) + size_of(tail)
        results: list[PGresult] = []
        self._begin(size_bytes)
        try:
            self._pq.enter_pipeline_mode()
            self._send(head)
            if tail and size_bytes > ONE_WRITE_BYTES_MAX:
                self._wait(self._lacks_room, LATE_S)
            self._send(tail)
            self._pq.pipeline_sync()
            self._wait(self._lacks_result, LATE_S)
            for _ in range(len(head) + len(tail)):
                self._read_statement(results)
            self._next_result()  # which marks the end of the pipeline
            self._pq.exit_pipeline_mode()
        except psycopg.OperationalError as error:
            raise _unfinished(error, results) from None
        return results

    def _begin(self, size_bytes: int) -> None:
        self._connection.warning_sources.clear()
        self._silence_s = ANSWER_S_MAX + transfer_s(size_bytes)

    def _send(self, statements: Sequence[PipelinedStatement]) -> None:
        for text, fields, formats, is_prepared in statements:
            if is_prepared:
                self._pq.send_query_prepared(text, fields, formats)
            else:
                self._pq.send_query_params(text, fields, None, formats)

    def _read_statement(self, results: list[PGresult]) -> None:
        while (result := self._next_result()) is not None:
            results.append(result)

    def _next_result(self) -> PGresult | None:
        if self._pq.is_busy():
            self._wait(self._lacks_result, DRAIN_S)
        return self._pq.get_result()

    def _lacks_result(self) -> int:
        if self._pq.flush():
            return READ_OR_WRITE
        return select.POLLIN if self._pq.is_busy() else 0

    def _lacks_room(self) -> int:
        """When libpq has sent everything and the socket is writable, the socket has room for one more write."""
        return READ_OR_WRITE if self._pq.flush() or not self._poll(select.POLLOUT, 0) else 0

    def _wait(self, awaited_events: Callable[[], int], pause_s: float) -> None:
        """Send and read until the function names no event of the socket to wait for. See ``Connection._receive``.

        A wait that is late continues on an event loop, which looks for a failover.
        """
        waited_s = 0.0
        while events := awaited_events():
            if waited_s >= LATE_S:
                is_ready = run_on_new_loop(self._wait_or_fail_over(events, self._silence_s - waited_s))
                if not is_ready:
                    raise Unfinished(f"no answer within {self._silence_s:.3g} s")
            else:
                is_ready = self._poll(events, pause_s)
            waited_s = 0.0 if is_ready else waited_s + pause_s
            pause_s = DRAIN_S if is_ready else 2 * pause_s
            self._pq.consume_input()

    def _poll(self, events: int, within_s: float) -> bool:
        poller = select.poll()
        poller.register(self._pq.socket, events)
        return bool(poller.poll(within_s * 1000))

    async def _wait_or_fail_over(self, events: int, within_s: float) -> bool:
        watch = asyncio.create_task(close_after_failover(self._connection, self._url))
        try:
            return await self._connection.wait(reads=True, writes=bool(events & select.POLLOUT), within_s=within_s)
        finally:
            watch.cancel()


def run_on_new_loop[T](work: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        return runner.run(work)


def _unfinished(error: psycopg.OperationalError, results: list[PGresult]) -> Unfinished:
    failed = first_error(results)
    last_words = "" if failed is None else str(error_of(failed))
    return Unfinished(last_words or " ".join(str(error).split()))
