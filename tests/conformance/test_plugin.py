"""Pytest plugin, run on small test files: the tests that it runs, fails and does not change."""

import pytest

from zmqcluster.support.lazy_imports import import_all
from zmqcluster.testing import plugin

pytest_plugins = ["pytester"]

import_all()  # the runs below restore sys.modules, so a lazy import in one of them would be repeated
HEAD = """
import asyncio
import pytest
import zmqcluster as zc

class Counter(zc.GenServer):
    def init(self):
        self.total = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

async def forever():
    await zc.forever()
"""


@pytest.fixture(autouse=True)
def no_other_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each run would import them again, which takes three seconds."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


def ran(pytester: pytest.Pytester, tests: str, **outcomes: int) -> str:
    """Run a file with ``tests``, check the outcomes, and return the output."""
    pytester.makepyfile(f"{HEAD}\n{tests}")
    result = pytester.runpytest_inprocess("-p", "no:cacheprovider", "--strict-markers", "-W", "error", plugins=[plugin])
    result.assert_outcomes(**outcomes)
    return "\n".join(result.outlines)


def test_async_test_with_node_then_it_runs_as_a_process_of_the_node(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
async def test_counts(node):
    assert zc.node() is node and zc.self().node == node.name == "nonode@nohost"
    counter = await Counter.start_link()
    assert await counter.add(2) == 2

async def test_has_other_fixtures_too(node, tmp_path):
    assert tmp_path.exists()

@pytest.mark.parametrize("amount", [1, 2])
async def test_is_parametrized(node, amount):
    counter = await Counter.start_link()
    assert await counter.add(amount) == amount

class TestClass:
    async def test_is_a_method(self, node):
        assert zc.node() is node
""",
        passed=5,
    )


def test_async_test_with_the_mark_alone_then_it_runs_on_a_node(pytester: pytest.Pytester) -> None:
    ran(pytester, "@pytest.mark.zmqcluster\nasync def test_x():\n    zc.send(zc.self(), 1)\n", passed=1)


def test_time_is_virtual(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
async def test_an_hour(node):
    before = asyncio.get_running_loop().time()
    await asyncio.sleep(500)
    assert asyncio.get_running_loop().time() - before >= 500
""",
        passed=1,
    )
    assert "passed in" in printed


def test_failed_assertion_is_shown_in_the_code_of_the_test(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
async def test_wrong(node):
    counter = await Counter.start_link()
    assert await counter.add(2) == 3

async def test_skipped(node):
    pytest.skip("not today")
""",
        failed=1,
        skipped=1,
    )
    assert "assert 2 == 3" in printed and "left behind" not in printed


def test_linked_process_crashes_then_the_test_fails_with_its_exit_reason(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
async def crash():
    raise ValueError("broken on purpose")

async def test_x(node):
    zc.spawn_link(crash)
    await zc.receive()
""",
        failed=1,
    )
    assert "ServerExited" in printed and "broken on purpose" in printed


def test_time_limit_exceeded_then_the_failure_shows_where_the_test_waits(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
@pytest.mark.zmqcluster(within_s=5)
async def test_x(node):
    await zc.receive()
""",
        failed=1,
    )
    assert "not done after 5 virtual seconds; it waits in test_x:" in printed


def test_time_limit_exceeded_with_workers_then_the_teardown_succeeds(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
class Till(zc.GenServer, durable="test tills past the time limit"):
    total: int = 0

    @zc.cast
    def add(self):
        self.total += 1

async def test_x(node):
    tills = zc.Workers(Till)
    await zc.Supervisor.start_link([tills])
    for key in "abcdefgh":
        await tills[key].add.enqueue()
    try:
        await asyncio.sleep(86_400)
    finally:
        asyncio.get_running_loop()  # as the cleanup code of workers does
""",
        failed=1,
    )
    assert "@pytest.mark.zmqcluster(within_s=...)" in printed
    assert "no running event loop" not in printed


def test_leaked_process_then_the_failure_shows_the_line_that_started_it(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
async def test_forgets(node):
    zc.spawn(forever)
    await Counter.start(name="counter")
""",
        failed=1,
    )
    assert "the test has left behind:" in printed
    assert "forever, started in test_forgets at test_leaked_process" in printed and ".py:19" in printed
    assert "counter, started in test_forgets at " in printed and ".py:20" in printed


def test_leaked_timer_and_task_then_the_failure_shows_the_lines_that_started_them(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
async def test_forgets(node):
    zc.send_after(1000, zc.self(), "late")
    global task
    task = asyncio.create_task(asyncio.sleep(1000))
""",
        failed=1,
    )
    assert "s to go, started in test_forgets at " in printed
    assert "task sleep, started in test_forgets at " in printed


