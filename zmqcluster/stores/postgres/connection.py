"""One connection to PostgreSQL. A transaction is one round trip. Behind a pooler it leaves nothing in the session.

    BEGIN, SETTINGS, the statements, COMMIT ──> server ──> their rows

It uses libpq through ``psycopg.pq``, because psycopg's own connection cancels a statement that is interrupted. That
waits for a host which may be gone, and makes a commit visible that still waits for its synchronous standby. Here a
transaction is abandoned by closing the socket.
"""

import asyncio
import math
import select
import time
from collections.abc import Mapping, Sequence
from itertools import count
from typing import NamedTuple

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo
from psycopg.pq.abc import PGresult

from zmqcluster.stores.postgres import row_security
from zmqcluster.stores.postgres.failures import Rejected, Unfinished, error_for
from zmqcluster.stores.postgres.values import Row, Value, bytes_in, encode, rows_in, type_of
from zmqcluster.support.forks import close_on_fork, fork_lock


class Statement(NamedTuple):
    """SQL with the parameters $1, $2 and so on. Its answer may take ``extra_s`` longer than that of a small one."""

    text: str
    values: Sequence[Value] = ()
    extra_s: float = 0.0
    fires_triggers: bool = False
    sequels: Sequence[Statement] = ()  # small statements that run before COMMIT; their rows are not returned
    # A cheaper query that PostgresClient sends instead, which has no row while this statement would do nothing. If it
    # has one, the whole transaction is repeated with this statement, so it is only for transactions that read.
    is_needed: Statement | None = None


BEGIN = Statement("BEGIN ISOLATION LEVEL READ COMMITTED")
# Without lock_timeout each abandoned request would keep a server process waiting for the lock.
SETTINGS = Statement("""
SELECT pg_postmaster_start_time(), pg_is_in_recovery(), pg_backend_pid(),
    set_config('client_min_messages', 'warning', true), set_config('lock_timeout', '8s', true),
    set_config('row_security', 'off', true),
    CASE WHEN current_setting('synchronous_commit') <> 'remote_apply'
        THEN set_config('synchronous_commit', 'on', true) END
""")
SETTINGS_WITH_PATH = f"{SETTINGS.text}, set_config('search_path', $1, true)"
COMMIT, ROLLBACK = Statement("COMMIT"), Statement("ROLLBACK")
RUN_DEFERRED = Statement("SET CONSTRAINTS ALL IMMEDIATE")  # statement_timeout does not end a trigger during COMMIT
ALLOW_OPEN_POLICIES = Statement(row_security.ALLOW_OPEN_POLICIES)
IN_EACH_COMMIT = {each.text for each in (BEGIN, SETTINGS, ALLOW_OPEN_POLICIES, RUN_DEFERRED, COMMIT)}
BINARY, FATAL_ERROR, PIPELINE_SYNC = pq.Format.BINARY, pq.ExecStatus.FATAL_ERROR, pq.ExecStatus.PIPELINE_SYNC
# The end of a request waits in the buffers of kernels and proxies, where its progress cannot be seen.
BUFFERED_BYTES_MAX, LINK_BYTES_PER_S_MIN = 4 * 1024 * 1024, 32 * 1024
DROPPED = pq.ExecStatus.EMPTY_QUERY  # the status of a result that stands in for rows which were not kept
ROWS_PER_TURN = 1_000  # after so many, the event loop has a turn before the rows of the next statement are decoded
UNCHECKED_S = 1.0  # a connection that is used more often than this is spared the system call of ``was_dropped``
DRAIN_S = 0.002  # see ``_receive``
STANDBY = "the server is a standby, whose states may be stale; target_session_attrs=any in the URL allows reading them"
UNREPLICATED = "a commit was cancelled while it waited for a synchronous standby, so a failover may undo it"


