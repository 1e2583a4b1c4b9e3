"""The statement that saves a batch of changes, with their rows and mail.

    are the letters there? ──> states, in key order ──accepted──> deleted, written, consumed, sent, entries

It is one statement, so the server has all of it before it takes a lock, and its answer is small: a node that freezes
holds no lock. It locks no state but those of its changes, so senders and receivers never wait for each other.

The column ``writer`` ends with two numbers. That of the request keeps an abandoned request, which may arrive after
later ones, from replacing their state. That of the last ``RowChange`` keeps its writes from being repeated.

The server cancels it after a time that grows with its size, before the node would give up. A statement that is merely
abandoned would run on, and keep the states of all its changes locked.

All parts of a statement read the snapshot from before it waited for a lock, except ON CONFLICT, which sees the locked
state and therefore decides. If another transaction has written that server's rows or inbox meanwhile, it was a
successor or the same change, and this one is not accepted. Only a command deletes a letter without locking the state;
the statement then fails with LETTER_IS_GONE, and is run again with a new snapshot. Index entries, which a repair
writes too, have their own rules below.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import count

from zmqcluster.stores.index_store import Repair
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.statement_parts import (
    BY_INDEX,
    CATALOG,
    CATALOG_ROW,
    LETTER,
    LETTER_TYPES,
    NO_LIFE,
    ROW_TYPES,
    indexed,
    insert_letters,
    insert_rows,
    is_catalog,
    unnested,
)
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Array, Row, Value, columns_of
from zmqcluster.stores.row_store import Entries, IndexedChange, RowChange
from zmqcluster.stores.sql_rows import FORGET_STEP, rows_of
from zmqcluster.stores.store import Change

# --- the replacement of index entries, for a batch and for repairs
#
# Whoever writes index entries has locked the server's state.
#
#     the statement: lock the states ──> write the new entries ──> note what they replace     its sequel: delete that
#
# A statement has its snapshot from before it got its locks, so it cannot see what their last holder has written. The
# sequel has a new snapshot. It gets its input in settings of the transaction, so it is small, and travels with COMMIT.


ENTRY_TYPES = (TEXT, TEXT, BIGINT, TEXT, BYTEA, BYTEA)
ALL_ENTRIES: Entries = {"": {}}  # the empty name stands for every index
NOTE = """set_config('zmqcluster.kept', ARRAY(SELECT place FROM kept)::text, true)
    || set_config('zmqcluster.replaced', (SELECT coalesce(json_agg(replaced)::text, '[]') FROM replaced), true)"""
DELETE_REPLACED = Statement(
    f"""
