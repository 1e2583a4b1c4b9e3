"""The program of the campaign in job_operator.py: its releases, and the ledger in which its steps note what they do.

Each tenant has one worker, with four methods of jobs:

    export    the whole job runs under a limit
    convert   each step runs under another limit
    sync      the jobs of a tenant run in order
    remind    it has no limit, and sleeps before its steps
"""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import zmqcluster as zc
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import inspect

KIND = "operated tenants"
SLOTS = {"export": 6, "convert": 3, "sync": 3, "remind": math.inf}
WHOLE_JOB_METHODS = ("export", "sync")
SHUTDOWN_S = 48.0  # that steps get by default
COMMIT_S = 1.0  # the result of a step is stored within this time


@dataclass(eq=False)
class Job:
    """The plan of a job, and how far it has come. Times are those of the simulation."""

    tenant: str
    method: str
    steps_s: list[float]
    delay_s: float = 0.0  # of its start
    sleep_s: float = 0.0
    is_declined: bool = False  # its last step raises, until the operator has repaired the cause
    number: int = 0
    id: str = ""
    ready_s: float = math.inf  # from then on it needs only a slot
    node: str = ""  # of its last try
    is_working: bool = False
    finished: dict[int, float] = field(default_factory=dict)  # by step: when
    has_failed: bool = False
    is_cancelled: bool = False
    forbidden_s: float = math.inf  # from then on it must begin no step

    @property
    def is_done(self) -> bool:
        return len(self.finished) == len(self.steps_s)

    @property
    def is_open(self) -> bool:
        return not (self.is_done or self.has_failed or self.is_cancelled)

    def __str__(self) -> str:
        return f"{self.method} {self.number} of {self.tenant}"


