"""Run with ``pytest examples/shop``. The cluster is simulated, and its time is virtual."""

import asyncio
from typing import Any

import pytest
import shop
from shop import HOLD_S, Shop, orders

import zmqcluster as zc
from zmqcluster.testing import check_faults, check_jobs

books: set[tuple[str, str]] = set()  # of a fake provider: an action and an order


@pytest.fixture(autouse=True)
def fake_provider(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shop, "provider", lambda action, order_id: books.add((action, order_id)))


async def buy(order_id: str, seat: str, pays_after_s: float) -> None:
    await orders[order_id].place(seat)
    while (await orders[order_id].read())["status"] == "reserving":
        await asyncio.sleep(0.5)
    if ("invoice", order_id) in books:
        await asyncio.sleep(pays_after_s)
        books.add(("payment", order_id))
        for _ in range(2):  # providers repeat webhooks
            await orders[order_id].on_payment()


def no_seat_is_sold_twice(states: dict[str, dict[str, Any]]) -> None:
    sold = [order["seat"] for order in states["shop-orders"].values() if order["status"] == "sold"]
    assert len(sold) == len(set(sold))


async def money_matches_seats() -> None:
    kept = {order_id for action, order_id in books if action == "payment" and ("refund", order_id) not in books}
    assert kept == {seat["order_id"] async for _, seat in zc.states("shop-seats") if seat["status"] != "free"}
    assert [key async for key, order in zc.states("shop-orders") if order["due"]] == []


def test_rivals_and_a_late_payer_under_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shop, "HOLD_S", 2)  # shorter than many faults

    async def scenario() -> set[tuple[str, str]]:
        books.clear()
        await asyncio.gather(buy("ada", "1", 0), buy("bob", "1", 0), buy("late", "2", 3))
        return books

    plain = check_faults(  # the defaults are more thorough, and slower
        scenario, Shop, invariant=money_matches_seats, always=no_seat_is_sold_twice, seeds=20, kill_at_commits=False
    )
    assert sorted(action for action, _ in plain) == ["invoice", "invoice", "payment", "payment", "refund"]


def test_payment_for_a_seat_that_was_sold_meanwhile_is_refunded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def slow_provider(action: str, order_id: str) -> None:
        await asyncio.sleep(HOLD_S + 10 if (action, order_id) == ("invoice", "ada") else 0)
        books.add((action, order_id))

    async def scenario() -> set[tuple[str, str]]:
        books.clear()
        await orders["ada"].place("1")
        await asyncio.sleep(HOLD_S + 10)
        await buy("bob", "1", 0)
        await buy("ada", "1", 0)
        return books

    monkeypatch.setattr(shop, "provider", slow_provider)
    assert [order_id for action, order_id in check_jobs(scenario, Shop) if action == "refund"] == ["ada"]
