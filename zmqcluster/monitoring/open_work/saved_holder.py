"""SavedHolder: the holder of a permit, with its job, as the store has them. See durable/limits/server.py."""

from __future__ import annotations

from typing import NamedTuple

from zmqcluster.durable.jobs.listing import info_of
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.limits.protocol import request_of
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import decode_value, saved_heads
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key

__all__ = ["SavedHolder", "read_holders"]


class SavedHolder(NamedTuple):
    """``step`` is empty for a whole job. ``job`` is None if it has ended, and the limit has yet to learn that."""

    kind: str
    key: str
    job_id: str
    step: str
    group: str
    since_ms: int
    job: JobInfo | None


async def read_holders(store: RowStore, name: str, count_max: int) -> list[SavedHolder]:
    """Return those that have asked first. Raises DecodeError, OSError."""
    key = key_of_limit(name)
    life, heads = saved_heads((await store.load([key]))[0].state)
    if (head := heads.get("holders")) is None:
        return []
    page = await RowReader(store, key, life).page(head.collection, *head.key_range, count_max)
    return [await _holder(store, row) for _, row in page.items]


async def _holder(store: RowStore, row: bytes) -> SavedHolder:
    fields, since_ms, *_ = decode_value(row)
    request = request_of(fields)
    [saved] = await store.load([Key(request.kind, request.key)])
    record = records_in(saved.state).get(request.job_id)
    job = None if record is None else info_of(request.job_id, record)
    return SavedHolder(request.kind, request.key, request.job_id, request.step, request.group, since_ms, job)
