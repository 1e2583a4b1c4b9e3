"""Retention over long times, on one node in virtual time: docs/workers/workers.md#retention."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores import sql_rows
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key

DAY_S = 86_400


class Order(zc.GenServer, durable="steady orders"):
    forget_after_s = 30 * DAY_S
    sleep_after_s = 1
    status: str = "open"
    events: zc.Log[str]
    by_status = zc.Index("status")

    @zc.call
    def place(self) -> None:
        self.events.append("placed")
        self.charge.start()
        zc.set_alarm("ship", DAY_S)

    @zc.job
    async def charge(order: Order) -> None:
        await zc.step("charge", asyncio.sleep, 0)

    def handle_info(self, alarm: zc.Alarm) -> None:
        self.status = "shipped"
        shops["main"].count.on_commit()


class Shop(zc.GenServer, durable="steady shops"):
    sleep_after_s = 1
    sold: int = 0

    @zc.call
    def count(self) -> int:
        self.sold += 1
        return self.sold


class Session(zc.GenServer, durable="steady sessions"):
    forget_after_s = 7_200
    sleep_after_s = 1
    pages: zc.Log[str]

    @zc.call
    def visit(self) -> None:
        self.pages.append("/")


orders, shops, sessions = zc.Workers(Order), zc.Workers(Shop), zc.Workers(Session)


async def start(*workers: Any) -> None:
    class Program(zc.Supervisor):
        children = list(workers)

    await Program.start_link()


def sizes_of(store: MemoryStore) -> dict[str, int]:
    states_count = sum(saved.state is not None for _, saved in store.rows.values())
    return {
        "states": states_count,
        "tombstones": len(store.rows) - states_count,
        "rows": sum(len(list(store.row_table.rows_of(*life))) for life in store.row_table.lives()),
        "mail": len(list(store.mail_table.letters())),
        "entries": len(store.entry_table.by_server),
        "numbers": len(store._numbers),
    }


def test_a_year_of_steady_work_leaves_a_store_that_has_stopped_growing() -> None:
    store, weeks = MemoryStore(), []

    async def main() -> None:
        await start(orders, shops)
        for week in range(52):
            for number in range(3):
                await orders[f"{week} {number}"].place.once("place")()
            await asyncio.sleep(7 * DAY_S)
            weeks.append(sizes_of(store))
        assert await shops["main"].count() == 52 * 3 + 1

    run(main, store=store)
    for name in weeks[0]:
        assert max(each[name] for each in weeks[20:]) <= max(each[name] for each in weeks[:20]), name
    assert weeks[-1]["states"] > weeks[-1]["entries"] >= 4 * 3


def test_no_table_of_sqlite_keeps_anything_of_earlier_workers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sql_rows, "TOMBSTONE_MS", -1_000)  # which is real time
    monkeypatch.setattr(Session._durable, "forget_after_s", 5)

    async def main() -> None:
        await start(sessions)
        await asyncio.gather(*[sessions[str(number)].visit() for number in range(10)])
        await asyncio.sleep(20)

    run(main, store=str(tmp_path / "state.db"))
    with closing(sqlite3.connect(tmp_path / "state.db")) as database:
        for table in ("state", "rows", "numbers"):
            query = f"SELECT count(*) FROM zmqcluster_{table} WHERE kind = 'steady sessions'"
            assert database.execute(query).fetchone()[0] <= (table != "rows"), table


@pytest.mark.parametrize("jump_s", [0, 365 * DAY_S])
def test_a_period_is_counted_over_restarts(jump_s: int) -> None:
    store, is_saved = MemoryStore(), []

    async def main(number: int) -> None:
        wall_clock().offset_s = number * (1_800 + jump_s)
        await start(sessions)
        await asyncio.sleep(1)
        if number == 0:
            await sessions["ada"].visit()
        for _ in range(30):
            await sessions["busy"].visit()  # in virtual time, a node scans only after a commit
            await asyncio.sleep(60)
        is_saved.append(store.rows[Key("steady sessions", "ada")][1].state is not None)

    for number in range(5):
        run(main, number, store=store)
    assert is_saved == [True, True, True, True, False]


def test_a_running_worker_exits_as_expired() -> None:
    class Cart(zc.GenServer, durable="steady carts"):
        forget_after_s = 5
        total: int = 0

        @zc.call
        def add(self) -> zc.Pid:
            self.total += 1
            return zc.self()

    async def main() -> None:
        await start(carts := zc.Workers(Cart))
        zc.monitor(await carts["ada"].add())
        assert (await zc.receive(zc.Down, timeout_s=6)).reason == zc.Shutdown("expired")

    run(main, store=MemoryStore())


def test_a_server_that_was_started_by_name_exits_as_after_forget() -> None:
    class Named(zc.GenServer, durable="steady named"):
        forget_after_s = 5
        total: int = 0

        def init(self) -> None:
            self.total += 1

    async def main() -> None:
        zc.monitor(await Named.start(name="one"))
        assert isinstance((await zc.receive(timeout_s=6)).reason, zc.Superseded)
        assert [each async for each in zc.states("steady named")] == []

    run(main, store=MemoryStore())
