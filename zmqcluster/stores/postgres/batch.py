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
the statement then fails with LETTER_IS_GONE, and is run again with a new snapshot. For index entries, which a repair
writes too, see entry_writes.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import count

from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.entry_writes import (
    ALL_ENTRIES,
    DELETE_REPLACED,
    ENTRY_TYPES,
    NOTE,
    entry_rows,
    entry_steps,
)
from zmqcluster.stores.postgres.statement_parts import (
    BY_INDEX,
    LETTER,
    LETTER_TYPES,
    ROW_TYPES,
    indexed,
    insert_letters,
    insert_rows,
    row_of_letter,
)
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Array, Row, Value, columns_of
from zmqcluster.stores.row_store import IndexedChange, RowChange
from zmqcluster.stores.sql_rows import FORGET_STEP, rows_of
from zmqcluster.stores.store import Change, Key

__all__ = ["LETTER_IS_GONE", "is_committed", "limited", "statements_for", "writer_in"]

LETTER_IS_GONE = "22012"  # division by zero: plain SQL has no other way to raise an error
WORK_S, WORK_BYTES_PER_S, ROW_BYTES = 10.0, 256 * 1024, 64  # the time for a batch: a tenth of a slow server's speed
CANCEL_S = 1.0  # for the news that it was cancelled
# A shorter statement_timeout of the role stays in force.
LIMITED = f"""{BY_INDEX.text},
    CASE WHEN current_setting('statement_timeout')::interval NOT BETWEEN '1 ms' AND $2::interval
        THEN set_config('statement_timeout', $2, true) END
"""
NO_NUMBER = "-" * 12  # sorts before all numbers
SUFFIX_CHARS = 26  # "#", the request, "#", the number; each has 12 hexadecimal digits
STATE_TYPES = (TEXT, TEXT, TEXT, BIGINT, BIGINT, BYTEA, BIGINT)
PART_TYPES = (ROW_TYPES, ROW_TYPES, (TEXT, TEXT, BYTEA), (TEXT, TEXT, *LETTER_TYPES), ENTRY_TYPES)  # see _parts_of

SAME_WRITER = f"left(saved.writer, -{SUFFIX_CHARS}) = left(excluded.writer, -{SUFFIX_CHARS})"
# No state is written if the row of the last commit has gone back. The tables are locked before the statement runs, so
# its lock_timeout is that for rows.
STATES = f"""
last_commit AS MATERIALIZED (
    SELECT coalesce(max(revision), 0) AS revision, set_config('lock_timeout', $11, true)
    FROM zmqcluster_state WHERE kind = $8 AND name = $9
), accepted AS (
    INSERT INTO zmqcluster_state AS saved (kind, name, writer, revision, version, state, wake_ms)
    SELECT kind, name, writer, loaded + 1, version, state, wake_ms
    FROM unnest($1, $2, $3, $4, $5, $6, $7) AS change(kind, name, writer, loaded, version, state, wake_ms)
    WHERE (SELECT revision FROM last_commit) >= $10 {{condition}}
    ORDER BY kind, name
    ON CONFLICT (kind, name) DO UPDATE
    SET revision = saved.revision + CASE WHEN excluded.state IS NULL THEN {FORGET_STEP} ELSE 1 END,
        version = excluded.version, state = excluded.state, wake_ms = excluded.wake_ms,
        writer = CASE WHEN right(excluded.writer, 1) = '-' AND right(saved.writer, 1) <> '-' AND {SAME_WRITER}
            THEN left(excluded.writer, -12) || right(saved.writer, 12) ELSE excluded.writer END
    WHERE ({SAME_WRITER} AND left(saved.writer, -12) <= left(excluded.writer, -12) COLLATE "C"
            OR saved.revision = excluded.revision - 1
            OR excluded.state IS NULL AND saved.revision < excluded.revision + {FORGET_STEP - 1})
        AND (right(excluded.writer, 1) = '-' OR right(saved.writer, 12) < right(excluded.writer, 12) COLLATE "C"
            OR NOT {SAME_WRITER})
    RETURNING kind, name, revision, state IS NOT NULL AS has_state
)"""
# The revision of the last commit's row, one row of this commit, and the position of each change that was not written.
ANSWER = """
SELECT NULL::bigint, NULL, NULL, revision FROM last_commit
UNION ALL (SELECT NULL, kind, name, revision FROM accepted WHERE has_state LIMIT 1)
UNION ALL SELECT position - 1, NULL, NULL, NULL FROM unnest($1, $2) WITH ORDINALITY AS change(kind, name, position)
WHERE (SELECT count(*) FROM accepted) < cardinality($1) AND (kind, name) NOT IN (SELECT kind, name FROM accepted)
"""
# With IS TRUE it is a lookup in a hash table. As a join, it may become a nested loop.
IS_ACCEPTED = "((kind, name) IN (SELECT kind, name FROM accepted)) IS TRUE"
FOUND = f"""
found AS MATERIALIZED (
    SELECT kind, name, (
        SELECT ctid FROM zmqcluster_mail m WHERE m.kind = c.kind AND m.name = {indexed("c.name")} AND m.id = c.id
    ) AS place FROM unnest({{}}) AS c(kind, name, id)
)"""
HAS_LETTERS = "AND (kind, name) NOT IN (SELECT kind, name FROM found WHERE place IS NULL)"
DELETED = f"""
deleted AS (
    DELETE FROM zmqcluster_rows WHERE ctid = ANY(ARRAY(
        SELECT place FROM unnest({{}}) AS d(kind, name, life, collection, first, after), LATERAL (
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
    SELECT DISTINCT ON (id, kind, name) *
    FROM unnest({{}}) WITH ORDINALITY AS s(by_kind, by_name, kind, name, {LETTER}, position)
    WHERE ((by_kind, by_name) IN (SELECT kind, name FROM accepted)) IS TRUE ORDER BY id, kind, name, position DESC
) AS s"""
ALL_CONSUMED = f"1 / ((SELECT count(*) FROM consumed) = (SELECT count(*) FROM found WHERE {IS_ACCEPTED}))::int = 1"


