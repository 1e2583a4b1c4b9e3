"""Workers for the tests of ``zc.client``."""

from __future__ import annotations

from collections.abc import AsyncIterator

import zmqcluster as zc


class Basket(zc.GenServer, durable="baskets of clients"):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.cast
    def tip(self, amount: int) -> None:
        self.total += amount

    @zc.call
    def subscribe(self) -> None:
        news.subscribe("tips")

    def handle_info(self, message: int) -> None:
        self.total += message

    @zc.job
    async def pay(basket: Basket) -> int:
        amount = await zc.wait("approval")
        return await zc.step("take", basket.take, amount)

    @zc.call(raises=ValueError)
    def take(self, amount: int) -> int:
        if amount > self.total:
            raise ValueError("too little")
        self.total -= amount
        return self.total

    @zc.stream
    async def count(self, stop: int) -> AsyncIterator[int]:
        for number in range(stop):
            yield number


baskets = zc.Workers(Basket)
news = zc.PubSub("news of clients")
children = [news, baskets]
