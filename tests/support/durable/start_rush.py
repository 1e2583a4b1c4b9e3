"""A rush of calls to new workers in virtual time, with a known limit on the rate of starts."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import zmqcluster as zc
from zmqcluster.network.protocol.session.handshake import CLIENT
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing import Simulation

HOST, SECOND_HOST, OTHER, WEB = "a", "b", "c", "d"


class SlowStore(MemoryStore):
    """Takes ``request_s`` for a request, and ``load_s`` more for each state that it loads."""

    request_s = load_s = 0.0
    is_away = False

    async def load(self, keys):
        await self._wait(self.request_s + self.load_s * len(keys))
        return await super().load(keys)

    async def save(self, changes):
        await self._wait(self.request_s)
        return await super().save(changes)

    async def _wait(self, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        if self.is_away:
            raise ConnectionError("the store cannot be reached")


class Order(zc.GenServer, durable="test rush orders"):
    seats: int = 0

    async def init(self) -> None:
        await Rush.current.init()

    @zc.call
    def reserve(self) -> None:
        self.seats += 1
        Rush.current.ran[zc.own_key()] += 1

    @zc.cast
    def note(self) -> None:
        self.seats += 1
        Rush.current.ran[zc.own_key()] += 1


orders = zc.Workers(Order)


class Rush:
    """Attributes:
    ran: how often a handler has run, by key.
    outcomes: by key, when its call was made, and "served" or the name of its error.
    """

    current: Rush

    def __init__(self, cluster: Simulation, store: SlowStore) -> None:
        Rush.current = self
        self.cluster, self.store = cluster, store
        self.ran: Counter[str] = Counter()
        self.outcomes: dict[str, tuple[float, str]] = {}
        self.errors: dict[str, Exception] = {}
        self.init_s: Callable[[], float] = lambda: 0.0
        self.inits_count = 0
        self._pools: dict[str, asyncio.Semaphore] = {}
        self._numbers = itertools.count()

    def limit_init(self, init_s: float, slots: int, host: str = HOST) -> None:
        """Let ``init`` take so long, in one of so many slots: as if it used a pool of connections."""
        self.init_s, self._pools[host] = lambda: init_s, asyncio.Semaphore(slots)

    async def init(self) -> None:
        self.inits_count += 1
        async with self._pools.get(zc.node().name[0]) or asyncio.Semaphore():
            await asyncio.sleep(self.init_s())

    def new_key(self) -> str:
        return f"order {next(self._numbers)}"

    async def _call(self, key: str, send: Callable[[str], Awaitable[Any]], at_s: float) -> None:
        try:
            await send(key)
            outcome = "served"
        except zc.ClusterError as error:
            outcome = type(error).__name__
            self.errors[outcome] = error
        self.outcomes[key] = at_s, outcome

    def begin(self, caller: str, per_s: float, seconds: float, timeout_s: float | None, *, once: bool = False) -> None:
        """Call new workers at this rate; with 0 ``seconds``, so many at once."""

        def send(key: str) -> Awaitable[Any]:
            method = orders[key].reserve.within(timeout_s)
            return (method.once("first") if once else method)()

        async def load() -> None:
            sent_count = 0
            for step in range(1, max(1, round(seconds * 100)) + 1):
                for _ in range(int(per_s * step / 100 if seconds else per_s) - sent_count):
                    zc.spawn(self._call, self.new_key(), send, step / 100)
                    sent_count += 1
                await asyncio.sleep(0.01)

        self.cluster.spawn(caller, load)

    def count(self, since_s: float = 0.0) -> Counter[str]:
        """Count the outcomes of the calls that were made after so many seconds of their load."""
        return Counter(outcome for at_s, outcome in self.outcomes.values() if at_s > since_s)

    def check_runs(self) -> None:
        """A call that was served has run once, and one that was refused has not run."""
        runs = {(outcome, self.ran[key]) for key, (_, outcome) in self.outcomes.items() if outcome != "CallTimeout"}
        assert runs <= {("served", 1), ("Overloaded", 0)}


@contextmanager
def rush(hosts: str = HOST, request_s: float = 0.0, **options: Any) -> Iterator[Rush]:
    """The nodes ``hosts`` run the workers. OTHER is a member that runs none, and WEB a client."""
    store = SlowStore()
    store.request_s = request_s
    calling = zc.Workers(Order, supervisor=zc.ClusterSupervisor(orders.names.scope, hosts=False))
    children = {**dict.fromkeys(hosts, zc.Workers(Order, **options)), OTHER: calling, WEB: orders.client_spec()}
    with Simulation(1, 4, store=store, timing=zc.Timing.lan()) as cluster:
        make = cluster._make

        def make_node(machine: Any) -> Any:
            node = make(machine)
            node.capabilities += (CLIENT,) * (node.name[0] == WEB)
            return node

        async def main(child: Any) -> None:
            await zc.Supervisor.start_link([child])
            await asyncio.Event().wait()

        cluster._make = make_node
        for name, child in children.items():
            cluster.start(name, lambda child=child: main(child))
        cluster.run_ms(3_000)
        world = Rush(cluster, store)
        cluster.run_on(HOST, lambda: orders.start_many(f"warm {number}" for number in range(100)))
        cluster.run_ms(1_000)
        world.inits_count = 0
        yield world