class Connection:
    """Call ``open``, then ``transact`` for one transaction at a time. Close it after an error, unless ``is_idle``."""

    def __init__(self, parameters: Mapping[str, str], *, needs_primary: bool) -> None:
        self.server = 0  # start time of the server that has answered last, which distinguishes servers behind a pooler
        self._silence_s_max = math.inf
        self._needs_primary = needs_primary
        self.search_path: str | None = None  # of each transaction, if it differs from that of the session
        self._settings = [SETTINGS]
        self._waiting: tuple[int, asyncio.Future[bool]] | None = None  # for this socket
        self._closed_because = ""
        self._used_s = time.monotonic()
        self.is_direct = False  # a pooler announces a process id of its own
        self._prepared: dict[str, bytes] = {}  # names by SQL; planning takes longer than saving one state
        self._numbers = count()  # for these names
        conninfo = make_conninfo("", **parameters).encode()
        with fork_lock:
            self.pq = pq.PGconn.connect_start(conninfo)
            close_on_fork(self)  # or the server would not see it close, and would keep the locks of its transaction
        sources: set[str] = set()  # functions of the server that have sent a warning: its text depends on the locale
        self.pq.notice_handler = lambda notice: sources.add(_field(notice, pq.DiagnosticField.SOURCE_FUNCTION))
        self.warning_sources = sources

    def fileno(self) -> int:
        """Return the socket; -1 if there is none."""
        try:
            return self.pq.socket
        except psycopg.OperationalError:
            return -1

    @property
    def is_idle(self) -> bool:
        """Whether it is open, and outside a transaction."""
        return not self._closed_because and self.pq.transaction_status == pq.TransactionStatus.IDLE

    def was_dropped(self) -> bool:
        """Return whether the connection has ended while it was not in use. Call this before each transaction.

        Otherwise a restart of the server would fail the next transaction, however much later that comes. The server
        sends nothing between transactions, so any input is its last message, the end of the stream, or an error.
        """
        used_s, self._used_s = self._used_s, time.monotonic()
        if self._used_s - used_s < UNCHECKED_S:
            return False
        if not self.is_idle:
            return True
        poller = select.poll()
        poller.register(self.pq.socket, select.POLLIN)
        return bool(poller.poll(0))

    async def open(self) -> None:
        """Connect and log in. Raises OSError."""
        status: int = pq.PollingStatus.WRITING
        while status != pq.PollingStatus.OK:
            if self.pq.status == pq.ConnStatus.BAD:
                raise OSError(" ".join(self.pq.error_message.decode(errors="replace").split()))
            await self.wait(reads=status == pq.PollingStatus.READING, writes=status == pq.PollingStatus.WRITING)
            status = self.pq.connect_poll()
        self.pq.nonblocking = 1
        self.pq.enter_pipeline_mode()

    def limit_silence(self, silence_s_max: float) -> None:
        """From now on, fail a small request that makes no progress for this long."""
        self._silence_s_max = silence_s_max

    def use_search_path(self, search_path: str) -> None:
        """From now on, run each transaction with this ``search_path``."""
        self.search_path = search_path
        self._settings[0] = Statement(SETTINGS_WITH_PATH, [search_path])

    async def transact(self, *statements: Statement, bytes_max: float = math.inf) -> list[list[Row]]:
        """Commit the statements together, and return the rows of each.

        The list may end early, after the answer that takes their size beyond ``bytes_max``.

        Raises:
            OSError: a retry may succeed. The transaction may have been committed.
            Rejected: it was not committed.
        """
        settings = self._settings
        transaction = [BEGIN, *settings, *statements, *_ending_of(statements)]
        self.warning_sources.clear()
        results = await self._exchange(transaction, bytes_max)
        if failed := first_error(results):
            error = error_of(failed)
            if self.pq.transaction_status == pq.TransactionStatus.INERROR:
                await self._exchange([ROLLBACK])
            if is_about_policies(failed) and ALLOW_OPEN_POLICIES not in settings:
                self._settings = [*settings, ALLOW_OPEN_POLICIES]
                return await self.transact(*statements, bytes_max=bytes_max)
            raise error
        self.check_replicated()
        self._note_settings(results[1])
        return await _decoded(results[1 + len(settings) :][: len(statements)])

    async def execute(self, statement: Statement) -> None:
        """Run a statement that cannot be part of a transaction. Raises as ``transact``."""
        if failed := first_error(await self._exchange([statement])):
            raise error_of(failed)

    async def fetch(self, *statements: Statement) -> list[Row]:
        """As ``transact``, and return the rows of the last statement."""
        return (await self.transact(*statements))[-1]

    def close(self, because: str = "the connection was closed") -> None:
        """Close the socket at once. A transaction that waits for its answer raises OSError."""
        self._closed_because = self._closed_because or because
        self._end_wait()
        self.pq.finish()

    def check_replicated(self) -> None:
        """Raise OSError if the last commit did not wait for its standby. PostgreSQL reports that as a success."""
        if "SyncRepWaitForLSN" in self.warning_sources:
            raise OSError(UNREPLICATED)

    def note_server(self, start_time: bytes, *, is_standby: bool) -> None:
        """Remember which server has answered. Raises OSError if that is a standby, and a primary is needed."""
        self.server = int.from_bytes(start_time)
        if is_standby and self._needs_primary:
            raise OSError(STANDBY)

    def _note_settings(self, settings: PGresult) -> None:
        self.is_direct = int.from_bytes(settings.get_value(0, 2) or b"") == self.pq.backend_pid
        self.note_server(settings.get_value(0, 0) or b"", is_standby=settings.get_value(0, 1) != b"\0")

    async def _exchange(self, statements: list[Statement], left_bytes: float = math.inf) -> list[PGresult]:
        """Return the result of each statement, which is in its position unless one has failed."""
        results: list[PGresult] = []
        is_busy, get_result = self.pq.is_busy, self.pq.get_result
        try:
            silence_s, preparing = self._send(statements)
            await self._receive(silence_s, silence_s)
            for _ in range(2 * (len(statements) + len(preparing)) + 1):  # None follows each result
                if is_busy():
                    await self._receive(silence_s, DRAIN_S)
                if (result := get_result()) is not None:
                    if result.status == PIPELINE_SYNC:
                        self._note_prepared(preparing, results)
                        return results
                    if left_bytes < math.inf and result.status == pq.ExecStatus.TUPLES_OK:
                        if left_bytes < 0:
                            result = self.pq.make_empty_result(DROPPED)
                        left_bytes -= bytes_in(result)
                    results.append(result)
            problem = "the server closed the connection"
        except psycopg.OperationalError as error:
            problem = " ".join(str(error).split())
        last_words = (_field(result, pq.DiagnosticField.MESSAGE_PRIMARY) for result in results)
        raise Unfinished(next(filter(None, last_words), problem))

    def _send(self, statements: list[Statement]) -> tuple[float, dict[int, str]]:
        """Pass the statements to libpq. Those of each commit, and those with parameters, are prepared at first use.

        Return how long the socket may then be silent, and the SQL that is prepared, by the position of that result.
        """
        silence_s, sent_bytes = self._silence_s_max, 0
        preparing: dict[int, str] = {}
        for position, statement in enumerate(statements):
            text, values, fields, formats = statement.text, statement.values, None, None
            silence_s += statement.extra_s
            if values:
                fields, formats = [encode(value) for value in values], [BINARY] * len(values)
                sent_bytes += sum(map(len, fields))
            name = self._prepared.get(text)
            if name is None and self.is_direct and (values or text in IN_EACH_COMMIT):
                name = self._prepared[text] = b"zmqcluster_%d" % next(self._numbers)
                preparing[position + len(preparing)] = text
                self.pq.send_prepare(name, text.encode(), list(map(type_of, values)))
            if name:
                self.pq.send_query_prepared(name, fields, formats, BINARY)
            else:
                self.pq.send_query_params(text.encode(), fields, list(map(type_of, values)), formats, BINARY)
        self.pq.pipeline_sync()
        return silence_s + transfer_s(sent_bytes), preparing

    def _note_prepared(self, preparing: dict[int, str], results: list[PGresult]) -> None:
        """Remove the results of successful preparations, which outlast a rollback, and forget the other names."""
        for position, text in reversed(preparing.items()):
            if results[position].status == pq.ExecStatus.COMMAND_OK:
                del results[position]
            else:
                del self._prepared[text]

    async def _receive(self, silence_s: float, pause_s: float) -> None:
        """Send and read until there is a result. Raises Unfinished if the socket is not ready for ``silence_s``.

        An older libpq may leave the end of a TLS record in OpenSSL's buffer, which no socket reports. Once an answer
        has begun, it is therefore asked again after pauses that double.
        """
        left_s = silence_s
        while (has_unsent := bool(self.pq.flush())) or self.pq.is_busy():
            if await self.wait(reads=True, writes=has_unsent, within_s=min(pause_s, left_s)):
                pause_s, left_s = DRAIN_S, silence_s
            elif left_s > 0:
                pause_s, left_s = 2 * pause_s, left_s - pause_s
            else:
                raise Unfinished(f"no answer within {silence_s:.3g} s")
            self.pq.consume_input()

    async def wait(self, *, reads: bool, writes: bool, within_s: float = math.inf) -> bool:
        """Return whether the socket has become ready. The loop watches it only meanwhile: libpq may replace it."""
        loop = asyncio.get_running_loop()
        socket, ready = self._waiting = self.pq.socket, loop.create_future()
        timer = loop.call_later(within_s, self._end_wait, False) if within_s < math.inf else None
        try:
            if reads:
                loop.add_reader(socket, self._end_wait)
            if writes:
                loop.add_writer(socket, self._end_wait)
            is_ready: bool = await ready
        finally:
            if timer is not None:
                timer.cancel()
            self._end_wait()
        if self._closed_because:
            raise OSError(self._closed_because)
        return is_ready

    def _end_wait(self, is_ready: bool = True) -> None:
        if self._waiting is not None:
            (socket, ready), self._waiting = self._waiting, None
            ready.get_loop().remove_reader(socket)
            ready.get_loop().remove_writer(socket)
            if not ready.done():
                ready.set_result(is_ready)


