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
``zc.client``, ``zc.running``, ``Background`` and ``TestClient`` use the node of the test: see testing/isolation/.

Pytest loads this module in every run of an environment that has zmqcluster. Rule: until a test uses one of its fixtures
or its mark, the plugin imports no more of the package, and changes nothing, except that a node refuses the
program's real store, and gets another run directory and cluster name. It only reads public names of pytest.
"""

import inspect
import os
import tempfile
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial, wraps
from pathlib import Path
from types import MethodType
from typing import TYPE_CHECKING, Any

import pytest

from zmqcluster.support.private_names import changed_in
from zmqcluster.support.pytest_run import STORE_VARIABLE, PytestRun, own_cluster, own_run_directory, running_tests

# No lazy imports here: pytest reads every attribute of a plugin, which would import the package in each of its runs.
if TYPE_CHECKING:
    from zmqcluster.otp.shared import Shared
    from zmqcluster.runtime.node import Node
    from zmqcluster.testing.environments import Environment
    from zmqcluster.testing.isolation.isolated_test import IsolatedTest
    from zmqcluster.testing.simulation import Simulation

pytest.register_assert_rewrite(
    *(f"zmqcluster.testing.{prefix}store_contract" for prefix in ("", "server_", "row_"))
)


WITHIN_S = 600.0  # virtual seconds that a test may take
MARK = "zmqcluster"
SETTINGS = dict.fromkeys(("nodes", "seed", "within_s", "copy_messages")).keys()  # in this order
MARK_HELP = (
    f"{MARK}(nodes=3, seed=0, within_s={WITHIN_S:g}, copy_messages=True): "
    "run an async test as a process, in virtual time; see zmqcluster.testing.plugin"
)
ENVIRONMENT = pytest.StashKey["Environment"]()
ISOLATION: pytest.StashKey[IsolatedTest] = pytest.StashKey()  # in the stash of the config, while one of our tests runs
VARIABLES = pytest.StashKey[dict[object, set[tuple[str, str]]]]()  # what each fixture of a wider scope has set
FIXTURE = pytest.StashKey[str]()  # the fixture of this plugin that the test uses: node or cluster
# Whether ``fixturenames`` has what an overridden fixture requests.
CLOSURE_HAS_OVERRIDDEN = tuple(map(int, pytest.version_tuple[:2])) >= (9, 1)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Choose the run directory and the cluster before a conftest.py imports the application, which may start a Bus."""
    stack = ExitStack()
    stack.enter_context(own_run_directory())
    stack.enter_context(own_cluster())
    early_config.add_cleanup(stack.close)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARK_HELP)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Let a node refuse the program's real store in a test without our fixtures, and in a test's subprocess."""
    basetemp = session.config.getoption("basetemp", None)
    run = PytestRun(
        project=os.path.realpath(session.config.rootpath),
        temporary=os.path.realpath(tempfile.gettempdir()),
        basetemp=os.path.realpath(basetemp) if basetemp else None,
        store_variable=os.getenv(STORE_VARIABLE),
    )
    with running_tests(run):
        return (yield)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Store which fixture of this plugin a test uses; an async test with the mark alone gets ``node``."""
    if not isinstance(item, pytest.Function):
        return
    fixture = next((name for name in ("node", "cluster") if _uses_our_fixture(item, name)), None)
    if fixture is None and item.get_closest_marker(MARK) is not None and _is_async(item):
        fixture = "node"
    if fixture is None:
        return
    item.stash[FIXTURE] = fixture
    names = [*_builtin_fixtures(item.config), *item.fixturenames, fixture]
    item.fixturenames = list(dict.fromkeys(names))  # a new list: the cases of a test share one, but not their marks
    if _is_async(item):  # undoes pytest-asyncio, which in its mode "auto" runs all async tests on a loop of its own
        item.runtest = MethodType(pytest.Function.runtest, item)  # type: ignore[method-assign]


def _uses_our_fixture(item: pytest.Function, name: str) -> bool:
    """Whether ``name`` is the fixture of this plugin in the test; a project may replace it by one of its own."""
    if f"_zmqcluster_{name}" in item.fixturenames:
        return True
    if CLOSURE_HAS_OVERRIDDEN or name not in item.fixturenames:
        return False
    _, definitions = _fixture_info(item)
    for definition in reversed(definitions.get(name, ())):
        if definition.func.__module__ == __name__:
            return True
        if name not in definition.argnames:
            return False
    return False


def _fixture_info(item: pytest.Function) -> tuple[Sequence[str], Mapping[str, Sequence[pytest.FixtureDef[Any]]]]:
    """Return the parameters that pytest passes to the test, and the definitions of its fixtures by name.

    This is the only use of a private name of pytest, which has no public way to either.
    """
    try:
        return item._fixtureinfo.argnames, item._fixtureinfo.name2fixturedefs
    except AttributeError as error:
        raise changed_in("pytest", "Function._fixtureinfo") from error


