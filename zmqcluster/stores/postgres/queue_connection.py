"""``QueueConnection``: a blocking connection to PostgreSQL, on which a frozen client holds no lock.

In the extended query protocol, the server runs each statement as it arrives, and then holds its locks while it waits
for the next one. No timeout of the server covers that wait. So a client that is frozen or cut off in the middle of a
request could stop a whole queue. In the simple query protocol, the server begins only when it has the last byte, and
commits without any further help, but that protocol has no parameters, which the user's data needs (see
``BoundValues``). A transaction therefore has one of these forms:

    without the user's data    one simple query
    with the user's data       a binding statement; after its answer, one simple query
    ``in_one_trip``, short     statements with parameters, all in one write
    ``in_one_trip``, long      a binding statement; when the socket has taken it, the other statements in one write

A process cannot freeze within a write. A network can fail within one, and the locks then last until a keepalive ends
the connection. So ``in_one_trip`` is only for appends, which share their lock, and for reads.

    direct connection    EXECUTE of prepared statements; the settings belong to the session
    behind a pooler      the settings and the whole statements, so that nothing stays in the session
"""

import asyncio
import re
import select
from binascii import unhexlify
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import cache
from typing import Any, NamedTuple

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
from zmqcluster.stores.postgres.connection import (
    DRAIN_S,
    Connection,
    error_of,
    first_error,
    is_about_policies,
    transfer_s,
)
from zmqcluster.stores.postgres.failures import Rejected, RolledBack, Unfinished
from zmqcluster.stores.postgres.row_security import ALLOW_OPEN_POLICIES
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.postgres.values import BIGINT, BOOLEAN, BYTEA, INTEGER, SMALLINT, Row
from zmqcluster.stores.queues.database import Query, Rows, TextList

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

ONE_WRITE_BYTES_MAX = 8_000  # libpq writes to the socket whenever it has 8 KiB
STATEMENT_BYTES = 64  # of the messages around the text of a statement
FIELD_BYTES = 6  # the length and the format of a parameter
READ_OR_WRITE = select.POLLIN | select.POLLOUT

# The parameters that name a program, a scope or one of our own states.
PLAIN = frozenset({"holder", "publisher", "scope", "tombstone_scope", "state", "kept_state", "status"})
BINARY = pq.Format.BINARY
TEXT = pq.Format.TEXT

TYPE_NAMES: dict[type, bytes] = {list: b"bigint[]", TextList: b"text[]", bytes: b"bytea"}
DECODERS: dict[int, Callable[[bytes], Any]] = {
    BOOLEAN: b"t".__eq__,
    BYTEA: lambda field: unhexlify(memoryview(field)[2:]),
    **dict.fromkeys((SMALLINT, INTEGER, BIGINT), int),
}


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


# --- requests that block this thread


class PipelinedStatement(NamedTuple):
    """``text`` is SQL, or the name of a statement that ``is_prepared``. ``fields`` are its parameters."""

    text: bytes
    fields: Sequence[bytes] = ()
    formats: Sequence[pq.Format] = ()
    is_prepared: bool = False


BEGIN = PipelinedStatement(b"BEGIN")
COMMIT = PipelinedStatement(b"COMMIT")


def size_of(statements: Sequence[PipelinedStatement]) -> int:
    """Return an upper bound of the bytes that libpq sends for the statements."""
    size_bytes = 0
    for text, fields, _, _ in statements:
        size_bytes += STATEMENT_BYTES + len(text) + FIELD_BYTES * len(fields) + sum(map(len, fields))
    return size_bytes


class BlockingRequests:
    """Sends a simple query or a pipeline on a ``Connection``, and waits for the answer in this thread.

    A request returns its results, one of which may be an error. It raises OSError if the answer is incomplete.
    """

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


# --- the user's data, which stays out of the text of statements
#
# PostgreSQL shows the text of a statement to monitoring roles, and logs that text when the statement fails. The user's
# data therefore always travels in parameters. If the statement that needs the data cannot have parameters, a *binding
# statement* comes first. It takes no lock, and only copies each of its parameters to a setting of the transaction:
#
#     SELECT set_config('zmqcluster.value_1', $1::text, true)        INSERT ... current_setting('zmqcluster.value_1')
#
# Numbers, and the texts in PLAIN, may be literals. Most transactions of a consumer have no other parameters.


