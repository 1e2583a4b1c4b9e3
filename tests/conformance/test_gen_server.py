"""GenServer compared with gen_server of OTP, one test per rule, in virtual time."""

import asyncio
import logging
import pickle
import re
import socket
import weakref
from collections.abc import Callable
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, now_ms, run, run_real
from zmqcluster.errors import Refusal
from zmqcluster.otp import sys


class Scripted(zc.GenServer):
    """Calls ``script`` in init, and sends what its callbacks receive to ``owner``."""

    def init(self, owner: zc.Pid, script: Callable[[], Any] = lambda: None, traps: bool = False) -> Any:
        self.owner = owner
        zc.trap_exits(traps)
        return script()

    async def handle_call(self, request: Any, caller: zc.Call) -> Any:
        match request:
            case ("sleep", seconds):
                await asyncio.sleep(seconds)
                return "slept"
            case ("return", control):
                return control
            case ("later", seconds):
                zc.spawn(answer_later, caller, seconds)
                return zc.NoReply()
            case ("raise", error):
                raise error
        return request

    def handle_cast(self, request: Any) -> Any:
        zc.send(self.owner, ("cast", request))
        return request if isinstance(request, zc.NoReply) else None

    def handle_info(self, message: Any) -> Any:
        zc.send(self.owner, ("info", message))
        return message if isinstance(message, zc.NoReply) else None

    def terminate(self, reason: Any) -> None:
        zc.send(self.owner, ("terminate", reason))


class Bare(zc.GenServer):
    """A server without callbacks."""


async def answer_later(caller: zc.Call, seconds: float) -> None:
    await asyncio.sleep(seconds)
    zc.reply(caller, "first")


def fail() -> None:
    raise ValueError("no luck")


def never_called() -> None:
    raise AssertionError("init was run")


# --- start


@pytest.mark.parametrize("link", [True, False])
def test_start_returns_after_init_and_only_start_link_links(link: bool) -> None:
    """Source: gen_server_SUITE:start."""

    class Slow(zc.GenServer):
        async def init(self) -> None:
            await asyncio.sleep(0.3)

    async def main() -> None:
        server = await (Slow.start_link() if link else Slow.start())
        assert now_ms() == pytest.approx(300)
        info = zc.process_info(server.pid)
        assert info is not None
        assert info["links"] == ([zc.self()] if link else [])
        assert info["parent"] == (zc.self() if link else None)

    run(main)


FAILURES: list[tuple[str, Callable[[], Any], Any]] = [
    ("ignore", zc.Ignore, "ignore"),
    ("stop", lambda: zc.Stop("no"), "no"),
    ("garbage", lambda: "garbage", zc.BadReturn("init", "str")),
]


@pytest.mark.parametrize(("what", "script", "reason"), FAILURES)
@pytest.mark.parametrize("link", [True, False])
def test_failed_init_raises_start_failed_and_frees_the_name(
    what: str, script: Callable[[], Any], reason: Any, link: bool
) -> None:
    """Source: gen_server_SUITE:otp_7669, 100 repeats. The mailbox of a caller that traps exits stays empty."""

    async def main() -> None:
        zc.trap_exits(True)
        start = Scripted.start_link if link else Scripted.start
        for _ in range(100):
            with pytest.raises(zc.StartFailed) as caught:
                await start(zc.self(), script, name="server")
            assert caught.value.reason == reason
            assert zc.whereis("server") is None
            zc.register("server")
            zc.unregister("server")
        assert await arriving() == []

    run(main)


def test_init_that_raises_fails_the_start_with_its_exception(caplog: pytest.LogCaptureFixture) -> None:
    """Source: gen_server_SUITE:start; error -> {E, stack}."""

    async def main() -> None:
        with pytest.raises(zc.StartFailed) as caught:
            await Scripted.start(zc.self(), fail, name="server")
        assert isinstance(caught.value.reason, zc.Crashed)
        assert (caught.value.reason.kind, caught.value.reason.text) == ("ValueError", "no luck")
        assert isinstance(caught.value.__cause__, ValueError)
        zc.register("server")
        assert await arriving() == []

    run(main)
    assert [record.name for record in caplog.records] == ["zmqcluster.gen_server"]


@pytest.mark.parametrize("link", [True, False])
def test_cancelled_start_leaves_no_process_and_no_name(link: bool) -> None:
    """A timeout of asyncio cancels the start; then no handle to the server exists. OTP has no such case."""

    class Slow(zc.GenServer):
        async def init(self) -> None:
            zc.trap_exits(True)
            await asyncio.sleep(0.3)

    async def main() -> None:
        zc.trap_exits(True)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await (Slow.start_link if link else Slow.start)(name="slow")
        assert now_ms() == pytest.approx(50, abs=1)
        zc.register("slow")
        assert await arriving(1) == []

    run(main)


