"""The rows: what the nodes of a cluster share. Each produces numbered items on one node, and sees them on others."""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from contextlib import suppress
from itertools import count

import numpy

import zmqcluster as zc
from tests.support.bus.quiet_simulation import QuietSimulation, let_clients_use_ipc
from zmqcluster.bus.services.servers import Services
from zmqcluster.bus.services.start import serve
from zmqcluster.bus.values import encode_value
from zmqcluster.testing import Simulation

PADDING = "x" * 60_000
BATCH_COUNT = 25
KEPT_COUNT = 100  # entries that a replica has at a time


class OnFirstNode:
    def choose(self, child_id, members):
        return min(members)


bus, groups = zc.PubSub("bus"), zc.Groups("groups")
online = zc.Presence("online", pubsub=bus)
names, children = zc.ClusterRegistry("names"), zc.ClusterSupervisor("children", distribution=OnFirstNode())


def short(node):
    return node.partition("@")[0]


class Shared:
    """``seen`` has, for each node, the time at which it saw each number. ``told`` are those that know of a loss."""

    parts = ()  # started on each node
    start_ms = 1_000
    reaches_clients = True
    waits_for_neighbours = True  # so the log has a culprit to name

    def __init__(self):
        self.seen = defaultdict(dict)
        self.told = set()

    def simulation(self, nodes, clients, monkeypatch):
        return Simulation(1, nodes, clients=clients, timing=zc.Timing.lan())

    async def produce(self, number):
        """Run in a process on the node a."""
        raise NotImplementedError

    async def observe(self):
        """Run as a process on each other node."""
        raise NotImplementedError

    def is_complete(self, node, count):
        """Called on ``node`` at the end."""
        return len(self.seen[node]) == count or node in self.told

    def see(self, number):
        self.seen[short(zc.node().name)].setdefault(number, asyncio.get_running_loop().time())

    async def read_mailbox(self):
        while True:
            match await zc.receive():
                case (int(number), _):
                    self.see(number)
                case zc.Lagged() | zc.NodeDown():
                    self.told.add(short(zc.node().name))


class Connection(Shared):
    """Direct messages. Each process that sends over a busy connection is paused, so there is one for each receiver.

    After a pause it sends what has accumulated.
    """

    def __init__(self):
        super().__init__()
        self.items = {}  # by node, those that are not sent yet

    async def produce(self, number):
        for node in zc.nodes() if number == 0 else ():
            self.items[node] = deque()
            zc.spawn(self.forward, node)
        for items in self.items.values():
            items.append(number)

    async def forward(self, node):
        while True:
            items = self.items[node]
            with suppress(zc.LinkBusy):
                for _ in range(min(len(items), BATCH_COUNT)):
                    zc.send(("observer", node), (items[0], PADDING))
                    items.popleft()
            await asyncio.sleep(0.01)

    async def observe(self):
        zc.register("observer")
        zc.monitor_nodes()
        await self.read_mailbox()


class Topic(Shared):
    parts = (bus,)

    async def produce(self, number):
        bus.broadcast("items", (number, PADDING))

    async def observe(self):
        bus.subscribe("items")
        await self.read_mailbox()


class TopicOfHandler(Topic):
    """The server that broadcasts must keep answering."""

    class Publisher(zc.GenServer):
        @zc.call
        def publish(self, number: int) -> None:
            bus.broadcast("items", (number, PADDING))

    async def produce(self, number):
        if number == 0:
            self.publisher = await self.Publisher.start()
        await self.publisher.publish.within(1.1)(number)


class TopicOfPlainTask(Topic):
    async def produce(self, number):
        await asyncio.create_task(super().produce(number))


