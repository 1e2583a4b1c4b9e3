"""``jobs``: list and repair the jobs of a kind. It needs only the store.

$ python -m zmqcluster jobs orders --status failed --store shop.db
'o-17'  9f2c51d07be3a644  checkout  failed  step 'pay', tries: 4, failed 2027-03-22T09:00:00Z
    ConnectionError: the provider is down
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import asdict
from functools import partial

from zmqcluster.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.commands.command import (
    DONE,
    FAILED,
    Command,
    Options,
    non_negative,
    print_remark,
    print_text,
    to_json,
    utf_8_text,
)
from zmqcluster.commands.job_repairs import JobRepairs
from zmqcluster.commands.readable_jobs import job_lines
from zmqcluster.commands.repair_letters import WAIT_S
from zmqcluster.commands.selection import check_selection
from zmqcluster.durable.indexes.job_search import (
    STATUSES,
    JobFilter,
    JobSearch,
    SavedJob,
    jobs_of_worker,
    shown_status,
)
from zmqcluster.durable.jobs.signals import checked_signal
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.stores.row_store import RowStore, row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key, Store

__all__ = ["JOBS"]

REPAIRED_STATUS = {"retry": "failed", "accept": "waiting"}


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", type=utf_8_text, help='durable="KIND" of the class')
    options.add_argument("key", nargs="?", type=utf_8_text, help="key of one worker")
    options.add_argument("--status", choices=(*STATUSES, "held"), help="only these jobs; waiting is the same as held")
    options.add_argument("--method", type=utf_8_text, help="only the jobs that were started under this name")
    options.add_argument("--signal", type=utf_8_text, help="only the jobs that wait for this signal")
    options.add_argument("--id", type=utf_8_text, help="only this job, with its steps")
    options.add_argument("--json", action="store_true", help="print a line of JSON for each job")
    repairs = options.add_mutually_exclusive_group()
    for name, about in (
        ("retry", "continue the failed jobs that match"),
        ("cancel", "cancel the jobs that match; with --status failed or --id, delete failed ones"),
        ("accept", "resume the held jobs that match with their saved results"),
    ):
        repairs.add_argument(f"--{name}", dest="repair", action="store_const", const=name, help=about)
    repairs.add_argument("--send", metavar="SIGNAL", type=utf_8_text, help="signal the matching jobs that wait for it")
    options.add_argument("--value", type=utf_8_text, help="with --send: its value, as JSON; default: null")
    options.add_argument("--from-step", metavar="STEP", type=utf_8_text, help="with --retry: the first step to run")
    options.add_argument("--repeat", action="store_true", help="with --from-step: also run steps that have succeeded")
    options.add_argument("--force", action="store_true", help="with --retry: also if the step ran over a day ago")
    about = f"seconds that a repair waits for the workers without progress; default: {WAIT_S:g}"
    options.add_argument("--timeout", type=non_negative, default=WAIT_S, help=about)
    add_store(options)


def _perform(options: Options) -> int:
    check_kind(options.kind)
    if options.send is not None:
        options.repair = "signal"
    elif options.value is not None:
        raise ConfigError("--value needs --send SIGNAL")
    if options.repair != "retry" and (options.force or options.from_step is not None):
        raise ConfigError("--from-step and --force need --retry")
    if options.repeat and options.from_step is None:
        raise ConfigError("--repeat needs --retry and --from-step")
    return run_with_store(partial(_with_store, _filter(options)), options, only_reads=options.repair is None)


def _filter(options: Options) -> JobFilter:
    try:
        wanted = JobFilter.of(options.status, options.method, options.signal)
    except UsageError as error:
        raise ConfigError(str(error)) from None
    if options.repair == "cancel" and not any((*wanted, options.key, options.id)):
        raise ConfigError("cancel which jobs? give a key, --id, --status, --method or --signal")
    if options.repair == "signal":
        if wanted.signal not in (None, options.send):
            raise ConfigError("--send reaches the jobs that wait for its signal: leave out --signal")
        return wanted._replace(signal=checked_signal(options.send))
    status = REPAIRED_STATUS.get(options.repair, wanted.status)
    if wanted.status not in (None, status):
        raise ConfigError(f"--{options.repair} is for {shown_status(str(status))} jobs, not for {options.status} ones")
    return wanted._replace(status=status)


async def _with_store(wanted: JobFilter, any_store: Store, options: Options) -> int:
    if (store := await row_store_of(any_store)) is None:
        raise ConfigError(f"{any_store!r} has no jobs: they need the tables of SQLite or PostgreSQL")
    if await anext(store.states(options.kind), None) is None:
        print_remark(f"zmqcluster: {store!r} has no state of the kind {options.kind!r}")
        return FAILED
    changes_all = options.repair is not None and options.key is None and options.id is None
    await check_selection(store, options, options.key, changes_all=changes_all)
    if changes_all:  # it may be a slip: a variable that is empty and not quoted leaves no trace
        print_remark(f"no key is given, so this applies to all workers of the kind {options.kind!r}")
    jobs = (_held if options.repair == "accept" else _matches)(store, wanted, options)
    return await (_list(jobs, options) if options.repair is None else JobRepairs(store, options).run(jobs))


async def _matches(store: RowStore, wanted: JobFilter, options: Options) -> AsyncIterator[SavedJob]:
    if options.key is None:
        jobs = JobSearch(store, options.kind, wanted, now_ms()).jobs()
    else:
        key = Key(options.kind, options.key)
        jobs = jobs_of_worker(store, key, (await store.load([key]))[0].state, wanted)
    spares_failed = options.repair == "cancel" and wanted.status is None and options.id is None
    async for job in jobs:
        if options.id in (None, job.info.id) and not (spares_failed and job.failure):
            yield job


async def _held(store: RowStore, wanted: JobFilter, options: Options) -> AsyncIterator[SavedJob]:
    """A held job is tried again from time to time, and has another status for that moment. Jobs are repeated."""
    for status in ("waiting", "interrupted", "running", "waiting"):
        async for job in _matches(store, wanted._replace(status=status), options):
            if status == "waiting" or job.record.was_held:
                yield job


async def _list(jobs: AsyncIterator[SavedJob], options: Options) -> int:
    counts = Counter[str]()
    async for job in jobs:
        info = job.info if options.id is None else await job.with_steps()
        counts[shown_status(info.status)] += 1
        if options.json:
            print(to_json({"kind": job.key.kind, "key": job.key.name, **asdict(info)}))
        else:
            print_text(*job_lines(job.key.name, info))
    print_remark(", ".join(f"{count:,} {status}" for status, count in sorted(counts.items())) or "no job matches")
    return DONE if counts or options.id is None else FAILED


JOBS = Command("list the jobs of a kind; retry, cancel, signal or accept them", _configure, _perform)
