"""asyncio, anyio and aiohttp inside processes; other processes run while one waits.

Most tests use a real event loop, for sockets, threads and subprocesses.
"""

import asyncio
import contextlib
import gc
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from typing import Any

import aiohttp
import aiohttp.web
import anyio
import anyio.to_thread
import pytest

import zmqcluster as zc
from tests.support.running import now_ms, run, run_real
from zmqcluster.core import current_scheduler

Work = Callable[[], Awaitable[None]]


class Echo(zc.GenServer):
    """Returns each request."""

    def init(self) -> None: ...

    def handle_call(self, request: str, caller: zc.Call) -> str:
        return request


def test_timeout_raises_timeout_error_and_the_process_continues() -> None:
    async def main() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await zc.receive()
        zc.send(zc.self(), "after")
        async with asyncio.timeout(10):
            assert await zc.receive() == "after"
        echo = await Echo.start()
        async with asyncio.timeout(10):
            assert await zc.call(echo, "in time") == "in time"

    run_real(main)


def test_timeout_around_a_call_then_the_late_reply_is_dropped() -> None:
    class Slow(zc.GenServer):
        def init(self) -> None: ...

        async def handle_call(self, request: str, caller: zc.Call) -> str:
            await asyncio.sleep(0.02)
            return request

    async def main() -> None:
        slow = await Slow.start()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.005):
                await zc.call(slow, "late")
        assert await zc.call(slow, "next") == "next"
        with pytest.raises(TimeoutError):
            await zc.receive(timeout_s=0)

    run_real(main)


def test_task_group_runs_its_tasks_and_a_failure_cancels_the_others() -> None:
    cancelled: list[str] = []

    async def fails() -> None:
        raise ValueError("boom")

    async def waits() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            cancelled.append("waits")
            raise

    async def main() -> None:
        echo = await Echo.start()
        async with asyncio.TaskGroup() as group:
            calls = [group.create_task(ask(echo, str(number))) for number in range(3)]
        assert [call.result() for call in calls] == ["0", "1", "2"]
        with pytest.raises(ExceptionGroup) as caught:
            async with asyncio.TaskGroup() as group:
                group.create_task(waits())
                await asyncio.sleep(0)
                group.create_task(fails())
                await zc.receive()
        assert [type(error) for error in caught.value.exceptions] == [ValueError]
        zc.send(zc.self(), "alive")
        assert await zc.receive() == "alive"

    async def ask(echo: Echo, request: str) -> str:
        reply: str = await zc.call(echo, request)
        return reply

    run_real(main)
    assert cancelled == ["waits"]


async def in_a_group(work: Work) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(work())


async def next_to_a_group(work: Work) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(work())
        await zc.receive()


async def in_wait_for(work: Work) -> None:
    await asyncio.wait_for(work(), 60)


async def in_gather(work: Work) -> None:
    await asyncio.gather(work(), work())


@pytest.mark.parametrize("wait", [in_a_group, next_to_a_group, in_wait_for, in_gather])
@pytest.mark.parametrize("is_server", [False, True])
def test_process_killed_while_it_awaits_tasks_then_they_are_cancelled(wait: Any, is_server: bool) -> None:
    """As with a cancelled Task: no task keeps running without a waiter."""
    events: list[str] = []
    problems: list[Any] = []

    async def work() -> None:
        events.append("begins")
        try:
            await asyncio.sleep(60)
        finally:
            events.append("ends")

    class Server(zc.GenServer):
        async def handle_info(self, message: Any) -> None:
            await wait(work)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: problems.append(context))
        pid = (await Server.start()).pid if is_server else zc.spawn(wait, work)
        zc.send(pid, "work") if is_server else None
        while "begins" not in events:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        zc.exit(pid, zc.Kill())
        for _ in range(10):
            await asyncio.sleep(0)
        assert not zc.is_alive(pid)
        assert events.count("ends") == events.count("begins") > 0

    run_real(main)
    gc.collect()
    assert problems == []


