"""Invalid input: each mistake raises an error that says what is wrong and what to do."""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, run, run_real
from zmqcluster.testing.simulation import Simulation

ROOT = Path(__file__).parents[2]


class DonationWorker(zc.GenServer):
    """Sums the donations of one donor; an amount of 0 makes it crash."""

    def init(self, donor: str) -> None:
        self.donor = donor
        self.total = Decimal(0)

    @zc.call
    def process(self, amount: Decimal) -> Decimal:
        self.total += amount
        return self.total / (1 if amount else 0)

    @zc.call
    def report(self) -> Any:
        return {"donor": self.donor, "write_to": print}

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        return request


def test_attribute_of_the_state_read_from_a_handle_then_the_error_explains_handles() -> None:
    async def main() -> None:
        worker: Any = await DonationWorker.start("ann")
        with pytest.raises(AttributeError, match=r"no attribute 'total'; this is a handle.*@zc.call"):
            worker.total  # noqa: B018
        with pytest.raises(AttributeError, match=r"no attribute 'stop'; this is a handle, zc\.stop is a function"):
            await worker.stop()
        with pytest.raises(AttributeError, match=r"no attribute 'totl'$"):
            DonationWorker().totl  # type: ignore[attr-defined]  # noqa: B018

    run(main)


def test_server_class_called_then_the_error_shows_how_to_start_it() -> None:
    with pytest.raises(zc.UsageError, match=r"write await DonationWorker\.start\(\.\.\.\)"):
        DonationWorker("ann")  # type: ignore[call-arg]


def test_method_called_on_the_class_then_the_error_asks_for_a_server() -> None:
    with pytest.raises(zc.UsageError, match=r"^DonationWorker\.process needs a server: call it on what start"):
        DonationWorker.process(Decimal(5))  # type: ignore[call-arg, arg-type]


@pytest.mark.parametrize("options", [{}, {"timeout_s": 0}])
def test_receive_without_await_then_the_next_one_warns(options: dict[str, int]) -> None:
    async def main() -> None:
        zc.send(zc.self(), "first")
        zc.receive(**options)  # type: ignore[unused-coroutine]
        with pytest.warns(RuntimeWarning, match=r"never awaited: write await zc\.receive"):
            assert await zc.receive(**options) == "first"
        with pytest.raises(TimeoutError):
            await zc.receive(timeout_s=0)

    run(main)


# --- outside of a process


async def starts_a_server() -> None:
    await DonationWorker.start("ann")


async def receives_in_a_task() -> None:
    await asyncio.ensure_future(zc.receive())


def test_asyncio_run_instead_of_zc_run_then_the_error_says_so() -> None:
    with pytest.raises(zc.NotInProcess, match=r"^this needs a node: start main with zc.run, not asyncio.run;"):
        asyncio.run(starts_a_server())


def test_broadcast_in_synchronous_code_then_the_error_suggests_run_of_a_client() -> None:
    with pytest.raises(zc.NotInProcess, match=r"In synchronous code, .* cluster\.run\(bus\.broadcast, topic"):
        zc.PubSub("bus").broadcast("news", 1)


def test_receive_in_a_task_then_the_error_says_that_it_is_no_process() -> None:
    with pytest.raises(zc.NotInProcess, match="a Task is none"):
        run(receives_in_a_task)


async def starts_a_task_in_a_task() -> None:
    async def handler() -> None:
        zc.Task.spawn(len, "abc")

    await asyncio.create_task(handler())


def test_process_function_in_a_request_handler_then_the_error_shows_another_way() -> None:
    with pytest.raises(zc.NotInProcess, match=r"^this needs a process: .* A request handler can call a server"):
        run(starts_a_task_in_a_task)


def test_linked_process_crashes_and_ends_main_then_program_exited() -> None:
    async def fails() -> None:
        raise ValueError("lost")

    async def main() -> None:
        zc.spawn_link(fails)
        await zc.forever()

    with pytest.raises(zc.ProgramExited, match=r"^main ended with Crashed\(.*'lost'\), and the program with it\.$"):
        run(main)


