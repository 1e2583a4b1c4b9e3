"""Fault test of a user's program: ``check_faults`` runs it under the faults of many seeds, and shrinks a failure."""

import copy
import inspect
import logging
import os
import random
import traceback
import warnings
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from string import ascii_lowercase
from textwrap import indent
from typing import Any, NoReturn, cast

from zmqcluster import errors
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.durable.limits.settings import KIND_PREFIX
from zmqcluster.durable.state.state_format import decode_state, is_placeholder
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.exits import Crashed
from zmqcluster.native.annotations import signature
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.testing.fault_injector import Fault, FaultInjector, faults_of, kill_seeds
from zmqcluster.testing.scenario_run import (
    CALLER,
    NEVER_MS,
    STEP_S,
    ScenarioRun,
    check_scenario,
    has_workers,
    leaves_of,
)
from zmqcluster.testing.simulated_store import Commit, SimulatedStore
from zmqcluster.testing.simulation import Simulation, replay_line

NO_COMMIT = "the scenario has changed no worker, so there is nothing to check"
NO_FAULT = "no fault has met the scenario, so nothing was checked: use more seeds"
NOT_RESET = (
    "a run without faults has passed at first, and fails now:\n{}\n"
    "Something outlasts a run. Let the scenario reset your fakes first, as in sent.clear()."
)
NOT_REPEATED = "The same run has passed when it was repeated: it depends on real time, on uuid4(), or on earlier runs."
INTERRUPTED = (
    "faults have ended the scenario early in {} of {} runs, whose invariant was not checked:\n{}\n"
    "Let the scenario catch that error, or call without a timeout."
)
NOT_AWAITED = "{}:{}: {}. Call workers with await, in a scenario or an invariant that is an `async def`"
AFTER_ALARM = "It was checked after {}. To check it before, name that alarm in ignore_alarms=."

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


def check_faults[T](
    scenario: Callable[[], Awaitable[T]],
    /,
    *children: Any,
    invariant: Callable[..., object] | None = None,
    seeds: int | Iterable[int] = 30,
    always: Callable[..., object] | None = None,
    setup: Callable[..., object] | None = None,
    ignore_alarms: Collection[str] = (),
    retry_calls: bool = True,
    kill_at_commits: bool = True,
    nodes: int = 3,
    within_s: float = 600.0,
) -> T:
    """Test a scenario in a simulated cluster: first without faults, then with a node killed around each commit, and
    then with random faults.

    Call it in a plain ``def`` test, without the fixtures ``node`` and ``cluster``.

    Example::

        async def scenario() -> None:
            await accounts["ada"].deposit(5)

        async def invariant() -> bool:
            return await accounts["ada"].deposit(0) == 5

        check_faults(scenario, accounts, invariant=invariant)

    Args:
        scenario: An async function that resets your fakes, and then calls workers or uses a Bus. It starts with an
            empty store, and runs on a client that is never killed.
        *children: The children that each node runs: the ``Workers`` that the scenario uses or their ``Supervisor``
            class, an ``AsyncBus``, or other servers. A program need not have ``Workers``.
        invariant: A plain or async function that asserts, or returns a bool. It may take the scenario's result as its
            argument. It runs when the faults are over, and all casts, jobs, stored messages and non-repeating alarms
            have been handled.
        seeds: The number of runs with random faults, or a list of their seeds. Defaults to 30.
        always: A plain function that is checked after each commit. It may take the saved states as its argument, in the
            form ``states[kind][key][attribute]``.
        setup: A function that is called before the nodes of each run start. It may take the ``FaultRun`` as its
            argument, and may return a context manager that surrounds the run.
        ignore_alarms: The names of alarms that the invariant does not wait for.
        retry_calls: If True, the default, the scenario's calls are retried through faults, and take effect once. If
            False, they fail as they would in production.
        kill_at_commits: If False, skip the runs with a kill around each commit. Defaults to True.
        nodes: The number of nodes that run the children, from 2 to 26. Defaults to 3.
        within_s: The virtual time within which each run must end, in seconds. Defaults to 600. Long sleeps are skipped.
    Returns:
        The scenario's result in the run without faults. An exception in that run is raised unchanged.
    Raises:
        AssertionError: A run has failed. The message has the faults that cause the failure, and the command that
            replays it.
    """
    __tracebackhide__ = True
    check_scenario("check_faults", scenario, children, within_s, needs_workers=False)
    if type(nodes) is not int or not 2 <= nodes <= len(ascii_lowercase):
        raise ConfigError(f"nodes is a number from 2 to {len(ascii_lowercase)}, not {nodes!r}")
    hosts = list(ascii_lowercase[:nodes])
    test = FaultTest(scenario, children, hosts, invariant, always, setup, ignore_alarms, retry_calls, within_s)
    _check_arguments(test)
    chosen, replayed = _seeds_of(seeds), _replayed_seeds()
    plain = _run_without_faults(test)
    if plain.error is not None:
        plain.error.add_note(f"check_faults: {plain.culprit} fails without any fault.")
        if plain.awaited_alarms and plain.culprit == "the invariant":
            plain.error.add_note(AFTER_ALARM.format(plain.awaited_alarms[-1]))
        raise plain.error
    if not plain.commits_count and has_workers(children):
        raise AssertionError(NO_COMMIT)
    kills = kill_seeds(plain.commits_count) if kill_at_commits else []
    test = replace(test, has_endless_handler=plain.has_endless_handler)
    _search(test, replayed or kills + chosen, plain)
    return cast("T", plain.result)


