"""``jobs``: list and repair the jobs of a kind. It needs only the store.

$ python -m zmqcluster jobs orders --status failed --store shop.db
'o-17'  9f2c51d07be3a644  checkout  failed  step 'pay', tries: 4, failed 2027-03-22T09:00:00Z
    ConnectionError: the provider is down
"""

import argparse
import asyncio
import json
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from dataclasses import asdict, replace
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.durable.indexes.job_search import (
    STATUSES,
    UNSTARTED_STATUSES,
    JobFilter,
    JobSearch,
    SavedJob,
    jobs_of_worker,
    shown_status,
)
from zmqcluster.durable.jobs.commands import plan_retry
from zmqcluster.durable.jobs.host import JOBS_MAX
from zmqcluster.durable.jobs.outcomes import EndedJob, ended_jobs
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.jobs.signals import checked_signal
from zmqcluster.durable.jobs.unstarted import Unstarted, cancel_unstarted, unstarted_work
from zmqcluster.durable.mail.inbox import PAGE_LETTERS_MAX
from zmqcluster.durable.mail.letter import describe, short_id
from zmqcluster.durable.once.replies import WINDOW_S
from zmqcluster.errors import ConfigError, DecodeError, UsageError
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.stores.row_store import Letter, RowStore, row_store_of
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
from zmqcluster.tools.commands.selection import check_selection
from zmqcluster.tools.commands.workers.readable import ended_fields, ended_lines, job_lines, unstarted_lines
from zmqcluster.tools.commands.workers.repair_letters import POLL_S, WAIT_S, RepairLetters
from zmqcluster.tools.monitoring.workers.waiting_mail import TASKS, known_start, task_result

REPAIRED_STATUS = {"retry": "failed", "accept": "waiting"}
ENDED_MAX = 1_000  # in a listing without --status

ENDED_STATUSES = ("done", "cancelled")

BATCH_MAX = 500
SOON_MS = 5_000  # a worker may read a start that is due within this time before the command has replaced it
OUTCOMES = {
    "cancelled": "these jobs had not started, and never will",
    "delivered": "the workers have applied it to each job that had not moved on. List the jobs to see how they fare",
    "queued": "not applied yet. It is stored, and applied when a node runs the worker: see the command mail",
    "refused": "these jobs are unchanged",
    "skipped": "their workers have no room for more unfinished jobs. Run the command again later",
}
MOVED_ON = "it has started meanwhile, and has ended: list the jobs again"
UNSURE = "zmqcluster: the command has ended early, and further repairs may be queued: see the command mail"


# --- the command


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
    if changes_all and not options.all:  # perhaps a mistake: a variable that is empty and not quoted leaves no trace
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


# --- the selected jobs, in the three places where the store has them
#
#     a letter ──> a record in its worker's state ──> an outcome
#
# Read them in this order, so that a job which moves on meanwhile is not missed.


class JobSelection:
    """The jobs that match the options. ``others_count`` counts the letters that ``unstarted`` found to be no starts."""

    def __init__(self, store: RowStore, wanted: JobFilter, options: Options, now_ms: int) -> None:
        self._store = store
        self._wanted = wanted
        self._options = options
        self._now_ms = now_ms
        self._key = None if options.key is None else Key(options.kind, options.key)
        self.others_count = 0

    async def unstarted(self) -> AsyncIterator[tuple[Unstarted, JobInfo, str]]:
        """Iterate over the jobs that are still letters, each with its description and its method."""
        if not self._wanted.may_be_unstarted:
            return
        options = self._options
        cancels = options.repair == "cancel"
        works = unstarted_work(self._store, options.kind, self._now_ms, options.key, finds_duplicates=cancels)
        async for work in works:
            start = known_start(work)
            if start is None:
                self.others_count += 1
            elif self._matches(info := work.info(start.name), start.method):
                yield work, info, start.method

    async def saved(self) -> AsyncIterator[SavedJob]:
        """Iterate over the unfinished and failed jobs. A cancellation spares failed ones, unless it names them."""
        options = self._options
        spares_failed = options.repair == "cancel" and self._wanted.status is None and options.id is None
        async for job in self._saved(self._wanted):
            if not (spares_failed and job.failure):
                yield job

    async def held(self) -> AsyncIterator[SavedJob]:
        """A held job is tried again from time to time, and has another status for that moment. Jobs are repeated."""
        for status in ("waiting", "interrupted", "running", "waiting"):
            async for job in self._saved(self._wanted._replace(status=status)):
                if status == "waiting" or job.record.was_held:
                    yield job

    async def _saved(self, wanted: JobFilter) -> AsyncIterator[SavedJob]:
        if self._key is None:
            jobs = JobSearch(self._store, self._options.kind, wanted, self._now_ms).jobs()
        else:
            jobs = jobs_of_worker(self._store, self._key, await self._state_of(self._key), wanted)
        async for job in jobs:
            if self._options.id in (None, job.info.id):
                yield job

    async def ended(self) -> AsyncGenerator[EndedJob]:
        """Iterate over the jobs of one worker that have ended, and are not kept as failed."""
        key = self._key
        if key is None or self._wanted.status not in (None, *ENDED_STATUSES):
            return
        state = await self._state_of(key)
        # A failure is not the end of a job that is kept, or that was retried.
        superseded = set(records_in(state))
        superseded.update([job.info.id async for job in jobs_of_worker(self._store, key, state, JobFilter("failed"))])
        async with aclosing(ended_jobs(self._store, key, state, self._options.id)) as jobs:
            async for job in jobs:
                if job.info.id in superseded:
                    continue
                superseded.add(job.info.id)
                info = replace(job.info, status="discarded") if job.info.status == "failed" else job.info
                result = task_result(state) if key.kind == TASKS and info.status == "done" else job.result
                if self._matches(info, job.method):
                    yield job._replace(info=info, result=result)

    async def _state_of(self, key: Key) -> bytes | None:
        return (await self._store.load([key]))[0].state

    def _matches(self, job: JobInfo, method: str) -> bool:
        return self._wanted.matches(job, method) and self._options.id in (None, job.id)


