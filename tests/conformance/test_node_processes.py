"""Processes of different nodes: signals, links, monitors, names, aliases and calls work as on one node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

from tests.support.running import arriving, end_of
from zmqcluster.core import Call, Down, Exit, NoReply, Stop, call, cast
from zmqcluster.errors import (
    AlreadyStarted,
    CallRefused,
    CallTimeout,
    ConfigError,
    EncodeError,
    NoConnectionError,
    NoProcessError,
    NoSuchMethod,
    NotExported,
    Refusal,
    ServerExited,
    StartFailed,
    UnsendableReply,
)
from zmqcluster.exits import Crashed, Kill, Killed, NoConnection, NoProcess, Normal, Shutdown
from zmqcluster.ids import Pid, Ref
from zmqcluster.otp import sys
from zmqcluster.otp.gen_server import GenServer, reply, stop
from zmqcluster.otp.requests import Requests, send_request
from zmqcluster.runtime.process import (
    alias,
    demonitor,
    exit,
    forever,
    is_alive,
    link,
    monitor,
    process_info,
    receive,
    register,
    send,
    send_after,
    spawn,
    trap_exits,
    unalias,
    unlink,
)
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing.simulation import Simulation
from zmqcluster.tools.monitoring import inspect

UNREACHABLE = "nobody@10.0.0.99:7100"


class RemoteNode:
    """Node b of a simulation, for the processes of node a."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.name = simulation.full_name("b")

    def spawn(self, function: Callable[..., Coroutine[Any, Any, object]], *arguments: Any) -> Pid:
        return self.simulation.spawn("b", function, *arguments)

    def is_alive(self, pid: Pid) -> bool:
        return self.simulation.node("b").scheduler.is_alive(pid)

    def info(self, pid: Pid) -> dict[str, Any]:
        return self.simulation.node("b").scheduler.describe(pid) or {}