def test_task_is_a_leak_only_on_a_node_that_is_running(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
tasks = []

def start_task():
    tasks.append(asyncio.create_task(asyncio.sleep(1000)))

@pytest.mark.parametrize("end", ["crash", "stop", "node"])
def test_ends(cluster, end):
    cluster.run_on("b", start_task)
    getattr(cluster, end)("b")
""",
        passed=3,
        errors=1,
    )
    assert "::test_ends[node]" in printed and "task sleep, started in start_task at " in printed


def test_a_timer_that_the_library_starts_in_a_call_of_the_test_is_no_leak(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
async def test_joins(node):
    groups = await zc.Groups("groups").start_link()
    groups.join("all")

async def test_tracks(node):
    online = await zc.Presence("online").start_link()
    online.track("hall", "ada")
""",
        passed=2,
    )


def test_linked_processes_and_those_that_end_soon_are_no_leaks(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
class Tree(zc.Supervisor):
    children = [Counter, zc.ChildSpec("slow", Counter)]

async def soon():
    await zc.receive(timeout_s=None, match="end")

async def brief():
    await asyncio.sleep(1)

async def test_x(node):
    await Tree.start_link()
    zc.spawn_link(forever)
    zc.send(zc.spawn(soon), "end")
    zc.spawn(brief)
    zc.cancel_timer(zc.send_after(1000, zc.self(), "late"))
    await asyncio.create_task(asyncio.sleep(1))
""",
        passed=1,
    )


def test_messages_are_copied_unless_the_mark_disables_it(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
async def test_shares(node):
    zc.send(zc.self(), amounts := [1])
    amounts.append(2)
    assert await zc.receive() == [1]

async def test_cannot_travel(node):
    zc.send(zc.self(), object())

@pytest.mark.zmqcluster(copy_messages=False)
async def test_shares_all_the_same(node):
    zc.send(zc.self(), amounts := [1])
    amounts.append(2)
    assert await zc.receive() == [1, 2]
""",
        passed=2,
        failed=1,
    )
    assert "EncodeError" in printed


def test_async_test_with_cluster_then_it_runs_on_the_first_of_connected_nodes(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
async def serve(name):
    counter = await Counter.start(name=name)
    await zc.receive("end")
    await zc.stop(counter.pid)

async def test_three(cluster):
    assert len(zc.nodes()) == 2
    b = cluster.full_name("b")
    pid = cluster.spawn("b", serve, "counter")
    await asyncio.sleep(1)
    assert await Counter.at(("counter", b)).add(2) == 2
    zc.send(pid, "end")

@pytest.mark.zmqcluster(nodes=2, seed=5)
async def test_cut(cluster):
    zc.monitor_nodes()
    cluster.cut({"a"}, {"b"})
    assert isinstance(await zc.receive(), zc.NodeDown)
    cluster.heal()
    assert isinstance(await zc.receive(), zc.NodeUp)

async def test_crash(cluster):
    cluster.spawn("b", forever)
    cluster.crash("b")
    zc.monitor_nodes()
    assert isinstance(await zc.receive(), zc.NodeDown)

def test_plain(cluster):
    cluster.stop("c")
    assert len(cluster.node("a").nodes()) == 1
""",
        passed=4,
    )


def test_failure_with_cluster_then_it_shows_the_trace_and_the_lines_of_leaks(
    pytester: pytest.Pytester,
) -> None:
    printed = ran(
        pytester,
        """
async def test_wrong(cluster):
    assert zc.nodes() == []

async def spawns():
    zc.spawn(forever)

async def test_forgets(cluster):
    cluster.stop("b")
    cluster.restart("b")
    cluster.spawn("b", spawns)
""",
        failed=2,
    )
    assert "replay:" in printed and "node_up" in printed
    assert "<b@10.0.0.2:7100" in printed and "forever, started in spawns at " in printed


def test_cluster_in_an_async_test_then_its_methods_work_as_in_a_plain_one(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
async def test_at(cluster):
    await Counter.start_link(name="counter")
    assert cluster.at("b", zc.node) is cluster.node("b") is not zc.node()
    assert cluster.at("b", lambda: zc.whereis("counter")) is None
    assert zc.whereis("counter")

async def test_stop_and_restart(cluster):
    zc.monitor_nodes()
    cluster.stop("b")
    assert await zc.receive() == zc.NodeDown(cluster.full_name("b"), "left")
    cluster.restart("b")
    assert await zc.receive() == zc.NodeUp(cluster.full_name("b"))
    cluster.crash("b")
    assert isinstance(await zc.receive(), zc.NodeDown)
    with pytest.raises(zc.UsageError, match="would end the test"):
        cluster.stop("a")

async def test_restarted_node_copies_messages_too(cluster):
    cluster.stop("b")
    assert cluster.restart("b").scheduler.copy_messages

async def test_run_on_while_other_processes_of_the_test_run(cluster):
    counter = await Counter.start_link()

    async def add():
        return zc.node().name, await counter.add(1)

    assert cluster.run_on("b", add) == (cluster.full_name("b"), 1)
    assert await asyncio.create_task(call(cluster, add)) == (cluster.full_name("b"), 2)

async def call(cluster, function):
    cluster.run_ms(50)
    return cluster.run_on("b", function)
""",
        passed=4,
    )


