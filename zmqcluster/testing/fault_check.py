"""Fault test of a user's program: ``check_faults`` runs it under the faults of many seeds, and shrinks a failure."""

import inspect
import os
import traceback
import warnings
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import replace
from string import ascii_lowercase
from textwrap import indent
from typing import Any, NoReturn, cast

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.testing.fault_plan import Fault, faults_of, kill_seeds
from zmqcluster.testing.fault_run import FaultRun, FaultTest, without_logs
from zmqcluster.testing.scenario_run import check_scenario, has_workers
from zmqcluster.testing.simulation import replay_line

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
