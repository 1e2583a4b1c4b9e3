"""One run of ``check_jobs``: the scenario on a node that hosts no worker, and two hosts, of which one may be killed."""

from __future__ import annotations

import asyncio
import copy
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any

from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.workers import Workers
from zmqcluster.otp.durable.functions import states
from zmqcluster.otp.durable.jobs.listing import jobs_in
from zmqcluster.otp.durable.jobs.running_step import STEP, RunningStep
from zmqcluster.otp.durable.saved_rows import SavedLog, SavedTable
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.protocol.timing import Timing
from zmqcluster.stores.store import Key
from zmqcluster.testing.job_boundaries import Boundary, JobBoundaries, name_of
from zmqcluster.testing.simulated_store import SimulatedStore
from zmqcluster.testing.simulation import START_MS_MAX, Simulation

__all__ = ["RESULT", "JobRun"]

RESULT = "the scenario's result"
CALLER, HOSTS = "test", ("a", "b")
NEVER_MS = 10**13
TIMING = Timing(  # without heartbeats, so that time can be skipped; a kill breaks the connections, and is noticed
    **dict.fromkeys(("beat_ms", "tick_ms", "round_trip_ms"), NEVER_MS),
    **dict.fromkeys(("suspect_ms", "stalled_ms"), 2 * NEVER_MS),
    **dict.fromkeys(("silence_ms", "unreachable_ms", "verify_ms", "unacked_ms"), 4 * NEVER_MS),
    hung_ms=5 * NEVER_MS,
    goodbye_ms=500,
)
SETTLE_S = 0.1  # for messages that are on their way
IDLE_MS_MIN = 5_000  # without a change of the alarms, before time is skipped
SKIPPED_SHARE = 0.25  # of the idle time, at once: a timer that is not in the store is at most that much late
NOT_ENDED = "not done within {:g} virtual seconds, without long sleeps; unfinished: {}"


class JobRun:
    """With None for ``kill_at`` nothing is killed, and an error of the scenario is raised.

    Attributes:
        outcome: all that is compared, by its name in a message.
        problem: why there is no outcome.
    """

    def __init__(
        self,
        scenario: Callable[[], Awaitable[Any]],
        children: Sequence[Any],
        ignore: Collection[str],
        kill_at: Boundary | None,
    ) -> None:
        self.outcome: dict[str, Any] = {}
        self.problem = ""
        self.jobs = JobBoundaries()
        self.store = SimulatedStore(latency_s=0.0)
        self.store.on_commit.append(self.jobs.on_commit)
        self._scenario, self._children, self._ignore, self._kill_at = scenario, children, ignore, kill_at
        self._workers: list[Workers[Any]] = [each for each in children if isinstance(each, Workers)]
        self._simulation = Simulation(0, (CALLER, *HOSTS), timing=TIMING, copy_messages=True, store=self.store)
        if kill_at is not None:
            self.store.fail_commit(kill_at.failure, when=lambda commit: commit.number == kill_at.commit_number)

    def without_ids(self, value: object) -> str | None:
        """Return the repr with names for job ids and step keys; None if it has neither."""
        text = plain = repr(value)
        for each, name in self.jobs.names.items():
            text = text.replace(each, name)
        return None if text == plain else text

    def run(self, within_s: float) -> JobRun:
        try:
            self._start_nodes()
            self._run_scenario(within_s)
        finally:
            self._simulation.close()
        return self

    def _start_nodes(self) -> None:
        simulation = self._simulation
        callers = [_without_hosting(each) if isinstance(each, Workers) else each for each in self._children]
        for name in simulation.names:
            simulation.start(name)
            simulation.run_on(name, partial(Supervisor.start, list(self._children) if name in HOSTS else callers))
        simulation.eventually(
            lambda: all(len(each) == len(HOSTS) for each in simulation.peers().values()), START_MS_MAX
        )
        simulation.run_ms(SETTLE_S * 1000)

    def _run_scenario(self, within_s: float) -> None:
        done: asyncio.Future[BaseException | None] = self._simulation.loop.create_future()

        async def program() -> None:
            try:
                await self._observe()
            except BaseException as error:  # also a failure of pytest, and an exit signal
                done.set_result(error)
            else:
                done.set_result(None)

        self._simulation.spawn(CALLER, program)
        error: BaseException | None
        if not self._run_until(done, within_s):
            self.problem = NOT_ENDED.format(within_s, ", ".join(self._unfinished()) or "the scenario")
            error = AssertionError(self.problem)
        elif (error := done.result()) is not None:
            self.problem = f"the scenario has raised {type(error).__name__}: {error}"
        if error is not None and self._kill_at is None:
            raise error

    def _run_until(self, done: asyncio.Future[Any], within_s: float) -> bool:
        """Skip the time in which the workers only wait for an alarm. A running job has one that is due."""
        loop, kinds = self._simulation.loop, {each.names.scope for each in self._workers}
        alarms: dict[Key, int] = {}
        changed_ms = loop.now_ms
        for _ in range(math.ceil(within_s / SETTLE_S)):
            if loop.run_for(done, SETTLE_S * 1000):
                return True
            before, alarms = alarms, {key: due_ms for key, due_ms in self.store.alarms.items() if key.kind in kinds}
            if alarms != before:
                changed_ms = loop.now_ms
            elif alarms and (idle_ms := loop.now_ms - changed_ms) >= IDLE_MS_MIN:
                loop.advance(max(0.0, min(idle_ms * SKIPPED_SHARE, min(alarms.values()) - loop.now_ms)) / 1000)
        return False

    def _unfinished(self) -> list[str]:
        return [
            f"{name_of(key, job.name)} ({job.problem or job.status})"
            for key, (_, saved) in self.store.rows.items()
            for job in jobs_in(saved.state)
        ]

    async def _observe(self) -> None:
        """Run the scenario, wait for the end of its jobs and of their mail, and read the outcome."""
        STEP.set(RunningStep(Key(CALLER, ""), "", "", 0))  # so its calls wait out the failover, and count once
        result = await self._scenario()
        await asyncio.sleep(SETTLE_S)
        while self._unfinished() or any(letter.due_ms == 0 for letter in self.store.mail_table.letters()):
            await self.store.next_commit()
            await asyncio.sleep(SETTLE_S)
        self.outcome = {**self.jobs.outcomes, RESULT: copy.deepcopy(result)}  # the next run resets the fakes
        for kind in (each.names.scope for each in self._workers):
            async for key, state in states(kind):
                for attribute in (each for each in state if each not in self._ignore):
                    self.outcome[name_of(Key(kind, key), attribute)] = await _read(state[attribute])


async def _read(value: Any) -> Any:
    if isinstance(value, SavedLog):
        return [item async for item in value]
    if isinstance(value, SavedTable):
        return {key: item async for key, item in value.items()}
    return value


def _without_hosting(workers: Workers[Any]) -> Workers[Any]:
    supervisor = ClusterSupervisor(workers.supervisor.scope, distribution=workers.supervisor.distribution, hosts=False)
    return Workers(workers.server, shards=workers.shards, supervisor=supervisor, **workers._starter.options)