# --- one repair, for all selected jobs
#
#     check ──> a letter to the worker ──> "delivered" when that has consumed it, else "queued"
#       ├── "refused"   <── the worker has parked it
#       └── a retry waits until its worker has room for another unfinished job, else "skipped"
#
# A letter names the failure or the wait that the command has seen, and does nothing to a later one. So a command may be
# repeated while its letters are queued.
#
# A job that is still a letter is "cancelled" in the store, without its worker. If that has just started it, the usual
# repair follows. But a worker that has read the letter would restart when it finds it gone. So one that runs other jobs
# gets the cancellation as a letter, which the job finds before its first step.


class JobRepair(NamedTuple):
    key: Key
    command: str
    job_id: str
    keywords: dict[str, Any]
    unstarted_method: str = ""  # of a job that is still a letter


class JobRepairs:
    """Applies one repair, and prints a line for each job. Raises ConfigError for a wrong ``--value``."""

    def __init__(self, store: RowStore, options: Options) -> None:
        self._store, self._options = store, options
        self._value = _parsed(options.value)
        self._letters = RepairLetters(store, options.kind)
        self._unsent: dict[Key, list[JobRepair]] = {}
        self._sent: dict[bytes, JobRepair] = {}  # by the id of the letter
        self._stored: dict[bytes, Letter] = {}  # the sent letters that were still stored at the last poll
        self._counts = Counter[str]()
        self._seen: set[tuple[Key, str]] = set()

    async def run(self, selection: JobSelection) -> int:
        """Return the exit code. All jobs are read first, or one that fails again could match again."""
        if self._options.repair == "cancel":
            await self._cancel_unstarted(selection)
        async for job in selection.held() if self._options.repair == "accept" else selection.saved():
            if self._options.repair == "retry" and job.failure is None and job.record.reused_key is None:
                continue
            if (job.key, job.info.id) not in self._seen:
                self._seen.add((job.key, job.info.id))
                await self._add(job)
        try:
            await self._deliver()
            await self._letters.close()
        except BaseException:
            print_remark(UNSURE)
            raise
        return self._summarize()

    async def _cancel_unstarted(self, selection: JobSelection) -> None:
        """Replace the letters of the selected jobs. The reading may meet their cancellations, which are letters too."""
        async for work, job, method in selection.unstarted():
            repair = JobRepair(work.key, "cancel", job.id, {})
            if job.status == "cancelled" and (self._options.id is None or self._counts):
                continue
            if await self._may_interrupt_others(work):
                self._seen.add((work.key, job.id))
                self._unsent.setdefault(work.key, []).append(repair._replace(unstarted_method=method))
            elif await cancel_unstarted(self._store, work.letter, method, now_ms(), work.is_duplicate):
                self._report(repair, "cancelled")
            elif job.id in records_in((await self._store.load([work.key]))[0].state):
                self._seen.add((work.key, job.id))
                self._unsent.setdefault(work.key, []).append(repair)
            else:
                self._report(repair, "refused", MOVED_ON)

    async def _may_interrupt_others(self, work: Unstarted) -> bool:
        """Return whether a start may be in the page that its worker has read, while that worker runs a job."""
        is_next = work.status == "pending" and not work.problem
        is_due_soon = work.status == "delayed" and work.due_ms <= now_ms() + SOON_MS
        if not work.job_name or not (is_next or is_due_soon):
            return False
        if len(self._unsent.get(work.key, ())) >= PAGE_LETTERS_MAX:
            return False
        (saved,) = await self._store.load([work.key])
        return any(record.status == "running" for record in records_in(saved.state).values())

    async def _add(self, job: SavedJob) -> None:
        options, repair = self._options, self._repair_of(job)
        try:
            if job.failure is not None and repair.command == "retry":
                window_s = None if options.force else WINDOW_S  # the worker checks that of its class too
                repeat = options.repeat or options.id is not None
                plan_retry(job.failure, await job.rows(), options.from_step, now_ms(), window_s, repeat)
        except (UsageError, DecodeError) as error:
            self._report(repair, "refused", str(error))
        else:
            self._unsent.setdefault(job.key, []).append(repair)

    def _repair_of(self, job: SavedJob) -> JobRepair:
        options, command = self._options, self._options.repair
        is_decision = command in ("accept", "retry") and job.record.reused_key is not None
        keywords: dict[str, Any] = {"attempt": job.record.attempt} if job.failure is not None or is_decision else {}
        if command == "retry":
            keywords.update(from_step=options.from_step, force=options.force)
        elif command == "signal":
            wait = job.record.last_wait(options.send)
            keywords.update(name=options.send, value=self._value, wait=wait)
        return JobRepair(job.key, "discard" if command == "cancel" and job.failure else command, job.info.id, keywords)

    async def _deliver(self) -> None:
        now_s = asyncio.get_running_loop().time
        await self._send()
        deadline_s = now_s() + self._options.timeout
        while (self._sent or self._unsent) and now_s() < deadline_s:
            await asyncio.sleep(POLL_S)
            if await self._collect() + await self._send():
                deadline_s = now_s() + self._options.timeout

    async def _send(self) -> int:
        """Return how many letters were sent."""
        busy = {repair.key for repair in self._sent.values()}
        keys, ready = [key for key in self._unsent if key not in busy], list[JobRepair]()
        for first in range(0, len(keys), BATCH_MAX):
            ready += await self._take(keys[first : first + BATCH_MAX])
        for first in range(0, len(ready), BATCH_MAX):
            batch = {self._letter_of(repair): repair for repair in ready[first : first + BATCH_MAX]}
            await self._letters.commit(list(batch))
            self._sent.update((letter.id, repair) for letter, repair in batch.items())
        return len(ready)

    def _letter_of(self, repair: JobRepair) -> Letter:
        if repair.unstarted_method:  # unlike a repair, this also reaches a start that its worker has put off
            return self._letters.make_call(repair.key, f"{repair.unstarted_method}.cancel", (repair.job_id,), {})
        return self._letters.make(repair.key, repair.command, repair.job_id, repair.keywords)

    async def _take(self, keys: list[Key]) -> list[JobRepair]:
        """Return the repairs for which these workers have room."""
        if self._options.repair != "retry":
            return [repair for key in keys for repair in self._unsent.pop(key)]
        ready = []
        for key, saved in zip(keys, await self._store.load(keys), strict=True):
            repairs, room = self._unsent.pop(key), max(0, JOBS_MAX - len(records_in(saved.state)))
            ready += repairs[:room]
            if repairs[room:]:
                self._unsent[key] = repairs[room:]
        return ready

    async def _collect(self) -> int:
        """Report the letters that the workers have consumed or parked; return how many."""
        stored, count = await self._letters.stored(), len(self._sent)
        for letter_id in list(self._sent):
            if (letter := stored.get(letter_id)) is None:
                self._report(self._sent.pop(letter_id), "delivered")
            elif letter.due_ms is None and await self._store.replace_letter(letter, None):
                self._report(self._sent.pop(letter_id), "refused", describe(letter).problem)
        self._stored = stored
        return count - len(self._sent)

    def _summarize(self) -> int:
        for letter_id, repair in self._sent.items():
            letter = self._stored.get(letter_id)
            self._report(repair, "queued", "" if letter is None else describe(letter).problem)
        for repairs in self._unsent.values():
            for repair in repairs:
                self._report(repair, "skipped")
        for outcome, count in self._counts.items():
            print_remark(f"{count:,} {outcome}: {OUTCOMES[outcome]}")
        if not self._counts:
            print_remark("no job matches")
            return DONE if self._options.id is None else FAILED
        successes = {"cancelled", "delivered" if self._options.timeout else "queued"}
        return DONE if self._counts.keys() <= successes else FAILED

    def _report(self, repair: JobRepair, outcome: str, problem: str = "") -> None:
        self._counts[outcome] += 1
        problem = problem.replace(" from_step", " --from-step").replace("with force", "with --force")
        problem = problem.replace("with repeat", "with --repeat")
        (kind, key), command, job_id, *_ = repair
        if self._options.json:
            about = {"kind": kind, "key": key, "id": job_id}
            print(to_json({**about, "repair": command, "outcome": outcome, "problem": problem}))
        else:
            text = outcome if outcome == "cancelled" else f"{command} {outcome}"
            print_text(f"{key!r}  {job_id}  {text}{problem and ': '}{problem}")


def _parsed(value: str | None) -> Any:
    """Only JSON is taken: as a text, ``False`` would be true."""
    try:
        return None if value is None else json.loads(value)
    except ValueError:
        raise ConfigError(f"""--value takes JSON, such as false, 5 or '"text"', not {value!r:.80}""") from None
