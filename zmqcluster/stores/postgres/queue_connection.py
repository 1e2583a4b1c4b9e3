"""``QueueConnection``: a blocking connection to PostgreSQL, on which a transaction is a single message.

In the extended query protocol, the server runs each statement as it arrives, and then holds its locks while it waits
for the next one. No timeout of the server covers that wait. So a client that is frozen or cut off in the middle of a
request could stop a whole queue. In the simple query protocol, the server begins only when it has the last byte, and
commits without any further help. The price is that the parameters are literals, which the server logs with an error.

    direct connection    EXECUTE of prepared statements; the settings belong to the session
    behind a pooler      the settings and the whole statements, so that nothing stays in the session
"""

from __future__ import annotations

import asyncio
import re
import select
from collections.abc import Coroutine, Sequence
from functools import cache
from typing import Any, TypeVar

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGresult

from zmqcluster.stores.postgres.client import (
    ANSWER_S_MAX,
    LATE_S,
    LOCKED_TABLE,
    close_after_failover,
    connect_to_primary,
    prepare_session,
)
from zmqcluster.stores.postgres.connection import DRAIN_S, Connection, error_of, is_about_policies, transfer_s
from zmqcluster.stores.postgres.failures import Rejected, RolledBack, Unfinished
from zmqcluster.stores.postgres.literals import literal, text_rows, type_name, typed_literal
from zmqcluster.stores.postgres.row_security import ALLOW_OPEN_POLICIES
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.queues.database import Query, Rows, Sql

__all__ = ["QueueConnection"]

T = TypeVar("T")

PARAMETER = re.compile(r"(?<!:):([a-z_]+)")
# As SETTINGS of connection.py, and BY_INDEX of statement_parts.py. A merge or a hash might read all messages for one
# task. The last argument of each call says whether it ends with the transaction.
SETTINGS = """
SELECT timestamptz_send(pg_postmaster_start_time()), pg_is_in_recovery(), num_nulls(
    set_config('client_min_messages', 'warning', {0}), set_config('lock_timeout', '8s', {0}),
    set_config('row_security', 'off', {0}), set_config('bytea_output', 'hex', {0}),
    set_config('default_transaction_isolation', 'read committed', {0}),
    set_config('enable_seqscan', 'off', {0}), set_config('enable_bitmapscan', 'off', {0}),
    set_config('enable_mergejoin', 'off', {0}), set_config('enable_hashjoin', 'off', {0}),
    set_config('enable_material', 'off', {0}), set_config('enable_sort', 'off', {0}), set_config('jit', 'off', {0}),
    set_config('plan_cache_mode', 'force_generic_plan', {0}),
    CASE WHEN current_setting('synchronous_commit') <> 'remote_apply'
        THEN set_config('synchronous_commit', 'on', {0}) END
)"""
OF_SESSION = SETTINGS.format("false").encode()
OF_TRANSACTION = (b"SET TRANSACTION ISOLATION LEVEL READ COMMITTED", SETTINGS.format("true").encode())
UNSYNCED_SESSION = b"SET synchronous_commit = off"
UNSYNCED_TRANSACTION = b"SET LOCAL synchronous_commit = off"
OPEN_POLICIES = ALLOW_OPEN_POLICIES.encode()
FATAL_ERROR = pq.ExecStatus.FATAL_ERROR


