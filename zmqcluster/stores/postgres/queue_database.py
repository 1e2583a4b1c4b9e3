"""The ``QueueDatabase`` of PostgreSQL. See stores/queues/database.py for the dialect of its statements."""

from __future__ import annotations

import re
from functools import cache
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.stores.postgres.client import PostgresClient
from zmqcluster.stores.postgres.connection import Statement
from zmqcluster.stores.postgres.failures import Rejected, RolledBack
from zmqcluster.stores.postgres.statement_parts import REPLICATED
from zmqcluster.stores.postgres.url import PostgresUrl
from zmqcluster.stores.postgres.values import BIGINT, BYTEA, TEXT, Array, columns_of
from zmqcluster.stores.queues.database import VERSION, MessageBatch, NotCommitted, Query, Rows, scope_lock_key

__all__ = ["PostgresQueueDatabase"]

PARAMETER = re.compile(r"(?<!:):([a-z_]+)")
NOW_MS = "(date_part('epoch', statement_timestamp()) * 1000)::bigint"
# As BY_INDEX of statement_parts.py. A merge or a hash might read all messages for one task.
PLANS = """
    set_config('enable_seqscan', $1, true), set_config('enable_bitmapscan', $1, true),
    set_config('enable_mergejoin', $1, true), set_config('enable_hashjoin', $1, true),
    set_config('enable_material', $1, true), set_config('enable_sort', $1, true), set_config('jit', $1, true),
    set_config('plan_cache_mode', 'force_generic_plan', true)
"""
SYNCED = Statement(f"SELECT WHERE num_nulls({PLANS}) > 0", ["off"])
UNSYNCED = Statement(f"SELECT WHERE num_nulls({PLANS}, set_config('synchronous_commit', $1, true)) > 0", ["off"])

SHARE_LOCK = "SELECT pg_advisory_xact_lock_shared(:key)"
APPEND = f"""
WITH new AS (
    INSERT INTO zmqcluster_messages (scope, publisher, time_ms, status, id, topic, expires_ms, headers, value)
    SELECT :scope, :publisher, :now_ms, CASE WHEN topic = ANY(:matched) THEN 'matched' ELSE 'unmatched' END,
        id, topic, :now_ms + keep_ms, headers, value
    FROM unnest(:ids, :topics, :keeps_ms, :headers, :values) AS given(id, topic, keep_ms, headers, value)
    WHERE ({VERSION}) = :version
    ON CONFLICT (id, topic, scope) DO NOTHING RETURNING number, id, topic
), tasks AS (
    INSERT INTO zmqcluster_tasks (number, queue)
    SELECT number, queue FROM new JOIN unnest(:matched, :queues) AS matches(topic, queue) USING (topic)
)
SELECT id, topic FROM new UNION ALL SELECT NULL, NULL WHERE ({VERSION}) <> :version
"""
STALE_VERSION = [(None, None)]


class PostgresQueueDatabase:
    def __init__(self, url: PostgresUrl, *, is_synced: bool) -> None:
        self._url = url
        self._client = PostgresClient(url, only_reads=lambda: True)  # which creates no tables
        self._settings = SYNCED if is_synced else UNSYNCED
        self._is_closed = False

    async def write(self, *queries: Query) -> list[Rows]:
        return await self._transact(*[_statement(getattr(text, "postgres", text), values) for text, values in queries])

    read = write

    async def append(self, batch: MessageBatch) -> Rows | None:
        matches = [(topic, queue) for topic, queues in batch.queues.items() for queue in queues]
        columns = columns_of(batch.messages, (TEXT, TEXT, BIGINT, TEXT, BYTEA)) + columns_of(matches, (TEXT, BIGINT))
        values: dict[str, Any] = {"scope": batch.scope, "publisher": batch.publisher, "version": batch.version}
        values.update(
            zip(("ids", "topics", "keeps_ms", "headers", "values", "matched", "queues"), columns, strict=True)
        )
        _, new = await self.write((SHARE_LOCK, {"key": scope_lock_key(batch.scope)}), (APPEND, values))
        if new == STALE_VERSION:
            return None
        if not new:  # nothing was written, and a synchronous standby may still lack the commits that it has seen
            return await self._append_replicated(batch, values)
        return new

    async def _append_replicated(self, batch: MessageBatch, values: dict[str, Any]) -> Rows | None:
        """Repeat the append in a transaction that waits for the standbys. There may have been a failover meanwhile."""
        lock = _statement(SHARE_LOCK, {"key": scope_lock_key(batch.scope)})
        _, new, _ = await self._transact(lock, _statement(APPEND, values), REPLICATED)
        return None if new == STALE_VERSION else new

    async def close(self) -> None:
        self._is_closed = True
        self._client.close()

    async def _transact(self, *statements: Statement) -> list[Rows]:
        is_sent = False
        try:
            if not self._client.is_connected:
                await self._client.transact()
            is_sent = True
            return (await self._client.transact(self._settings, *statements))[1:]
        except Rejected as error:
            raise ConfigError(f"{self._url}: {error}") from None
        except OSError as error:
            is_uncertain = is_sent and not isinstance(error, RolledBack)
            raise (OSError if is_uncertain else NotCommitted)(f"{self._url}: {error}") from None
        finally:
            if self._is_closed:  # a transaction that was under way at the close may have connected again
                self._client.close()


@cache
def _translated(text: str) -> tuple[str, list[str]]:
    """Return the statement with numbered parameters, and their names."""
    text = text.replace(":now_ms", NOW_MS)
    names = list(dict.fromkeys(PARAMETER.findall(text)))
    return PARAMETER.sub(lambda found: f"${names.index(found[1]) + 1}", text), names


def _statement(text: str, given: dict[str, Any]) -> Statement:
    numbered, names = _translated(text)
    values = [given[name] for name in names]
    return Statement(numbered, [Array(BIGINT, each) if type(each) is list else each for each in values])
