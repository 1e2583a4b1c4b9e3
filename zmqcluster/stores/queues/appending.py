"""The transaction of a producer: it stores messages, each with a task for every queue that matches its topic.

A delayed message has its due time as its ``time_ms``. So its retention counts from then, and a queue that is created
later can delay it too. Its tasks are waiting, with that time as their ``due_ms``. That of other tasks is 0.

The producer has matched the topics against its own copy of the scope's queues. All queues of a scope get a new random
version when one of them changes, and the transaction stores nothing if the copy is stale.

A message whose id is in use is dropped. The result then has the earlier message, so that the producer can compare them.
"""

import json
from collections.abc import Container
from itertools import accumulate
from operator import attrgetter
from typing import Any, NamedTuple
lazy import sqlite3

from zmqcluster.errors import ConfigError
from zmqcluster.stores.queues.database import NOW_MS, NotCommitted, Query, Sql, TextList, Transact, scope_lock_key
from zmqcluster.stores.queues.records import NewMessage, cancelled_scope
from zmqcluster.stores.sqlite.statements import write
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

OPTIONS_OF = attrgetter("topic", "keep_ms", "headers", "delay_ms")  # of a NewMessage

# No number is used again while a backfill may still read it. AUTOINCREMENT would write a further page in each commit.
SQLITE_HEAD = """
SELECT coalesce((SELECT version FROM zmqcluster_queues WHERE scope = ? LIMIT 1), 0), max(
    (SELECT coalesce(max(number), 0) FROM zmqcluster_messages),
    (SELECT coalesce(max(backfill_end), 0) FROM zmqcluster_queues)
)"""
# With OR FAIL, SQLite keeps no undo journal for a statement. An error still rolls back the whole transaction.
SQLITE_ADD_MESSAGES = """
INSERT OR FAIL INTO zmqcluster_messages
    (scope, publisher, topic, status, time_ms, expires_ms, headers, number, id, value)
SELECT %s, * FROM (VALUES {rows}) WHERE true ON CONFLICT (id, topic, scope) DO NOTHING
"""
# The statement and its row. Messages are *similar* if they have the same options, which are then bound only once.
SQLITE_ADD_SIMILAR = SQLITE_ADD_MESSAGES % "?, ?, ?, ?, ?, ?, ?", "(?, ?, ?)"
SQLITE_ADD_ANY = SQLITE_ADD_MESSAGES % "?, ?", "(?, ?, ?, ?, ?, ?, ?, ?)"
SQLITE_ADDED = "SELECT json_group_array(number) FROM zmqcluster_messages WHERE number > ?"
SQLITE_ADD_TASKS = "INSERT OR FAIL INTO zmqcluster_tasks (number, queue, due_ms) VALUES {rows}"
# A tombstone may outlast its message for a moment, so the time tells whose it is.
IS_CANCELLED = """EXISTS (
    SELECT 1 FROM zmqcluster_messages
    WHERE id = m.id AND topic = m.topic AND scope = :tombstone_scope AND time_ms = m.time_ms LIMIT 1 OFFSET 0
)"""
SQLITE_EARLIER = f"""
SELECT time_ms, {IS_CANCELLED}, CASE WHEN length(value) <= :size_max THEN value END, headers
FROM zmqcluster_messages m WHERE id = :id AND topic = :topic AND scope = :scope
"""