def test_programs_of_other_nodes_end_with_the_test(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
class Tree(zc.Supervisor):
    children = [Counter]

async def tree():
    await Tree.start_link()
    await zc.forever()

async def test_x(cluster):
    cluster.spawn("b", tree)
    cluster.spawn("c", Tree)
    await asyncio.sleep(1)

def test_plain(cluster):
    cluster.spawn("b", tree)
    cluster.run_ms(1_000)
""",
        passed=2,
    )


def test_plain_test_with_node_then_leaks_are_an_error_at_teardown(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
def test_plain(node):
    node.scheduler.context.copy().run(zc.spawn, forever)
""",
        passed=1,
        errors=1,
    )
    assert "left behind" in printed and "test_plain at " in printed


def test_tests_without_the_fixtures_are_not_changed(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
@pytest.fixture
def own():
    return 7

def test_plain(own):
    assert own == 7

class TestOwnNode:
    @pytest.fixture
    def node(self):
        return "another node"

    def test_x(self, node):
        assert node == "another node"
""",
        passed=2,
    )
    ran(pytester, "async def test_async_without_a_runner():\n    pass\n", failed=1)


def test_application_is_a_leak_unless_it_was_stopped(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
class App(zc.Application):
    children = [Counter]

async def test_stops(node):
    await App.start()
    await App.stop()

async def test_forgets(node):
    await App.start()
""",
        passed=1,
        failed=1,
    )
    assert "Supervisor" in printed
    assert "zmqcluster.applications" not in printed


def test_async_fixture_runs_from_before_the_test_until_after_it(pytester: pytest.Pytester) -> None:
    ran(
        pytester,
        """
LOG = []

@pytest.fixture
async def counter(node):
    LOG.append("begins")
    counter = await Counter.start_link()
    yield counter
    await asyncio.sleep(1)
    LOG.append(await counter.add(0))

@pytest.fixture
async def total(counter):
    return await counter.add(40)

class TestClass:
    @pytest.fixture
    async def twice(self, total):
        return 2 * total

    async def test_all(self, counter, twice):
        assert twice == 80 and await counter.add(2) == 42

async def test_order(total, node):
    assert LOG == ["begins", 42, "begins"]

def test_plain(counter, node):
    assert LOG[3:] == [40, "begins"]

def test_last():
    assert LOG[5:] == [0]
""",
        passed=4,
    )


def test_async_fixture_fails_then_the_test_fails(pytester: pytest.Pytester) -> None:
    printed = ran(
        pytester,
        """
@pytest.fixture
async def broken(node):
    raise ValueError("at first")

@pytest.fixture
async def breaks(node):
    yield
    raise ValueError("at last")

@pytest.fixture
async def linked(node):
    yield await Counter.start_link()

@pytest.fixture
async def yields_twice(node):
    yield 1
    yield 2

async def test_needs(broken): ...
async def test_used(breaks): ...
async def test_crash(linked):
    zc.exit(linked.pid, "bang")
async def test_twice(yields_twice): ...
""",
        errors=1,
        failed=3,
    )
    for problem in ("at first", "at last", "the fixture linked ended with 'bang'", "yields more than once"):
        assert problem in printed