def has_user_data(names: Iterable[str], values: dict[str, Any]) -> bool:
    """Return whether any of these parameters must not be a literal."""
    for name in names:
        value = values[name]
        if isinstance(value, (str, bytes, TextList)) and value and name not in PLAIN:
            return True
    return False


def may_be_literal(name: str, value: object) -> bool:
    """Return whether a parameter stays in the text beside a binding statement. A list does not, as it may be long."""
    return isinstance(value, int) or name in PLAIN


def with_parameters(text: bytes, values: Sequence[Any], *, is_prepared: bool = False) -> PipelinedStatement:
    """Return a statement with these values for $1, $2 and so on. Raises as ``text_form``."""
    fields = [value if isinstance(value, bytes) else text_form(value) for value in values]
    formats = [BINARY if isinstance(value, bytes) else TEXT for value in values]
    return PipelinedStatement(text, fields, formats, is_prepared)


class BoundValues:
    """Collects the values of one binding statement."""

    def __init__(self) -> None:
        self._values: list[Any] = []
        self._calls: list[bytes] = []

    def add(self, value: Any) -> bytes:
        """Return the expression with which a later statement reads the value."""
        self._values.append(value)
        number = len(self._values)
        parameter = b"$%d::bytea" % number if isinstance(value, bytes) else b"$%d" % number
        self._calls.append(b"set_config('zmqcluster.value_%d', %b::text, true) IS NULL" % (number, parameter))
        return b"current_setting('zmqcluster.value_%d')::%b" % (number, type_name(value))

    def binding_statement(self) -> PipelinedStatement:
        """No operand of OR is true, so all are evaluated, and the answer has no row. Raises as ``text_form``."""
        return with_parameters(b"SELECT WHERE " + b" OR ".join(self._calls), self._values)


# --- values in the text format of the simple query protocol
#
# The user's data never becomes a literal. A literal means the same whatever the server's settings
# are. The client's encoding is UTF-8.


def type_name(value: object) -> bytes:
    return b"bigint" if isinstance(value, int) else b"text" if isinstance(value, str) else TYPE_NAMES[type(value)]


def typed_literal(value: object) -> bytes:
    """``literal`` for a statement that is not prepared, so the server does not know the types of its parameters."""
    return b"%b::%b" % (literal(value), type_name(value))


def literal(value: Any) -> bytes:
    """Return an argument of EXECUTE. Raises as ``text_form``."""
    if isinstance(value, int):
        return b"'%d'" % value
    return b"E'%b'" % text_form(value).replace(b"\\", b"\\\\").replace(b"'", b"''")


def text_form(value: Any) -> bytes:
    """Return a value as PostgreSQL reads it. Raises Rejected for a text that it cannot store."""
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, str):
        text = value
    elif isinstance(value, bytes):
        text = "\\x" + value.hex()
    elif isinstance(value, TextList):
        items = ['"' + each.replace("\\", "\\\\").replace('"', '\\"') + '"' for each in value]
        text = "{" + ",".join(items) + "}"
    else:
        return b"{%b}" % b",".join([b"%d" % each for each in value])
    if "\0" in text:  # in a literal, it would end the request
        raise Rejected("a text has the character NUL, which PostgreSQL cannot store", "")
    return text.encode()


def text_rows(result: PGresult) -> list[Row]:
    """Return the rows of a result. A value that is no integer, boolean or binary value stays text."""
    if not result.ntuples:
        return []
    columns = _columns_of(tuple(map(result.ftype, range(result.nfields))))
    value_at = result.get_value
    return [
        tuple([None if (field := value_at(row, column)) is None else decode(field) for column, decode in columns])
        for row in range(result.ntuples)
    ]


@cache
def _columns_of(types: tuple[int, ...]) -> list[tuple[int, Callable[[bytes], Any]]]:
    """Return the position and the decoder of each column."""
    return [(column, DECODERS.get(type_id, bytes.decode)) for column, type_id in enumerate(types)]
