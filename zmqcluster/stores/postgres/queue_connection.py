"""``QueueConnection``: a blocking connection to PostgreSQL, on which a frozen client holds no lock.

In the extended query protocol, the server runs each statement as it arrives, and then holds its locks while it waits
for the next one. No timeout of the server covers that wait. So a client that is frozen or cut off in the middle of a
request could stop a whole queue. In the simple query protocol, the server begins only when it has the last byte, and
commits without any further help, but that protocol has no parameters, which the user's data needs (bound_values.py).
A transaction therefore has one of these forms:

    without the user's data    one simple query
    with the user's data       a binding statement; after its answer, one simple query
    ``in_one_trip``, short     statements with parameters, all in one write
    ``in_one_trip``, long      a binding statement; when the socket has taken it, the other statements in one write

A process cannot freeze within a write. A network can fail within one, and the locks then last until a keepalive ends
the connection. So ``in_one_trip`` is only for appends, which share their lock, and for reads.

    direct connection    EXECUTE of prepared statements; the settings belong to the session
    behind a pooler      the settings and the whole statements, so that nothing stays in the session
"""

import re
from collections.abc import Sequence
from functools import cache
from typing import Any

from psycopg import pq
from psycopg.pq.abc import PGresult

from zmqcluster.stores.postgres.blocking_requests import (
    ONE_WRITE_BYTES_MAX,
    BlockingRequests,
    PipelinedStatement,
    run_on_new_loop,
    size_of,
)
from zmqcluster.stores.postgres.bound_values import BoundValues, has_user_data, may_be_literal, with_parameters
from zmqcluster.stores.postgres.client import ANSWER_S_MAX, LOCKED_TABLE, connect_to_primary, prepare_session
from zmqcluster.stores.postgres.connection import Connection, error_of, first_error, is_about_policies
from zmqcluster.stores.postgres.failures import Rejected, RolledBack, Unfinished
from zmqcluster.stores.postgres.literals import literal, text_rows, type_name, typed_literal
from zmqcluster.stores.postgres.row_security import ALLOW_OPEN_POLICIES
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.queues.database import Query, Rows

TextAndValues = tuple[str, dict[str, Any]]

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
BEGIN = PipelinedStatement(b"BEGIN")
COMMIT = PipelinedStatement(b"COMMIT")


