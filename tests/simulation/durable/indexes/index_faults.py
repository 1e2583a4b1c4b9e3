"""Campaign of indexes: under faults, an index is added, changed or rolled back, added again, and restored.

After each reply, ``find`` and ``count`` equal a filter over ``zc.states``, or raise IndexNotReady. An order that
changes during the comparison is left out of it. In the end they answer.

    python -m tests.simulation.durable.indexes.index_faults SEED | FIRST END
"""

from __future__ import annotations

import asyncio
import copy
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.simulation.durable.indexes.indexed_orders import (
    INDEXED,
    KIND,
    PLAIN,
    STATUSES,
    WIDER,
    keys_of,
    orders,
    releases_by_node,
)
from tests.simulation.durable.workload import Workload
from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.durable.state.state_format import encode_state
from zmqcluster.stores.store import Key, Saved
from zmqcluster.testing import FaultRun
from zmqcluster.testing.scenario_run import CALLER
from zmqcluster.testing.simulated_store import Commit

KEYS = [f"order {number:02}" for number in range(16)]
CONSTANTS = {  # a lease that many faults outlast
    "cleanup.sweeper.CHECK_S": 1.0,
    "indexes.backfill.LEASE_S": 2.0,
    "indexes.backfill.MARGIN_S": 0.5,
    "indexes.backfill.STALLED_S": 4.0,
    "indexes.index.GRACE_S": 0.1,
    "indexes.backfill.PAGE_STATES": 4,
}
COMPLETE_S = 30.0
NOTHING = "", Saved(0, 0, None)


class Deploys(Workload):
    children = (orders,)

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        super().__init__(run, stack)
        self._run = run
        self._backups: list[Any] = []
        stack.enter_context(releases_by_node())
        for name, value in CONSTANTS.items():
            stack.enter_context(patch(f"zmqcluster.durable.{name}", value))
        for key in KEYS[::2]:
            self.store.rows[Key(KIND, key)] = "", Saved(1, 1, encode_state({"status": "open", "cents": 0}))

    @property
    def catalog(self) -> Catalog:
        return Catalog.of(self.store.entry_table.catalogs.get(KIND))

    async def scenario(self) -> None:
        self._is_calling = True
        await self._deploy(INDEXED, self._hosts)
        await self._load_until_complete()
        some = self.chance.sample(self._hosts, self.chance.randint(1, self.nodes))
        await self._deploy(self.chance.choice([PLAIN, PLAIN, WIDER]), some)
        await self._load(self.chance.choice([0.5, 1, 4]))
        await self._deploy(INDEXED, some)
        await self._load_until_complete()
        self._restore(*self.chance.choice(self._backups))
        await self._load_until_complete()
        self._is_calling, self.store.loss_share = False, 0.0

    async def invariant(self) -> None:
        await self.wait_for_none(lambda: [] if self._is_complete() else [f"never complete: {self.catalog}"], COMPLETE_S)
        for status in STATUSES:
            assert await self._compare(status), "it does not answer"
        self.check()

    def _is_complete(self) -> bool:
        return self.catalog.is_complete("index", INDEXED._durable.indexes[0].stored)

    # --- the operator

    async def _deploy(self, cls: Any, hosts: list[str]) -> None:
        simulation = self.simulation
        for host in hosts:
            self._run.children[host] = [zc.Workers(cls)]
            if host in simulation.running:
                node = simulation.node(host)
                simulation.stop(host, wait=False)
                while host in simulation.running and simulation.node(host) is node:
                    await self._load(0.01)
            if host not in simulation.running:
                self._run.start_node(host)
            await self._load(0.3)

    def _restore(self, rows: dict[Key, tuple[str, Saved]], entries: Any) -> None:
        """As ``restore --replace`` beside running nodes: it makes each instance stale."""
        for key in (Key(KIND, each) for each in KEYS):
            revision = self.store.rows.get(key, NOTHING)[1].revision + self.store.forget_step
            self.store.rows[key] = "restore", rows.get(key, NOTHING)[1]._replace(revision=revision)
        self.store.entry_table = entries
        self.simulation.trace.add("store", "restore")

    def on_commit(self, commit: Commit) -> None:
        is_scanning = bool(self.catalog.backfill and self.catalog.backfill.after is not None)
        self.counts["commit during a scan"] += is_scanning
        if not self._backups or self.chance.random() < (0.2 if is_scanning else 0.02):
            self._backups.append((dict(self.store.rows), copy.deepcopy(self.store.entry_table)))

    # --- the callers

    async def _load_until_complete(self) -> None:
        end_s = self.simulation.loop.time() + COMPLETE_S / 2
        while not self._is_complete() and self.simulation.loop.time() < end_s:
            await self._load(0.01)
        await self._load(0.7)

    async def _load(self, seconds: float) -> None:
        """Most calls, and with them most faults, come during a scan or while the index answers."""
        end_s = self.simulation.loop.time() + seconds
        while self.simulation.loop.time() < end_s:
            is_scanning = self.catalog.backfill and self.catalog.backfill.after is not None
            if is_scanning or self.chance.random() < (0.7 if self._is_complete() else 0.2):
                self.call_some()
            await asyncio.sleep(0.05)
            self.check()

    def call_some(self) -> None:
        self.simulation.at(self.chance.choice([*self.awake, CALLER]), lambda: zc.spawn(self._call))

    def read_on(self, node: str) -> None:
        zc.spawn(self._compare, self.chance.choice(STATUSES))

    async def _call(self) -> None:
        key, status = self.chance.choice(KEYS), self.chance.choice(STATUSES)
        calls = {"mark": (orders[key].mark, status), "add": (orders[key].add,), "forget": (zc.forget, KIND, key)}
        (name,) = self.chance.choices(list(calls), [6, 2, 1])
        if await self.attempt(f"{name} {key}", *calls[name]):
            self.counts[name] += 1
            await self._compare(status)

    async def _compare(self, status: str) -> bool:
        """Return whether the index has answered."""
        before = dict(self.store.rows)
        try:
            found, count = await keys_of(INDEXED, status), await INDEXED.index.count(status)
            saved = {key async for key, state in zc.states(KIND) if state["status"] == status}
        except (zc.IndexNotReady, OSError) as error:
            self.counts[type(error).__name__] += 1
            return False
        changed = {key.name for key, row in self.store.rows.items() if key.kind == KIND and row != before.get(key)}
        expected = sorted(saved - changed)
        if [key for key in found if key not in changed] != expected or not 0 <= count - len(expected) <= len(changed):
            self.problems.append(f"the index differs: {status} are {expected}, not {count} and {found}; {changed=}")
        self.counts["compared"] += 1
        return True


if __name__ == "__main__":
    run_command(Deploys.run_seed)
