"""What idle durable servers cost: visits of the idle round, requests to the store, and bytes."""

import asyncio
import weakref
from collections.abc import AsyncIterator, Callable
from typing import Any, ClassVar

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.durable.cleanup.sweeper import IdleRound
from zmqcluster.durable.commit.store_requests import LATE_S, UNCONFIRMED_S
from zmqcluster.durable.state.state_writer import CHECK_S, awake_servers, current_writer
from zmqcluster.stores.store import Change, Key

KIND = "test idle meters"

pytestmark = pytest.mark.zmqcluster(copy_messages=False)


class Meter(zc.GenServer, durable=KIND):
    total: Any = 0
    script: ClassVar[Callable[[Meter], None]]

    @zc.call
    def add(self, amount: Any) -> Any:
        self.total += amount
        return self.total

    @zc.call
    def read(self) -> Any:
        return self.total

    @zc.call
    def run(self) -> None:
        Meter.script(self)

    def handle_info(self, message: Any) -> None:
        pass


class Checks:
    """Counts the rows that the store checks; it does not answer before ``away_until_s`` of the store."""

    def __init__(self, store: SlowStore, monkeypatch: pytest.MonkeyPatch) -> None:
        self.batches: list[int] = []
        self._store, self._check = store, store.check
        monkeypatch.setattr(store, "check", self)

    async def __call__(self, changes: list[Change]) -> Any:
        if now_s() < self._store.away_until_s:
            raise ConnectionError("away")
        self.batches.append(len(changes))
        return await self._check(changes)


@pytest.fixture
async def checks(store: SlowStore, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Checks]:
    """The servers are checked on use, as in the shards of a node that has peers."""
    awake_servers(KIND).count_shards(1)
    current_writer().set_alone(False)
    yield Checks(store, monkeypatch)
    for state in current_writer().awake():
        zc.exit(state.pid, zc.Kill())


def now_s() -> float:
    return asyncio.get_running_loop().time()


async def supersede(store: SlowStore, name: str) -> None:
    revision = store.rows[Key(KIND, name)][1].revision
    assert await store.save([Change(Key(KIND, name), "another node", revision, 1, zc.encode({"total": 50}))]) == [True]


async def idle_meters(names: str) -> list[Meter]:
    meters = [await Meter.start(name=name) for name in names]
    await asyncio.gather(*(meter.add(1) for meter in meters))
    await asyncio.sleep(3 * CHECK_S)
    return meters


# --- checks on use


async def test_idle_servers_are_checked_together_when_they_are_called(checks: Checks) -> None:
    meters = await idle_meters("abc")
    assert checks.batches == []
    for _ in range(3):
        assert await asyncio.gather(*(meter.read() for meter in meters)) == [1, 1, 1]
    assert checks.batches == [2 * 3]  # of each: the revision, and whether its row exists


async def test_only_the_first_change_after_an_idle_time_needs_a_check(checks: Checks) -> None:
    (meter,) = await idle_meters("a")
    assert (await meter.add(1), await meter.read(), checks.batches) == (2, 2, [1])
    await asyncio.sleep(UNCONFIRMED_S - 1)
    assert (await meter.add(1), await meter.read(), checks.batches) == (3, 3, [1])


@pytest.mark.parametrize("changes", [False, True])
async def test_an_idle_server_does_not_outlive_its_tombstone(checks: Checks, store: SlowStore, changes: bool) -> None:
    forgotten, other = await idle_meters("ab")
    del store.rows[Key(KIND, "a")]
    calls = [meter.add(1) if changes else meter.read() for meter in (forgotten, other)]
    refused, answered = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(refused, zc.NotSaved) and answered == 1 + changes and Key(KIND, "a") not in store.rows


async def test_an_idle_server_that_was_never_saved_is_not_taken_for_forgotten(checks: Checks) -> None:
    meter = await Meter.start(name="a")
    await asyncio.sleep(2 * UNCONFIRMED_S)
    assert (await meter.read(), await meter.add(1)) == (0, 1)


async def test_an_idle_stale_server_does_not_reply(checks: Checks, store: SlowStore) -> None:
    (meter,) = await idle_meters("a")
    await supersede(store, "a")
    with pytest.raises(zc.NotSaved):
        await meter.read()


