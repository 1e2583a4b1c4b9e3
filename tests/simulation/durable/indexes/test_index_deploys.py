"""An index is complete, or ``find`` raises: docs/workers/rows.md#indexes, "Adding, changing and removing an index"."""

import asyncio
import logging
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.durable.indexes.indexed_orders import (
    CLIENT,
    HOSTS,
    INDEXED,
    KIND,
    PAGE_STATES,
    PLAIN,
    SAVED_COUNT,
    WIDER,
    Base,
    Shop,
    keys_of,
    orders,
    release,
)
from zmqcluster.durable.indexes.backfill import LEASE_S
from zmqcluster.durable.indexes.maintenance import rewrite_here
from zmqcluster.stores.store import Key
from zmqcluster.tools.monitoring.metrics import METRICS


@pytest.fixture
def shop(shards: int | None) -> Iterator[Shop]:
    with Shop.opened() as shop:
        yield shop


def assert_not_ready(shop: Shop, text: str | None = None, on: str = CLIENT) -> None:
    for query in (lambda: keys_of(INDEXED), INDEXED.index.count):
        with pytest.raises(zc.IndexNotReady, match=text):
            shop.ask(query, on=on)


def keep_hot(shop: Shop, key: str) -> None:
    """Each commit of its node changes this order, but not its status."""

    async def call() -> None:
        while True:
            zc.spawn(orders[key].add.within(60))
            await asyncio.sleep(0.01)

    shop.cluster.spawn(CLIENT, call)


def delay_repairs(shop: Shop, seconds: float) -> None:
    write = shop.store.write_catalog

    async def write_late(kind: str, old: str | None, new: str | None, repairs: Any = ()) -> Any:
        await asyncio.sleep(seconds if repairs else 0)
        return await write(kind, old, new, repairs)

    shop.store.write_catalog = write_late


# --- rolling deploys


def test_added_index_waits_for_the_last_host(shop: Shop) -> None:
    shop.deploy(PLAIN)
    saved = {key: row for key, row in shop.store.rows.items() if key.kind == KIND}
    with shop.load(INDEXED):
        shop.deploy(INDEXED, "a")
        shop.run(20)
        assert_not_ready(shop, "the class on b@.* lacks it")
        shop.deploy(INDEXED, "b")
        shop.until_complete(INDEXED)
    shop.check(INDEXED)
    assert saved.items() <= shop.store.rows.items()
    assert all(key.startswith("busy") for key in Base.started)


@pytest.mark.parametrize("changed", [WIDER, release("status", columns=("cents",))], ids=["attributes", "columns"])
def test_changed_index_is_built_again(shop: Shop, changed: Any) -> None:
    shop.deploy(INDEXED)
    shop.check(INDEXED)
    before = dict(shop.store.entry_table.by_server)
    with shop.load(changed):
        shop.deploy(changed, "a")
        shop.run(15)
        assert_not_ready(shop, "has other attributes")
        shop.deploy(changed, "b")
        shop.until_complete(changed)
    shop.check(changed)
    assert_not_ready(shop)
    assert all(shop.store.entry_table.by_server[key] != entries for key, entries in before.items())


def test_index_answers_while_another_is_added_and_removed(shop: Shop) -> None:
    class Second(Base):
        by_cents = zc.Index("cents")

    both = release("status", base=Second)
    shop.deploy(INDEXED)
    shop.check(INDEXED)
    with shop.load(INDEXED):
        shop.deploy(both)
        shop.until(lambda: "by_cents" in shop.catalog.names_with("complete"))
        assert shop.ask(both.by_cents.count, 7) == 1
        shop.deploy(INDEXED)
        shop.until(lambda: "by_cents" not in shop.catalog.indexes)
    assert not shop.answers["not ready"]
    assert all(list(entries) == ["index"] for entries in shop.store.entry_table.by_server.values())