@pytest.mark.parametrize("link", [True, False])
def test_start_that_times_out_leaves_no_process_and_no_name(link: bool, caplog: pytest.LogCaptureFixture) -> None:
    """Source: gen_server_SUITE:start."""
    pids: list[zc.Pid] = []

    class Slow(zc.GenServer):
        async def init(self) -> None:
            pids.append(zc.self())
            zc.trap_exits(True)
            await asyncio.sleep(0.3)

    async def main() -> None:
        zc.trap_exits(True)
        with pytest.raises(zc.StartFailed) as caught:
            await (Slow.start_link if link else Slow.start)(name="slow", timeout_s=0.05)
        assert caught.value.reason == zc.TimedOut("init")
        assert now_ms() == pytest.approx(50, abs=1)
        assert not zc.is_alive(pids[0])
        zc.register("slow")
        assert await arriving(1) == []

    run(main)
    assert caplog.records == []


def test_start_with_a_registered_name_raises_already_started_without_init() -> None:
    """Source: gen_server_SUITE:start."""

    async def main() -> None:
        zc.trap_exits(True)
        server = await Scripted.start(zc.self(), name="server")
        for start in (Scripted.start, Scripted.start_link):
            with pytest.raises(zc.AlreadyStarted) as caught:
                await start(zc.self(), never_called, name="server")
            assert caught.value.pid == server.pid
            assert str(caught.value) == f"'server' is already started as {server.pid}."
        assert await arriving() == []

    run(main)


# --- calls


def test_call_timeout_fails_only_the_caller_and_drops_the_late_reply() -> None:
    """Source: seen on OTP 25."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        with pytest.raises(zc.CallTimeout) as caught:
            await zc.call(server, ("sleep", 0.1), timeout_s=0.02)
        assert (caught.value.server, caught.value.timeout_s) == (server, 0.02)
        assert now_ms() == pytest.approx(20, abs=1)
        assert await arriving(1) == []
        assert await zc.call(server, "still there") == "still there"

    run(main)


class Branch(zc.GenServer):
    """Asks another branch, which may ask back."""

    def init(self, other: Any = None) -> None:
        self.other = other

    @zc.call
    async def check(self, amount: int) -> str:
        return str(await zc.call(self.other, ("balance", amount), 0.1))

    @zc.call
    async def wait(self, note: str, *, days: int) -> None:
        await asyncio.sleep(1)

    async def handle_call(self, request: Any, caller: zc.Call) -> Any:
        return await Branch.at(self.other).check.within(0.5)(request[1])


def test_call_timeout_names_the_server_and_the_request() -> None:
    async def main() -> None:
        branch = await Branch.start(name="north")
        with pytest.raises(zc.CallTimeout) as caught:
            await branch.wait.within(0.1)("x" * 1000, days=2)
        expected = r"No reply from Branch <.*> to wait\(str, days=int\) within 0.1 s; the call may still run\."
        assert re.fullmatch(expected, str(caught.value)) and caught.value.circle == ()
        with pytest.raises(zc.CallTimeout, match=r"^No reply from north to list within 0.0 s"):
            await zc.call("north", ["all", branch], 0)
        assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)

    run(main)


def test_call_timeout_of_servers_that_ask_each_other_names_the_circle() -> None:
    async def main() -> None:
        south = await Branch.start(name="south")
        north = await Branch.start("south", name="north")
        await sys.replace_state(south, lambda state: {"other": "north"})
        ref = zc.monitor(north)
        with pytest.raises(zc.ServerExited):
            await north.check(5)
        (down,) = await arriving()
        assert down.ref == ref
        circle = "Branch.(str, int) -> Branch.check(int) -> Branch.(str, int)"
        assert down.reason.text == (
            "No reply from south to (str, int) within 0.1 s; the call may still run. They wait for each other: "
            f"{circle}."
        )

    run(main)


@pytest.mark.parametrize("timeout_s", [0.02, None])
def test_abandoned_call_kept_by_a_server_holds_no_reference_to_its_caller(timeout_s: float | None) -> None:
    """Source: asyncio's Future._make_cancelled_error, which drops its reference to the exception."""

    class Payload:
        """A large local variable of the caller."""

    async def ask(server: Any, payload: Payload) -> None:
        await zc.call(server, "never answered", timeout_s)

    class Silent(zc.GenServer):
        def handle_call(self, request: Any, caller: zc.Call) -> zc.NoReply:
            self.caller = caller
            return zc.NoReply()

    async def main() -> None:
        server, payload = await Silent.start(), Payload()
        held = weakref.ref(payload)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await ask(server, payload)
        del payload
        await asyncio.sleep(0)
        assert held() is None
        with pytest.raises((zc.CallTimeout, asyncio.CancelledError)):
            (await sys.get_state(server))["caller"].result()

    run(main)


