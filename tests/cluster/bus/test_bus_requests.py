"""Requests on a real loop, where tasks and threads take one request after another."""

import asyncio
import functools
import gc
import io
import threading
from contextvars import ContextVar

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name
from zmqcluster.core import PendingRequest

USER = ContextVar("user", default=None)


def run(scenario):
    async def main():
        async with zc.AsyncBus("shop") as bus:
            await asyncio.create_task(scenario(bus))

    zc.run(main, name=free_name("app"))


async def with_plain_node(scenario):
    node = zc.Node(free_name("app"))
    await node.start()
    try:
        async with zc.AsyncBus("shop") as bus:
            await scenario(bus)
    finally:
        await node.stop()


async def ask_at_once(bus, values, **options):
    return await asyncio.gather(*[bus.request("work", value, **options) for value in values], return_exceptions=True)


def as_kind(kind, function):
    async def awaited(value):
        return function(value)

    return {"plain": function, "async": awaited, "awaitable": lambda value: awaited(value)}[kind]


@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.parametrize("kind", ["plain", "async", "awaitable"])
def test_each_request_runs_once_and_leaves_nothing_to_the_next(kind, concurrency):
    runs = []

    def work(number):
        runs.append((number, USER.get()))
        if number % 7 == 0:
            USER.set(number)
        if number == 0:
            raise SystemExit
        return number

    async def scenario(bus):
        await bus.serve("work", as_kind(kind, work), concurrency=concurrency)
        error, *results = await ask_at_once(bus, range(200))
        assert error.kind == "SystemExit"
        assert results == list(range(1, 200))

    run(scenario)
    assert sorted(runs) == [(number, None) for number in range(200)]


def test_a_function_that_cancels_its_task_does_not_cancel_the_next_request():
    async def work(number):
        if number == 0:
            asyncio.current_task().cancel()
        else:
            await asyncio.sleep(0)
        return number

    async def scenario(bus):
        await bus.serve("work", work)
        assert await ask_at_once(bus, range(3)) == [0, 1, 2]

    run(scenario)


def test_requests_that_were_given_up_behind_a_blocked_thread_never_run():
    may_continue = threading.Event()
    runs = []

    def work(value):
        may_continue.wait(30)
        runs.append(value)

    async def scenario(bus):
        await bus.serve("work", work)
        first = asyncio.create_task(bus.request("work", "first", timeout_s=None))
        cancelled = asyncio.create_task(bus.request("work", "cancelled"))
        await asyncio.sleep(0)
        cancelled.cancel()
        with pytest.raises(zc.CallTimeout, match="the service 'work'"):
            await bus.request("work", "late", timeout_s=0.02)
        may_continue.set()
        await first
        await bus.request("work", "last")

    run(scenario)
    assert runs == ["first", "last"]


def test_a_request_that_is_cancelled_just_before_its_turn_never_runs():
    runs = []

    async def scenario(bus):
        async def work(number):
            runs.append(number)
            if number == 0:
                requests[1].cancel()

        await bus.serve("work", work)
        requests = [asyncio.create_task(bus.request("work", number)) for number in range(3)]
        await asyncio.wait(requests)
        assert requests[1].cancelled()

    run(scenario)
    assert runs == [0, 2]


def test_eager_tasks_let_the_loop_run_between_requests():
    turns = []

    async def work(number):
        USER.set(number)  # so each request gets a task of its own
        asyncio.get_running_loop().call_soon(turns.append, number)
        return len(turns)

    async def scenario(bus):
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        await bus.serve("work", work)
        assert await ask_at_once(bus, range(10)) == list(range(10))

    asyncio.run(with_plain_node(scenario))


def test_the_stop_of_its_node_ends_a_request_that_waits_for_a_server():
    async def scenario(bus):
        requesting = asyncio.create_task(bus.request("nobody", timeout_s=30))
        await asyncio.sleep(0)
        await zc.node().stop()
        with pytest.raises(zc.NoConnectionError, match="has stopped"):
            await requesting

    asyncio.run(with_plain_node(scenario))


def test_a_task_does_not_keep_the_arguments_of_its_request():
    async def scenario(bus):
        await bus.serve("work", len)
        tasks = [asyncio.create_task(bus.request(name, "text", timeout_s=0)) for name in ("work", "nobody")]
        await asyncio.gather(*tasks, return_exceptions=True)
        for task in tasks:
            assert not any(isinstance(each, PendingRequest) for each in gc.get_referents(task.get_coro()))

    run(scenario)