def _builtin_fixtures(config: pytest.Config) -> list[str]:
    """Return the fixtures of pytest that the isolation reads from ``funcargs``. They are set up first."""
    return ["request", "tmp_path_factory"] if config.pluginmanager.has_plugin("tmpdir") else ["request"]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    """Isolate our tests from the real settings, before their first fixture."""
    __tracebackhide__ = True
    if FIXTURE in item.stash and isinstance(item, pytest.Function):
        _isolate(item)
    return (yield)


def _isolate(item: pytest.Function) -> None:
    from zmqcluster.testing.isolation.isolated_test import IsolatedTest

    _, definitions = _fixture_info(item)
    fixtures = [each for found in definitions.values() for each in found]
    variables = item.config.stash.setdefault(VARIABLES, {})
    item.config.stash[ISOLATION] = IsolatedTest(
        [item.obj, *(each.func for each in fixtures)],
        partial(_environment_of, item),
        partial(_is_temporary, item),
        {variable for each in fixtures for variable in variables.get(each, ())},
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    __tracebackhide__ = True
    try:
        return (yield)
    finally:
        if isolation := item.config.stash.get(ISOLATION, None):
            del item.config.stash[ISOLATION]
            isolation.close()


def _environment_of(item: pytest.Function) -> tuple[Environment, float]:
    """Return it with the test's time limit. A fixture with a web client need not ask for ``node`` first."""
    if ENVIRONMENT not in item.stash:
        request: Any = item.funcargs["request"]
        request.getfixturevalue(item.stash[FIXTURE])
    return item.stash[ENVIRONMENT], _settings(item).get("within_s", WITHIN_S)


def _is_temporary(item: pytest.Function, path: Path) -> bool:
    factory = item.funcargs.get("tmp_path_factory")
    return isinstance(factory, pytest.TempPathFactory) and path.is_relative_to(factory.getbasetemp())


def _has_application(item: pytest.Item) -> bool:
    return ISOLATION in item.config.stash and item.config.stash[ISOLATION].has_application


@pytest.fixture
def _zmqcluster_node() -> None:
    """Is among the ``fixturenames`` of a test only if its ``node`` is ours."""


@pytest.fixture
def _zmqcluster_cluster() -> None:
    """Is among the ``fixturenames`` of a test only if its ``cluster`` is ours."""


@pytest.fixture
def node(request: pytest.FixtureRequest, _zmqcluster_node: None) -> Iterator[Node]:
    """The node on which the test runs as the first process."""
    environment = _make(request, "NodeEnvironment", "copy_messages")
    yield from _provide(request, environment, environment.node)


@pytest.fixture
def cluster(request: pytest.FixtureRequest, _zmqcluster_cluster: None) -> Iterator[Simulation]:
    """Connected nodes a, b, c ...; the test is a process of the first."""
    environment = _make(request, "ClusterEnvironment", "nodes", "seed", "copy_messages")
    yield from _provide(request, environment, environment.simulation)


@pytest.fixture
def replace_shared(monkeypatch: pytest.MonkeyPatch) -> Callable[[Shared[Any], object], None]:
    """``replace_shared(http, fake)``: on all nodes ``await http()`` returns ``fake``, until the test ends."""
    return lambda shared, value: monkeypatch.setattr(shared, "_replacement", (value,))


def _make(request: pytest.FixtureRequest, kind: str, *names: str) -> Any:
    """Create an environment with the arguments ``names`` of the mark."""
    from zmqcluster.testing import environments

    if ISOLATION not in request.config.stash and isinstance(request.node, pytest.Function):  # by getfixturevalue
        request.node.funcargs |= {name: request.getfixturevalue(name) for name in _builtin_fixtures(request.config)}
        _isolate(request.node)
    settings = _settings(request.node)
    return getattr(environments, kind)(**{name: settings[name] for name in names if name in settings})


def _provide[T](request: pytest.FixtureRequest, environment: Environment, value: T) -> Iterator[T]:
    """Yield ``value`` as a fixture, and close the environment after the test."""
    stash = request.node.stash
    if ENVIRONMENT in stash:
        environment.close()
        raise pytest.UsageError("a test runs on a node or in a cluster: take one of the fixtures")
    stash[ENVIRONMENT] = environment
    if ISOLATION in request.config.stash:
        request.config.stash[ISOLATION].use_loop(environment.loop)
    try:
        yield value
        if not environment.has_run or _has_application(request.node):  # the leaks were not checked yet
            environment.end_fixtures()
            if _has_application(request.node):
                request.config.stash[ISOLATION].stop_application()
            _fail_for(environment.leaks())
    finally:
        del stash[ENVIRONMENT]
        environment.close()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, Any, Any]:
    """Start the async fixtures of our tests as processes of the test's environment."""
    __tracebackhide__ = True
    isolation = request.config.stash.get(ISOLATION, None)
    if isolation is None:
        return (yield)
    if fixturedef.scope != "function":
        variables = request.config.stash[VARIABLES].setdefault(fixturedef, set())
        with isolation.shared_fixture(fixturedef.argname, variables):
            return (yield)
    function: Callable[..., Any] = fixturedef.func
    our_fixture = request.node.stash.get(FIXTURE, None)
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
    parameters, _ = _fixture_info(pyfuncitem)
    arguments = {name: pyfuncitem.funcargs[name] for name in parameters}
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
