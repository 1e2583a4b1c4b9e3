"""The reads that a node begins at the same moment, for a store in which these share a round trip."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.running import now_ms, run, until
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import InboxRange, RowRange
from zmqcluster.stores.store import Key

pytestmark = both_layouts
TRIP_MS = 100
KEY = Key("test shared trips", "b")


class DistantStore(MemoryStore):
    """Notes when each request begins. ``failing`` names the requests that are refused once."""

    shares_round_trips = True
    first_due_ms = None  # type: ignore[assignment]  # so no scan is skipped

    def __init__(self) -> None:
        super().__init__(delay_s=TRIP_MS / 1000)
        self.began: list[tuple[int, str]] = []
        self.failing: list[str] = []

    def trips(self) -> list[set[str]]:
        """Return the names of the requests since the last call, by the moment at which they began."""
        began, self.began = self.began, []
        return [{name for at_ms, name in began if at_ms == moment} for moment in dict(began)]

    async def _ask(self, name: str, rows: list[Any]) -> Any:
        self.began.append((round(now_ms()), name))
        answers = await getattr(super(), name)(rows)
        if name in self.failing:
            self.failing.remove(name)
            raise ValueError("refused")
        return answers

    async def load(self, keys: list[Any]) -> Any:
        return await self._ask("load", keys)

    async def save(self, changes: list[Any]) -> Any:
        return await self._ask("save", changes)

    async def read_mail(self, ranges: list[Any]) -> Any:
        return await self._ask("read_mail", ranges)

    async def read_rows(self, ranges: list[Any]) -> Any:
        return await self._ask("read_rows", ranges)

    async def count_rows(self, ranges: list[Any]) -> Any:
        return await self._ask("count_rows", ranges)

    async def scan_states(self, kind: str, after: str, count_max: int) -> Any:
        self.began.append((round(now_ms()), "scan_states"))
        return await super().scan_states(kind, after, count_max)

    def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        self.began.append((round(now_ms()), "due"))
        return super().due(kind, until_ms)


class Tray(zc.GenServer, durable=KEY.kind):
    notes: list[int] = []

    @zc.call
    def note(self, number: int) -> None:
        handled.append(number)
        self.notes.append(number)

    @zc.call
    def send(self, *numbers: int) -> None:
        for number in numbers:
            trays[KEY.name].note.on_commit(number)


trays = zc.Workers(Tray)
handled: list[int] = []


async def start(store: DistantStore) -> None:
    """Start the workers, and return long before their first periodic scan."""
    handled.clear()
    await zc.Supervisor.start_link([trays])
    await trays["a"].note(0)
    await asyncio.sleep(0.5)
    store.trips()


@pytest.mark.parametrize(
    ("is_shared", "failing", "reads"),
    [
        (True, [], [{"load", "read_mail"}]),
        (True, ["read_mail"], [{"load", "read_mail"}, {"read_mail"}]),
        (True, ["load"], [{"load", "read_mail"}, {"load"}, {"read_mail"}]),
        (False, [], [{"load"}, {"read_mail"}]),
    ],
    ids=["shared", "the page fails", "the load fails", "another store"],
)
def test_a_worker_starts_with_its_first_letters(is_shared: bool, failing: list[str], reads: list[set[str]]) -> None:
    store = DistantStore()
    store.shares_round_trips = is_shared

    async def main() -> None:
        await start(store)
        store.failing = [*failing]
        await trays["a"].send(1, 2)
        await asyncio.sleep(1)
        assert store.trips() == [{"save"}, *reads, {"save"}] and handled == [0, 1, 2]

    run(main, store=store)


@pytest.mark.parametrize("delay_ms", range(0, 2 * TRIP_MS + 1, TRIP_MS // 2))
def test_a_letter_that_comes_during_the_start_needs_no_scan(delay_ms: int) -> None:
    store = DistantStore()

    async def main() -> None:
        await start(store)
        await trays["a"].send(1)
        await asyncio.sleep(delay_ms / 1000)
        await trays["a"].send(*range(2, 300))  # more than a page
        await asyncio.sleep(1.5)
        assert handled == list(range(300)) and not any("due" in trip for trip in store.trips())

    run(main, store=store)


def test_loads_and_queries_of_all_sorts_begin_together() -> None:
    store = DistantStore()
    rows = RowRange(KEY, 1, "log", b"", b"z")

    async def main() -> None:
        await start(store)
        writer = current_writer()
        store.failing = ["count_rows", "count_rows"]
        saved, page, mail, count = await asyncio.gather(
            writer.read(KEY),
            writer.queries.ask(store.read_rows, rows),
            writer.queries.ask(store.read_mail, InboxRange(KEY, 0, 1)),
            writer.queries.ask(store.count_rows, rows),
            return_exceptions=True,
        )
        assert (saved, page, mail, repr(count)) == ((0, 0, None), ([], False), ([], False), "ValueError('refused')")
        assert store.trips() == [{"load", "read_rows", "read_mail", "count_rows"}, {"count_rows"}]

    run(main, store=store)


def idle_workers(number: int) -> zc.Workers:
    class Idle(zc.GenServer, durable=f"test idle {number}"):
        __qualname__ = f"Idle{number}"
        forget_after_s = 3600 if number % 2 else None
        total: int = 0
        by_total = zc.Index("total")

    globals()[Idle.__qualname__] = Idle
    return zc.Workers(Idle)


def test_new_kinds_with_indexes_are_examined_together() -> None:
    store = DistantStore()

    async def main() -> None:
        await zc.Supervisor.start_link(list(map(idle_workers, range(20))))
        await until(lambda: any(name == "scan_states" for _, name in store.began))
        assert [name for _, name in store.began].count("scan_states") == 20

    run(main, store=store)


def test_kinds_that_start_at_different_times_scan_together() -> None:
    store = DistantStore()

    async def main() -> None:
        for number in range(20):
            await zc.Supervisor.start_link([idle_workers(number)])
            await asyncio.sleep(0.37)
        await asyncio.sleep(10)
        store.trips()
        await asyncio.sleep(10)
        assert [name for _, name in store.began].count("due") == 2 * 20
        assert store.trips() == 2 * [{"due"}, {"load"}]

    run(main, store=store)
