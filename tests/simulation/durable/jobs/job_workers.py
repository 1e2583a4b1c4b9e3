"""The workers of job_faults.py, and the witness that sees their jobs on all nodes and every commit of the store.

Each execution of a step has a number of its own in its result. The witness finds results and notes in a commit by
their text, and so does not depend on how jobs are stored.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import count
from typing import ClassVar, NamedTuple

import zmqcluster as zc
from tests.simulation.durable.durable_campaign import here
from tests.simulation.durable.workload import Workload
from tests.support.durable.bank import CLOCK_ERROR_S
from zmqcluster.durable.jobs.record import ENDED, FAILED
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import FaultRun
from zmqcluster.testing.simulated_store import Commit

KIND = "test builders"
RESULT = re.compile(rb"execution (\d+) of job (\d+), step (\d+), attempt (\d+);")
NOTE = re.compile(rb"note (\w+) of job (\d+), step (\d+), attempt (\d+);")
# These fail after their first call. The retry makes an equal call, one with a new timestamp, or the next payment.
REPEATING = ("rewritten", "stamped", "next payment")
PAYING = ("call own", "call other", "enqueue", *REPEATING)  # the kinds of steps that send a payment to a worker
SECOND_PAYMENT = 200  # is added to the number of its step
DEADLINE_S = 3.0  # after its first attempt has begun, a job with branches takes the other one


class Declined(Exception):
    """What a step or a job raises by plan."""


@dataclass(frozen=True)
class Step:
    """``kind`` is one of PAYING, "plain", "stream", "flaky", "raise", "refused call", "sleep", or "pair" of steps."""

    kind: str
    takes_s: float
    payee: str


@dataclass(frozen=True)
class Plan:
    """``fate`` is "returns" or "raises". The handler starts the job, and then crashes if "void", or is "declined"."""

    number: int
    key: str
    steps: list[Step]
    fate: str


class Note(NamedTuple):
    """A write to a worker. ``what`` is "begun", "cancelled", "paid", "declined", or the job's "between" or "token"."""

    what: str
    number: int
    step: int = 0
    attempt: int = 0

    def __str__(self) -> str:
        return f"note {self.what} of job {self.number}, step {self.step}, attempt {self.attempt};"


