"""Campaign of limits: jobs are started, cancelled and forgotten under faults, deploys and restores.

At each commit, a limit has no more holders than it allows, each job that has a permit is one of them, and each holder
has a job, or a release on its way. No period has more grants or tries than the rate. In an ordered limit, nobody
passes a job that keeps its turn. After the faults, the jobs end without a pause, and leave no row. The limit's audit
could hide a leak or a lost wake-up, so it runs only in the seeds that forget workers.

    python -m tests.simulation.durable.jobs.limit_faults SEED | FIRST END
"""

from __future__ import annotations

import asyncio
import copy
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any
from unittest.mock import patch

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.simulation.durable.jobs.limited_jobs import KIND, LIMITS, SETTINGS, SHAPES, Provider, steps_of, tasks
from tests.simulation.durable.workload import Workload
from zmqcluster.durable.jobs.record import WHOLE_JOB, JobRecord, Permit, records_in
from zmqcluster.durable.jobs.steps import STEPS
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.durable.limits.protocol import PermitRequest, request_of
from zmqcluster.durable.limits.server import LimitServer
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.rows.stored_format import decode_value
from zmqcluster.stores.backup import Restore
from zmqcluster.stores.row_store import StoredRow
from zmqcluster.stores.store import Key, Saved
from zmqcluster.testing import FaultRun, note
from zmqcluster.testing.scenario_run import CALLER
from zmqcluster.testing.simulated_store import Commit

KEYS = [f"task {number}" for number in range(5)]
ROUNDS_COUNT = 10
STALLED_S = 45.0  # outlasts a call that gets no reply
NOTHING = "", Saved(0, 0, None)
CONSTANTS = {  # so that a sleep ends its attempt, and the steps of a ``gather`` take turns to ask
    "durable.jobs.waits.AWAKE_S_MAX": 1.2,
    "durable.limits.permits.ASKED_MAX": 2,
}


async def _ignore_alarm(server: LimitServer, message: Any, handle_info: Any = LimitServer.handle_info) -> None:
    if not isinstance(message, zc.Alarm):
        await handle_info(server, message)


def restored_revision(store: Any) -> int:
    """Return the revision that a restore gives each row, by the virtual clock."""
    with patch("zmqcluster.stores.backup.now_ms", lambda: int(zc.now().timestamp() * 1000)):
        revision_max = max(saved.revision for _, saved in store.rows.values())
        return Restore.after(store, (revision_max, 0), may_replace=True).revision