class Ledger:
    """The jobs of a run, and the checks of safety, which each step makes."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.jobs: list[Job] = []
        self.problems: dict[str, str] = {}  # the first case of each
        self.releases: dict[str, Release] = {}  # by node
        self.stopping_since_s: dict[str, float] = {}  # by node
        self.limit_names_count = 1  # while a new name is rolled out, both limits grant permits

    @property
    def now_s(self) -> float:
        return self.simulation.loop.time()

    def report(self, problem: str, case: object) -> None:
        if problem not in self.problems:
            self.problems[problem] = f"{case}, at {self.now_s:.0f} s"
            self.simulation.trace.add("PROBLEM", f"{problem}: {case}")

    def open(self) -> list[Job]:
        return [job for job in self.jobs if job.is_open]

    def working(self, method: str) -> list[Job]:
        return [job for job in self.jobs if job.is_working and job.method == method]

    def has_turn(self, job: Job) -> bool:
        if job.method != "sync":
            return True
        earlier = self.jobs[: job.number]
        return not any(each.is_open for each in earlier if each.method == "sync" and each.tenant == job.tenant)

    def keeping(self, method: str) -> list[Job]:
        """Return the jobs that may keep the permit of a whole job unused.

        Each has begun a step, and its worker waits for another job's step on a node that is within its shutdown time.
        """
        if method not in WHOLE_JOB_METHODS:
            return []
        nodes = {node for node, since_s in self.stopping_since_s.items() if self.now_s - since_s <= SHUTDOWN_S}
        tenants = {job.tenant for job in self.jobs if job.is_working and job.node in nodes}
        begun = [job for job in self.open() if job.method == method and job.node and not job.is_working]
        return [job for job in begun if job.tenant in tenants]

    def startable(self) -> list[Job]:
        """Return the jobs that could begin a step now, because their limit has a free slot."""
        free = [method for method, count in SLOTS.items() if len(self.working(method) + self.keeping(method)) < count]
        ready = [job for job in self.open() if not job.is_working and job.ready_s <= self.now_s]
        return [job for job in ready if job.method in free and self.has_turn(job)]

    def on_kill(self, node: str) -> None:
        for job in self.jobs:
            if job.node == node:
                job.is_working = False
                for index, finished_s in job.finished.items():
                    if self.now_s - finished_s < COMMIT_S:
                        job.finished[index] = math.inf  # it may run again

    async def run_step(self, number: int, index: int) -> None:
        job = self.jobs[number]
        node = own_node()
        self.simulation.trace.add(node, f"{job} begins step {index} of {job.steps_s[index]} s")
        self._check_beginning(job, index)
        job.finished.pop(index, None)
        job.has_failed = False
        job.node = node
        job.is_working = True
        try:
            await asyncio.sleep(job.steps_s[index])
        except (asyncio.CancelledError, zc.ProcessExit):
            job.is_working = False
            self.simulation.trace.add(node, f"{job} is interrupted")
            if node in self.simulation.responsive and not job.is_cancelled:
                self.report("a healthy node interrupts a step", job)
            raise
        job.is_working = False
        if job.is_declined and index == len(job.steps_s) - 1:
            job.has_failed = True
            raise ValueError("declined")
        job.finished[index] = self.now_s

    def _check_beginning(self, job: Job, index: int) -> None:
        if self.now_s > job.forbidden_s:
            self.report("a cancelled delayed start runs" if job.delay_s else "a cancelled job begins a step", job)
        if job.is_working:
            self.report("two tries run at once", job)
        if job.finished.get(index, math.inf) <= self.now_s:
            self.report("a finished step runs again", job)
        if not self.has_turn(job):
            self.report("a job passes an earlier one", job)
        holders = [each for each in self.working(job.method) if not each.is_cancelled]
        if len(holders) >= SLOTS[job.method] * self.limit_names_count:
            self.report("a limit is exceeded", job)


class Release(NamedTuple):
    tenants: zc.Workers[Any]
    limits: dict[str, zc.Limit]  # by method
    children: list[Any]

    async def main(self) -> None:
        await inspect.serve()
        await zc.Supervisor.start_link(self.children)
        await zc.forever()


def build_release(ledger: Ledger, version: int, defect: str = "") -> Release:
    """Return a release whose limits have ``version`` in their names. A defect is "no limits" or "new parameter"."""
    limits = {
        "export": zc.Limit(f"exports-{version}", running=SLOTS["export"]),
        "convert": zc.Limit(f"conversions-{version}", running=SLOTS["convert"]),
        "sync": zc.Limit(f"syncs-{version}", running=SLOTS["sync"], running_per_group=1, ordered=True),
    }

    def limit_of(number: int, *_: object) -> Any:
        """The nodes share one Python, in which any of them may find the newest class. So this goes by the node."""
        job = ledger.jobs[number]
        return ledger.releases[own_node()].limits[job.method](group=job.tenant)

    async def run_steps(number: int, limit: Any = None) -> None:
        for index in range(len(ledger.jobs[number].steps_s)):
            await zc.step(f"step {index}", ledger.run_step, number, index, limit=limit)

    class Tenant(zc.GenServer, durable=KIND):
        @zc.job(limit=limit_of)
        async def export(tenant, number: int) -> None:
            await run_steps(number)

        @zc.job
        async def convert(tenant, number: int) -> None:
            await run_steps(number, limit_of(number))

        @zc.job
        async def remind(tenant, number: int) -> None:
            job = ledger.jobs[number]
            if job.sleep_s:
                job.ready_s = await zc.step("plan", wake_time, job.sleep_s)
                await zc.sleep("pause", job.sleep_s)
            await run_steps(number)

        if defect == "new parameter":

            @zc.job(limit=limit_of)
            async def sync(tenant, number: int, since: int) -> None:
                ledger.report("a job runs without an argument", number)
        else:

            @zc.job(limit=limit_of)
            async def sync(tenant, number: int) -> None:
                await run_steps(number)

    async def wake_time(sleep_s: float) -> float:
        return ledger.now_s + sleep_s

    tenants = zc.Workers(Tenant)
    if defect == "no limits":
        return Release(tenants, limits, [tenants])
    return Release(tenants, limits, [*limits.values(), tenants])


def own_node() -> str:
    return zc.node().name.partition("@")[0]
