"""The two forms of ``call`` and ``cast``: functions, and decorators of typed methods."""

import asyncio
import inspect
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import run
from zmqcluster._core import DEFAULT_TIMEOUT_S, BoundCall, BoundCast, CallMethod, CastMethod


class Echo(zc.GenServer):
    """Has handlers for both forms."""

    def init(self) -> None:
        self.received: list[Any] = []

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        return ("handle_call", request)

    def handle_cast(self, request: Any) -> None:
        self.received.append(("handle_cast", request))

    @zc.call
    def echo(self, value: Any = "nothing") -> Any:
        """Return ``value``."""
        return value

    @zc.cast
    def record(self, value: Any) -> None:
        """Record ``value``."""
        self.received.append(value)

    @zc.call
    def read(self) -> list[Any]:
        return self.received


def test_typed_method_of_the_class_then_it_has_the_plain_function() -> None:
    assert isinstance(Echo.echo, CallMethod)
    assert isinstance(Echo.record, CastMethod)
    assert (Echo.echo.name, Echo.record.name) == ("echo", "record")
    assert Echo.echo.function(object(), "plain") == "plain"
    assert Echo.echo.function.__doc__ == "Return ``value``."


def test_typed_method_of_a_handle_then_it_is_bound() -> None:
    async def main() -> None:
        echo = await Echo.start()
        assert isinstance(echo.echo, BoundCall)
        assert isinstance(echo.record, BoundCast)
        assert isinstance(echo.echo.within(1), BoundCall)

    run(main)


def test_bound_call_counts_as_a_coroutine_function_for_web_frameworks() -> None:
    """Starlette calls others in a thread, where there is no node."""
    is_async = inspect.iscoroutinefunction
    echo = Echo.at("echo")
    assert is_async(echo.echo) and is_async(echo.echo.within(1))
    assert not is_async(echo.record)


def test_server_spawns_a_call_to_itself_then_the_new_process_makes_it() -> None:
    class Counter(zc.GenServer):
        def init(self) -> None:
            self.count = 0

        @zc.call
        def count_later(self) -> None:
            zc.spawn(Counter.at(zc.self()).add)

        @zc.call
        def add(self) -> int:
            self.count += 1
            return self.count

    async def main() -> None:
        counter = await Counter.start()
        await counter.count_later()
        await asyncio.sleep(0.01)
        assert await counter.add() == 2

    run(main)


def test_call_and_cast_of_none_then_none_is_the_request() -> None:
    async def main() -> None:
        echo = await Echo.start()
        assert await zc.call(echo, None) == ("handle_call", None)
        zc.cast(echo, None)
        echo.record(None)
        assert await echo.read() == [("handle_cast", None), None]
        assert await echo.echo(None) is None
        assert await echo.echo() == "nothing"

    run(main)


@pytest.mark.parametrize("function", [zc.call, zc.cast])
@pytest.mark.parametrize("dest", ["name", ("name", "node"), zc.Pid("a@h", 1, 1)])
def test_call_and_cast_without_a_request_then_usage_error(function: Any, dest: Any) -> None:
    with pytest.raises(TypeError, match=r"Write @zc.call\(raises="):
        zc.cast(raises=KeyError)
    with pytest.raises(zc.UsageError, match="needs a request"):
        function(dest)


def test_calls_awaited_later_then_they_ran_in_the_order_of_sending() -> None:
    async def main() -> None:
        echo = await Echo.start()
        asked = [echo.echo(number) for number in range(10)]
        echo.record("between")
        asked += [echo.read()]
        assert [await each for each in reversed(asked)] == [["between"], *reversed(range(10))]

    run(main)


def test_call_that_is_not_awaited_then_it_is_sent_and_a_warning_names_it() -> None:
    async def main() -> None:
        echo = await Echo.start()
        echo.echo("dropped")
        zc.call(echo, "dropped")
        assert await echo.echo("next") == "next"
        lost = "was never awaited: its result or error is lost. PYTHONASYNCIODEBUG=1 shows the line"
        assert [str(each.message) for each in warned] == [
            f"the call echo(str) to Echo {echo.pid} {lost}",
            f"the call str to {echo} {lost}",
        ]

    with pytest.warns(RuntimeWarning) as warned:  # out here: without the GIL each context has its own filters
        run(main)