class Limits(Workload):
    children = (*LIMITS[::2], tasks, *LIMITS[1::2])

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        super().__init__(run, stack)
        self._run, self._now_s = run, self.simulation.loop.time
        self._event = ("", "forget", "deploy", "restore")[self.simulation.seed % 4]
        self._groups = "XXXY" if self.simulation.seed % 3 == 2 else "xxyz"
        self._turns: dict[tuple[str, str], tuple[str, str]] = {}  # by limit and group: the job and the step
        self._grants: set[tuple[str, int]] = set()
        self._used: set[tuple[str, int]] = set()
        self._windows: defaultdict[str, list[tuple[float, float]]] = defaultdict(list)
        self._forgotten: set[str] = set()
        self._jobs: dict[Key, dict[str, JobRecord]] = {}
        self._backups: list[Any] = []
        self._progress_s = 0.0
        stack.enter_context(patch.object(Provider, "serve", self._serve, create=True))
        for name, value in CONSTANTS.items():
            stack.enter_context(patch(f"zmqcluster.{name}", value))
        if self._event != "forget":
            stack.enter_context(patch.object(LimitServer, "handle_info", _ignore_alarm))

    async def scenario(self) -> None:
        for _ in range(ROUNDS_COUNT):
            self.call_some()
            await self._pause()
        if self._event == "forget":
            await self._forget_a_busy_worker()
        elif self._event == "deploy":
            await self._deploy()
        elif self._event == "restore" and self._backups:
            self._restore(*self.chance.choice(self._backups))
        while any(self._jobs.values()) or any(map(self._rows_of, SETTINGS)):
            if self.faults.active:
                self._progress_s = self._now_s()
            assert self._now_s() < self._progress_s + STALLED_S, f"stalled: {self._describe()}"
            await asyncio.sleep(0.25)
        self.store.loss_share = 0.0

    async def invariant(self) -> None:
        await self.wait_for_none(lambda: [f"left: {row}" for name in SETTINGS for row in self._rows_of(name)], 30)
        assert not self.store.mail_table.letters()
        for limit in LIMITS:
            status = await limit.status()
            assert (status.holders, status.backlog) == (0, 0)
        async for key, job in tasks.jobs(status="failed"):
            assert job.error_type == "LookupError", (key, job)

    # --- the callers, the provider and the operator

    def call_some(self) -> None:
        self.simulation.at(self.chance.choice([*self.awake, CALLER]), lambda: zc.spawn(self._call))

    async def _call(self) -> None:
        choice = self.chance.choice
        key, arguments = choice(KEYS), (choice(list(SHAPES)), choice(self._groups), choice([0, 0.3, 1.5]))
        start = choice([tasks[key].plain, tasks[key].whole]).start
        if await self.attempt(f"start {key} {arguments}", start, *arguments):
            self.counts["start"] += 1
        await asyncio.sleep(self.chance.uniform(0, 3))
        if (draw := self.chance.random()) < 0.35:
            if await self.attempt(f"cancel {key}", tasks[key].cancel_all, draw < 0.2):
                self.counts["cancel"] += 1
        elif draw < 0.55 and self._event == "forget":
            await self._forget(key)

    async def _forget(self, key: str) -> None:
        self._forgotten.add(key)
        if await self.attempt(f"forget {key}", zc.forget, KIND, key):
            self.counts["forget"] += 1

    async def _forget_a_busy_worker(self) -> None:
        """Few of the callers get that far: a fault or the end of the run comes first, or their node has no store."""
        count_before = self.counts["forget"]
        while self.counts["forget"] == count_before:
            busy = sorted(key.name for key, each in self._jobs.items() if each)
            if self.awake:
                forget = partial(zc.spawn, self._forget, self.chance.choice(busy or KEYS))
                self.simulation.at(self.chance.choice(self.awake), forget)
            await asyncio.sleep(1.0)

    async def _serve(self, name: str, group: str, duration_s: float, cost: int) -> None:
        step, own = STEP.get(), STEPS.get()
        assert step is not None and own is not None
        note(f"try {name!r} of {own.attempt.id}")
        job = self._jobs.get(own.attempt.key, {}).get(own.attempt.id)
        if job is not None and job.attempt == own.attempt.number and self._is_current(own.attempt.key):
            self._check_try(job, name, is_limited=cost > 0)
        self._count_in_window("tries", steps_of(group).name, cost)
        await asyncio.sleep(duration_s)
        if name.startswith("flaky") and step.retry < 2:
            raise ConnectionError

    def _check_try(self, job: JobRecord, name: str, *, is_limited: bool) -> None:
        granted = {step: each[1:3] for step, each in job.permits.items() if each.status == "granted"}
        if (is_limited and name not in granted) or (job.name == "whole" and WHOLE_JOB not in granted):
            self.problems.append(f"{name!r} runs without a permit: {job}")
        elif granted.get(name) in self._used:
            self.problems.append(f"{name!r} uses a grant again: {job}")
        elif is_limited:
            self._used.add(granted[name])

    def _is_current(self, key: Key) -> bool:
        """After a restore, the old instance of a worker runs until its next commit."""
        return self.store.rows[key][0] != "restore"

    async def _deploy(self) -> None:
        simulation = self.simulation
        for host in self._hosts:
            if host in simulation.running:
                node = simulation.node(host)
                simulation.stop(host, wait=False)
                while host in simulation.running and simulation.node(host) is node:
                    await asyncio.sleep(0.05)
            if host not in simulation.running:
                self._run.start_node(host)
            await asyncio.sleep(0.5)
        self.count("deploy")

    def _restore(self, rows: dict[Key, tuple[str, Saved]], tables: Any) -> None:
        """As ``restore --replace`` beside running nodes. It also takes back what the rate has counted."""
        store = self.store
        revision = restored_revision(store)
        for key in store.rows:
            store.rows[key] = "restore", rows.get(key, NOTHING)[1]._replace(revision=revision)
        store.alarms, store.row_table, store.mail_table, store.entry_table = tables
        self._read_jobs(store.rows)
        self._windows.clear()
        self._used.clear()
        self._turns.clear()
        self.count("restore")

    # --- checks

    def on_commit(self, commit: Commit) -> None:
        store = self.store
        self._read_jobs(each.key for each in commit.changes)
        for name in SETTINGS:
            self.problems += self._violations(name)
        if self._event == "restore" and len(self._backups) < 3 and self.chance.random() < 0.05:
            tables = store.alarms, store.row_table, store.mail_table, store.entry_table
            self._backups.append((dict(store.rows), copy.deepcopy(tables)))

    def _read_jobs(self, keys: Iterable[Key]) -> None:
        for key in (each for each in keys if each.kind == KIND):
            self._jobs[key], self._progress_s = records_in(self.store.rows.get(key, NOTHING)[1].state), self._now_s()

    def _violations(self, limit: str) -> Iterator[str]:
        holders, permits = self._holders_of(limit), self._permits_of(limit)
        fullest = max(Counter(each.group for each in holders).values(), default=0)
        if len(holders) > SETTINGS[limit]["running"] or fullest > SETTINGS[limit]["running_per_group"]:
            yield f"too many holders of {limit}: {holders}"
        for ticket in permits.keys() - {each.ticket for each in holders}:
            if permits[ticket].status != "asked":
                yield f"the limit does not count {permits[ticket]}"
        for permit in permits.values():  # a grant that finds no job returns to the rate
            if permit.status == "granted" and (grant := (permit.ticket, permit.number)) not in self._grants:
                self._grants.add(grant)
                self.counts["renewal"] += permit.number > 0
                self._count_in_window("grants", limit, permit.cost)
        if SETTINGS[limit].get("ordered"):
            yield from self._passed_turns(limit, holders)
        for holder in holders:
            is_gone = holder.ticket not in permits and holder.key not in self._forgotten
            if is_gone and not any(holder.ticket.encode() in each.body for each in self.store.mail_table.letters()):
                yield f"a permit has leaked: {holder}"

    def _passed_turns(self, limit: str, holders: list[PermitRequest]) -> Iterator[str]:
        """The last holder of a group must have let go of its turn before another one gets a permit."""
        records = {job_id: job for each in self._jobs.values() for job_id, job in each.items()}
        for (name, group), (job_id, step) in list(self._turns.items()):
            job = records.get(job_id)
            if name == limit and (job is None or step not in (*job.permits, *job.reservations)):
                del self._turns[name, group]
        for holder in holders:
            job = records.get(holder.job_id)
            permit = None if job is None else job.permit(holder.step)
            if permit is not None and permit.ticket == holder.ticket:
                own = holder.job_id, holder.step
                if self._turns.setdefault((limit, holder.group), own) != own:
                    yield f"{holder} has passed the turn of {self._turns[limit, holder.group]}"
        self.counts["kept turn"] += any(job.reservations for job in records.values())

    def _count_in_window(self, what: str, limit: str, cost: float) -> None:
        """A limit that moves to a node whose clock is ahead takes that much of its period to be over."""
        (count, period_s), window = SETTINGS[limit]["rate"], self._windows[f"{what} of {limit}"]
        window[:] = [each for each in window if each[0] > self._now_s() - period_s + self.skew_s]
        window.append((self._now_s(), cost))
        self.counts[what] += 1
        if sum(each[1] for each in window) > count:
            self.problems.append(f"the {what} of {limit} exceed the rate: {window}")

    def _holders_of(self, limit: str) -> list[PermitRequest]:
        return [request_of(decode_value(row.value)[0]) for row in self._rows_of(limit) if row.collection == "holders"]

    def _permits_of(self, limit: str) -> dict[str, Permit]:
        saved = (record for each in self._jobs.values() for record in each.values())
        return {each.ticket: each for job in saved for each in job.permits.values() if each.limit == limit}

    def _rows_of(self, limit: str) -> list[StoredRow]:
        table, key = self.store.row_table, key_of_limit(limit)
        return [row for each, life in table.lives() if each == key for row in table.rows_of(key, life)]

    def _describe(self) -> str:
        unfinished = [(key.name, job) for key, each in self._jobs.items() for job in each.values()]
        rows = [(row.collection, decode_value(row.value)) for name in SETTINGS for row in self._rows_of(name)]
        return f"{unfinished}, {rows}"


if __name__ == "__main__":
    run_command(Limits.run_seed)