def statements_for(
    changes: Sequence[Change],
    request: int,
    last_commit: tuple[str, str, int],
    lock_ms: int,
    deleted: Sequence[Key] = (),
) -> list[Statement]:
    """Return the transaction for changes with distinct keys. Its last statement returns the rows of ANSWER.

    Args:
        lock_ms: how long it waits for a row that another transaction has locked.
        deleted: the servers that lose all their index entries.
    """
    prefix = f"#{request:012x}#"
    columns, plain = columns_of(list(rows_of(changes)), STATE_TYPES), prefix + NO_NUMBER
    writers = [each.writer + (prefix + _number_of(each) if isinstance(each, RowChange) else plain) for each in changes]
    columns[2] = Array(TEXT, writers)
    parts = _parts_of(changes)
    entries = parts[-1]
    entries += [row for key in deleted for row in entry_rows(*key, ALL_ENTRIES)]
    values: list[Value] = [*columns, *last_commit, str(lock_ms)]
    for rows, types in zip(parts, PART_TYPES, strict=True):
        values += columns_of(rows, types) if rows else ()
    sequels = [DELETE_REPLACED] if entries else []
    return limited(Statement(_text(tuple(map(bool, parts))), values, fires_triggers=True, sequels=sequels))


def limited(statement: Statement) -> list[Statement]:
    """Return a transaction in which the server cancels ``statement`` before the node would give up."""
    extra_s = statement.extra_s + _size_of(statement.values) / WORK_BYTES_PER_S
    limits = Statement(LIMITED, [*BY_INDEX.values, f"{round((WORK_S + extra_s) * 1000)} ms"])
    return [limits, statement._replace(extra_s=extra_s + CANCEL_S)]


def writer_in(column: str) -> str:
    """Return the writer of a state without the numbers."""
    return column[:-SUFFIX_CHARS]


def is_committed(change: RowChange, column: str) -> bool:
    """Return whether the column ``writer`` shows this change, or a later one of its writer."""
    return writer_in(column) == change.writer and column[-12:] >= _number_of(change)


def _number_of(change: RowChange) -> str:
    return f"{change.rows.number:012x}"


def _size_of(values: Sequence[Value]) -> int:
    columns = [each.items for each in values if isinstance(each, Array) and each.item_type == BYTEA]
    return sum([ROW_BYTES * len(column) + sum(map(len, filter(None, column))) for column in columns])


def _parts_of(changes: Sequence[Change]) -> tuple[list[Row], ...]:
    deleted: list[Row] = []
    written: list[Row] = []
    consumed: list[Row] = []
    sent: list[Row] = []
    entries: list[Row] = []
    for change in changes:
        if not isinstance(change, IndexedChange):
            continue
        if change.entries and change.state is not None:
            entries += entry_rows(*change.key, change.entries)
        if not isinstance(change, RowChange):
            continue
        (kind, name), rows = change.key, change.rows
        for collection, start, end in rows.deleted:
            deleted.append((kind, name, rows.life, collection, start, end))
        for collection, key, value in rows.written:
            if value is None:
                deleted.append((kind, name, rows.life, collection, key, key + b"\0"))
            else:
                written.append((kind, name, rows.life, collection, key, value))
        for letter_id in dict.fromkeys(rows.consumed) if len(rows.consumed) > 1 else rows.consumed:
            consumed.append((kind, name, letter_id))
        for letter in rows.sent:
            sent.append(change.key + row_of_letter(letter))
    return deleted, written, consumed, sent, entries


@cache
def _text(has_parts: tuple[bool, ...]) -> str:
    """Return the SQL with only these parts: behind a pooler, it is planned for each batch."""
    numbers = count(len(STATE_TYPES) + 5)
    deleted, written, consumed, sent, entries = (
        ", ".join(f"${next(numbers)}" for _ in types) if has_part else ""
        for has_part, types in zip(has_parts, PART_TYPES, strict=True)
    )
    steps = [FOUND.format(consumed), STATES.format(condition=HAS_LETTERS), CONSUMED] if consumed else []
    steps = steps or [STATES.format(condition="")]
    if deleted:
        steps.append(DELETED.format(deleted))
    if written:  # an insertion reads the result of the deletion, and so comes after it
        source = f"unnest({written}) AS w(kind, name, life, collection, key, value) WHERE {IS_ACCEPTED}"
        after = " AND (SELECT count(*) FROM deleted) >= 0" if deleted else ""
        steps.append(f"written AS ({insert_rows(source + after)})")
    if sent:
        source = SENT.format(sent)
        after = " WHERE (SELECT count(*) FROM consumed) >= 0" if consumed else ""
        steps.append(f"sent AS ({insert_letters(source + after)})")
    guard = f"UNION ALL SELECT NULL, NULL, NULL, NULL WHERE NOT {ALL_CONSUMED}" if consumed else ""
    if entries:
        steps.append(entry_steps(entries, IS_ACCEPTED))
        guard += f" UNION ALL SELECT NULL, NULL, NULL, NULL WHERE {NOTE} IS NULL"
    return f"WITH {', '.join(steps)} {ANSWER} {guard}"