def transfer_s(sent_bytes: int) -> int:
    """Return how much longer the socket may be silent after a request of this size."""
    return min(sent_bytes, BUFFERED_BYTES_MAX) // LINK_BYTES_PER_S_MIN


def _ending_of(statements: Sequence[Statement]) -> list[Statement]:
    sequels: list[Statement] = []
    fires_triggers = False
    for statement in statements:
        sequels += statement.sequels
        fires_triggers |= statement.fires_triggers
    return [*sequels, RUN_DEFERRED, COMMIT] if fires_triggers else [*sequels, COMMIT]


async def _decoded(results: list[PGresult]) -> list[list[Row]]:
    answers: list[list[Row]] = []
    rows_count = 0
    for result in results:
        if result.status == DROPPED:
            break
        if rows_count >= ROWS_PER_TURN:
            rows_count = 0
            await asyncio.sleep(0)
        answers.append(rows_in(result))
        rows_count += len(answers[-1])
    return answers


def _field(result: PGresult, field: pq.DiagnosticField) -> str:
    return (result.error_field(field) or b"").decode(errors="replace")


def first_error(results: list[PGresult]) -> PGresult | None:
    for result in results:
        if result.status == FATAL_ERROR:
            return result
    return None


def is_about_policies(result: PGresult) -> bool:
    return _field(result, pq.DiagnosticField.SOURCE_FUNCTION) == row_security.SOURCE


def error_of(result: PGresult) -> OSError | Rejected:
    message, sqlstate = _field(result, pq.DiagnosticField.MESSAGE_PRIMARY), _field(result, pq.DiagnosticField.SQLSTATE)
    if is_about_policies(result):
        message = f"{message}. {row_security.HIDDEN_ROWS}"
    severity = _field(result, pq.DiagnosticField.SEVERITY_NONLOCALIZED)
    return error_for(message, sqlstate, ends_session=severity != "ERROR")
