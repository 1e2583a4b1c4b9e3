"""One run of ``check_jobs``: the scenario on a node that hosts no worker, and two hosts, of which one may be killed."""

import copy
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any

from zmqcluster.durable.rows.saved_rows import SavedLog, SavedTable, states
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.stores.store import Key
from zmqcluster.testing.job_boundaries import Boundary, JobBoundaries, name_of
from zmqcluster.testing.scenario_run import CALLER, NEVER_MS, NotDone, ScenarioRun
from zmqcluster.testing.simulated_store import SimulatedStore
from zmqcluster.testing.simulation import Simulation

RESULT = "the scenario's result"
HOSTS = ("a", "b")
TIMING = Timing(  # without heartbeats, so that time can be skipped; a kill breaks the connections, and is noticed
    **dict.fromkeys(("beat_ms", "tick_ms", "round_trip_ms"), NEVER_MS),
    **dict.fromkeys(("suspect_ms", "stalled_ms"), 2 * NEVER_MS),
    **dict.fromkeys(("silence_ms", "unreachable_ms", "verify_ms", "unacked_ms"), 4 * NEVER_MS),
    hung_ms=5 * NEVER_MS,
    goodbye_ms=500,
)


class JobRun(ScenarioRun):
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
        within_s: float,
    ) -> None:
        store = SimulatedStore(latency_s=0.0)
        simulation = Simulation(0, (CALLER, *HOSTS), timing=TIMING, copy_messages=True, store=store)
        super().__init__(simulation, children, within_s)
        self.outcome: dict[str, Any] = {}
        self.problem = ""
        self.jobs = JobBoundaries()
        self.store.on_commit.append(self.jobs.on_commit)
        self._scenario, self.ignore, self._kill_at = scenario, ignore, kill_at
        if kill_at is not None:
            self.store.fail_commit(kill_at.failure, when=lambda commit: commit.number == kill_at.commit_number)

    def run(self) -> JobRun:
        try:
            self._start_nodes(self.simulation.names)
            result, error = self._call("the scenario", self._scenario)
            if error is None:
                self._settle()
                _, error = self._call("reading the states", partial(self._read_outcome, result))
            if error is not None:
                self.problem = f"the scenario has raised {type(error).__name__}: {error}"
        except NotDone as not_done:
            error, self.problem = not_done, str(not_done)
        finally:
            self.simulation.close()
        if error is not None and self._kill_at is None:
            raise error
        return self

    def _settle(self) -> None:
        """Wait for the end of the jobs and of their mail, and one step more for messages that are on their way."""
        while True:
            self._wait(self._pending)
            self._run_step()
            if not self._pending():
                return

    def _pending(self) -> list[str]:
        has_mail = any(letter.due_ms == 0 for letter in self.store.mail_table.letters())
        return [*self._unfinished_jobs().values(), *(self._work.letters().values() if has_mail else ())]

    async def _read_outcome(self, result: Any) -> None:
        waiting = {self.jobs.names[job.id]: (job.status, *job.signals) for job in self._work.endless_jobs()}
        self.outcome = self.jobs.outcomes | waiting | {RESULT: copy.deepcopy(result)}  # the next run resets the fakes
        for kind in self._kinds:
            async for key, state in states(kind):
                for attribute in (each for each in state if each not in self.ignore):
                    self.outcome[name_of(Key(kind, key), attribute)] = await _read(state[attribute])


async def _read(value: Any) -> Any:
    if isinstance(value, SavedLog):
        return [item async for item in value]
    if isinstance(value, SavedTable):
        return {key: item async for key, item in value.items()}
    return value