DELETE FROM zmqcluster_rows WHERE ctid = ANY(ARRAY(
    SELECT place
    FROM json_to_recordset(current_setting('zmqcluster.replaced')::json) AS d(kind text, name text, collection text),
    LATERAL (
        SELECT ctid AS place FROM zmqcluster_rows r WHERE r.kind = d.kind AND r.name = d.name AND r.life = {NO_LIFE}
            AND d.collection IN ('', r.collection) AND r.collection <> $1 OFFSET 0
    ) AS r WHERE place NOT IN (SELECT unnest(current_setting('zmqcluster.kept')::tid[]))
))""",
    [CATALOG],
)

# A missing row cannot be locked. A placeholder is inserted instead, which a sequel deletes before anybody can see it.
NO_CATALOG = b"\xff"  # no text has this encoding
DELETE_NO_CATALOG = f"DELETE FROM zmqcluster_rows WHERE {is_catalog('$1')} AND value = $2"
INSERT_CATALOG = f"""INSERT INTO zmqcluster_rows (kind, name, life, collection, key, value)
    VALUES ($1, {CATALOG_ROW}, $3) ON CONFLICT DO NOTHING"""
UPDATE_CATALOG = f"UPDATE zmqcluster_rows SET value = $3 WHERE {is_catalog('$1')} AND value = $2"
# Only this step waits for a batch. It comes before the other locks on states, and has the order of batches.
INSERT_NO_STATES = """INSERT INTO zmqcluster_state (kind, name, revision, writer, version)
    SELECT $1, name, 0, '', 0 FROM repairs r
    WHERE revision = 0 AND NOT EXISTS (SELECT FROM zmqcluster_state WHERE kind = $1 AND name = r.name OFFSET 0)
    ORDER BY name ON CONFLICT DO NOTHING RETURNING name, revision, ctid AS place"""
NO_PLACEHOLDERS = "SELECT name, revision, NULL::tid AS place FROM repairs WHERE false"
DELETE_NO_STATES = Statement(
    "DELETE FROM zmqcluster_state WHERE ctid = ANY(current_setting('zmqcluster.placeholders')::tid[])"
)
IS_APPLIED = "((name, {}) IN (SELECT name, revision FROM applied)) IS TRUE"


def entry_rows(kind: str, name: str, entries: Entries, change: int) -> Iterable[Row]:
    """Yield the values for ENTRY_TYPES. An index without entries has one row, without a key.

    ``change`` is for the condition of ``entry_steps``: the position in a batch, or the revision of a repair.
    """
    for index, keys in entries.items():
        if not keys:
            yield kind, name, change, index, None, None
        for key, columns in keys.items():
            yield kind, name, change, index, key, columns


def entry_steps(numbers: Iterator[int], condition: str) -> str:
    """Return the steps of a WITH. Its query must evaluate NOTE, and have the sequel DELETE_REPLACED."""
    return f"""entries AS MATERIALIZED (
    SELECT *, 0 AS life FROM {unnested("kind, name, change, collection, key, value", numbers)} AS e WHERE {condition}
), kept AS ({insert_rows("entries WHERE key IS NOT NULL")} RETURNING ctid AS place
), replaced AS (SELECT DISTINCT kind, {indexed("name")} AS name, collection FROM entries)"""


SWAP = f"""
WITH swapped AS ({{swap}} RETURNING 1), repairs AS MATERIALIZED (
    SELECT * FROM unnest($4, $5) WITH ORDINALITY AS r(name, revision, position) WHERE EXISTS (SELECT FROM swapped)
), placeholders AS ({{placeholders}}), applied AS MATERIALIZED (
    SELECT name, revision FROM placeholders
    UNION ALL SELECT name, revision FROM repairs r, LATERAL (
        SELECT FROM zmqcluster_state s WHERE s.kind = $1 AND s.name = r.name AND s.revision = r.revision
        FOR NO KEY UPDATE SKIP LOCKED
    ) AS locked WHERE (SELECT count(*) FROM placeholders) >= 0
), {entry_steps(count(6), IS_APPLIED.format("change"))}
SELECT EXISTS (SELECT FROM swapped),
    (SELECT coalesce(string_agg(({IS_APPLIED.format("revision")})::int::text, '' ORDER BY position), '') FROM repairs),
    length({NOTE} || set_config('zmqcluster.placeholders', ARRAY(SELECT place FROM placeholders)::text, true))
