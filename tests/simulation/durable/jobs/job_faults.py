"""Jobs under the faults of ``check_faults``. The workers are in job_workers.py.

At all times: a job runs only after the commit of its handler. A step is recorded once, and does not run again after
that. Its payment to a worker counts once. No attempt writes after a later one, or after a cancel. No sleep ends early.
A confirmed call has taken effect, and a refused one has not. A step that repeats a key with other arguments holds its
job, on which an operator decides. An equal call holds no job, and no job gets KeyReused.
A job has what its steps have changed in their arguments. No job runs steps of two branches: one that branches on the
clock may be held instead, and is then cancelled. No other job is held for its path or its arguments.
After the last heal, without any call: every job that was committed has ended, and its steps' rows, its processes and
its alarms are gone; a failed one keeps its rows. Its outcome is the planned one, which its waiters were told.

``python -m tests.simulation.durable.jobs.job_faults 17`` runs one seed, and prints its trace.
With ``200 5000`` it runs that range.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.simulation.durable.jobs.job_workers import (
    BUILDERS,
    KIND,
    PAYING,
    RESULT,
    SECOND_PAYMENT,
    Builder,
    Note,
    Plan,
    Step,
    Witness,
)
from zmqcluster.durable.jobs.record import ENDED, FAILED, records_in
from zmqcluster.durable.jobs.unstarted import REPAIR
from zmqcluster.stores.store import Change
from zmqcluster.testing import FaultRun

KEYS = [f"builder {number}" for number in range(3)]
KINDS = [*PAYING, "plain", "stream", "stream", "flaky", "raise", "refused call", "sleep", "sleep", "pair"]
DECISIONS = {"stamped": "accept", "next payment": "retry"}  # by the kind of the held step
HELD_CALL = re.compile(r"of job (\d+), step (\d+), attempt 0;")  # in the problem of a job
TAKES_S = (0.0, 0.05, 0.5, 3.0)
AWAKE_S_MAX = 2.0  # instead of a minute, so that the longest sleeps here are alarms
FATES = {"returns": 0.75, "raises": 0.1, "void": 0.075, "declined": 0.075}
JOBS_MAX = 8  # in a run
INLINE_BYTES = (1_000, 0, 300)  # by seed: all rows of a job are inline, none, or its first ones
SETTLE_S_MAX = 60.0
POLL_S = 0.25


class Jobs(Witness):
    children = (BUILDERS,)

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        super().__init__(run, stack)
        inline_bytes = INLINE_BYTES[self.simulation.seed % len(INLINE_BYTES)]
        stack.enter_context(patch("zmqcluster.durable.jobs.waits.AWAKE_S_MAX", AWAKE_S_MAX))
        stack.enter_context(patch("zmqcluster.durable.jobs.steps.AWAKE_S_MAX", AWAKE_S_MAX))
        stack.enter_context(patch("zmqcluster.durable.jobs.record.INLINE_BYTES_MAX", inline_bytes))
        self.acknowledged: set[int] = set()
        self.plans: dict[int, Plan] = {}
        self.told: list[tuple[int, str]] = []  # the outcomes that waiters got, with the number of the job
        self._holds: set[tuple[str, int]] = set()  # the id and the attempt of each job that was held
        self._decisions: asyncio.Queue[tuple[str, str, str, int]] = asyncio.Queue()

    async def scenario(self) -> None:
        zc.spawn(self._operate)
        await super().scenario()

    async def invariant(self) -> None:
        await self.wait_for_none(self._under_way, SETTLE_S_MAX)
        await self._compare_outcomes()
        self.check()

    # --- the operator

    def _on_state(self, change: Change) -> None:
        super()._on_state(change)
        for job_id, record in records_in(change.state).items():
            if record.status != "waiting" or (job_id, record.attempt) in self._holds:
                continue
            self._holds.add((job_id, record.attempt))
            if record.reused_key is None:
                self._on_held(change.key.name, job_id, record.problem)
                continue
            number, index = map(int, HELD_CALL.findall(record.problem)[0])
            decision = DECISIONS.get(self.plans[number].steps[index % SECOND_PAYMENT].kind)
            if decision is None:
                self.fail(f"an equal call has held its job: {record.problem}")
            else:
                self.count(decision, f": job {number}, step {index}")
                self._decisions.put_nowait((change.key.name, decision, job_id, record.attempt))

    def _on_held(self, key: str, job_id: str, problem: str) -> None:
        self.fail(f"a correct job is held: {problem}")

    async def _operate(self) -> None:
        while True:
            zc.spawn(self._decide, *await self._decisions.get())

    async def _decide(self, key: str, decision: str, job_id: str, attempt: int) -> None:
        """Name the attempt, as the command ``jobs`` does, so that a repetition decides on no later call."""
        repair = partial(getattr(BUILDERS[key], REPAIR), decision, job_id, attempt=attempt)
        while not await self.attempt(f"{decision} {job_id}", repair):
            await asyncio.sleep(POLL_S)

    # --- callers

    def call_some(self) -> None:
        for _ in range(self.chance.randint(1, 2) if self.awake else 0):
            node = self.chance.choice(self.awake)
            if self.plans and self.chance.random() < 0.15:
                plan = self.plans[self.chance.randint(max(1, len(self.plans) - 2), len(self.plans))]
                self.simulation.spawn(node, self.attempt, f"cancel {plan.number}", self._cancel, plan)
            elif len(self.plans) < JOBS_MAX:
                plan = self._new_plan()
                self.simulation.spawn(node, self.attempt, str(plan), self._begin, plan)
            else:
                self.read_on(node)

    def call_through_stop(self, node: str) -> None:
        for key in KEYS:
            self.simulation.spawn(node, self.attempt, f"visit {key}", BUILDERS[key].job_id.within(0.8), 0)

    def read_on(self, node: str) -> None:
        """A call starts a second instance of a worker whose node is unreachable."""
        self.simulation.spawn(node, self.attempt, "visit", BUILDERS[self.chance.choice(KEYS)].job_id, 0)

    def _new_plan(self) -> Plan:
        choice, number = self.chance.choice, len(self.plans) + 1
        steps = [Step(choice(KINDS), choice(TAKES_S), choice(KEYS)) for _ in range(self.chance.randint(1, 4))]
        (fate,) = self.chance.choices(list(FATES), list(FATES.values()))
        self.plans[number] = Plan(number, choice(KEYS), steps, fate)
        return self.plans[number]

    async def _begin(self, plan: Plan) -> None:
        job_id = await BUILDERS[plan.key].begin(plan)
        self.acknowledged.add(plan.number)
        if plan.number % 2:  # the others must resume without a waiter, whose calls start the worker
            self.told.append((plan.number, await outcome_of(plan, job_id)))

    async def _cancel(self, plan: Plan) -> None:
        await BUILDERS[plan.key].abandon(plan.number)

    async def _compare_outcomes(self) -> None:
        for number, plan in self.plans.items():
            job_id = await BUILDERS[plan.key].job_id(number)
            if job_id is None:
                if number in self.acknowledged or self.attempts[number]:
                    self.problems.append(f"job {number} was acknowledged or has run, and its worker does not know it")
                continue
            told = {await outcome_of(plan, job_id), *(outcome for each, outcome in self.told if each == number)}
            planned = f"returned {number}" if plan.fate == "returns" else f"raised Declined: job {number}"
            is_cancelled = self.has("cancelled", number)
            if plan.fate in ("void", "declined") or told != {"cancelled" if is_cancelled else planned}:
                self.problems.append(f"job {number} has a wrong outcome: {sorted(told)}")
            elif not is_cancelled:
                self.problems += self._missing(plan)

    # --- checks

    def _missing(self, plan: Plan) -> Iterator[str]:
        for index, step in enumerate(plan.steps):
            if step.kind != "sleep" and (plan.number, index) not in self.results:
                yield f"job {plan.number} has ended without a record of step {index}"
            if step.kind in PAYING and Note("paid", plan.number, index) not in self.notes[plan.number]:
                yield f"job {plan.number} has ended without the payment of step {index}"
            second = Note("paid", plan.number, index + SECOND_PAYMENT)
            if step.kind == "next payment" and second not in self.notes[plan.number]:
                yield f"job {plan.number} has ended without the second payment of step {index}"

    def _under_way(self) -> list[str]:
        store, simulation = self.store, self.simulation
        rows = [row for key, life in store.row_table.lives() for row in store.row_table.rows_of(key, life)]
        rows = [row for row in rows if row.collection != ENDED]  # an outcome stays, and has the last error of a step
        failed = tuple(row.key for row in rows if row.collection == FAILED)
        schedulers = [simulation.node(name).scheduler for name in simulation.running]
        pids = {pid for scheduler in schedulers for pid in scheduler.pids()}
        awake = simulation.pids_by_id(Builder, lambda builder: builder._saved.key)
        return [
            *(f"a row is left: {row}" for row in rows if RESULT.search(row.value) and not row.key.startswith(failed)),
            *(f"a process is left: job and attempt {job}" for job, pid in self.running.items() if pid in pids),
            *(f"an alarm is left: {key.name}" for key in store.alarms if key.kind == KIND),
            *(f"a letter is left: {letter}" for letter in store.mail_table.letters()),
            *(f"a worker does not sleep: {key}" for key in awake),
        ]


class BranchingJobs(Jobs):
    has_branches = True

    def _on_held(self, key: str, job_id: str, problem: str) -> None:
        if "would begin 'late' without its saved step 'early'" not in problem:
            super()._on_held(key, job_id, problem)
        self.count("held for its path", f": {job_id}")
        self._decisions.put_nowait((key, "cancel", job_id, 0))

    async def _decide(self, key: str, decision: str, job_id: str, attempt: int) -> None:
        if decision != "cancel":
            await super()._decide(key, decision, job_id, attempt)
            return

        async def cancel() -> None:
            for plan in list(self.plans.values()):
                if plan.key == key and await BUILDERS[key].job_id(plan.number) == job_id:
                    await self._cancel(plan)

        while not await self.attempt(f"cancel {job_id}", cancel):
            await asyncio.sleep(POLL_S)


async def outcome_of(plan: Plan, job_id: str) -> str:
    try:
        return f"returned {await BUILDERS[plan.key].build.result(job_id)}"
    except zc.JobFailed as error:
        return f"raised {error.error_type.rpartition('.')[2]}: {error.text}"
    except zc.JobCancelled:
        return "cancelled"
    except zc.NoSuchJob:
        return "unknown"


if __name__ == "__main__":
    run_command(Jobs.run_seed)