def test_exit_inside_a_task_group_then_the_exit_reason_is_unchanged() -> None:
    async def leaves() -> None:
        async with asyncio.TaskGroup():
            zc.exit(zc.Shutdown("done"))

    class Server(zc.GenServer):
        async def handle_info(self, message: Any) -> None:
            await leaves()

    async def main() -> None:
        server = await Server.start()
        zc.monitor(server)
        zc.send(server, "leave")
        zc.spawn_monitor(leaves)
        for _ in range(2):
            assert (await zc.receive(zc.Down)).reason == zc.Shutdown("done")

    run_real(main)


def test_to_thread_then_other_processes_run_meanwhile() -> None:
    release = threading.Event()

    def blocks() -> int:
        assert release.wait(10)
        return threading.get_ident()

    async def releases() -> None:
        release.set()

    async def main() -> None:
        zc.spawn(releases)  # runs only while this process waits
        assert await asyncio.to_thread(blocks) != threading.get_ident()

    run_real(main)


@pytest.mark.parametrize("kind", ["executor", "thread"])
def test_send_from_a_thread_without_context_then_the_error_shows_what_works(kind: str) -> None:
    """``to_thread`` copies the context to the thread; ``run_in_executor`` and ``Thread`` do not."""

    def reports(loop: asyncio.AbstractEventLoop, owner: zc.Pid) -> None:
        try:
            zc.send(owner, "directly")
        except zc.UsageError as error:
            loop.call_soon_threadsafe(zc.send, owner, str(error))

    async def main() -> None:
        arguments = asyncio.get_running_loop(), zc.self()
        if kind == "thread":
            threading.Thread(target=reports, args=arguments).start()
        else:
            await arguments[0].run_in_executor(None, reports, *arguments)
        assert "call_soon_threadsafe" in await zc.receive()

    run_real(main)


def test_send_from_to_thread_then_the_error_shows_a_way_that_works_at_once() -> None:
    """A plain send from another thread does not wake the event loop, so the message would wait."""
    arrived = threading.Event()

    def reports(loop: asyncio.AbstractEventLoop, owner: zc.Pid) -> bool:
        for use in (lambda: zc.send(owner, "half"), lambda: zc.call(owner, "?"), lambda: zc.spawn(zc.forever)):
            with pytest.raises(zc.UsageError, match="call_soon_threadsafe"):
                use()
        with pytest.raises(zc.NotInProcess):
            zc.self()
        loop.call_soon_threadsafe(zc.send, owner, "half")
        return arrived.wait(10)

    async def main() -> None:
        working = asyncio.create_task(asyncio.to_thread(reports, asyncio.get_running_loop(), zc.self()))
        assert await zc.receive() == "half"
        arrived.set()
        assert await working

    run_real(main)


def test_subprocess_returns_its_output_and_exit_code() -> None:
    async def main() -> None:
        program = "import sys; print(sys.stdin.read().upper(), end=''); sys.exit(3)"
        pipe = asyncio.subprocess.PIPE
        child = await asyncio.create_subprocess_exec(sys.executable, "-c", program, stdin=pipe, stdout=pipe)
        output, _ = await child.communicate(b"hello")
        assert (output, child.returncode) == (b"HELLO", 3)

    run_real(main)


def test_gather_is_cancelled_although_its_last_call_has_a_reply() -> None:
    async def main() -> None:
        open_call, answered = current_scheduler().promise(), current_scheduler().promise()
        answered.reply(1)
        gathered = asyncio.gather(open_call, answered, return_exceptions=True)
        gathered.cancel()
        with pytest.raises(asyncio.CancelledError):
            await gathered

    run(main)


def test_gather_of_calls_and_coroutines_returns_results_and_raises_the_first_failure() -> None:
    async def later(value: str) -> str:
        await asyncio.sleep(0.001)
        return value

    async def fails() -> None:
        raise ZeroDivisionError

    async def main() -> None:
        echo = await Echo.start()
        assert list(await asyncio.gather(later("a"), zc.call(echo, "b"), later("c"))) == ["a", "b", "c"]
        with pytest.raises(ZeroDivisionError):
            await asyncio.gather(later("a"), zc.call(echo, "b"), fails())

    run_real(main)