Main = Callable[[RemoteNode], Coroutine[Any, Any, Any]]


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with Simulation(seed=2, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.eventually(lambda: simulation.node("a").nodes(), within_ms=5_000)
        yield simulation


def run(pair: Simulation, main: Main, within_ms: float = 60_000.0) -> Any:
    """Run ``main`` as a process of node a."""
    return pair.run_on("a", lambda: main(RemoteNode(pair)), within_ms)


# --- what runs on b


async def forward(to: Pid, name: str | None = None, trap: bool = True) -> None:
    """Forward all messages to ``to``; an Exit as a tuple of its fields."""
    trap_exits(trap)
    if name is not None:
        register(name)
    while True:
        match await receive():
            case Exit(pid, reason):
                send(to, ("forwarded", ("exit", pid, reason)))
            case message:
                send(to, ("forwarded", message))


async def end_on_message() -> None:
    reason = await receive()
    if reason == "crash":
        raise ValueError("failed")
    if reason != "return":
        exit(reason)


async def forwarded(timeout_s: float = 1.0) -> Any:
    _, message = await receive(("forwarded", ...), timeout_s=timeout_s)
    return message


# --- messages


def test_ten_thousand_messages_then_each_arrives_once_and_in_order(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forward, this_process())
        for number in range(10_000):
            send(pid, number)
        return [await forwarded() for _ in range(10_000)]

    assert run(pair, main) == list(range(10_000))


def test_send_to_an_ended_process_or_an_unknown_name_then_no_error(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(end_on_message)
        send(pid, "return")
        await end_of(pid)
        send(pid, "late")
        send(("nobody", remote.name), "late")
        send(("nobody", UNREACHABLE), "late")
        return await arriving(8.0)

    assert run(pair, main) == []


def test_exit_signal_between_two_messages_then_the_second_does_not_arrive(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forward, this_process(), None, False)
        ref = monitor(pid)
        send(pid, 1)
        exit(pid, "between")
        send(pid, 2)
        received = await arriving()
        return [each for each in received if each != ("forwarded", 1)] == [Down(ref, pid, "between")]

    assert run(pair, main)


def test_messages_by_pid_name_and_alias_then_in_one_order(pair: Simulation) -> None:
    async def aliased(to: Pid) -> None:
        register("one")
        send(to, alias())
        await forward(to)

    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(aliased, this_process())
        other = await receive(Ref)
        for number in range(300):
            send((pid, ("one", remote.name), other)[number % 3], number)
        return [await forwarded() for _ in range(300)]

    assert run(pair, main) == list(range(300))


def test_process_info_of_a_remote_process_then_config_error(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> None:
        pid = remote.spawn(forever)
        for look in (process_info, is_alive):
            with pytest.raises(ConfigError):
                look(pid)

    run(pair, main)


# --- exit signals and links

ENDS = {
    "return": (Normal(), None),
    "crash": (Crashed("ValueError", "failed"), Crashed("ValueError", "failed")),
    "reason": ("reason", "reason"),
    "shutdown": (Shutdown("s"), Shutdown("s")),
    "kill": (Kill(), Kill()),
    "killed": (Killed(), Killed()),
}  # message to b -> the reason if the linked process traps exits, its exit reason if not (None: it lives)


@pytest.mark.parametrize("command", ENDS)
def test_end_of_a_linked_remote_process_then_its_exit_signal(pair: Simulation, command: str) -> None:
    message, end = ENDS[command]
    order: Any = {"shutdown": Shutdown("s"), "kill": Kill(), "killed": Killed()}.get(command, command)

    async def owner(pid: Pid, trap: bool, to: Pid) -> None:
        trap_exits(trap)
        link(pid)
        send(to, "linked")
        send(to, ("got", await receive()))

    async def main(remote: RemoteNode) -> Any:
        results = []
        for trap in (True, False):
            pid = remote.spawn(end_on_message)
            linked = spawn(owner, pid, trap, this_process())
            await receive("linked")
            ref = monitor(linked)
            send(pid, order)
            received = await arriving(0.3)
            results.append([each.reason for each in received if isinstance(each, Down) and each.ref == ref])
            results.append([each[1].reason for each in received if isinstance(each, tuple)])
        return results

    trapped_end, trapped, plain_end, plain = run(pair, main)
    assert [same(message)(each) for each in trapped] == [True] and trapped_end == [Normal()]
    assert plain == [] and [same(end)(each) for each in plain_end] == ([] if end is None else [True])


def same(reason: Any) -> Callable[[Any], bool]:
    """Return a check for an equal reason; tracebacks may differ."""
    if isinstance(reason, Crashed):
        return lambda other: isinstance(other, Crashed) and (other.kind, other.text) == (reason.kind, reason.text)
    return lambda other: bool(other == reason)


@pytest.mark.parametrize("trap", [True, False])
@pytest.mark.parametrize("reason", [Normal(), Kill(), Killed(), "reason", Shutdown()])
def test_exit_to_a_remote_process_then_as_on_one_node(pair: Simulation, reason: Any, trap: bool) -> None:
    """The rows ``exit(P, R)`` in docs/servers/processes.md: a process that traps exits gets all but Kill."""

    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forward, this_process(), None, trap)
        ref = monitor(pid)
        exit(pid, reason)
        received = await arriving(0.3)
        ends = [each.reason for each in received if isinstance(each, Down) and each.ref == ref]
        return ends, [each[1] for each in received if isinstance(each, tuple)], this_process()

    ends, messages, sender = run(pair, main)
    if reason == Kill():
        assert (ends, messages) == ([Killed()], [])
    elif trap:
        assert (ends, messages) == ([], [("exit", sender, reason)])
    else:
        assert (ends, messages) == ([] if reason == Normal() else [reason], [])


def test_link_to_an_ended_remote_process_then_noproc(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(end_on_message)
        send(pid, "return")
        await end_of(pid)
        trap_exits()
        link(pid)
        return await receive(timeout_s=1.0) == Exit(pid, NoProcess())

    assert run(pair, main)


def test_link_twice_and_unlink_once_then_not_linked(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(end_on_message)
        trap_exits()
        link(pid)
        link(pid)
        unlink(pid)
        await asyncio.sleep(0.1)
        assert remote.info(pid)["links"] == []
        send(pid, "crash")
        return await arriving(0.3)

    assert run(pair, main) == []


def test_unlink_while_an_exit_signal_is_on_the_way_then_it_does_not_arrive(pair: Simulation) -> None:

    async def main(remote: RemoteNode) -> Any:
        trap_exits()
        for _ in range(20):
            pid = remote.spawn(end_on_message)
            link(pid)
            await asyncio.sleep(0.05)
            pair.at("b", lambda pid=pid: remote.simulation.node("b").scheduler.exit(pid, pid, "under way"))
            unlink(pid)
        return await arriving(0.5)

    assert run(pair, main) == []


def test_link_again_while_an_exit_signal_is_on_the_way_then_one_exit(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        trap_exits()
        pid = remote.spawn(end_on_message)
        link(pid)
        await asyncio.sleep(0.05)
        pair.at("b", lambda: remote.simulation.node("b").scheduler.exit(pid, pid, "under way"))
        unlink(pid)
        link(pid)
        return [each.pid == pid and each.reason in ("under way", NoProcess()) for each in await arriving(0.5)]

    assert run(pair, main) == [True]


def test_chain_of_links_over_both_nodes_then_all_end(pair: Simulation) -> None:
    async def hop(remote: RemoteNode, depth: int, to: Pid) -> None:
        if depth == 0:
            send(to, this_process())
        else:
            following = pair.spawn("ab"[depth % 2], hop, remote, depth - 1, to)
            link(following)
        await forever()

    async def main(remote: RemoteNode) -> Any:
        first = spawn(hop, remote, 10, this_process())
        last = await receive(Pid)
        await asyncio.sleep(0.2)
        ref = monitor(first)
        exit(last, "the end")
        down = await receive(timeout_s=1.0)
        return down == Down(ref, first, "the end")

    assert run(pair, main)


def test_link_and_monitor_of_an_unreachable_node_then_noconnection(pair: Simulation) -> None:
    stranger = Pid(UNREACHABLE, 1, 5)

    async def main(remote: RemoteNode) -> Any:
        trap_exits()
        link(stranger)
        ref, named = monitor(stranger), monitor(("name", UNREACHABLE))
        received = [await receive(timeout_s=20.0) for _ in range(3)]
        lost = NoConnection(UNREACHABLE)
        expected = [
            Exit(stranger, lost),
            Down(ref, stranger, lost),
            Down(named, ("name", UNREACHABLE), lost),
        ]
        return all(each in received for each in expected)

    assert run(pair, main)


# --- monitors


@pytest.mark.parametrize("command", ENDS)
def test_end_of_a_monitored_remote_process_then_one_down_for_each_monitor(pair: Simulation, command: str) -> None:
    order: Any = {"shutdown": Shutdown("s"), "kill": Kill(), "killed": Killed()}.get(command, command)

    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(end_on_message)
        refs = [monitor(pid), monitor(pid)]
        send(pid, order)
        received = await arriving(0.3)
        return [same(ENDS[command][0])(each.reason) for each in received], {each.ref for each in received} == set(refs)

    assert run(pair, main) == ([True, True], True)


def test_end_of_the_monitoring_process_then_its_monitors_are_removed(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forever)

        async def watcher() -> None:
            monitor(pid)
            monitor(pid)
            await asyncio.sleep(0.1)

        await end_of(spawn(watcher))
        await asyncio.sleep(0.1)
        return remote.info(pid)["watchers"], remote.is_alive(pid)

    assert run(pair, main) == ([], True)


def test_demonitor_with_flush_and_info(pair: Simulation) -> None:
    """``info`` is False exactly if the Down was delivered."""

    async def main(remote: RemoteNode) -> Any:
        alive, dead = remote.spawn(forever), remote.spawn(end_on_message)
        standing, fired, queued = monitor(alive), monitor(dead), monitor(dead)
        send(dead, "return")
        await asyncio.sleep(0.1)
        answers = (
            demonitor(standing, info=True),
            demonitor(fired, flush=True, info=True),
            demonitor(queued, info=True),
            demonitor(standing, info=True),
        )
        exit(alive, Kill())
        return answers, [each.ref == queued for each in await arriving(0.3)]

    assert run(pair, main) == ((True, False, False, False), [True])


def test_demonitor_while_the_down_is_on_the_way_then_it_does_not_arrive(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(end_on_message)
        ref = monitor(pid)
        await asyncio.sleep(0.05)
        pair.at("b", lambda: remote.simulation.node("b").scheduler.exit(pid, pid, "under way"))
        return demonitor(ref, info=True), await arriving(0.5)

    assert run(pair, main) == (True, [])


def test_monitor_of_an_unknown_name_then_noproc(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        ref = monitor(("nobody", remote.name))
        return await receive(timeout_s=1.0) == Down(ref, ("nobody", remote.name), NoProcess())

    assert run(pair, main)


def test_monitor_by_name_then_down_has_the_name_and_node(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        first = remote.spawn(forward, this_process(), "held", False)
        await asyncio.sleep(0.05)
        ref = monitor(("held", remote.name))
        exit(first, "first")
        down = await receive(Down, timeout_s=1.0)
        remote.spawn(forward, this_process(), "held")
        await asyncio.sleep(0.05)
        again = monitor(("held", remote.name))
        send(("held", remote.name), 1)
        received = await forwarded()
        return down == Down(ref, ("held", remote.name), "first"), received, demonitor(again, info=True)

    assert run(pair, main) == (True, 1, True)


def test_monitored_node_is_cut_off_then_noconnection_and_the_process_lives(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forward, this_process(), "held")
        refs = {monitor(pid): pid, monitor(("held", remote.name)): ("held", remote.name)}
        await asyncio.sleep(0.1)
        pair.cut("a", "b")
        downs = [await receive(Down, timeout_s=5.0) for _ in refs]
        are_right = [refs[down.ref] == down.object and down.reason == NoConnection(remote.name) for down in downs]
        lives = remote.is_alive(pid)
        pair.heal()
        await asyncio.sleep(20.0)
        send(pid, "after the heal")
        return are_right, lives, await forwarded(), remote.info(pid)["watchers"]

    assert run(pair, main) == ([True, True], True, "after the heal", [])


# --- restarts and partitions


def test_pids_of_an_earlier_incarnation_then_noproc_and_no_message_arrives(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        me = this_process()
        old = [remote.spawn(forward, me) for _ in range(5)]
        server = await Server.start_on(remote.name)
        await asyncio.sleep(0.1)
        pair.crash("b")
        await asyncio.sleep(1.0)
        return old, server.pid

    old, server = run(pair, main)
    pair.restart("b")
    pair.eventually(lambda: pair.node("a").nodes(), within_ms=20_000)

    async def again(remote: RemoteNode) -> Any:
        trap_exits()
        new = [remote.spawn(forward, this_process()) for _ in range(10)]
        assert {pid.id for pid in new} & {pid.id for pid in old}
        downs, exits = [], []
        for pid in [*old, server]:
            send(pid, "for the old one")
            cast(pid, "for the old one")
            ref = monitor(pid)
            downs.append(await receive(Down, timeout_s=1.0) == Down(ref, pid, NoProcess()))
            link(pid)
            exits.append(await receive(Exit, timeout_s=1.0) == Exit(pid, NoProcess()))
            with pytest.raises(NoProcessError):
                await call(pid, "for the old one")
            exit(pid, Kill())
        return downs, exits, await arriving(0.3), all(map(remote.is_alive, new))

    assert run(pair, again) == ([True] * 6, [True] * 6, [], True)


def test_messages_that_waited_when_the_connection_was_lost_then_none_arrives(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forward, this_process(), "held")
        await asyncio.sleep(0.1)
        pair.cut("a", "b")
        for number in range(100):
            send(("held", remote.name), ("before", number))
            send(pid, ("before", number))
        ref = monitor(pid)
        await receive(Down, timeout_s=5.0)
        pair.heal()
        await asyncio.sleep(20.0)
        send(("held", remote.name), "after")
        assert ref is not None
        return [message for _, message in await arriving(2.0)]

    assert run(pair, main) == ["after"]


# --- aliases and timers


def test_message_to_an_ended_alias_then_it_does_not_arrive(pair: Simulation) -> None:
    async def reply_later(to: Ref) -> None:
        await asyncio.sleep(0.2)
        send(to, "late")

    async def main(remote: RemoteNode) -> Any:
        ended, kept_one = alias(), alias()
        remote.spawn(reply_later, ended)
        remote.spawn(reply_later, kept_one)
        assert unalias(ended) and not unalias(ended)
        return await arriving(1.0)

    assert run(pair, main) == ["late"]


def test_two_messages_to_a_reply_alias_then_only_the_first_arrives(pair: Simulation) -> None:
    async def twice(to: Ref) -> None:
        send(to, 1)
        send(to, 2)

    async def main(remote: RemoteNode) -> Any:
        remote.spawn(twice, alias("reply"))
        return await arriving(0.5)

    assert run(pair, main) == [1]


def test_alias_of_a_monitor_then_it_ends_with_demonitor(pair: Simulation) -> None:
    async def serve() -> None:
        while True:
            to, number = await receive()
            send(to, ("reply", number))

    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(serve)
        ref = monitor(pid, alias="demonitor")
        send(pid, (ref, 1))
        first = await receive(timeout_s=1.0)
        send(pid, (ref, 2))
        demonitor(ref, flush=True)
        return first, await arriving(0.5)

    assert run(pair, main) == (("reply", 1), [])


def test_send_after_to_a_remote_process_then_it_arrives(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        pid = remote.spawn(forward, this_process(), "held")
        send_after(0.05, pid, "pid")
        send_after(0.1, ("held", remote.name), "name")
        return [await forwarded(), await forwarded()]

    assert run(pair, main) == ["pid", "name"]


# --- remote servers


class Server(GenServer):
    """The request says what the handler does."""

    def init(self, mode: str = "") -> Any:
        self.received: list[Any] = []
        self.mode = mode
        if mode == "crash":
            raise ValueError("no")
        if mode == "stop":
            return Stop("unwilling")
        if mode == "trap":
            trap_exits()
        return None

    def handle_call(self, request: Any, caller: Call) -> Any:
        match request:
            case ("later", seconds):
                spawn(_reply_later, caller, seconds)
                return NoReply()
            case "stop":
                return Stop("asked", reply="stopping")
            case "end":
                return Stop("asked")
            case "crash":
                raise ValueError("handler")
            case "refuse":
                raise Refusal(ValueError("not now"))
            case "object":
                return object()
            case "forget":
                return NoReply()
            case "received":
                return self.received
        return ("did", request)

    def handle_cast(self, request: Any) -> None:
        self.received.append(request)

    def handle_info(self, message: Any) -> None:
        self.received.append(("info", message))

    @call
    def double(self, number: int, *, plus: int = 0) -> int:
        return 2 * number + plus

    @cast
    def note(self, what: str) -> None:
        self.received.append(what)


class Other(Server):
    """The next version of the server."""

    def code_change(self, old_version: Any, extra: Any) -> None:
        self.received.append(("changed", old_version, extra))


async def _reply_later(caller: Call, seconds: float) -> None:
    await asyncio.sleep(seconds)
    reply(caller, "later")
    reply(caller, "twice")


@pytest.mark.parametrize("by", ["pid", "name"])
def test_calls_casts_and_messages_to_a_remote_server(pair: Simulation, by: str) -> None:
    """One reply comes from another process, which replies twice; only the first reply counts."""

    async def main(remote: RemoteNode) -> Any:
        started = await Server.start_on(remote.name, name="server")
        server = started if by == "pid" else Server.at(("server", remote.name))
        server.note("typed")
        cast(server.dest, "plain")
        send(server.dest, "info")
        return (
            await server.double(2, plus=1),
            await call(server.dest, 1),
            await call(server.dest, ("later", 0.1)),
            await call(server.dest, "received"),
        )

    assert run(pair, main) == (5, ("did", 1), "later", ["typed", "plain", ("info", "info")])


def test_reply_after_the_timeout_then_it_does_not_arrive(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name)
        with pytest.raises(CallTimeout) as late:
            await call(server.pid, ("later", 0.3), 0.05)
        assert late.value.server == server.pid
        return await arriving(1.0), await call(server.pid, 1)

    assert run(pair, main) == ([], ("did", 1))


def test_call_to_an_ended_server_or_an_unreachable_node_then_an_error_each(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> None:
        server = await Server.start_on(remote.name)
        await stop(server.pid)
        for dest in (server.pid, ("nobody", remote.name)):
            with pytest.raises(NoProcessError) as nobody:
                await call(dest, 1)
            assert nobody.value.dest == dest
            cast(dest, "nothing comes back")
        with pytest.raises(NoConnectionError):
            await call(("server", UNREACHABLE), 1)

    run(pair, main)


@pytest.mark.parametrize("request_", ["end", "crash"])
def test_remote_server_that_exits_before_its_reply_fails_the_call(pair: Simulation, request_: str) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name)
        with pytest.raises(ServerExited) as ended:
            await call(server.pid, request_)
        return ended.value.reason

    expected = "asked" if request_ == "end" else Crashed("ValueError", "handler")
    assert same(expected)(run(pair, main))


def test_killed_remote_server_fails_callers_it_no_longer_references(pair: Simulation) -> None:
    """Only the core still refers to these calls."""

    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name)
        waiting = [send_request(server.pid, "forget") for _ in range(50)]
        await asyncio.sleep(0.1)
        exit(server.pid, Kill())
        reasons = []
        for request in waiting:
            with pytest.raises(ServerExited) as ended:
                await request
            reasons.append(ended.value.reason)
        return reasons

    assert run(pair, main) == [Killed()] * 50


def test_stop_with_a_reply_then_first_the_reply_then_down(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name)
        ref = monitor(server.pid)
        answer = await call(server.pid, "stop")
        return answer, await receive(timeout_s=1.0) == Down(ref, server.pid, "asked")

    assert run(pair, main) == ("stopping", True)


def test_refusal_unknown_method_and_unsendable_reply_then_the_server_continues(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name)
        with pytest.raises(CallRefused, match="ValueError: not now"):
            await call(server.pid, "refuse")
        with pytest.raises(UnsendableReply):
            await call(server.pid, "object")
        with pytest.raises(NoSuchMethod):
            await _Wider.at(server.pid).triple(1)
        with pytest.raises(EncodeError):
            await call(server.pid, object())
        return await call(server.pid, 1)

    assert run(pair, main) == ("did", 1)


class _Wider(GenServer):
    @call
    def triple(self, number: int) -> int:
        return 3 * number


def test_stop_of_a_remote_server(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name, name="server")
        await stop(("server", remote.name), "reason")
        with pytest.raises(NoProcessError):
            await stop(server.pid)
        return remote.is_alive(server.pid)

    assert run(pair, main) is False


def test_node_crashes_during_a_call_then_no_connection(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name)
        asking = send_request(server.pid, ("later", 60.0))
        await asyncio.sleep(0.1)
        pair.crash("b")
        with pytest.raises(NoConnectionError) as lost:
            await asking
        return lost.value.node == remote.name

    assert run(pair, main)


def test_requests_to_servers_of_both_nodes_in_one_collection(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        here, there = await Server.start(), await Server.start_on(remote.name)
        requests = Requests()
        for label, server in (("here", here), ("there", there)):
            for delay_s in (0.3, 0.1):
                requests.add(send_request(server.pid, ("later", delay_s), label=(label, delay_s)))
        received = [await requests.receive(5.0) for _ in range(4)]
        return {label for label, _ in received[:2]}, {label for label, _ in received[2:]}

    first, last = run(pair, main)
    assert first == {("here", 0.1), ("there", 0.1)} and last == {("here", 0.3), ("there", 0.3)}


# --- start_on


def test_start_on_then_a_server_of_that_node(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name, mode="trap", name="server", timeout_s=1.0)
        assert server.pid.node == remote.name and remote.info(server.pid)["names"] == ["server"]
        with pytest.raises(AlreadyStarted) as taken:
            await Server.start_on(remote.name, name="server")
        return str(taken.value) == f"'server' is already started as {server.pid}."

    assert run(pair, main)


def test_start_on_that_fails_then_the_error_of_a_local_start(pair: Simulation) -> None:
    """The name of the failed server is free again."""

    async def main(remote: RemoteNode) -> Any:
        reasons = []
        for mode in ("crash", "stop"):
            with pytest.raises(StartFailed) as failed:
                await Server.start_on(remote.name, mode, name="server")
            reasons.append(failed.value.reason)
        assert (await Server.start_on(remote.name, name="server")).pid.node == remote.name
        return reasons

    crashed, stopped = run(pair, main)
    assert same(Crashed("ValueError", "no"))(crashed) and stopped == "unwilling"


def test_start_on_with_an_unknown_class_or_node_then_an_error(pair: Simulation) -> None:
    async def main(remote: RemoteNode) -> Any:
        with pytest.raises(NoConnectionError):
            await Server.start_on(UNREACHABLE)
        hidden = type("Hidden", (Server,), {"__module__": "elsewhere"})
        hidden.__module__ = "not.imported.there"
        with pytest.raises(
            NotExported, match=r"has not imported this class; import not\.imported\.there there"
        ) as refused:
            await hidden.start_on(remote.name)
        return refused.value.function

    assert run(pair, main) == "not.imported.there:Hidden"


# --- sys and inspect


def test_sys_functions_on_a_remote_server(pair: Simulation) -> None:

    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name, name="server")
        dest = ("server", remote.name)
        assert (await sys.get_state(dest))["received"] == []
        await sys.suspend(dest)
        with pytest.raises(CallTimeout):
            await call(dest, 1, 0.1)
        assert (await sys.get_status(dest)).status == "suspended"
        await sys.change_code(dest, f"{Other.__module__}:{Other.__qualname__}", 1, "extra")
        await sys.resume(dest)
        with pytest.raises(EncodeError):
            await sys.replace_state(dest, lambda state: state)
        await sys.statistics(dest)
        await call(dest, 1)
        statistics = await sys.get_statistics(dest)
        assert statistics is not None and statistics.messages_in == 1
        return (await sys.get_status(server.pid)).server, await call(dest, "received")

    server, received = run(pair, main)
    assert server.endswith(":Other") and received == [("changed", 1, "extra")]


def test_inspect_a_remote_process(pair: Simulation) -> None:
    pair.spawn("b", inspect.serve)

    async def main(remote: RemoteNode) -> Any:
        server = await Server.start_on(remote.name, name="server")
        link(server.pid)
        monitor(server.pid)
        await asyncio.sleep(0.1)
        seen = await inspect.at(remote.name).process(server.pid)
        assert seen is not None
        return seen.names, seen.label, seen.links == (this_process(),), seen.watchers == (this_process(),)

    assert run(pair, main) == (("server",), "Server", True, True)
