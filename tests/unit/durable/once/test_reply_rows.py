"""Replies of ``once`` as rows: their window, their expiry, their cost, and the stages of the upgrade from 0.1.0."""

import asyncio
import math
from collections.abc import Iterable
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.core import current_scheduler
from zmqcluster.durable.once import replies
from zmqcluster.durable.once.once import TOO_LATE, TRY
from zmqcluster.durable.once.replies import SLICE_ROWS, WINDOW_S, Generations
from zmqcluster.durable.state.state_format import decode_state, encode_state
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.native.notes import Undecoded
from zmqcluster.runtime.wall_clock import WallClock
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change, Key

pytestmark = pytest.mark.zmqcluster(within_s=10_000 * WINDOW_S)

KEY = Key("test tills", "x")
LAST = 50  # in place of REPLIES_MAX


class Till(zc.GenServer, durable=KEY.kind):
    roll_back_refusals = False
    total: int = 0

    @zc.call
    def add(self, amount: int = 1) -> int:
        self.total += amount
        return self.total

    @zc.call
    async def take(self, amount: int = 1) -> int:
        await asyncio.sleep(0.001)
        self.total -= amount
        return self.total

    @zc.call
    def decline(self) -> None:
        self.total += 1
        raise zc.Refusal(ValueError("declined"))

    @zc.call
    def echo(self, size: int) -> Any:
        self.total += 1
        return b"x" * size if size else object()


class HourTill(Till, durable="test tills of an hour"):
    once_window_s = 3_600


class EndlessTill(Till, durable="test endless tills"):
    once_window_s = math.inf


class CountingStore(SlowStore):
    def __init__(self) -> None:
        super().__init__()
        self.queries_count = 0

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        """It keeps its stage, as a database whose role may not migrate it."""
        return self.present_stage

    async def read_rows(self, ranges: Any) -> Any:
        self.queries_count += 1
        return await super().read_rows(ranges)

    async def count_rows(self, ranges: Any) -> Any:
        self.queries_count += 1
        return await super().count_rows(ranges)

    def blob(self) -> dict[str, Any]:
        return decode_state(self.rows[KEY][1].state)

    def rows_count(self) -> int:
        return sum(len(self.row_table.rows_of(*life)) for life in self.row_table.lives())

    async def run_on_first_release(self, keys: Iterable[str]) -> None:
        """Do to the state what 0.1.0 does for calls of ``add`` with these keys."""
        (saved,) = await self.load([KEY])
        state = decode_state(saved.state) if saved.state else {"total": 0}
        for key in keys:
            if key not in state.setdefault("zc.replies", {}):
                state["total"] += 1
                state["zc.replies"] = dict([*state["zc.replies"].items(), (key, state["total"])][-LAST:])
        assert await self.save([Change(KEY, "0.1.0", saved.revision, 1, encode_state(state))]) == [True]


@pytest.fixture
def store(node: zc.Node, monkeypatch: pytest.MonkeyPatch) -> CountingStore:
    monkeypatch.setattr(replies, "REPLIES_MAX", LAST)
    node.store = CountingStore()
    return node.store


def keys(prefix: str, count: int) -> list[str]:
    return [f"{prefix} {number}" for number in range(count)]


async def add(till: Till, each: Iterable[str]) -> list[int]:
    return await asyncio.gather(*(till.add.within(None).once(key)() for key in each))


async def restarted(till: Till) -> Till:
    await zc.stop(till)
    return await Till.start_link(name="x")


# --- the window


