"""SQL that replaces index entries, for a batch and for repairs. Whoever writes them has locked the server's state.

    the statement: lock the states ──> write the new entries ──> note what they replace     its sequel: delete that

A statement has its snapshot from before it got its locks, so it cannot see what their last holder has written. The
sequel has a new snapshot. It gets its input in settings of the transaction, so it is small, and travels with COMMIT.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import count

from zmqcluster.stores.index_store import Repair
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.statement_parts import (
    CATALOG,
    CATALOG_ROW,
    NO_LIFE,
    indexed,
    insert_rows,
    is_catalog,
    unnested,
)
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Row, Value, columns_of
from zmqcluster.stores.row_store import Entries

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