def test_call_to_no_process_or_to_self_fails_at_once_and_cast_does_not() -> None:
    """Source: gen_server_test call/3 exit messages."""

    class CallsItself(zc.GenServer):
        def init(self) -> None: ...

        async def handle_call(self, request: Any, caller: zc.Call) -> Any:
            with pytest.raises(zc.CallingSelf):
                await zc.call(zc.self(), request)
            return "alone"

    async def main() -> None:
        server = await CallsItself.start()
        assert await zc.call(server, "me") == "alone"
        await zc.stop(server)
        for dest in (server, server.pid, "nobody", ("nobody", "nonode@nohost")):
            with pytest.raises(zc.NoProcessError):
                await zc.call(dest, "x")
            zc.cast(dest, "x")
        assert now_ms() == 0

    run(main)


@pytest.mark.parametrize("pattern", [None, zc.Call])
def test_call_of_a_plain_process_gets_a_reply_or_its_exit_reason(pattern: Any) -> None:
    """Source: gen:call/4, which monitors the process that it calls."""

    async def serve() -> None:
        while True:
            match await zc.receive(pattern):
                case zc.Call(("add", first, second)) as caller:
                    zc.reply(caller, first + second)
                case zc.Call(reason):
                    zc.exit(reason)

    async def main() -> None:
        pid = zc.spawn(serve)
        assert await zc.call(pid, ("add", 1, 2)) == 3
        with pytest.raises(zc.ServerExited) as caught:
            await zc.call(pid, "bang", None)
        assert caught.value.reason == "bang"

    run(main)


def test_stop_of_a_plain_process_raises_no_such_method() -> None:
    async def main() -> None:
        pid = zc.spawn(zc.forever)
        for ask in (zc.stop, zc.sys.get_state):
            with pytest.raises(zc.NoSuchMethod, match="forever has no call"):
                await ask(pid)
        assert zc.is_alive(pid)

    run(main)


def test_sys_exit_in_a_handler_ends_the_server_and_fails_its_caller() -> None:
    class Quits(zc.GenServer):
        def handle_call(self, request: Any, caller: zc.Call) -> None:
            raise SystemExit(2)

    async def main() -> None:
        with pytest.raises(zc.ServerExited) as caught:
            await zc.call(await Quits.start(), "x", None)
        assert caught.value.reason == zc.Shutdown("SystemExit")

    run(main)


def test_reply_from_another_process_while_the_server_handles_other_calls() -> None:
    """Source: gen_server:reply/2, seen on OTP 25."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        first = asyncio.ensure_future(zc.call(server, ("later", 0.1)))
        assert await zc.call(server, "meanwhile") == "meanwhile"
        assert now_ms() == 0
        assert await first == "first"
        assert now_ms() == pytest.approx(100)

    run(main)


def test_stop_with_a_reply_calls_terminate_before_the_reply() -> None:
    """Source: seen on OTP 25."""
    order: list[str] = []

    class Noting(Scripted):
        async def terminate(self, reason: Any) -> None:  # type: ignore[override]
            await asyncio.sleep(0.1)
            order.append("terminated")

    async def main() -> None:
        server = await Noting.start(zc.self())
        ref = zc.monitor(server)
        reply = await zc.call(server, ("return", zc.Stop(zc.Normal(), reply="bye")))
        order.append(reply)
        assert order == ["terminated", "bye"]
        assert await arriving() == [zc.Down(ref, server.pid, zc.Normal())]

    run(main)


def test_stop_without_a_reply_fails_the_caller_with_the_reason() -> None:
    """Source: seen on OTP 25."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        with pytest.raises(zc.ServerExited) as caught:
            await zc.call(server, ("return", zc.Stop(zc.Shutdown("enough"))))
        assert caught.value.reason == zc.Shutdown("enough")

    run(main)


class Twice(zc.GenServer):
    """Replies, and then a second time as the request says."""

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        zc.reply(caller, "first")
        match request:
            case "reply":
                with pytest.raises(zc.AlreadyReplied, match=r"Call\(str\) was replied to before"):
                    zc.reply(caller, "second")
            case "fail":
                with pytest.raises(zc.AlreadyReplied):
                    caller.fail(ValueError())
            case control:
                return control[0]
        return None


@pytest.mark.parametrize("request_", ["reply", "fail"])
def test_second_reply_raises_already_replied_and_is_dropped(request_: str) -> None:
    """Source: seen on OTP 25, where the second reply may stay in the mailbox as a message; here it is dropped."""

    async def main() -> None:
        server = await Twice.start()
        for _ in range(2):
            assert await zc.call(server, request_) == "first"
        assert await arriving(1) == []

    run(main)


