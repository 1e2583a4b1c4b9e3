"""A worker whose row is locked waits and loses nothing, while the others commit."""

import asyncio

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.unit.durable.slow_store import saved_fields
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.sql_store import RowLocked
from zmqcluster.stores.store import Change, Key, RevisionsWentBack

pytestmark = both_layouts

KIND = "test locked purses"


class LockingStore(MemoryStore):
    """Another transaction has locked the rows of ``names``."""

    def __init__(self) -> None:
        super().__init__(delay_s=0.001)
        self.names: set[str] = set()
        self.is_restored = False
        self.refusals_count = 0

    async def save(self, changes):
        if self.is_restored:
            self.is_restored = False
            raise RevisionsWentBack("a backup")
        if self.names & {each.key.name for each in changes}:
            await asyncio.sleep(0.02)
            self.refusals_count += 1
            raise RowLocked("locked")
        return await super().save(changes)


class Purse(zc.GenServer, durable=KIND):
    total: int = 0
    notes: zc.Table[int, int]

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.cast
    def tip(self) -> None:
        self.total += 1

    @zc.cast
    async def count(self) -> None:
        self.notes[0] = (await self.notes.get(0) or 0) + 1

    @zc.call
    async def counted(self) -> int | None:
        return await self.notes.get(0)

    @zc.call
    def where(self) -> zc.Pid:
        return zc.self()


async def start(node: zc.Node, *locked: str) -> tuple[LockingStore, zc.Workers[Purse]]:
    store = node.store = LockingStore()
    purses = zc.Workers(Purse)
    await zc.Supervisor.start_link([purses])
    await asyncio.gather(*(purses[name].add(1) for name in (*locked, "other")))
    store.names = set(locked)
    return store, purses


async def test_casts_wait_for_their_row_while_other_workers_commit(node, caplog) -> None:
    store, purses = await start(node, "a", "b")
    for total in range(2, 102):
        purses["a"].tip()
        purses["b"].tip()
        assert await purses["other"].add.within(0.2)(1) == total
        await asyncio.sleep(0.5)
    assert "waits until another transaction unlocks its row" in caplog.text
    for name in "ba":
        store.names.remove(name)
        await asyncio.sleep(1)
        assert saved_fields(store, KIND, name)["total"] == 101


async def test_a_node_retries_about_four_locked_changes_a_second(node) -> None:
    store, purses = await start(node, *"abcdef")
    for name in "abcdef":
        purses[name].tip()
    await asyncio.sleep(2)
    store.refusals_count = 0
    await asyncio.sleep(10)
    assert 35 <= store.refusals_count <= 40
    store.names.clear()


async def test_a_read_of_rows_waits_for_the_change_before_it(node) -> None:
    store, purses = await start(node, "a")
    for _ in range(5):
        purses["a"].count()
    await asyncio.sleep(30)
    store.names.clear()
    assert await purses["a"].counted() == 5


async def test_a_successor_loads_the_change_of_a_killed_worker(node) -> None:
    store, purses = await start(node, "a")
    pid = await purses["a"].where()
    purses["a"].tip()
    await asyncio.sleep(1)
    zc.exit(pid, zc.Kill())
    asyncio.get_running_loop().call_later(3, store.names.clear)
    await asyncio.sleep(1)
    assert await purses["a"].add.within(60)(0) == 2


async def test_a_row_that_its_locker_has_changed_is_not_overwritten(node) -> None:
    store, purses = await start(node, "a")
    adding = asyncio.ensure_future(purses["a"].add.within(60)(1))
    await asyncio.sleep(1)
    _, saved = store.rows[key := Key(KIND, "a")]
    await MemoryStore.save(store, [Change(key, "admin", saved.revision, 1, zc.encode({"total": 50}))])
    await asyncio.sleep(10)
    store.names.clear()
    assert await adding == 51


async def test_a_change_that_waits_is_not_written_over_a_restored_backup(node) -> None:
    store, purses = await start(node, "a", "b")
    purses["a"].tip()
    purses["b"].tip()
    await asyncio.sleep(1.1)
    store.is_restored = True
    await asyncio.sleep(1)
    store.names.clear()
    assert [await purses[name].add(0) for name in "ab"] == [1, 1]
