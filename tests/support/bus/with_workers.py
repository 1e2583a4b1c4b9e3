"""A durable worker, and checks that each kind of a Bus's function can call it, and that its job can use a Bus."""

import asyncio
import queue

import zmqcluster as zc

NODE = {"name": "app@127.0.0.1", "topologies": [zc.Local()]}


async def ask():
    async with zc.AsyncBus("f") as bus:
        return await bus.request("plain", timeout_s=20)


def ask_in_thread():
    with zc.Bus("f") as bus:
        return bus.request("awaiting", timeout_s=20)


class Meter(zc.GenServer, durable="meters"):
    value: int = 7

    @zc.call
    def get(self) -> int:
        return self.value

    @zc.stream
    async def values(self):
        yield self.value

    @zc.call
    def begin(self) -> str:
        return self.survey.start()

    @zc.job
    async def survey(meter) -> list[int]:
        assert await zc.step("run", lambda: client.run(get)) == await zc.step("arun", client.arun, get) == 7
        return [await ask(), await zc.step("async", ask), await zc.step("thread", ask_in_thread)]


meters = zc.Workers(Meter)
client = zc.client(meters)
get = meters["a"].get.within(20)


async def survey():
    return await meters["a"].survey.result(await meters["a"].begin())


def functions_of(cluster, results, is_direct):
    """Return services, streams and handlers. A direct call needs the node of the worker, and its loop."""

    def plain():
        return cluster.run(get)

    async def awaiting():
        return await cluster.arun(get)

    async def direct():
        return await get()

    def plain_items():
        yield from cluster.iterate(meters["a"].values)

    async def awaited_items():
        async for item in cluster.aiterate(meters["a"].values):
            yield item

    async def direct_items():
        yield await get()

    def on_plain(_):
        results.put(plain())

    async def on_awaiting(_):
        results.put(await awaiting())

    async def on_direct(_):
        results.put(await get())

    rows = [(plain, plain_items, on_plain), (awaiting, awaited_items, on_awaiting)]
    return [*rows, (direct, direct_items, on_direct)] if is_direct else rows


def check(bus, cluster=client, *, is_direct=False):
    results = queue.Queue()
    for service, stream, handler in functions_of(cluster, results, is_direct):
        bus.serve(service.__name__, service)
        assert bus.request(service.__name__, timeout_s=20) == 7
        bus.serve(stream.__name__, stream)
        with bus.stream(stream.__name__) as items:
            assert list(items) == [7]
        bus.on(handler.__name__, handler)
        bus.publish(handler.__name__, None)
        assert results.get(timeout=20) == 7
        bus.consume(f"stored.{handler.__name__}", handler, queue=handler.__name__)
        bus.enqueue(f"stored.{handler.__name__}", None)
        assert results.get(timeout=20) == 7
    print(cluster.run(survey))


async def acheck(bus, cluster=client, *, is_direct=False):
    results = queue.Queue()
    for service, stream, handler in functions_of(cluster, results, is_direct):
        await bus.serve(service.__name__, service)
        assert await bus.request(service.__name__, timeout_s=20) == 7
        await bus.serve(stream.__name__, stream)
        async with bus.stream(stream.__name__) as items:
            assert [item async for item in items] == [7]
        await bus.on(handler.__name__, handler)
        await bus.publish(handler.__name__, None)
        assert await asyncio.to_thread(results.get, timeout=20) == 7
    print(await cluster.arun(survey))
