"""What mypy knows of a call through ``proxy``. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Generator, Iterator
from dataclasses import dataclass
from typing import assert_type

import zmqcluster as zc


@dataclass
class Quote:
    total: int


def price(item: str, *, count: int = 1) -> Quote:
    raise NotImplementedError


async def async_price(item: str, *, count: int = 1) -> Quote:
    raise NotImplementedError


def awaitable_price(item: str) -> Awaitable[Quote | None]:
    raise NotImplementedError


def prices(item: str) -> list[Quote]:
    raise NotImplementedError


def reset() -> None:
    raise NotImplementedError


def iterator(item: str, *, count: int = 1) -> Iterator[Quote]:
    raise NotImplementedError


def generator(item: str) -> Generator[Quote, None, int]:
    raise NotImplementedError


async def async_generator(item: str) -> AsyncGenerator[Quote]:
    yield Quote(1)


async def async_iterator(item: str) -> AsyncIterator[Quote]:  # without a ``yield``, this is a coroutine function
    raise NotImplementedError


class Shop(zc.GenServer):
    @zc.call
    def price(self, item: str, *, count: int = 1) -> Quote:
        return Quote(count)

    @zc.stream
    async def quotes(self, item: str) -> AsyncIterator[Quote]:
        yield Quote(1)


def blocking(bus: zc.Bus, shop: Shop) -> None:
    bus.serve("price", price, raises=(KeyError, ValueError))
    bus.serve("price", price, raises="KeyError")  # E: Argument "raises" to "serve"
    quote = bus.proxy("price", price, timeout_s=2, raises=KeyError)
    assert_type(quote("bolt", count=3), Quote)
    quote(3)  # E: Argument 1 has incompatible type "int"
    quote("bolt", amount=3)  # E: Unexpected keyword argument "amount"
    quote("bolt", 3)  # E: Too many positional arguments
    quote()  # E: Too few arguments
    print(quote("bolt").price)  # E: "Quote" has no attribute "price"
    assert_type(bus.proxy("price", async_price)("bolt", count=3), Quote)
    bus.proxy("price", async_price)("bolt", count="3")  # E: Argument "count" has incompatible type "str"
    assert_type(bus.proxy("price", awaitable_price)("bolt"), Quote | None)
    assert_type(bus.proxy("prices", prices)("bolt"), list[Quote])
    assert_type(bus.proxy("reset", reset)(), None)
    assert_type(bus.proxy("price", Shop.price)("bolt", count=3), Quote)
    assert_type(bus.proxy("price", shop.price)("bolt", count=3), Quote)
    bus.proxy("price", Shop.price)(3)  # E: Argument 1 has incompatible type "int"


def blocking_streams(bus: zc.Bus, shop: Shop) -> None:
    with bus.proxy("quotes", iterator)("bolt", count=3) as quotes:
        for each in quotes:
            assert_type(each, Quote)
    assert_type(next(bus.proxy("quotes", generator)("bolt")), Quote)
    assert_type(next(bus.proxy("quotes", async_generator)("bolt")), Quote)
    assert_type(next(bus.proxy("quotes", async_iterator)("bolt")), Quote)
    assert_type(next(bus.proxy("quotes", Shop.quotes)("bolt")), Quote)
    assert_type(next(bus.proxy("quotes", shop.quotes)("bolt")), Quote)
    bus.proxy("quotes", iterator)("bolt", count="3")  # E: Argument "count" has incompatible type "str"
    bus.proxy("quotes", async_generator)(3)  # E: Argument 1 has incompatible type "int"
    bus.proxy("quotes", async_iterator)(3)  # E: Argument 1 has incompatible type "int"
    bus.proxy("quotes", Shop.quotes)(3)  # E: Argument 1 has incompatible type "int"


async def asynchronous(bus: zc.AsyncBus, shop: Shop) -> None:
    await bus.serve("price", price, raises=KeyError)
    quote = bus.proxy("price", price, timeout_s=None, raises=(KeyError, ValueError))
    assert_type(await quote("bolt", count=3), Quote)
    await quote("bolt", count="3")  # E: Argument "count" has incompatible type "str"
    print(quote("bolt").total)  # E: "Coroutine[Any, Any, Quote]" has no attribute "total"
    assert_type(await bus.proxy("price", async_price)("bolt", count=3), Quote)
    await bus.proxy("price", async_price)(3)  # E: Argument 1 has incompatible type "int"
    assert_type(await bus.proxy("price", awaitable_price)("bolt"), Quote | None)
    assert_type(await bus.proxy("prices", prices)("bolt"), list[Quote])
    assert_type(await bus.proxy("price", Shop.price)("bolt"), Quote)
    assert_type(await bus.proxy("price", shop.price)("bolt"), Quote)


async def asynchronous_streams(bus: zc.AsyncBus, shop: Shop) -> None:
    async with bus.proxy("quotes", iterator)("bolt", count=3) as quotes:
        async for each in quotes:
            assert_type(each, Quote)
    assert_type(await anext(bus.proxy("quotes", generator)("bolt")), Quote)
    assert_type(await anext(bus.proxy("quotes", async_generator)("bolt")), Quote)
    assert_type(await anext(bus.proxy("quotes", async_iterator)("bolt")), Quote)
    assert_type(await anext(bus.proxy("quotes", Shop.quotes)("bolt")), Quote)
    assert_type(await anext(bus.proxy("quotes", shop.quotes)("bolt")), Quote)
    bus.proxy("quotes", generator)(3)  # E: Argument 1 has incompatible type "int"
    bus.proxy("quotes", async_generator)("bolt", count=3)  # E: Unexpected keyword argument "count"
    await bus.proxy("quotes", iterator)("bolt")  # E: Incompatible types in "await"
