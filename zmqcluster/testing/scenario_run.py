"""Base of a run of ``check_jobs`` or ``check_faults``: hosts, and a further node for the scenario.

The run drives the loop from outside, in steps. Between two steps it skips time in which everything only waits.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from inspect import isawaitable
from typing import Any

from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.durable.jobs.tries import STEP, RunningStep
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.once.replies import STEP_KEY
from zmqcluster.durable.workers.api import Workers
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import is_duration
from zmqcluster.stores.store import Key
from zmqcluster.testing.checkers import full_mesh
from zmqcluster.testing.simulated_store import SimulatedStore
from zmqcluster.testing.simulation import Simulation
from zmqcluster.testing.workers.stored_work import StoredWork

CALLER = "test"
NEVER_MS = 10**13
STEP_S = 0.1
IDLE_S_MIN = 5.0  # without a change in the store, before time is skipped
SKIPPED_SHARE = 0.25  # of the idle time, at once: a timer that the run does not know is at most that much late
LONG_SLEEP_S = 60.0  # a scenario that sleeps for less may be polling
POLLS_MAX = 50  # short sleeps without a change that end on time while a job awaits a signal; more are taken for polling
SEND_S = 0.3  # after such a sleep, for a signal to arrive
HELD = "a job is held, and nothing is going to resume it; unfinished: {}"
NOT_DONE = "not done within {:g} virtual seconds, without long sleeps; unfinished: {}"


class NotDone(AssertionError):
    """A run has used up its virtual time, or cannot end."""


class ScenarioStep(RunningStep):
    """Lets calls wait out a failover and count once. It never runs again, so its tasks may call in any order."""

    def key_by_order(self, to: Key, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> str:
        return f"{STEP_KEY}{self.key}/{self.count(to, method)}"


class ScenarioRun:
    """A simulation with a ``SimulatedStore``, whose node CALLER hosts no worker.

    Attributes:
        children: what each host runs, by its name.
    """

    def __init__(self, simulation: Simulation, children: Sequence[Any], within_s: float) -> None:
        assert isinstance(simulation.store, SimulatedStore)
        self.simulation, self.store = simulation, simulation.store
        self.children = {name: list(children) for name in simulation.names if name != CALLER}
        self._leaves = list(leaves_of(children))
        self._kinds = [each.names.scope for each in self._leaves if isinstance(each, Workers)]
        self._loop = simulation.loop
        limits = [key_of_limit(each.name).kind for each in self._leaves if isinstance(each, Limit)]
        self._work = StoredWork(self.store, self._kinds + limits, self._latest_clock_ms)
        self._step = ScenarioStep(Key(CALLER, ""), "", "", 0)
        self._within_s = self._deadline_s = within_s
        self._starting: set[str] = set()
        self._changes_count = self._rings_count = 0  # at the last step
        self._busy_s = 0.0  # when the run was last not idle
        self._sleeps_s: set[float] = set()  # when the long sleeps of the scenario end
        self._polls_count = 0  # of its short sleeps since the last change
        self._sending_s = 0.0  # until then it may be sending a signal

    def start_node(self, name: str) -> None:
        """Start a node that does not run, with its children."""
        self._starting.add(name)
        self.simulation.start(name, partial(self._main, name))

    async def _main(self, name: str) -> None:
        is_client = self.simulation.node(name).is_client()
        children = [_for_caller(each, is_client) for each in self._leaves] if name == CALLER else self.children[name]
        try:
            await Supervisor.start_link(children)
        except Exception as error:
            self._loop.call_exception_handler({"message": f"{name} could not start", "exception": error})
        self._starting.discard(name)
        await self._loop.create_future()

    def _start_nodes(self, names: Iterable[str]) -> None:
        for name in names:
            self.start_node(name)
        self._wait(self._unformed)
        self.simulation.run_ms(STEP_S * 1000)

    def _unformed(self) -> list[str]:
        return [*(f"the start of {name}" for name in sorted(self._starting)), *full_mesh(self.simulation.peers())]

    def _call(
        self, what: str, function: Callable[[], Any], *, retries: bool = True
    ) -> tuple[Any, BaseException | None]:
        """Run ``function``, async or not, as a process of CALLER. Return its result and its exception."""
        ends: list[tuple[Any, BaseException | None]] = []

        async def program() -> None:
            STEP.set(self._step if retries else None)
            try:
                result = function()
                ends.append((await result if isawaitable(result) else result, None))
            except (KeyboardInterrupt, GeneratorExit):
                raise
            except BaseException as error:  # also a failure of pytest, and an exit signal
                ends.append((None, error))

        self._busy_s = self._loop.time()
        self.simulation.spawn(CALLER, program)
        while not ends:
            self._take_step(lambda: self._work.jobs().values() or [what])
        return ends[0]

    def _wait(self, unfinished: Callable[[], Sequence[str]]) -> None:
        while unfinished():
            self._take_step(unfinished)

    def _unfinished_jobs(self, ignored_alarms: Collection[str] = ()) -> dict[object, str]:
        """Return the jobs to wait for after the scenario: none, if all wait for signals that nobody will send."""
        jobs = self._work.jobs()
        if len(jobs) > len(self._work.endless_jobs()) or self._loop.time() < self._busy_s + IDLE_S_MIN:
            return jobs
        return jobs if self._may_act(ignored_alarms) else {}

    def _may_act(self, ignored_alarms: Collection[str] = ()) -> bool:
        """Whether the scenario, a fake, a letter or an alarm may still signal or repair a job."""
        is_sending = self._loop.time() < self._sending_s
        return is_sending or bool(self._timers_s() or self._work.letters() or self._work.alarms(ignored_alarms))

    def _timers_s(self) -> set[float]:
        """Return when the sleeps of the scenario and of steps end, and those of their tasks."""
        return {each.when() for each in self._loop.timers if STEP in each.get_context()}

    def _take_step(self, unfinished: Callable[[], Iterable[str]]) -> None:
        if self._loop.time() >= self._deadline_s:
            raise NotDone(NOT_DONE.format(self._within_s, ", ".join(dict.fromkeys(unfinished()))))
        self._note_end_of_sleep()
        if self._loop.time() - self._busy_s >= IDLE_S_MIN and self._rings_count == self._work.rings_count:
            if (held := self._work.held_jobs()) and not self._may_act():
                raise NotDone(HELD.format(", ".join(held)))
            self._skip_time()
        self._rings_count = self._work.rings_count
        self._run_step()
        if self._changes_count != self._work.changes_count:
            self._changes_count, self._busy_s = self._work.changes_count, self._loop.time()
            self._polls_count = 0

    def _note_end_of_sleep(self) -> None:
        end_s = self._loop.time() + STEP_S
        if end_s + SEND_S >= self._busy_s + IDLE_S_MIN and any(each <= end_s for each in self._timers_s()):
            self._polls_count += 1
            self._sending_s = end_s + SEND_S

    def _run_step(self) -> None:
        self.simulation.run_ms(STEP_S * 1000)

    def _skip_time(self) -> None:
        now_s, clock_ms = self._loop.time(), self._latest_clock_ms()
        timers_s = self._timers_s()
        if any(each <= now_s + STEP_S for each in self._sleeps_s):
            self._busy_s = now_s
        self._sleeps_s = {each for each in timers_s if each > now_s + LONG_SLEEP_S or each in self._sleeps_s}
        waits_s = [(each - clock_ms) / 1000 for each in self._work.due_times_ms()]
        waits_s += [each.due_ms / 1000 - now_s for each in self.store._unfinished_messages()]
        waits_s += [each - now_s for each in self._sleeps_s]
        if self._polls_count < POLLS_MAX and self._work.awaits_signal():
            waits_s += [0.0] if now_s < self._sending_s else [each - now_s for each in timers_s]
        skipped_s = max(0.0, min((now_s - self._busy_s) * SKIPPED_SHARE, min(waits_s, default=0.0) - 2 * STEP_S))
        self._loop.advance(skipped_s)
        self._deadline_s += skipped_s

    def _latest_clock_ms(self) -> float:
        return self._loop.now_ms + 1000 * max(self.simulation.clocks.values())


def has_workers(children: Sequence[Any]) -> bool:
    return any(isinstance(each, Workers) for each in leaves_of(children))


def check_scenario(
    check: str, scenario: object, children: Sequence[Any], within_s: float, *, needs_workers: bool = True
) -> None:
    """Check the arguments that both functions take; ``check`` is the name of the one that was called."""
    if asyncio.iscoroutine(scenario):
        scenario.close()
    if not callable(scenario) or not children or (needs_workers and not has_workers(children)):
        raise ConfigError(f"{check} takes an async function and the Workers that it uses: {check}(buy, orders)")
    if not is_duration(within_s):
        raise ConfigError(f"within_s is a number of seconds, not {within_s!r}")
    if asyncio._get_running_loop() is not None:
        raise UsageError(f"{check} runs clusters of its own: call it in a plain `def` test")


def leaves_of(children: Iterable[Any]) -> Iterator[Any]:
    """Yield the children, and in place of a Supervisor class that has ``Workers`` or limits its own children."""
    for child in children:
        listed = getattr(child, "children", None) if getattr(child, "is_supervisor", False) else None
        leaves = list(leaves_of(listed)) if isinstance(listed, list | tuple) else []
        yield from leaves if any(isinstance(each, Workers | Limit) for each in leaves) else [child]


def _for_caller(child: Any, is_client: bool) -> Any:
    if isinstance(child, Limit):
        return child.client_spec() if is_client else _for_caller(child._workers, is_client)
    if not isinstance(child, Workers):
        return child
    if is_client:
        return child.client_spec()
    supervisor = ClusterSupervisor(child.supervisor.scope, distribution=child.supervisor.distribution, hosts=False)
    return Workers(child.server, shards=child.shards, supervisor=supervisor, **child._starter.options)
