"""A ticket shop that sells no seat twice, and keeps no money without a seat."""

import os
from datetime import datetime, timedelta
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

from fastapi import Body, FastAPI, HTTPException

import zmqcluster as zc

SEATS_COUNT = 24
HOLD_S = float(os.environ.get("HOLD_S", 30))
STUCK_S = float(os.environ.get("STUCK_S", 5))
STATUSES = ["new", "reserving", "unpaid", "seat taken", "expired", "paid", "sold", "refunding", "refunded"]
LIMITS_S = {"reserving": STUCK_S, "unpaid": HOLD_S + STUCK_S, "paid": STUCK_S, "refunding": STUCK_S}


def provider(action: str, order_id: str) -> None:  # PUT A REAL PAYMENT PROVIDER HERE
    if Path("outage").exists():
        raise ConnectionError("the payment provider is down")
    Path("provider", order_id, action).mkdir(parents=True, exist_ok=True)  # the order's id is the idempotency key


class Seat(zc.GenServer, durable="shop-seats"):
    status: str = "free"
    order_id: str | None = None

    @zc.call
    def take(self, order_id: str, status: str) -> bool:
        if self.order_id not in (None, order_id):
            return False
        if self.status != "sold":
            self.status, self.order_id = status, order_id
            zc.set_alarm("hold", HOLD_S)
        return True

    def handle_info(self, alarm: zc.Alarm) -> None:
        if self.status == "held":
            self.status, self.order_id = "free", None

    @zc.call(read_only=True)
    def read(self) -> str:
        return self.status


class Order(zc.GenServer, durable="shop-orders"):
    seat: str = ""
    status: str = "new"
    due: datetime | None = None  # when it should have left this status

    by_due = zc.Index("due")

    @zc.call
    def place(self, seat: str) -> None:
        if self.advance("reserving"):
            self.seat = seat
            self.checkout.start(zc.own_key(), seat)

    @zc.job
    async def checkout(order: Order, order_id: str, seat: str) -> None:
        if not await zc.step("hold", seats[seat].take, order_id, "held"):
            await zc.step("refuse", order.mark, "seat taken")
            return
        await zc.step("invoice", provider, "invoice", order_id, retries=2, retry_on=ConnectionError)
        await zc.step("ask", order.mark, "unpaid")
        try:
            await zc.wait("payment", timeout_s=HOLD_S)
        except TimeoutError:
            await zc.step("expire", order.mark, "expired")
            return
        is_sold = await zc.step("sell", seats[seat].take, order_id, "sold")  # the hold may have expired
        await zc.step("finish", order.mark, "sold" if is_sold else "refunding")

    @zc.job
    async def refund(order: Order, order_id: str) -> None:
        await zc.step("refund", provider, "refund", order_id, retries=2, retry_on=ConnectionError)
        await zc.step("finish", order.mark, "refunded")

    @zc.call
    def on_payment(self) -> None:
        if self.advance("paid") and not self.checkout.signal("payment"):  # no checkout waits for it any more
            self.advance("refunding")

    @zc.call
    def mark(self, status: str) -> None:
        self.advance(status)

    def advance(self, status: str) -> bool:
        """An order never goes back, so a repeated request or webhook changes nothing."""
        if STATUSES.index(status) <= STATUSES.index(self.status):
            return False
        self.status = status
        self.due = zc.now() + timedelta(seconds=LIMITS_S[status]) if status in LIMITS_S else None
        if status == "refunding":
            self.refund.start(zc.own_key())
        return True

    @zc.call(read_only=True)
    def read(self) -> dict[str, str]:
        return {"seat": self.seat, "status": self.status}


seats, orders = zc.Workers(Seat), zc.Workers(Order)


class Shop(zc.Supervisor):
    children = [seats, orders]


app = FastAPI(lifespan=zc.client(seats, orders))
app.frontend("/", directory=Path(__file__).with_name("static"))


@app.get("/seats")
async def seat_map() -> dict[int, str]:
    return {seat: await seats[str(seat)].read() for seat in range(1, SEATS_COUNT + 1)}


@app.put("/orders/{order_id}")
async def place(order_id: UUID, seat: Annotated[int, Body(ge=1, le=SEATS_COUNT)]) -> None:
    await orders[str(order_id)].place(str(seat))


@app.get("/orders/{order_id}")
async def read(order_id: UUID) -> dict[str, str]:
    return await orders[str(order_id)].read()


@app.post("/webhook/{order_id}")
async def webhook(order_id: UUID) -> None:
    if not Path("provider", str(order_id), "invoice").exists():  # VERIFY A REAL PROVIDER'S SIGNATURE HERE
        raise HTTPException(404, "the provider has no such invoice")
    await orders[str(order_id)].on_payment()


@app.get("/stuck")
async def stuck() -> list[dict[str, Any]]:
    try:
        hits = Order.by_due.find(stop=zc.now(), limit=100)
        return [{"id": key, "seat": order["seat"], "status": order["status"]} async for key, order in hits]
    except (zc.IndexNotReady, OSError) as error:
        raise HTTPException(503, "the orders cannot be searched now") from error
