"""The campaign of jobs with an operator, who acts on purpose. The program is in operated_jobs.py.

The operator scales out and in, renames the limits, cancels and retries, and deploys a bad release and rolls it back,
with nodes up or all down. Steps take from milliseconds to an hour.

Safety: a cancelled job that was not running begins no step. Only a stop, a kill or its own cancellation interrupts a
step. No finished step runs again, limits and their order hold, and each job has the planned outcome.
Progress: no job waits for long beside a free slot. After a rollback the backlog drains in twice its normal time. The
dashboard's headline counts the failed jobs, says "All is well" at the end, and never while jobs are stuck.
A slot without a running step counts as free, with one exception: see ``Ledger.keeping``.

``python -m tests.simulation.durable.jobs.job_operator 17`` runs one seed, and prints its trace.
With ``0 500`` it runs that range.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command, simulated
from tests.simulation.durable.jobs.operated_jobs import KIND, SLOTS, Job, Ledger, build_release
from zmqcluster.core import current_scheduler
from zmqcluster.durable.jobs import pool
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.jobs.unstarted import cancel_unstarted, find_letter, unstarted_work
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.tools.commands.workers import repair_letters
from zmqcluster.tools.dashboard import watch

ACTIONS = ("scale_out", "scale_in", "cancel", "cancel_all", "retry", "rename_limits", "hold_jobs", "crash_loop")
FURTHER_ACTIONS_COUNT = 2
# Few timers make virtual hours cheap.
TIMING = replace(zc.Timing.of(10_000, beats_lost=3, delay_ms=5_000), tick_ms=5_000)
TENANTS = [f"tenant-{number}" for number in range(6)]
SHORT_STEPS_S = (0.002, 0.05, 1.0, 5.0, 20.0)
LONG_STEPS_S = (90.0, 300.0, 700.0, 700.0, 3_600.0)
PAUSES_S = (0.01, 1.0, 10.0, 70.0)
POLL_S = 2.0
CALL_S_MAX = 60.0
LETTER_S_MAX = 20.0  # until a running job notices a command
IDLE_S_MAX = 40.0  # beside a free slot; a start, the scan for due work and a renamed limit each take up to 10 s
UNSHOWN_S_MAX = 360.0  # a job that is stuck for longer is in the headline; the pause after a loss is up to 300 s
LOOK_S = 120.0  # between two looks at the headline


class Operator:
    """The actions of one run, and the checks of progress, which are made whenever the operator waits."""

    def __init__(self, simulation: Simulation, store: SimulatedStore) -> None:
        self.simulation = simulation
        self.store = store
        self.chance = simulation.chance
        self.ledger = Ledger(simulation)
        self.version = 1
        self.release = build_release(self.ledger, self.version)
        self._digest = "good"  # of the code that nodes start with
        self._digests: dict[str, str] = {}  # by the full name of a node
        self._idle_since_s: dict[Job, float] = {}
        self._is_in_incident = False  # from a bad release until its backlog has drained
        self._next_look_s = 0.0

    def run(self) -> None:
        """The first action goes by the seed, so that consecutive seeds have them all."""
        for name in self.simulation.names[: self.chance.randint(1, 2)]:
            self._start(name)
        self._wait(15)
        first = ACTIONS[self.simulation.seed % len(ACTIONS)]
        for action in [first, *self.chance.sample(ACTIONS[:6], FURTHER_ACTIONS_COUNT)]:
            self._note(action)
            getattr(self, action)()
            self._pause()
        self._drain()
        self._retry_failed()
        self._drain()
        self._check_end()

    # --- actions

    def scale_out(self) -> None:
        if len(self.simulation.running) == len(self.simulation.names):
            self._stop(self._any_node())
        busy = self._submit_long()
        self._start(next(name for name in self.simulation.names if name not in self.simulation.running))
        self._wait(10)
        self._submit_burst(busy)
        self._wait(2 * IDLE_S_MAX)

    def scale_in(self) -> None:
        if len(self.simulation.running) == 1:
            self.scale_out()
        self._submit_burst(self._submit_long())
        self._stop(self._any_node())

    def cancel(self) -> None:
        self._submit_some()
        jobs = [job for job in self.ledger.open() if self.chance.random() < 0.4]
        with self._up_or_down():
            for job in jobs:
                if job.is_open:
                    self._cancel(job)

    def cancel_all(self) -> None:
        """Cancel the jobs of one method of one tenant, of which one is delayed."""
        self._submit_some()
        delayed = Job(self.chance.choice(TENANTS), self.chance.choice(["remind", "export"]), [1.0], delay_s=90.0)
        self._submit(delayed)
        jobs = [job for job in self.ledger.open() if job.tenant == delayed.tenant and job.method == delayed.method]
        for job in jobs:
            job.is_cancelled = True
        self._call(delayed, lambda method: method.cancel())
        for job in jobs:
            job.forbidden_s = self.ledger.now_s

    def retry(self) -> None:
        for method in ("export", "convert", "remind"):
            self._submit(Job(self.chance.choice(TENANTS), method, self._short_steps(), is_declined=True))
        self._submit_some()
        self._wait(60)
        self._retry_failed()

    def rename_limits(self) -> None:
        self._submit_some()
        self._submit_syncs(6)
        self.version += 1
        self.ledger.limit_names_count += 1
        self._deploy()
        self._submit_syncs(2)

    def hold_jobs(self) -> None:
        """Deploy a release that cannot run the waiting jobs, and roll it back."""
        normal_s = self._submit_backlog()
        self._deploy(self.chance.choice(["no limits", "new parameter"]))
        self._wait(self.chance.choice([30, 600, 1_500]))
        self._roll_back(normal_s)

    def crash_loop(self) -> None:
        """Deploy a release that kills its nodes, for a reason that is no job, and roll it back."""
        normal_s = self._submit_backlog()
        self._digest = "bad"
        self._deploy()
        for _ in range(self.chance.choice([30, 8, 45])):
            self.simulation.run_ms(40_000)
            for name in self.simulation.running:
                self._kill(name)
                self._start(name)
        self._roll_back(normal_s)

    def _roll_back(self, normal_s: float) -> None:
        self._note("rollback")
        self._digest = "good"
        self._deploy()
        self._idle_since_s.clear()
        began_s = self.ledger.now_s
        self._submit_syncs(2)
        while self.ledger.open() and self.ledger.now_s < began_s + 2 * normal_s:
            self._wait(POLL_S)
        if self.ledger.open():
            self.ledger.report("the backlog crawls after a rollback", f"{len(self.ledger.open())} jobs are left")
            self._drain()
        self._is_in_incident = False

    # --- nodes

    def _any_node(self) -> str:
        return self.chance.choice(self.simulation.responsive)

    def running_release(self) -> SimpleNamespace:
        """Stand in for the digest of the calling node's files, which all simulated nodes share."""
        return SimpleNamespace(digest=self._digests[current_scheduler().node])

    def _start(self, name: str) -> None:
        self._digests[self.simulation.full_name(name)] = self._digest
        self.ledger.releases[name] = self.release
        self.simulation.start(name, self.release.main)

    def _stop(self, *names: str) -> None:
        for name in names:
            self._note(f"stops {name}")
            self.ledger.stopping_since_s[name] = self.ledger.now_s
            self.simulation.stop(name, wait=False)
        deadline_s = self.ledger.now_s + 130
        while set(names) & set(self.simulation.running):
            assert self.ledger.now_s < deadline_s, f"{names} do not stop"
            self._wait(POLL_S)
        self.ledger.stopping_since_s.clear()

    def _kill(self, name: str) -> None:
        self.simulation.crash(name)
        self.ledger.on_kill(name)

    @contextmanager
    def _all_down(self) -> Iterator[None]:
        names = self.simulation.running
        if self.chance.random() < 0.7:
            self._stop(*names)
        else:
            for name in names:
                self._kill(name)
        yield
        self._wait(self.chance.choice([1, 200]))
        for name in names:
            self._start(name)
        self._wait(10)

    def _up_or_down(self) -> Any:
        return self.chance.choice([nullcontext, self._all_down])()

    def _deploy(self, defect: str = "") -> None:
        self.release = build_release(self.ledger, self.version, defect)
        if self.chance.random() < 0.5:
            with self._all_down():
                return
        for name in self.simulation.running:
            self._stop(name)
            self._start(name)
            self._wait(10)

    # --- jobs

    def _short_steps(self) -> list[float]:
        return self.chance.choices(SHORT_STEPS_S, k=self.chance.randint(1, 3))

    def _submit_some(self) -> None:
        for _ in range(12):
            job = Job(self.chance.choice(TENANTS), self.chance.choice(list(SLOTS)), self._short_steps())
            if job.method != "sync" and self.chance.random() < 0.2:
                job.delay_s = self.chance.choice([5.0, 150.0])
            elif job.method == "remind":
                job.sleep_s = self.chance.choice([8.0, 150.0])
            elif self.chance.random() < 0.3:
                job.steps_s.insert(0, LONG_STEPS_S[0])
            self._submit(job)
        self._pause()

    def _submit_long(self) -> list[str]:
        """Give some tenants a long step, and return them."""
        tenants = self.chance.sample(TENANTS, 2)
        step_s = self.chance.choice(LONG_STEPS_S)
        for tenant in tenants:
            self._submit(Job(tenant, self.chance.choice(["export", "convert", "remind"]), [step_s, 0.05]))
        self._pause()
        return tenants

    def _submit_burst(self, busy: list[str]) -> None:
        """The busy tenants ask for all slots of a limit, and then each tenant for one."""
        method = self.chance.choice(["export", "convert"])
        for tenant in busy * SLOTS["export"] + TENANTS:
            self._submit(Job(tenant, method, self._short_steps()))

    def _submit_syncs(self, count: int) -> None:
        for _ in range(count):
            self._submit(Job(TENANTS[0], "sync", [self.chance.choice([1.0, 45.0])]))

    def _submit_backlog(self) -> float:
        """Begin an incident in an idle cluster. Return the normal time of its backlog, which is that of the exports."""
        rounds_count, step_s = self.chance.choice([(1, 600.0), (2, 300.0), (4, 150.0)])
        for _ in range(rounds_count * SLOTS["export"]):
            self._submit(Job(self.chance.choice(TENANTS), "export", [step_s]))
        self._submit_syncs(6)
        self._is_in_incident = True
        return rounds_count * step_s

    def _submit(self, job: Job) -> None:
        job.number = len(self.ledger.jobs)
        job.ready_s = self.ledger.now_s + job.delay_s
        self.ledger.jobs.append(job)
        if job.delay_s:
            self._call(job, lambda method: method.start.enqueue.after(job.delay_s)(job.number))
            job.id = self._in_shell(self._id_of_letter(job))
        else:
            job.id = self._call(job, lambda method: method.start(job.number))
        self._note(f"has started {job}: {job.id}")

    async def _id_of_letter(self, job: Job) -> str:
        known = {each.id for each in self.ledger.jobs}
        letters = unstarted_work(self.store, KIND, self._now_ms(), job.tenant)
        (job_id,) = {each.job_id async for each in letters if each.status == "delayed"} - known
        return job_id

    def _cancel(self, job: Job) -> None:
        job.is_cancelled = True
        if self.simulation.running and self.chance.random() < 0.5:
            self._note(f"cancels {job} with a call")
            self._call(job, lambda method: method.cancel(job.id))
            job.forbidden_s = self.ledger.now_s
        else:
            self._note(f"cancels {job} in the store")
            self._in_shell(self._cancel_in_store(job))

    async def _cancel_in_store(self, job: Job) -> None:
        """Do what the command ``jobs --cancel`` does."""
        key = Key(KIND, job.tenant)
        letter = await find_letter(self.store, key, job.id)
        if letter is None or not await cancel_unstarted(self.store, letter, job.method, self._now_ms()):
            await self._send_repair(job, "cancel")
        (saved,) = await self.store.load([key])
        record = records_in(saved.state).get(job.id)
        job.forbidden_s = self.ledger.now_s
        if self.simulation.running and record is not None and record.status == "running":
            job.forbidden_s += LETTER_S_MAX

    def _retry_failed(self) -> None:
        failed = [job for job in self.ledger.jobs if job.has_failed and not job.is_cancelled]
        if not failed:
            return
        self._wait(POLL_S)
        self._look()
        with self._up_or_down():
            for job in failed:
                self._note(f"retries {job}")
                job.is_declined = False
                job.has_failed = False
                self._in_shell(self._send_repair(job, "retry"))
        self._wait(LETTER_S_MAX)

    async def _send_repair(self, job: Job, command: str) -> None:
        with patch.object(repair_letters.secrets, "randbits", self.chance.getrandbits):
            letters = repair_letters.RepairLetters(self.store, KIND)
        with patch.object(repair_letters, "now_ms", self._now_ms):
            await letters.commit([letters.make(Key(KIND, job.tenant), command, job.id, {})])
        await letters.close()

    def _call(self, job: Job, use: Callable[[Any], Awaitable[Any]]) -> Any:
        """Use the method of a job from any node."""
        name = self._any_node()
        tenants = self.ledger.releases[name].tenants
        return self.simulation.run_on(name, lambda: use(getattr(tenants[job.tenant], job.method)), 1_000 * CALL_S_MAX)

    def _in_shell(self, command: Any) -> Any:
        """Run a coroutine outside of all nodes."""
        task = self.simulation.loop.create_task(command)
        assert self.simulation.loop.run_for(task, 1_000 * CALL_S_MAX)
        return task.result()

    def _now_ms(self) -> int:
        return int(self.ledger.now_s * 1_000)

    def _note(self, event: str) -> None:
        self.simulation.trace.add("operator", event)

    # --- progress

    def _pause(self) -> None:
        self._wait(self.chance.choice(PAUSES_S))

    def _wait(self, seconds: float) -> None:
        polls_count = math.ceil(seconds / POLL_S)
        for _ in range(polls_count):
            self.simulation.run_ms(1_000 * seconds / polls_count)
            self._check_slots()
            if self._idle_for(UNSHOWN_S_MAX) and self.ledger.now_s > self._next_look_s:
                self._look()

    def _drain(self) -> None:
        """Wait for the open jobs, for longer than they would take one after the other."""
        work_s = sum(job.delay_s + job.sleep_s + sum(job.steps_s) for job in self.ledger.open())
        deadline_s = self.ledger.now_s + work_s + 600
        while self.ledger.open() and self.ledger.now_s < deadline_s:
            self._wait(POLL_S)
        for job in self.ledger.open():
            self.ledger.report("a job does not end", job)

    def _idle_for(self, seconds: float) -> list[Job]:
        return [job for job, since_s in self._idle_since_s.items() if self.ledger.now_s - since_s > seconds]

    def _check_slots(self) -> None:
        """Only a worker that finishes its steps on a stopping node may let its other jobs wait."""
        responsive = self.simulation.responsive
        if not responsive:
            self._idle_since_s.clear()
            return
        working = [job for job in self.ledger.jobs if job.is_working]
        stopping = {job.tenant for job in working if job.node not in responsive}
        idle = [job for job in self.ledger.startable() if job.tenant not in stopping]
        self._idle_since_s = {job: self._idle_since_s.get(job, self.ledger.now_s) for job in idle}
        if self._is_in_incident:
            return
        for job in self._idle_for(IDLE_S_MAX):
            if any(each.tenant == job.tenant for each in working):
                self.ledger.report("a busy tenant waits beside a free slot", job)
            else:
                self.ledger.report("an idle tenant waits beside a free slot", job)

    def _look(self) -> str:
        """Check the headline against what was true both before and after reading it, and return it."""
        stuck = self._idle_for(UNSHOWN_S_MAX)
        failed = [job for job in self.ledger.jobs if job.has_failed]
        headline = self.simulation.run_on(self._any_node(), read_headline, 1_000 * CALL_S_MAX)
        self._note(f"reads: {headline}")
        self._next_look_s = self.ledger.now_s + LOOK_S
        if "All is well" in headline and set(stuck) & set(self.ledger.startable()):
            self.ledger.report("the headline hides stuck jobs", stuck[0])
        is_certain = failed == [job for job in self.ledger.jobs if job.has_failed and not job.is_cancelled]
        count = "One job has failed" if len(failed) == 1 else f"{len(failed)} jobs have failed"
        if failed and is_certain and count not in headline:
            self.ledger.report("the headline miscounts failed jobs", f"{count}, but: {headline}")
        return headline

    def _check_end(self) -> None:
        last_due_s = max(job.ready_s for job in self.ledger.jobs)  # of the cancelled ones too
        self._wait(max(0.0, last_due_s - self.ledger.now_s) + 70)
        headline = self._look()
        if "All is well" not in headline and not any(job.has_failed for job in self.ledger.jobs):
            self.ledger.report("the headline raises a false alarm", headline)
        for job in self.ledger.jobs:
            allowed = {"done": job.is_done, "JobCancelled": job.is_cancelled, "JobFailed": job.has_failed}
            outcome = self._call(job, partial(outcome_of, job.id))
            if not allowed.get(outcome):
                self.ledger.report("a job has a wrong outcome", f"{job}: {outcome}")
        name = self._any_node()
        for limit in self.release.limits.values():
            status = self.simulation.run_on(name, limit.status)
            if status.holders or status.backlog:
                self.ledger.report("a permit or a request is left", f"{limit}: {status}")


async def read_headline() -> str:
    async with aclosing(watch.ClusterWatch(zc.node()).views(4)) as views:
        last = [view async for view in views][-1]
    return " ".join(map(str, last.sentences))


async def outcome_of(job_id: str, method: Any) -> str:
    try:
        async with asyncio.timeout(10):
            await method.result(job_id)
    except (zc.JobFailed, zc.JobCancelled, zc.NoSuchJob, TimeoutError) as error:
        return type(error).__name__
    return "done"


def problems_of(seed: int, *, prints: bool = False) -> list[str]:
    """Run a seed to its end, and return the first case of each problem."""
    store = SimulatedStore(seed, latency_s=0.005)
    with simulated(seed, 3, prints=prints, timing=TIMING, store=store) as simulation:
        operator = Operator(simulation, store)
        with patch.object(pool, "running_release", operator.running_release):
            operator.run()
        return [f"{problem}: {case}" for problem, case in operator.ledger.problems.items()]


def run_seed(seed: int, *, prints: bool = False) -> None:
    problems = problems_of(seed, prints=prints)
    assert not problems, "\n".join([*problems, f"replay: python -m tests.simulation.durable.jobs.job_operator {seed}"])


if __name__ == "__main__":
    run_command(run_seed)
