"""The backfill and ``find`` apply defaults and ``code_change`` to older states, without any effect."""

import asyncio
import copy
import gc
from collections.abc import Iterator
from dataclasses import field
from datetime import datetime
from typing import Any
from unittest.mock import patch

import pytest

import zmqcluster as zc
from tests.simulation.durable.indexes.indexed_orders import (
    CLIENT,
    INDEXED,
    KIND,
    SAVED_COUNT,
    Base,
    Shop,
    keys_of,
    orders,
    release,
)
from zmqcluster.durable.indexes import backfill
from zmqcluster.durable.indexes.saved_attributes import DryState
from zmqcluster.durable.state.state_format import IMPORTING
from zmqcluster.stores.store import Key, Saved


@pytest.fixture
def shop(shards: int | None) -> Iterator[Shop]:
    with Shop.opened() as shop:
        yield shop


def deployed(shop: Shop, attribute: str, base: type[Base]) -> Any:
    cls = release(attribute, base=base)
    shop.deploy(cls)
    shop.until_complete(cls)
    return cls


def until_stuck(shop: Shop) -> None:
    shop.until(lambda: shop.catalog.backfill and shop.catalog.backfill.problem, within_s=60)


def test_changed_default_builds_the_index_again(shop: Shop) -> None:
    for default in ("eu", "us"):

        class Regional(Base):
            region: str = default

        cls = deployed(shop, "region", Regional)
        assert len(shop.ask(keys_of, cls, default)) == SAVED_COUNT


def test_default_that_differs_each_time_is_none_until_it_is_saved(shop: Shop) -> None:
    class Dated(Base):
        placed: datetime = field(default_factory=zc.now)

    cls = deployed(shop, "placed", Dated)
    shop.ask(orders["saved 00"].add)
    assert len(shop.ask(keys_of, cls, None)) == shop.ask(cls.index.count, None) == SAVED_COUNT - 1


def test_new_version_builds_it_again(shop: Shop) -> None:
    class Sent(Base):
        version = 2

        def code_change(self, old_version: int, extra: object) -> None:
            self.status = "sent"

    deployed(shop, "status", Base)
    assert len(shop.ask(keys_of, deployed(shop, "status", Sent), "sent")) == SAVED_COUNT


def test_code_change_takes_effect_only_at_the_real_start(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    effects = []

    class Before(Base):
        notes: list[str] = []
        prices: zc.Table[str, int]
        drafts: zc.Log[str]

        @zc.call
        def mark(self, status: str) -> None:
            self.notes.append(status)
            self.drafts.append(status)
            self.prices["tea"] = 3

    class After(Base):
        version = 2
        label: str = ""
        notes: zc.Log[str]
        prices: zc.Table[str, int]

        async def code_change(self, old_version: int, extra: object) -> None:
            self.notes.extend(self.notes.take_old_value())
            self.label = f"{zc.own_key()} {len(self.notes)} {await self.prices.get('tea')}"
            self.prices["tea"] = 4
            del self.drafts
            zc.set_alarm("alarm", 0)
            orders[zc.own_key()].mark.on_commit("letter")
            self.ship.start()
            await asyncio.sleep(0.1)

        def handle_info(self, message: object) -> None:
            effects.append("alarm")

        @zc.call
        def mark(self, status: str) -> None:
            effects.append(status)

        @zc.job
        async def ship(order: Any) -> None:
            effects.append("job")

    def stored() -> object:
        states = [store.rows[Key(KIND, key)] for key in "xy"]
        return copy.deepcopy((states, vars(store.row_table), store.mail_table.letters(), store.alarms))

    store = shop.store
    store.rows.clear()
    shop.deploy(release(base=Before), "a")
    for key in "xy":
        shop.ask(orders[key].mark, "note")
    shop.cluster.stop("a")
    Base.started.clear()
    before, cls = stored(), deployed(shop, "label", After)
    shop.run(15)
    pids = shop.cluster.node("a").scheduler.pids()
    for node in ("a", CLIENT):
        assert shop.ask(keys_of, cls, "x 1 3", on=node) == ["x"]
    shop.run(15)
    assert stored() == before and not effects and not Base.started and not caplog.text
    assert shop.cluster.node("a").scheduler.pids() == pids
    gc.collect()
    assert not [each for each in gc.get_objects() if type(each) is DryState and each.fields is cls._durable]
    shop.ask(orders["x"].add)
    shop.run(6)
    assert sorted(effects) == ["alarm", "job", "letter"]
    assert shop.ask(keys_of, cls, "x 1 3") == ["x"]


@pytest.mark.parametrize("state", [b"\xc1secret", zc.encode({"status": b"secret"})], ids=["garbage", "wrong type"])
def test_bad_state_is_named_until_it_is_forgotten(shop: Shop, state: bytes) -> None:
    shop.store.rows[Key(KIND, "saved 17")] = "sql", Saved(1, 1, state)
    shop.deploy(INDEXED)
    until_stuck(shop)
    shop.run(30)
    with pytest.raises(zc.IndexNotReady, match=r"cannot continue.*'saved 17'") as raised:
        shop.ask(INDEXED.index.count)
    assert "secret" not in str(raised.value)
    assert shop.ask(zc.forget, KIND, "saved 17", on="a")
    shop.check(INDEXED)


def test_worker_that_starts_from_an_interrupted_import_is_found(shop: Shop) -> None:
    shop.save("imported", **{IMPORTING: [1, 0]})
    cls = deployed(shop, "status", Base)
    assert shop.ask(keys_of, cls, "new") == []
    shop.ask(orders["imported"].add)
    assert shop.ask(keys_of, cls, "new") == ["imported"]


async def raises() -> None:
    raise ValueError("secret")


async def hangs() -> None:
    await asyncio.Event().wait()


async def loses_a_linked_process() -> None:
    zc.spawn_link(raises)
    await hangs()


@pytest.mark.parametrize("fault", [raises, hangs, loses_a_linked_process])
def test_faulty_code_change_is_named_and_retried(shop: Shop, fault: Any) -> None:
    faulty = {"saved 17"}

    class Faulty(Base):
        version = 2

        async def code_change(self, old_version: int, extra: object) -> None:
            if zc.own_key() in faulty:
                await fault()

    cls = release("status", base=Faulty)
    shop.deploy(cls)
    until_stuck(shop)
    assert "'saved 17'" in shop.catalog.backfill.problem and "secret" not in shop.catalog.text
    faulty.clear()
    shop.check(cls)


def test_hosts_do_not_take_a_slow_page_from_each_other_forever(shop: Shop) -> None:
    class Slow(Base):
        version = 2

        async def code_change(self, old_version: int, extra: object) -> None:
            await asyncio.sleep(1.5)

    cls = release("status", base=Slow)
    with patch.object(backfill, "PAGE_STATES", SAVED_COUNT):
        shop.deploy(cls)
        shop.until_complete(cls, within_s=3 * SAVED_COUNT)
