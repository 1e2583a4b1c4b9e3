"""Queries on rows and mail. Each follows BY_INDEX, and names the order of the index that it is to use.

A lookup for many keys is a LATERAL subquery that cannot be turned into a join, so it never scans a table.
"""

from collections.abc import Sequence
from itertools import count

from zmqcluster.core import new_pair, new_tuple
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.statement_parts import FULL_NAME, LETTER, indexed, insert_letters, unnested
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Row, columns_of
from zmqcluster.stores.row_store import PAGE_BYTES_MAX, InboxRange, Letter, Page
from zmqcluster.stores.store import Key

ANSWER_BYTES_MAX = 16 * PAGE_BYTES_MAX  # of all pages of one query, so that it fits the timeout
FEW_LETTERS = 200
SKIPPED_PER_LIFE = 40  # index entries that LIVES may pass, for each life that it may return


def cut(query: str, columns: str, bytes_max: int) -> str:
    """Return SQL for the rows of ``query`` up to the one whose last column takes their size beyond ``bytes_max``."""
    size = f"coalesce(octet_length({columns.rpartition(' ')[2]}), 0)"
    return f"""SELECT {columns} FROM (
    SELECT *, sum({size}) OVER (ROWS UNBOUNDED PRECEDING) - {size} AS bytes_before FROM ({query}) AS uncut
) AS summed WHERE bytes_before <= {bytes_max}"""


def size_of(rows: Sequence[Row]) -> int:
    """Return the size by which ``cut`` ends a page."""
    return sum([len(row[-1] or b"") for row in rows])


def is_full(rows: Sequence[Row], count_max: int) -> bool:
    return len(rows) >= count_max or size_of(rows) > PAGE_BYTES_MAX


def _pages(ranges: str, query: str, columns: str) -> str:
    """Return SQL for a page of ``query`` for each range, one after another, with the position of the range."""
    page = cut(query, columns, PAGE_BYTES_MAX)
    pages = f"SELECT position, page.* FROM {ranges}, LATERAL ({page}) AS page ORDER BY position"
    return cut(pages, f"position, {columns}", ANSWER_BYTES_MAX)


RANGES = """unnest($1, $2, $3, $4, $5, $6, $7, $8) WITH ORDINALITY
    AS q(kind, name, life, collection, first, after, count_max, is_reversed, position)"""
IN_RANGE = f"""FROM zmqcluster_rows r WHERE r.kind = q.kind AND r.name = {indexed("q.name")} AND r.life = q.life
    AND r.collection = q.collection AND r.key >= q.first AND r.key < q.after"""
READ_ROWS = _pages(
    RANGES,
    f"""(SELECT key, value {IN_RANGE} AND is_reversed = 0 ORDER BY key LIMIT count_max)
    UNION ALL (SELECT key, value {IN_RANGE} AND is_reversed = 1 ORDER BY key DESC LIMIT count_max)""",
    "key, value",
)
COUNT_ROWS = f"SELECT (SELECT count(*) {IN_RANGE}) FROM {RANGES} ORDER BY position"
IN_LIFE = f"FROM zmqcluster_rows WHERE kind = $1 AND name = {indexed('$2')} AND life = $3"
ROWS_OF = cut(
    f"SELECT collection, key, value {IN_LIFE} AND (collection, key) >= ($4, $5) ORDER BY collection, key LIMIT $6",
    "collection, key, value",
    PAGE_BYTES_MAX,
)
REMOVE_LIFE = f"""
WITH deleted AS (
    DELETE FROM zmqcluster_rows WHERE ctid = ANY(ARRAY(SELECT ctid {IN_LIFE} LIMIT $4))
        AND NOT EXISTS (SELECT FROM zmqcluster_state WHERE kind = $1 AND name = $2 AND revision >= $5[1])
    RETURNING 1
) SELECT count(*) FROM deleted
"""
# One descent of the index for each life after ($2, $3). With $4 = 1 it ends at the first other name. After many index
# entries it ends early, with a life 0 to continue from, so that a request stays short however many there are.
LIVES = f"""
WITH RECURSIVE lives(name, full_name, life, budget) AS (
    SELECT {indexed("$2")} COLLATE "C", $2 COLLATE "C", $3, CASE $4 WHEN 0 THEN {SKIPPED_PER_LIFE} * $5 ELSE 0 END
    UNION ALL SELECT next.* FROM lives, LATERAL (
        SELECT name, (
            SELECT {FULL_NAME} FROM zmqcluster_rows WHERE kind = $1 AND name = ahead.name AND life = ahead.life LIMIT 1
        ) AS full_name, life, CASE life WHEN 0 THEN -1 ELSE budget - position + 1 END FROM (
            SELECT name, life, row_number() OVER (ORDER BY name, life ROWS UNBOUNDED PRECEDING) AS position
            FROM zmqcluster_rows r WHERE kind = $1 AND (r.name, r.life) > (lives.name, lives.life)
        ) AS ahead WHERE life > 0 OR position > budget LIMIT 1
    ) AS next WHERE budget >= 0 AND ($4 = 0 OR next.full_name = $2)
) SELECT full_name, life FROM lives OFFSET 1 LIMIT $5
"""

