"""SQL that the statements on rows and mail share.

An entry of an index has at most 2,704 bytes, and a long name would leave no room for the key of a row. The column
``name`` therefore has the start and a hash of a long name, and ``long_name`` all of it.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from zmqcluster.core import new_pair, new_tuple
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.sql_rows import CATALOG_NAME
from zmqcluster.stores.store import Key

NAME_CHARS_MAX = 256  # in an index; part of the format
IS_LONG = f"octet_length({{0}}) > {NAME_CHARS_MAX} AND length({{0}}) > {NAME_CHARS_MAX}"  # the first decodes nothing
FULL_NAME = "coalesce(long_name, name)"
LETTER = "id, sender_kind, sender_name, due_ms, body"
LETTER_TYPES = (TEXT, TEXT, BYTEA, TEXT, TEXT, BIGINT, BYTEA)
ROW_TYPES = (TEXT, TEXT, BIGINT, TEXT, BYTEA, BYTEA)
# Statistics of a queue say that it is empty just when it is not, and a plan for a small table is kept while it grows.
# With these settings of the transaction, each query has one possible plan. A sort that cannot be avoided then seems
# expensive, which would start the JIT compiler. The query has no row, which the node would have to decode.
BY_INDEX = Statement(
    """
SELECT WHERE num_nulls(
    set_config('enable_seqscan', $1, true), set_config('enable_bitmapscan', $1, true),
    set_config('enable_sort', $1, true), set_config('enable_incremental_sort', $1, true), set_config('jit', $1, true),
    set_config('plan_cache_mode', 'force_generic_plan', true)
) > 0
""",
    ["off"],
)
# A commit waits for the standbys only if its transaction has written to the log. An empty message changes no table.
REPLICATED = Statement("""
DO $$ BEGIN
    IF current_setting('synchronous_standby_names') <> '' AND NOT pg_is_in_recovery() THEN
        PERFORM pg_logical_emit_message(true, 'zmqcluster', '');
    END IF;
END $$
""")
# A block is compiled each time. A query that names the function would need the right to call it, even without standbys.
REPLICATED_READ = REPLICATED._replace(
    is_needed=Statement("SELECT true WHERE current_setting('synchronous_standby_names') <> $1", [""])
)
# With a plain 0, a lookup of one server's entries might read all of the partial index, if that was empty at ANALYZE.
NO_LIFE = "(SELECT 0::bigint)"
CATALOG = "zc.catalog"
CATALOG_ROW = f"chr({ord(CATALOG_NAME)}), {NO_LIFE}, '{CATALOG}', ''::bytea"  # its primary key, after the kind


def unnested(columns: str, numbers: Iterator[int]) -> str:
    """Return a subquery that takes each column from the next parameter. ``unnest`` in FROM would copy each array."""
    return f"(SELECT {', '.join(f'unnest(${next(numbers)}) AS {column}' for column in columns.split(', '))})"


def is_catalog(kind: str) -> str:
    """Return the condition for the row of a catalog, from an expression for its kind."""
    return f"(kind, name, life, collection, key) = ({kind}, {CATALOG_ROW})"


def indexed(name: str) -> str:
    """Return the expression for the column ``name``, from an expression for the full name."""
    shortened = f"left({name}, {NAME_CHARS_MAX}) || encode(sha256(convert_to({name}, 'UTF8')), 'hex')"
    return f"CASE WHEN {IS_LONG.format(name)} THEN {shortened} ELSE {name} END"


_NAMES = f"kind, {indexed('name')}, CASE WHEN {IS_LONG.format('name')} THEN name END"


def insert_rows(source: str) -> str:
    """Return SQL that writes rows. ``source`` follows FROM, and has the columns of the table, with full names."""
    return f"""
INSERT INTO zmqcluster_rows (kind, name, long_name, life, collection, key, value)
SELECT {_NAMES}, life, collection, key, value FROM {source}
ON CONFLICT (kind, name, life, collection, key) DO UPDATE SET value = excluded.value
"""


def insert_letters(source: str) -> str:
    """Return SQL that writes letters, from a source as in ``insert_rows``."""
    return f"""
INSERT INTO zmqcluster_mail (kind, name, long_name, {LETTER})
SELECT {_NAMES}, {LETTER} FROM {source}
ON CONFLICT (kind, name, id) DO UPDATE SET sender_kind = excluded.sender_kind, sender_name = excluded.sender_name,
    due_ms = excluded.due_ms, body = excluded.body
"""


def row_of_letter(letter: Letter) -> tuple[Any, ...]:
    """Return the values for LETTER_TYPES."""
    to, letter_id, sender, due_ms, body = letter
    return to[0], to[1], letter_id, sender[0], sender[1], due_ms, body


def letter_of(to: Key, columns: Sequence[Any]) -> Letter:
    """Return the letter that has these values of LETTER."""
    letter_id, sender_kind, sender_name, due_ms, body = columns
    return new_tuple(Letter, to, letter_id, new_pair(Key, sender_kind, sender_name), due_ms, body)