@pytest.mark.parametrize(
    "returned", ["second", zc.Reply("second"), zc.Continue("on", reply="second"), zc.Stop(reply="second")]
)
def test_handler_that_returns_a_reply_after_reply_ends_the_server(returned: Any) -> None:
    """Not so in OTP. Here the error shows that the caller got another reply than the handler returned."""

    async def main() -> None:
        server = await Twice.start()
        ref = zc.monitor(server)
        assert await zc.call(server, (returned,)) == "first"
        (down,) = await arriving()
        assert (down.ref, down.reason.kind) == (ref, "AlreadyReplied")

    run(main)


@pytest.mark.parametrize("given", [lambda error: error, zc.Reply, lambda error: zc.Continue(None, reply=error)])
def test_refusal_as_a_reply_raises_at_the_caller_as_one_that_was_raised(given: Any) -> None:
    class Strict(zc.GenServer):
        @zc.call
        def ask(self) -> Any:
            return given(zc.Refusal(ValueError("not today")))

        def handle_continue(self, value: Any) -> None:
            pass

    async def main() -> None:
        server = await Strict.start()
        for _ in range(2):
            with pytest.raises(ValueError, match="not today"):
                await server.ask()

    run(main)


def test_reply_after_a_call_timeout_is_no_error() -> None:
    async def main() -> None:
        server = await Scripted.start(zc.self())
        with pytest.raises(zc.CallTimeout):
            await zc.call(server, ("later", 0.1), timeout_s=0.05)
        assert await arriving(1) == []

    run(main)


class Confused(zc.GenServer):
    """Returns what it is sent, from each of its callbacks."""

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        return request

    def handle_cast(self, request: Any) -> Any:
        return request

    def handle_info(self, message: Any) -> Any:
        return message[0]

    def handle_continue(self, value: Any) -> Any:
        return value

    @zc.call
    def ask(self, value: Any) -> Any:
        return value

    @zc.cast
    async def tell(self, value: Any) -> Any:
        return value


TELL: dict[str, Any] = {
    "handle_call": lambda server, value: zc.Task.start(zc.call, server.pid, value),
    "handle_cast": lambda server, value: zc.cast(server.pid, value),
    "handle_info": lambda server, value: zc.send(server.pid, (value,)),
    "handle_continue": lambda server, value: zc.cast(server.pid, zc.Continue(value)),
    "ask": lambda server, value: zc.Task.start(server.ask, value),
    "tell": lambda server, value: server.tell(value),
}


@pytest.mark.parametrize("callback", TELL)
@pytest.mark.parametrize(
    ("returned", "text"),
    [(zc.Stop, "the class Stop: write Stop()"), (zc.Ignore(), "Ignore(...)")],
    ids=["class", "control"],
)
def test_control_where_it_means_nothing_then_bad_return(callback: str, returned: Any, text: str) -> None:
    """Source: gen_server, bad_return_value."""

    async def main() -> None:
        server = await Confused.start()
        ref = zc.monitor(server)
        TELL[callback](server, returned)
        (down,) = await arriving()
        assert (down.ref, down.reason) == (ref, zc.BadReturn(down.reason.callback, text))
        assert down.reason.callback.startswith(callback)

    run(main)


@pytest.mark.parametrize("callback", ["handle_cast", "handle_info", "handle_continue", "tell"])
def test_reply_where_nobody_asked_then_bad_return(callback: str) -> None:
    async def main() -> None:
        server = await Confused.start()
        ref = zc.monitor(server)
        TELL[callback](server, zc.Reply("to whom?"))
        (down,) = await arriving()
        assert (down.ref, down.reason.value) == (ref, "Reply(...)")
        assert down.reason.callback.startswith(callback)

    run(main)


@pytest.mark.parametrize("callback", ["handle_cast", "handle_info", "handle_continue", "tell"])
def test_other_values_where_nobody_asked_are_ignored(callback: str) -> None:
    async def main() -> None:
        server = await Confused.start()
        for value in ("text", int, Confused, None):
            TELL[callback](server, value)
        assert await server.ask("still there") == "still there"

    run(main)


class Till(zc.GenServer):
    """Typed calls that are replied to later."""

    def init(self) -> None:
        self.waiting: dict[int, zc.Call] = {}

    @zc.call
    def order(self, number: int) -> str | zc.NoReply:
        self.waiting[number] = zc.caller()
        return zc.NoReply()

    @zc.call
    async def order_slowly(self, number: int) -> str | zc.NoReply:
        await asyncio.sleep(0.01)
        self.waiting[number] = zc.caller()
        return zc.NoReply()

    @zc.call
    async def order_too_late(self, number: int) -> str:
        await asyncio.sleep(0)
        raise Refusal(ValueError(f"order {number}"))

    @zc.call
    def order_and_go_on(self, number: int) -> str | zc.Continue:
        return zc.Continue(number)

    def handle_continue(self, value: int) -> None:
        self.waiting[value] = zc.caller()

    @zc.cast
    def paid(self, number: int) -> None:
        zc.reply(self.waiting.pop(number), f"order {number}")

    def handle_call(self, request: Any, caller: zc.Call) -> zc.NoReply:
        assert caller is zc.caller()
        return zc.NoReply()

    def handle_info(self, message: Any) -> None:
        with pytest.raises(zc.UsageError, match="for the handler of a call"):
            zc.caller()
        zc.send(message, "no caller")