def _run_without_faults(test: FaultTest) -> FaultRun:
    """Refuse a check that lacks an ``await``: a coroutine is true, so ``assert worker.is_paid()`` would always pass."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.filterwarnings("always", ".* was never awaited", RuntimeWarning)
        run = FaultRun(test, 0, []).run()
    codes = [each.__code__ for each in (test.scenario, test.invariant, test.always) if inspect.isfunction(each)]
    own_lines = {(code.co_filename, line) for code in codes for _, _, line in code.co_lines()}
    for each in caught:
        if run.error is None and "was never awaited" in str(each.message) and (each.filename, each.lineno) in own_lines:
            raise UsageError(NOT_AWAITED.format(each.filename, each.lineno, each.message))
        warnings.warn_explicit(each.message, each.category, each.filename, each.lineno)
    return run


def _search(test: FaultTest, seeds: Sequence[int], plain: FaultRun) -> None:
    __tracebackhide__ = True
    interruptions, faults_count = [], 0
    for seed in seeds:
        run = _run_quietly(test, seed, faults_of(seed, test.hosts, plain.commits_count, plain.scenario_s))
        if run.error is not None:
            _report(test, seed, run)
        faults_count += len(run.faults.begun)
        if run.interruption is not None:
            interruptions.append(_describe(run.interruption))
    if not faults_count:
        raise AssertionError(NO_FAULT)
    if 2 * len(interruptions) > len(seeds):
        raise AssertionError(INTERRUPTED.format(len(interruptions), len(seeds), interruptions[0]))


def _run_quietly(test: FaultTest, seed: int, faults: Sequence[Fault]) -> FaultRun:
    """The logs of a hundred runs would bury those of the one that fails. Single kills have the timing of seed 0."""
    with without_logs():
        return FaultRun(test, max(seed, 0), faults).run()


def _shrink(test: FaultTest, seed: int, failed: FaultRun) -> FaultRun:
    """Return a run that fails in the same way, and does not without any one of its faults."""
    faults = failed.faults.planned
    for index in range(len(faults)):
        run = _run_quietly(test, seed, [*faults[:index], *faults[index + 1 :]])
        if (run.culprit, type(run.error)) == (failed.culprit, type(failed.error)):
            return _shrink(test, seed, run)
    return failed


def _report(test: FaultTest, seed: int, failed: FaultRun) -> NoReturn:
    __tracebackhide__ = True
    failed = _shrink(test, seed, failed)
    if not failed.faults.planned and (error := _run_quietly(test, 0, []).error) is not None:
        raise AssertionError(NOT_RESET.format(_describe(error))) from error
    lines = [f"{failed.culprit} fails:", _describe(failed.error)]
    lines += ["after these faults:" if failed.faults.begun else "without any fault, with the timing of this seed"]
    lines += [f"  {text}" for _, text in failed.faults.begun]
    if FaultRun(test, max(seed, 0), failed.faults.planned).run().error is None:  # this time with its logs
        lines.append(NOT_REPEATED)
    raise AssertionError("\n".join([*lines, replay_line(seed)])) from failed.error


def _describe(error: BaseException | None) -> str:
    if isinstance(error, AssertionError) and not str(error) and error.__traceback__:  # pytest has not rewritten it
        return f"  {traceback.extract_tb(error.__traceback__)[-1].line or 'AssertionError'}"
    is_plain = isinstance(error, AssertionError) and str(error)
    return indent(str(error) if is_plain else f"{type(error).__name__}: {error}".removesuffix(": "), "  ")


def _check_arguments(test: FaultTest) -> None:
    if test.invariant is None and test.always is None:
        raise ConfigError("check_faults needs something to check: check_faults(buy, orders, invariant=is_paid_once)")
    for name in ("invariant", "always", "setup"):
        function = getattr(test, name)
        if inspect.iscoroutine(function):
            function.close()
        if function is not None and not callable(function):
            raise ConfigError(f"{name} is a function, not {function!r}: pass it without calling it")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise ConfigError(f"{name} is a generator function, whose body would not run")
        if name != "invariant" and inspect.iscoroutinefunction(function):
            raise ConfigError(f"{name} is a plain function: it cannot await")
    if isinstance(test.ignore_alarms, str) or not isinstance(test.ignore_alarms, Collection):
        raise ConfigError(f"ignore_alarms is a list of names, not {test.ignore_alarms!r}")


def _seeds_of(seeds: object) -> list[int]:
    chosen = list(range(seeds) if type(seeds) is int else seeds if isinstance(seeds, Iterable) else ())
    if not chosen or any(type(each) is not int for each in chosen):
        raise ConfigError(f"seeds is a number of at least 1, or integers such as range(100, 200), not {seeds!r}")
    return chosen


def _replayed_seeds() -> list[int]:
    text = os.environ.get("ZMQCLUSTER_SEED")
    try:
        return [int(text)] if text else []
    except ValueError:
        raise ConfigError(f"ZMQCLUSTER_SEED is an integer, not {text!r}") from None


# --- one run
#
# setup ── the nodes start ── the scenario ── what it has left to do ── all nodes run ── the invariant
#                             └──────────── faults ────────────────┘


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