"""


def swap_catalog(kind: str, old: str | None, new: str | None, repairs: Sequence[Repair]) -> Statement:
    """Return the statement of ``write_catalog``. Its row says whether it held, and has a 0 or 1 for each repair."""
    merged: dict[tuple[str, int], Entries] = {}  # a statement writes a row once
    for name, revision, entries in repairs:
        merged[name, revision] = {**merged.get((name, revision), {}), **entries}
    rows = [row for (name, revision), entries in merged.items() for row in entry_rows(kind, name, entries, revision)]
    values: list[Value] = [kind, *(NO_CATALOG if text is None else text.encode() for text in (old, new))]
    values += [*columns_of([each[:2] for each in repairs], (TEXT, BIGINT)), *columns_of(rows, ENTRY_TYPES)]
    lacks_states = any(each.revision == 0 for each in repairs)
    text = SWAP.format(
        swap=INSERT_CATALOG if old is None else UPDATE_CATALOG,
        placeholders=INSERT_NO_STATES if lacks_states else NO_PLACEHOLDERS,
    )
    sequels = [DELETE_REPLACED, DELETE_NO_STATES] if lacks_states else [DELETE_REPLACED]
    if new is None:
        sequels.append(Statement(DELETE_NO_CATALOG, [kind, NO_CATALOG]))
    return Statement(text, values, sequels=sequels)


# --- the statement of a batch


LETTER_IS_GONE = "22012"  # division by zero: plain SQL has no other way to raise an error
WORK_S, WORK_BYTES_PER_S, ROW_BYTES = 10.0, 256 * 1024, 64  # the time for a batch: a tenth of a slow server's speed
CANCEL_S = 1.0  # for the news that it was cancelled
# A shorter statement_timeout of the role stays in force. Neither side of OR is ever true, so both are evaluated.
LIMITED = f"""{BY_INDEX.text} OR
    CASE WHEN current_setting('statement_timeout')::interval NOT BETWEEN '1 ms' AND $2::interval
        THEN set_config('statement_timeout', $2, true) END = ''
