"""SavedJob: an unfinished or failed job, as it is read from the store."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple, cast

from zmqcluster.otp.durable.job_search.job_filter import JobFilter
from zmqcluster.otp.durable.jobs.listing import JobInfo, info_of, info_of_failed, job_rows, records_in, with_steps
from zmqcluster.otp.durable.jobs.record import FAILED, FailedJob, JobRecord
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.collection import RowReader
from zmqcluster.otp.durable.state_format import entry_of
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key, Store

__all__ = ["ALL_IDS", "SavedJob", "jobs_of_worker"]

ALL_IDS = (b"", b"\x80")


class SavedJob(NamedTuple):
    """``info`` has no steps."""

    reader: RowReader
    info: JobInfo
    record: JobRecord
    failure: FailedJob | None

    @property
    def key(self) -> Key:
        return self.reader.key

    async def rows(self) -> dict[str, bytes]:
        return {name: row async for name, row in job_rows(self.reader, self.info.id, self.record)}

    async def with_steps(self) -> JobInfo:
        return with_steps(self.info, (await self.rows()).items())


async def jobs_of_worker(store: Store, key: Key, state: bytes | None, wanted: JobFilter) -> AsyncIterator[SavedJob]:
    """Iterate over the jobs of a stored state, the unfinished ones first. Raises DecodeError, OSError."""
    records, has_failed = records_in(state), "failed" in wanted.statuses and entry_of(state, FAILED)
    if not records and not has_failed:
        return
    reader = RowReader(cast("RowStore", store), key, entry_of(state, LIFE) or 0)
    for job_id, record in records.items() if wanted.status != "failed" else ():
        if wanted.matches(info := info_of(job_id, record)):
            yield SavedJob(reader, info, record, None)
    if has_failed:
        async for encoded_id, row in reader.scan(FAILED, ALL_IDS):
            failure = FailedJob.of(row)
            if wanted.matches(info := info_of_failed(encoded_id.decode(), failure)):
                yield SavedJob(reader, info, failure.record, failure)
