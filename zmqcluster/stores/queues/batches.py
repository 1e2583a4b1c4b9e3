"""The progress of a *batch*: the messages of one queue that a caller has named by their ids.

The ids are examined a page at a time, so that the other users of the connection wait only briefly. The store groups
its answer by state and topic, and names each id by its position in the page, which keeps the answer small.
"""

import json
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from zmqcluster.stores.queues.database import NOW_MS, QueueDatabase, Sql, TextList
from zmqcluster.stores.queues.records import QueueDefinition

STATUS = """
CASE WHEN status = 'unmatched' THEN 'unmatched' WHEN state IS NULL THEN 'done'
    WHEN state IN ('running', 'failed') THEN state
    WHEN due_ms > {now_ms} THEN 'delayed' ELSE 'waiting' END
"""
STATUSES_OF_IDS = Sql(
    sqlite=f"""
    SELECT {STATUS.format(now_ms=":now_ms")}, topic, json_group_array(given.key)
    FROM json_each(:ids) AS given CROSS JOIN zmqcluster_messages m ON m.id = given.value AND scope = :scope
    LEFT JOIN zmqcluster_tasks t ON t.number = m.number AND +queue = :queue
    GROUP BY 1, 2
    """,
    postgres=f"""
    SELECT {STATUS.format(now_ms=f"(SELECT {NOW_MS})")}, topic, json_agg(position - 1)
    FROM unnest(:ids) WITH ORDINALITY AS given(id, position)
    CROSS JOIN LATERAL (
        SELECT number, topic, status FROM zmqcluster_messages WHERE id = given.id AND scope = :scope OFFSET 0
    ) AS m
    LEFT JOIN LATERAL (
        SELECT state, due_ms FROM zmqcluster_tasks WHERE +number = m.number AND +queue = :queue OFFSET 0
    ) AS t ON true
    GROUP BY 1, 2
    """,
)


class PageProgress(NamedTuple):
    """The state of the messages with some ids, in one snapshot.

    Attributes:
        counts: The number of messages for each field of ``QueueCounts``.
        queued_ids: The ids of the messages that are still in the queue, including dead letters.
        unknown_ids: The ids for which the store has no message.
        unmatched: A topic for each id that has only messages which this queue has not matched.
    """

    counts: Counter[str]
    queued_ids: list[str]
    unknown_ids: list[str]
    unmatched: dict[str, str]


async def examine_page(
    database: QueueDatabase, queue: QueueDefinition, ids: list[str], matches: Callable[[str, str], bool]
) -> PageProgress:
    """``matches`` takes a pattern and a topic."""
    [rows] = await database.read((STATUSES_OF_IDS, {"queue": queue.id, "scope": queue.scope, "ids": TextList(ids)}))
    counts = Counter[str]()
    queued: set[int] = set()
    unknown = set(range(len(ids)))
    unmatched: dict[int, str] = {}
    for status, topic, encoded_positions in rows:
        positions = json.loads(encoded_positions)
        is_foreign = status == "done" and not any(matches(pattern, topic) for pattern in queue.topics)
        if status == "unmatched" or is_foreign:
            unmatched |= dict.fromkeys(positions, topic)
            continue
        if status != "done":
            counts[status] += len(positions)
            queued.update(positions)
        unknown.difference_update(positions)
    return PageProgress(
        counts,
        [ids[each] for each in sorted(queued)],
        [ids[each] for each in sorted(unknown - unmatched.keys())],
        {ids[each]: unmatched[each] for each in sorted(unknown & unmatched.keys())},
    )
