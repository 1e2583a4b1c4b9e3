"""Functions called on other nodes with ``erpc``: outcomes, timeouts, lost nodes, many nodes, limits."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.nodes import remote_functions as remote
from tests.support.running import arriving, now_ms, run
from zmqcluster import _core
from zmqcluster.core import Call, NoReply
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    ConfigError,
    EncodeError,
    NoConnectionError,
    NoProcessError,
    NotExported,
    RemoteBusy,
    RemoteError,
    RemoteExit,
    RequestFailed,
    UnsendableReply,
)
from zmqcluster.exits import Kill, Killed, Normal
from zmqcluster.ids import Pid
from zmqcluster.otp import erpc
from zmqcluster.otp.erpc import Failed, Returned
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.requests import Requests, send_request
from zmqcluster.runtime.process import exit, process_info, receive, send
from zmqcluster.runtime.process import self as this_process
from zmqcluster.runtime.remote import service as service
from zmqcluster.runtime.remote.remote_spawn import spawn_on
from zmqcluster.testing.simulation import Simulation

UNREACHABLE = "nobody@10.0.0.99:7100"
WITHIN_MS = 60_000.0


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with remote.three_nodes() as simulation:
        yield simulation


async def outcome(node: str, function: Any, *arguments: Any, **keywords: Any) -> Any:
    """The value of a call, or its exception."""
    try:
        return await erpc.call(node, function, *arguments, **keywords)
    except ClusterError as error:
        return error


# --- outcomes


def test_value_exception_exit_and_signal_then_an_outcome_each(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        value = await outcome(b, remote.add, 2, other=3)
        raised = await outcome(b, remote.fail, "no")
        own = await outcome(b, remote.fail_as_the_package_does)
        left = await outcome(b, remote.leave, ("for", "good"))
        signalled = [await outcome(b, remote.signal_itself, "die"), await outcome(b, remote.killed)]
        return value, raised, own, left, signalled

    value, raised, own, left, signalled = cluster.run_on("a", main)
    assert value == 5
    assert isinstance(raised, RemoteError)
    assert (raised.node, raised.kind, raised.text, raised.error) == (b, "ValueError", "no", None)
    assert raised.function == f"{remote.__name__}:fail"
    assert raised.trace.startswith("Traceback") and "raise ValueError(text)" in raised.trace
    assert "remote.py" not in raised.trace.replace("remote_functions.py", "")
    assert isinstance(own, RemoteError) and isinstance(own.error, NoProcessError) and own.error.dest == "the ledger"
    assert own.__cause__ is own.error
    assert isinstance(left, RemoteExit) and (left.reason, left.by_signal) == (("for", "good"), False)
    assert [(each.reason, each.by_signal) for each in signalled] == [("die", True), (Killed(), True)]


def test_exit_normal_before_a_value_then_remote_exit(cluster: Simulation) -> None:
    async def main() -> Any:
        return await outcome(cluster.full_name("b"), remote.leave, Normal())

    left = cluster.run_on("a", main)
    assert isinstance(left, RemoteExit) and left.reason == Normal()


def test_exit_signal_of_another_process_then_remote_exit_with_its_reason(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def killer() -> None:
        await asyncio.sleep(0.2)
        (pid,) = [pid for pid in cluster.node("b").scheduler.pids() if "wait_for_ever" in label_of(pid)]
        exit(pid, "from elsewhere")

    async def main() -> Any:
        cluster.spawn("b", killer)
        return await outcome(b, remote.wait_for_ever)

    ended = cluster.run_on("a", main)
    assert isinstance(ended, RemoteExit) and (ended.reason, ended.by_signal) == ("from elsewhere", True)


def label_of(pid: Pid) -> str:
    return str((process_info(pid) or {}).get("label"))


def test_killed_before_its_first_step_then_remote_exit(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    class Service(service.RemoteService):
        def perform(self, *arguments: Any) -> None:
            before = set(_core.current_scheduler().pids())
            super().perform(*arguments)
            for pid in set(_core.current_scheduler().pids()) - before:
                _core.current_scheduler().exit(pid, pid, Kill())

    killing = Service()
    cluster.node("b").remote.perform = killing.perform  # type: ignore[method-assign]

    async def main() -> Any:
        return await outcome(b, remote.add, 1, timeout_s=None)

    ended = cluster.run_on("a", main)
    assert isinstance(ended, RemoteExit) and ended.reason == Killed()


def test_unsendable_result_then_remote_error_with_unsendable_reply(cluster: Simulation) -> None:
    async def main() -> Any:
        return await outcome(cluster.full_name("b"), remote.unsendable)

    failed = cluster.run_on("a", main)
    assert isinstance(failed, RemoteError) and isinstance(failed.error, UnsendableReply)
    assert "its result cannot be sent: message: a value of type object" in str(failed)


def test_system_exit_then_remote_error_and_the_node_continues(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        return await outcome(b, remote.stop_the_program), await outcome(b, remote.add, 1)

    failed, value = cluster.run_on("a", main)
    assert isinstance(failed, RemoteError) and failed.kind == "SystemExit" and value == 2


def test_wrong_arguments_then_remote_error_of_a_type_error(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        return await outcome(b, remote.add), await outcome(b, remote.where, 1, 2)

    for failed in cluster.run_on("a", main):
        assert isinstance(failed, RemoteError) and failed.kind == "TypeError"


def test_remote_error_then_its_notes_have_the_remote_traceback(cluster: Simulation) -> None:
    async def main() -> Any:
        return await outcome(cluster.full_name("b"), remote.fail, "no")

    failed = cluster.run_on("a", main)
    assert "raise ValueError(text)" in "".join(failed.__notes__)
    assert str(failed) == f"{remote.__name__}:fail on {cluster.full_name('b')} raised ValueError: no"


def test_call_to_the_own_node_then_the_same_outcomes(cluster: Simulation) -> None:
    a = cluster.full_name("a")

    async def main() -> Any:
        return (
            await outcome(a, remote.add, 1),
            await outcome(a, remote.fail, "no"),
            await outcome(a, remote.leave, "r"),
            await outcome(a, remote.killed),
            await outcome(a, remote.not_exported),
            await outcome(a, remote.sleep_then, 5.0, 1, timeout_s=0.1),
            await outcome(a, remote.me) != this_process(),
        )

    value, raised, left, killed, unknown, late, elsewhere = cluster.run_on("a", main)
    assert (value, raised.kind, left.by_signal, killed.by_signal) == (2, "ValueError", False, True)
    assert isinstance(unknown, NotExported) and isinstance(late, CallTimeout) and elsewhere


def test_call_and_spawn_on_a_node_without_a_name() -> None:
    async def main() -> None:
        own = this_process().node
        assert await erpc.call(own, remote.add, 1) == 2
        assert isinstance(await outcome(own, remote.fail, "x"), RemoteError)
        pid = await spawn_on(own, remote.echo, this_process())
        send(pid, 1)
        assert await receive(timeout_s=1.0) == ("echo", 1)

    run(main)


def test_copy_messages_then_arguments_are_copied() -> None:
    async def main() -> None:
        shared = [1]
        result = await erpc.call(this_process().node, "tests.identity", shared)
        assert result == shared and result is not shared
        with pytest.raises(EncodeError):
            await erpc.call(this_process().node, "tests.identity", object())

    run(main, copy_messages=True)


# --- lost nodes and timeouts


def test_unreachable_then_no_connection(cluster: Simulation) -> None:
    async def main() -> Any:
        return [await outcome(UNREACHABLE, remote.add, 1) for _ in range(2)]

    for failed in cluster.run_on("a", main, WITHIN_MS):
        assert isinstance(failed, NoConnectionError) and failed.node == UNREACHABLE


@pytest.mark.parametrize("how", ["crash", "cut", "disconnect"])
def test_node_lost_during_the_call_then_no_connection(cluster: Simulation, how: str) -> None:
    b = cluster.full_name("b")

    async def lose() -> None:
        await asyncio.sleep(0.2)
        if how == "crash":
            cluster.crash("b")
        elif how == "cut":
            cluster.cut("a", "b")
        else:
            cluster.node("a").disconnect(b)

    async def main() -> Any:
        cluster.spawn("a", lose)
        return await outcome(b, remote.wait_for_ever, timeout_s=None)

    failed = cluster.run_on("a", main)
    assert isinstance(failed, NoConnectionError) and failed.node == b


def test_node_lost_during_the_call_then_the_function_runs_on_there(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        async def cut() -> None:
            await asyncio.sleep(0.2)
            cluster.cut("a", "b")

        cluster.spawn("a", cut)
        return await outcome(b, remote.sleep_then, 3.0, "ran on", timeout_s=None)

    assert isinstance(cluster.run_on("a", main), NoConnectionError)
    cluster.run_ms(5_000)
    assert remote.done == ["ran on"]


def test_timeout_then_no_late_result_and_the_function_runs_on(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        before_ms = now_ms()
        late = await outcome(b, remote.sleep_then, 1.0, "late", timeout_s=0.3)
        took_ms = now_ms() - before_ms
        return late, took_ms, list(remote.done), await arriving(2.0)

    late, took_ms, done_then, mailbox = cluster.run_on("a", main)
    assert isinstance(late, CallTimeout) and took_ms == pytest.approx(300, abs=5)
    assert late.timeout_s == 0.3 and b in late.server
    assert done_then == [] and mailbox == [] and remote.done == ["late"]


def test_blocked_node_then_call_timeout(cluster: Simulation) -> None:
    cluster.block("b")

    async def main() -> Any:
        return await outcome(cluster.full_name("b"), remote.add, 1, timeout_s=2.0)

    assert isinstance(cluster.run_on("a", main), CallTimeout)


def test_no_timeout_given_then_call_timeout_after_5_s(cluster: Simulation) -> None:
    async def main() -> Any:
        before_ms = now_ms()
        late = await outcome(cluster.full_name("b"), remote.wait_for_ever)
        return late, now_ms() - before_ms

    late, took_ms = cluster.run_on("a", main)
    assert isinstance(late, CallTimeout) and took_ms == pytest.approx(5_000, abs=5)


@pytest.mark.parametrize("timeout_s", [-1, float("nan"), "soon"])
def test_invalid_timeout_then_an_error_and_the_function_does_not_run(cluster: Simulation, timeout_s: Any) -> None:
    async def main() -> None:
        for node in (cluster.full_name("a"), cluster.full_name("b")):
            with pytest.raises((ConfigError, TypeError)):
                await erpc.call(node, remote.sleep_then, 0, "must not run", timeout_s=timeout_s)
        await asyncio.sleep(0.1)

    cluster.run_on("a", main)
    assert remote.done == []


# --- multicall


def test_multicall_then_one_outcome_per_node_in_their_order(cluster: Simulation) -> None:
    a, b = cluster.full_name("a"), cluster.full_name("b")

    async def main() -> Any:
        return await erpc.multicall([a, b, UNREACHABLE, a], remote.where)

    one, two, bad, three = cluster.run_on("a", main, WITHIN_MS)
    assert (one, two, three) == (Returned(a), Returned(b), Returned(a))
    assert isinstance(bad, Failed) and isinstance(bad.error, NoConnectionError)


def test_multicall_then_each_class_of_outcome(cluster: Simulation) -> None:
    nodes = [cluster.full_name(name) for name in "abc"]

    async def main() -> Any:
        raised = await erpc.multicall(nodes, remote.fail, "no")
        exited = await erpc.multicall(nodes, remote.leave, "gone")
        unknown = await erpc.multicall(nodes, "no.such:function")
        return raised, exited, unknown, await erpc.multicall([], remote.add, 1)

    raised, exited, unknown, none = cluster.run_on("a", main)
    assert [type(each.error) for each in raised] == [RemoteError] * 3 and none == []
    assert [(each.error.node, each.error.reason) for each in exited] == [(node, "gone") for node in nodes]
    assert [type(each.error) for each in unknown] == [NotExported] * 3


def test_multicall_to_slow_nodes_then_it_takes_one_timeout(cluster: Simulation) -> None:
    b, c = cluster.full_name("b"), cluster.full_name("c")

    async def main() -> Any:
        before_ms = now_ms()
        outcomes = await erpc.multicall([b, c] * 5, remote.sleep_then, 1.0, "late", timeout_s=0.5)
        took_ms = now_ms() - before_ms
        in_time = await erpc.multicall([b, c] * 5, remote.sleep_then, 0.4, "x", timeout_s=0.5)
        return outcomes, took_ms, in_time, await arriving(2.0)

    outcomes, took_ms, in_time, mailbox = cluster.run_on("a", main)
    assert [type(each.error) for each in outcomes] == [CallTimeout] * 10
    assert took_ms == pytest.approx(500, abs=5)
    assert in_time == [Returned("x")] * 10 and mailbox == []


def test_multicall_with_an_unsendable_argument_then_encode_error(cluster: Simulation) -> None:
    async def main() -> None:
        await erpc.multicall([cluster.full_name("b")], remote.add, object())

    with pytest.raises(EncodeError):
        cluster.run_on("a", main)


# --- cast


def test_cast_then_returns_at_once_and_the_function_runs(cluster: Simulation) -> None:
    nodes = [cluster.full_name(name) for name in "abc"]

    async def main() -> Any:
        before_ms = now_ms()
        erpc.cast(nodes[1], remote.sleep_then, 0.1, "cast")
        erpc.multicast([*nodes, UNREACHABLE], remote.sleep_then, 0.2, what="multicast")
        took_ms = now_ms() - before_ms
        return took_ms, await arriving(1.0)

    assert cluster.run_on("a", main) == (0, [])
    assert remote.done == ["cast", *["multicast"] * 3]


def test_cast_of_a_failing_function_then_no_error(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        for function, arguments in [
            (remote.fail, ("no",)),
            (remote.leave, ("gone",)),
            (remote.killed, ()),
            (remote.unsendable, ()),
            (remote.add, (1, 2, 3)),
            (remote.not_exported, ()),
        ]:
            erpc.cast(b, function, *arguments)
        erpc.cast(UNREACHABLE, remote.add, 1)
        mailbox = await arriving(1.0)
        return mailbox, await erpc.call(b, remote.add, 1)

    assert cluster.run_on("a", main) == ([], 2)


def test_cast_with_an_unsendable_argument_or_a_malformed_name_then_an_error(cluster: Simulation) -> None:
    async def main() -> None:
        with pytest.raises(EncodeError):
            erpc.cast(cluster.full_name("b"), remote.add, object())
        with pytest.raises(ConfigError):
            erpc.cast(cluster.full_name("b"), lambda: None)
        with pytest.raises(ConfigError):
            erpc.cast("no node", remote.add, 1)

    cluster.run_on("a", main)


# --- requests


class Slow(GenServer):
    """Does not reply to ``never``."""

    def handle_call(self, request: Any, caller: Call) -> Any:
        return NoReply() if request == "never" else request


def test_request_awaited_later_then_its_outcome(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        request, failing = erpc.send_request(b, remote.sleep_then, 0.2, 7), erpc.send_request(b, remote.fail, "x")
        assert not request.done()
        assert await request == 7 and request.done()
        with pytest.raises(RemoteError) as failed:
            await failing
        return failed.value.text

    assert cluster.run_on("a", main) == "x"


def test_requests_of_functions_and_servers_in_one_collection(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        server = await Slow.start()
        requests = Requests(
            [
                erpc.send_request(b, remote.sleep_then, 0.3, "function", label="third"),
                erpc.send_request(b, remote.leave, "gone", label="exit"),
                send_request(server.pid, "server", label="first"),
                erpc.send_request(UNREACHABLE, remote.add, 1, label="lost"),
            ]
        )
        results: dict[str, Any] = {}
        while requests:
            try:
                label, value = await requests.receive(10.0)
                results[label] = value
            except RequestFailed as failed:
                results[failed.label] = failed.error
        return results

    results = cluster.run_on("a", main, WITHIN_MS)
    assert (results["first"], results["third"]) == ("server", "function")
    assert isinstance(results["exit"], RemoteExit) and isinstance(results["lost"], NoConnectionError)


def test_abandoned_request_then_no_message(cluster: Simulation) -> None:
    async def main() -> Any:
        erpc.send_request(cluster.full_name("b"), remote.sleep_then, 0.1, 1).abandon()
        return await arriving(1.0)

    assert cluster.run_on("a", main) == [] and remote.done == [1]


def test_call_from_a_plain_task_of_a_process(cluster: Simulation) -> None:
    async def main() -> Any:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(erpc.call(cluster.full_name("b"), remote.add, n)) for n in range(5)]
        return [task.result() for task in tasks]

    assert cluster.run_on("a", main) == [1, 2, 3, 4, 5]


# --- exported functions


def test_call_of_what_is_not_exported_then_refused_and_nothing_ran(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        names = [remote.not_exported, "os:system", "builtins:eval", "zmqcluster.otp.erpc:call", "", ":", "a:b:c"]
        return [await outcome(b, name) for name in names]

    refused = cluster.run_on("a", main)
    assert [type(each) for each in refused] == [NotExported] * 7
    assert refused[1].function == "os:system" and remote.done == []


@pytest.mark.parametrize(
    "request_",
    [None, 7, (), ("name",), ("name", (), None, None), (["unhashable"], ()), (7, ()), ("tests.identity", 7)],
)
@pytest.mark.parametrize("method", [service.CALL, service.SPAWN, "$other", "call", None])
def test_malformed_call_to_the_node_itself_then_an_error_and_the_node_continues(
    cluster: Simulation, request_: Any, method: str | None
) -> None:
    """A peer with other software may send it."""
    b = cluster.full_name("b")
    sendable = request_ if isinstance(request_, tuple) else (request_,)

    async def main() -> Any:
        with pytest.raises(ClusterError):
            await _core.current_scheduler().call(Pid(b, 0, 0), sendable, 1.0, method)
        return await erpc.call(b, remote.add, 1)

    assert cluster.run_on("a", main) == 2


def test_invalid_options_of_a_spawn_then_refused(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        name = f"{remote.__name__}:add"
        for options in ({"link": True}, {"name": 7}, {"bound": -1}, {"policy": "other", "bound": 1}):
            with pytest.raises(ClusterError):
                await _core.current_scheduler().call(Pid(b, 0, 0), (name, (1,), None), 1.0, service.SPAWN, options)

    cluster.run_on("a", main)


# --- limits


def test_too_many_calls_at_a_time_then_remote_busy(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "REMOTE_CALLS_MAX", 3)
    b = cluster.full_name("b")

    async def main() -> Any:
        running = [erpc.send_request(b, remote.sleep_then, 0.5, number) for number in range(3)]
        await asyncio.sleep(0.1)
        busy = await outcome(b, remote.add, 1)
        for request in running:
            await request
        return busy, await outcome(b, remote.add, 1)

    busy, value = cluster.run_on("a", main)
    assert isinstance(busy, RemoteBusy) and (busy.node, busy.limit) == (b, 3) and value == 2


def test_functions_with_too_many_bytes_of_arguments_then_the_next_is_refused(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        running = [erpc.send_request(b, remote.sleep_then, 3.0, bytes(8 * 2**20)) for _ in range(14)]
        await asyncio.sleep(2.0)
        busy = await outcome(b, remote.add, 1)
        for request in running:
            await request
        return busy, await outcome(b, remote.add, 1)

    busy, value = cluster.run_on("a", main)
    assert isinstance(busy, RemoteBusy) and busy.limit == 14 and value == 2


def test_many_calls_then_no_process_is_left(cluster: Simulation) -> None:
    b = cluster.full_name("b")
    before = [cluster.node(name).scheduler.process_count for name in "ab"]

    async def main() -> None:
        for function, arguments in [(remote.add, (1,)), (remote.fail, ("x",)), (remote.killed, ())] * 20:
            await outcome(b, function, *arguments)

    cluster.run_on("a", main)
    cluster.run_ms(100)
    assert [cluster.node(name).scheduler.process_count for name in "ab"] == before


def test_nested_calls_between_two_nodes(cluster: Simulation) -> None:
    a, b = cluster.full_name("a"), cluster.full_name("b")

    async def main() -> Any:
        return await erpc.call(b, remote.nested_calls, a, 20)

    assert cluster.run_on("a", main) == 20


def test_call_and_spawn_after_a_partition(cluster: Simulation) -> None:
    b = cluster.full_name("b")

    async def main() -> Any:
        return await outcome(b, remote.add, 1, timeout_s=2.0)

    cluster.cut("a", "bc")
    cluster.run_ms(3_000)
    assert isinstance(cluster.run_on("a", main, WITHIN_MS), NoConnectionError | CallTimeout)
    cluster.heal()
    cluster.eventually(lambda: len(cluster.node("a").nodes()) == 2, within_ms=30_000)
    assert cluster.run_on("a", main) == 2

    async def spawned() -> Any:
        pid = await spawn_on(b, remote.echo, this_process())
        send(pid, "again")
        return await receive(timeout_s=1.0)

    assert cluster.run_on("a", spawned) == ("echo", "again")


def test_function_of_an_allowed_module_then_called_without_a_decorator() -> None:
    async def main() -> Any:
        own = this_process().node
        value = await outcome(own, "tests.support.running:now_ms")
        private = await outcome(own, "tests.support.nodes.remote_functions:not_exported")
        return value, private, (await spawn_on(own, "tests.support.running:now_ms")).node == own

    value, private, is_there = run(main, spawn_allow=["tests.support.running"])
    assert isinstance(value, float) and isinstance(private, NotExported) and is_there