class Witness(Workload):
    """Checks each commit, and what the jobs report at that moment."""

    current: ClassVar[Witness]
    has_branches: ClassVar[bool] = False  # whether jobs begin with a branch on the clock

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        super().__init__(run, stack)
        Witness.current = self
        self._revisions: dict[Key, int] = {}
        self.notes: defaultdict[int, list[Note]] = defaultdict(list)  # by job, in the order of their commits
        self.results: dict[tuple[int, int], str] = {}  # the committed ones, by job and step
        self.attempts: defaultdict[int, list[int]] = defaultdict(list)  # that have begun, by job
        self.running: dict[tuple[int, int], zc.Pid] = {}  # by job and attempt
        self._step_keys: dict[tuple[int, int], str] = {}
        self._asleep_s: dict[tuple[int, int], float] = {}
        self._executions = count(1)
        self._deadlines_s: dict[int, float] = {}  # by job
        self._branches: dict[int, tuple[str, int]] = {}  # by job: the first that was saved, and the attempt

    def fail(self, problem: str) -> None:
        self.simulation.trace.add("witness", problem)
        self.problems.append(problem)

    def has(self, what: str, number: int) -> bool:
        return any(note.what == what for note in self.notes[number])

    # --- commits

    def on_commit(self, commit: Commit) -> None:
        for change, is_accepted in zip(commit.changes, commit.accepted, strict=True):
            if change.key.kind != KIND:
                continue
            if not is_accepted:
                self.count("refused", f": {change.key.name} of {change.writer}")
            elif (revision := self.store.rows[change.key][1].revision) != self._revisions.get(change.key):
                self._revisions[change.key] = revision  # the retry of a change with rows is accepted, and not applied
                if isinstance(change, RowChange):
                    self._on_rows(change)
                self._on_state(change)

    def _on_state(self, change: Change) -> None:
        for found in RESULT.finditer(change.state or b""):
            step, result = (int(found[2]), int(found[3])), found[0].decode()
            if self.results.get(step) != result:  # each commit repeats the inline ones
                self.count("inline", f": {result}")
                self._on_result(step, result)

    def _on_rows(self, change: RowChange) -> None:
        for collection, _, value in change.rows.written:
            if collection == "notes" and (found := NOTE.search(value or b"")):
                self._on_note(Note(found[1].decode(), *map(int, found.groups()[1:])))
            # The row of a failed job repeats the inline results, and an outcome the last error of a step.
            elif collection not in (FAILED, ENDED) and (found := RESULT.search(value or b"")):
                self.count("in a row", f": {found[0].decode()}")
                self._on_result((int(found[2]), int(found[3])), found[0].decode())

    def _on_note(self, note: Note) -> None:
        self.count(note.what, f": {note}")
        earlier = self.notes[note.number]
        if note.what == "declined":
            self.fail(f"a refused call has taken effect: {note}")
        elif not note.attempt:
            if note in earlier and note.what != "cancelled":
                self.fail(f"counts twice: {note}")
        elif self.has("cancelled", note.number):
            self.fail(f"a cancelled job has written: {note}")
        elif any(each.attempt > note.attempt for each in earlier):
            self.fail(f"a stale attempt has written after a later one: {note}")
        earlier.append(note)

    def _on_result(self, step: tuple[int, int], result: str) -> None:
        self.count("recorded", f": {result}")
        if step in self.results:
            self.fail(f"a step is recorded twice: {self.results[step]} {result}")
        self.results[step] = result

    # --- reports of the jobs

    def on_attempt(self, number: int, attempt: int) -> None:
        self.count("resumed" if attempt > 1 else "started", f": job {number}, attempt {attempt} on {here()}")
        if not self.has("begun", number):
            self.fail(f"job {number} runs, and its handler has not committed")
        if attempt in self.attempts[number]:
            self.fail(f"job {number} has two attempts with the number {attempt}")
        self.attempts[number].append(attempt)
        self.running[number, attempt] = zc.self()

    def on_execution(self, number: int, step: int) -> str:
        """Return the result of this execution. A stale attempt cannot know what a later one has committed."""
        attempt = zc.current_job().attempt
        result = f"execution {next(self._executions)} of job {number}, step {step}, attempt {attempt};"
        self.count("repeated" if (number, step) in self._step_keys else "executed", f": {result}")
        if (saved := RESULT.search(self.results.get((number, step), "").encode())) and int(saved[4]) <= attempt:
            self.fail(f"a step runs again after its commit: {result}")
        key = self._step_keys.setdefault((number, step), zc.step_key())
        if key != zc.step_key() or list(self._step_keys.values()).count(key) > 1:
            self.fail(f"the key of a step has changed, or is that of another: {result}")
        return result

    def on_step_end(self, number: int, step: int, result: str) -> None:
        if self.results.get((number, step)) != result:
            self.fail(f"a job continues with a result that is not committed: {result}")

    def branch_by_clock(self, number: int) -> str:
        now_s = self.simulation.loop.time()
        return "early" if now_s < self._deadlines_s.setdefault(number, now_s + DEADLINE_S) else "late"

    async def on_branch(self, number: int, branch: str) -> None:
        saved, attempt = self._branches.get(number, (branch, 0))
        if saved != branch and attempt <= zc.current_job().attempt:
            self.fail(f"job {number} runs steps of two branches")

    def on_branch_saved(self, number: int, branch: str) -> None:
        self._branches.setdefault(number, (branch, zc.current_job().attempt))

    def on_confirmed(self, payment: Note) -> None:
        if payment not in self.notes[payment.number]:
            self.fail(f"a confirmed call has not taken effect: {payment}")

    def on_sleep(self, number: int, step: int) -> None:
        self._asleep_s.setdefault((number, step), self.simulation.loop.time())

    def on_wake(self, number: int, step: int, sleep_s: float) -> None:
        self.count("woken")
        if self.simulation.loop.time() + CLOCK_ERROR_S + self.skew_s < self._asleep_s[number, step] + sleep_s:
            self.fail(f"the sleep of job {number}, step {step} is cut short")


