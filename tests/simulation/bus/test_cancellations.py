"""Each use of an AsyncBus is cancelled at seeded moments. Then the Bus works, and neither node has anything left."""

import asyncio
import random
import types
from collections import Counter
from contextlib import suppress
from functools import partial

import anyio
import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE, BusWorld
from tests.support.bus.leftovers import endless, open_things
from tests.support.bus.queue_world import ObservedStore
from zmqcluster.testing import Simulation

ROUNDS_COUNT = 20


async def publish(bus):
    await bus.publish("state", 1, retain=True)


async def request(bus):
    assert await bus.request("echo", 1) == 1


async def subscribers(bus):
    assert await bus.subscribers("orders") == []


async def subscribe(bus, **options):
    async with bus.subscribe("orders", **options) as orders:
        with suppress(TimeoutError):
            await orders.get(0.002)


async def stream(bus):
    async with bus.stream("endless") as items:
        assert await anext(items) == 1


async def echo(*arguments):
    return arguments[0]


async def on(bus, **options):
    await (await bus.on("orders", echo, **options)).stop()


async def serve(bus):
    await (await bus.serve("extra", echo)).stop()


async def watch_programs(bus):
    await (await bus.watch_programs(echo)).stop()


async def enqueue(bus):
    await bus.enqueue("documents", 1)


async def consume(bus):
    await (await bus.consume("documents", echo, queue="workers")).stop()


async def block_with_stored_queues(_):
    async with zc.AsyncBus(SCOPE) as other:
        await other.enqueue("documents", 1)
        await other.consume("documents", echo, queue="workers")


async def wait(bus):
    with suppress(TimeoutError):
        async with asyncio.timeout(0.002):
            await bus.wait()


async def block(_):
    async with zc.AsyncBus(SCOPE) as other:
        await other.serve("extra", echo)
        await other.close()


USES = [publish, request, subscribers, subscribe, stream, on, serve, watch_programs, wait, block]
USES += [partial(subscribe, queue="packers"), partial(on, queue="packers")]
USES += [enqueue, consume, block_with_stored_queues]


@types.coroutine
def observed(coroutine, on_suspended):
    """Await ``coroutine``, and call ``on_suspended`` with each future that it waits for."""
    resume = partial(coroutine.send, None)
    while True:
        try:
            future = resume()
        except StopIteration:
            return
        on_suspended(future)
        try:
            resume = partial(coroutine.send, (yield future))
        except BaseException as error:
            resume = partial(coroutine.throw, error)


async def cancel_once(use, chance):
    """Cancel it during one of its waits, or just as that has ended. Return whether that was in time."""
    loop = asyncio.get_running_loop()
    scope = anyio.CancelScope()

    def cancel_after(turns_count):
        if turns_count:
            loop.call_soon(cancel_after, turns_count - 1)
        else:
            cancel()

    def on_suspended(future):
        match chance.choice(["not yet", "early", "later", "at the end"]):
            case "early":
                loop.call_soon(cancel_after, chance.randrange(10))
            case "later":
                loop.call_later(chance.uniform(0, 0.004), cancel_after, chance.randrange(10))
            case "at the end" if future is not None:
                future.add_done_callback(lambda _: cancel())

    async def run():
        with scope:
            await observed(use(), on_suspended)

    task = asyncio.create_task(run())
    cancel = chance.choice([task.cancel, scope.cancel])
    with suppress(asyncio.CancelledError):
        await task
    return task.cancelled() or scope.cancelled_caught


@pytest.mark.parametrize("seed", range(20))
def test_cancellation_at_any_moment_leaves_nothing_open(seed, caplog):
    async def report(name):
        return open_things(world.buses[name])

    def state_of_both():
        cluster.run_ms(1_500)
        return [world.run(name, report, name) for name in "ab"]

    chance = random.Random(seed)
    cancelled = Counter()
    store = ObservedStore(seed, latency_s=0.001)
    with Simulation(seed, ["a", "b"], timing=zc.Timing.lan(), store=store) as cluster:
        world = BusWorld(cluster)
        bus = world.start("a")
        peer = world.start("b")
        world.run("b", peer.serve, "echo", echo)
        world.run("b", peer.serve, "endless", endless)
        world.meet()
        world.run("a", request, bus)
        world.run("a", enqueue, bus)
        clean = state_of_both()
        for use in USES:
            for _ in range(ROUNDS_COUNT):
                cancelled[use] += world.run("a", cancel_once, partial(use, bus), chance)
            assert state_of_both() == clean, use
            assert "running" not in store.tasks(queue="workers").values()
            world.run("a", use, bus)
    print("cancellations:", cancelled.total())
    assert all(cancelled.values())
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []


@pytest.mark.parametrize(
    "use", [publish, request, subscribe, stream, on, serve, enqueue, consume, zc.AsyncBus.wait, block]
)
def test_use_without_asyncio_says_what_to_use_under_trio(use):
    """Trio drives a coroutine in the same way."""
    with pytest.raises(zc.UsageError, match=r"Under Trio, use zc\.Bus in a thread"):
        use(zc.AsyncBus(SCOPE)).send(None)