@pytest.mark.parametrize("method", ["order", "order_slowly", "order_and_go_on"])
def test_typed_call_can_be_replied_to_later(method: str) -> None:
    """Source: gen_server, From; here ``caller()``, because a typed method has no such argument."""

    async def orders(till: Till, number: int, owner: zc.Pid) -> None:
        zc.send(owner, await getattr(till, method)(number))

    async def main() -> None:
        till = await Till.start()
        for number in (1, 2):
            zc.spawn(orders, till, number, zc.self())
        assert await arriving(0.1) == []
        till.paid(2)
        till.paid(1)
        assert await arriving(0.1) == ["order 2", "order 1"]
        zc.send(till, zc.self())
        assert await zc.receive() == "no caller"

    run(main)


def test_caller_is_unset_after_an_async_handler_refused() -> None:
    async def main() -> None:
        till = await Till.start()
        with pytest.raises(ValueError, match="order 3"):
            await till.order_too_late(3)
        zc.send(till, zc.self())
        assert await zc.receive() == "no caller"

    run(main)


def test_waiting_typed_call_when_its_client_or_its_server_ends() -> None:
    """The reply to a caller that has ended is dropped; a call fails when its server ends."""

    async def main() -> None:
        till = await Till.start()
        client = zc.spawn(till_order, till)
        await arriving(0.01)
        zc.exit(client, zc.Kill())
        till.paid(1)
        waiting = zc.send_request(till, "handle", label="held")
        await arriving(0.01)
        await zc.stop(till, zc.Shutdown("closed"))
        with pytest.raises(zc.ServerExited) as ended:
            await waiting
        assert ended.value.reason == zc.Shutdown("closed")

    run(main)


async def till_order(till: Till) -> str:
    return await till.order(1)


def test_caller_outside_of_a_call_handler_raises_usage_error() -> None:
    class CallsCallerInInit(zc.GenServer):
        def init(self) -> None:
            zc.caller()

    async def main() -> None:
        for what in (zc.caller, CallsCallerInInit.start):
            with pytest.raises((zc.UsageError, zc.StartFailed)) as caught:
                result: Any = what()
                await result
            assert "for the handler of a call" in str(caught.value)
        workers = await zc.DynamicSupervisor.start()
        with pytest.raises(zc.StartFailed, match="for the handler of a call"):
            await workers.start_child(CallsCallerInInit)  # its init runs inside the handler of the supervisor's call

    run(main)


@pytest.mark.parametrize("wrong", [-1, -0.001, float("nan")])
def test_invalid_timeout_of_a_control_raises_config_error(wrong: float) -> None:
    with pytest.raises(zc.ConfigError, match="timeout is None or a number of seconds of at least 0"):
        zc.Reply(1, timeout_s=wrong)
    with pytest.raises(zc.ConfigError, match="timeout is None or a number of seconds of at least 0"):
        zc.NoReply(timeout_s=wrong)


# --- handler timeouts


def test_handler_timeout_sends_timeout_if_no_message_comes() -> None:
    """Source: gen_server, results of callbacks."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        zc.cast(server, zc.NoReply(timeout_s=0.03))
        await zc.receive()
        began_ms = now_ms()
        assert await zc.receive() == ("info", zc.TIMEOUT)
        assert 30 <= now_ms() - began_ms <= 31
        assert await arriving(1) == []

    run(main)


def test_any_message_cancels_the_handler_timeout() -> None:
    """Source: seen on OTP 25."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        assert await zc.call(server, ("return", zc.Reply("armed", timeout_s=0.03))) == "armed"
        assert await arriving(0.02) == []
        assert await zc.call(server, "disturbs") == "disturbs"
        assert await arriving(1) == []

    run(main)


def test_init_can_set_a_handler_timeout() -> None:
    """Source: gen_server:init/1 -> {ok, State, Timeout}."""

    async def main() -> None:
        await Scripted.start(zc.self(), lambda: zc.NoReply(timeout_s=0.03))
        assert await zc.receive() == ("info", zc.TIMEOUT)
        assert now_ms() == pytest.approx(30, abs=1)

    run(main)


