"""Campaign of back-pressure: programs with default settings that publish more than their readers can take.

The seed draws one of these systems, and how its programs are connected:

    readers    a few publishers; readers that are quick, slow or pause for minutes; forgotten subscriptions; viewers
    chain      stages that multiply their messages, some of them queue groups, before a slow or forgotten reader
    cycle      stages that double their messages and feed each other, so that calls raise ``Overloaded``
    requests   readers that ask a service, which publishes to those readers
    crowd      many callers and topics, whose subscriptions together exceed a node's budget
    scripts    publishers that start, publish and end, one after the other
    workers    the consumers of a queue group come and go, while one always stays
    tasks      the same with ``wait=True``, where all consumers may leave, also with their Bus or their node

Meanwhile event loops are blocked for up to 50 s, and links are slow. tests/support/bus/flow_checks.py has the checks.
In addition, every publisher must end, or the run is *stuck*. All bounds in bytes are a 64th of the real ones.

    python -m tests.simulation.bus.flow_faults SEED          one seed, with its trace
    python -m tests.simulation.bus.flow_faults FIRST END     a range of seeds
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.support.bus.bus_world import SCOPE, BusWorld
from tests.support.bus.flow_checks import Reading, Sent, check_finished, check_memory, check_reading, check_waits
from tests.support.bus.quiet_simulation import QuietSimulation
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.bus.subscriptions import backlog, receiver
from zmqcluster.runtime.broadcasts import link
from zmqcluster.runtime.broadcasts.back_pressure import publisher

SYSTEMS = ("readers", "chain", "cycle", "crowd", "scripts", "workers", "tasks", "requests")
NAMES = ("a", "b", "c", "d")
LAYOUTS = (
    {"nodes": NAMES, "hosts": [NAMES]},
    {"nodes": NAMES},
    {"nodes": NAMES[2:], "clients": NAMES[:2]},
)
MIB = 2**20 // 64
BACKLOG_COUNT = 100  # in place of 250,000
UNREAD_S = 10
DEADLOCK_S = 15
MARGIN_S = 6  # for the turns of the other callers, and a slow link
PAUSES_S = (13, 13, 70, 600)  # of one call of a reader
RUN_S_MAX = 3_600
TASK_S = 0.1
HELD_TASKS_MAX = 20  # of one publisher: three consumers with a quarter of a second and a round trip of work each

Work = Callable[[Sent, int], Awaitable[None]]  # gets a message, and how many more stages may pass it on


class ReadingServer(zc.GenServer):
    async def init(self, bus: zc.AsyncBus, topic: str, function: Any, options: dict[str, Any]) -> None:
        self.function = function
        await bus.on(topic, self.take, **options)

    @zc.call
    async def take(self, message: zc.Message[Any]) -> None:
        await self.function(message)


class FlowCampaign:
    def __init__(self, cluster: zc.testing.Simulation, links: SlowLinks, seed: int) -> None:
        self.cluster = cluster
        self.world = BusWorld(cluster)
        self.links = links
        self.chance = random.Random(f"flow {seed}")
        self.now_s = cluster.loop.time
        self.sent: list[Sent] = []
        self.finished: set[Sent] = set()
        self.timed_out: list[Sent] = []  # the messages for which a request has timed out
        self.readings: list[Reading] = []
        self.consumers_count = 1  # of the largest queue group
        self.publishers: list[asyncio.Task[None]] = []
        self.readers: list[asyncio.Task[None]] = []
        self.busy_count = 0  # the readers that are working on a message
        self.moved_s = 0.0  # when a message was last published or read
        self.wait_s_max = float(UNREAD_S + MARGIN_S)
        self.still_s_max = self.wait_s_max  # for which nothing may move
        self.has_published = asyncio.Event()

    def start_task(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self.cluster.at(name, partial(self.cluster.loop.create_task, work))

    # --- publishers

    async def publish(self, name: str, caller: str, topic: str, size_bytes: int, hops: int = 0, **options: Any) -> None:
        message = Sent(len(self.sent), name, caller, topic, size_bytes, self.now_s())
        self.sent.append(message)
        try:
            await self.world.buses[name].publish(topic, (message.serial, hops, bytes(size_bytes)), **options)
        except zc.Overloaded:
            message.is_refused = True
        message.done_s = self.moved_s = self.now_s()

    def start_feed(self, name: str, topics: list[str], count: int, size_bytes: int, hops: int = 0) -> None:
        caller = f"feed {len(self.publishers)}"
        burst_size = self.chance.choice((1, 10, count))

        async def feed() -> None:
            for number in range(1, count + 1):
                await self.publish(name, caller, self.chance.choice(topics), size_bytes, hops)
                if number % burst_size == 0:
                    await asyncio.sleep(0.001)

        self.publishers.append(self.start_task(name, feed()))

    def draw_size(self) -> int:
        """The backlog is full by the count of small messages, and by the bytes of large ones."""
        return self.chance.choice((10, 5_000, 30_000, 30_000))

    # --- readers

    def new_reading(self, topic: str, queue: str | None = None) -> Reading:
        self.readings.append(Reading(f"reader {len(self.readings)} of {topic}", topic, queue))
        return self.readings[-1]

    def options_of(self, reading: Reading) -> dict[str, Any]:
        return {"queue": reading.queue, "on_lagged": lambda gap: reading.gaps.append((gap.cause, gap.count))}

    async def on_message(self, reading: Reading, work: Work, message: zc.Message[Any]) -> None:
        serial, hops, _ = message.value
        reading.got.append((self.now_s(), self.sent[serial]))
        self.busy_count += 1
        await work(self.sent[serial], hops)
        self.busy_count -= 1
        self.moved_s = self.now_s()
        self.finished.add(self.sent[serial])

    def start_reader(self, name: str, reading: Reading, work: Work) -> None:
        """It is a loop, a handler, or the method of a server."""
        bus = self.world.buses[name]

        async def read() -> None:
            async with bus.subscribe(reading.topic, **self.options_of(reading)) as messages:
                async for message in messages:
                    await self.on_message(reading, work, message)

        function = partial(self.on_message, reading, work)
        kind = self.chance.choice(("loop", "handler", "method"))
        if kind == "loop":
            self.readers.append(self.start_task(name, read()))
        elif kind == "handler":
            self.world.run(name, bus.on, reading.topic, function, **self.options_of(reading))
        else:
            self.world.run(name, ReadingServer.start, bus, reading.topic, function, self.options_of(reading))

    def allow_pause(self, pause_s: float) -> None:
        """A call may meet all pauses in a row."""
        self.wait_s_max += pause_s
        self.still_s_max += pause_s

    def steady_work(self, work_s: float, pause_s: float = 0.0) -> Work:
        """With ``pause_s``, one of the messages takes that long."""
        pauses_s = {self.chance.choice((0, self.chance.randrange(150))): pause_s} if pause_s else {}
        self.allow_pause(pause_s)
        numbers = iter(range(10**9))

        async def work(message: Sent, hops: int) -> None:
            await asyncio.sleep(pauses_s.get(next(numbers), work_s))

        return work

    def start_forgotten_reader(self, name: str, reading: Reading, *, is_ever_read: bool) -> None:
        """It reads some messages with ``get`` or a loop that ends. One that is never read is emptied for the checks."""
        reading.may_lose_until_s = inf
        first_count = self.chance.randrange(1, 50) if is_ever_read else 0
        has_loop = is_ever_read and self.chance.random() < 0.5
        work = self.steady_work(0)
        self.allow_pause(UNREAD_S)

        async def read() -> None:
            async with self.world.buses[name].subscribe(reading.topic, **self.options_of(reading)) as messages:
                while len(reading.got) < first_count and not has_loop:
                    await self.on_message(reading, work, await messages.get())
                if has_loop:
                    async for message in messages:
                        await self.on_message(reading, work, message)
                        if len(reading.got) == first_count:
                            break
                self.busy_count += 1
                await (asyncio.sleep(UNREAD_S + 4) if is_ever_read else self.has_published.wait())
                self.busy_count -= 1
                reading.may_lose_until_s = self.now_s() + MARGIN_S / 6  # until the publishers know
                async for message in messages:
                    await self.on_message(reading, self.steady_work(0.01), message)

        self.readers.append(self.start_task(name, read()))

    def start_viewer(self, name: str, topic: str) -> None:
        """It is a handler, so a publisher that waited for it would take too long."""

        async def view(message: zc.Message[Any]) -> None:
            await asyncio.sleep(UNREAD_S - 1)

        options = self.chance.choice(({"latest": True}, {"backlog_max": 5, "on_lagged": lambda _: None}))
        self.world.run(name, self.world.buses[name].on, topic, view, **options)

    def start_stage(
        self, name: str, reading: Reading, target: str, factor: int, size_bytes: int, wait: bool | None = None
    ) -> None:
        caller = f"stage {self.chance.random()}"

        async def multiply(message: Sent, hops: int) -> None:
            for _ in range(factor if hops else 0):
                await self.publish(name, caller, target, size_bytes, hops - 1, wait=wait)
            await asyncio.sleep(0.001)

        self.start_reader(name, reading, multiply)

    def settle(self) -> None:
        """The subscriptions are owed what is published from now on."""
        self.cluster.run_ms(self.chance.choice((1_000, 1_000, 11_000)))

    # --- the systems

    def run_readers(self) -> None:
        choice = self.chance.choice
        kinds = [choice(("quick", "slow", "slow", "pausing", "stuck", "never")) for _ in range(choice((2, 3)))]
        for kind in kinds:
            reading = self.new_reading(choice(("rows.all", "rows.*")))
            if kind in ("stuck", "never"):
                self.start_forgotten_reader(choice(NAMES), reading, is_ever_read=kind == "stuck")
            else:
                work = self.steady_work(0 if kind == "quick" else 0.01, choice(PAUSES_S) if kind == "pausing" else 0)
                self.start_reader(choice(NAMES), reading, work)
        if self.chance.random() < 0.3:
            self.start_viewer(choice(NAMES), "rows.all")
        self.settle()
        count = choice((1, 2, 3))
        for _ in range(count):
            self.start_feed(choice(NAMES), ["rows.all"], 600 // count, self.draw_size())
        self.disturb()
        if "stuck" in kinds:
            self.cluster.run_ms(20_000)
            self.start_feed(choice(NAMES), ["rows.all"], 200, 30_000)

    def run_chain(self) -> None:
        choice = self.chance.choice
        factors = choice(((1, 1), (2, 2), (1, 4), (4,)))
        size_bytes = self.draw_size()
        for step, factor in enumerate(factors):
            reading = self.new_reading(f"step.{step}", choice((None, None, "stage")))
            for _ in range(2 if reading.queue else 1):
                self.start_stage(choice(NAMES), reading, f"step.{step + 1}", factor, size_bytes)
        self.consumers_count = 2
        sink = self.new_reading(f"step.{len(factors)}")
        if self.chance.random() < 0.25:
            self.start_forgotten_reader(choice(NAMES), sink, is_ever_read=True)
        else:
            self.start_reader(choice(NAMES), sink, self.steady_work(0.01, choice((0, *PAUSES_S))))
        self.settle()
        self.start_feed(choice(NAMES), ["step.0"], 250, size_bytes, hops=len(factors))
        self.disturb()

    def run_cycle(self) -> None:
        choice = self.chance.choice
        count = choice((2, 3))
        size_bytes = self.draw_size()
        queue = choice((None, None, None, "stage"))
        for step in range(count):
            reading = self.new_reading(f"step.{step}", queue)
            for _ in range(choice((1, 2)) if queue else 1):
                wait = choice((None, None, True))
                self.start_stage(choice(NAMES), reading, f"step.{(step + 1) % count}", 2, size_bytes, wait)
        self.consumers_count = 2
        self.settle()
        self.start_feed(choice(NAMES), ["step.0"], 2, size_bytes, hops=8)
        self.still_s_max = DEADLOCK_S
        self.wait_s_max = inf  # each deadlock lets only one call go on

    def run_requests(self) -> None:
        choice = self.chance.choice
        server, size_bytes = choice(NAMES), choice((10, 10, 5_000))

        async def price() -> None:
            await self.publish(server, "price", "orders.priced", size_bytes)

        async def work(message: Sent, hops: int) -> None:
            if message.topic == "orders.new":
                await asyncio.sleep(pause_s)
                try:
                    await self.world.buses[reader].request("price")
                except zc.CallTimeout:
                    self.timed_out.append(message)

        reader, pause_s = choice(NAMES), choice((0, 0.01))
        self.world.run(server, self.world.buses[server].serve, "price", price)
        self.start_reader(reader, self.new_reading("orders.*", choice((None, "clerks"))), work)
        self.settle()
        self.start_feed(choice([each for each in NAMES if each != server]), ["orders.new"], 400, self.draw_size())

    def run_crowd(self) -> None:
        choice = self.chance.choice
        topics = [f"site{site}.{sensor}" for site in range(8) for sensor in range(10)]
        hub = choice(NAMES)
        for site in range(8):
            self.start_reader(hub, self.new_reading(f"site{site}.*"), self.steady_work(choice((0.05, 0.1))))
        for topic in self.chance.sample(topics, 5):
            self.start_reader(choice(NAMES), self.new_reading(topic), self.steady_work(choice((0, 0.2))))
        self.settle()
        for name in NAMES * 4:
            self.start_feed(name, self.chance.sample(topics, choice((1, 10, 80))), 40, 30_000)
        self.disturb()

    def run_scripts(self) -> None:
        """A script sends before it knows that the subscription is full, so its end waits for the reader."""
        reading = self.new_reading("rows")

        async def work(message: Sent, hops: int) -> None:
            await asyncio.sleep(0 if self.has_published.is_set() else 0.5)

        self.start_reader("d", reading, work)
        self.settle()
        name = self.chance.choice(NAMES[:3])
        for _ in range(20):
            self.cluster.stop(name)
            self.cluster.restart(name)
            self.world.open(name)
            self.start_feed(name, ["rows"], 25, 30_000)
            self.run_until(self.publishers[-1].done)
            self.world.run(name, self.world.buses[name].close)

    def run_workers(self) -> None:
        choice = self.chance.choice
        reading = self.new_reading("tasks", "workers")
        self.start_reader(choice(NAMES), reading, self.steady_work(choice((0.02, 0.05))))
        self.consumers_count = len(NAMES)
        self.settle()
        self.readers += [self.start_task(name, self.come_and_go(name, reading)) for name in NAMES[1:]]
        self.cluster.run_ms(choice((0, 200)))
        for _ in range(2):
            self.start_feed(choice(NAMES), ["tasks"], 400, self.draw_size())

    async def come_and_go(self, name: str, reading: Reading) -> None:
        bus = self.world.buses[name]
        choice = self.chance.choice
        while not self.has_published.is_set():
            await asyncio.sleep(choice((0, 0.3, 2)))
            work = self.steady_work(choice((0.005, 0.05, 0.3)))
            if self.chance.random() < 0.5:
                handler = await bus.on("tasks", partial(self.on_message, reading, work), **self.options_of(reading))
                await asyncio.sleep(choice((0.01, 0.5, 3)))
                await handler.stop()
            else:
                async with bus.subscribe("tasks", **self.options_of(reading)) as messages:
                    with suppress(TimeoutError):
                        for _ in range(choice((0, 1, 10))):
                            await self.on_message(reading, work, await messages.get(1))

    def run_tasks(self) -> None:
        choice = self.chance.choice
        reading = self.new_reading("tasks", "workers")
        size_bytes = choice((10, 10, 30_000))
        publishing_names = NAMES[: choice((1, 2))]
        if self.chance.random() < 0.5:  # it must not stand in for the workers
            self.world.run("d", self.world.buses["d"].on, "tasks", lambda _: None)
        for name in publishing_names:
            self.publishers.append(self.start_task(name, self.publish_tasks(name, size_bytes)))
        self.cluster.run_ms(choice((0, 2_000)))
        work = self.steady_work(TASK_S)
        restarts = self.chance.random() < 0.5
        for name in choice((["c"], ["c", "c"], ["c", "d"])):
            if name == "c" or not restarts:
                self.readers.append(self.start_task(name, self.take_tasks(reading, work)))
        function = partial(self.on_message, reading, work)
        for _ in range(3 if restarts else 0):
            self.world.run("d", self.world.buses["d"].on, "tasks", function, **self.options_of(reading))
            self.cluster.run_ms(choice((10, 300, 2_000)))
            self.cluster.stop("d")
            self.cluster.restart("d")
            self.world.open("d")
        self.run_until(lambda: all(each.done() for each in self.publishers))
        check_memory(reading, size_bytes * HELD_TASKS_MAX * len(publishing_names))

    async def publish_tasks(self, name: str, size_bytes: int) -> None:
        await self.world.buses[name].close()
        async with zc.AsyncBus(SCOPE) as self.world.buses[name]:
            for _ in range(80):
                await self.publish(name, name, "tasks", size_bytes, wait=True, queue="workers")
        check_finished([each for each in self.sent if each.program == name], self.finished)

    async def take_tasks(self, reading: Reading, work: Work) -> None:
        """Each turn has a new Bus, whose only consumer leaves in one of four ways."""
        choice = self.chance.choice
        while not self.has_published.is_set():
            way = choice(("loop", "stop", "close", "close in the handler"))
            async with zc.AsyncBus(SCOPE) as bus:
                if way == "loop":
                    async with bus.subscribe("tasks", **self.options_of(reading)) as messages:
                        with suppress(TimeoutError):
                            for _ in range(choice((0, 1, 10))):
                                await self.on_message(reading, work, await messages.get(1))
                else:
                    await self.handle_tasks(bus, reading, work, way)
            await asyncio.sleep(choice((0, 0.05, 1)))

    async def handle_tasks(self, bus: zc.AsyncBus, reading: Reading, work: Work, way: str) -> None:
        async def handle(message: zc.Message[Any]) -> None:
            await self.on_message(reading, work, message)
            if way == "close in the handler":
                await bus.close()

        handler = await bus.on("tasks", handle, **self.options_of(reading))
        await asyncio.sleep(self.chance.choice((0.01, 0.5, 2)))
        if way == "stop":
            await handler.stop()

    # --- the run

    def disturb(self) -> None:
        name = self.chance.choice(NAMES)
        fault = self.chance.choice(("none", "slow", "block"))
        self.cluster.run_ms(self.chance.choice((0, 50, 500)))
        if fault == "slow":
            self.links.bytes_per_s[name] = 2_000_000
        elif fault == "block":
            block_s = self.chance.choice((1.5, 8, 13, 50))
            self.allow_pause(block_s)
            self.cluster.block(name)
            self.cluster.run_ms(block_s * 1_000)
            self.cluster.resume(name)

    def run_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            self.cluster.run_ms(100)
            for task in (*self.publishers, *self.readers):
                if task.done():
                    task.result()
            assert not self.timed_out, f"timed out: the request for {self.timed_out[0]}"
            is_moving = self.now_s() < min(self.moved_s + self.still_s_max, RUN_S_MAX)
            assert is_moving, f"stuck: {[each for each in self.sent if each.done_s == inf]}"

    def run(self, system: str) -> None:
        self.links.bytes_per_s.update(dict.fromkeys(NAMES, 1_000 * MIB))  # so that what is in transit is to scale
        self.cluster.weather(latency_ms=self.chance.choice(((0.2, 2.0), (0.2, 2.0), (20.0, 30.0))))
        for name in reversed(NAMES):
            self.world.start(name)
        self.world.meet(self.chance.choice((1, 11)))
        self.moved_s = self.now_s() + 11  # the readers settle
        getattr(self, f"run_{system}")()
        self.run_until(lambda: all(each.done() for each in self.publishers))
        self.has_published.set()
        self.run_until(lambda: self.busy_count == 0 and self.now_s() > self.moved_s + 3)
        self.check()
        assert system == "cycle" or not any(each.is_refused for each in self.sent), "refused without a cycle"

    def check(self) -> None:
        for reading in self.readings:
            check_reading(reading, self.sent)
            publishers_count = len({each.program for each in self.sent if reading.matches(each.topic)})
            backlog_bytes = (384 + 128 * publishers_count) * MIB + publishers_count * 32 * MIB
            check_memory(reading, backlog_bytes * (self.consumers_count if reading.queue else 1))
        check_waits(self.sent, self.wait_s_max)


def scale_bounds(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(backlog, "BACKLOG_MAX", BACKLOG_COUNT)
    patch.setattr(backlog, "BACKLOG_BYTES_MAX", 64 * MIB)
    patch.setattr(receiver, "BUDGET_BYTES", 256 * MIB)
    for module in (link, publisher):
        patch.setattr(module, "PUBLISHER_BYTES_MAX", 32 * MIB)


def run_seed(seed: int, *, prints: bool = False, system: str | None = None) -> None:
    layout = random.Random(f"layout {seed}").choice(LAYOUTS)
    with pytest.MonkeyPatch.context() as patch:
        scale_bounds(patch)
        links = SlowLinks(patch)
        with QuietSimulation(seed, of_buses=NAMES, timing=zc.Timing.lan(), **layout) as cluster:
            try:
                FlowCampaign(cluster, links, seed).run(system or SYSTEMS[seed % len(SYSTEMS)])
            finally:
                if prints:
                    print(cluster.trace.tail(100_000))


def run_seeds(seeds: Iterable[int]) -> None:
    for seed in seeds:
        run_seed(seed)


if __name__ == "__main__":
    run_command(run_seed)
