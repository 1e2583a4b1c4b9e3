"""Bidders for examples/auction, who know which totals its ledger must have."""

from __future__ import annotations

import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import zmqcluster as zc
from tests.support.readme import ROOT

ROOMS = ("paintings", "clocks", "wine")
WITHIN_S = 90  # a lease of a consumer that is cut off lasts for 20 s


def copy_example(folder: Path) -> Path:
    return shutil.copytree(ROOT / "examples/auction", folder / "auction", ignore=shutil.ignore_patterns("auction.db*"))


# Each is inserted after its line of auction.py. The crashes follow a change, which must therefore not be committed.
BUGS = {
    "    async def bid(self, bid: Bid) -> None:\n": """\
        if bid.bidder == "crash":
            self.board.best = bid
            raise ZeroDivisionError
        if bid.bidder == "hang":
            await asyncio.Event().wait()
""",
    '        self.settled.setdefault(sale.topic.removeprefix("sales."), Totals()).add(sale.value)\n': """\
        if sale.value.lot % 10 == 0 and sale.tries == 1:
            raise KeyError(sale.value.lot)
""",
    "import os\n": "import asyncio\n",
}


def plant_bugs(folder: Path) -> Path:
    """In a copy of the example, let some bidders crash or hang a room, and every tenth sale crash the ledger once."""
    path = folder / "auction.py"
    source = path.read_text()
    for line, bug in BUGS.items():
        assert source.count(line) == 1, line
        source = source.replace(line, line + bug)
    path.write_text(source)
    return path


def wait_for(condition, describe=lambda: "") -> None:
    deadline_s = time.monotonic() + WITHIN_S
    while not condition():
        assert time.monotonic() < deadline_s, describe()
        time.sleep(0.05)


class Bidders:
    """One bidder in each room buys lot after lot, and repeats a bid until it is accepted."""

    def __init__(self, client) -> None:
        self.client = client
        self.prices = {room: [] for room in ROOMS}
        self.stopping = threading.Event()
        self.sends_bad_bids = False  # after every nine bids, for the example with ``plant_bugs``
        self._bid_counts = dict.fromkeys(ROOMS, 0)

    def buy(self, room: str) -> None:
        while not self.stopping.is_set():
            lot = len(self.prices[room]) + 1
            bid = {"lot": lot, "bidder": "ada", "price": lot * lot}
            wait_for(lambda bid=bid: self._is_accepted(room, bid), lambda bid=bid: f"{room} does not accept {bid}")
            self.prices[room].append(bid["price"])

    def _is_accepted(self, room: str, bid: dict) -> bool:
        self._bid_counts[room] += 1
        if self.sends_bad_bids and self._bid_counts[room] % 9 == 0:
            assert self.client.post(f"/rooms/{room}/bids", json={**bid, "bidder": "crash"}).status_code == 503
        status = self.client.post(f"/rooms/{room}/bids", json=bid).status_code
        assert status in (200, 409, 503)
        return status == 200

    def settled(self) -> dict:
        response = self.client.get("/settled")
        return response.json() if response.is_success else {}

    def wait_for_sales(self, rooms=ROOMS, lots_count: int = 1) -> None:
        """Wait until each room has sold so many lots that have no bid yet, and the ledger has settled as many."""
        wanted = {room: len(self.prices[room]) + 1 + lots_count for room in rooms}

        def are_settled() -> bool:
            settled = self.settled()
            return all(settled.get(room, {}).get("count", 0) >= count for room, count in wanted.items())

        wait_for(are_settled, lambda: f"wanted {wanted}, settled {self.settled()}")

    def check_ledger(self, store: str) -> None:
        """The second look at the ledger would show a message that was delivered again after the first."""
        bought = {room: {"count": len(prices), "price": sum(prices)} for room, prices in self.prices.items()}
        wait_for(lambda: self.settled() == bought, lambda: f"bought {bought}, settled {self.settled()}")
        with zc.Bus("auction", store=store, cluster="auditor") as bus:
            assert bus.stored_queue("settlement").join(timeout_s=WITHIN_S).failed == 0
        assert self.settled() == bought


@contextmanager
def bidding(client):
    bidders = Bidders(client)
    with ThreadPoolExecutor(len(ROOMS)) as threads:
        buying = [threads.submit(bidders.buy, room) for room in ROOMS]
        try:
            yield bidders
        finally:
            bidders.stopping.set()
        for each in buying:
            each.result()
