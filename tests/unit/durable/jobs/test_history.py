"""What is known of a job after its end: its outcome with its history, and the log of its failure."""

import asyncio
import logging
from contextlib import suppress

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.core import encode
from zmqcluster.durable.jobs.outcomes import Outcomes, ended_jobs
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key

KIND = "remembered parcels"


async def post(failures_count):
    if zc.current_job().retry < failures_count:
        raise ConnectionError(f"503 at try {zc.current_job().retry + 1}")
    return "receipt"


class Parcel(zc.GenServer, durable=KIND):
    @zc.job
    async def ship(parcel, failures_count, retries, has_fallback=False):
        with suppress(ConnectionError if has_fallback else ()):
            await zc.step("post", post, failures_count, retries=retries)
        await zc.sleep("rest", 3_600)  # a later attempt ends the job


parcels = zc.Workers(Parcel)


def histories(*all_arguments):
    async def main():
        await zc.Supervisor.start([parcels])
        job_ids = [await parcels["p"].ship.start(*arguments) for arguments in all_arguments]
        await asyncio.sleep(4_000)
        key = Key(KIND, "p")
        [saved] = await store.load([key])
        found = {job.info.id: job async for job in ended_jobs(store, key, saved.state)}
        return [found[job_id] for job_id in job_ids]

    store = MemoryStore()
    return run(main, store=store)


def test_an_outcome_has_times_attempts_and_the_last_error_that_the_job_has_met():
    plain, retried, handled, failed = histories((0, 0), (2, 5), (9, 1, True), (9, 2))
    assert (plain.info.status, plain.info.attempt, plain.info.error_type) == ("done", 2, "")
    assert 3_600_000 <= plain.ended_ms - plain.info.started_ms < 3_610_000
    errors = [(job.info.status, job.info.step, job.info.tries, job.info.error) for job in (retried, handled, failed)]
    assert errors == [
        ("done", "post", 2, "503 at try 2"), ("done", "post", 2, "503 at try 2"), ("failed", "post", 3, "503 at try 3"),
    ]


def test_outcomes_of_release_0_3_are_read(monkeypatch):
    write = Outcomes.write
    monkeypatch.setattr(Outcomes, "write", lambda *arguments: write(*arguments[:3], arguments[3][:3]))
    done, failed = histories((0, 0), (1, 0))
    assert (done.info.status, done.ended_ms, done.result) == ("done", None, encode(None))
    assert (failed.info.error_type, failed.info.error) == ("ConnectionError", "503 at try 1")


def test_each_final_failure_is_logged_and_only_the_first_with_its_traceback(caplog):
    jobs = histories(*[(1, 0)] * 5)
    records = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert [bool(record.exc_info) for record in records] == [True, False, False, False, False]
    for job, record in zip(jobs, records, strict=True):
        assert all(word in record.getMessage() for word in (KIND, "'p'", job.info.id, "ConnectionError", "503"))
