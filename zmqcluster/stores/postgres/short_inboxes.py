"""A read of many inboxes at once, most of which have a few small letters.

It takes the server less than half as long as READ_MAIL, because it neither sorts letters nor adds up their sizes. It
has no answer for an inbox with more or larger letters, which is then read with READ_MAIL.
"""

from itertools import count

from zmqcluster.core import new_pair, new_tuple
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.row_queries import ANSWER_BYTES_MAX, IN_INBOX
from zmqcluster.stores.postgres.statement_parts import unnested
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Row, columns_of
from zmqcluster.stores.row_store import PAGE_BYTES_MAX, InboxRange, Letter, Page
from zmqcluster.stores.store import Key

INBOXES_MIN = 50  # fewer would not make up for a second request
LONG_COUNT = 12  # letters, also delayed and parked ones
assert ANSWER_BYTES_MAX // INBOXES_MIN <= PAGE_BYTES_MAX  # so no page is full by its size
READ = f"""
SELECT inbox, letter.* FROM {unnested("inbox, kind, name, after", count(1))} AS q, LATERAL (
    SELECT id, sender_kind, sender_name, due_ms, CASE WHEN octet_length(body) <= $5 THEN body END
    {IN_INBOX} AND id > q.after ORDER BY id LIMIT {LONG_COUNT}
) AS letter
"""


def query_for(ranges: list[InboxRange]) -> Statement:
    inboxes = [(position, key[0], key[1], after) for position, (key, _, _, after, _) in enumerate(ranges)]
    body_bytes_max = ANSWER_BYTES_MAX // (len(ranges) * LONG_COUNT)
    return Statement(READ, [*columns_of(inboxes, (BIGINT, TEXT, TEXT, BYTEA)), body_bytes_max])


def pages_in(rows: list[Row], ranges: list[InboxRange]) -> tuple[list[Page[Letter]], list[int]]:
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
