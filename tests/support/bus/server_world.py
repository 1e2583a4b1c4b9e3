"""Simulated nodes with a Bus each, and servers whose methods are its handlers."""

import asyncio
from dataclasses import dataclass

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import ObservedStore, QueueWorld
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import short_name


@dataclass
class Payment:
    cents: int


class Methods:
    """A value that is a float takes that many seconds. "crash" and "refuse" raise an exception."""

    world = None

    async def init(self):
        self.node = short_name(zc.self().node)
        self.life = len(self.world.servers)
        self.world.servers.append(zc.self())
        self.registration = await self.world.in_init(self, self.world.buses[self.node])

    async def work(self, value):
        self.world.seen.append((self.life, value))
        if isinstance(value, float):
            await asyncio.sleep(value)
        if value == "crash":
            raise ZeroDivisionError
        if value == "refuse":
            raise KeyError(value)
        return self.life

    async def undecorated(self, message):
        await self.work(message.value)

    @zc.call(raises=KeyError)
    async def take(self, message: zc.Message[Payment | str | float]):
        self.world.messages.append(message)
        await self.work(message.value)
        return object()  # nobody reads it, so it need not be encodable

    @zc.cast
    async def note(self, message):
        self.world.messages.append(message)
        await self.work(message.value)

    @zc.call(raises=KeyError)
    async def answer(self, value):
        return await self.work(value)

    @zc.call
    def double(self, payment: Payment):
        return 2 * payment.cents

    @zc.call
    def describe(self, cents: int):
        return repr(cents)

    @zc.call
    def time_left(self):
        return zc.time_left_s()

    @zc.stream
    async def count(self, payment: Payment):
        for number in range(payment.cents):
            yield number

    @zc.cast
    def on_program(self, name, is_running):
        self.world.seen.append((name, is_running))

    @zc.cast
    def on_gap(self, gap):
        self.world.seen.append((self.life, gap.cause))

    @zc.cast
    async def crash_after(self, seconds):
        await asyncio.sleep(seconds)
        raise ZeroDivisionError

    @zc.call
    async def stop_after(self, seconds):
        await asyncio.sleep(seconds)
        await (self.registration or self.world.registration).stop()


class Till(Methods, zc.GenServer):
    pass


class DurableTill(Methods, zc.GenServer, durable="server_world.tills"):
    sleep_after_s = 30
    total: int = 0


tills = zc.Workers(DurableTill)
TILL = zc.ChildSpec("till", Till, name="till")


def queue_for(form, name="g"):
    """Return the ``queue=`` for ``on``, which the method of a worker's handle needs."""
    return name if form.endswith("worker") else None


class ServerWorld(QueueWorld):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.in_init = lambda server, bus: asyncio.sleep(0)
        self.servers = []  # the pid of each life
        self.seen = []  # the life and the value of each call
        self.messages = []

    def supervise(self, name, *children, **options):
        async def main():
            await zc.Supervisor.start_link(list(children), **options)
            await asyncio.Event().wait()

        pid = self.cluster.spawn(name, main)
        self.pass_s(2)
        return pid

    def register(self, form, register):
        """Start a server, and call ``register(server, bus)`` with the Bus of b. Return a handle for b."""
        if form.endswith("self"):
            self.in_init = register
        node = "c" if form.startswith("remote") else "b"
        self.supervise(node, tills if "worker" in form else TILL)
        if form == "remote worker":
            self.supervise("b", tills)
        if "worker" in form:
            handle = self.worker_on(node, tills)
        else:
            handle = Till.at(
                self.servers[0] if "pid" in form else ("till", self.name_of(node)) if node == "c" else "till"
            )
        if not form.endswith("self"):
            self.registration = self.run("b", register, handle, self.buses["b"])
        self.pass_s(1)
        return handle

    def worker_on(self, node, workers):
        for key in "klmnopqrstuvw":
            self.run("b", workers[key].time_left)
            if self.servers[-1].node == self.name_of(node):
                return workers[key]
        raise AssertionError(f"no worker runs on {node}")

    def request(self, *arguments, **options):
        return self.run("a", self.buses["a"].request, "s", *arguments, **options)

    def values(self):
        return [value for _, value in self.seen]


@pytest.fixture
def world(monkeypatch):
    """The nodes a, b and c, which are connected."""
    with Simulation(1, ["a", "b", "c"], timing=zc.Timing.lan(), store=ObservedStore()) as cluster:
        world = ServerWorld(cluster)
        monkeypatch.setattr(Methods, "world", world)
        for name in cluster.names:
            world.start(name)
        world.meet(2)
        yield world
