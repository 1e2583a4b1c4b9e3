"""The jobs of a worker that have ended, as their outcomes describe them. Reading them needs only the store.

An outcome is kept for at least a day. It is found by its worker and its id: there is no index over all of them.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace
from typing import NamedTuple

from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.jobs.outcomes import kept_generations, outcome_key
from zmqcluster.durable.jobs.record import ENDED, LastError
from zmqcluster.durable.jobs.row_format import Outcome, is_job_id
from zmqcluster.durable.rows.collection import RowReader, key_after
from zmqcluster.durable.state.state_format import entry_of
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key


class EndedJob(NamedTuple):
    """A job with its outcome. The step and the error of ``info`` are the last that it has met.

    An outcome of release 0.3 has no history: ``ended_ms`` is None, and the time and the attempt in ``info`` are 0.
    """

    info: JobInfo
    method: str
    ended_ms: int | None
    result: bytes | None  # encoded; None unless the job is done


async def ended_jobs(
    store: RowStore, key: Key, state: bytes | None, job_id: str | None = None
) -> AsyncGenerator[EndedJob]:
    """Iterate over the outcomes of a stored state, or those of one job. Raises DecodeError, OSError.

    A job that has failed may have been retried since. It is then unfinished, or its later outcome has come first.
    """
    if job_id is not None and not is_job_id(job_id):
        return
    reader = RowReader(store, key, entry_of(state, LIFE) or 0)
    for generation in kept_generations(entry_of(state, ENDED)):
        first = outcome_key(generation, job_id or "")
        end = outcome_key(generation + 1) if job_id is None else key_after(first)
        async with aclosing(reader.scan(ENDED, (first, end))) as rows:
            async for row_key, row in rows:
                yield _ended_job(row_key.removeprefix(outcome_key(generation)).decode(), Outcome.of(row))


def _ended_job(job_id: str, outcome: Outcome) -> EndedJob:
    name = outcome.title or outcome.name
    info = JobInfo(job_id, name, outcome.status, outcome.attempts_count, outcome.started_ms)
    if outcome.last_error is not None:
        error = LastError(*outcome.last_error[: len(LastError._fields)])
        info = replace(info, step=error.step, tries=error.tries_count, error_type=error.error_type, error=error.text)
    elif outcome.status == "failed":
        info = replace(info, error_type=outcome.value[0], error=outcome.value[1])
    return EndedJob(info, outcome.name, outcome.ended_ms, outcome.value if outcome.status == "done" else None)
