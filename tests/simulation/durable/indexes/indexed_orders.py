"""Releases of a class with an index, and a simulated cluster that deploys them."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any, ClassVar
from unittest.mock import patch

import zmqcluster as zc
from tests.life_events.life import TIMING
from zmqcluster.cluster.supervisor import child_processes
from zmqcluster.durable.indexes import backfill
from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.durable.indexes.maintenance import hosted_classes
from zmqcluster.durable.state.state_format import encode_state
from zmqcluster.durable.workers.waker import waker_of
from zmqcluster.stores.store import Key, Saved
from zmqcluster.testing import SimulatedStore, Simulation

KIND, STATUSES = "deployed orders", ("open", "paid", "sent")
HOSTS, CLIENT = ("a", "b"), "web"
PAGE_STATES, SAVED_COUNT = 4, 40


class Base(zc.GenServer):
    started: ClassVar[set[str]] = set()
    status: str = "new"
    cents: int = 0

    def init(self) -> None:
        self.started.add(zc.own_key())

    @zc.call
    def mark(self, status: str) -> None:
        self.status = status

    @zc.call
    def add(self) -> zc.Pid:
        self.cents += 1
        return zc.self()

    @zc.call
    def close(self) -> zc.Stop:
        return zc.Stop(reply=None)


def release(*attributes: str, columns: tuple[str, ...] = (), base: Any = Base) -> Any:
    """Return the class with an index of these attributes, or without one."""

    class Order(base, durable=KIND):
        if attributes:
            index = zc.Index(*attributes, columns=columns)

    return Order


PLAIN, INDEXED, WIDER = release(), release("status"), release("status", "cents")
orders = zc.Workers(PLAIN)


@contextmanager
def releases_by_node() -> Iterator[None]:
    """Simulated nodes share one table of classes. Let each find the release of its own ``Workers``."""
    resolve = child_processes.resolve_server

    def resolve_own(*arguments: Any) -> Any:
        found, hosted = resolve(*arguments), hosted_classes().get(KIND)
        if not (hosted and issubclass(found, Base)):
            return found
        starter = waker_of(KIND).starter
        return hosted[0].cls if starter is None else starter.server

    with patch.object(child_processes, "resolve_server", resolve_own):
        yield


async def keys_of(cls: Any, *values: object) -> list[str]:
    return sorted([key async for key, _ in cls.index.find(*values)])


class Shop:
    """Two hosts, a client without a store, and saved orders that no test calls by chance."""

    def __init__(self, cluster: Simulation, store: SimulatedStore) -> None:
        self.cluster, self.store = cluster, store
        self.answers: Counter[str] = Counter()  # to the queries of ``load``
        for number in range(SAVED_COUNT):
            self.save(f"saved {number:02}", status=STATUSES[number % 3], cents=number)

    @classmethod
    @contextmanager
    def opened(cls) -> Iterator[Shop]:
        store = SimulatedStore()
        Base.started.clear()
        simulation = Simulation(nodes=HOSTS, clients=[CLIENT], timing=TIMING, store=store)
        with patch.object(backfill, "PAGE_STATES", PAGE_STATES), releases_by_node(), simulation:
            shop = cls(simulation, store)
            shop._start(CLIENT, orders.client_spec(), None)
            yield shop

    def save(self, key: str, **attributes: object) -> None:
        """Write a state as SQL would."""
        self.store.rows[Key(KIND, key)] = "sql", Saved(1, 1, encode_state(attributes))

    @property
    def catalog(self) -> Catalog:
        return Catalog.of(self.store.entry_table.catalogs.get(KIND))

    def deploy(self, cls: Any, *hosts: str) -> None:
        """Restart these hosts, or all, one after the other."""
        for host in hosts or HOSTS:
            if host in self.cluster.running:
                self.cluster.stop(host)
            self._start(host, zc.Workers(cls), self.store)
            self.run(1)

    def _start(self, name: str, child: object, store: Any) -> None:
        self.cluster.store = store
        self.cluster.start(name, type("Program", (zc.Supervisor,), {"children": [child]}))

    def run(self, seconds: float) -> None:
        self.cluster.run_ms(seconds * 1000)

    def until(self, condition: Callable[[], object], within_s: float = 40) -> None:
        self.cluster.eventually(condition, within_s * 1000, step_ms=20)

    def until_complete(self, cls: Any, within_s: float = 40) -> None:
        self.until(lambda: self.catalog.is_complete("index", cls._durable.indexes[0].stored), within_s)

    def until_scanned(self, done_count: int) -> str:
        """Return the host that runs the backfill."""
        self.until(lambda: self.catalog.backfill and self.catalog.backfill.done_count >= done_count)
        return self.catalog.backfill.node.partition("@")[0]

    def ask(self, function: Callable[..., Any], *arguments: object, on: str = CLIENT) -> Any:
        return self.cluster.run_on(on, lambda: function(*arguments), within_ms=60_000)

    def check(self, cls: Any, on: str = "a") -> None:
        """Wait for the index, and compare it with the saved states."""

        async def compare() -> None:
            states = [each async for each in zc.states(KIND)]
            for status in STATUSES:
                expected = [key for key, state in states if state["status"] == status]
                assert await keys_of(cls, status) == expected
                assert await cls.index.count(status) == len(expected)

        self.until_complete(cls)
        self.ask(compare, on=on)

    @contextmanager
    def load(self, cls: Any) -> Iterator[None]:
        """The client changes orders, and looks for each change when it has the reply."""

        async def call() -> None:
            for number in count():
                key, status = f"busy {number % 7}", STATUSES[number % 3]
                with suppress(zc.NoConnectionError, zc.CallTimeout):
                    await orders[key].mark(status)
                    try:
                        self.answers["found" if key in await keys_of(cls, status) else "missed"] += 1
                    except zc.IndexNotReady:
                        self.answers["not ready"] += 1
                if ends:
                    ends.clear()
                    return
                await asyncio.sleep(0.2)

        ends: list[bool] = []
        self.cluster.spawn(CLIENT, call)
        yield
        self.run(1)
        ends.append(True)
        self.until(lambda: not ends)
        assert self.answers["found"] and not self.answers["missed"], self.answers