def test_a_request_does_not_overtake_an_earlier_message():
    seen = set()

    async def read(messages):
        async for message in messages:
            seen.add(message.value)

    async def scenario(bus):
        await bus.serve("work", as_kind("async", seen.__contains__))
        async with bus.subscribe("numbers") as messages:
            reading = asyncio.create_task(read(messages))
            for number in range(20):
                await bus.publish("numbers", number)
                assert await bus.request("work", number)
        await reading

    run(scenario)


@pytest.mark.parametrize("name", ["work", "nobody"])
def test_the_end_of_a_bus_ends_its_requests(name):
    async def scenario(bus):
        may_continue = asyncio.Event()
        await bus.serve("work", may_continue.wait)
        async with zc.AsyncBus("shop") as caller:
            requesting = asyncio.create_task(caller.request(name, timeout_s=None))
            await asyncio.sleep(0)
        with pytest.raises(zc.UsageError, match="closed"):
            await requesting
        may_continue.set()

    run(scenario)


def test_stack_of_a_waiting_request_can_be_printed():
    async def scenario(bus):
        task = asyncio.create_task(bus.request("work"))
        await asyncio.sleep(0)
        printed = io.StringIO()
        task.print_stack(file=printed)
        task.cancel()
        assert "request" in printed.getvalue()

    run(scenario)


def test_replies_of_a_thread_do_not_overtake_what_it_has_published():
    seen = set()

    async def read(messages):
        async for message in messages:
            seen.add(message.value)

    async def is_seen_after_request(bus, number):
        await bus.request("work", number)
        await asyncio.sleep(0)  # the reader may have been woken in the same iteration of the loop
        return number in seen

    async def scenario(bus):
        publisher = zc.Bus("shop")
        await bus.serve("work", lambda number: publisher.publish("numbers", number))
        async with bus.subscribe("numbers") as messages:
            reading = asyncio.create_task(read(messages))
            await bus.request("work", -1)
            await asyncio.to_thread(publisher.publish, "numbers", -2)
            assert all(await asyncio.gather(*(is_seen_after_request(bus, number) for number in range(100))))
        await reading
        await asyncio.to_thread(publisher.close)

    run(scenario)


def test_a_request_that_fails_at_once_lets_the_loop_run():
    async def scenario(bus):
        turns = []
        asyncio.get_running_loop().call_soon(turns.append, 1)
        with pytest.raises(zc.NoMember):
            await bus.request("nobody", timeout_s=0)
        assert turns

    run(scenario)


def test_a_request_is_a_coroutine_that_cannot_be_taken_for_its_result():
    class Delegating:
        def __init__(self, coroutine):
            self.coroutine = coroutine

        def __await__(self):
            return (yield from self.coroutine.__await__())

    async def scenario(bus):
        await bus.serve("work", divmod)
        requesting = bus.request("work", 7, 2)
        for misuse in (list, lambda result: result[0], lambda result: result.price):
            with pytest.raises(zc.UsageError, match=r"await bus\.request"):
                misuse(requesting)
        assert await Delegating(requesting) == (3, 1)
        with pytest.raises(RuntimeError, match="reuse"):
            await requesting
        requesting = bus.request("work", 7, 2)
        with pytest.warns(RuntimeWarning, match="never awaited"):
            del requesting

    run(scenario)


def test_a_cancellation_during_the_plain_wrapper_of_an_async_function_reaches_that(caplog):
    has_begun, may_continue, has_ended = threading.Event(), threading.Event(), threading.Event()

    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            has_ended.set()

    @functools.wraps(work)
    def wrapper():
        has_begun.set()
        may_continue.wait(30)
        return work()

    async def scenario(bus):
        service = await bus.serve("work", wrapper, cancellable=True)
        await bus.serve("release", may_continue.set)
        asking = asyncio.create_task(bus.request("work", timeout_s=None))
        await asyncio.to_thread(has_begun.wait, 30)
        asking.cancel()
        await bus.request("release", timeout_s=30)
        assert await asyncio.to_thread(has_ended.wait, 30)
        assert service._server.instance().failed_count == 0

    run(scenario)
    assert "failed" not in caplog.text
