"""Run with ``pytest examples/auction``. The cluster is simulated, and its time is virtual."""

import asyncio
from typing import Any

import auction
import pytest
from auction import AuctionHouse, Bid, bus

import zmqcluster as zc
from zmqcluster.testing import check_faults

HAMMER_S = 1


async def ask(service: str, *arguments: object) -> Any:
    """Repeat a request until a server has answered it, as a bidder would."""
    while True:
        try:
            return await bus.request(service, *arguments)
        except zc.RemoteError as error:
            if error.kind.endswith("BidRefused"):
                return False
        except zc.ClusterError:
            pass
        await asyncio.sleep(0.5)


async def sell_two_lots(room: str, price: int) -> None:
    await ask(f"bid.{room}", Bid(1, "ada", price))
    await ask(f"bid.{room}", Bid(1, "bob", price + 1))  # too late, if a fault has delayed it
    while await ask(f"bid.{room}", Bid(2, "ada", 10 * price)) is False:
        await asyncio.sleep(HAMMER_S)


async def each_sale_is_settled_once() -> None:
    sold = {name: room["board"].sold async for name, room in zc.states("auction-rooms") if name in ("clocks", "wine")}
    assert {name: totals.count for name, totals in sold.items()} == {"clocks": 2, "wine": 2}
    assert await ask("settled") == sold


def test_sales_under_kills_deploys_and_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auction, "HAMMER_S", HAMMER_S)

    async def scenario() -> None:
        await asyncio.gather(sell_two_lots("clocks", 100), sell_two_lots("wine", 10_000))

    # The defaults also kill a node before and after every commit, which is more thorough and takes minutes.
    check_faults(scenario, AuctionHouse, invariant=each_sale_is_settled_once, seeds=20, kill_at_commits=False)
