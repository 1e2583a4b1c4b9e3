"""Store in PostgreSQL, for nodes on several hosts. Each batch is one round trip, and one commit: see batch.py.

    zc.run(main, store="postgresql://app:secret@db.internal/shop")

A primary may show a commit that its synchronous standby lacks: the wait was cancelled, or the server restarted. A read
waits for the standby (``REPLICATED``), and a retry writes its state again or reads it, so neither returns what a
failover can undo.

Needs the extra ``zmqcluster[postgres]``. See docs/operation/postgresql.md.
"""

import re
import time
from collections.abc import AsyncIterator, Callable
from contextlib import closing, suppress
from functools import partial

from zmqcluster.core import new_pair
from zmqcluster.errors import ConfigError
from zmqcluster.stores.last_commit import LastCommit
from zmqcluster.stores.mail_insert import SERVER_START_US, MailLocation
from zmqcluster.stores.migrations import MIGRATIONS
from zmqcluster.stores.postgres import migration_sql, row_queries
from zmqcluster.stores.postgres.batch import LETTER_IS_GONE, is_committed, statements_for, writer_in
from zmqcluster.stores.postgres.client import PostgresClient
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.failures import LOCK_TIMEOUT, Rejected, Unfinished
from zmqcluster.stores.postgres.indexes import PostgresIndexes
from zmqcluster.stores.postgres.migrator import Migrator
from zmqcluster.stores.postgres.row_queries import is_full, size_of
from zmqcluster.stores.postgres.schema import (
    BEFORE_READ,
    CHECK_MAIL_AND_MARK,
    IDENTITY,
    NEW_IDENTITY,
    STAGE,
    applied_count,
)
from zmqcluster.stores.postgres.statement_parts import (
    BY_INDEX,
    LETTER,
    LETTER_TYPES,
    NAME_CHARS_MAX,
    REPLICATED,
    REPLICATED_READ,
    ROW_TYPES,
    indexed,
    letter_of,
    row_of_letter,
)
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Array, Row, Value, columns_of
from zmqcluster.stores.row_store import InboxRange, Letter, LetterRange, Page, RowChange, RowRange, Stage, StoredRow
from zmqcluster.stores.sql_rows import (
    FORGET_STEP,
    MAIL_KINDS,
    SMALL_STATE_BYTES,
    STATE_KINDS,
    expired_tombstones,
    parts_of_large,
)
from zmqcluster.stores.sql_store import RowLocked, Schema, SqlStore
from zmqcluster.stores.store import Change, Key, RevisionsWentBack, Saved
from zmqcluster.support.constants import STATE_BYTES_MAX
from zmqcluster.support.forks import fork_lock
lazy from zmqcluster.stores.queues.database import QueueDatabase

PAGE_ROWS = 500  # rows per page of a listing
BATCH_COUNT_MIN, BATCH_COUNT_MAX = 250, 1_000
BATCH_COUNT_PER_S = 100_000  # of the quickest commit: so many changes take the server two or three times as long
PROBE_COUNT = 10  # changes in a commit that measures the latency
# All workers of the node wait while a commit waits for a locked row. After one has waited in vain, others hardly wait.
LOCK_MS, SHORT_LOCK_MS, SHORT_LOCK_S = 1_000, 20, 5.0
KEY_TYPES = (TEXT, TEXT)
INBOX_TYPES = (*KEY_TYPES, BIGINT, BIGINT, BYTEA)
LIMIT_EXCEEDED = "54000"
AFTER_RESTORE = Statement("LOCK TABLE zmqcluster_state IN ROW SHARE MODE")  # no commit of a node conflicts with it
STAGE_AND_IDENTITY = Statement(f"SELECT ({STAGE.text}), EXISTS ({IDENTITY.text})")
LOCK_WAIT = "SELECT set_config('lock_timeout', $1, true)"
# OFFSET keeps it a lookup of each key: a join may read the whole index.
OF_KEYS = """unnest($1, $2) AS k(kind, name),
    LATERAL (SELECT * FROM zmqcluster_state WHERE kind = k.kind AND name = k.name OFFSET 0) AS s"""
