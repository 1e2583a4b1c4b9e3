"""The coroutines of ``publish`` and of a subscription, whose first step is in C, behave as those of Python."""

import asyncio
import gc
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from functools import wraps
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

TURN_CALLS_MAX = 512


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(1, ["a"]) as cluster:
        cluster.start("a")
        yield cluster


def with_bus(test: Callable[[zc.AsyncBus, Any], Awaitable[None]]) -> Callable[[Simulation], None]:
    """Run ``test`` with a Bus and a subscription to "t". It is a plain task, because a process always has to wait."""

    async def program() -> None:
        async with zc.AsyncBus("plant") as bus, bus.subscribe("t") as messages:
            await asyncio.create_task(test(bus, messages))

    @wraps(test, assigned=("__name__", "__doc__"))
    def run(cluster: Simulation) -> None:
        cluster.run_on("a", program)

    del run.__wrapped__  # pytest would take the arguments of ``test`` for fixtures
    return run


async def values_in(messages: Any) -> list[Any]:
    values = []
    while True:
        try:
            values.append((await messages.get(timeout_s=0.01)).value)
        except TimeoutError:
            return values


def step_until_one_yields(new_coroutine: Callable[[int], Any]) -> tuple[Any, list[Any]]:
    """Return the coroutine that has ended the turn of its task, and the results of those before it."""
    results = []
    for number in range(TURN_CALLS_MAX):
        coroutine = new_coroutine(number)
        try:
            assert coroutine.send(None) is None
        except StopIteration as end:
            results.append(end.value)
        else:
            return coroutine, results
    raise AssertionError("no coroutine has yielded")


@with_bus
async def test_it_looks_like_a_coroutine(bus: zc.AsyncBus, messages: Any) -> None:
    call = bus.publish("t", 1)
    assert type(call).__name__ == "QuickCoroutine"
    assert isinstance(call, Coroutine) and asyncio.iscoroutine(call)
    assert (call.__name__, call.__qualname__) == ("publish", "AsyncBus.publish")
    assert repr(call).startswith("<coroutine object AsyncBus.publish at 0x")
    await asyncio.create_task(call)
    assert await values_in(messages) == [1]


@with_bus
async def test_send_returns_a_waiting_message_in_one_step(bus: zc.AsyncBus, messages: Any) -> None:
    await bus.publish("t", (1, 2))
    with pytest.raises(StopIteration) as end:
        anext(aiter(messages)).send(None)
    assert end.value.value.value == (1, 2)


@with_bus
async def test_it_cannot_be_awaited_twice(bus: zc.AsyncBus, messages: Any) -> None:
    waiting = anext(aiter(messages))
    reader = asyncio.create_task(waiting)
    await asyncio.sleep(0)
    quick = bus.publish("t", 1)
    await quick
    assert (await reader).value == 1
    for call in (quick, waiting):
        with pytest.raises(RuntimeError, match="cannot reuse already awaited coroutine"):
            await call
    assert await values_in(messages) == []


@with_bus
async def test_close_before_the_start_publishes_nothing(bus: zc.AsyncBus, messages: Any) -> None:
    call = bus.publish("t", 1)
    call.close()
    call.close()
    with pytest.raises(RuntimeError, match="cannot reuse already awaited coroutine"):
        await call
    assert await values_in(messages) == []


@with_bus
async def test_throw_before_the_start_publishes_nothing(bus: zc.AsyncBus, messages: Any) -> None:
    call = bus.publish("t", 1)
    with pytest.raises(KeyError, match="thrown"):
        call.throw(KeyError("thrown"))
    assert await values_in(messages) == []


@with_bus
async def test_it_warns_if_it_was_never_awaited(bus: zc.AsyncBus, messages: Any) -> None:
    call = bus.publish("t", 1)
    with pytest.warns(RuntimeWarning, match=r"coroutine 'AsyncBus\.publish' was never awaited"):
        del call
        gc.collect(0)
    assert await values_in(messages) == []


@with_bus
async def test_cancellation_of_a_waiting_reader_loses_no_message(bus: zc.AsyncBus, messages: Any) -> None:
    call = anext(aiter(messages))
    reader = asyncio.create_task(call)
    await asyncio.sleep(0)
    assert call.cr_suspended and not call.cr_running
    await bus.publish("t", 1)
    reader.cancel()
    with pytest.raises(asyncio.CancelledError):
        await reader
    assert not call.cr_suspended
    assert await values_in(messages) == [1]


@with_bus
async def test_cancellation_of_a_yielding_reader_loses_no_message(bus: zc.AsyncBus, messages: Any) -> None:
    for number in range(TURN_CALLS_MAX):
        await bus.publish("t", number)
    call, taken = step_until_one_yields(lambda _: anext(aiter(messages)))
    assert call.cr_suspended
    with pytest.raises(asyncio.CancelledError):
        call.throw(asyncio.CancelledError())
    assert not call.cr_suspended
    assert [each.value for each in taken] + await values_in(messages) == list(range(TURN_CALLS_MAX))


@with_bus
async def test_a_publisher_yields_after_its_message_was_routed(bus: zc.AsyncBus, messages: Any) -> None:
    call, earlier = step_until_one_yields(lambda number: bus.publish("t", number))
    with pytest.raises(asyncio.CancelledError):
        call.throw(asyncio.CancelledError())
    assert await values_in(messages) == list(range(len(earlier) + 1))


@with_bus
async def test_it_ends_in_the_step_after_its_yield(bus: zc.AsyncBus, messages: Any) -> None:
    call, earlier = step_until_one_yields(lambda number: bus.publish("t", number))
    with pytest.raises(StopIteration):
        call.send(None)
    assert len(await values_in(messages)) == len(earlier) + 1


@with_bus
async def test_close_after_the_end_does_not_concern_the_next_call(bus, messages):
    call = bus.publish("t", 1)
    await call
    call.close()
    del call
    assert (await messages.get()).value == 1


@with_bus
async def test_first_step_takes_no_value_and_a_weak_reference_dies(bus, _):
    call = bus.publish("t", 1)
    with pytest.raises(TypeError, match="just-started"):
        call.send(5)
    reference = weakref.ref(call)
    await call
    del call
    assert reference() is None
