"""A rollback keeps the references to objects that are nested within a field, so that their later changes are saved."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import attrs
import msgspec
import pydantic
import pytest

import zmqcluster as zc
from zmqcluster.core import shared_parts


@dataclass
class Cart:
    items: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class FrozenCart:
    items: list[int] = field(default_factory=list)


@attrs.define
class AttrsCart:
    items: list[int] = attrs.Factory(list)


class StructCart(msgspec.Struct):
    items: list[int] = []


class ModelCart(pydantic.BaseModel):
    items: list[int] = []


CARTS = {each.__name__: each for each in (Cart, FrozenCart, AttrsCart, StructCart, ModelCart)}
PRESET = Cart([7])


class Shop(zc.GenServer, durable="rollback of parts.shops"):
    carts: dict[str, list[Cart | FrozenCart | AttrsCart | StructCart | ModelCart]] = {}

    @zc.call
    def open(self, name_of_class: str = "Cart", holds_cart: bool = False) -> None:
        self.carts["ada"] = [CARTS[name_of_class](), CARTS[name_of_class]()]
        self._open = self.carts["ada"][1] if holds_cart else self.carts["ada"][1].items

    @zc.call(raises=ValueError)
    def add(self, cents: int) -> None:
        getattr(self._open, "items", self._open).append(cents)
        if cents < 0:
            raise ValueError("no")

    @zc.call(raises=ValueError)
    async def spoil(self, how: str) -> None:
        carts = self.carts["ada"]
        await asyncio.sleep(1)
        if how == "shift":
            carts.pop(0)
        elif how == "replace":
            carts[1] = PRESET
        elif how == "clear":
            self.carts = {}
        elif how == "thread":
            await asyncio.to_thread(list.append, carts[0].items, -1)
        else:
            self.carts["bob"] = []
        raise ValueError("no")

    @zc.call
    def hand_to_task(self) -> None:
        async def tip(items) -> None:
            for cents in (1, 2, 3):
                await asyncio.sleep(1)
                items.append(cents)

        self._task = asyncio.create_task(tip(vars(self).pop("_open")))

    @zc.call
    def read(self) -> dict[str, list[list[int]]]:
        return {name: [cart.items for cart in carts] for name, carts in self.carts.items()}


@pytest.fixture
async def shop(node):
    return await Shop.start_link(name="shop")


@pytest.mark.parametrize(
    ("name_of_class", "holds_cart"),
    [*((name, False) for name in CARTS), *((name, True) for name in ("Cart", "AttrsCart", "ModelCart"))],
)
async def test_change_through_a_nested_reference_is_saved_after_a_refusal(shop, name_of_class, holds_cart):
    await shop.open(name_of_class, holds_cart)
    await shop.add(10)
    with pytest.raises(ValueError, match="no"):
        await shop.add(-100)
    await shop.add(200)
    assert await shop.read() == {"ada": [[], [10, 200]]}


@pytest.mark.parametrize("how", ["shift", "replace", "clear", "thread", "sibling"])
async def test_reference_keeps_its_place_whatever_the_refused_call_has_moved(shop, how):
    await shop.open(holds_cart=True)
    with pytest.raises(ValueError, match="no"):
        await shop.spoil(how)
    await shop.add(200)
    assert (await shop.read(), PRESET) == ({"ada": [[], [200]]}, Cart([7]))


async def test_task_with_only_a_nested_object_keeps_its_changes(shop):
    await shop.open()
    await shop.hand_to_task()
    await asyncio.sleep(1.5)
    with pytest.raises(ValueError, match="no"):
        await shop.spoil("sibling")
    await asyncio.sleep(1)
    assert await shop.read() == {"ada": [[], [1, 2, 3]]}


def test_only_parts_with_a_second_reference_and_their_containers_are_shared():
    state = {"ada": [Cart(), Cart()], "bob": [Cart()]}
    assert shared_parts(state) == set()
    items = state["ada"][1].items
    found = shared_parts(state)
    assert {id(items), id(state["ada"][1]), id(state["ada"])} <= found
    assert not {id(state["ada"][0]), id(state["bob"])} & found


def test_search_ends_in_a_cycle():
    state = [[]]
    state[0].append(state)
    assert shared_parts(state) == {id(state), id(state[0])}