def test_handler_timeout_of_0_comes_after_a_queued_message() -> None:
    """Source: seen on OTP 25."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        zc.cast(server, zc.NoReply(timeout_s=0))
        zc.cast(server, "queued")
        assert [message[1] for message in (await arriving())[1:]] == ["queued"]
        zc.cast(server, zc.NoReply(timeout_s=0))
        assert [message[1] for message in (await arriving())[1:]] == [zc.TIMEOUT]

    run(main)


@pytest.mark.parametrize("timeout_s", [0, 0.03])
def test_system_call_restarts_the_handler_timeout(timeout_s: float) -> None:
    """Source: seen on OTP 25; elixir#5950."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        zc.cast(server, zc.NoReply(timeout_s=timeout_s))
        state = zc.node().scheduler.call(server, (), None, "$get_state")  # queued behind the cast
        assert (await zc.receive())[0] == "cast"
        assert (await state)["owner"] == zc.self()
        if timeout_s:
            assert await arriving(0.02) == []
            await sys.get_state(server)
            assert await arriving(0.02) == []
        assert await zc.receive() == ("info", zc.TIMEOUT)
        assert now_ms() == pytest.approx(50 if timeout_s else 0, abs=1.1)
        assert await arriving(1) == []

    run(main)


# --- the end


@pytest.mark.parametrize("traps", [False, True])
def test_shutdown_of_the_parent_calls_terminate(traps: bool) -> None:
    """Source: gen_server:decode_msg. In OTP, a server that does not trap exits skips terminate."""

    async def parent(owner: zc.Pid) -> None:
        server = await Scripted.start_link(owner, traps=traps)
        zc.send(owner, server.pid)
        await zc.forever()

    async def main() -> None:
        parent_pid = zc.spawn(parent, zc.self())
        server_pid = await zc.receive(zc.Pid)
        ref = zc.monitor(server_pid)
        zc.exit(parent_pid, zc.Shutdown())
        assert await arriving() == [("terminate", zc.Shutdown()), zc.Down(ref, server_pid, zc.Shutdown())]

    run(main)


def test_exit_of_another_linked_process_goes_to_handle_info() -> None:
    """Source: gen_server:decode_msg."""

    class Linked(Scripted):
        def handle_call(self, request: Any, caller: zc.Call) -> Any:
            zc.link(request)

    async def main() -> None:
        server = await Linked.start_link(zc.self(), traps=True)
        other = zc.spawn(zc.forever)
        await zc.call(server, other)
        zc.exit(other, "bang")
        assert await arriving() == [("info", zc.Exit(other, "bang"))]
        assert zc.is_alive(server.pid)

    run(main)


def test_stop_calls_terminate_and_returns_after_the_end() -> None:
    """Source: gen_server_SUITE:stop1-10."""

    async def main() -> None:
        server = await Scripted.start(zc.self(), name="server")
        ref = zc.monitor(server)
        await zc.stop(server, zc.Shutdown("over"), timeout_s=1)
        assert zc.whereis("server") is None
        assert await arriving(0) == [
            ("terminate", zc.Shutdown("over")),
            zc.Down(ref, server.pid, zc.Shutdown("over")),
        ]
        with pytest.raises(zc.NoProcessError):
            await zc.stop(server)
        with pytest.raises(zc.NoProcessError):
            await zc.stop("server")

    run(main)


def test_stop_of_self_or_with_a_bad_timeout_fails_and_the_server_runs_on() -> None:
    """Source: gen_server_SUITE:stop1-10."""

    class StopsItself(zc.GenServer):
        def init(self) -> None: ...

        async def handle_call(self, request: Any, caller: zc.Call) -> Any:
            with pytest.raises(zc.CallingSelf):
                await zc.stop(zc.self())
            return "alive"

    async def main() -> None:
        server = await StopsItself.start()
        assert await zc.call(server, "stop yourself") == "alive"
        for bad in (-1, "soon", float("nan")):
            with pytest.raises((zc.ConfigError, TypeError)):
                await zc.stop(server, timeout_s=bad)  # type: ignore[arg-type]
        assert await zc.call(server, "again") == "alive"

    run(main)


def test_stop_that_times_out_still_ends_the_server_later() -> None:
    """Source: gen_server_SUITE:stop."""

    async def main() -> None:
        server = await Scripted.start(zc.self())
        busy = asyncio.ensure_future(zc.call(server, ("sleep", 0.1)))
        await arriving(0.001)
        with pytest.raises(zc.CallTimeout):
            await zc.stop(server, timeout_s=0.05)
        assert zc.is_alive(server.pid)
        assert await busy == "slept"
        assert await end_of(server.pid) == zc.Normal()

    run(main)


