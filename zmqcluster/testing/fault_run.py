"""One run of ``check_faults``.

setup ── the nodes start ── the scenario ── what it has left to do ── all nodes run ── the invariant
                            └──────────── faults ────────────────┘
"""

import copy
import inspect
import logging
import random
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from zmqcluster import errors
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.durable.limits.settings import KIND_PREFIX
from zmqcluster.durable.state.state_format import decode_state, is_placeholder
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.exits import Crashed
from zmqcluster.native.annotations import signature
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.testing.fault_injector import FaultInjector
from zmqcluster.testing.fault_plan import Fault
from zmqcluster.testing.scenario_run import CALLER, NEVER_MS, STEP_S, ScenarioRun, leaves_of
from zmqcluster.testing.simulated_store import Commit, SimulatedStore
from zmqcluster.testing.simulation import Simulation

# Few heartbeats, ticks and digests, which cost most of a run. Skipped time would look like a loop that hangs.
TIMING = replace(
    Timing.of(200, beats_lost=3, delay_ms=50), tick_ms=100, suspect_ms=450, round_trip_ms=500, hung_ms=NEVER_MS
)
QUIET_S = 1.0  # without a change, after which nothing is on its way any more
UNCONSUMED_S = 30.0  # without progress, after which a due message of a stored queue evidently has no consumer
ROUNDS_MAX = 10  # of waiting for all that is pending, because an alarm may always set the next one
UNAVAILABLE = (  # what a correct program may get from a fault
    *(errors.CallTimeout, errors.NoConnectionError, errors.NoMember, errors.NoQuorum, errors.NoProcessError),
    *(errors.NotSaved, errors.StoreTimeout, errors.ServerExited, errors.StartFailed, ConnectionError, TimeoutError),
)


@dataclass(frozen=True, slots=True)
class FaultTest:
    """The arguments of ``check_faults`` that each run needs."""

    scenario: Callable[[], Any]
    children: Sequence[Any]
    hosts: Sequence[str]
    invariant: Callable[..., object] | None
    always: Callable[..., object] | None
    setup: Callable[..., object] | None
    ignore_alarms: Collection[str]
    retry_calls: bool
    within_s: float
    has_endless_handler: bool = False  # whether a handler of a stored message has outlasted the run without faults