IN_INBOX = f"FROM zmqcluster_mail m WHERE m.kind = q.kind AND m.name = {indexed('q.name')}"
IS_WANTED = "id > q.after AND (position, sender_kind, sender_name) NOT IN (SELECT * FROM unnest($6, $7, $8))"
# If few letters are due, they are found by their time and sorted, however many others are delayed or parked. If many
# are due, the inbox is read in the order of its ids; coalesce keeps that query off the index of the times.
READ_MAIL = _pages(
    "unnest($1, $2, $3, $4, $5) WITH ORDINALITY AS q(kind, name, until_ms, count_max, after, position)",
    f"""WITH due AS MATERIALIZED (SELECT {LETTER} {IN_INBOX} AND due_ms <= until_ms ORDER BY due_ms LIMIT {FEW_LETTERS})
    (SELECT * FROM due WHERE (SELECT count(*) FROM due) < {FEW_LETTERS} AND {IS_WANTED} ORDER BY id LIMIT count_max)
    UNION ALL (
        SELECT {LETTER} {IN_INBOX} AND (SELECT count(*) FROM due) = {FEW_LETTERS}
            AND coalesce(due_ms <= until_ms, false) AND {IS_WANTED} ORDER BY id LIMIT count_max
    )""",
    LETTER,
)
COUNT_PARKED = """
SELECT coalesce(min(long_name), name), (sum(count(*)) OVER ())::bigint FROM zmqcluster_mail
WHERE kind = $1 AND due_ms IS NULL GROUP BY name ORDER BY name LIMIT $2
"""
COUNT_LETTERS = """
SELECT coalesce(min(long_name), name), (sum(count(*)) OVER ())::bigint FROM (
    SELECT name, long_name FROM zmqcluster_mail
    WHERE kind = $1 AND due_ms BETWEEN $2 AND $3 AND id >= $4 AND id < $5 LIMIT $6
) AS counted GROUP BY name ORDER BY name LIMIT $7
"""
INBOXES = f"""
SELECT coalesce(min(long_name), name), count(*) FROM (
    SELECT name, long_name FROM zmqcluster_mail WHERE kind = $1 AND due_ms <= $2 AND name >= {indexed("$3")}
    ORDER BY name, due_ms
) AS due GROUP BY name ORDER BY name LIMIT $4
"""
LETTERS = [  # from ($1, $2, $3): of all kinds, of that kind, and of that inbox
    cut(
        f"""SELECT kind, {FULL_NAME} AS full_name, {LETTER} FROM zmqcluster_mail
        WHERE {condition} ORDER BY kind, name, id LIMIT $4""",
        f"kind, full_name, {LETTER}",
        PAGE_BYTES_MAX,
    )
    for condition in (
        f"(kind, name, id) >= ($1, {indexed('$2')}, $3)",
        f"kind = $1 AND (name, id) >= ({indexed('$2')}, $3)",
        f"kind = $1 AND name = {indexed('$2')} AND id >= $3",
    )
]
NEW_LETTER = f"unnest($8, $9, $10, $11, $12, $13, $14) AS n(kind, name, {LETTER}) WHERE EXISTS (SELECT FROM deleted)"
REPLACE_LETTER = f"""
WITH deleted AS (
    DELETE FROM zmqcluster_mail WHERE kind = $1[1] AND name = {indexed("$2[1]")} AND id = $3[1]
        AND (sender_kind, sender_name, due_ms, body) IS NOT DISTINCT FROM ($4[1], $5[1], $6[1], $7[1])
    RETURNING 1
), inserted AS ({insert_letters(NEW_LETTER)})
SELECT count(*) FROM deleted
"""


# --- a read of many inboxes at once, most of which have a few small letters
#
# This read takes the server less than half as long as READ_MAIL, because it neither sorts letters nor adds up their
# sizes. It has no answer for an inbox with more or larger letters, which is then read with READ_MAIL.


INBOXES_MIN = 50  # fewer would not make up for a second request
LONG_COUNT = 12  # letters, also delayed and parked ones
assert ANSWER_BYTES_MAX // INBOXES_MIN <= PAGE_BYTES_MAX  # so no page is full by its size
READ_SHORT_INBOXES = f"""
SELECT inbox, letter.* FROM {unnested("inbox, kind, name, after", count(1))} AS q, LATERAL (
    SELECT id, sender_kind, sender_name, due_ms, CASE WHEN octet_length(body) <= $5 THEN body END
    {IN_INBOX} AND id > q.after ORDER BY id LIMIT {LONG_COUNT}
) AS letter
"""


def short_inboxes_query(ranges: list[InboxRange]) -> Statement:
    inboxes = [(position, key[0], key[1], after) for position, (key, _, _, after, _) in enumerate(ranges)]
    body_bytes_max = ANSWER_BYTES_MAX // (len(ranges) * LONG_COUNT)
    return Statement(READ_SHORT_INBOXES, [*columns_of(inboxes, (BIGINT, TEXT, TEXT, BYTEA)), body_bytes_max])


def short_inboxes_in(rows: list[Row], ranges: list[InboxRange]) -> tuple[list[Page[Letter]], list[int]]:
    """Return a page for each range, and the positions of those that must be read again."""
    pages: list[Page[Letter]] = [new_pair(Page, [], False) for _ in ranges]
    counts = [0] * len(ranges)
    incomplete: set[int] = set()
    for position, letter_id, sender_kind, sender_name, due_ms, body in rows:
        to, until_ms, count_max, _, skipped = ranges[position]
        sender = new_pair(Key, sender_kind, sender_name)
        counts[position] += 1
        if body is None or counts[position] == LONG_COUNT or counts[position] >= count_max:
            incomplete.add(position)
        elif due_ms is not None and due_ms <= until_ms and sender not in skipped:
            pages[position].items.append(new_tuple(Letter, to, letter_id, sender, due_ms, body))
    return pages, sorted(incomplete)