def test_rollback_withdraws_the_index_before_its_first_commit(shop: Shop) -> None:
    shop.deploy(INDEXED)
    shop.check(INDEXED)
    complete = []
    with shop.load(INDEXED):
        shop.run(1)
        shop.cluster.stop("a")
        shop.store.on_commit.append(lambda it: it.node == "a" and complete.append(shop.catalog.names_with("complete")))
        shop.deploy(PLAIN)
        shop.until(lambda: not shop.store.entry_table.catalogs)
    assert complete and not any(complete)
    assert not shop.store.entry_table.by_server
    assert_not_ready(shop)


def test_rollback_during_the_backfill_makes_it_begin_again(shop: Shop) -> None:
    delay_repairs(shop, 1)
    shop.deploy(INDEXED)
    (other,) = set(HOSTS) - {shop.until_scanned(2 * PAGE_STATES)}
    shop.deploy(PLAIN, other)
    for number in range(2 * PAGE_STATES):
        shop.ask(orders[f"saved {number:02}"].mark, "sent")
        shop.ask(orders[f"new {number}"].mark, "sent")
    shop.deploy(INDEXED, other)
    shop.check(INDEXED)


def test_new_backfill_repairs_changes_and_deletions_with_sql(shop: Shop) -> None:
    shop.deploy(INDEXED)
    shop.check(INDEXED)
    shop.save("saved 00", status="sent", cents=0)
    del shop.store.rows[Key(KIND, "saved 01")]
    shop.store.entry_table.catalogs.clear()
    shop.check(INDEXED)


# --- a host with the old program that nobody can ask


@pytest.mark.parametrize("pause_s", [1, 16], ids=["busy", "idle"])
def test_change_on_a_host_that_is_cut_off_is_never_missed(shop: Shop, pause_s: float) -> None:
    shop.deploy(PLAIN, "b")
    shop.run(5)
    shop.cluster.cut(["b"], ["a", CLIENT])
    shop.deploy(INDEXED, "a")
    for number in range(int(32 / pause_s)):
        shop.run(pause_s)
        shop.ask(orders[f"new {number}"].mark, "paid", on="b")
        assert not shop.catalog.names_with("complete")
    shop.cluster.crash("b")
    shop.check(INDEXED)


def test_first_state_of_a_kind_on_a_host_that_is_cut_off_is_not_missed(shop: Shop) -> None:
    """Without any state, the backfill does not wait for the lease."""
    shop.store.rows.clear()
    shop.deploy(PLAIN, "b")
    shop.run(5)
    shop.cluster.cut(["b"], ["a", CLIENT])
    shop.deploy(INDEXED, "a")
    assert shop.catalog.names_with("complete")
    shop.ask(orders["first"].mark, "paid", on="b")
    shop.cluster.crash("b")
    assert_not_ready(shop)
    shop.check(INDEXED)


def test_host_that_was_frozen_in_a_commit_withdraws_before_it_replies(shop: Shop) -> None:
    async def call() -> None:
        await orders["saved 00"].mark.within(None)("sent")
        at_reply.append(shop.catalog.names_with("complete"))

    at_reply: list[list[str]] = []
    shop.deploy(PLAIN, "b")
    shop.ask(orders["saved 00"].add, on="b")
    shop.cluster.spawn("b", call)
    shop.run(0.0001)
    shop.cluster.stall("b")
    shop.deploy(INDEXED, "a")
    shop.check(INDEXED)
    assert "saved 00" in shop.ask(keys_of, INDEXED, "open", on="a")
    shop.cluster.resume("b")
    shop.until(lambda: at_reply)
    assert at_reply == [[]]
    shop.deploy(INDEXED, "b")
    shop.check(INDEXED)


# --- the backfill


