"""GenServer: handles, typed methods, plain and async handlers."""

import asyncio
import contextvars
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, run

VARIABLE: contextvars.ContextVar[str] = contextvars.ContextVar("variable", default="unset")


class Account(zc.GenServer):
    """A server with plain and async handlers."""

    def init(self, balance: int = 0, *, owner: str = "nobody") -> None:
        self.balance = balance
        self.owner = owner
        self.notes: list[Any] = []

    @zc.call
    def deposit(self, amount: int, *, note: str = "") -> int:
        if amount < 0:
            raise zc.Refusal(ValueError(f"cannot deposit {amount}"))
        self.balance += amount
        return self.balance

    @zc.call
    async def deposit_slowly(self, amount: int) -> int:
        balance = self.balance
        await asyncio.sleep(0.01)
        self.balance = balance + amount
        return self.balance

    @zc.cast
    def note(self, *notes: Any, **named: Any) -> None:
        self.notes += [*notes, *named.items()]

    @zc.call
    def read_notes(self) -> list[Any]:
        return self.notes

    @zc.call
    def fail(self) -> None:
        raise ZeroDivisionError("broken")

    @zc.cast
    async def leave(self, reason: Any) -> zc.Stop:
        return zc.Stop(reason)


# --- start and handles


def test_handle_has_the_pid_of_its_server() -> None:
    async def main() -> None:
        account = await Account.start(5, owner="ann", name="account")
        assert isinstance(account, Account)
        assert account.pid == zc.whereis("account")
        assert repr(account) == f"<Account at {account.pid!r}>"
        by_name = Account.at("account")
        assert await by_name.deposit(1) == 6
        assert by_name.pid == account.pid
        assert Account.at(account).pid == account.pid
        assert Account.at(("account", account.pid.node)).pid == account.pid

    run(main)


def test_handle_without_a_process_raises_when_it_is_used() -> None:
    async def main() -> None:
        account = Account.at("nobody")
        assert account.whereis() is None
        with pytest.raises(zc.NotRegistered):
            _ = account.pid
        with pytest.raises(zc.NoProcessError):
            await account.deposit(1)
        account.note("dropped")
        with pytest.raises(zc.UsageError, match="known on its node only"):
            _ = Account.at(("account", "b@10.0.0.7")).pid

    run(main)


def test_start_with_wrong_arguments_fails_with_a_type_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Plain(zc.GenServer):
        pass

    async def main() -> None:
        for start in (Account.start(1, 2, 3), Account.start(color="red"), Plain.start(1)):
            with pytest.raises(zc.StartFailed) as caught:
                await start
            assert caught.value.reason.kind == "TypeError"

    run(main)
    assert len(caplog.records) == 3


def test_typed_method_called_inside_the_server_raises_usage_error() -> None:
    class Doubles(Account):
        @zc.call
        def twice(self, amount: int) -> int:
            with pytest.raises(zc.UsageError, match=r"\.function\(self"):
                self.deposit(amount)
            Account.deposit.function(self, amount)
            balance: int = Account.deposit.function(self, amount)
            return balance

    async def main() -> None:
        assert await (await Doubles.start()).twice(5) == 10

    run(main)


# --- typed methods


def test_typed_methods_take_keywords() -> None:
    async def main() -> None:
        account = await Account.start()
        assert await account.deposit(amount=3, note="x") == 3
        account.note(1, 2, key="value")
        assert await account.read_notes() == [1, 2, ("key", "value")]

    run(main)


def test_typed_call_within_sets_the_timeout() -> None:
    async def main() -> None:
        account = await Account.start()
        with pytest.raises(zc.CallTimeout) as caught:
            await account.deposit_slowly.within(0.005)(1)
        assert caught.value.timeout_s == 0.005
        assert await account.deposit_slowly.within(None)(1) == 2

    run(main)


