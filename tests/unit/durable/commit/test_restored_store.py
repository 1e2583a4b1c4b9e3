"""Awake servers do not undo the restore of a backup that their store has noticed."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.state.state_writer import CHECK_S
from zmqcluster.stores.last_commit import LastCommit
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key, RevisionsWentBack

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


class WatchfulStore(MemoryStore):
    """Detects a restore as the SQL stores do."""

    def __init__(self) -> None:
        super().__init__()
        self.last = LastCommit()

    @property
    def has_last_commit(self) -> bool:
        return self.last.key is not None

    async def save(self, changes: list[Change]) -> list[bool]:
        await self.check(changes)
        accepted = await super().save(changes)
        self.last.note(changes[-1].key, self._row(changes[-1].key)[1].revision)
        return accepted

    async def check(self, changes: list[Change]) -> list[bool]:
        if (key := self.last.key_for(changes)) is not None:
            self.last.verify(self._row(key)[1].revision)
        return await super().check(changes)


async def test_an_expired_tombstone_is_not_taken_for_a_restore(node: zc.Node, caplog: pytest.LogCaptureFixture) -> None:
    store = node.store = WatchfulStore()
    await (purse := await Purse.start(name="a")).add(1)
    await zc.stop(purse)
    key = Key("test restored purses", "a")
    store._save(Change(key, "the command", 1, 1, None))
    await asyncio.sleep(2 * CHECK_S)
    del store.rows[key]
    assert await (await Purse.start_link(name="b")).add(2) == 2
    assert "gone back in time" not in caplog.text


async def test_an_idle_node_outlives_an_error_of_its_look_for_a_restore(
    node: zc.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check(_: list[Change]) -> list[bool]:
        raise zc.ConfigError("the table is missing")

    store = node.store = WatchfulStore()
    await (purse := await Purse.start(name="a")).add(1)
    await zc.stop(purse)
    with monkeypatch.context() as patch:
        patch.setattr(store, "check", check)
        await asyncio.sleep(2 * CHECK_S)
    async with asyncio.timeout(CHECK_S):
        assert await (await Purse.start_link(name="a")).add(2) == 3