async def test_a_stale_server_stops_at_a_message_without_a_reply(checks: Checks, store: SlowStore) -> None:
    (meter,) = await idle_meters("a")
    await supersede(store, "a")
    zc.monitor(meter.pid)
    zc.send(meter, "tick")
    assert (await zc.receive(zc.Down, timeout_s=1)).reason == zc.Superseded(KIND, "a")


async def test_an_idle_server_stops_without_a_check(checks: Checks) -> None:
    await zc.stop(*await idle_meters("a"))
    assert checks.batches == []


async def test_reads_continue_in_an_outage_and_changes_wait(checks: Checks, store: SlowStore) -> None:
    asked, queued, later = await idle_meters("abc")
    began_s, store.away_until_s = now_s(), now_s() + 4
    first = asked.read()
    await asyncio.sleep(0.1)
    assert await asyncio.gather(first, queued.read()) == [1, 1]
    assert await later.read() == 1
    assert now_s() - began_s < LATE_S + 0.1
    changes = [meter.add.within(10)(1) for meter in (asked, queued)]
    assert await asked.read.within(10)() == 2
    assert now_s() > store.away_until_s
    assert await asyncio.gather(*changes) == [2, 2]
    assert saved_fields(store, KIND, "a") == saved_fields(store, KIND, "b") == {"total": 2}


@pytest.mark.parametrize("after_s", [0.2, 2.0], ids=["before the store is late", "after a skipped check"])
async def test_the_check_of_a_suspect_server_is_never_skipped(checks: Checks, store: SlowStore, after_s: float) -> None:
    meters = await idle_meters("ab")
    await asyncio.gather(supersede(store, "a"), supersede(store, "b"))
    store.away_until_s = now_s() + 4
    early = [meters[0].read.within(10)()]
    await asyncio.sleep(0.1)
    early.append(meters[1].read.within(10)())
    await asyncio.sleep(after_s)
    current_writer().trusted_from_s = now_s() + 10
    failed = await asyncio.gather(*(meter.read.within(10)() for meter in meters), return_exceptions=True)
    assert [type(each) for each in failed] == [zc.NotSaved, zc.NotSaved]
    await asyncio.gather(*early, return_exceptions=True)


# --- the idle round


@pytest.mark.parametrize(("total", "visits_count"), [(1, 0), ([1], 7)])
async def test_visits_of_an_idle_server_in_five_minutes(
    checks: Checks, monkeypatch: pytest.MonkeyPatch, total: Any, visits_count: int
) -> None:
    visits: list[object] = []
    monkeypatch.setattr(IdleRound, "_save_outside_change", visits.append)
    monkeypatch.setattr("zmqcluster.durable.cleanup.sweeper.QUIET_S", 1e9)
    Meter.script = lambda self: setattr(self, "total", total)
    await (await Meter.start(name="a")).run()
    await asyncio.sleep(300)
    assert len(visits) == visits_count


def by_self(server: Meter) -> Callable[[], None]:
    return lambda: setattr(server, "total", [7])


def by_weak_reference(server: Meter) -> Callable[[], None]:
    weak = weakref.ref(server)
    return lambda: setattr(weak(), "total", [7])


def by_attributes(server: Meter) -> Callable[[], None]:
    attributes = vars(server)
    return lambda: attributes.update(total=[7])


def by_value(server: Meter) -> Callable[[], None]:
    value = server.total = []
    return lambda: value.append(7)


@pytest.mark.parametrize("after_s", [1, 20])
@pytest.mark.parametrize("changer", [by_self, by_weak_reference, by_attributes, by_value])
async def test_a_change_by_a_callback_is_saved(
    checks: Checks, store: SlowStore, changer: Any, after_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    def script(server: Meter) -> None:
        asyncio.get_running_loop().call_later(after_s, changer(server))

    Meter.script = script
    await (await Meter.start(name="a")).run()
    await asyncio.sleep(2 * after_s + CHECK_S)
    assert saved_fields(store, KIND, "a") == {"total": [7]}
    assert "Meter.total was changed outside of a handler" in caplog.text
