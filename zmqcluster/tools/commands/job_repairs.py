"""JobRepairs: one repair of the command ``jobs``, for all jobs that match.

    check ──> a letter to the worker ──> "delivered" when that has consumed it, else "queued"
      ├── "refused"   <── the worker has parked it
      └── a retry waits until its worker has room for another unfinished job, else "skipped"

A letter names the failure or the wait that the command has seen, and does nothing to a later one. So a command may be
repeated while its letters are queued.

A job that is still a letter is "cancelled" in the store, without its worker. If that has just started it, the usual
repair follows. But a worker that has read the letter would restart when it finds it gone. So one that runs other jobs
gets the cancellation as a letter, which the job finds before its first step.
"""

import asyncio
import json
from collections import Counter
from typing import Any, NamedTuple

from zmqcluster.durable.indexes.job_search import SavedJob
from zmqcluster.durable.jobs.host import JOBS_MAX
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.jobs.retry import plan_retry
from zmqcluster.durable.jobs.unstarted import Unstarted, cancel_unstarted
from zmqcluster.durable.mail.inbox import PAGE_LETTERS_MAX
from zmqcluster.durable.mail.letter import describe
from zmqcluster.durable.once.reply_rows import WINDOW_S
from zmqcluster.errors import ConfigError, DecodeError, UsageError
from zmqcluster.stores.row_store import Letter, RowStore
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key
from zmqcluster.tools.commands.command import DONE, FAILED, Options, print_remark, print_text, to_json
from zmqcluster.tools.commands.job_selection import JobSelection
from zmqcluster.tools.commands.repair_letters import POLL_S, RepairLetters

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


class JobRepair(NamedTuple):
    key: Key
    command: str
    job_id: str
    keywords: dict[str, Any]
    unstarted_method: str = ""  # of a job that is still a letter


class JobRepairs:
    """It prints a line for each job. Raises ConfigError for a wrong ``--value``."""

    def __init__(self, store: RowStore, options: Options) -> None:
        self._store, self._options = store, options
        self._value = _parsed(options.value)
        self._letters = RepairLetters(store, options.kind)
        self._unsent: dict[Key, list[JobRepair]] = {}
        self._sent: dict[bytes, JobRepair] = {}  # by the id of the letter
        self._stored: dict[bytes, Letter] = {}  # at the last look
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
