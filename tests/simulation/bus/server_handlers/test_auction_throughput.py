"""examples/auction with planted bugs, in virtual time. tests/cluster/examples has the same with real processes."""

import asyncio
import importlib.util
import sys
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.support.web.auction import ROOMS, copy_example, plant_bugs
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing import Simulation

NODES = ["a", "b", "c"]
WINDOW_MS = 5_000


@pytest.fixture(scope="module")
def auction(tmp_path_factory):
    path = plant_bugs(copy_example(tmp_path_factory.mktemp("example")))
    spec = importlib.util.spec_from_file_location("auction_with_bugs", path)
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.HAMMER_S = 0.5
    return module


class Bidders:
    def __init__(self, auction):
        self.auction = auction
        self.sold = {room: auction.Totals() for room in ROOMS}
        self.sends_bad_bids = False
        self.is_stopping = False

    async def is_accepted(self, room, bid):
        with suppress(zc.ClusterError):
            await self.auction.bus.request(f"bid.{room}", bid)
            return True
        return False

    async def buy(self, room):
        bids_count = 0
        while not self.is_stopping:
            lot = self.sold[room].count + 1
            bid = self.auction.Bid(lot, "ada", lot * lot)
            while True:
                bids_count += 1
                if self.sends_bad_bids and bids_count % 9 == 0:
                    await self.is_accepted(room, self.auction.Bid(lot, "crash", 10**9))
                if await self.is_accepted(room, bid):
                    break
                await asyncio.sleep(0.1)
            self.sold[room].add(bid)


@pytest.mark.always
@pytest.mark.parametrize("hung", ROOMS)
def test_other_rooms_keep_half_of_their_sales_in_every_window(auction, hung):
    bidders = Bidders(auction)
    others = [room for room in ROOMS if room != hung]

    def sales_in_a_window():
        before = [bidders.sold[room].count for room in others]
        cluster.run_ms(WINDOW_MS)
        return min(bidders.sold[room].count - count for room, count in zip(others, before, strict=True))

    with Simulation(ROOMS.index(hung), [*NODES, "web"], timing=zc.Timing.lan(), store=MemoryStore()) as cluster:
        for name in NODES:
            cluster.start(name, auction.AuctionHouse)
        cluster.start("web")
        for room in ROOMS:
            cluster.spawn("web", bidders.buy, room)
        cluster.run_ms(5_000)
        healthy_count = sales_in_a_window()

        bidders.sends_bad_bids = True
        cluster.spawn("web", bidders.is_accepted, hung, auction.Bid(1, "hang", 1))
        counts = [sales_in_a_window(), sales_in_a_window()]
        hung_count = bidders.sold[hung].count
        counts.append(sales_in_a_window())
        assert bidders.sold[hung].count == hung_count
        for name in NODES:
            cluster.stop(name, wait=False)
            while name in cluster.running:
                counts.append(sales_in_a_window())
            cluster.restart(name)
            counts.append(sales_in_a_window())
        assert min(counts) >= healthy_count / 2 > 0, counts
        assert bidders.sold[hung].count > hung_count  # the deploy has ended the hang

        bidders.is_stopping = True
        cluster.run_ms(30_000)
        assert cluster.run_on("web", lambda: auction.bus.request("settled")) == bidders.sold