POSTGRES_SHARE_LOCK = "SELECT pg_advisory_xact_lock_shared(:key)"
POSTGRES_VERSION = "SELECT coalesce((SELECT version FROM zmqcluster_queues WHERE scope = :scope LIMIT 1), 0)"
# The usual case needs no arrays: one message, which is new. Otherwise it has no row, and POSTGRES_APPEND follows.
POSTGRES_APPEND_ONE = f"""
WITH new AS (
    INSERT INTO zmqcluster_messages (scope, publisher, time_ms, status, id, topic, expires_ms, headers, value)
    SELECT :scope, :publisher, {NOW_MS} + :delay_ms, :status, :id, :topic, {NOW_MS} + :delay_ms + :keep_ms,
        :headers, :value
    WHERE ({POSTGRES_VERSION}) = :version
    ON CONFLICT (id, topic, scope) DO NOTHING RETURNING number, time_ms
), tasks AS (
    INSERT INTO zmqcluster_tasks (number, queue, due_ms)
    SELECT number, unnest(:queues), CASE WHEN :delay_ms > 0 THEN time_ms ELSE 0 END FROM new
)
SELECT number FROM new
"""
# The server holds the lock while it sends the answer, which therefore stays small: it names the dropped messages by
# their positions. The values come joined together, because the server takes long to parse a thousand parameters.
POSTGRES_APPEND = f"""
WITH head AS (
    SELECT ({POSTGRES_VERSION}) = :version AS is_current, {NOW_MS} AS now_ms
), new AS (
    INSERT INTO zmqcluster_messages (scope, publisher, time_ms, status, id, topic, expires_ms, headers, value)
    SELECT :scope, :publisher, now_ms + delay_ms, CASE WHEN topic = ANY(:matched) THEN 'matched' ELSE 'unmatched' END,
        id, topic, now_ms + delay_ms + keep_ms, headers, substr(:values, start::int, size::int)
    FROM head, unnest(:ids, :topics, :keeps_ms, :headers, :starts, :sizes, :delays_ms)
        AS given(id, topic, keep_ms, headers, start, size, delay_ms)
    WHERE is_current
    ON CONFLICT (id, topic, scope) DO NOTHING RETURNING number, id, topic, time_ms
), tasks AS (
    INSERT INTO zmqcluster_tasks (number, queue, due_ms)
    SELECT number, queue, CASE WHEN time_ms > now_ms THEN time_ms ELSE 0 END
    FROM head, new JOIN unnest(:matched, :queues) AS matches(topic, queue) USING (topic)
)
SELECT (SELECT is_current FROM head), coalesce(min(number), 0), current_setting('synchronous_standby_names') <> '',
    CASE WHEN count(*) < cardinality(:ids) THEN (
        SELECT json_agg(position - 1)
        FROM unnest(:ids, :topics) WITH ORDINALITY AS given(id, topic, position)
        WHERE (id, topic) NOT IN (SELECT id, topic FROM new)
    ) END
FROM new
"""
# A transaction of its own, which takes no lock, and sees the messages that were committed during the append.
POSTGRES_EARLIER = f"""
SELECT position - 1, time_ms, {IS_CANCELLED}, CASE WHEN length(value) <= size_max THEN value END, headers
FROM unnest(:ids, :topics, :sizes_max) WITH ORDINALITY AS given(id, topic, size_max, position)
CROSS JOIN LATERAL (
    SELECT * FROM zmqcluster_messages WHERE id = given.id AND topic = given.topic AND scope = :scope OFFSET 0
) AS m
"""
# A commit waits for the synchronous standbys only if its transaction has written to the log.
POSTGRES_WRITE_TO_LOG = "SELECT pg_logical_emit_message(true, 'zmqcluster', '')"
POSTGRES_APPEND_NOTHING = f"""
WITH messages AS (INSERT INTO zmqcluster_messages (id) SELECT '' WHERE false),
    tasks AS (INSERT INTO zmqcluster_tasks (number) SELECT 0 WHERE false)
{POSTGRES_SHARE_LOCK}
"""


def append_probe(scope: str) -> Query:
    """Return a statement that changes nothing, and fails if PostgreSQL is read-only or an append cannot get its locks.

    A producer sends it before it repeats an append, so that an outage does not make it upload its messages repeatedly.
    """
    return Sql(sqlite="", postgres=POSTGRES_APPEND_NOTHING), {"key": scope_lock_key(scope)}


class EarlierMessage(NamedTuple):
    """The stored message that has the id of a dropped one. ``value`` is None if it is far too long to be equal."""

    time_ms: int
    is_cancelled: bool
    value: bytes | None
    headers: str


class Appended(NamedTuple):
    """The result of a commit. Each message is named by its id and its topic.

    Attributes:
        new: the messages that it has stored. The others were dropped, because their ids are in use.
        first_number: the lowest number of a new message; 0 if there is none.
        earlier: the messages that had the other ids before this commit.
    """

    new: list[tuple[str, str]]
    first_number: int
    earlier: dict[tuple[str, str], EarlierMessage]