class QueueConnection:
    """One thread at a time uses it, and that thread runs no event loop. Its methods raise OSError and Rejected.

    Attributes:
        is_reusable: False after an error that calls for a new connection.
    """

    def __init__(self, url: PostgresUrl, *, is_synced: bool, was_connected: bool) -> None:
        self.is_reusable = True
        self._connection = run_on_new_loop(_connect(url, was_connected))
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
        self._prepared: dict[str, bytes] = {}  # the names of statements, by their text
        try:
            self._requests = BlockingRequests(self._connection, url)
            if self._is_direct:
                self._check(self._requests.query(session))
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._connection.close()

    def was_dropped(self) -> bool:
        """See ``Connection.was_dropped``."""
        return self._connection.was_dropped()

    def transact(self, queries: Sequence[Query], *, in_one_trip: bool = False) -> list[Rows]:
        """Commit the statements together, and return the rows of each. Raises RolledBack if that is certain."""
        if not queries:  # the server would answer an empty request with one result
            return []
        texts = [(sql if isinstance(sql, str) else sql.postgres, values) for sql, values in queries]
        if self._is_direct:
            for text, values in texts:
                if text not in self._prepared and _template_of(text)[1]:
                    self._prepare(text, values)
        self.is_reusable = False
        results = self._commit(texts, in_one_trip)
        if self._allows_policies(results):
            results = self._commit(texts, in_one_trip)
        self._check(results)
        self._connection.check_replicated()
        if not self._is_direct:
            [(start_time, is_standby, _)] = text_rows(results[len(OF_TRANSACTION) - 1])
            self._connection.note_server(start_time, is_standby=is_standby)
        self.is_reusable = True
        return [text_rows(result) for result in results[-len(texts) :]]

    def _commit(self, texts: list[TextAndValues], in_one_trip: bool) -> list[PGresult]:
        """Unless one is an error, the results begin with those of the preamble, and end with those of ``texts``."""
        if not any(has_user_data(_template_of(text)[1], values) for text, values in texts):
            return self._requests.query(self._preamble + [self._without_parameters(*each, None) for each in texts])
        results = self._commit_with_user_data(texts, in_one_trip)
        if first_error(results) is None:
            return results[1:-1]  # without those of BEGIN and COMMIT
        if self._connection.pq.transaction_status == pq.TransactionStatus.INERROR:
            self._requests.query([b"ROLLBACK"])
        return results

    def _commit_with_user_data(self, texts: list[TextAndValues], in_one_trip: bool) -> list[PGresult]:
        opening = [BEGIN, *map(PipelinedStatement, self._preamble)]
        if in_one_trip and _may_be_short(texts):
            whole = [*opening, *[self._with_parameters(*each) for each in texts], COMMIT]
            if size_of(whole) <= ONE_WRITE_BYTES_MAX:
                return self._requests.pipeline([], whole)
        bound = BoundValues()
        locking = [*[self._without_parameters(*each, bound) for each in texts], COMMIT.text]
        head = [*opening, bound.binding_statement()]
        tail = [*map(PipelinedStatement, locking)]
        if in_one_trip and size_of(tail) <= ONE_WRITE_BYTES_MAX:
            return self._requests.pipeline(head, tail)
        results = self._requests.pipeline(head, [])
        return results + self._requests.query(locking) if first_error(results) is None else results

    def _with_parameters(self, text: str, values: dict[str, Any]) -> PipelinedStatement:
        ordered = [values[name] for name in _template_of(text)[1]]
        if text in self._prepared:
            return with_parameters(self._prepared[text], ordered, is_prepared=True)
        return with_parameters(_numbered(text, values), ordered)

    def _without_parameters(self, text: str, values: dict[str, Any], bound: BoundValues | None) -> bytes:
        """Return a statement in which each parameter is a literal, or reads a value that is added to ``bound``."""
        template, names = _template_of(text)
        prepared = self._prepared.get(text)
        arguments = []
        for name in names:
            value = values[name]
            if bound is None or may_be_literal(name, value):
                arguments.append(literal(value) if prepared else typed_literal(value))
            elif prepared:
                arguments.append(bound.add(value))
            else:  # a subquery is evaluated once, and not for each row. Without the cast, ANY would read its rows
                arguments.append(b"(SELECT %b)::%b" % (bound.add(value), type_name(value)))
        if prepared:
            return b"EXECUTE %b(%b)" % (prepared, b",".join(arguments))
        return template % dict(zip(map(str.encode, names), arguments, strict=True))

    def _prepare(self, text: str, values: dict[str, Any]) -> None:
        name = b"zmqcluster_queues_%d" % len(self._prepared)
        statement = b"PREPARE %b AS %b" % (name, _numbered(text, values))
        try:
            results = self._requests.query([*self._preamble, statement])
            if self._allows_policies(results):
                results = self._requests.query([*self._preamble, statement])
            self._check(results)
        except (OSError, Rejected) as error:
            self.is_reusable = False  # the name may be in use
            raise (RolledBack(error) if isinstance(error, OSError) else error) from None
        self._prepared[text] = name

    def _allows_policies(self, results: list[PGresult]) -> bool:
        """If row level security has refused a request for the first time, extend the preamble, and return True."""
        failed = first_error(results)
        if failed is None or not is_about_policies(failed) or OPEN_POLICIES in self._preamble:
            return False
        self._preamble.append(OPEN_POLICIES)
        return True

    def _check(self, results: list[PGresult]) -> None:
        """Raise the error among the results, if there is one."""
        failed = first_error(results)
        if failed is None:
            return
        error = error_of(failed)
        has_survived = failed.error_field(pq.DiagnosticField.SEVERITY_NONLOCALIZED) == b"ERROR"
        if isinstance(error, Unfinished) and has_survived and self._connection.is_idle:
            problem = f"{error}{self._table_lock()}"
            self.is_reusable = True
            raise RolledBack(problem, error.sqlstate)
        self.is_reusable = isinstance(error, Rejected) and self._connection.is_idle  # the primary may have changed
        raise error

    def _table_lock(self) -> str:
        """Return the end of an error's text, if one of our tables is locked."""
        for table, pid in text_rows(self._requests.query([*self._preamble, LOCKED_TABLE.text.encode()])[-1]):
            return f": the server process {pid} locks {table}"
        return ""


async def _connect(url: PostgresUrl, was_connected: bool) -> Connection:
    connection = await connect_to_primary(url, was_connected=was_connected)
    connection.limit_silence(ANSWER_S_MAX)
    try:
        await prepare_session(connection, only_reads=True)  # which creates no tables
    except BaseException:
        connection.close()
        raise
    return connection


def _may_be_short(texts: list[TextAndValues]) -> bool:
    """A quick test, which spares a long transaction from being encoded twice."""
    lengths = [len(value) for _, values in texts for value in values.values() if isinstance(value, (bytes, list))]
    return sum(lengths) <= ONE_WRITE_BYTES_MAX


def _numbered(text: str, values: dict[str, Any]) -> bytes:
    """Return the statement with $1, $2 and so on, each cast to the type of its value."""
    template, names = _template_of(text)
    casts = {name.encode(): b"$%d::%b" % (number, type_name(values[name])) for number, name in enumerate(names, 1)}
    return template % casts


@cache
def _template_of(text: str) -> tuple[bytes, list[str]]:
    """Return the statement with ``%(name)b`` for each parameter, and their names."""
    template = PARAMETER.sub(r"%(\1)b", text.replace("%", "%%"))
    return template.encode(), list(dict.fromkeys(PARAMETER.findall(text)))