class TopicOfArrays(Topic):
    """The bounds must count the bytes of an array."""

    async def produce(self, number):
        bus.broadcast("items", (number, numpy.zeros(len(PADDING) // 8)))


class Pattern(Shared):
    """A bounded listener in a plain task, for many topics."""

    parts = (bus,)

    async def produce(self, number):
        bus.broadcast(f"items.{number}.new", (number, PADDING))

    async def observe(self):
        await asyncio.create_task(self.listen())

    async def listen(self):
        async with bus.listen(pattern="items.*.new", backlog_max=1_000) as messages:
            async for _topic, message in messages:
                if isinstance(message, zc.Lagged):
                    self.told.add(short(zc.node().name))
                else:
                    self.see(message[0])


class Group(Shared):
    parts = (groups,)

    async def produce(self, number):
        groups.broadcast("items", (number, PADDING))

    async def observe(self):
        groups.join("items")
        await self.read_mailbox()


class QueueGroup(Shared):
    """Calls to picked members. The neighbour keeps its share, so each item goes to as many as there are members."""

    parts = (groups,)
    waits_for_neighbours = False

    class Member(zc.GenServer):
        def init(self, see) -> None:
            self.see = see
            groups.join("workers")

        @zc.call
        def work(self, number: int, padding: str) -> None:
            self.see(number)

    async def produce(self, number):
        picked = {groups.pick("workers") for _ in groups.get_members("workers")}
        self.told.update({"x", "web", "b"} - {short(pid.node) for pid in picked})  # it is not given this item
        for pid in sorted(picked):
            zc.spawn(self.ask, pid, number)

    async def ask(self, pid, number):
        try:
            await self.Member.at(pid).work(number, PADDING)
        except zc.ClusterError:
            self.told.add(short(pid.node))

    async def observe(self):
        await self.Member.start(self.see)


class Service(Shared):
    """One Bus sends each item to a service of each node. The neighbour also asks the bystander's for long replies."""

    waits_for_neighbours = False

    async def produce(self, number):
        if number == 0:
            self.services = Services("services")
            self.names = [short(node) for node in zc.nodes()]
        for name in self.names:
            zc.spawn(self.ask, self.services, name, number)

    async def ask(self, services, name, number):
        try:
            await services.caller.request(name, (encode_value(number), encode_value(PADDING)), 5)
        except zc.ClusterError:
            if number is not None:
                self.told.add(name)

    async def work(self, number: int | None, padding: str) -> str:
        if number is not None:
            self.see(number)
        return padding

    async def observe(self):
        services, name = Services("services"), short(zc.node().name)
        await serve(services, name, self.work)
        while name != "b":
            zc.spawn(self.ask, services, "b", None)
            await asyncio.sleep(0.2)


class BusStream(Shared):
    """Each node reads its own stream of one service. The neighbour also opens streams that it stops reading.

    Its items are half as long, because a stream carries only one batch in each round trip, which a flood prolongs.
    """

    waits_for_neighbours = False

    async def produce(self, number):
        if number == 0:
            self.has_changed = asyncio.Condition()
            self.count = 0
            await zc.AsyncBus("bus").serve("items", self.items, concurrency=10)
        async with self.has_changed:
            self.count = number + 1
            self.has_changed.notify_all()

    async def items(self):
        for number in count():
            async with self.has_changed:
                await self.has_changed.wait_for(lambda: number < self.count)  # noqa: B023
            yield number, PADDING[::2]

    async def read_one(self, bus):
        with suppress(zc.ClusterError):
            async with bus.stream("items", timeout_s=None) as items:
                await anext(items)
                await zc.forever()

    async def observe(self):
        bus, name = zc.AsyncBus("bus"), short(zc.node().name)
        for _ in range(0 if name == "b" else 3):
            zc.spawn(self.read_one, bus)
        try:
            async with bus.stream("items", timeout_s=None) as items:
                async for number, _ in items:
                    self.see(number)
        except zc.ClusterError:
            self.told.add(name)


class BusTopic(Shared):
    """An AsyncBus on each node. Its subclasses have one option each."""

    is_retained = False
    padding = PADDING

    async def produce(self, number):
        if number == 0:
            self.bus = zc.AsyncBus("bus")
        # By default, a full subscription makes its publisher wait: see tests/simulation/bus/test_back_pressure.py.
        topic = f"items.{number % KEPT_COUNT}"
        await self.bus.publish(topic, (number, self.padding), retain=self.is_retained, wait=False)

    async def observe(self):
        await self.read()

    async def read(self, kind=None, **options):
        name = short(zc.node().name)
        async with (
            zc.AsyncBus("bus") as own,
            own.subscribe("items.*", kind, on_lagged=lambda _: self.told.add(name), **options) as messages,
        ):
            async for message in messages:
                self.see(message.value[0])

    def has_last_values(self, node, count):
        return all(number in self.seen[node] for number in range(count - KEPT_COUNT, count))


class BusOfQuietPeers(BusTopic):
    """All nodes are those of Buses on one host, so they watch each other only while something waits."""

    def simulation(self, nodes, clients, monkeypatch):
        let_clients_use_ipc(monkeypatch)
        names = [*nodes, *clients]
        return QuietSimulation(1, nodes, clients=clients, timing=zc.Timing.lan(), of_buses=names, hosts=[names])


class BusTyped(BusTopic):
    async def observe(self):
        await self.read(tuple[int, str])


class BusBacklog(BusTopic):
    async def observe(self):
        await self.read(backlog_max=20)


class BusLatest(BusTopic):
    padding = PADDING[:20_000]  # with more, a flooded link skips some, as it may
    waits_for_neighbours = False

    async def observe(self):
        await self.read(latest=True)

    def is_complete(self, node, count):
        return self.has_last_values(node, count) or node in self.told


class BusRetained(BusTopic):
    """A report of a loss is not enough: the current values must come again."""

    is_retained = True

    def is_complete(self, node, count):
        return self.has_last_values(node, count) and super().is_complete(node, count)


class BusReplay(BusTopic):
    """The neighbour's node keeps asking for the publisher's whole history."""

    async def observe(self):
        if short(zc.node().name) != "b":
            zc.spawn_link(self.keep_asking)
        await self.read()

    async def keep_asking(self):
        async with zc.AsyncBus("bus") as own:
            while True:
                async with own.subscribe("items.*", past_s=60):
                    await asyncio.sleep(4)


class BusQueue(BusTopic):
    """Each node is the only member of a queue, so the publisher cannot avoid the neighbour."""

    async def observe(self):
        await self.read(queue=short(zc.node().name))


class BusAttendance(BusTopic):
    """The publisher asks who is there while it publishes, and so does each other node. Subscriptions come and go."""

    async def produce(self, number):
        await super().produce(number)
        if number == 0:
            zc.spawn(self.keep_asking)

    async def observe(self):
        zc.spawn_link(self.keep_asking)
        await self.read()

    async def keep_asking(self):
        async with zc.AsyncBus("bus") as own:
            await own.watch_programs(self.ignore)
            while True:
                async with own.subscribe("other"):
                    await own.subscribers("other")
                await asyncio.sleep(0.2)

    async def ignore(self, name, is_running): ...


class BusCombined(BusRetained):
    """Retained values for a complete and a latest subscription and a shared queue, beside a plain PubSub."""

    parts = (bus,)

    async def observe(self):
        zc.spawn_link(self.discard, {"latest": True})
        zc.spawn_link(self.discard, {"queue": "all"})
        await self.read()

    async def discard(self, options):
        async with zc.AsyncBus("bus") as own, own.subscribe("items.*", **options) as messages:
            async for _ in messages:
                pass


class StoredQueue(Shared):
    """Each node is the only member of a stored queue. No report excuses a loss."""

    waits_for_neighbours = False
    is_ordered = False

    async def produce(self, number):
        if number == 0:
            self.bus = zc.AsyncBus("bus")
        await self.bus.enqueue("items", (number, PADDING))

    async def work(self, message):
        self.see(message.value[0])

    async def observe(self):
        async with zc.AsyncBus("bus") as own:
            await own.consume("items", self.work, queue=short(zc.node().name), ordered=self.is_ordered)
            await zc.forever()


class StoredQueueWithCopies(StoredQueue):
    """The queues are ordered, and each node also subscribes, so the copies fill the link to the neighbour."""

    is_ordered = True

    async def observe(self):
        zc.spawn_link(super().observe)
        async with zc.AsyncBus("bus") as own, own.subscribe("items") as messages:
            async for _ in messages:
                pass

    def is_complete(self, node, count):
        return list(self.seen[node]) == list(range(count))


class Replicated(Shared):
    """Entries come and go. A node that was behind must end up with those that are left."""

    def numbers(self):
        raise NotImplementedError

    async def observe(self):
        while True:
            for number in self.numbers() if short(zc.node().name) == "b" else ():
                self.see(number)
            await asyncio.sleep(0.05)

    def is_complete(self, node, count):
        return sorted(self.numbers()) == list(range(count - KEPT_COUNT, count))


class Presence(Replicated):
    parts = (bus, online)

    async def produce(self, number):
        online.track("room", str(number), PADDING)
        online.untrack("room", str(number - KEPT_COUNT))

    def numbers(self):
        return [int(key) for key in online.list("room")]


class Registry(Replicated):
    parts = (names,)

    async def produce(self, number):
        await names.register(number, value=PADDING)
        if number >= KEPT_COUNT:
            await names.unregister(number - KEPT_COUNT)

    def numbers(self):
        return [row.key for row in names.select()]


class StrongRegistry(Replicated):
    """The neighbour is one of three voters. A name that its holder loses ends the producer."""

    names = zc.StrongRegistry("strong", voters=["a@10.0.0.1:7100", "b@10.0.0.2:7100", "x@10.0.0.3:7100"])
    parts = (names,)
    reaches_clients = False
    start_ms = 10_000  # voters are silent at first
    holder = None

    async def produce(self, number):
        self.holder = zc.self()
        await self.names.register(number, value=PADDING)
        if number >= KEPT_COUNT:
            await self.names.unregister(number - KEPT_COUNT)

    def numbers(self):
        return [] if self.holder is None else self.names.keys(self.holder)


class Child(zc.GenServer):
    def init(self, settings: str) -> None: ...


class ClusterSupervisor(Replicated):
    """Its children run on the node a, so that none waits for the neighbour to start it."""

    parts = (children,)
    reaches_clients = False
    waits_for_neighbours = False

    async def produce(self, number):
        await children.ensure(str(number), Child, PADDING)
        if number >= KEPT_COUNT:
            await children.terminate(str(number - KEPT_COUNT))

    def numbers(self):
        return [int(child_id) for child_id, _, _ in children.which_children()]


ROWS = [
    Connection,
    Topic,
    TopicOfHandler,
    TopicOfPlainTask,
    TopicOfArrays,
    Pattern,
    Group,
    QueueGroup,
    Service,
    BusStream,
    BusTopic,
    BusOfQuietPeers,
    BusTyped,
    BusBacklog,
    BusLatest,
    BusRetained,
    BusReplay,
    BusQueue,
    BusAttendance,
    BusCombined,
    StoredQueue,
    StoredQueueWithCopies,
    Presence,
    Registry,
    StrongRegistry,
    ClusterSupervisor,
]
