"""The close of a Bus in virtual time: its one deadline, and what becomes of the work that it cuts off."""

import asyncio
import sys
from contextlib import suppress

import pytest

import zmqcluster as zc
from zmqcluster.bus.publisher import publish_or_drop
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery
from zmqcluster.testing import Simulation


class World:
    def __init__(self, cluster):
        self.cluster = cluster

    def run(self, name, function, *arguments):
        async def call():
            return await function(*arguments)

        return self.cluster.run_on(name, call, within_ms=200_000)

    def open(self, name, scope="f", **options):
        return self.run(name, zc.AsyncBus(scope, **options).__aenter__)

    def listen(self, name, topic="t", **options):
        """Return the list that gets the values and gaps of a subscription."""
        seen = []

        async def read():
            async with zc.AsyncBus("f") as bus, bus.subscribe(topic, on_lagged=seen.append, **options) as messages:
                async for message in messages:
                    seen.append(message.value)

        self.cluster.spawn(name, read)
        self.cluster.run_ms(100)
        return seen

    def time_of(self, name, function):
        async def timed():
            began_s = asyncio.get_running_loop().time()
            await function()
            return asyncio.get_running_loop().time() - began_s

        return self.run(name, timed)


@pytest.fixture
def world():
    with Simulation(1, ["a", "b", "c"], timing=zc.Timing.lan()) as cluster:
        for name in cluster.names:
            cluster.start(name)
        cluster.run_ms(3_000)
        yield World(cluster)


def ask(world, outcomes, work_s):
    async def request():
        async with zc.AsyncBus("f") as bus:
            try:
                outcomes.append(await bus.request("sleep", work_s, "done", timeout_s=None))
            except zc.ClusterError as error:
                outcomes.append(type(error))

    world.cluster.spawn("b", request)
    world.cluster.run_ms(100)


@pytest.mark.parametrize(
    ("shutdown_s", "work_s", "expected_s", "outcome"), [(2, 600, 1.6, zc.ServerExited), (300, 100, 99.9, "done")]
)
def test_services_get_their_share_of_shutdown_s(world, caplog, shutdown_s, work_s, expected_s, outcome):
    bus, outcomes = world.open("a", shutdown_s=shutdown_s), []
    world.run("a", bus.serve, "sleep", asyncio.sleep)
    ask(world, outcomes, work_s)
    assert world.time_of("a", bus.close) == pytest.approx(expected_s, abs=0.1)
    world.cluster.run_ms(100)
    assert outcomes == [outcome]
    assert ("'sleep' stops before it has answered" in caplog.text) == (outcome != "done")
    assert ("waiting for the service 'sleep'" in caplog.text) == (outcome == "done")


def test_one_deadline_covers_services_queues_and_the_outbox(world, caplog, monkeypatch):
    plain, member = world.listen("b"), world.listen("c", queue="q")
    bus = world.open("a", shutdown_s=10)
    world.run("a", bus.serve, "sleep", asyncio.sleep)
    ask(world, [], 600)

    async def hold():
        async with bus.subscribe("orders", queue="packers") as orders:
            await bus.publish("orders", 1)
            await orders.get()
            await zc.forever()

    def refuse(*_):
        raise zc.LinkBusy("b", "slow")

    world.cluster.spawn("a", hold)
    world.cluster.run_ms(100)
    monkeypatch.setattr(Topics, "publish", refuse)
    for number in range(3):
        publish_or_drop(world.cluster.at("a", bus._lifetime.running), Delivery("t", zc.encode(number)))

    async def close():
        with pytest.raises(zc.NoConnectionError, match="slow subscriber"):
            await bus.close()

    assert world.time_of("a", close) == pytest.approx(10, abs=0.1)
    world.cluster.run_ms(100)
    assert (plain, member) == ([zc.Lagged("pubsub", "f", "t", 3)], [zc.Lagged("pubsub", "f", "t", 0)])
    assert "before 3 messages were sent" in caplog.text
    assert "'packers' has ended while it handled a message" in caplog.text


def test_silent_program_of_another_scope_does_not_delay_a_service(world):
    world.open("c", "other")
    bus = world.open("a")
    world.run("a", bus.serve, "sleep", asyncio.sleep)
    ask(world, [], 0)
    world.cluster.cut("c", "ab")
    assert world.time_of("a", bus.close) < 0.1


@pytest.mark.parametrize("end", ["break", "close", "exception", "cancellation", "cancelled reader"])
def test_unacked_message_is_a_gap_unless_its_reader_ends_gracefully(world, end):
    may_end = asyncio.Event()

    async def handle(bus, orders):
        async for _ in orders:
            await may_end.wait()
            if end == "close":
                await bus.close()
            elif end == "exception":
                raise KeyError
            elif end != "break":
                asyncio.current_task().cancel()
                await asyncio.sleep(1)
            break

    async def member():
        with suppress(KeyError):
            async with zc.AsyncBus("f") as bus, bus.subscribe("t", queue="q") as orders:
                await bus.publish("t", 1)
                if end == "cancelled reader":
                    await asyncio.wait([asyncio.create_task(handle(bus, orders))])
                else:
                    await handle(bus, orders)

    async def run_member():
        await asyncio.wait([asyncio.create_task(member())])

    world.cluster.spawn("a", run_member)
    world.cluster.run_ms(100)
    other = world.listen("b", queue="q")
    world.cluster.at("a", may_end.set)
    world.cluster.run_ms(10_000)
    assert other == ([] if end == "break" else [zc.Lagged("pubsub", "f", "t", 0)])


async def test_cost_of_serve_does_not_grow_with_the_services(node):
    async def calls_of_serve(name):
        events = []
        profiler = sys.getprofile()
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            await bus.serve(name, len)
        finally:
            sys.setprofile(profiler)
        return events.count("call")

    async with zc.AsyncBus("f") as bus:
        counts = [await calls_of_serve(f"device.{number}") for number in range(300)]
    assert min(counts[-5:]) < 1.5 * min(counts[5:10])