def test_typed_method_unknown_to_the_server_raises_no_such_method(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Newer(Account):
        @zc.call
        def close(self) -> None: ...

        @zc.cast
        def freeze(self) -> None: ...

    async def main() -> None:
        account = await Account.start()
        newer = Newer.at(account)
        with pytest.raises(zc.NoSuchMethod) as caught:
            await newer.close()
        assert (caught.value.server, caught.value.method) == ("Account", "close")
        newer.freeze()
        assert await account.deposit(1) == 1

    run(main)
    (record,) = caplog.records
    assert "freeze" in record.getMessage()


def test_typed_method_with_wrong_arguments_raises_type_error_in_the_caller(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        account = await Account.start()
        with pytest.raises(TypeError, match="missing 1 required positional argument"):
            await account.deposit()  # type: ignore[call-arg]
        with pytest.raises(TypeError, match="unexpected keyword argument 'currency'"):
            await account.deposit(1, currency="EUR")  # type: ignore[call-arg]
        assert caplog.records == []
        account.leave()  # type: ignore[call-arg]
        assert await account.deposit(1) == 1

    run(main)
    (record,) = caplog.records
    assert "Account dropped a cast of 'leave'" in record.getMessage()
    assert "missing 1 required" in record.getMessage()


def test_type_error_inside_a_method_ends_the_server(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        account = await Account.start()
        with pytest.raises(zc.ServerExited) as caught:
            await account.deposit("much")  # type: ignore[arg-type]
        assert caught.value.reason.kind == "TypeError"

    run(main)


def test_subclass_inherits_and_overrides_typed_methods() -> None:
    class Savings(Account):
        @zc.call
        def deposit(self, amount: int, *, note: str = "") -> int:
            self.balance += 2 * amount
            return self.balance

    class Closed(Account):
        note = None  # type: ignore[assignment]

    async def main() -> None:
        savings = await Savings.start()
        assert await savings.deposit(5) == 10
        assert await savings.deposit_slowly(1) == 11
        assert await Account.at(savings).deposit(5) == 21
        closed = await Closed.start()
        Account.at(closed).note("dropped")
        assert await closed.read_notes() == []

    run(main)


# --- handlers


def test_refusal_raises_its_error_in_the_caller() -> None:
    async def main() -> None:
        account = await Account.start()
        with pytest.raises(ValueError, match="cannot deposit -1"):
            await account.deposit(-1)
        assert await account.deposit(1) == 1

    run(main)


def test_handler_that_raises_fails_all_waiting_callers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        account = await Account.start()
        calls = [
            asyncio.ensure_future(each) for each in (account.deposit_slowly(1), account.fail(), account.deposit(1))
        ]
        done = await asyncio.gather(*calls, return_exceptions=True)
        assert done[0] == 1
        assert [error.reason.kind for error in done[1:] if isinstance(error, zc.ServerExited)] == [
            "ZeroDivisionError",
            "ZeroDivisionError",
        ]

    run(main)
    assert len(caplog.records) == 1


def test_async_handlers_run_one_after_the_other() -> None:
    async def main() -> None:
        account = await Account.start()
        balances = await asyncio.gather(*(account.deposit_slowly(1) for _ in range(5)))
        assert balances == [1, 2, 3, 4, 5]

    run(main)


def test_kill_during_an_async_handler_fails_its_caller() -> None:
    async def main() -> None:
        account = await Account.start()
        waiting = asyncio.ensure_future(account.deposit_slowly(1))
        await arriving(0.001)
        zc.exit(account.pid, zc.Kill())
        with pytest.raises(zc.ServerExited) as caught:
            await waiting
        assert caught.value.reason == zc.Killed()

    run(main)


def test_context_variable_set_by_a_handler_is_private_to_its_call() -> None:
    class Sets(zc.GenServer):
        def init(self) -> None: ...

        @zc.call
        async def swap(self, value: str) -> str:
            old = VARIABLE.get()
            VARIABLE.set(value)
            return old

    async def main() -> None:
        VARIABLE.set("set by the caller")
        one, other = await Sets.start(), await Sets.start()
        first = [await one.swap("a"), await one.swap("b"), await other.swap("c")]
        assert first == ["unset", "unset", "unset"]
        assert VARIABLE.get() == "set by the caller"

    run(main)


def test_exit_in_a_handler_calls_terminate_with_its_reason() -> None:
    told: list[Any] = []

    class Exits(zc.GenServer):
        def init(self) -> None: ...

        def handle_cast(self, request: Any) -> None:
            zc.exit(request)

        def terminate(self, reason: Any) -> None:
            told.append(reason)

    async def main() -> None:
        server = await Exits.start()
        zc.cast(server, zc.Shutdown("enough"))
        assert await end_of(server.pid) == zc.Shutdown("enough")

    run(main)
    assert told == [zc.Shutdown("enough")]


def test_an_action_is_shown_as_it_was_made() -> None:
    actions = [zc.Continue("load"), zc.Continue(1, reply=2), zc.Reply(3, timeout_s=0.5), zc.Stop(), zc.NoReply()]
    assert (
        repr(actions) == "[Continue('load'), Continue(1, reply=2), Reply(3, timeout_s=0.5), Stop(Normal()), NoReply()]"
    )


def test_continue_with_a_reply_sends_it_before_handle_continue() -> None:
    class Works(zc.GenServer):
        def init(self, owner: zc.Pid) -> None:
            self.owner = owner

        def handle_call(self, request: Any, caller: zc.Call) -> zc.Continue:
            return zc.Continue(request, reply="accepted")

        async def handle_continue(self, value: Any) -> None:
            await asyncio.sleep(1)
            zc.send(self.owner, value)

    async def main() -> None:
        server = await Works.start(zc.self())
        assert await zc.call(server, "job") == "accepted"
        assert await arriving(0.5) == []
        assert await arriving(1) == ["job"]

    run(main)


def test_continue_without_handle_continue_ends_the_server(caplog: pytest.LogCaptureFixture) -> None:
    class Forgets(zc.GenServer):
        def init(self) -> zc.Continue:
            return zc.Continue("x")

    async def main() -> None:
        server = await Forgets.start()
        assert "has no handle_continue" in (await end_of(server.pid)).text

    run(main)
    assert len(caplog.records) == 1


def test_call_without_a_reply_fails_when_the_server_ends() -> None:
    class Silent(zc.GenServer):
        def init(self) -> None: ...

        def handle_call(self, request: Any, caller: zc.Call) -> zc.NoReply:
            return zc.NoReply()

    async def main() -> None:
        server = await Silent.start()
        calls = [asyncio.ensure_future(zc.call(server, number)) for number in range(3)]
        await arriving(0.01)
        await zc.stop(server)
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(error) for error in errors] == [zc.ServerExited] * 3

    run(main)


def test_client_of_a_call_is_none_after_its_timeout() -> None:
    clients: list[Any] = []

    class Notes(zc.GenServer):
        def init(self) -> None: ...

        async def handle_call(self, request: Any, caller: zc.Call) -> None:
            clients.append(caller.client)
            await asyncio.sleep(0.1)
            clients.append(caller.client)

    async def main() -> None:
        server = await Notes.start()
        with pytest.raises(zc.CallTimeout):
            await zc.call(server, "x", timeout_s=0.05)
        await arriving(1)
        assert clients == [zc.self(), None]

    run(main)