def test_both_fixtures_then_usage_error(pytester: pytest.Pytester) -> None:
    printed = ran(pytester, "async def test_x(node, cluster):\n    pass\n", errors=1)
    assert "take one of the fixtures" in printed


def test_async_test_with_hypothesis_then_each_example_is_a_process_and_leaks_fail(
    pytester: pytest.Pytester,
) -> None:
    printed = ran(
        pytester,
        """
from hypothesis import HealthCheck, given, settings, strategies

NUMBERS = []

@pytest.mark.zmqcluster
@given(strategies.integers())
async def test_echoes(number):
    await asyncio.sleep(60)
    zc.send(zc.self(), number)
    assert await zc.receive() == number
    NUMBERS.append(number)

def test_has_run():
    assert len(NUMBERS) >= 50

@pytest.fixture
async def total(node):
    yield await zc.Agent.start_link(int)

@given(number=strategies.integers())
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
async def test_has_one_fixture_for_all(total, number):
    await total.update(lambda value: value + 1)
    assert await total.get(int) > 0

@pytest.mark.zmqcluster
@given(strategies.integers())
async def test_finds(number):
    assert number < 100

@pytest.mark.zmqcluster
@given(strategies.booleans())
async def test_forgets(_):
    await zc.Agent.start(int)
""",
        passed=4,
        failed=1,
        errors=1,
    )
    assert "test_finds(" in printed
    assert "process <nonode@nohost 3.0> Agent, started in test_forgets" in printed


LIKE_PYTEST_ASYNCIO = """
import asyncio
import functools
import inspect
import pytest

def run_in_own_loop(function):
    return functools.wraps(function)(lambda **arguments: asyncio.run(function(**arguments)))

class FunctionInOwnLoop(pytest.Function):
    def runtest(self):
        self.obj = run_in_own_loop(self.obj)
        super().runtest()

@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    made = yield
    return [
        FunctionInOwnLoop.from_parent(
            each.parent,
            name=each.name,
            callobj=each.obj,
            callspec=getattr(each, "callspec", None),
            fixtureinfo=each._fixtureinfo,
        )
        if inspect.iscoroutinefunction(each.obj) else each
        for each in made
    ] if isinstance(made, list) else made

@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    if inspect.iscoroutinefunction(fixturedef.func):
        fixturedef.func = run_in_own_loop(fixturedef.func)
    return (yield)
"""


def test_other_plugin_for_all_async_tests_then_ours_still_run_as_processes(pytester: pytest.Pytester) -> None:
    """pytest-asyncio does this in its mode ``auto``, which many projects use."""
    pytester.makeconftest(LIKE_PYTEST_ASYNCIO)
    ran(
        pytester,
        """
@pytest.fixture
async def counter(node):
    return await Counter.start_link()

async def test_ours(counter):
    await asyncio.sleep(300)
    assert await counter.add(2) == 2

@pytest.mark.zmqcluster
async def test_marked():
    assert zc.self()

async def test_theirs():
    with pytest.raises(zc.NotInProcess):
        zc.self()
""",
        passed=3,
    )


