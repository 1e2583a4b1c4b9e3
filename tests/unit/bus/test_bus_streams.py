"""``stream`` under the test kit: what is a generator, its items, its errors, and its end."""

import asyncio
import functools
import gc
import threading
import types
from contextvars import ContextVar
from dataclasses import dataclass

import pytest

import zmqcluster as zc
from zmqcluster.bus.services.generator import STEP_GRACE_S
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.bus.services.streams import ServiceStream
from zmqcluster.bus.values import Decoder
from zmqcluster.core import STREAM_BYTES_MAX, STREAM_ITEMS_MAX
from zmqcluster.support.constants import MESSAGE_BYTES_MAX

USER = ContextVar("user", default=None)


def count(limit: int):
    yield from range(limit)


async def async_count(limit: int):
    for number in range(limit):
        yield number


def decorated(function, convert=lambda result: result):
    return functools.wraps(function)(lambda *arguments: convert(function(*arguments)))


class Counter:
    def __call__(self, limit):
        yield from range(limit)

    async def method(self, limit):
        for number in range(limit):
            yield number


GENERATORS = {
    "plain": count,
    "async": async_count,
    "partial": functools.partial(async_count),
    "object": Counter(),
    "method": Counter().method,
    "decorated": decorated(count),
    "decorated async": functools.partial(decorated(async_count)),
}
both_kinds = pytest.mark.parametrize("is_async", [False, True])


def as_kind(function, is_async):
    async def stepped(*arguments):
        generator = function(*arguments)
        try:
            for item in generator:
                yield item
        finally:
            generator.close()

    return stepped if is_async else function


@pytest.fixture
def bus(node):
    with zc.Bus("lab") as bus:
        yield bus


def read(bus, *arguments, **options):
    with bus.stream("scan", *arguments, **options) as items:
        return list(items)


@pytest.mark.parametrize("kind", GENERATORS)
def test_any_generator_function_is_a_stream(bus, kind):
    bus.serve("scan", GENERATORS[kind])
    assert read(bus, 250) == list(range(250))
    assert read(bus, 0) == []
    with pytest.raises(zc.ClusterError, match=r"write `with bus.stream\('scan'"):
        bus.request("scan", 1)


def test_a_stream_of_another_function_does_not_run_it(bus):
    calls = []
    bus.serve("scan", lambda: calls.append(1) or count(1))
    with pytest.raises(zc.UsageError, match=r"write `bus.request\('scan'"):
        read(bus)
    assert not calls
    with pytest.raises(zc.RemoteError, match="serve the generator function itself"):
        bus.request("scan")


def test_what_only_looks_like_a_generator_still_takes_requests(bus):
    @types.coroutine
    def awaited():
        yield
        return 7

    bus.serve("scan", decorated(count, list))
    bus.serve("seven", awaited)
    assert bus.request("scan", 2) == read(bus, 2) == [0, 1]
    assert bus.request("seven") == 7


@both_kinds
@pytest.mark.parametrize("kind", ["KeyError", "SystemExit", "EncodeError", "FrameTooLarge"])
def test_an_error_follows_the_items_before_it(bus, is_async, kind, caplog):
    def scan():
        yield from range(150)
        if kind in ("KeyError", "SystemExit"):
            raise {"KeyError": KeyError, "SystemExit": SystemExit}[kind]("gain")
        yield object() if kind == "EncodeError" else bytes(MESSAGE_BYTES_MAX - 100)

    bus.serve("scan", as_kind(scan, is_async))
    with bus.stream("scan") as items:
        assert [next(items) for _ in range(150)] == list(range(150))
        for _ in range(2):
            with pytest.raises(zc.RemoteError) as raised:
                next(items)
            assert raised.value.kind == kind
    assert caplog.text.count(f"a request failed with {kind}") == 1


def test_stop_async_iteration_in_a_plain_generator_is_an_error(bus):
    def scan():
        yield 0
        raise StopAsyncIteration

    bus.serve("scan", scan)
    with pytest.raises(zc.RemoteError, match="StopAsyncIteration"):
        read(bus)


def test_wrong_arguments_and_no_server_raise_at_the_start(bus):
    with pytest.raises(zc.NoMember), bus.stream("scan", timeout_s=0.1):
        pass
    bus.serve("scan", count)
    with pytest.raises(zc.RemoteError, match=r"argument 1 \(limit\)"), bus.stream("scan", "ten"):
        pass
    with pytest.raises(zc.RemoteError, match=r"takes \(limit\), and got 0"), bus.stream("scan"):
        pass


@both_kinds
def test_a_slow_reader_holds_the_generator_back_and_leaving_closes_it(bus, is_async, caplog):
    made, places = [], set()

    def place():
        return asyncio.current_task() if is_async else threading.current_thread(), USER.get()

    def scan():
        USER.set("ada")
        try:
            while True:
                made.append(len(made))
                places.add(place())
                yield made[-1]
        finally:
            places.add(place())
            made.append("closed")

    bus.serve("scan", as_kind(scan, is_async))
    bus.serve("pause", functools.partial(asyncio.sleep, 1))
    with bus.stream("scan") as items:
        assert next(items) == 0
        bus.request("pause")
        assert len(made) == STREAM_ITEMS_MAX
    assert made[-1] == "closed"
    [(runner, user)] = places
    assert user == "ada" and runner is not threading.current_thread()
    assert not caplog.text


