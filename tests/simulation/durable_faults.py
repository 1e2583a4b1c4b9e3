"""Durable workers under random faults of the network, the nodes and their store: ``run_seed``.

    callers on all nodes ──> Workers(Account) ──> FaultyStore
       each gives a gift of its own and notes the total that it was told, reads the total, or sets an alarm

Always: an acknowledged gift is in the store, at the place of its total, and no gift is there twice.
While the network is whole: no read is stale.
After the last heal: within the time of a check every copy has the state that is stored, and every alarm has rung.

``python -m tests.simulation.durable_faults 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, TypeVar

import zmqcluster as zc
from tests.simulation.campaigns import run_command, simulated
from tests.simulation.durable_campaign import JOIN_MS_MAX, KEYS, KIND, TIMING, Account, DurableCampaign
from zmqcluster.otp.durable.state_writer import CHECK_S
from zmqcluster.otp.durable.store_requests import RETRY_S_MAX
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowRange, Stage
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import short_name

__all__ = ["Campaign", "FaultyStore", "run_seed"]

FAULTS = ["cut", "cut", "cut_one_way", "blip", "reset", "crash", "crash", "restart", "bounce", "leave", "stall", "heal"]
FAULTS += ["lose_store", "lose_store", "find_store", "freeze_minority", "block_minority", "cut_minority"]
FAULTS_COUNT = (3, 8)  # per run, from and to
PAUSE_MS = (50, 3_000)
REQUEST_S_MAX = 0.02  # one way to the store
AGREE_MS_MAX = (CHECK_S + RETRY_S_MAX + 4 * REQUEST_S_MAX) * 1_000  # a node may wait with a try while the store is back

T = TypeVar("T")


async def _listed(method: Callable[..., AsyncIterator[T]], *arguments: Any) -> list[T]:
    return [each async for each in method(*arguments)]


class FaultyStore(MemoryStore):
    """Commits in the middle of a request, so its answer can be lost. The nodes ``away`` do not reach it."""

    def __init__(self, chance: random.Random) -> None:
        super().__init__()
        self.away: set[str] = set()
        self._chance = chance

    async def load(self, keys: list[Key]) -> list[Saved]:
        return await self._request(super().load, keys)

    async def save(self, changes: list[Change]) -> list[bool]:
        return await self._request(super().save, changes)

    async def check(self, changes: list[Change]) -> list[bool]:
        return await self._request(super().check, changes)

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        return await self._request(super().change_stage, old, new)

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        return await self._request(super().read_rows, ranges)

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        return await self._request(super().count_rows, ranges)

    async def remove_life(self, key: Key, life: int, count_max: int) -> int:
        return await self._request(super().remove_life, key, life, count_max)

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        return await self._request(super().read_mail, ranges)

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        return await self._request(super().replace_letter, old, new)

    async def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        for inbox in await self._request(_listed, super().inboxes, kind, until_ms):
            yield inbox

    async def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        for life in await self._request(_listed, super().lives, kind, name):
            yield life

    async def _request(self, method: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        await self._travel()
        answer = await method(*arguments)
        await self._travel()
        return answer

    async def _travel(self) -> None:
        await asyncio.sleep(self._chance.uniform(0.0, REQUEST_S_MAX))
        if short_name(zc.node().name) in self.away:
            raise ConnectionError("the store cannot be reached")


class Campaign(DurableCampaign):
    """The run of one seed. Faults overlap."""

    def __init__(self, simulation: Simulation, store: FaultyStore) -> None:
        super().__init__(simulation, FAULTS)
        self.store = store

    def run(self) -> None:
        """Run the campaign. Raises AssertionError if a promise does not hold."""
        self.start_nodes()
        for _ in range(self.chance.randint(*FAULTS_COUNT)):
            self.call_some()
            self.simulation.run_ms(self.chance.randint(*PAUSE_MS))
            self.fault()
            self.check()
        self.call_some()
        self.end_faults()
        self.simulation.run_ms(AGREE_MS_MAX)
        self.simulation.holds(self.old_copies, 4 * REQUEST_S_MAX * 1_000, step_ms=5)  # an alarm may be on its way
        self.simulation.holds(self.mesh, JOIN_MS_MAX)
        self.check_at_end()

    # --- faults of the store

    def lose_store(self) -> None:
        """Some nodes do not reach the store any more, or all."""
        self.store.away = set(self.chance.sample(self.simulation.names, self.chance.randint(1, 3)))
        self.simulation.trace.add("store", f"away from {sorted(self.store.away)}")

    def find_store(self) -> None:
        self.store.away = set()

    def end_faults(self) -> None:
        self.find_store()
        super().end_faults()

    # --- checks

    def saved_state(self, key: str) -> bytes | None:
        return self.store.rows.get(Key(KIND, key), ("", Saved(0, 0, None)))[1].state

    def old_copies(self) -> list[str]:
        """Return the running copies that would answer from an old state."""
        copies = self.simulation.pids_by_id(Account, lambda account: f"{account._saved.key} has {account.gifts}")
        return sorted(copies.keys() - {f"{key} has {self.stored(key)}" for key in KEYS})


def run_seed(seed: int, *, prints: bool = False) -> None:
    """Run one seed. Raises AssertionError if a promise does not hold."""
    store = FaultyStore(random.Random(f"store {seed}"))
    with simulated(seed, 3, prints=prints, store=store, timing=TIMING) as simulation:
        Campaign(simulation, store).run()


if __name__ == "__main__":
    run_command(run_seed)