def test_sys_exit_in_main_then_the_tree_is_stopped_without_a_crash_report(caplog: pytest.LogCaptureFixture) -> None:
    stopped: list[object] = []

    class Worker(zc.GenServer):
        def init(self) -> None:
            zc.trap_exits()

        def terminate(self, reason: object) -> None:
            stopped.append(reason)

    async def main() -> None:
        await zc.Supervisor.start_link([Worker])
        sys.exit("no such file")

    with pytest.raises(SystemExit, match="no such file"):
        zc.run(main)
    assert stopped == [zc.Shutdown()]
    assert not caplog.records


# --- calls


def test_call_to_a_process_that_has_ended_then_the_error_names_it() -> None:
    async def main() -> None:
        worker = await DonationWorker.start("ann")
        pid = worker.pid
        await zc.stop(worker)
        for ask in (lambda: worker.process(Decimal(1)), lambda: zc.call(pid, "x")):
            with pytest.raises(zc.NoProcessError) as caught:
                await ask()
            assert str(caught.value) in (f"No process at {worker!r}.", f"No process at {pid!r}.")

    run(main)


def test_exit_during_a_call_then_the_error_says_why_and_that_it_may_have_run() -> None:
    async def main() -> None:
        worker = await DonationWorker.start("ann")
        pending = worker.process(Decimal(1))
        zc.exit(worker.pid, zc.Shutdown("maintenance"))
        with pytest.raises(zc.ServerExited, match="may have been handled") as caught:
            await pending
        assert caught.value.reason == zc.Shutdown("maintenance")

    run(main)


def test_call_to_an_unknown_name_then_the_error_has_the_name() -> None:
    async def main() -> None:
        with pytest.raises(zc.NoProcessError, match="'worker_nobody'"):
            await zc.call("worker_nobody", "x")
        worker = DonationWorker.at("worker_nobody")
        with pytest.raises(zc.NoProcessError, match="worker_nobody"):
            await worker.process(Decimal(1))
        with pytest.raises(zc.NotRegistered, match="worker_nobody"):
            zc.send("worker_nobody", "x")
        with pytest.raises(zc.NotRegistered, match="worker_nobody"):
            _ = worker.pid

    run(main)


