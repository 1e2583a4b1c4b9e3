"""SavedHolder: the holder of a permit, with its job, as the store has them. See durable/limits/server.py."""

from typing import NamedTuple

from zmqcluster.durable.jobs.listing import info_of
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.limits.backlog import RESERVED
from zmqcluster.durable.limits.protocol import request_of
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import decode_value, prefix_range, saved_heads
from zmqcluster.errors import DecodeError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key


class SavedHolder(NamedTuple):
    """``step`` is empty for a whole job. ``job`` is None if it has just ended, or if its state is corrupt."""

    kind: str
    key: str
    job_id: str
    step: str
    group: str
    since_ms: int
    job: JobInfo | None


async def read_holders(store: RowStore, name: str, count_max: int) -> list[SavedHolder]:
    """Return those that have asked first. Raises DecodeError, OSError."""
    return await _read(store, name, "holders", None, count_max)


async def read_reservations(store: RowStore, name: str, count_max: int) -> list[SavedHolder]:
    """Return the former holders that have had no slot since ``since_ms``, and are expected back."""
    return await _read(store, name, "waiting", RESERVED, count_max)


async def _read(store: RowStore, name: str, table: str, prefix: str | None, count_max: int) -> list[SavedHolder]:
    key = key_of_limit(name)
    life, heads = saved_heads((await store.load([key]))[0].state)
    if (head := heads.get(table)) is None:
        return []
    key_range = head.key_range if prefix is None else prefix_range(prefix)
    page = await RowReader(store, key, life).page(head.collection, *key_range, count_max)
    return [await _holder(store, row) for _, row in page.items]


async def _holder(store: RowStore, row: bytes) -> SavedHolder:
    fields, since_ms, *_ = decode_value(row)
    request = request_of(fields)
    [saved] = await store.load([Key(request.kind, request.key)])
    try:
        record = records_in(saved.state).get(request.job_id)
    except DecodeError:
        record = None
    job = None if record is None else info_of(request.job_id, record)
    return SavedHolder(request.kind, request.key, request.job_id, request.step, request.group, since_ms, job)