@pytest.mark.parametrize("fault", ["crash", "stop", "stall", "block", "outage"])
def test_another_host_continues_the_backfill(shop: Shop, fault: str) -> None:
    delay_repairs(shop, 0.5)
    shop.deploy(INDEXED)
    host = shop.until_scanned(SAVED_COUNT // 2)
    scanned, scan = [], shop.store.scan_states
    shop.store.scan_states = lambda kind, after, count: scanned.append(after) or scan(kind, after, count)
    (shop.store.away.add if fault == "outage" else getattr(shop.cluster, fault))(host)
    shop.check(INDEXED, on=min(set(HOSTS) - {host}))
    assert min(scanned) >= "saved 19"
    if fault in ("stall", "block"):
        shop.cluster.resume(host)
        shop.run(1)
        assert shop.catalog.names_with("complete")


def test_backfill_begins_soon_when_the_hosts_have_met(shop: Shop) -> None:
    shop.deploy(PLAIN)
    shop.ask(orders["new"].add)
    shop.deploy(INDEXED, "a")
    shop.run(6)
    shop.deploy(INDEXED, "b")
    shop.until_complete(INDEXED, within_s=LEASE_S / 2)


def test_hot_worker_holds_up_neither_backfill_nor_removal(shop: Shop) -> None:
    delay_repairs(shop, 0.2)
    shop.deploy(INDEXED)
    shop.until_scanned(PAGE_STATES)
    assert Key(KIND, "saved 39") not in shop.store.entry_table.by_server
    keep_hot(shop, "saved 39")
    shop.check(INDEXED)
    shop.deploy(PLAIN)
    shop.until(lambda: not shop.store.entry_table.catalogs)
    assert not shop.store.entry_table.by_server


def test_late_request_of_an_earlier_removal_deletes_no_entry(shop: Shop) -> None:
    async def request_while_a_change_waits() -> None:
        for _ in range(2):
            zc.spawn(orders["saved 00"].add)
            await asyncio.sleep(0.0001)
        rewrite_here(KIND, ["saved 00"], ["index"])
        await asyncio.sleep(1)

    shop.deploy(INDEXED, "a")
    shop.check(INDEXED)
    shop.ask(orders["saved 00"].add)
    shop.ask(request_while_a_change_waits, on="a")
    shop.check(INDEXED)


def test_error_log_and_metrics_show_the_progress(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    def samples() -> list[float]:
        metrics = [each for each in METRICS if "index_" in each.name]
        return [sample.value for each in metrics for sample in each.read(shop.cluster.node(host))]

    caplog.set_level(logging.INFO, "zmqcluster.durable")
    delay_repairs(shop, 2)
    shop.deploy(INDEXED)
    host = shop.until_scanned(8)
    shop.run(0.1)
    assert samples() == [0, 8 / SAVED_COUNT]
    assert_not_ready(shop, r"has read \d+ of about 40 states")
    shop.check(INDEXED)
    assert samples()[0] == 1
    assert "has read 4 of about 40 states" in caplog.text and "is complete, with 40 states" in caplog.text


# --- sys.change_code


async def change_class(key: str, cls: Any) -> None:
    pid = await orders[key].add()
    await zc.sys.suspend(pid)
    await zc.sys.change_code(pid, cls)
    await zc.sys.resume(pid)


def test_change_code_adds_an_index_under_load(shop: Shop) -> None:
    shop.deploy(PLAIN, "a")
    shop.store.latency_s = 0.2
    keep_hot(shop, "saved 00")
    shop.ask(change_class, "saved 00", INDEXED, on="a")
    shop.check(INDEXED)
    shop.ask(orders["saved 01"].mark, "sent")  # it starts with the class of its Workers
    assert_not_ready(shop)


def test_change_code_withdraws_an_index_until_that_instance_ends(shop: Shop) -> None:
    shop.deploy(INDEXED, "a")
    shop.check(INDEXED)
    shop.ask(orders["saved 01"].add)
    shop.ask(change_class, "saved 00", PLAIN, on="a")
    shop.ask(orders["saved 00"].mark, "sent")
    assert_not_ready(shop)
    shop.ask(orders["saved 00"].close)
    shop.check(INDEXED)