def test_handler_raises_then_crash_report_restart_and_server_exited(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        spec = zc.ChildSpec("ann", DonationWorker, ("ann",), name="worker_ann")
        await zc.Supervisor.start_link([spec])
        worker = DonationWorker.at("worker_ann")
        assert await worker.process(Decimal(5)) == 5
        failed = worker.pid
        with pytest.raises(zc.ServerExited) as caught:
            await worker.process(Decimal(0))
        assert caught.value.server == failed
        assert caught.value.reason.kind == "DivisionByZero"
        await arriving()
        assert worker.pid != failed
        assert await worker.process(Decimal(7)) == 7

    run(main)
    crash = caplog.records[0].getMessage()
    for part in ("DonationWorker", "last message: Call(process(Decimal))", "donor: str", "in process"):
        assert part in crash
    assert [record.name for record in caplog.records] == ["zmqcluster.gen_server", "zmqcluster.supervisor"]


# --- times


async def wait_forever() -> None:
    await zc.forever()


TIMED: dict[str, Callable[[Any, Any], Any]] = {
    "call": lambda worker, time_s: zc.call(worker, "x", timeout_s=time_s),
    "within": lambda worker, time_s: worker.process.within(time_s)(Decimal(1)),
    "send_request": lambda worker, time_s: zc.send_request(worker, "x", timeout_s=time_s),
    "multi_call": lambda worker, time_s: zc.multi_call(["nonode@nohost"], "worker", "x", timeout_s=time_s),
    "start": lambda worker, time_s: DonationWorker.start("bob", timeout_s=time_s),
    "start_link": lambda worker, time_s: DonationWorker.start_link("bob", timeout_s=time_s),
    "stop": lambda worker, time_s: zc.stop(worker, timeout_s=time_s),
    "receive": lambda worker, time_s: zc.receive(timeout_s=time_s),
    "receive a match": lambda worker, time_s: zc.receive(int, timeout_s=time_s),
    "send_after": lambda worker, time_s: zc.send_after(time_s, worker, "x"),
    "start_timer": lambda worker, time_s: zc.start_timer(time_s, worker, "x"),
    "task result": lambda worker, time_s: zc.Task.spawn(wait_forever).result(time_s),
    "task poll": lambda worker, time_s: zc.Task.spawn(wait_forever).poll(time_s),
    "task shutdown": lambda worker, time_s: zc.Task.spawn(wait_forever).shutdown(time_s),
    "stream": lambda worker, time_s: zc.stream_tasks(str, [1], timeout_s=time_s),
    "agent": lambda worker, time_s: zc.Agent.at("agent").get(len, timeout_s=time_s),
    "sys": lambda worker, time_s: zc.sys.get_state(worker, timeout_s=time_s),
    "shutdown_s": lambda worker, time_s: zc.ChildSpec("a", DonationWorker, shutdown_s=time_s),
    "start_timeout_s": lambda worker, time_s: zc.ChildSpec("a", DonationWorker, start_timeout_s=time_s),
    "Reply": lambda worker, time_s: zc.Reply("x", timeout_s=time_s),
    "NoReply": lambda worker, time_s: zc.NoReply(timeout_s=time_s),
}


@pytest.mark.parametrize("what", TIMED)
@pytest.mark.parametrize("time_s", [-1, -0.001, float("nan"), "5", True])
@pytest.mark.always
def test_invalid_time_then_config_error_before_anything_is_started_or_sent(what: str, time_s: Any) -> None:
    async def main() -> None:
        worker = await DonationWorker.start("ann", name="worker")
        await zc.Agent.start(dict, name="agent")
        count = len(zc.node().scheduler.pids())
        with pytest.raises(zc.ConfigError, match="at least 0"):
            await TIMED[what](worker, time_s)
        assert len(zc.node().scheduler.pids()) - count == what.startswith("task")
        assert (await zc.sys.get_state(worker)) == {"donor": "ann", "total": 0}

    run(main)


# --- exit reasons and server classes


def test_class_of_a_reason_instead_of_a_reason_then_the_error_shows_the_call() -> None:
    """The class ``Kill`` itself would be a custom reason, which a process can trap."""

    async def main() -> None:
        worker = await DonationWorker.start("ann")
        for give in (lambda: zc.exit(worker.pid, zc.Kill), lambda: zc.exit(zc.Kill), lambda: zc.Stop(zc.Kill)):
            with pytest.raises(zc.ConfigError, match=r"write Kill\(\), not Kill"):
                give()
        with pytest.raises(zc.ConfigError, match=r"write Shutdown\(\)"):
            await zc.stop(worker, zc.Shutdown)
        assert zc.is_alive(worker.pid)

    run(main)


def test_typed_method_with_the_name_of_a_genserver_method_then_config_error() -> None:
    with pytest.raises(zc.ConfigError, match=r"Clock\.start cannot be a call: every server has a 'start' of its own"):

        class Clock(zc.GenServer):
            @zc.call
            def start(self) -> None: ...


class Constructed(zc.GenServer):
    """Has ``__init__`` instead of ``init``."""

    def __init__(self, total: int = 0) -> None:
        self.total = total


class EmptyMailbox(zc.GenServer):
    mailbox_bound = 0


class UnknownPolicy(zc.GenServer):
    mailbox_policy = "drop"


class NegativeHibernation(zc.GenServer):
    hibernate_after_s = -1


@pytest.mark.parametrize("cls", [Constructed, EmptyMailbox, UnknownPolicy, NegativeHibernation])
def test_invalid_server_class_then_config_error_and_its_supervisor_lives(cls: Any) -> None:
    fault = "__init__ is never run" if cls is Constructed else "(mailbox|hibernate)_.* not"

    async def main() -> None:
        supervisors = await zc.Supervisor.start([]), await zc.DynamicSupervisor.start()
        for start in (cls.start, *[partial(supervisor.start_child, cls) for supervisor in supervisors]):
            with pytest.raises(zc.ConfigError, match=fault):
                await start()
        assert all(zc.is_alive(supervisor.pid) for supervisor in supervisors)

    run(main)


class Misspelt(zc.GenServer):
    def handle_calls(self, request: Any, caller: zc.Call) -> Any:
        return request

    def handle_infos(self, message: Any) -> None:
        """Is never called."""


class MisspeltSettings(zc.Supervisor):
    childs = [DonationWorker]
    max_restart = 9


def test_misspelt_callback_or_setting_then_the_message_names_it(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        server = await Misspelt.start()
        zc.send(server.pid, "news")
        with pytest.raises(zc.ServerExited, match=r"has no handle_call.*; is handle_calls misspelt\?"):
            await zc.call(server, "ask")
        await MisspeltSettings.start()

    run(main)
    assert "dropped an unexpected message: str; is handle_infos misspelt?" in caplog.text
    assert "MisspeltSettings.childs is no setting of a supervisor: is it meant to be children?" in caplog.text
    assert "is it meant to be max_restarts?" in caplog.text


def test_value_of_a_wrong_kind_then_the_error_shows_the_right_one() -> None:
    class Door(zc.StateMachine):
        initial = "locked"  # type: ignore[assignment]

    async def main() -> None:
        wrong: Any = zc.Workers
        for give, right in {
            lambda: zc.joined("2", 30): r"joined\(2, 30\)",  # type: ignore[arg-type]
            lambda: wrong(7): "a durable GenServer class, not 7",
            lambda: zc.Task.await_many([7]): "7 is no Task",  # type: ignore[list-item]
            lambda: zc.Node(store="/"): "the path of a SQLite file",
        }.items():
            with pytest.raises(zc.ConfigError, match=right):
                await give()  # type: ignore[misc]
        with pytest.raises(zc.StartFailed, match="def initial"):
            await Door.start()

    run(main)


# --- nodes


BAD_NAMES = ["orders", "@10.0.0.7:7101", "orders@", "orders@10.0.0.7:99999", "orders@10.0.0.7:http", "or ders@10.0.0.7"]


@pytest.mark.parametrize("name", BAD_NAMES)
def test_malformed_node_name_then_config_error_before_anything_starts(name: str) -> None:
    async def never() -> None:
        raise AssertionError("it started")

    with pytest.raises(zc.ConfigError, match="node name"):
        zc.Node(name)
    with pytest.raises(zc.ConfigError, match="node name"):
        zc.run(never, name=name)


def test_ipv6_address_without_brackets_then_the_error_asks_for_them() -> None:
    with pytest.raises(zc.ConfigError, match="an IPv6 address stands in brackets"):
        zc.Node("orders@::1")


def test_class_of_a_topology_instead_of_a_topology_then_the_error_shows_the_call() -> None:
    with pytest.raises(zc.ConfigError, match=r"write Local\(\.\.\.\), not Local"):
        zc.Node("orders@127.0.0.1", topologies=[zc.Local])  # type: ignore[list-item]
    with pytest.raises(zc.ConfigError, match=r"not 'shop@10.0.0.6'"):
        zc.Node("orders@127.0.0.1", topologies=["shop@10.0.0.6"])  # type: ignore[list-item]


def test_connect_with_a_malformed_name_then_config_error() -> None:
    with Simulation(seed=1, nodes=1) as simulation:
        simulation.start("a")

        async def connects() -> None:
            with pytest.raises(zc.ConfigError, match="node name"):
                await zc.connect("orders")

        simulation.run_on("a", connects)


def test_topologies_for_a_node_without_a_name_then_config_error() -> None:
    with pytest.raises(zc.ConfigError, match=r"without a name.*name=.*ZMQCLUSTER_NAME"):
        zc.Node(topologies=[zc.Static(["a@127.0.0.1:7101"])])


@pytest.mark.parametrize("main", [None, 7, "main"])
def test_run_without_a_function_then_the_error_says_what_it_accepts(main: Any) -> None:
    with pytest.raises(zc.ConfigError, match="async function or a Supervisor class"):
        zc.run(main)


def test_run_in_a_running_loop_then_the_error_suggests_run_node_which_works() -> None:
    async def main() -> str:
        return "done"

    async def notebook() -> str:
        with pytest.raises(zc.UsageError, match=r"await run_node\(Node\(\.\.\.\), main\)"):
            zc.run(main)
        result: str = await zc.run_node(zc.Node(), main)
        return result

    assert asyncio.run(notebook()) == "done"


# --- the extension module


BROKEN = """
import sys

class Broken:
    def find_spec(self, name, path=None, target=None):
        if name == "zmqcluster._core":
            raise ImportError("invalid ELF header" if {present} else "No module named 'zmqcluster._core'")

sys.meta_path.insert(0, Broken())
import zmqcluster
"""


@pytest.mark.parametrize("present", [True, False])
def test_missing_or_broken_extension_module_then_the_error_says_how_to_build_it(present: bool) -> None:
    program = BROKEN.format(present=present)
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    last = done.stderr.strip().splitlines()[-1]
    assert last.startswith("ImportError: zmqcluster's compiled core is missing or was built for another Python")
    assert "pip install ." in last
    assert "build_ext --inplace" in last
    assert ("invalid ELF header" if present else "No module named") in last


# --- messages that cannot be sent


@zc.message
@dataclass(frozen=True)
class Order:
    """A registered message with a field of any type."""

    callback: Any


@dataclass(frozen=True)
class Unregistered:
    """A dataclass without @message."""


UNSENDABLE: list[tuple[str, str, Callable[[], Any]]] = [
    ("message", "type function", lambda: starts_a_server),
    ("message[1]", "type object", lambda: ("fine", object())),
    ("message[<key at index 0>][3].callback", "cannot be encoded", lambda: {"items": [1, 2, 3, Order(object())]}),
    ("message[0]", "decorate the class with @message", lambda: [Unregistered()]),
]
PATHS = [path for path, _, _ in UNSENDABLE]


@pytest.mark.parametrize(("path", "problem", "message"), UNSENDABLE, ids=PATHS)
def test_unsendable_message_then_the_error_has_its_path_and_nothing_was_sent(
    path: str, problem: str, message: Callable[[], Any]
) -> None:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)

        async def receives() -> list[Any]:
            zc.register("reader")
            return await arriving(1)

        async def sends() -> None:
            for send in (zc.send, zc.cast, zc.call):
                with pytest.raises(zc.EncodeError, match="Nothing was sent") as caught:
                    pending: Any = send(("reader", simulation.full_name("b")), message())
                    await pending
                assert caught.value.path == path
                assert problem in caught.value.problem

        simulation.run_on("a", sends)
        assert simulation.run_on("b", receives) == []


@pytest.mark.parametrize(("path", "problem", "message"), UNSENDABLE, ids=PATHS)
def test_unsendable_message_within_a_node_that_copies_messages_then_the_same_error(
    path: str, problem: str, message: Callable[[], Any]
) -> None:
    async def main() -> None:
        worker = await DonationWorker.start("ann")
        for send in (zc.send, zc.cast, zc.call):
            with pytest.raises(zc.EncodeError) as caught:
                pending: Any = send(worker, message())
                await pending
            assert caught.value.path == path
            assert problem in caught.value.problem
        assert await zc.call(worker, ("fine", 1)) == ("fine", 1)

    run_real(main, copy_messages=True)


def test_unsendable_reply_then_the_caller_gets_the_error_and_the_server_lives(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)

        async def serves() -> None:
            await DonationWorker.start("ann", name="worker_ann")

        async def asks() -> None:
            worker = DonationWorker.at(("worker_ann", simulation.full_name("b")))
            with pytest.raises(zc.ClusterError) as caught:
                await worker.report()
            assert "<key at index 1>" in str(caught.value)
            assert await worker.process(Decimal("2.50")) == Decimal("2.50")

        simulation.run_on("b", serves)
        simulation.run_on("a", asks)
    assert "cannot be sent" in caplog.text


# --- requests to servers of the package


class Tree(zc.Application):
    children = (DonationWorker,)

    def tree(self) -> Any:
        return [zc.ChildSpec("ann", DonationWorker, ("ann",))]


async def start_all() -> list[zc.Pid]:
    """Start one server of each kind that the package provides."""
    await Tree.start()
    await zc.Registry("names").start_link()
    controller = zc.whereis("zmqcluster.applications")
    registry = zc.whereis("names")
    assert controller is not None and registry is not None
    partition = (await zc.Supervisor.at(registry).which_children())[0].pid
    assert partition is not None
    servers = [await each.start() for each in (zc.Supervisor, zc.DynamicSupervisor, zc.TaskSupervisor)]
    return [controller, registry, partition, (await zc.Agent.start(dict)).pid, *[each.pid for each in servers]]


def test_unknown_request_to_a_server_of_the_package_then_usage_error_and_it_lives() -> None:
    """A mistake of one client must not end a supervision tree or all applications."""

    async def main() -> None:
        for pid in await start_all():
            for request in ("which_children", ["x"], None):
                with pytest.raises(zc.UsageError, match="does not answer"):
                    await zc.call(pid, request)
                zc.cast(pid, request)
                zc.send(pid, request)
            await arriving()
            assert zc.is_alive(pid)

    run(main)


def test_terminate_child_with_a_wrong_kind_of_id_then_an_error_and_no_child_ends() -> None:
    async def main() -> None:
        supervisor = await zc.Supervisor.start([zc.ChildSpec("ann", DonationWorker, ("ann",))])
        dynamic = await zc.DynamicSupervisor.start()
        pid = await dynamic.start_child((DonationWorker, "bob"))
        for id in (["ann"], pid, None):
            with pytest.raises(zc.NotRegistered, match="child"):
                await supervisor.terminate_child(id)  # type: ignore[arg-type]
        for each in (["ann"], "ann", None):
            with pytest.raises(zc.ConfigError, match="by their pids"):
                await dynamic.terminate_child(each)  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            await supervisor.which_children("all")  # type: ignore[call-arg]
        assert [row.state for row in await supervisor.which_children()] == ["running"]
        assert [row.pid for row in await dynamic.which_children()] == [pid]

    run(main)


def test_children_or_arguments_of_a_wrong_type_then_config_error() -> None:
    async def main() -> None:
        with pytest.raises(zc.StartFailed, match="children are a list, not <class"):
            await zc.Supervisor.start(DonationWorker)
        for fields in ({"args": "ann"}, {"args": 1}, {"kwargs": ["donor"]}):
            with pytest.raises(zc.ConfigError, match="args is a tuple and kwargs a dict"):
                zc.ChildSpec("ann", DonationWorker, **fields)  # type: ignore[arg-type]
        dynamic = await zc.DynamicSupervisor.start()
        assert await dynamic.start_child(zc.ChildSpec("ann", DonationWorker, ["ann"]))  # type: ignore[arg-type]

    run(main)


def test_timer_for_an_invalid_destination_then_config_error_when_it_is_started() -> None:
    """When the timer expires there is no caller to raise the error in. Source: erlang:send_after/3, badarg."""

    async def main() -> None:
        for dest in (7, None, ("worker", "a", "b"), object()):
            for later in (zc.send_after, zc.start_timer):
                with pytest.raises(zc.ConfigError, match="is not a destination"):
                    later(1.0, dest, "x")  # type: ignore[arg-type]
        assert zc.read_timer(zc.send_after(1.0, "nobody yet", "x")) == 1.0

    run(main)


def test_reply_to_an_invalid_caller_then_the_error_says_what_a_caller_is() -> None:
    async def main() -> None:
        worker = await DonationWorker.start("ann")
        for wrong in (worker, worker.pid, None, "ann"):
            with pytest.raises(zc.ConfigError, match="the caller that handle_call was given"):
                zc.reply(wrong, "x")  # type: ignore[arg-type]

    run(main)


def test_unknown_mailbox_policy_then_config_error_with_and_without_a_bound() -> None:
    async def main() -> None:
        count = len(zc.node().scheduler.pids())
        for bound in (None, 10):
            with pytest.raises(zc.ConfigError, match="a mailbox policy is"):
                zc.spawn(wait_forever, bound=bound, policy="drop_all")  # type: ignore[arg-type]
        assert len(zc.node().scheduler.pids()) == count

    run(main)


@pytest.mark.parametrize("name", ["pid", "dest"])
def test_server_sets_an_attribute_that_handles_have_then_start_failed_explains_it(name: str) -> None:
    class Watcher(zc.GenServer):
        def init(self) -> None:
            setattr(self, name, zc.self())

    async def main() -> None:
        with pytest.raises(zc.StartFailed, match="is where its handles lead: give your attribute another name"):
            await Watcher.start()

    run(main)
