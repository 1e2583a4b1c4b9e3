"""Crash test of a user's jobs: ``check_jobs`` compares runs with a kill at each step boundary to one without."""

import copy
import dataclasses
import reprlib
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, cast

from zmqcluster.durable.rows.saved_rows import SavedLog, SavedTable, states
from zmqcluster.errors import ConfigError
from zmqcluster.native.shapes.record_shapes import has_fields, record_fields
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.stores.store import Key
from zmqcluster.testing.scenario_run import CALLER, NEVER_MS, NotDone, ScenarioRun, check_scenario
from zmqcluster.testing.simulated_store import SimulatedStore
from zmqcluster.testing.simulation import Simulation
from zmqcluster.testing.workers.job_boundaries import Boundary, JobBoundaries, name_of

SHOWN_MAX = 5  # differences of a run, and further boundaries
OUTSIDE = "Code outside of steps runs again when a job resumes. Move its effects, and what may change, into steps."
INSIDE = "A step runs again if its result was not saved. Give an outside service zc.step_key() as an idempotency key."
UNSTABLE = (
    "two runs without a kill differ, so runs with one cannot be compared:\n{}\nLet the scenario reset your fakes and "
    "seed random values, or name the attribute in ignore=."
)
NO_JOB = "the scenario has started no job, so there is nothing to check"
SHORT = reprlib.Repr()
SHORT.maxstring = SHORT.maxother = 300
SHORT.maxlist = SHORT.maxtuple = SHORT.maxdict = SHORT.maxset = 12

ABSENT = "<absent>"
WHOLE_LENGTH_MAX = 60  # of the repr of a collection that is shown whole if it has gained or lost an item

RESULT = "the scenario's result"
HOSTS = ("a", "b")
TIMING = Timing(  # without heartbeats, so that time can be skipped; a kill breaks the connections, and is noticed
    **dict.fromkeys(("beat_ms", "tick_ms", "round_trip_ms"), NEVER_MS),
    **dict.fromkeys(("suspect_ms", "stalled_ms"), 2 * NEVER_MS),
    **dict.fromkeys(("silence_ms", "unreachable_ms", "verify_ms", "unacked_ms"), 4 * NEVER_MS),
    hung_ms=5 * NEVER_MS,
    goodbye_ms=500,
)


