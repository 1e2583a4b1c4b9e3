"""A request that times out in a store that works fails alone. An outage is waited out, however it shows."""

import asyncio
from collections.abc import Iterable

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.unit.durable.slow_store import saved_fields
from zmqcluster.durable.commit.store_requests import PROBE
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key

pytestmark = both_layouts

KIND = "test timed purses"


class TimingStore(MemoryStore):
    """A call of the method ``slow`` raises ``error`` after ``timeout_s`` if it is about one of ``names``."""

    def __init__(self) -> None:
        super().__init__(delay_s=0.001)
        self.slow, self.names, self.timeout_s = "save", set(), 3.0
        self.error: type[OSError] = TimeoutError
        self.commits_anyway = False
        self.count_max = 10_000
        self.timeouts_count = 0

    async def _pass(self, method: str, keys: Iterable[Key]) -> None:
        names = {key.name for key in keys}
        if method == self.slow and (names & self.names or len(names) > self.count_max):
            self.timeouts_count += 1
            await asyncio.sleep(self.timeout_s)
            raise self.error("the trigger is slow")

    async def save(self, changes):
        if self.commits_anyway:
            await super().save(changes)
        await self._pass("save", (each.key for each in changes))
        return await super().save(changes)

    async def load(self, keys):
        await self._pass("load", keys)
        return await super().load(keys)

    async def read_rows(self, ranges):
        await self._pass("read_rows", (each.key for each in ranges))
        return await super().read_rows(ranges)


class Purse(zc.GenServer, durable=KIND):
    total: int = 0
    notes: zc.Table[int, int]

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.call
    def note(self) -> None:
        self.notes[1] = 1

    @zc.call
    async def look(self) -> object:
        try:
            return await self.notes.get(2)
        except zc.StoreTimeout as error:
            return error.cause


async def start(node: zc.Node) -> tuple[TimingStore, zc.Workers[Purse]]:
    store = node.store = TimingStore()
    purses = zc.Workers(Purse)
    await zc.Supervisor.start_link([purses])
    return store, purses


async def add_to(purses: zc.Workers[Purse], names: Iterable[str]) -> dict[str, object]:
    calls = {name: purses[name].add.within(600)(1) for name in names}
    return dict(zip(calls, await asyncio.gather(*calls.values(), return_exceptions=True), strict=True))


def is_timeout(error: object) -> bool:
    return isinstance(error, zc.ClusterError) and "StoreTimeout" in repr(error) and "trigger is slow" in str(error)


@pytest.mark.parametrize(("others_count", "timeouts_count"), [(0, 2), (20, 3), (900, 4)])
async def test_a_commit_that_always_times_out_fails_alone(node, others_count, timeouts_count, caplog) -> None:
    store, purses = await start(node)
    names = [f"other {number}" for number in range(others_count)]
    names.insert(others_count // 2, "slow")
    await add_to(purses, names)
    store.names = {"slow"}
    found = await add_to(purses, names)
    assert is_timeout(found.pop("slow"))
    assert set(found.values()) <= {2} and store.timeouts_count == timeouts_count
    assert f"save() for {KIND} 'slow' is given up: the trigger is slow" in caplog.text
    store.names = set()
    assert await purses["slow"].add(10) == 11


async def test_a_batch_that_is_only_too_large_is_saved_in_parts(node) -> None:
    store, purses = await start(node)
    store.count_max = 5
    assert set((await add_to(purses, map(str, range(200)))).values()) == {1}


async def test_a_commit_that_was_applied_and_given_up_does_not_run_again(node) -> None:
    store, purses = await start(node)
    await add_to(purses, ["slow", "other"])
    store.names, store.commits_anyway = {"slow"}, True
    found = await add_to(purses, ["slow", "other"])
    assert is_timeout(found["slow"]) and found["other"] == 2
    assert saved_fields(store, KIND, "slow")["total"] == 2


async def test_a_part_that_is_stale_after_its_batch_was_applied_does_not_run_again(node) -> None:
    store, purses = await start(node)
    await add_to(purses, ["slow", "moved"])
    store.names, store.commits_anyway = {"slow"}, True
    adding = asyncio.ensure_future(add_to(purses, ["slow", "moved"]))
    await asyncio.sleep(1)
    _, saved = store.rows[key := Key(KIND, "moved")]
    assert await MemoryStore.save(store, [Change(key, "successor", saved.revision, 1, saved.state)]) == [True]
    assert isinstance((await adding)["moved"], zc.ServerExited)
    assert saved_fields(store, KIND, "moved")["total"] == 2


async def test_a_load_that_always_times_out_fails_one_start(node) -> None:
    store, purses = await start(node)
    store.slow, store.names, store.timeout_s = "load", {"slow"}, 0.5
    found = await add_to(purses, ["a", "slow", "b"])
    assert is_timeout(found.pop("slow")) and found == {"a": 1, "b": 1}


async def test_a_query_that_always_times_out_raises_in_its_handler(node) -> None:
    store, purses = await start(node)
    await asyncio.gather(purses["slow"].note(), purses["other"].note())
    store.slow, store.names = "read_rows", {"slow"}
    looks = [purses[name].look.within(60)() for name in ("slow", "other")]
    assert await asyncio.gather(*looks) == ["the trigger is slow", None]


@pytest.mark.parametrize(
    ("error", "names"),
    [(TimeoutError, {"a", "b", PROBE.name}), (OSError, {"a", "b"})],
    ids=["writes hang", "disk full"],
)
async def test_an_outage_is_waited_out_though_queries_are_answered(node, error, names) -> None:
    store, purses = await start(node)
    await add_to(purses, "ab")
    store.error, store.names = error, names
    adding = asyncio.ensure_future(add_to(purses, "ab"))
    await asyncio.sleep(300)
    assert not adding.done()
    store.names = set()
    assert await adding == {"a": 2, "b": 2}


async def test_a_timeout_at_the_end_of_an_outage_is_retried(node) -> None:
    store, purses = await start(node)
    await purses["a"].add(1)
    store.names, store.timeout_s = {"a"}, 30.0
    asyncio.get_running_loop().call_later(29, store.names.clear)
    assert await add_to(purses, "a") == {"a": 2}


async def test_quick_timeouts_are_retried_for_two_seconds_unless_another_was_just_given_up(node) -> None:
    store, purses = await start(node)
    await add_to(purses, "abc")
    store.names, store.timeout_s, loop = set("abc"), 0.1, asyncio.get_running_loop()
    for name, pause_s, is_patient in ("a", 0, True), ("b", 5, False), ("c", 11, True):
        await asyncio.sleep(pause_s)
        began_s = loop.time()
        assert is_timeout((await add_to(purses, name))[name])
        assert (loop.time() - began_s >= 2) == is_patient


async def test_a_caller_that_keeps_trying_leaves_others_most_of_the_time(node) -> None:
    store, purses = await start(node)
    store.names, store.timeout_s, loop = {"slow"}, 10.0, asyncio.get_running_loop()
    end_s = loop.time() + 500
    while loop.time() < end_s:
        assert is_timeout((await add_to(purses, ["slow"]))["slow"])
        await asyncio.sleep(3)
    assert store.timeouts_count * store.timeout_s <= 500 / 4
    store.names = set()
    await asyncio.sleep(90)
    assert await purses["slow"].add(1) == 1