class QueueConnection:
    """One thread at a time uses it, and that thread runs no event loop. Its methods raise OSError and Rejected.

    Attributes:
        is_reusable: False after an error that calls for a new connection.
    """

    def __init__(self, url: PostgresUrl, *, is_synced: bool, was_connected: bool) -> None:
        self.is_reusable = True
        self._url = url
        self._connection = _run_on_new_loop(_connect(url, was_connected))
        self._pq = self._connection.pq
        self._is_direct = self._connection.is_direct
        self._preamble: list[bytes] = [] if self._is_direct else [*OF_TRANSACTION]
        if not (is_synced or self._is_direct):
            self._preamble.append(UNSYNCED_TRANSACTION)
        session = [OF_SESSION] if is_synced else [OF_SESSION, UNSYNCED_SESSION]
        if (search_path := self._connection.search_path) is not None:
            if self._is_direct:
                session.append(f"SET search_path = {search_path}".encode())
            else:
                self._preamble.append(f"SET LOCAL search_path = {search_path}".encode())
        self._prepared: dict[str, bytes] = {}  # by their text: templates of EXECUTE
        try:
            self._pq.exit_pipeline_mode()
            if self._is_direct:
                self._request(session)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._connection.close()

    def was_dropped(self) -> bool:
        """See ``Connection.was_dropped``."""
        return self._connection.was_dropped()

    def transact(self, queries: Sequence[Query]) -> list[Rows]:
        """Commit the statements together, and return the rows of each. Raises RolledBack if that is certain."""
        if not queries:  # the server would answer an empty request with one result
            return []
        statements = [self._bound(text, values) for text, values in queries]
        results = self._request(statements, has_preamble=True)
        self.is_reusable = False
        self._connection.check_replicated()
        if not self._is_direct:
            [(start_time, is_standby, _)] = text_rows(results[len(OF_TRANSACTION) - 1])
            self._connection.note_server(start_time, is_standby=is_standby)
        self.is_reusable = True
        return [text_rows(result) for result in results[len(self._preamble) :]]

    def _bound(self, sql: Sql | str, values: dict[str, Any]) -> bytes:
        """Return a statement with the literals of its parameters."""
        text = sql if isinstance(sql, str) else sql.postgres
        template, names = _template_of(text)
        if self._is_direct and names:
            execute = self._prepared.get(text) or self._prepare(text, values)
            return execute % b",".join([literal(values[name]) for name in names])
        return template % {name.encode(): typed_literal(values[name]) for name in names}

    def _prepare(self, text: str, values: dict[str, Any]) -> bytes:
        template, names = _template_of(text)
        statement_name = b"zmqcluster_queues_%d" % len(self._prepared)
        types = b", ".join(type_name(values[name]) for name in names)
        numbered = template % {name.encode(): b"$%d" % number for number, name in enumerate(names, 1)}
        try:
            self._request([b"PREPARE %b(%b) AS %b" % (statement_name, types, numbered)], has_preamble=True)
        except (OSError, Rejected) as error:
            self.is_reusable = False  # the name may be in use
            raise (RolledBack(error) if isinstance(error, OSError) else error) from None
        self._prepared[text] = b"EXECUTE %b(%%b)" % statement_name
        return self._prepared[text]

    def _request(self, statements: list[bytes], *, has_preamble: bool = False) -> list[PGresult]:
        """Return the result of each statement. The server runs those of one message as one transaction."""
        results = self._exchange(b"\n;".join(self._preamble + statements if has_preamble else statements))
        failed = next((result for result in results if result.status == FATAL_ERROR), None)
        if failed is None:
            return results
        if is_about_policies(failed) and OPEN_POLICIES not in self._preamble:
            self._preamble.append(OPEN_POLICIES)
            return self._request(statements, has_preamble=True)
        error = error_of(failed)
        has_survived = failed.error_field(pq.DiagnosticField.SEVERITY_NONLOCALIZED) == b"ERROR"
        if isinstance(error, Unfinished) and has_survived and self._connection.is_idle:
            raise RolledBack(f"{error}{self._table_lock()}", error.sqlstate)
        self.is_reusable = isinstance(error, Rejected) and self._connection.is_idle  # the primary may have changed
        raise error

    def _table_lock(self) -> str:
        """Return the end of an error's text, if one of our tables is locked."""
        for table, pid in text_rows(self._exchange(b";".join([*self._preamble, LOCKED_TABLE.text.encode()]))[-1]):
            return f": the server process {pid} locks {table}"
        return ""

    def _exchange(self, request: bytes) -> list[PGresult]:
        """Return the results, of which the last may be an error. Raises OSError if the answer is incomplete."""
        self.is_reusable = False
        self._connection.warning_sources.clear()
        silence_s = ANSWER_S_MAX + transfer_s(len(request))
        results: list[PGresult] = []
        try:
            self._pq.send_query(request)
            self._receive(silence_s, LATE_S)
            while (result := self._pq.get_result()) is not None:
                results.append(result)
                if self._pq.is_busy():
                    self._receive(silence_s, DRAIN_S)
        except psycopg.OperationalError as error:
            last_words = (str(error_of(result)) for result in results if result.status == FATAL_ERROR)
            raise Unfinished(next(filter(None, last_words), " ".join(str(error).split()))) from None
        self.is_reusable = True
        return results

    def _receive(self, silence_s: float, pause_s: float) -> None:
        """As ``Connection._receive``. A wait that is late continues on an event loop, which looks for a failover."""
        waited_s = 0.0
        while (has_unsent := bool(self._pq.flush())) or self._pq.is_busy():
            if waited_s >= LATE_S:
                is_ready = _run_on_new_loop(self._wait_or_fail_over(has_unsent, silence_s - waited_s))
                if not is_ready:
                    raise Unfinished(f"no answer within {silence_s:.3g} s")
            else:
                poller = select.poll()
                poller.register(self._pq.socket, select.POLLIN | select.POLLOUT if has_unsent else select.POLLIN)
                is_ready = bool(poller.poll(pause_s * 1000))
            waited_s = 0.0 if is_ready else waited_s + pause_s
            pause_s = DRAIN_S if is_ready else 2 * pause_s
            self._pq.consume_input()

    async def _wait_or_fail_over(self, has_unsent: bool, within_s: float) -> bool:
        watch = asyncio.create_task(close_after_failover(self._connection, self._url))
        try:
            return await self._connection.wait(reads=True, writes=has_unsent, within_s=within_s)
        finally:
            watch.cancel()


async def _connect(url: PostgresUrl, was_connected: bool) -> Connection:
    connection = await connect_to_primary(url, was_connected=was_connected)
    connection.limit_silence(ANSWER_S_MAX)
    try:
        await prepare_session(connection, only_reads=True)  # which creates no tables
    except BaseException:
        connection.close()
        raise
    return connection


def _run_on_new_loop(work: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        return runner.run(work)


@cache
def _template_of(text: str) -> tuple[bytes, list[str]]:
    """Return the statement with ``%(name)b`` for each parameter, and their names."""
    template = PARAMETER.sub(r"%(\1)b", text.replace("%", "%%"))
    return template.encode(), list(dict.fromkeys(PARAMETER.findall(text)))