def test_project_with_a_fixture_of_the_same_name_then_its_tests_are_not_changed(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(LIKE_PYTEST_ASYNCIO)
    ran(
        pytester,
        """
@pytest.fixture
def node():
    return "theirs"

@pytest.fixture
async def name(node):
    return node + "!"

async def test_theirs(name, node):
    assert (name, node) == ("theirs!", "theirs")
    with pytest.raises(zc.NotInProcess):
        zc.self()

class TestWithOurs:
    @pytest.fixture
    def cluster(self, cluster):
        return cluster

    async def test_ours(self, cluster):
        assert zc.self()
""",
        passed=2,
    )


def test_mark_with_an_unknown_argument_then_an_error_names_those_it_takes(pytester: pytest.Pytester) -> None:
    output = ran(
        pytester,
        """
@pytest.mark.zmqcluster(within=5)
async def test_misspelt(node):
    pass

@pytest.mark.zmqcluster(5)
async def test_without_a_name(cluster):
    pass
""",
        errors=2,
    )
    assert "takes nodes=, seed=, within_s=, copy_messages=; not (within=5)" in output


def test_tree_that_cannot_start_then_the_test_fails_with_the_reason(pytester: pytest.Pytester) -> None:
    output = ran(
        pytester,
        """
class Tree(zc.Supervisor):
    children = [zc.ChildSpec("counter", Counter, ("too much",))]

async def test_spawns_it(cluster):
    cluster.spawn("b", Tree)
""",
        failed=1,
    )
    assert "StartFailed" in output and "Tree could not start on b" in output


OWN_FIXTURES = """
import asyncio
import pytest

@pytest.fixture(scope="module")
def shared():
    return 1

@pytest.fixture
async def started():
    return 2

@pytest.fixture
def cluster():
    return "theirs"

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.parametrize("number", [1, 2])
def test_plain(request, shared, number):
    assert [name for name in request.fixturenames if name not in ("request", "shared", "number")] == []
    assert "runtest" not in vars(request.node)

@pytest.mark.anyio
async def test_of_anyio(started):
    assert started == 2
    assert type(asyncio.get_running_loop()).__module__.startswith("asyncio.")

if pytest.version_tuple[:2] >= (9, 1):  # in earlier ones only a private name tells whose fixture this is
    def test_fixture_with_our_name(cluster):
        assert cluster == "theirs"
"""
WATCHED_RUN = """
import os, sys, threading
import anyio.from_thread, anyio.to_thread, pytest

touched = []

def watch(cls, method):
    plain = getattr(cls, method)

    def watched(self, name, *value):
        is_ours = "zmqcluster" in sys._getframe(1).f_globals["__name__"]
        if is_ours and (name.startswith("_") or value):
            touched.append(name)
        return plain(self, name, *value)

    setattr(cls, method, watched)

def functions():
    owners = os, threading.Condition, threading.Thread, anyio.from_thread, anyio.to_thread
    return [dict(vars(each)) for each in owners]

class Check:
    def pytest_runtest_call(self):
        assert functions() == before

for cls in pytest.Item, pytest.FixtureRequest, pytest.Config, sys.modules["_pytest.fixtures"].FixtureDef:
    watch(cls, "__getattribute__")
    watch(cls, "__setattr__")
before = functions()
assert pytest.main(["-p", "zmqcluster", "-p", "anyio", "-p", "no:cacheprovider"], plugins=[Check()]) == 0
assert touched == []
assert "zmqcluster.testing.plugin" in sys.modules
assert not {"zmqcluster.runtime", "zmq"} & sys.modules.keys()
"""


def test_run_without_our_fixtures_then_nothing_is_touched(pytester: pytest.Pytester) -> None:
    """The plugin is loaded by its entry point. Each write to pytest's objects, and each private read, is recorded."""
    pytester.makepyfile(OWN_FIXTURES)
    result = pytester.runpython_c(WATCHED_RUN)
    assert result.ret == 0


def test_mark_on_one_parameter_then_the_other_is_not_changed(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(LIKE_PYTEST_ASYNCIO)
    tests = """
import os

PUTENV = os.putenv

@pytest.mark.parametrize("is_ours", [pytest.param(True, marks=pytest.mark.zmqcluster), False])
async def test_x(request, is_ours):
    assert ("node" in request.fixturenames) == is_ours
    assert (os.putenv is not PUTENV) == is_ours
"""
    ran(pytester, tests, passed=2)


def test_our_fixture_is_extended_then_an_earlier_async_fixture_is_a_process(pytester: pytest.Pytester) -> None:
    tests = """
@pytest.fixture
def node(node):
    return node

@pytest.fixture
async def counter():
    return await Counter.start_link()

@pytest.mark.parametrize("amount", [1, 2])
async def test_x(counter, node, amount):
    assert await counter.add(amount) == amount
"""
    ran(pytester, tests, passed=2)


def test_private_name_of_pytest_is_gone_then_our_tests_name_its_version(pytester: pytest.Pytester) -> None:
    pytester.makeconftest("def pytest_collection_modifyitems(items):\n    del items[0]._fixtureinfo\n")
    printed = ran(pytester, "def test_ours(node):\n    pass\n\ndef test_theirs():\n    pass\n", errors=1, passed=1)
    assert f"Function._fixtureinfo, which is different in pytest {pytest.__version__}" in printed
