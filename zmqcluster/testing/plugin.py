"""Pytest plugin: runs async tests as processes in virtual time, and fails tests that leak.

    async def test_counter_counts(node):            # runs as the first process of a node, without pytest-asyncio
        counter = await Counter.start_link()
        assert await counter.add(2) == 2

    @pytest.mark.zmqcluster(nodes=5, seed=17)
    async def test_names_survive_a_cut(cluster):    # runs on the first of five nodes in a simulated network
        cluster.cut({"a"}, {"b", "c", "d", "e"})

Fixtures: ``node``, a ``Node`` without a name, and ``cluster``, a ``Simulation`` whose nodes are connected. Messages are
copied as if every process were on another node. When the test returns, linked processes end. Any other process, timer
or asyncio task that still exists then fails the test, and the failure shows the line that started it.
Async fixtures that use ``node`` or ``cluster`` are processes too, which start before the test and end after it.
A plain ``def`` test may use the fixtures too, and advances the time itself: ``cluster.run_ms(500)``.
``zc.client``, ``zc.running``, ``Background`` and ``TestClient`` use the node of the test: see isolation/.
The plugin is installed with the package. It changes only tests that use its fixtures or its mark.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Generator, Iterator
from functools import partial, wraps
from pathlib import Path
from types import MethodType
from typing import TYPE_CHECKING, Any, TypeVar
from warnings import WarningMessage

import pytest

if TYPE_CHECKING:
    from zmqcluster.otp.shared import Shared
    from zmqcluster.runtime.node import Node
    from zmqcluster.testing.environments import Environment
    from zmqcluster.testing.isolation.isolated_test import IsolatedTest
    from zmqcluster.testing.simulation import Simulation

__all__ = ["cluster", "node", "replace_shared"]

pytest.register_assert_rewrite(
    *(f"zmqcluster.testing.{prefix}store_contract" for prefix in ("", "server_", "row_", "server_row_"))
)

T = TypeVar("T")

WITHIN_S = 600.0  # virtual seconds that a test may take
MARK = "zmqcluster"
SETTINGS = dict.fromkeys(("nodes", "seed", "within_s", "copy_messages")).keys()  # in this order
MARK_HELP = (
    f"{MARK}(nodes=3, seed=0, within_s={WITHIN_S:g}, copy_messages=True): "
    "run an async test as a process, in virtual time; see zmqcluster.testing.plugin"
)
ENVIRONMENT = pytest.StashKey["Environment"]()
ISOLATION: pytest.StashKey[IsolatedTest] = pytest.StashKey()
VARIABLES = pytest.StashKey[dict[object, set[tuple[str, str]]]]()  # what each fixture of a wider scope has set
FIXTURE = pytest.StashKey[str]()  # the fixture of this plugin that the test uses: node or cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARK_HELP)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Store which fixture of this plugin a test uses; an async test with the mark alone gets ``node``."""
    if not isinstance(item, pytest.Function):
        return
    fixture = next((name for name in ("node", "cluster") if _uses_our_fixture(item, name)), None)
    if fixture is None and item.get_closest_marker(MARK) is not None and _is_async(item):
        item.fixturenames.append("node")
        fixture = "node"
    if fixture is not None:
        item.stash[FIXTURE] = fixture
        if _is_async(item):  # undoes pytest-asyncio, which in its mode "auto" runs all async tests on a loop of its own
            item.runtest = MethodType(pytest.Function.runtest, item)  # type: ignore[method-assign]


def _uses_our_fixture(item: pytest.Function, name: str) -> bool:
    """Whether ``name`` is the fixture of this plugin in the test; a project may replace it by one of its own."""
    for definition in reversed(item._fixtureinfo.name2fixturedefs.get(name, ())):
        if definition.func.__module__ == __name__:
            return True
        if name not in definition.argnames:
            return False
    return False


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, None, None]:
    """Isolate our tests from the real settings, before their first fixture."""
    if FIXTURE in item.stash and isinstance(item, pytest.Function):
        _isolate(item)
    return (yield)


def _isolate(item: pytest.Function) -> None:
    from zmqcluster.testing.isolation.isolated_test import IsolatedTest  # most runs of pytest do not need it

    fixtures = [each for found in item._fixtureinfo.name2fixturedefs.values() for each in found]
    variables = item.config.stash.setdefault(VARIABLES, {})
    item.stash[ISOLATION] = IsolatedTest(
        [item.obj, *(each.func for each in fixtures)],
        partial(_environment_of, item),
        partial(_is_temporary, item.config),
        {variable for each in fixtures for variable in variables.get(each, ())},
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    try:
        return (yield)
    finally:
        if isolation := item.stash.get(ISOLATION, None):
            del item.stash[ISOLATION]
            isolation.close()
            for text, file, line in sorted(isolation.warnings):
                _report_warning(item, WarningMessage(UserWarning(text), UserWarning, file, line))


def _report_warning(item: pytest.Item, warning: WarningMessage) -> None:
    """``warnings.warn`` would fail the tests of a correct program that treats warnings as errors."""
    details = {"warning_message": warning, "nodeid": item.nodeid, "when": "runtest", "location": None}
    item.ihook.pytest_warning_recorded.call_historic(kwargs=details)


def _environment_of(item: pytest.Function) -> tuple[Environment, float]:
    """Return it with the test's time limit. A fixture with a web client need not ask for ``node`` first."""
    if ENVIRONMENT not in item.stash:
        item._request.getfixturevalue(item.stash[FIXTURE])
    return item.stash[ENVIRONMENT], _settings(item).get("within_s", WITHIN_S)


def _is_temporary(config: Any, path: Path) -> bool:
    return hasattr(config, "_tmp_path_factory") and path.is_relative_to(config._tmp_path_factory.getbasetemp())


def _has_application(item: pytest.Item) -> bool:
    return ISOLATION in item.stash and item.stash[ISOLATION].has_application


@pytest.fixture
def node(request: pytest.FixtureRequest) -> Iterator[Node]:
    """The node on which the test runs as the first process."""
    environment = _make(request, "NodeEnvironment", "copy_messages")
    yield from _provide(request, environment, environment.node)


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Simulation]:
    """Connected nodes a, b, c ...; the test is a process of the first."""
    environment = _make(request, "ClusterEnvironment", "nodes", "seed", "copy_messages")
    yield from _provide(request, environment, environment.simulation)