@dataclasses.dataclass(frozen=True, slots=True)
class Comparison:
    """Structural comparison of the outcomes of two runs: each difference has its path.

    ``ignore`` has names of fields and keys, or ends of paths. ``names`` replace ids and step keys of each run.
    """

    ignore: Collection[str]
    names: Mapping[str, str]
    other_names: Mapping[str, str]

    def differences(self, path: str, one: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
        """Iterate over the innermost places at which two values differ."""
        if one == other or any(path.endswith((f".{each}", f"[{each!r}]")) for each in self.ignore):
            return
        parts, other_parts = _parts(one, self.names), _parts(other, self.other_names)
        if type(one) is not type(other) or parts is None or other_parts is None or self._hides(one, other):
            if not self._differ_by_ids(one, other):
                yield path, one, other
            return
        found = [
            difference
            for each in parts | other_parts
            for difference in self.differences(path + each, parts.get(each, ABSENT), other_parts.get(each, ABSENT))
        ]
        if found and len(parts) != len(other_parts) and max(len(repr(one)), len(repr(other))) <= WHOLE_LENGTH_MAX:
            found = [(path, one, other)]
        yield from found

    @staticmethod
    def _hides(one: Any, other: Any) -> bool:
        """Whether unequal values have equal parts, as two OrderedDicts may."""
        return _parts(one, {}) == _parts(other, {})

    def _differ_by_ids(self, one: Any, other: Any) -> bool:
        text = _named(one, self.names)
        return text != repr(one) and text == _named(other, self.other_names)


def _parts(value: Any, names: Mapping[str, str]) -> dict[str, Any] | None:
    """Return the fields or items of a value, by what each adds to the path; None if it has no structure."""
    if has_fields(value.__class__):
        compared = [each.name for each in record_fields(value.__class__) if each.compare]
        return {f".{name}": getattr(value, name, ABSENT) for name in compared}
    if hasattr(type(value), "model_fields"):  # pydantic
        return {f".{name}": item for name, item in value}
    if hasattr(type(value), "_asdict"):
        return {f".{name}": item for name, item in value._asdict().items()}
    if isinstance(value, Mapping):
        return {f"[{_named(key, names)}]": item for key, item in value.items()}
    if isinstance(value, list | tuple | deque):
        return {f"[{index}]": item for index, item in enumerate(value)}
    return None


def _named(value: object, names: Mapping[str, str]) -> str:
    text = repr(value)
    for each, name in names.items():
        text = text.replace(each, name)
    return text


def check_jobs[T](
    scenario: Callable[[], Awaitable[T]], /, *children: Any, ignore: Collection[str] = (), within_s: float = 600.0
) -> T:
    """Test that jobs survive crashes. The scenario runs in a simulated cluster, first without faults, and then again
    with a node killed around each step, signal and retry.

    Every run must end with the same result of the scenario, the same outcome of each job, and the same state and rows
    in each worker. Call this function in a plain ``def`` test, without the fixtures ``node`` and ``cluster``.

    Args:
        scenario: An async function that starts jobs. It starts with an empty store and is never killed, and its calls
            take effect once. To compare the effects on your fakes too, let it reset them first, and return what they
            have recorded.
        *children: The ``Workers`` that the scenario uses, and any other children that each node runs.
        ignore: The attributes, fields and keys that may differ between runs, at any depth, such as ``"paid_at"`` or
            ``"payment.at"``.
        within_s: The virtual time within which the scenario and its jobs must end, in seconds. Defaults to 600. Long
            waits of jobs are skipped.
    Returns:
        The scenario's result in the run without faults. An exception in that run is raised unchanged.
    Raises:
        AssertionError: A run has a different outcome. The message names the point of the kill, and the difference.
    """
    check_scenario("check_jobs", scenario, children, within_s)
    if isinstance(ignore, str):
        raise ConfigError(f"ignore is a list of attributes: write ignore=[{ignore!r}]")

    def run(kill_at: Boundary | None = None) -> JobRun:
        return JobRun(scenario, children, ignore, kill_at, within_s).run()

    expected = run()
    if not (count := len(expected.jobs.boundaries)):
        raise AssertionError(NO_JOB)
    if differences := _differences(expected, run(), "in the second run", "in the first"):
        raise AssertionError(UNSTABLE.format(differences))
    failed = [
        (each, _differences(expected, run(each), "after the kill", "without")) for each in expected.jobs.boundaries
    ]
    # A mistake outside of steps also shows at kills inside of them, where the advice would be wrong.
    if failed := sorted((each for each in failed if each[1]), key=lambda each: each[0].is_in_step):
        (first, differences), *others = failed
        lines = [f"a kill {first.place} changes the outcome:", differences, INSIDE if first.is_in_step else OUTSIDE]
        if others:
            lines += [f"So do {len(others)} more of {count} kills:"]
            lines += [f"  {boundary.place}" for boundary, _ in others[:SHOWN_MAX]]
        raise AssertionError("\n".join(lines))
    return cast("T", expected.outcome[RESULT])


def _differences(expected: JobRun, found: JobRun, found_in: str, expected_in: str) -> str:
    """Return a line for each of the first differences. Of a run that has not ended, only that is known."""
    if found.problem:
        return f"  {found.problem}"
    names = dict.fromkeys([*expected.outcome, *found.outcome])
    compare = Comparison(expected.ignore, expected.jobs.names, found.jobs.names).differences
    lines = [
        f"  {where}: {SHORT.repr(other)} {found_in}, {SHORT.repr(one)} {expected_in}"
        for name in names
        for where, one, other in compare(name, expected.outcome.get(name, ABSENT), found.outcome.get(name, ABSENT))
    ]
    return "\n".join(lines[:SHOWN_MAX])


# --- one run: the scenario on a node that hosts no worker, and two hosts, of which one may be killed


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