def test_debug_mode_locates_the_warning_of_an_unawaited_call() -> None:
    async def main() -> None:
        await zc.Node().start()
        echo = await Echo.start()
        echo.echo("dropped")
        await echo.echo("next")

    with pytest.warns(RuntimeWarning, match=r"never awaited: its result or error is lost$") as warned:
        asyncio.run(main(), debug=True)
    assert warned[0].filename == __file__


def test_call_whose_outcome_somebody_has_asked_for_then_no_warning() -> None:
    async def main() -> None:
        echo = await Echo.start()
        assert await asyncio.gather(echo.echo(1), asyncio.create_task(echo.echo(2))) == [1, 2]
        assert await zc.Task.spawn(echo.echo, 3).result() == 3
        assert await asyncio.wait_for(echo.echo(4), 1.0) == 4
        echo.echo(5).cancel()
        zc.send_request(echo, 6).abandon()
        with pytest.raises(zc.NoProcessError):
            zc.call("nobody", 7)
        assert await echo.echo(8) == 8

    run(main)


def test_no_reply_then_call_timeout_after_the_default_time() -> None:
    async def main() -> None:
        class NeverReplies(Echo):
            def handle_call(self, request: Any, caller: zc.Call) -> Any:
                return zc.NoReply()

        with pytest.raises(zc.CallTimeout) as caught:
            await zc.call(await NeverReplies.start(), "x")
        assert caught.value.timeout_s == DEFAULT_TIMEOUT_S == 5.0

    run(main)


class Shelf(zc.GenServer):
    """Has a read-only method."""

    @zc.call(read_only=True)
    def count(self) -> int:
        return 3


def test_read_only_is_kept_by_every_form_of_the_method() -> None:
    async def main() -> None:
        shelf, echo = await Shelf.start(), await Echo.start()
        forms = [Shelf.count, shelf.count, shelf.count.within(1), shelf.count.once("key"), Shelf.count.bind("shelf")]
        assert [(each.name, each.read_only) for each in forms] == [("count", True)] * 5
        assert not Echo.echo.read_only and not echo.echo.within(1).read_only
        assert await shelf.count() == 3

    run(main)


def test_misplaced_options_of_the_decorator_are_refused() -> None:
    call: Any = zc.call
    with pytest.raises(zc.UsageError, match="options of the decorator"):
        call("server", "request", read_only=True)
    with pytest.raises(zc.UsageError, match=r"within\(timeout_s\)"):
        call(timeout_s=1)
    with pytest.raises(zc.UsageError, match=r"@call\(raises=KeyError\)"):
        call(KeyError)
    with pytest.raises(zc.ConfigError, match="not 'KeyError'"):
        call(raises="KeyError")(Echo.echo.function)


def test_method_that_yields_is_named_where_it_is_defined() -> None:
    async def stream(self: Any) -> Any:
        yield 1

    def rows(self: Any) -> Any:
        yield 1

    for decorator, function in [(zc.call, stream), (zc.call(read_only=True), stream), (zc.cast, rows)]:
        with pytest.raises(zc.ConfigError, match=f"{function.__name__} cannot be a .* Return a list, or take a pid"):
            decorator(function)
    with pytest.warns(RuntimeWarning, match="rows yields") as warned:
        zc.call(rows)
    assert warned[0].filename == __file__


async def test_both_ways_out_for_a_method_that_yields_work_between_nodes(cluster: Any) -> None:
    async def stream() -> Any:
        yield 1
        yield 2

    class Feed(zc.GenServer):
        @zc.call
        async def as_list(self) -> list[int]:
            return [item async for item in stream()]

        @zc.call
        async def send_to(self, pid: zc.Pid) -> None:
            async for item in stream():
                zc.send(pid, item)

    feed = cluster.run_on("b", Feed.start)
    await feed.send_to(zc.self())
    assert await feed.as_list() == [await zc.receive(), await zc.receive()] == [1, 2]
    await zc.stop(feed)
