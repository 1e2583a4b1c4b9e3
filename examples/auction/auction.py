"""The servers of an auction house. Each node runs ``AuctionHouse``.

    bid (request) ──> Room ── event (publication) ──> web servers
                       └───── sale (stored queue) ──> Ledger
"""

import os
from dataclasses import dataclass, field

import zmqcluster as zc

ROOMS = ["paintings", "clocks", "wine"]
HAMMER_S = float(os.environ.get("HAMMER_S", 10))  # a lot is sold when nobody has bid for this long

bus = zc.AsyncBus("auction")


class BidRefused(Exception):
    pass


@dataclass(frozen=True)
class Bid:
    lot: int
    bidder: str
    price: int


@dataclass
class Totals:
    count: int = 0
    price: int = 0

    def add(self, sale: Bid) -> None:
        self.count += 1
        self.price += sale.price


@dataclass
class Board:
    """What the bidders in a room see."""

    lot: int = 1
    best: Bid | None = None
    last_sale: Bid | None = None
    sold: Totals = field(default_factory=Totals)


class Room(zc.GenServer, durable="auction-rooms"):
    board: Board = Board()

    async def init(self) -> None:
        await bus.serve(f"bid.{zc.own_key()}", self.bid)  # the service ends when this instance crashes or moves
        await self.announce()

    @zc.call(raises=BidRefused)
    async def bid(self, bid: Bid) -> None:
        if bid in (self.board.best, self.board.last_sale):  # a retry of a bid whose reply was lost
            return
        if bid.lot != self.board.lot:
            raise BidRefused(f"lot {bid.lot} is not on sale")
        if self.board.best is not None and bid.price <= self.board.best.price:
            raise BidRefused(f"{self.board.best.bidder} has already bid {self.board.best.price}")
        self.board.best = bid
        zc.set_alarm("hammer", HAMMER_S)
        await self.announce()

    async def handle_info(self, alarm: zc.Alarm) -> None:
        board = self.board
        if (sale := board.best) is not None:
            board.lot, board.best, board.last_sale = board.lot + 1, None, sale
            board.sold.add(sale)
            self.settle.start(zc.own_key(), sale)  # the job is committed together with the sale
            await self.announce()

    @zc.job
    async def settle(room: Room, name: str, sale: Bid) -> None:
        async def enqueue() -> None:  # a step may run twice, and the store then drops the repeated id
            await bus.enqueue(f"sales.{name}", sale, id=str(sale.lot))

        await zc.step("enqueue", enqueue, retries=100)

    async def announce(self) -> None:
        await zc.saved()  # never show a bid that a crash could undo
        await bus.publish(f"boards.{zc.own_key()}", self.board, retain=True)


class Ledger(zc.GenServer, durable="auction-ledgers"):
    settled: dict[str, Totals] = {}

    async def init(self) -> None:
        await bus.consume("sales.*", self.book, Bid, queue="settlement")
        await bus.serve("settled", self.read)

    @zc.call
    def book(self, sale: zc.Message[Bid]) -> None:
        """Needs no check for duplicates: a stored message changes a durable server exactly once."""
        self.settled.setdefault(sale.topic.removeprefix("sales."), Totals()).add(sale.value)

    @zc.call(read_only=True)
    def read(self) -> dict[str, Totals]:
        return self.settled


rooms = zc.Workers(Room, start=ROOMS)
ledgers = zc.Workers(Ledger, start=["house"])


class AuctionHouse(zc.Supervisor):
    children = [bus, rooms, ledgers]  # the Bus opens before the workers, and closes after them