class Builder(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 1.0
    job_ids: dict[int, str] = {}
    notes: zc.Log[str]

    @zc.call
    def begin(self, plan: Plan) -> str:
        if plan.number not in self.job_ids:
            self.job_ids[plan.number] = self.build.start(plan)
            self.notes.append(str(Note("begun", plan.number)))
        if plan.fate == "void":
            raise Declined("after the start of the job")
        if plan.fate == "declined":
            self.notes.append(str(Note("declined", plan.number)))
            raise zc.Refusal(zc.UsageError("after the start of the job"))
        return self.job_ids[plan.number]

    @zc.call
    def job_id(self, number: int) -> str | None:
        return self.job_ids.get(number)

    @zc.call
    def abandon(self, number: int) -> None:
        if any(job.id == self.job_ids.get(number) for job in self.build.unfinished()):
            self.build.cancel(self.job_ids[number])
            self.notes.append(str(Note("cancelled", number)))

    @zc.call
    def write(self, note: str, stamp: object = 0) -> None:
        self.notes.append(note)

    @zc.call(raises=Declined)
    async def write_and_refuse(self, note: str) -> None:
        self.notes.append(note)
        await asyncio.sleep(0.001)  # a commit must not take the half of a change
        raise Declined

    @zc.cast
    def stream(self, note: str) -> None:
        self.notes.append(note)

    @zc.job
    async def build(builder: Builder, plan: Plan) -> int:
        witness, number, attempt = Witness.current, plan.number, zc.current_job().attempt
        witness.on_attempt(number, attempt)

        receipts: dict[int, str] = {}  # which the sequential steps fill
        if witness.has_branches:
            branch = witness.branch_by_clock(number)
            await zc.step(branch, witness.on_branch, number, branch)
            witness.on_branch_saved(number, branch)

        async def execute(index: int, step: Step, receipts: dict[int, str]) -> str:
            result = witness.on_execution(number, index)
            receipts[index] = result.upper()  # the witness would take the result itself for a saved one
            await perform(builder, step, Note("paid", number, index), result)
            return result

        async def run_step(index: int, step: Step) -> None:
            is_flaky = step.kind in ("flaky", *REPEATING)
            filled = {} if step.kind == "pair" else receipts
            try:
                result = await zc.step(f"step {index}", execute, index, step, filled, retries=int(is_flaky))
            except Declined as error:
                result = str(error)
            except zc.KeyReused:
                witness.fail(f"job {number} gets KeyReused from step {index}, and may undo a payment")
                raise
            witness.on_step_end(number, index, result)
            if filled.get(index) != result.upper():
                witness.fail(f"job {number} has lost the change that step {index} has made to its argument")

        for index, step in enumerate(plan.steps):
            if step.kind == "sleep":
                witness.on_sleep(number, index)
                await zc.sleep(f"step {index}", step.takes_s)
                witness.on_wake(number, index, step.takes_s)
            elif step.kind == "pair":
                await asyncio.gather(run_step(index, step), run_step(100 + index, step))
            else:
                await run_step(index, step)
            if (number + index) % 2:
                await builder.write(str(Note("between", number, index, attempt)))
        if plan.fate == "raises":
            raise Declined(f"job {number}")
        return number


BUILDERS = zc.Workers(Builder)


async def perform(builder: Builder, step: Step, payment: Note, result: str) -> None:
    """Do the work of a step. It takes time after its payment, so that faults come between that and the commit."""
    if step.kind in REPEATING:
        await pay_repeatedly(step, payment, result)
    elif step.kind == "refused call":
        with suppress(Declined):
            await BUILDERS[step.payee].write_and_refuse(str(payment._replace(what="declined")))
    elif step.kind in PAYING:
        write = builder.write if step.kind == "call own" else BUILDERS[step.payee].write
        await (write.enqueue if step.kind == "enqueue" else write)(str(payment))
    for _ in range(3):
        if step.kind == "stream":
            builder.stream(str(payment._replace(what="token", attempt=zc.current_job().attempt)))
        await asyncio.sleep(step.takes_s / 3)
    if step.kind == "raise":
        raise Declined(result)
    if step.kind in ("flaky", *REPEATING) and not zc.current_job().retry:
        raise ConnectionError("the first try fails")


async def pay_repeatedly(step: Step, payment: Note, result: str) -> None:
    """Make the call of one of the REPEATING steps. Odd jobs choose its key themselves."""
    write, is_retry = BUILDERS[step.payee].write, zc.current_job().retry
    if payment.number % 2:
        write = write.once(zc.step_key())
    if step.kind == "rewritten":
        await (write(stamp=1.0, note=str(payment)) if is_retry else write(str(payment), 1))
    elif step.kind == "stamped":
        await write(str(payment), result.upper())  # the witness would take the result in a hold for a saved one
    else:
        payment = payment._replace(step=payment.step + SECOND_PAYMENT * is_retry)
        await write(str(payment))
    Witness.current.on_confirmed(payment)