def test_stop_raises_the_error_of_terminate(caplog: pytest.LogCaptureFixture) -> None:
    """Source: proc_lib:stop/3 fails with the reason the process ended with."""

    class Fails(zc.GenServer):
        def init(self) -> None: ...

        def terminate(self, reason: Any) -> None:
            raise ValueError("no")

    async def main() -> None:
        server = await Fails.start()
        with pytest.raises(zc.ServerExited) as caught:
            await zc.stop(server)
        assert caught.value.reason.kind == "ValueError"

    run(main)
    assert len(caplog.records) == 1


# --- undefined callbacks


def test_unknown_message_is_logged_and_dropped(caplog: pytest.LogCaptureFixture) -> None:
    """Source: gen_server_SUITE:undef_handle_info."""

    async def main() -> None:
        server = await Bare.start()
        zc.send(server, "what is this")
        assert await arriving() == []
        assert zc.is_alive(server.pid)

    run(main, inspect_values=True)
    assert [(record.levelno, "what is this" in record.getMessage()) for record in caplog.records] == [
        (logging.WARNING, True)
    ]


@pytest.mark.parametrize("kind", ["call", "cast"])
def test_call_or_cast_without_a_handler_ends_the_server(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    """Source: gen_server_SUITE:undef_handle_call, undef_handle_cast."""

    async def main() -> None:
        server = await Bare.start()
        ref = zc.monitor(server)
        if kind == "call":
            with pytest.raises(zc.ServerExited) as caught:
                await zc.call(server, "x")
            assert caught.value.reason.kind == "UsageError"
        else:
            zc.cast(server, "x")
        (down,) = await arriving()
        assert down.ref == ref
        assert f"has no handle_{kind}" in down.reason.text

    run(main)
    assert len(caplog.records) == 1


@pytest.mark.cluster
def test_cast_to_a_node_that_never_answers_returns_at_once() -> None:
    """Source: gen_server_SUITE:cast_fast. The casts return before the handshake has ended."""

    async def main(port: int) -> None:
        for number in range(100):
            zc.cast(("server", f"mute@127.0.0.1:{port}"), number)
        assert zc.node().scheduler.connection_to(f"mute@127.0.0.1:{port}").state == "pending"

    with socket.create_server(("127.0.0.1", 0)) as mute:
        port = mute.getsockname()[1]
        with socket.create_server(("127.0.0.1", 0)) as probe:
            own_port = probe.getsockname()[1]
        run_real(main, port, name=f"fast@127.0.0.1:{own_port}", cookie="secret")


def test_hibernated_server_wakes_at_the_next_message() -> None:
    """Source: gen_server_SUITE:hibernate; here the handler calls ``hibernate``."""

    class HibernatesOnRequest(Scripted):
        def handle_call(self, request: Any, caller: zc.Call) -> Any:
            if request == "hibernate":
                zc.hibernate()
            return request

    async def main() -> None:
        server = await HibernatesOnRequest.start(zc.self())
        statuses = []
        for request in ("hibernate", "wake", "hibernate"):
            assert await zc.call(server, request) == request
            await arriving(0.01)
            info = zc.process_info(server.pid)
            assert info is not None
            statuses.append(info["status"])
        assert statuses == ["hibernated", "waiting", "hibernated"]

    run(main)


class HibernatesWhenIdle(zc.GenServer):
    """Hibernates after half a second without a message."""

    hibernate_after_s = 0.5

    def init(self) -> None:
        self.messages: list[Any] = []

    @zc.call
    def work(self) -> int:
        return 1

    @zc.call
    async def work_slowly(self) -> int:
        await asyncio.sleep(1)
        return 2

    @zc.call
    def expect(self) -> int | zc.Reply:
        return zc.Reply(3, timeout_s=2)

    def handle_info(self, message: Any) -> None:
        self.messages.append(message)


def status(server: zc.GenServer) -> str:
    info = zc.process_info(server.pid)
    assert info is not None
    return str(info["status"])


async def start_idle_server() -> HibernatesWhenIdle:
    return await HibernatesWhenIdle.start(name="idle")


async def start_idle_child() -> HibernatesWhenIdle:
    supervisor = await zc.DynamicSupervisor.start()
    return HibernatesWhenIdle.at(await supervisor.start_child(HibernatesWhenIdle))


@pytest.mark.parametrize("start", [start_idle_server, start_idle_child])
def test_hibernate_after_s_hibernates_an_idle_server(start: Callable[[], Any]) -> None:
    """Source: gen_server_SUITE:auto_hibernate."""

    async def main() -> None:
        server = await start()
        for work in (None, server.work, server.work_slowly):
            if work is not None:
                await work()
            await asyncio.sleep(0.45)
            assert status(server) == "waiting"
            await asyncio.sleep(0.1)
            assert status(server) == "hibernated"
        await zc.sys.get_state(server)  # a system call wakes it too
        assert status(server) == "waiting"
        await asyncio.sleep(0.55)
        assert status(server) == "hibernated"

    run(main)


def test_hibernate_after_s_waits_for_a_handler_timeout_and_a_suspension() -> None:
    """Source: gen_server:loop/7: the timeout of a callback result takes precedence over the option."""

    async def main() -> None:
        server = await HibernatesWhenIdle.start()
        await server.expect()
        await asyncio.sleep(1.95)
        assert status(server) == "waiting"
        await asyncio.sleep(0.1)
        assert (await zc.sys.get_state(server))["messages"] == [zc.TIMEOUT]
        await asyncio.sleep(0.55)
        assert status(server) == "hibernated"
        await zc.sys.suspend(server)
        await asyncio.sleep(1)
        assert status(server) == "suspended"
        await zc.sys.resume(server)
        await asyncio.sleep(0.55)
        assert status(server) == "hibernated"

    run(main)


def test_hibernated_server_uses_less_memory_and_a_queued_message_wakes_it() -> None:
    """Source: erlang:hibernate/3: a process with a message in its mailbox wakes at once."""

    class Queued(HibernatesWhenIdle):
        def handle_cast(self, request: Any) -> None:
            if request == "hibernate":
                zc.cast(zc.self(), "one more")
                zc.hibernate()

    async def main() -> None:
        server = await Queued.start()
        zc.cast(server, "hibernate")
        await asyncio.sleep(0.1)
        assert status(server) == "waiting"
        awake = zc.process_info(server.pid)
        await asyncio.sleep(0.5)
        asleep = zc.process_info(server.pid)
        assert awake is not None and asleep is not None
        assert asleep["memory"] < awake["memory"]

    run(main)


@pytest.mark.parametrize("wrong", [-1, "1", True, float("nan")])
def test_invalid_hibernate_after_s_fails_the_start(wrong: Any) -> None:
    class Wrong(zc.GenServer):
        hibernate_after_s = wrong

    async def main() -> None:
        with pytest.raises(zc.ConfigError, match="hibernate_after_s is None or at least 0"):
            await Wrong.start(name="wrong")
        assert zc.whereis("wrong") is None

    run(main)


def test_hibernated_process_wakes_at_its_next_message() -> None:
    """Source: erlang:hibernate/3."""

    async def hibernates() -> None:
        zc.hibernate()
        await zc.receive()
        await zc.receive()

    async def main() -> None:
        pid = zc.spawn(hibernates)
        await arriving(0.01)
        statuses = []
        for _ in range(2):
            info = zc.process_info(pid)
            assert info is not None
            statuses.append(info["status"])
            zc.send(pid, "wake")
            await arriving(0.01)
        assert statuses == ["hibernated", "waiting"]

    run(main)


# --- further rules


def test_exit_signal_to_self_in_a_handler_ends_the_server_without_terminate() -> None:
    """Source: exit/2 to oneself is an exit signal, and terminate runs only after exceptions."""

    class Ends(Scripted):
        def handle_call(self, request: Any, caller: zc.Call) -> Any:
            try:
                zc.exit(zc.self(), "die")
            except BaseException:  # must not stop the exit signal
                return "survived"

    async def main() -> None:
        server = await Ends.start(zc.self())
        with pytest.raises(zc.ServerExited) as caught:
            await zc.call(server, "x")
        assert caught.value.reason == "die"
        assert await arriving() == []

    run(main)


def test_continue_runs_before_anything_in_the_mailbox() -> None:
    """Source: gen_server handle_continue/2, seen on OTP 25."""
    order: list[Any] = []

    class Continues(zc.GenServer):
        def init(self) -> zc.Continue:
            zc.cast(zc.self(), "queued")
            return zc.Continue("first")

        async def handle_continue(self, value: Any) -> zc.Continue | None:
            order.append(value)
            await asyncio.sleep(0)
            return zc.Continue("second") if value == "first" else None

        def handle_cast(self, request: Any) -> None:
            order.append(request)

    async def main() -> None:
        await Continues.start()
        await arriving()
        assert order == ["first", "second", "queued"]

    run(main)


@pytest.mark.parametrize(
    "action",
    [
        *(zc.Reply(1, timeout_s=2), zc.NoReply(timeout_s=2), zc.Ignore()),
        *(zc.Stop("x"), zc.Stop("x", reply=None), zc.Continue(1), zc.Continue(1, reply=None)),
    ],
    ids=lambda action: type(action).__name__,
)
def test_what_a_callback_returns_can_be_pickled(action: Any) -> None:
    def fields(action: Any) -> tuple[Any, ...]:
        names = (*getattr(type(action), "__match_args__", ()), "timeout_s", "has_reply")
        return type(action), *(getattr(action, name, None) for name in names)

    assert fields(pickle.loads(pickle.dumps(action))) == fields(action)