@pytest.fixture
def replace_shared(monkeypatch: pytest.MonkeyPatch) -> Callable[[Shared[Any], object], None]:
    """``replace_shared(http, fake)``: on all nodes ``await http()`` returns ``fake``, until the test ends."""
    return lambda shared, value: monkeypatch.setattr(shared, "_replacement", (value,))


def _make(request: pytest.FixtureRequest, kind: str, *names: str) -> Any:
    """Create an environment with the arguments ``names`` of the mark."""
    from zmqcluster.testing import environments  # most runs of pytest do not need it

    if ISOLATION not in request.node.stash and isinstance(request.node, pytest.Function):  # by getfixturevalue
        _isolate(request.node)
    settings = _settings(request.node)
    return getattr(environments, kind)(**{name: settings[name] for name in names if name in settings})


def _provide(request: pytest.FixtureRequest, environment: Environment, value: T) -> Iterator[T]:
    """Yield ``value`` as a fixture, and close the environment after the test."""
    stash = request.node.stash
    if ENVIRONMENT in stash:
        environment.close()
        raise pytest.UsageError("a test runs on a node or in a cluster: take one of the fixtures")
    stash[ENVIRONMENT] = environment
    if ISOLATION in stash:
        stash[ISOLATION].loop = environment.loop
    try:
        yield value
        if not environment.has_run or _has_application(request.node):  # the leaks were not checked yet
            environment.end_fixtures()
            if _has_application(request.node):
                stash[ISOLATION].stop_application()
            _fail_for(environment.leaks())
    finally:
        del stash[ENVIRONMENT]
        environment.close()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, Any, Any]:
    """Start the async fixtures of our tests as processes of the test's environment."""
    function: Callable[..., Any] = fixturedef.func
    our_fixture = request._pyfuncitem.stash.get(FIXTURE, None)
    if fixturedef.scope != "function" and (isolation := request._pyfuncitem.stash.get(ISOLATION, None)):
        variables = request.config.stash[VARIABLES].setdefault(fixturedef, set())
        with isolation.shared_fixture(fixturedef.argname, variables):
            return (yield)
    if our_fixture is None or not (inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)):
        return (yield)
    request.getfixturevalue(our_fixture)
    environment = request.node.stash[ENVIRONMENT]

    def start(*instance: Any, **arguments: Any) -> Any:
        return environment.start_fixture(fixturedef.argname, partial(function, *instance, **arguments))

    fixturedef.func = start  # type: ignore[misc]
    try:
        return (yield)
    finally:
        fixturedef.func = function  # type: ignore[misc]


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an async test as a process of its environment."""
    environment = pyfuncitem.stash.get(ENVIRONMENT, None)
    if environment is None or not _is_async(pyfuncitem):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    within_s = _settings(pyfuncitem).get("within_s", WITHIN_S)
    try:
        if examples := _examples_of(pyfuncitem.obj):
            _run_examples(environment, examples, partial(pyfuncitem.obj, **arguments), within_s)
        else:
            environment.run(partial(pyfuncitem.obj, **arguments), within_s)
            if not _has_application(pyfuncitem):  # a plain fixture may still hold its lifespan open
                _fail_for(environment.leaks())
    except Exception as error:
        if note := environment.failure_note():
            error.add_note(note)
        raise
    return True


def _examples_of(function: Any) -> Any:
    """Return Hypothesis's handle of an async test, whose ``inner_test`` runs one example; None for other tests."""
    examples = getattr(function, "hypothesis", None)
    return examples if inspect.iscoroutinefunction(getattr(examples, "inner_test", None)) else None


def _run_examples(environment: Environment, examples: Any, test: Callable[[], object], within_s: float) -> None:
    """Run each example as a process. Leaks are checked after the last one, as for a plain test."""
    inner_test = examples.inner_test

    @wraps(inner_test)
    def run_example(*arguments: Any, **keywords: Any) -> None:
        environment.run_example(partial(inner_test, *arguments, **keywords), within_s)

    examples.inner_test = run_example
    try:
        test()
    finally:
        examples.inner_test = inner_test


def _fail_for(leaks: list[str]) -> None:
    if leaks:
        pytest.fail("the test has left behind:\n" + "\n".join(f"  {line}" for line in leaks), pytrace=False)


def _is_async(item: pytest.Function) -> bool:
    return inspect.iscoroutinefunction(item.obj) or _examples_of(item.obj) is not None


def _settings(item: pytest.Item) -> dict[str, Any]:
    """Return the arguments of the mark. Raises UsageError if one is unknown, such as ``within=5``."""
    mark = item.get_closest_marker(MARK)
    if mark is None:
        return {}
    if mark.args or not mark.kwargs.keys() <= SETTINGS:
        given = ", ".join([*map(repr, mark.args), *(f"{name}={value!r}" for name, value in mark.kwargs.items())])
        raise pytest.UsageError(f"the mark {MARK} takes {', '.join(f'{name}=' for name in SETTINGS)}; not ({given})")
    return dict(mark.kwargs)