async def take_as_completed(calls: list[Any]) -> None:
    for each in asyncio.as_completed(calls):
        await each


@pytest.mark.parametrize(
    "await_calls",
    [
        lambda calls: asyncio.gather(*calls),
        lambda calls: asyncio.gather(*calls, return_exceptions=True),
        lambda calls: asyncio.shield(calls[1]),
        lambda calls: asyncio.wait_for(calls[1], None),
        lambda calls: asyncio.create_task(calls[1]),
        take_as_completed,
    ],
)
def test_timeout_around_awaited_calls_without_a_reply_then_timeout_error(await_calls: Callable[[Any], Any]) -> None:
    class Silent(zc.GenServer):
        def handle_call(self, request: Any, caller: zc.Call) -> Any:
            return request or zc.NoReply()

    async def main() -> None:
        silent = await Silent.start()
        calls = [zc.call(silent, request, None) for request in ("replied", None, None)]
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await await_calls(calls)
        assert now_ms() == 1000
        for each in calls:
            each.cancel()

    run(main)


def test_yield_from_receive_then_it_works_in_a_process_and_is_refused_in_a_task() -> None:
    class Next:
        def __await__(self) -> Generator[Any, Any, Any]:
            return (yield from zc.receive(timeout_s=1).__await__())

    async def take() -> Any:
        return await Next()

    async def main() -> None:
        zc.send(zc.self(), "x")
        with pytest.raises(zc.NotInProcess):
            await asyncio.ensure_future(take())
        assert await Next() == "x"

    run(main)


def test_shield_then_the_task_continues_after_a_timeout() -> None:
    done: list[str] = []

    async def work() -> None:
        await asyncio.sleep(0.01)
        done.append("work")

    async def main() -> None:
        working = asyncio.ensure_future(work())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.001):
                await asyncio.shield(working)
        await working
        echo = await Echo.start()
        assert await asyncio.shield(zc.call(echo, "shielded")) == "shielded"

    run_real(main)
    assert done == ["work"]


def test_wait_for_wait_and_as_completed_accept_calls_and_tasks() -> None:
    async def main() -> None:
        echo = await Echo.start()
        assert await asyncio.wait_for(zc.call(echo, "x"), 10) == "x"
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), 0.001)
        tasks = [asyncio.ensure_future(asyncio.sleep(seconds, seconds)) for seconds in (0.02, 0.001)]
        assert [await each for each in asyncio.as_completed(tasks)] == [0.001, 0.02]
        done, pending = await asyncio.wait(tasks)
        assert (len(done), len(pending)) == (2, 0)

    run_real(main)


@pytest.mark.parametrize("task", [asyncio.Task, asyncio.tasks._PyTask])  # type: ignore[attr-defined]
def test_task_of_a_call_has_its_outcome_and_can_be_cancelled(task: type[asyncio.Task[Any]]) -> None:
    class Slow(Echo):
        async def handle_call(self, request: str, caller: zc.Call) -> str:
            await zc.receive(lambda _: False, timeout_s=None if request == "never" else 0)
            return request

    async def main() -> None:
        echo, slow = await Echo.start(), await Slow.start()
        assert await task(zc.call(echo, "hello")) == "hello"
        with pytest.raises(zc.CallTimeout):
            await task(zc.call(slow, "never", 0.01))
        waiting = task(zc.call(slow, "never", None))
        await asyncio.sleep(0.001)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        async with asyncio.TaskGroup() as group:
            calls = [group.create_task(zc.call(echo, word)) for word in ("both", "at once")]
        assert [each.result() for each in calls] == ["both", "at once"]

    run_real(main)


def test_queue_and_lock_work_between_processes() -> None:
    async def produces(queue: asyncio.Queue[int], lock: asyncio.Lock) -> None:
        for number in range(100):
            async with lock:
                await queue.put(number)

    async def main() -> None:
        queue: asyncio.Queue[int] = asyncio.Queue(maxsize=3)
        lock = asyncio.Lock()
        zc.spawn_link(produces, queue, lock)
        assert [await queue.get() for _ in range(100)] == list(range(100))

    run_real(main)