LOAD = f"""
SELECT s.kind, s.name, s.revision, s.version, CASE WHEN octet_length(s.state) <= $3 THEN s.state END,
    octet_length(s.state)
FROM {OF_KEYS}
"""
CHECK = f"SELECT s.kind, s.name, s.revision, s.writer FROM {OF_KEYS}"
REMOVE = """
DELETE FROM zmqcluster_state WHERE ctid = ANY(ARRAY(
    SELECT ctid FROM zmqcluster_state WHERE kind = $1 AND wake_ms BETWEEN $2 AND $3 AND state IS NULL
    ORDER BY wake_ms LIMIT 10000 FOR UPDATE SKIP LOCKED
))
"""
DUE = """
SELECT wake_ms, name FROM zmqcluster_state
WHERE kind = $1 AND wake_ms <= $2 AND (wake_ms, name) > ($3, $4) ORDER BY wake_ms, name LIMIT $5
"""
LIST = """
SELECT name, revision, version, state FROM zmqcluster_state
WHERE kind = $1 AND name > $2 AND state IS NOT NULL ORDER BY name LIMIT $3
"""


class PostgresStore(PostgresIndexes, SqlStore):
    """The database at ``url``. Its tables are created at the first use. Raises ConfigError for an invalid URL."""

    forget_step = FORGET_STEP
    shares_round_trips = True

    def __init__(self, url: str | PostgresUrl) -> None:
        self._url = url if isinstance(url, PostgresUrl) else PostgresUrl(url)
        new_client = partial(PostgresClient, self._url, lambda: self.only_reads)
        super().__init__(new_client)
        self._migrator = Migrator(self._url)
        self._saves_count = 0
        self._short_locks_until_s = 0.0
        self._last_commit = LastCommit()

    def __repr__(self) -> str:
        return f"PostgresStore({str(self._url)!r})"

    def duplicate(self) -> PostgresStore:
        return PostgresStore(self._url)

    def queue_database(self, *, is_synced: bool) -> QueueDatabase:
        with fork_lock:  # a child would wait forever for an import that is half done
            from zmqcluster.stores.postgres.queue_database import PostgresQueueDatabase  # only stored queues need it

        return PostgresQueueDatabase(self._url, is_synced=is_synced)

    @property
    def has_last_commit(self) -> bool:
        """Whether ``check`` has a row by which to detect a restored backup."""
        return self._last_commit.key is not None

    @property
    def batch_count(self) -> int:
        """How many changes are worth a transaction of their own: more if the server is distant, or its disk slow."""
        count = self._client.quickest_commit_s * BATCH_COUNT_PER_S
        if count > BATCH_COUNT_MIN and self._saves_count > 2 and self._saves_count.bit_count() == 1:
            return PROBE_COUNT  # ever more rarely; under constant load no other commit is small
        return int(min(max(count, BATCH_COUNT_MIN), BATCH_COUNT_MAX))

    async def identity(self) -> str:
        rows = await self._read(IDENTITY) or await self._fetch(*NEW_IDENTITY, IDENTITY)  # a schema-only dump has no row
        return str(rows[0][0])

    async def load(self, keys: list[Key]) -> list[Saved]:
        found, large = await self._load(keys, SMALL_STATE_BYTES)
        for positions in parts_of_large(large):
            part, _ = await self._load([keys[position] for position in positions], STATE_BYTES_MAX)
            for position, saved in zip(positions, part, strict=True):
                found[position] = saved
        return found

    async def _load(self, keys: list[Key], bytes_max: int) -> tuple[list[Saved], dict[int, int]]:
        """Return what is saved of each key, and the sizes of larger states by position; these are not loaded."""
        rows = await self._query(LOAD, *columns_of(keys, KEY_TYPES), bytes_max)
        saved = {(kind, name): Saved(*values) for kind, name, *values, _ in rows}
        sizes = {(kind, name): size_bytes for kind, name, *_, state, size_bytes in rows if state is None and size_bytes}
        large = {position: sizes[key] for position, key in enumerate(keys) if key in sizes}
        return [saved.get(key, Saved(0, 0, None)) for key in keys], large

    async def save(self, changes: list[Change]) -> list[bool]:
        first = {change.key: change for change in reversed(changes)}
        expired = expired_tombstones(changes)
        refused = await self._write(list(first.values()), has_entries=bool(expired) and await self._has_rows())
        for tombstones in expired:
            with suppress(ConfigError):  # the user may have no right to delete rows
                await self._fetch(BY_INDEX, Statement(REMOVE, tombstones))
        if not refused and len(first) == len(changes):
            return [True] * len(changes)
        # A statement writes a row once. Two servers of one node may have the same key; the second one comes after it.
        others = [change for change in changes if first[change.key] is not change]
        accepted = iter(await self.save(others) if others else ())
        return [change.key not in refused if first[change.key] is change else next(accepted) for change in changes]

    async def _write(self, changes: list[Change], *, has_entries: bool) -> set[Key]:
        """Commit changes with distinct keys. Return the keys of those that were refused."""
        self._saves_count += 1
        last_key = self._last_commit.key_for(changes)
        last = ("", "", 0) if last_key is None else (last_key.kind, last_key.name, self._last_commit.revision)
        lock_ms = SHORT_LOCK_MS if time.monotonic() < self._short_locks_until_s else LOCK_MS
        statements, began_s = statements_for(changes, self._saves_count, last, lock_ms, has_entries), time.monotonic()
        try:
            [(last_revision, verdicts, kind, name, revision)] = await self._fetch(*statements)
        except Unfinished as error:
            if error.sqlstate != LOCK_TIMEOUT:
                raise
            self._short_locks_until_s = time.monotonic() + SHORT_LOCK_S
            raise RowLocked(f"another transaction has locked a row of this commit: {error}") from None
        self._client.on_committed(time.monotonic() - began_s)
        if last_key is not None:
            self._verify(last_revision)
        if revision is not None:
            self._last_commit.note(new_pair(Key, kind, name), revision)
        if verdicts is None:
            return set()
        unwritten = [change for change, verdict in zip(changes, verdicts, strict=True) if verdict == "f"]
        return {change.key for change in unwritten} - await self._committed_before(unwritten)

    def _verify(self, last_revision: int) -> None:
        try:
            self._last_commit.verify(last_revision)
        except RevisionsWentBack:
            self._client.close()  # the next connection examines the tables that were restored
            raise

    async def _committed_before(self, changes: list[Change]) -> set[Key]:
        """Return the keys of the changes with rows that an earlier request has committed."""
        asked = {change.key: change for change in changes if isinstance(change, RowChange)}
        rows = await self._query(CHECK, *columns_of(list(asked), KEY_TYPES)) if asked else []
        found = {Key(kind, name): (revision, writer) for kind, name, revision, writer in rows}
        committed = {key for key, (_, writer) in found.items() if is_committed(asked[key], writer)}
        if committed:
            self._last_commit.note(min(committed), found[min(committed)][0])
        return committed

    async def check(self, changes: list[Change]) -> list[bool]:
        keys, last_key = [change.key for change in changes], self._last_commit.key
        rows = await self._query(CHECK, *columns_of([*keys, last_key] if last_key else keys, KEY_TYPES))
        found = {(kind, name): (revision, writer_in(writer)) for kind, name, revision, writer in rows}
        if last_key is not None:
            self._verify(found[last_key][0] if last_key in found else 0)
        return [
            change.key not in found or change.loaded == found[change.key][0] or change.writer == found[change.key][1]
            for change in changes
        ]

    async def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        last = (0, "")
        while True:
            page = await self._read_on(self._client, BY_INDEX, Statement(DUE, (kind, until_ms, *last, PAGE_ROWS)))
            for _, name in page:
                yield name
            if len(page) < PAGE_ROWS:
                return
            last = page[-1]

    async def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        while True:
            page = await self._query(LIST, kind, after, PAGE_ROWS)
            for name, *saved in page:
                yield name, Saved(*saved)
            if len(page) < PAGE_ROWS:
                return
            after = page[-1][0]

    async def kinds(self) -> list[str]:
        """Return the kinds that have a state, and perhaps those that had one."""
        return [kind for (kind,) in await self._query(STATE_KINDS)]

    # --- the schema

    async def schema(self) -> Schema:
        try:
            count = await applied_count(self._client.reads.read, has_tables=await self._has_rows())
            return Schema(count or 0, len(MIGRATIONS))
        except Rejected as error:
            raise ConfigError(f"{self!r}: {error}") from None

    async def migration_script(self) -> str:
        return await self._migrator.script()

    async def _apply_next(self) -> None:
        await self._migrator.apply_next()

    # --- rows and mail

    async def stage(self) -> Stage:
        if not await self._has_rows():
            if not self.only_reads:
                await self.identity()
            return Stage.NO_ROWS
        mark = [] if self.only_reads else [Statement(CHECK_MAIL_AND_MARK)]
        [(stage, has_identity)] = await self._read(*mark, STAGE_AND_IDENTITY)
        if not has_identity and not self.only_reads:
            await self.identity()  # which decides whether empty tables are a new store
            [(stage,)] = await self._read(*mark, STAGE)
        return Stage(stage)

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        rows = await self._fetch(REPLICATED, Statement(migration_sql.change_stage(old, new)), STAGE)
        return Stage(rows[0][0])

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        pages = await self._read_pages(row_queries.READ_ROWS, ranges, _range_values)
        return [
            Page([(key, value) for _, key, value in rows], is_full(rows, wanted.count_max))
            for wanted, rows in zip(ranges, pages, strict=True)
        ]

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        return [count for (count,) in await self._query(row_queries.COUNT_ROWS, *_range_values(ranges))]

    async def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        first = ("", b"")
        while life:
            page = await self._query(row_queries.ROWS_OF, *key, life, *first, PAGE_ROWS)
            for row in page:
                yield StoredRow(*row)
            if not is_full(page, PAGE_ROWS):
                return
            first = (page[-1][0], page[-1][1] + b"\0")

    async def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        last = (name or "", 0)
        while True:
            page = await self._query(row_queries.LIVES, kind, *last, name is not None, PAGE_ROWS)
            for last in page:
                if last[1]:
                    yield last
            if not page or (last[1] and len(page) < PAGE_ROWS):
                return

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        restored = Array(BIGINT, [] if loaded is None else [loaded + FORGET_STEP])
        return await self._delete(row_queries.REMOVE_LIFE, *key, life, count_max, restored)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        if len(ranges) < row_queries.INBOXES_MIN:
            return await self._read_inboxes(ranges)
        rows = await self._read(BEFORE_READ, BY_INDEX, row_queries.short_inboxes_query(ranges))
        pages, long = row_queries.short_inboxes_in(rows, ranges)
        for position, page in zip(long, await self._read_inboxes([ranges[each] for each in long]), strict=True):
            pages[position] = page
        return pages

    async def _read_inboxes(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        pages = await self._read_pages(row_queries.READ_MAIL, ranges, _inbox_values, BEFORE_READ)
        return [
            new_pair(Page, [letter_of(wanted.key, row[1:]) for row in rows], is_full(rows, wanted.count_max))
            for wanted, rows in zip(ranges, pages, strict=True)
        ]

    async def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        first = ""
        while True:
            page = await self._query(row_queries.INBOXES, kind, until_ms, first, PAGE_ROWS + 1)
            for inbox in page[:PAGE_ROWS]:
                yield inbox
            if len(page) <= PAGE_ROWS:
                return
            first = page[-1][0]

    async def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        query = row_queries.LETTERS[0 if kind is None else 1 if name is None else 2]
        first = (kind or "", name or "", b"")
        while True:
            page = await self._query(query, *first, PAGE_ROWS)
            for row in page:
                if name in (None, row[1]):
                    yield letter_of(Key(*row[:2]), row[2:])
            if not is_full(page, PAGE_ROWS):
                return
            first = (page[-1][0], page[-1][1], page[-1][2] + b"\0")

    async def locate_mail(self) -> MailLocation:
        """Return where another connection can insert letters. Any event loop may run it."""
        return await find_mail_table(self._url)

    async def count_parked(self, kind: str, names_max: int) -> tuple[int, list[str]]:
        """Return the number of parked letters, and the first names that have some."""
        rows = await self._query_on(self._backfill, row_queries.COUNT_PARKED, kind, names_max)
        return int(rows[0][1]) if rows else 0, [row[0] for row in rows]

    async def count_letters(self, wanted: LetterRange, count_max: int, names_max: int) -> tuple[int, list[str]]:
        """Return the number of letters in a range, up to ``count_max``, and some of the names that have them."""
        rows = await self._query_on(self._backfill, row_queries.COUNT_LETTERS, *wanted, count_max, names_max)
        return int(rows[0][1]) if rows else 0, [row[0] for row in rows]

    async def mail_kinds(self) -> list[str]:
        """Return the kinds that have letters."""
        return [kind for (kind,) in await self._query_on(self._backfill, MAIL_KINDS)]

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        old_values = columns_of([row_of_letter(old)], LETTER_TYPES)
        new_values = columns_of([] if new is None else [row_of_letter(new)], LETTER_TYPES)
        return await self._delete(row_queries.REPLACE_LETTER, *old_values, *new_values) == 1

    async def _read_pages[R: (RowRange, InboxRange)](
        self, query: str, ranges: list[R], values_of: Callable[[list[R]], list[Array]], *before: Statement
    ) -> list[list[Row]]:
        """Return the rows of each range. An answer that is cut off is continued with the range that it ends in."""
        pages: list[list[Row]] = []
        while left := ranges[len(pages) :]:
            rows = await self._read(*before, BY_INDEX, Statement(query, values_of(left)))
            found: list[list[Row]] = [[] for _ in left]
            for row in rows:
                found[row[0] - 1].append(row)
            is_cut = size_of(rows) > row_queries.ANSWER_BYTES_MAX
            pages += found[: max(1, rows[-1][0] - 1)] if is_cut else found
        return pages

    # --- requests

    async def _query(self, text: str, *values: Value) -> list[Row]:
        return await self._read(BY_INDEX, Statement(text, values))

    async def _delete(self, text: str, *values: Value) -> int:
        """Return the count of a statement that deletes without locking a state."""
        wait = Statement(LOCK_WAIT, [str(LOCK_MS)])
        return int((await self._fetch(REPLICATED, AFTER_RESTORE, wait, BY_INDEX, Statement(text, values)))[0][0])

    async def _read(self, *statements: Statement) -> list[Row]:
        """Return the rows of a query when the synchronous standbys have them: its commit follows all it has seen."""
        return await self._read_on(self._client, REPLICATED_READ, *statements)

    async def _fetch(self, *statements: Statement, attempts_count: int = 3) -> list[Row]:
        """Commit the statements, and return the rows of the last. Raises OSError if a retry may succeed."""
        try:
            return (await self._client.transact(*statements))[-1]
        except Rejected as error:
            if error.sqlstate == LETTER_IS_GONE and attempts_count > 1:
                return await self._fetch(*statements, attempts_count=attempts_count - 1)
            if error.sqlstate == LETTER_IS_GONE:
                raise OSError("commands keep changing the letters of a batch; nothing was saved") from None
            advice = (
                ". The name of a server is limited to 2,600 bytes there" if error.sqlstate == LIMIT_EXCEEDED else ""
            )
            raise ConfigError(f"{self!r}: {error}{advice}") from None


def _range_values(ranges: list[RowRange]) -> list[Array]:
    return columns_of([(*each.key, *each[1:]) for each in ranges], (*ROW_TYPES, BIGINT, BIGINT))


def _inbox_values(ranges: list[InboxRange]) -> list[Array]:
    inboxes = [(*each.key, each.until_ms, each.count_max, each.after) for each in ranges]
    skipped = [(position, *sender) for position, each in enumerate(ranges, 1) for sender in each.skipped]
    return [*columns_of(inboxes, INBOX_TYPES), *columns_of(skipped, (BIGINT, *KEY_TYPES))]


# --- the schema and the database of a store, for a letter in the user's own transaction


LOCATION = Statement(f"""
SELECT nspname::text, current_database()::text, {SERVER_START_US}
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
WHERE pg_class.oid = 'zmqcluster_mail'::regclass
""")
# Under REPEATABLE READ, a transaction that is older than the store sees its tables without rows. So does one in a
# schema-only copy on another server, which must be refused.
INSERT = f"""
INSERT INTO {{schema}}.zmqcluster_mail (kind, name, long_name, {LETTER})
SELECT kind, {indexed("name")}, CASE WHEN length(name) > {NAME_CHARS_MAX} THEN name END, {LETTER}
FROM (VALUES (
    CAST(%(kind)s AS text), CAST(%(name)s AS text), CAST(%(id)s AS bytea), CAST(%(sender_kind)s AS text),
    CAST(%(sender_name)s AS text), CAST(%(due_ms)s AS bigint), CAST(%(body)s AS bytea)
)) AS letter(kind, name, {LETTER})
WHERE current_database() = CAST(%(database)s AS text) AND coalesce(
    (SELECT bool_or(s.id = CAST(%(identity)s AS text)) FROM {{schema}}.zmqcluster_store s),
    {SERVER_START_US} = CAST(%(server_start_us)s AS bigint)
)
RETURNING 1
"""


async def find_mail_table(url: PostgresUrl) -> MailLocation:
    """It has a connection of its own, so any event loop may run it. Raises OSError and ConfigError."""
    with closing(PostgresClient(url, lambda: False)) as client:
        try:
            [(schema, database, server_start_us)], found = await client.transact(LOCATION, IDENTITY)
            found = found or (await client.transact(*NEW_IDENTITY, IDENTITY))[-1]  # a schema-only dump has no row
        except Rejected as error:
            raise ConfigError(f"the store {url}: {error}") from None
    return MailLocation(INSERT.format(schema=_quoted(schema)), found[0][0], database, server_start_us)


def _quoted(name: str) -> str:
    """Return an identifier without the characters that a driver takes for placeholders."""
    escaped = re.sub(r'["\\%:$]', lambda found: f"\\{ord(found[0]):04x}", name)
    return f'"{name}"' if escaped == name else f'U&"{escaped}"'