@pytest.mark.parametrize("stage", [Stage.NEW, Stage.SHARED, Stage.UPGRADED])
async def test_a_busy_server_keeps_all_replies_of_a_day(store: CountingStore, stage: Stage) -> None:
    store.present_stage = stage
    till = await Till.start_link(name="x")
    await asyncio.sleep(WINDOW_S / 2)
    for hour in range(0, 48, 6):  # whenever a generation ends, it is within the day of some of these
        await add(till, keys(str(hour), LAST + 1))
        await asyncio.sleep(6 * 3_600 - 10)
        till = await restarted(till)
        if hour >= 18:
            assert await add(till, [f"{hour - 18} 0"]) == [(hour - 18) // 6 * (LAST + 1) + 1]
    assert await till.add(0) == 8 * (LAST + 1)


async def test_a_quiet_server_keeps_its_last_replies_for_years(store: CountingStore) -> None:
    till = await Till.start_link(name="x")
    for number in range(3 * LAST + 2):
        await add(till, [str(number)])
        await asyncio.sleep(10 * WINDOW_S)
        oldest = max(0, number - LAST + 1)
        assert await add(till, [str(oldest)]) == [oldest + 1]


@pytest.mark.parametrize(("cls", "window_s"), [(Till, WINDOW_S), (HourTill, 3_600)])
async def test_expired_rows_are_deleted_and_their_keys_run_again(store: CountingStore, cls: Any, window_s: int) -> None:
    till = await cls.start_link(name="x")
    for day in range(5):
        await add(till, keys(str(day), 2 * LAST))
        await asyncio.sleep(window_s + 1)
    assert store.rows_count() == 4 * LAST
    assert await add(till, ["3 0", "2 0"]) == [6 * LAST + 1, 10 * LAST + 1]


def test_a_window_that_is_no_number_is_refused() -> None:
    with pytest.raises(zc.ConfigError, match="once_window_s is a number of seconds, not '7d'"):

        class OddTill(Till, durable="test odd tills"):
            once_window_s = "7d"


async def test_an_infinite_window_deletes_nothing(store: CountingStore) -> None:
    till = await EndlessTill.start_link(name="x")
    for day in range(4):
        await add(till, keys(str(day), LAST))
        await asyncio.sleep(2 * WINDOW_S)
    assert store.rows_count() == 4 * LAST


async def test_a_call_deletes_only_a_slice_of_a_large_generation(store: CountingStore) -> None:
    till = await Till.start_link(name="x")
    for day, count in enumerate([1_000, LAST]):
        await add(till, keys(str(day), count))
        await asyncio.sleep(WINDOW_S + 1)
    await add(till, ["next"])
    assert 0 < 1_001 + LAST - store.rows_count() < 3 * SLICE_ROWS


async def test_a_wall_clock_that_jumps_expires_nothing(store: CountingStore, monkeypatch: pytest.MonkeyPatch) -> None:
    till = await Till.start_link(name="x")
    for year in range(4):
        monkeypatch.setattr(WallClock, "epoch_s", lambda _, year=year: year * 365 * WINDOW_S)
        till = await restarted(till)
        await add(till, keys(str(year), LAST + 1))
    assert await add(till, ["0 0"]) == [1]


def test_the_clocks_of_two_nodes_are_never_compared() -> None:
    generations = Generations(count=10_000)
    for clock, now_ms in [(1, 5), (2, 10**12), (1, 10), (2, 10**12 + 10), (2, 10**12 + 17)]:
        generations.advance(clock, now_ms, 1.0)
    assert (generations.number, generations.age_ms) == (0, 7)


# --- what a stored reply promises


async def test_methods_arguments_and_refusals_are_told_apart_in_rows(store: CountingStore, caplog) -> None:
    till = await Till.start_link(name="x")
    for _ in range(2):
        assert [await till.add.once("k")(30), await till.take.once("k")(10)] == [30, 20] and not caplog.records
        till = await restarted(till)
    with pytest.raises(zc.KeyReused):
        await till.add.once("k")(45)
    for attempt, total in [((7, False), 21), ((7, True), 21), ((8, False), 22), ((8, True), 22)]:
        with pytest.raises(ValueError, match="declined"):
            await till.decline.once("k")(**{TRY: attempt})
        assert await till.add(0) == total


async def test_a_retry_is_refused_only_if_its_reply_may_have_expired(store: CountingStore) -> None:
    store.present_stage = Stage.SHARED
    till = await Till.start_link(name="x")
    await till.add.once("first")(**{TRY: (100, False)})
    for day in range(3):
        assert await till.add.once(f"lost {day}")(0, **{TRY: (50, True)})
        await add(till, keys(str(day), LAST))
        await asyncio.sleep(WINDOW_S + 1 if day else 0)
    await add(till, ["next"])
    with pytest.raises(zc.CallTimeout) as refused:
        await till.add.once("first")(**{TRY: (100, True)})
    assert refused.value.server == TOO_LATE
    assert await till.add.once("later")(**{TRY: (101, True)}) == 3 * LAST + 3


async def test_a_reply_that_cannot_be_stored_commits_nothing(store: CountingStore) -> None:
    till = await Till.start(name="x")
    with pytest.raises(zc.ServerExited, match=r"zc\.replies"):
        await till.echo.once("k")(0)
    assert not store.rows


async def test_a_reply_whose_class_is_gone_refuses_its_repeat(store: CountingStore) -> None:
    gone = zc.encode(zc.Shutdown("why")).replace(b"Shutdown", b"Vanished")
    state = encode_state({"total": 1, "zc.replies": {"k": Undecoded(gone)}})
    await store.save([Change(KEY, "earlier", 0, 1, state)])
    till = await Till.start_link(name="x")
    await add(till, ["next"])
    with pytest.raises(zc.DecodeError):
        await add(till, ["k"])
    assert "zc.replies" not in store.blob() and await till.add(0) == 2


async def test_repeats_in_one_burst_count_once_through_lost_answers(store: CountingStore) -> None:
    till = await Till.start_link(name="x")
    await add(till, keys("old", 300))
    till, store.lost_answers_count = await restarted(till), 3
    burst = [key for pair in zip(keys("new", 300), keys("old", 300), strict=True) for key in (*pair, pair[0])]
    assert await add(till, burst) == [each for n in range(1, 301) for each in (300 + n, n, 300 + n)]


# --- cost


async def test_a_server_that_knows_its_keys_queries_nothing_and_its_blob_stays_small(store: CountingStore) -> None:
    till = await Till.start_link(name="x")
    await add(till, keys("a", 500))
    assert store.queries_count == 0 and len(store.rows[KEY][1].state) < 100
    till = await restarted(till)
    for key in keys("b", 100):
        await add(till, [key])
    assert store.queries_count < 10
    assert await add(till, ["a 7", "b 0"]) == [8, 501]


async def test_a_server_with_too_many_keys_queries_for_many_calls_at_once(store: CountingStore, monkeypatch) -> None:
    monkeypatch.setattr(replies, "KEYS_MAX", 10)
    till = await Till.start_link(name="x")
    assert await add(till, keys("a", 1_000)) == list(range(1, 1_001))
    assert 0 < store.queries_count <= 4 and store.commits_count <= 10


async def test_large_replies_are_not_loaded_for_their_keys_again_and_again(store: CountingStore) -> None:
    till = await Till.start_link(name="x")
    for key in keys("a", 3):
        await till.echo.once(key)(600_000)
    till = await restarted(till)
    for key in keys("a", 3):
        assert len(await till.echo.once(key)(600_000)) == 600_000
    assert store.queries_count == 4 and await till.add(0) == 3


async def test_the_keys_in_a_nodes_memory_are_bounded(store: CountingStore, monkeypatch) -> None:
    monkeypatch.setattr(replies, "NODE_KEYS_MAX", 25)
    tills = [await Till.start_link(name=name) for name in "abcd"]
    for till in tills * 2:
        assert await add(till, keys("a", 10)) == list(range(1, 11))
    budget = current_scheduler().node_local[replies.BUDGET]
    assert budget.used_count == 20
    for till in tills:
        await zc.stop(till)
    assert budget.used_count == 0


# --- the upgrade


async def test_replies_of_both_releases_survive_moves_and_the_upgrade(store: CountingStore) -> None:
    store.present_stage = Stage.SHARED
    used: list[str] = []
    for turn in range(3):
        await store.run_on_first_release(keys(f"old {turn}", LAST - 1))
        till = await Till.start_link(name="x")
        used += [*keys(f"old {turn}", LAST - 1), *keys(f"new {turn}", 2 * LAST)]
        assert await add(till, used) == list(range(1, len(used) + 1))
        await zc.stop(till)
    await store.run_on_first_release(["last"])
    store.present_stage = Stage.UPGRADED
    await asyncio.sleep(60)
    till = await Till.start_link(name="x")
    await add(till, ["upgraded"])
    assert not {"zc.replies", "zc.once"} & store.blob().keys() and store.rows_count() == len(used) + 2
    assert await add(await restarted(till), [*used, "last"]) == list(range(1, len(used) + 2))


async def test_a_row_of_a_reply_of_the_first_release_counts_for_any_method(store: CountingStore, caplog) -> None:
    await store.run_on_first_release(["k"])
    till = await Till.start_link(name="x")
    await add(till, ["next"])
    assert "zc.replies" not in store.blob() and await till.take.once("k")(5) == 1 and not caplog.records


async def test_the_first_release_evicts_and_repeats_our_last_key(store: CountingStore) -> None:
    store.present_stage = Stage.SHARED
    till = await Till.start_link(name="x")
    await add(till, ["k"])
    await zc.stop(till)
    await store.run_on_first_release([*keys("old", LAST), "k"])
    till = await Till.start_link(name="x")
    await add(till, keys("new", LAST))
    assert await add(till, ["old 5"]) == [7]


async def test_a_server_that_the_first_release_has_forgotten_has_no_replies(store: CountingStore) -> None:
    store.present_stage = Stage.SHARED
    till = await Till.start_link(name="x")
    await add(till, keys("a", 2 * LAST))
    await zc.stop(till)
    await store.save([Change(KEY, "forget", 0, 1, None)])
    await store.run_on_first_release(["b"])
    assert await add(await Till.start_link(name="x"), ["c", "a 70", "b"]) == [2, 3, 1]


async def test_tables_that_appear_get_the_replies_of_the_blob(store: CountingStore) -> None:
    store.present_stage = Stage.NO_ROWS
    till = await Till.start_link(name="x")
    assert [await till.add.once("k")(30), await till.take.once("k")(10)] == [30, 20] and not store.rows_count()
    store.present_stage = Stage.SHARED
    await asyncio.sleep(60)
    await add(till, keys("a", LAST))
    assert [await till.add.once("k")(30), await till.take.once("k")(10)] == [30, 20]


async def test_a_node_that_has_not_noticed_the_tables_still_finds_the_rows(store: CountingStore) -> None:
    till = await Till.start_link(name="x")
    await add(till, ["k"])
    till, current_writer().stages.present = await restarted(till), Stage.NO_ROWS
    assert await add(till, ["k"]) == [1]
    till, current_writer().stages.present = await restarted(till), Stage.NO_ROWS
    store.present_stage = Stage.NO_ROWS
    with pytest.raises(zc.ConfigError, match="The call did not run"):
        await add(till, ["k"])