@both_kinds
@pytest.mark.parametrize(("size_bytes", "ahead_count"), [(STREAM_BYTES_MAX // 8, 8), (2 * STREAM_BYTES_MAX, 3)])
def test_long_items_hold_the_generator_back_by_their_size(bus, is_async, size_bytes, ahead_count):
    made = []

    def scan():
        while True:
            made.append(None)
            yield bytes(size_bytes)

    bus.serve("scan", as_kind(scan, is_async))
    bus.serve("pause", functools.partial(asyncio.sleep, 1))
    with bus.stream("scan") as items:
        next(items)
        bus.request("pause")
        assert len(made) == ahead_count


@both_kinds
def test_the_generator_starts_at_the_first_read(bus, is_async):
    events = []

    def scan():
        events.append("started")
        yield 1

    bus.serve("scan", as_kind(scan, is_async))
    bus.serve("pause", functools.partial(asyncio.sleep, 0.2))
    with bus.stream("scan", timeout_s=0.1) as items:
        bus.request("pause")
        assert not events
        assert list(items) == [1]
    with bus.stream("scan"):
        pass
    assert events == ["started"]


def test_quick_items_arrive_while_a_later_step_blocks(bus):
    has_read = threading.Event()

    def scan():
        yield from range(5)
        yield has_read.wait(30)

    bus.serve("scan", scan)
    with bus.stream("scan") as items:
        assert [next(items) for _ in range(5)] == list(range(5))
        has_read.set()
        assert list(items) == [True]


@pytest.mark.parametrize("pause_s", [0, 1])
async def test_the_first_item_and_a_slow_one_arrive_before_the_next_step(node, pause_s):
    """That step might block the loop."""
    events = []

    async def scan():
        for number in range(2 if pause_s else 1):
            await asyncio.sleep(pause_s)
            yield number
            events.append("computes")

    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", scan)
        async with bus.stream("scan") as items:
            async for item in items:
                events.append(item)
    assert events == ([0, "computes", 1, "computes"] if pause_s else [0, "computes"])


@dataclass
class Token:
    text: str

    def __post_init__(self):
        if INTERRUPTS:
            raise INTERRUPTS.pop()


INTERRUPTS = []


def typed_stream(bus, kind):
    return ServiceStream[kind](bus._lifetime, REQUESTER.new_request("scan", (), 5), Decoder(kind))


def test_an_item_that_does_not_fit_its_type_raises_and_the_next_one_follows(bus):
    def scan():
        yield from [{"text": "a"}, 7, {"text": "c"}]

    bus.serve("scan", scan)
    with typed_stream(bus, Token) as tokens:
        assert next(tokens) == Token("a")
        with pytest.raises(zc.DecodeError):
            next(tokens)
        assert list(tokens) == [Token("c")]


def test_ctrl_c_during_the_decoding_loses_no_item(bus):
    def scan():
        for number in range(250):
            yield {"text": str(number)}

    bus.serve("scan", scan)
    with typed_stream(bus, Token) as tokens:
        for number in range(250):
            INTERRUPTS.append(KeyboardInterrupt())
            with pytest.raises(KeyboardInterrupt):
                next(tokens)
            assert next(tokens).text == str(number)
        assert list(tokens) == []


@both_kinds
def test_an_item_is_sent_as_it_was_at_its_yield(bus, is_async):
    def scan():
        seen = []
        for number in range(3):
            seen.append(number)
            yield seen

    bus.serve("scan", as_kind(scan, is_async))
    assert read(bus) == [[0], [0, 1], [0, 1, 2]]


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_the_generator_has_the_context_variables_of_its_decorator(bus, kind):
    def scan():
        yield USER.get()

    bus.serve("scan", decorated(as_kind(scan, kind == "async"), lambda items: USER.set("ada") and items))
    assert read(bus) == ["ada"]


@both_kinds
def test_an_error_of_the_cleanup_is_logged(bus, is_async, caplog):
    def scan():
        try:
            while True:
                yield
        finally:
            raise OSError("the shutter is stuck")

    bus.serve("scan", as_kind(scan, is_async))
    with bus.stream("scan") as items:
        next(items)
    assert "the shutter is stuck" in caplog.text


async def ticks(events, pause_s):
    try:
        for number in range(10):
            yield number
            await asyncio.sleep(pause_s)
    finally:
        await asyncio.sleep(0.5)
        events.append("closed")


async def test_timeout_limits_each_item_and_none_waits_for_a_batch(node, caplog):
    events = []
    clock = asyncio.get_running_loop().time
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", functools.partial(ticks, events))
        began_s = clock()
        async with bus.stream("scan", 4) as items:
            assert [round(clock() - began_s) async for _ in items] == list(range(0, 40, 4))
        with pytest.raises(zc.CallTimeout, match="'scan'"):
            async with bus.stream("scan", 6) as items:
                async for item in items:
                    events.append(item)
        await asyncio.sleep(0.6)
        assert events == ["closed", 0, "closed"]
    assert not caplog.text


async def test_a_cancelled_read_loses_no_item(node):
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", functools.partial(ticks, []))
        async with bus.stream("scan", 1) as items:
            assert await anext(items) == 0
            waiting = asyncio.ensure_future(anext(items))
            await asyncio.sleep(0.1)
            with pytest.raises(zc.UsageError, match="another reader"):
                await anext(items)
            waiting.cancel()
            await asyncio.sleep(3)
            assert [item async for item in items] == list(range(1, 10))


@pytest.mark.parametrize("turns", range(0, 24, 2))
async def test_a_reader_that_is_cancelled_at_any_stage_frees_the_server(node, turns, caplog):
    async def first():
        async with bus.stream("scan", 1_000, timeout_s=None) as items:
            item = await anext(items)
            if not reading.done():
                await anext(items)
            return item

    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", functools.partial(ticks, []))
        processes = set(node.scheduler.pids())
        reading = asyncio.create_task(first())
        for _ in range(turns):
            await asyncio.sleep(0)
        reading.cancel()
        await asyncio.wait([reading])
        assert await asyncio.wait_for(first(), 2 + 2 * STEP_GRACE_S) == 0
        assert set(node.scheduler.pids()) == processes
    assert not caplog.text


async def test_the_close_of_the_readers_bus_is_an_error_and_closes_the_generator(node):
    events = []
    async with zc.AsyncBus("lab") as server, zc.AsyncBus("lab") as bus:
        await server.serve("scan", functools.partial(ticks, events))
        async with bus.stream("scan", 1_000) as items:
            await anext(items)
            waiting = asyncio.ensure_future(anext(items))
            await asyncio.sleep(0.1)
            await bus.close()
            with pytest.raises(zc.UsageError, match="closed"):
                await waiting
            await asyncio.sleep(1)
            assert events == ["closed"]


@pytest.mark.parametrize("read_count", [1, 3])
async def test_leaving_lets_a_cleanup_finish_into_which_the_generator_has_run_ahead(node, read_count):
    events = []

    async def scan():
        try:
            for number in range(3):
                yield number
        finally:
            await asyncio.sleep(0.9)
            events.append("parked")

    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", scan)
        async with bus.stream("scan") as items:
            for _ in range(read_count):
                await anext(items)
            await asyncio.sleep(0.1)
        assert events == ["parked"]


@pytest.mark.parametrize(("is_awaited", "grace_s"), [(True, 0), (False, 1)])
async def test_only_a_step_that_the_reader_has_not_asked_for_gets_a_grace(node, is_awaited, grace_s):
    events = []
    clock = asyncio.get_running_loop().time
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", functools.partial(ticks, events))
        async with bus.stream("scan", 1_000) as items:
            await anext(items)
            if is_awaited:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(items), 0.1)
            left_s = clock()
        assert events == ["closed"]
        assert clock() - left_s == pytest.approx(grace_s + 0.5, abs=0.1)


async def test_a_stop_ends_endless_streams_in_time_for_their_cleanup(node, caplog):
    events = []

    async def read_all():
        async with bus.stream("scan", 1_000, timeout_s=None) as items:
            return [item async for item in items]

    async with zc.AsyncBus("lab") as bus:
        service = await bus.serve("scan", functools.partial(ticks, events))
        reading = asyncio.create_task(read_all())
        await asyncio.sleep(0.1)
        waiting = asyncio.create_task(read_all())
        await asyncio.sleep(0.1)
        await service.stop()
        assert events == ["closed"]
        with pytest.raises(zc.ServerExited, match="the service was stopped"):
            await reading
        await bus.serve("scan", count)
        assert await waiting == list(range(1_000))
    [record] = caplog.records
    assert "'scan' closes its generators" in record.message


async def test_a_block_that_is_collected_in_any_thread_closes_its_generator(node):
    events = []
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", functools.partial(ticks, events))
        cycle = [await bus.stream("scan", 1_000).__aenter__()]
        await anext(cycle[0])
        cycle.append(cycle)
        del cycle
        collector = threading.Thread(target=gc.collect)
        collector.start()
        collector.join()
        await asyncio.sleep(2)
        assert events == ["closed"]


async def test_mistakes_of_habit_say_what_to_write(node):
    async with zc.AsyncBus("lab") as bus:
        with pytest.raises(zc.UsageError, match=r"async with bus\.stream"):
            await bus.stream("scan")
        with pytest.raises(zc.UsageError, match="inside its block"):
            await anext(aiter(bus.stream("scan")))
        with pytest.raises(zc.UsageError, match=r"async with bus\.stream"), bus.stream("scan"):
            pass
        with pytest.raises(zc.ConfigError, match="timeout_s"):
            bus.stream("scan", timeout_s=-1)
