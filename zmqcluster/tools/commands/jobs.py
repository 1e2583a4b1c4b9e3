"""``jobs``: list and repair the jobs of a kind. It needs only the store.

$ python -m zmqcluster jobs orders --status failed --store shop.db
'o-17'  9f2c51d07be3a644  checkout  failed  step 'pay', tries: 4, failed 2027-03-22T09:00:00Z
    ConnectionError: the provider is down
"""

import argparse
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import asdict
from functools import partial
from typing import Any

from zmqcluster.durable.indexes.job_search import STATUSES, UNSTARTED_STATUSES, JobFilter, shown_status
from zmqcluster.durable.jobs.history import EndedJob
from zmqcluster.durable.jobs.signals import checked_signal
from zmqcluster.durable.mail.letter import short_id
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import (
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
from zmqcluster.tools.commands.job_repairs import JobRepairs
from zmqcluster.tools.commands.job_selection import ENDED_STATUSES, JobSelection
from zmqcluster.tools.commands.readable_jobs import ended_fields, ended_lines, job_lines, unstarted_lines
from zmqcluster.tools.commands.repair_letters import WAIT_S
from zmqcluster.tools.commands.selection import check_selection

REPAIRED_STATUS = {"retry": "failed", "accept": "waiting"}
ENDED_MAX = 1_000  # in a listing without --status


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", type=utf_8_text, help='durable="KIND" of the class')
    options.add_argument("key", nargs="?", type=utf_8_text, help="key of one worker; adds its ended jobs")
    statuses = (*UNSTARTED_STATUSES, *STATUSES, "held", *ENDED_STATUSES)
    options.add_argument("--status", choices=statuses, help="only these jobs; waiting is the same as held")
    options.add_argument("--method", type=utf_8_text, help="only the jobs that were started under this name")
    options.add_argument("--signal", type=utf_8_text, help="only the jobs that wait for this signal")
    options.add_argument("--id", type=utf_8_text, help="only this job, with its steps; an ended one needs the key")
    options.add_argument("--json", action="store_true", help="print a line of JSON for each job")
    repairs = options.add_mutually_exclusive_group()
    for name, about in (
        ("retry", "continue the failed jobs that match; with --status held or --id, run a call that has reused a key"),
        ("cancel", "cancel the jobs that match; with --status failed or --id, delete failed ones"),
        ("accept", "resume the held jobs that match with their saved results"),
    ):
        repairs.add_argument(f"--{name}", dest="repair", action="store_const", const=name, help=about)
    repairs.add_argument("--send", metavar="SIGNAL", type=utf_8_text, help="signal the matching jobs that wait for it")
    options.add_argument("--all", action="store_true", help="with --cancel or --send: for all workers, without a key")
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
    if options.all and options.key is not None:
        raise ConfigError("--all means all workers: leave out --all or the key")
    if options.repeat and options.from_step is None:
        raise ConfigError("--repeat needs --retry and --from-step")
    return run_with_store(partial(_with_store, _filter(options)), options, only_reads=options.repair is None)


def _filter(options: Options) -> JobFilter:
    has_ended = options.status in ENDED_STATUSES
    try:
        wanted = JobFilter.of(None if has_ended else options.status, options.method, options.signal)
    except UsageError as error:
        raise ConfigError(str(error)) from None
    if has_ended:
        if options.repair is not None:
            raise ConfigError(f"a job that is {options.status} cannot be changed")
        if options.key is None:
            raise ConfigError(f"jobs that are {options.status} are found by their worker: give its key")
        return wanted._replace(status=options.status)
    if options.repair == "cancel" and not any((*wanted, options.key, options.id)):
        raise ConfigError("cancel which jobs? give a key, --id, --status, --method or --signal")
    if options.repair == "signal":
        if wanted.signal not in (None, options.send):
            raise ConfigError("--send reaches the jobs that wait for its signal: leave out --signal")
        return wanted._replace(signal=checked_signal(options.send))
    if options.repair == "retry" and (wanted.status == "waiting" or (wanted.status is None and options.id is not None)):
        return wanted  # a job that is held for a reused key can be retried too
    status = REPAIRED_STATUS.get(options.repair, wanted.status)
    if wanted.status not in (None, status):
        raise ConfigError(f"--{options.repair} is for {shown_status(str(status))} jobs, not for {options.status} ones")
    return wanted._replace(status=status)


async def _with_store(wanted: JobFilter, any_store: Store, options: Options) -> int:
    if (store := await row_store_of(any_store)) is None:
        raise ConfigError(f"{any_store!r} has no jobs: they need the tables of SQLite or PostgreSQL")
    has_state = await anext(store.states(options.kind), None) is not None
    if not has_state and await anext(store.letters(options.kind), None) is None:
        print_remark(f"zmqcluster: {store!r} has no state of the kind {options.kind!r}")
        return FAILED
    changes_all = options.repair is not None and options.key is None and options.id is None
    await check_selection(store, options, options.key, changes_all=changes_all)
    if changes_all and not options.all:  # it may be a slip: a variable that is empty and not quoted leaves no trace
        if options.repair in ("cancel", "signal"):
            raise ConfigError(f"no key is given. Give the key of a worker, or --all for all of {options.kind!r}")
        print_remark(f"no key is given, so this applies to all workers of the kind {options.kind!r}")
    selection = JobSelection(store, wanted, options, now_ms())
    if options.repair is not None:
        return await JobRepairs(store, options).run(selection)
    return await _list(selection, options)


async def _list(selection: JobSelection, options: Options) -> int:
    listing = Listing(options)
    async for work, info, _ in selection.unstarted():
        message_id = short_id(work.letter)
        listing.add(work.key, info, unstarted_lines(work.key.name, info, message_id), message=message_id)
    async for job in selection.saved():
        info = job.info if options.id is None else await job.with_steps()
        listing.add(job.key, info, job_lines(job.key.name, info))
    async with aclosing(selection.ended()) as ended:
        await _list_ended(ended, listing, options)

    counts = listing.counts
    print_remark(", ".join(f"{count:,} {status}" for status, count in sorted(counts.items())) or "no job matches")
    if not counts and options.id is not None and options.key is None:
        print_remark("a job that has ended is found only with the key of its worker")
    if selection.others_count and options.id is None:
        print_remark(f"{selection.others_count:,} other stored message(s) may start jobs: see the command mail")
    return DONE if counts or options.id is None else FAILED


async def _list_ended(jobs: AsyncIterator[EndedJob], listing: Listing, options: Options) -> None:
    """Print them by the time of their end. The store has them by id, so more than ENDED_MAX are sorted in parts."""
    has_more = True
    while has_more:
        part: list[EndedJob] = []
        while len(part) < ENDED_MAX and (job := await anext(jobs, None)) is not None:
            part.append(job)
        for job in sorted(part, key=lambda each: each.ended_ms or 0):
            fields = ended_fields(job)
            listing.add(Key(options.kind, options.key), job.info, ended_lines(options.key, job.info, fields), **fields)
        has_more = len(part) == ENDED_MAX
        if has_more and options.status is None:
            print_remark(f"only {ENDED_MAX:,} ended jobs are shown: --status done or --status cancelled shows all")
            return


class Listing:
    """Prints jobs, and counts them by status."""

    def __init__(self, options: Options) -> None:
        self._is_json = options.json
        self.counts = Counter[str]()

    def add(self, key: Key, job: JobInfo, lines: list[str], **fields: Any) -> None:
        """Print the lines of a job, or its JSON with further ``fields``."""
        self.counts[shown_status(job.status)] += 1
        if self._is_json:
            print(to_json({"kind": key.kind, "key": key.name, **asdict(job), **fields}))
        else:
            print_text(*lines)


JOBS = Command("list the jobs of a kind; retry, cancel, signal or accept them", _configure, _perform)