def test_anyio_move_on_after_and_fail_after_end_a_receive() -> None:
    async def main() -> None:
        with anyio.move_on_after(0.01) as scope:
            await zc.receive()
        assert scope.cancelled_caught
        with pytest.raises(TimeoutError):
            with anyio.fail_after(0.01):
                await zc.receive()
        zc.send(zc.self(), "after")
        assert await zc.receive() == "after"

    run_real(main)


def test_anyio_task_group_runs_its_tasks_and_its_scope_cancels_them() -> None:
    seen: list[str] = []

    async def note(value: str) -> None:
        await anyio.sleep(0.001)
        seen.append(value)

    async def fails() -> None:
        raise ValueError

    async def main() -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(note, "a")
            group.start_soon(note, "b")
        async with anyio.create_task_group() as group:
            group.start_soon(anyio.sleep_forever)
            group.cancel_scope.cancel()
        with pytest.raises(ExceptionGroup):
            async with anyio.create_task_group() as group:
                group.start_soon(fails)
                await zc.receive()

    run_real(main)
    assert sorted(seen) == ["a", "b"]


def test_anyio_to_thread_runs_the_function_in_a_thread() -> None:
    async def main() -> None:
        assert await anyio.to_thread.run_sync(threading.get_ident) != threading.get_ident()

    run_real(main)


async def answer(request: aiohttp.web.Request) -> aiohttp.web.Response:
    """Call a server by its name, and respond with its reply."""
    reply: str = await zc.call("echo", request.query["text"])
    return aiohttp.web.Response(text=reply)


@contextlib.asynccontextmanager
async def site() -> AsyncIterator[str]:
    """Run an aiohttp server on loopback, and yield its URL."""
    application = aiohttp.web.Application()
    application.router.add_get("/", answer)
    runner = aiohttp.web.AppRunner(application)
    await runner.setup()
    await aiohttp.web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"http://127.0.0.1:{runner.addresses[0][1]}/"
    finally:
        await runner.cleanup()


def test_aiohttp_in_processes_then_request_handlers_can_call_servers() -> None:
    async def serves(owner: zc.Pid) -> None:
        async with site() as address:
            zc.send(owner, address)
            await zc.forever()

    async def main() -> None:
        await Echo.start(name="echo")
        server, ref = zc.spawn_monitor(serves, zc.self())
        address = await zc.receive(str)
        async with aiohttp.ClientSession() as session:
            texts = await asyncio.gather(*(fetch(session, address, f"text {number}") for number in range(10)))
        assert texts == [f"text {number}" for number in range(10)]
        zc.exit(server, zc.Shutdown())
        assert (await zc.receive(zc.Down)).ref == ref

    async def fetch(session: aiohttp.ClientSession, address: str, text: str) -> str:
        async with session.get(address, params={"text": text}) as response:
            assert response.status == 200
            return await response.text()

    run_real(main)


def test_streams_server_and_client() -> None:
    async def main() -> None:
        async def upper(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write((await reader.readline()).upper())
            writer.close()
            await writer.wait_closed()

        server = await asyncio.start_server(upper, "127.0.0.1", 0)
        async with server:
            reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
            writer.write(b"hello\n")
            assert await reader.readline() == b"HELLO\n"
            writer.close()
            await writer.wait_closed()

    run_real(main)


def test_call_graph_shows_the_stack_of_a_handler() -> None:
    class Debugged(zc.GenServer):
        @zc.call
        async def where(self) -> str:
            return asyncio.format_call_graph()

    async def main() -> None:
        server = await Debugged.start()
        assert "Debugged.where" in await server.where()

    run(main)


def test_wait_takes_the_task_of_a_call() -> None:
    async def main() -> None:
        (done,), _ = await asyncio.wait([asyncio.create_task(zc.call(await Echo.start(), "ping"))])
        assert done.result() == "ping"

    run(main)
