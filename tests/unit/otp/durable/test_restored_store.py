"""Awake servers do not undo the restore of a backup that their store has noticed."""

from __future__ import annotations

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.otp.durable.state_writer import CHECK_S
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, RevisionsWentBack

pytestmark = both_layouts


class RestoredStore(MemoryStore):
    is_restored = False

    async def save(self, changes: list[Change]) -> list[bool]:
        self._notice()
        return await super().save(changes)

    async def check(self, changes: list[Change]) -> list[bool]:
        self._notice()
        return await super().check(changes)

    def _notice(self) -> None:
        if self.is_restored:
            self.is_restored = False
            raise RevisionsWentBack("a row is gone")


class Purse(zc.GenServer, durable="test restored purses"):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


@pytest.mark.parametrize("idle_s", [0, 2 * CHECK_S])
async def test_all_workers_continue_from_the_backup(
    node: zc.Node, idle_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    store = node.store = RestoredStore()
    purses = zc.Workers(Purse)
    await zc.Supervisor.start_link([purses])
    await purses["a"].add(1)
    await purses["b"].add(2)
    backup = dict(store.rows)
    for name in "abc":
        await purses[name].add(100)
    store.rows, store.is_restored = backup, True
    await asyncio.sleep(idle_s)
    assert await purses["a"].add(0 if idle_s else 10) == (1 if idle_s else 11)
    assert [await purses["b"].add(0), await purses["c"].add(10)] == [2, 10]
    assert caplog.text.count("has gone back in time: a row is gone") == 1
