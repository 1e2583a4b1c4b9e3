"""Reads inboxes that have only a few small letters, as most do, in one statement.

The general query of row_reads.py takes three times as long, because it must bound each page and pass delayed letters.
"""

import sqlite3
from binascii import unhexlify

from zmqcluster.core import new_pair, new_tuple
from zmqcluster.stores.row_store import InboxRange, Letter
from zmqcluster.stores.sqlite.statements import by_column, read
from zmqcluster.stores.store import Key

LETTERS_PER_INBOX, LETTERS_MIN, LETTERS_MAX = 4, 32, 3_000  # of a statement, whose bodies thus fit into one page
BODY_BYTES_MAX = 256
ALL_LETTERS = f"""
SELECT {by_column("column1", "hex(id)", "sender_kind", "sender_name", "due_ms", "small")} FROM (
    SELECT column1, id, sender_kind, sender_name, due_ms,
        CASE WHEN length(body) <= {BODY_BYTES_MAX} THEN hex(body) END AS small
    FROM (VALUES {{rows}}) CROSS JOIN zmqcluster_mail INDEXED BY zmqcluster_mail_ids
    ON kind = column2 AND name = column3 LIMIT ? + 0)
"""


def read_short_inboxes(database: sqlite3.Connection, ranges: list[InboxRange]) -> list[list[Letter]] | None:
    """Return all letters in each range, by id; None if they are too many or too large."""
    count_max = min(LETTERS_MIN + LETTERS_PER_INBOX * len(ranges), LETTERS_MAX)
    found: list[list[Letter]] = [[] for _ in ranges]
    for first, columns in read(database, ALL_LETTERS, "({position}, ?, ?)", [each.key for each in ranges], count_max):
        if len(columns[0]) == count_max:
            return None
        for position, hex_id, kind, name, due_ms, body in sorted(zip(*columns, strict=True)):
            key, until_ms, _, after, skipped = ranges[first + position]
            if body is None or skipped:
                return None
            if due_ms is not None and due_ms <= until_ms and (letter_id := unhexlify(hex_id)) > after:
                letter = new_tuple(Letter, key, letter_id, new_pair(Key, kind, name), due_ms, unhexlify(body))
                found[first + position].append(letter)
    return found