class MessageBatch(NamedTuple):
    """A ``QueueTransaction``, whose result is None if ``version`` is stale.

    Attributes:
        queues: the ids of the queues that match each topic, as of that ``version``.
    """

    scope: str
    publisher: str
    version: int
    messages: list[NewMessage]
    queues: dict[str, list[int]]

    def run_on_sqlite(self, connection: sqlite3.Connection, now_ms: int) -> Appended | None:
        [(version, last_number)] = connection.execute(SQLITE_HEAD, (self.scope,))
        if version != self.version:
            return None
        new = dict(enumerate(self.messages, last_number + 1))
        is_similar = len(set(map(OPTIONS_OF, self.messages))) == 1
        shared = self._columns_of(self.messages[0], now_ms) if is_similar else ()
        rows: list[object] = []
        for number, message in new.items():
            if not is_similar:
                rows += self._columns_of(message, now_ms)
            rows += (number, message.id, bytearray(message.value))
        statement, row = SQLITE_ADD_SIMILAR if is_similar else SQLITE_ADD_ANY
        earlier = {}
        if write(connection, statement, row, rows, self.scope, self.publisher, *shared) < len(new):
            [(numbers,)] = connection.execute(SQLITE_ADDED, (last_number,))
            new = {number: new[number] for number in json.loads(numbers)}
            earlier = self._earlier_on_sqlite(connection, {(each.id, each.topic) for each in new.values()})
        tasks: list[object] = []
        for number, message in new.items():
            due_ms = now_ms + message.delay_ms if message.delay_ms else 0
            for queue in self.queues[message.topic]:
                tasks += (number, queue, due_ms)
        write(connection, SQLITE_ADD_TASKS, "(?, ?, ?)", tasks)
        return Appended([(each.id, each.topic) for each in new.values()], min(new, default=0), earlier)

    def _columns_of(self, message: NewMessage, now_ms: int) -> tuple[str, str, int, int, str]:
        """Return the columns that follow from the message's options."""
        status = "matched" if self.queues[message.topic] else "unmatched"
        time_ms = now_ms + message.delay_ms
        return message.topic, status, time_ms, time_ms + message.keep_ms, message.headers

    def _earlier_on_sqlite(
        self, connection: sqlite3.Connection, new: Container[tuple[str, str]]
    ) -> dict[tuple[str, str], EarlierMessage]:
        earlier = {}
        scopes = {"scope": self.scope, "tombstone_scope": cancelled_scope(self.scope)}
        for (message_id, topic), size_max in self._sizes_to_read(new).items():
            wanted = scopes | {"id": message_id, "topic": topic, "size_max": size_max}
            [(time_ms, is_cancelled, value, headers)] = connection.execute(SQLITE_EARLIER, wanted)
            earlier[message_id, topic] = EarlierMessage(time_ms, bool(is_cancelled), value, headers)
        return earlier

    def _sizes_to_read(self, new: Container[tuple[str, str]]) -> dict[tuple[str, str], int]:
        """Return the longest value to read for each id that was in use. Short messages may meet a thousand long ones.

        An equal value can be several times as long, as ``1.0`` is beside ``1``.
        """
        dropped = [each for each in self.messages if (each.id, each.topic) not in new]
        return {(each.id, each.topic): 10 * len(each.value) + MESSAGE_BYTES_MAX // len(dropped) for each in dropped}

    def run_on_postgres(self, transact: Transact) -> Appended | None:
        lock: Query = (POSTGRES_SHARE_LOCK, {"key": scope_lock_key(self.scope)})
        if len(self.messages) == 1:
            [message] = self.messages
            _, rows = transact(lock, (POSTGRES_APPEND_ONE, self._parameters_of_one(message)), in_one_trip=True)
            if rows:
                return Appended([(message.id, message.topic)], rows[0][0], {})
        return self._append_all(transact, lock, (POSTGRES_APPEND, self._parameters_of_all()))

    def _append_all(self, transact: Transact, *queries: Query) -> Appended | None:
        _, [(is_current, first_number, has_standbys, dropped)] = transact(*queries, in_one_trip=True)
        if is_current and has_standbys and not first_number:
            # The standbys may still lack the messages that it has found, and there may be a failover meanwhile.
            _, [(is_current, first_number, _, dropped)], _ = transact(*queries, (POSTGRES_WRITE_TO_LOG, {}))
        if not is_current:
            return None
        keys = [(each.id, each.topic) for each in self.messages]
        in_use = {keys[position] for position in json.loads(dropped or "[]")}
        new = [key for key in dict.fromkeys(keys) if key not in in_use]
        return Appended(new, first_number, self._earlier_on_postgres(transact, set(new)) if in_use else {})

    def _earlier_on_postgres(
        self, transact: Transact, new: Container[tuple[str, str]]
    ) -> dict[tuple[str, str], EarlierMessage]:
        """The append has been committed. So each failure is a plain OSError, after which the producer repeats it."""
        sizes_max = self._sizes_to_read(new)
        keys = list(sizes_max)
        wanted = {
            "scope": self.scope,
            "tombstone_scope": cancelled_scope(self.scope),
            "ids": TextList(message_id for message_id, _ in keys),
            "topics": TextList(topic for _, topic in keys),
            "sizes_max": list(sizes_max.values()),
        }
        try:
            [rows] = transact((POSTGRES_EARLIER, wanted), in_one_trip=True)
        except (NotCommitted, ConfigError) as error:
            raise OSError(str(error)) from None
        if len(rows) < len(keys):
            raise OSError("an earlier message with the same id was deleted before it could be compared")
        return {keys[position]: EarlierMessage(*columns) for position, *columns in rows}

    def _parameters_of_one(self, message: NewMessage) -> dict[str, Any]:
        queues = self.queues[message.topic]
        return message._asdict() | {
            "scope": self.scope,
            "publisher": self.publisher,
            "version": self.version,
            "status": "matched" if queues else "unmatched",
            "queues": queues,
        }

    def _parameters_of_all(self) -> dict[str, Any]:
        ids, topics, keeps_ms, headers, values, delays_ms = zip(*self.messages, strict=True)
        sizes = list(map(len, values))
        return {
            "scope": self.scope,
            "publisher": self.publisher,
            "version": self.version,
            "ids": TextList(ids),
            "topics": TextList(topics),
            "keeps_ms": list(keeps_ms),
            "headers": TextList(headers),
            "values": b"".join(values),
            "starts": list(accumulate(sizes[:-1], initial=1)),
            "sizes": sizes,
            "delays_ms": list(delays_ms),
            "matched": TextList(topic for topic, queues in self.queues.items() for _ in queues),
            "queues": [queue for queues in self.queues.values() for queue in queues],
        }