"""
NO_NUMBER = "-" * 12  # sorts before all numbers
SUFFIX_CHARS = 26  # "#", the request, "#", the number; each has 12 hexadecimal digits
STATE_TYPES = (TEXT, TEXT, TEXT, BIGINT, BIGINT, BYTEA, BIGINT)
# See _parts_of. In each part, the column ``change`` is a position in the batch, from 1.
PART_TYPES = (
    (BIGINT, *ROW_TYPES),  # deleted
    (BIGINT, *ROW_TYPES),  # written
    (BIGINT, TEXT, TEXT, BYTEA),  # consumed
    (BIGINT, *LETTER_TYPES),  # sent
    ENTRY_TYPES,
)

# ``left`` and ``right`` decode all characters twice, so the usual case is decided without them. This takes as many
# bytes as the column has, from before its start, and so leaves out the numbers.
WRITER = f"substr(textsend({{0}}.writer), {1 - SUFFIX_CHARS}, length(textsend({{0}}.writer)))"
SAME_WRITER = f"{WRITER.format('saved')} = {WRITER.format('excluded')}"
IS_NOT_LATE = """(saved.writer <= excluded.writer COLLATE "C"
    OR left(saved.writer, -12) = left(excluded.writer, -12))"""
# No state is written if the row of the last commit has gone back. The tables are locked before the statement runs, so
# its lock_timeout is that for rows.
STATES = f"""
last_commit AS MATERIALIZED (
    SELECT coalesce((SELECT revision FROM zmqcluster_state WHERE kind = $8 AND name = $9), 0) AS revision,
        set_config('lock_timeout', $11, true)
), accepted AS (
    INSERT INTO zmqcluster_state AS saved (kind, name, writer, revision, version, state, wake_ms)
    SELECT kind, name, writer, loaded + 1, version, state, wake_ms
    FROM {unnested("kind, name, writer, loaded, version, state, wake_ms", count(1))} AS change
    WHERE (SELECT revision FROM last_commit) >= $10 {{condition}}
    ORDER BY kind, name
    ON CONFLICT (kind, name) DO UPDATE
    SET revision = saved.revision + CASE WHEN excluded.state IS NULL THEN {FORGET_STEP} ELSE 1 END,
        version = excluded.version, state = excluded.state, wake_ms = excluded.wake_ms,
        writer = CASE WHEN excluded.writer LIKE '%-' AND saved.writer NOT LIKE '%-' AND {SAME_WRITER}
            THEN left(excluded.writer, -12) || right(saved.writer, 12) ELSE excluded.writer END
    WHERE (saved.revision = excluded.revision - 1 OR {SAME_WRITER} AND {IS_NOT_LATE}
            OR excluded.state IS NULL AND saved.revision < excluded.revision + {FORGET_STEP - 1})
        AND (excluded.writer LIKE '%-' OR right(saved.writer, 12) < right(excluded.writer, 12) COLLATE "C"
            OR NOT {SAME_WRITER})
    RETURNING kind, name, revision, state IS NOT NULL AS has_state
), verdict AS MATERIALIZED (
    SELECT CASE WHEN count(*) < cardinality($1) THEN ARRAY(
        SELECT (kind, name) IN (SELECT kind, name FROM accepted) FROM {unnested("kind, name", count(1))} AS change
    ) END AS is_accepted FROM accepted
)"""
# One row: the revision of the last commit's row; "t" or "f" for each change, unless all were written; one written row.
ANSWER = """
SELECT (SELECT revision FROM last_commit), array_to_string(is_accepted, ''), kind, name, revision
FROM verdict LEFT JOIN (SELECT * FROM accepted WHERE has_state LIMIT 1) AS sample ON true
"""
IS_ACCEPTED = "(SELECT is_accepted FROM verdict)[change] IS NOT FALSE"
FOUND = f"""
found AS MATERIALIZED (
    SELECT change, kind, name, (
        SELECT ctid FROM zmqcluster_mail m WHERE m.kind = c.kind AND m.name = {indexed("c.name")} AND m.id = c.id
    ) AS place FROM {{}} AS c
)"""
HAS_LETTERS = "AND (kind, name) NOT IN (SELECT kind, name FROM found WHERE place IS NULL)"
DELETED = f"""
deleted AS (
    DELETE FROM zmqcluster_rows WHERE ctid = ANY(ARRAY(
        SELECT place FROM {{}} AS d, LATERAL (
            SELECT ctid AS place FROM zmqcluster_rows r
            WHERE r.kind = d.kind AND r.name = {indexed("d.name")} AND r.life = d.life AND r.collection = d.collection
                AND r.key >= d.first AND r.key < d.after OFFSET 0
        ) AS r WHERE {IS_ACCEPTED}
    )) RETURNING 1
)"""
CONSUMED = f"""
consumed AS (
    DELETE FROM zmqcluster_mail WHERE ctid = ANY(ARRAY(SELECT place FROM found WHERE {IS_ACCEPTED})) RETURNING 1
)"""
SENT = f"""(
    SELECT DISTINCT ON (id, kind, name) * FROM {{}} AS s WHERE {IS_ACCEPTED} ORDER BY id, kind, name, change DESC
) AS s"""
ALL_CONSUMED = f"1 / ((SELECT count(*) FROM consumed) = (SELECT count(*) FROM found WHERE {IS_ACCEPTED}))::int = 1"


def statements_for(
    changes: Sequence[Change],
    request: int,
    last_commit: tuple[str, str, int],
    lock_ms: int,
    has_entries: bool = False,
) -> list[Statement]:
    """Return the transaction for changes with distinct keys. Its last statement returns the row of ANSWER.

    Args:
        lock_ms: how long it waits for a row that another transaction has locked.
        has_entries: whether a deleted server may have index entries, which it loses.
    """
    prefix = f"#{request:012x}#"
    columns, plain = columns_of(list(rows_of(changes)), STATE_TYPES), prefix + NO_NUMBER
    writers = [each.writer + (prefix + _number_of(each) if isinstance(each, RowChange) else plain) for each in changes]
    columns[2] = Array(TEXT, writers)
    parts = _parts_of(changes)
    entries = parts[-1]
    for position, change in enumerate(changes if has_entries else (), 1):
        entries += entry_rows(*change.key, ALL_ENTRIES, position) if change.state is None else ()
    values: list[Value] = [*columns, *last_commit, str(lock_ms)]
    for rows, types in zip(parts, PART_TYPES, strict=True):
        values += columns_of(rows, types) if rows else ()
    sequels = [DELETE_REPLACED] if entries else []
    return limited(Statement(_text(*map(bool, parts)), values, fires_triggers=True, sequels=sequels))


def limited(statement: Statement) -> list[Statement]:
    """Return a transaction in which the server cancels ``statement`` before the node would give up."""
    extra_s = statement.extra_s + _size_of(statement.values) / WORK_BYTES_PER_S
    limits = Statement(LIMITED, [*BY_INDEX.values, f"{round((WORK_S + extra_s) * 1000)} ms"])
    return [limits, Statement(statement.text, statement.values, extra_s + CANCEL_S, *statement[3:])]


def writer_in(column: str) -> str:
    """Return the writer of a state without the numbers."""
    return column[:-SUFFIX_CHARS]


def is_committed(change: RowChange, column: str) -> bool:
    """Return whether the column ``writer`` shows this change, or a later one of its writer."""
    return writer_in(column) == change.writer and column[-12:] >= _number_of(change)


def _number_of(change: RowChange) -> str:
    return change.rows.number.to_bytes(6).hex()


def _size_of(values: Sequence[Value]) -> int:
    columns = [each.items for each in values if isinstance(each, Array) and each.item_type == BYTEA]
    return sum([ROW_BYTES * len(column) + sum(map(len, filter(None, column))) for column in columns])


def _parts_of(changes: Sequence[Change]) -> tuple[list[Row], ...]:
    deleted: list[Row] = []
    written: list[Row] = []
    consumed: list[Row] = []
    sent: list[Row] = []
    entries: list[Row] = []
    for position, change in enumerate(changes, 1):
        if not isinstance(change, IndexedChange):
            continue
        if change.entries and change.state is not None:
            entries += entry_rows(*change.key, change.entries, position)
        if not isinstance(change, RowChange):
            continue
        kind, name = change.key
        _, life, ranges, rows, letter_ids, letters = change.rows
        for collection, start, end in ranges:
            deleted.append((position, kind, name, life, collection, start, end))
        for collection, key, value in rows:
            if value is None:
                deleted.append((position, kind, name, life, collection, key, key + b"\0"))
            else:
                written.append((position, kind, name, life, collection, key, value))
        for letter_id in dict.fromkeys(letter_ids) if len(letter_ids) > 1 else letter_ids:
            consumed.append((position, kind, name, letter_id))
        if len(letters) > 1:
            letters = [*{letter[:2]: letter for letter in letters}.values()]
        for to, letter_id, sender, due_ms, body in letters:
            sent.append((position, to[0], to[1], letter_id, sender[0], sender[1], due_ms, body))
    return deleted, written, consumed, sent, entries


@cache
def _text(deletes: bool, writes: bool, consumes: bool, sends: bool, has_entries: bool) -> str:
    """Return the SQL with only these parts: behind a pooler, it is planned for each batch."""
    numbers = count(len(STATE_TYPES) + 5)
    steps, conditions = [STATES.format(condition=HAS_LETTERS if consumes else "")], ["true"]
    if deletes:
        steps.append(DELETED.format(unnested("change, kind, name, life, collection, first, after", numbers)))
    if writes:  # an insertion reads the result of the deletion, and so comes after it
        source = f"{unnested('change, kind, name, life, collection, key, value', numbers)} AS w WHERE {IS_ACCEPTED}"
        after = " AND (SELECT count(*) FROM deleted) >= 0" if deletes else ""
        steps.append(f"written AS ({insert_rows(source + after)})")
    if consumes:
        steps = [FOUND.format(unnested("change, kind, name, id", numbers)), *steps, CONSUMED]
        conditions.append(ALL_CONSUMED)
    if sends:
        source = SENT.format(unnested(f"change, kind, name, {LETTER}", numbers))
        after = " WHERE (SELECT count(*) FROM consumed) >= 0" if consumes else ""
        steps.append(f"sent AS ({insert_letters(source + after)})")
    if has_entries:
        steps.append(entry_steps(numbers, IS_ACCEPTED))
        conditions.append(f"{NOTE} IS NOT NULL")
    return f"WITH {', '.join(steps)} {ANSWER} WHERE {' AND '.join(conditions)}"
