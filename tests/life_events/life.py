"""The life of one worker in a simulated cluster: two hosts, a client, and a record of what its handler did."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, redirect_stdout
from copy import copy
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import zmqcluster as zc
from tests.life_events.owner import define_owner
from tests.life_events.promises import Outcome
from tests.life_events.row import Release, Row
from zmqcluster.__main__ import main
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.state.state_format import ALARMS, DEADLINE, TIMEOUTS, entry_of
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation, VirtualLoop

KEY = "eve"  # in both layouts it moves from a to b when b joins
PARTNER_KEY = "lee"  # in both layouts it is on another host than KEY
HOSTS, CLIENT = ("a", "b"), "web"
DUE_S = 20.0  # more than the 10 s for which a new node has the store confirm all that it does
WORK_S = 4.0  # longer than it takes to detect a lost node, and shorter than a graceful shutdown waits
LATE_S = 5.5  # the work of a sleeping worker may begin 5 s late
SOME_DAY_MS = 100 * 365 * 86_400_000
# A silent node is down after 2 s, as by default. Heartbeats and digests are rarer, or they would take most of the time.
TIMING = replace(zc.Timing.of(500, beats_lost=3, delay_ms=500), tick_ms=250, round_trip_ms=2_000)


def has_only_deadline(state: bytes | None) -> bool:
    return bool(entry_of(state, DEADLINE)) and not (entry_of(state, ALARMS) or entry_of(state, TIMEOUTS))


@dataclass
class Run:
    """One run of the handler."""

    node: str
    began_s: float
    clock_s: float  # the same moment by the wall clock of its node
    is_over: bool = False


class Life(ExitStack):
    """Rows use ``worker``, ``partner``, ``Owner``, ``work`` and the due time. The rest is for events."""

    def __init__(self, row: type[Row], shards: int | None, folder: Path) -> None:
        super().__init__()
        self.row, self.shards, self.folder = row(self), shards, folder
        self.start_keys = [KEY] if row.is_listed else []
        self.runs: list[Run] = []
        self.after_work: Callable[[], object] = lambda: None  # called in the handler, just before its commit

    def begin(
        self,
        *,
        hosts: tuple[str, ...] = HOSTS,
        due_s: float = DUE_S,
        work_s: float = WORK_S,
        timing: zc.Timing = TIMING,
        sqlite: bool = False,
        sleep_after_s: float | None = None,
        **options: Any,
    ) -> None:
        """Start the cluster, and let the row begin. ``options`` are those of ``Workers``."""
        self.work_s, self._options = work_s, options
        self.Owner = define_owner(self.row.kind, sleep_after_s)
        self.store: Any = self.open_sqlite("state.db") if sqlite else SimulatedStore(latency_s=0.005)
        self.cluster = Simulation(nodes=sorted({*HOSTS, *hosts}), clients=[CLIENT], timing=timing, store=self.store)
        self.enter_context(self.cluster)
        partner = self.row.define_partner()
        self._partners = [zc.Workers(partner, shards=self.shards)] if partner else []
        self.install(Release.CURRENT)
        self.workers = self._hosted  # callers keep this release
        self.worker: Any = self.workers[KEY]
        self.partner: Any = self._partners[0][PARTNER_KEY] if partner else None
        self.kinds = [each.names.scope for each in (self.workers, *self._partners)]
        self.kinds += [key_of_limit(each.name).kind for each in self.row.limits]
        self.start(*hosts)
        called = (self.workers, *self._partners, *self.row.limits)
        self._start_node(CLIENT, [each.client_spec() for each in called], store=None)
        settle_s = 6 if self.row.is_listed else 2  # a host that is alone starts its list after 5 s
        self.due_s = self.now_s + settle_s + due_s
        self.run(settle_s)
        self.ask(self.row.begin)
        self.run(0.5)
        (self.home,) = self.instances()
        self.other = min(set(HOSTS) - {self.home})

    def end(self) -> Outcome:
        """Give the work its time, without a call that would wake the worker. Then read what is saved."""
        self.run(max(self.left_s, 0) + LATE_S * (1 + self.row.is_listed) + self.work_s + 1)
        runs = len(self.runs)
        self.after_work = lambda: None
        assert not self.stored_work(), "work is left in the store"
        assert all(run.clock_s >= self.due_s - 0.01 for run in self.runs if self.row.is_retried), "it began early"
        outcome = Outcome(self.ask(self.worker.read), runs, copy(self.ask(self.row.observe)))
        self._compare_memory_with_store()
        return outcome

    def _compare_memory_with_store(self) -> None:
        in_memory = self.ask(self.worker.read)
        self.ask(self.worker.end_instance)
        assert not self.instances(), "a second instance is left"
        assert self.ask(self.worker.read) == in_memory, "the store differs"

    def stored_work(self) -> list[object]:
        """Return the workers that the store would wake some day, and all letters, also parked ones."""

        async def query() -> list[object]:
            due = [Key(kind, key) for kind in self.kinds async for key in self.store.due(kind, SOME_DAY_MS)]
            due = [key for key in due if not has_only_deadline((await self.store.load([key]))[0].state)]
            return [*due, *[letter async for letter in self.store.letters()]]

        return self.ask(query, on=self.cluster.running[0])

    # --- the handler

    async def work(self) -> None:
        """The slow part of the handler, during which an event may happen."""
        run = Run(zc.node().name.partition("@")[0], self.now_s, zc.now().timestamp())
        self.runs.append(run)
        await asyncio.sleep(self.work_s)
        run.is_over = True
        self.after_work()

    def instances(self) -> list[str]:
        """Return the nodes on which the worker is awake."""
        pids = self.cluster.pids_by_id(self.Owner, lambda server: server.key).get(KEY, [])
        return sorted(pid.node.partition("@")[0] for pid in pids)

    # --- time

    @property
    def now_s(self) -> float:
        return self.cluster.loop.time()

    @property
    def left_s(self) -> float:
        """The time until the handler is due."""
        return self.due_s - self.now_s

    def run(self, seconds: float) -> None:
        self.cluster.run_ms(seconds * 1000)

    def until(self, condition: Callable[[], object], within_s: float) -> None:
        self.cluster.eventually(condition, within_s * 1000, step_ms=100)

    def until_due_in(self, seconds: float) -> None:
        assert self.left_s >= seconds
        self.run(self.left_s - seconds)
        assert not self.runs

    def until_in_handler(self) -> None:
        self.until_due_in(0.1)
        self.until(lambda: self.runs, LATE_S)
        assert [(run.node, run.is_over) for run in self.runs] == [(self.home, False)]

    def until_nothing_is_stored(self, within_s: float) -> None:
        """Run until the store has no alarm, job or letter left."""
        self.cluster.eventually(lambda: not self.stored_work(), within_s * 1000, step_ms=5_000)

    # --- nodes

    def ask[T](self, call: Callable[[], Awaitable[T]], on: str = CLIENT) -> T:
        return self.cluster.run_on(on, call, within_ms=60_000)

    def install(self, release: Release) -> None:
        """Choose the release of the hosts that start from now on."""
        self._hosted = zc.Workers(self.row.define(release), shards=self.shards, start=self.start_keys, **self._options)

    def start(self, *hosts: str) -> None:
        for host in hosts:
            self._start_node(host, [self._hosted, *self._partners, *self.row.limits], self.store)

    def _start_node(self, name: str, specs: list[Any], store: Any) -> None:
        class Program(zc.Supervisor):
            children = specs

        self.cluster.store = store
        self.cluster.start(name, Program)

    # --- the command line

    def open_sqlite(self, file: str) -> SqliteStore:
        store = SqliteStore(self.folder / file)
        loop = self.enter_context(closing(VirtualLoop()))  # which uses the file in this thread, as the nodes do
        self.callback(lambda: loop.run(store.close()))
        return store

    def command(self, *arguments: object, store: str = "state.db") -> str:
        """Run ``python -m zmqcluster`` in this process, and return its output."""
        with redirect_stdout(io.StringIO()) as output:
            assert main([*map(str, arguments), "--store", str(self.folder / store)]) == 0
        return output.getvalue()