class FaultRun(ScenarioRun):
    """One run of ``check_faults``. The ``setup`` function receives it before the nodes start.

    Attributes:
        simulation: The ``Simulation`` of this run.
        store: The ``SimulatedStore`` of this run.
        children: The children that each node runs.
        faults: The object that injects this run's faults.
        error: The exception with which the run has failed, or None.
        culprit: What raised that exception.
        interruption: The error with which a fault has ended the scenario, so that the invariant was not checked.
            Otherwise None.
    """

    def __init__(self, test: FaultTest, seed: int, faults: Sequence[Fault]) -> None:
        is_member = any(isinstance(each, ClusterSupervisor) for each in leaves_of(test.children))  # no client has one
        nodes, clients = ([*test.hosts, CALLER], []) if is_member else (test.hosts, [CALLER])
        store = SimulatedStore(seed)
        simulation = Simulation(seed, nodes, clients=clients, timing=TIMING, copy_messages=True, store=store)
        super().__init__(simulation, test.children, test.within_s)
        self.faults = FaultInjector(self, faults)
        self.result: Any = None
        self.error: BaseException | None = None
        self.interruption: BaseException | None = None
        self.culprit = "the run"
        self.commits_count = 0  # before the invariant
        self.has_endless_handler = test.has_endless_handler
        self._queues_busy_s = 0.0
        self.scenario_s = 0.0  # the virtual time that the scenario has taken
        self.awaited_alarms: list[str] = []
        self._test = test
        self._states: dict[str, dict[str, dict[str, Any]]] = {kind: {} for kind in self._kinds}

    def run(self) -> FaultRun:
        with ExitStack() as stack:
            stack.callback(random.setstate, random.getstate())
            random.seed(self.simulation.seed)
            try:
                if self._test.setup and isinstance(made := _apply(self._test.setup, self), AbstractContextManager):
                    stack.enter_context(made)
                self._run_phases()
            except Exception as error:
                self._fail("the run", error)
            finally:
                with without_logs():  # of servers that end with the loop
                    self.simulation.close()
        return self

    def _run_phases(self) -> None:
        test = self._test
        if test.always is not None:
            check = test.always
            if _takes_argument(check):
                self.store.on_commit.append(self._read_states)
                check = partial(check, self._states)
            self.store.on_commit.append(partial(self._check_commit, check))
        self._start_nodes(self.faults.prepare())
        self.faults.begin()
        began_s = self._loop.time()
        result, error = self._call("the scenario", test.scenario, retries=test.retry_calls)
        self.scenario_s = self._loop.time() - began_s
        if error is not None and not (self.faults.begun and _is_unavailable(error)):
            self._fail("the scenario", error)
            return
        self._settle()
        self.result, self.commits_count = result, self.faults.commits_count
        with suppress(TypeError, copy.Error):
            self.result = copy.deepcopy(result)  # the next run resets the fakes
        if test.invariant is None:
            return
        if error is not None and (test.retry_calls or _takes_argument(test.invariant)):
            self.interruption = error
            return
        verdict, error = self._call("the invariant", partial(_apply, test.invariant, result))
        self._fail("the invariant", error or _error_for(verdict))

    def _fail(self, culprit: str, error: BaseException | None) -> None:
        if self.error is None and error is not None:
            self.culprit, self.error = culprit, error

    def _run_step(self) -> None:
        queue_commits_count = self.faults.queue_commits_count
        self.faults.run_s(STEP_S)
        if self.faults.active or self.faults.queue_commits_count != queue_commits_count:
            self._busy_s = self._queues_busy_s = self._loop.time()

    def _settle(self) -> None:
        """Wait for the end of the faults and of the work. Faults still begin at the commits of that work."""
        rounds_count = 0
        while rounds_count < ROUNDS_MAX:
            begun_count = len(self.faults.begun)
            self._wait(lambda: [f"the fault {each.kind}" for each in self.faults.active])
            for name in self.children:
                if name not in self.simulation.running:
                    self.start_node(name)
                    self._busy_s = self._loop.time()
            self._wait(self._unformed)
            self._wait_for_pending()
            if not self.faults.active and len(self.faults.begun) == begun_count:
                rounds_count += 1
                if self._loop.time() >= self._busy_s + QUIET_S and not self._pending():
                    break
        self.faults.end()

    def _wait_for_pending(self) -> None:
        self.awaited_alarms += self._work.alarms(self._test.ignore_alarms).values()
        awaited = self._pending()

        def unfinished() -> list[str]:
            self._give_up_on_handlers_at_deadline()
            return [text for each, text in self._pending().items() if each in awaited]

        self._wait(unfinished)
        quiet_s = self._busy_s + QUIET_S
        self._wait(lambda: ["messages on their way"] if self._loop.time() < quiet_s else [])

    def _give_up_on_handlers_at_deadline(self) -> None:
        """A handler may take any time, so it fails no run. The time that was spent on it is given back."""
        if self._loop.time() < self._deadline_s or self.has_endless_handler:
            return
        if any(each.is_running for each in self.store._unfinished_messages()):
            self.has_endless_handler = True
            self._deadline_s += self._loop.time() - self._queues_busy_s

    def _pending(self) -> dict[object, str]:
        ignored = self._test.ignore_alarms
        pending = self._unfinished_jobs(ignored) | self._work.letters() | self._work.alarms(ignored)
        for each in self.store._unfinished_messages():
            is_awaited = each.is_running and not self.has_endless_handler
            if is_awaited or self._loop.time() < max(each.due_ms / 1000, self._queues_busy_s) + UNCONSUMED_S:
                pending[each.queue, each.id] = f"a message in the stored queue {each.queue!r}"
        for name in self.simulation.responsive:
            if any(self.simulation.at(name, current_send_queue).casts_counts.values()):
                pending[name] = f"a cast from {name}"
        return pending

    def _read_states(self, commit: Commit) -> None:
        for key in (change.key for change in commit.changes if change.key in self.store.rows):
            if key.kind.startswith(KIND_PREFIX):
                continue
            state, states = self.store.rows[key][1].state, self._states.setdefault(key.kind, {})
            if state is None or is_placeholder(state):
                states.pop(key.name, None)
            else:
                fields = decode_state(state).items()
                states[key.name] = {name: value for name, value in fields if "." not in name}

    def _check_commit(self, check: Callable[[], object], _: Commit) -> None:
        try:
            error: BaseException | None = _error_for(check())
        except KeyboardInterrupt:
            raise
        except BaseException as raised:  # also a failure of pytest
            error = raised
        if error is not None:
            self._fail("the check at each commit", error)
            raise AssertionError("the run ends here")


@contextmanager
def without_logs() -> Iterator[None]:
    level = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(level)


def _takes_argument(function: Callable[..., object]) -> bool:
    try:
        signature(function).bind()
    except TypeError:
        return True
    except ValueError:  # a builtin without a signature, such as dict.clear
        pass
    return False


def _apply(function: Callable[..., object], argument: object) -> object:
    return function(argument) if _takes_argument(function) else function()


def _error_for(verdict: object) -> Exception | None:
    """Any other value is refused: a list of violations is true if it has any, and a list of results if all is well."""
    if verdict is None or verdict is True:
        return None
    if verdict is False:
        return AssertionError("it has returned False")
    if inspect.iscoroutine(verdict):
        verdict.close()
    return errors.UsageError(f"a check uses assert, or returns True or False, not {verdict!r:.200}")


def _is_unavailable(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_unavailable, error.exceptions))
    if isinstance(error, errors.ServerExited | errors.StartFailed) and isinstance(error.reason, Crashed):
        return error.reason.kind.rpartition(".")[2] in (each.__name__ for each in UNAVAILABLE)
    return isinstance(error, UNAVAILABLE)
