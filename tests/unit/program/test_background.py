"""``Background``: a node in a thread of its own, for code without an event loop."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext

import pytest
from freezegun import freeze_time

import zmqcluster as zc


class Till(zc.GenServer):
    stopped: list[int] = []

    def init(self) -> None:
        zc.trap_exits()
        self.total = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    def terminate(self, reason: object) -> None:
        self.stopped.append(self.total)


class Shop(zc.Supervisor):
    children = [zc.ChildSpec("till", Till, name="till")]


@pytest.fixture
def shop() -> Iterator[zc.Background]:
    Till.stopped = []
    shop = zc.Background(Shop)
    yield shop
    shop.stop()


def test_first_run_in_many_threads_then_one_node(shop: zc.Background) -> None:
    together = threading.Barrier(8)

    def view(_: int) -> int:
        together.wait()
        return shop.run(Till.at("till").add, 5)

    with ThreadPoolExecutor(8) as threads:
        assert sorted(threads.map(view, range(8))) == [5, 10, 15, 20, 25, 30, 35, 40]


def test_stop_then_the_tree_stops_gracefully_and_the_next_run_starts_it_again(shop: zc.Background) -> None:
    assert shop.run(Till.at("till").add, 5) == 5
    shop.stop()
    with shop:
        assert shop.run(Till.at("till").add, 5) == 5
    assert Till.stopped == [5, 5]
    assert shop.run(zc.nodes) == []  # a plain function works too


def test_function_that_raises_then_run_raises(shop: zc.Background) -> None:
    with pytest.raises(zc.NoProcessError, match="nobody"):
        shop.run(Till.at("nobody").add, 5)


def test_function_that_exits_then_the_node_continues(shop: zc.Background) -> None:
    assert shop.run(Till.at("till").add, 5) == 5
    with pytest.raises(SystemExit):
        shop.run(sys.exit, 1)
    assert shop.run(Till.at("till").add, 5) == 10


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_process_that_exits_and_ends_the_node_then_the_next_run_starts_it_again(shop: zc.Background) -> None:
    assert shop.run(Till.at("till").add, 5) == 5
    (thread,) = (each for each in threading.enumerate() if each.name == "zmqcluster")
    shop.run(zc.spawn, sys.exit)
    thread.join()
    assert shop.run(Till.at("till").add, 5) == 5


@pytest.mark.parametrize("clock", [nullcontext, freeze_time], ids=["real", "frozen"])
def test_stop_when_the_loop_is_blocked_then_the_node_is_left_behind(
    caplog: pytest.LogCaptureFixture, clock: Callable[[], AbstractContextManager[object]]
) -> None:
    shop, blocked, released = zc.Background(shutdown_s=0.05), threading.Event(), threading.Event()

    def block() -> None:
        blocked.set()
        released.wait(30)

    with ThreadPoolExecutor(1) as threads:
        result = threads.submit(shop.run, block)
        blocked.wait()
        with clock():
            shop.stop()
        (thread,) = (each for each in threading.enumerate() if each.name == "zmqcluster")
        released.set()
        thread.join()
        result.exception()
    assert "the node is abandoned, its loop is blocked at" in caplog.text


def test_start_that_fails_then_each_run_raises_and_no_thread_is_left() -> None:
    class Broken(zc.GenServer):
        def init(self) -> zc.Stop:
            return zc.Stop("no database")

    class BrokenShop(zc.Supervisor):
        children = [Broken]

    broken, before = zc.Background(BrokenShop), threading.active_count()
    for _ in range(2):
        with pytest.raises(zc.StartFailed, match="no database"):
            broken.run(zc.nodes)
    assert threading.active_count() == before


def test_call_in_the_arguments_of_run_then_the_error_says_how_to_write_it(shop: zc.Background) -> None:
    shop.run(abs, 1)
    with pytest.raises(zc.UsageError, match=r"write background\.run\(function, 1\), not run\(function\(1\)\)"):
        shop.run(zc.call("till", 5))


def test_run_on_the_node_itself_then_usage_error(shop: zc.Background) -> None:
    with pytest.raises(zc.UsageError, match="write await there, as in await arun"):
        shop.run(lambda: shop.run(zc.nodes))
    with pytest.raises(zc.ConfigError, match=r"write run\(ask, 1\), not run\(ask\(1\)\)"):
        shop.run([])  # type: ignore[call-overload]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_then_it_starts_its_own_node(shop: zc.Background) -> None:
    assert shop.run(Till.at("till").add, 5) == 5
    child = os.fork()
    if child == 0:
        signal.alarm(30)
        try:
            os._exit(shop.run(Till.at("till").add, 7))
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert shop.run(Till.at("till").add, 5) == 10


def test_arun_on_another_loop_starts_the_node(shop: zc.Background) -> None:
    assert [asyncio.run(shop.arun(Till.at("till").add, 5)) for _ in range(2)] == [5, 10]


def test_iterate_reads_on_demand_and_closes_the_source(shop: zc.Background) -> None:
    made, closed = [], threading.Event()

    async def numbers() -> AsyncIterator[int]:
        try:
            for number in range(100):
                made.append(await Till.at("till").add(1))
                yield number
        finally:
            closed.set()

    for number in shop.iterate(numbers):
        if number == 2:
            break
    assert closed.wait(30)
    assert made == [1, 2, 3]


def test_error_of_the_source_follows_its_items(shop: zc.Background) -> None:
    async def failing() -> AsyncIterator[None]:
        yield None
        raise KeyError("late")

    async def read() -> None:
        items = shop.aiterate(failing)
        assert await anext(items) is None
        await anext(items)

    with pytest.raises(KeyError, match="late"):
        list(shop.iterate(failing))
    with pytest.raises(KeyError, match="late"):
        asyncio.run(read())


def test_cancelled_reader_closes_a_source_that_waits(shop: zc.Background) -> None:
    closed = threading.Event()

    async def quiet() -> AsyncIterator[int]:
        try:
            yield 1
            await asyncio.Event().wait()
        finally:
            closed.set()

    async def read() -> None:
        items = shop.aiterate(quiet)
        await anext(items)
        await asyncio.wait_for(anext(items), 0.01)

    with pytest.raises(TimeoutError):
        asyncio.run(read())
    assert closed.wait(30)
