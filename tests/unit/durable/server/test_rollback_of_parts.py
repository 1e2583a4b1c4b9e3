"""A rollback keeps the references to objects that are nested within a field, so that their later changes are saved."""

import asyncio
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from threading import Lock
from typing import Any
from uuid import uuid4

import attrs
import msgspec
import numpy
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
        await asyncio.sleep(0.1)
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


@pytest.mark.parametrize("holds_cart", [False, True])
@pytest.mark.parametrize("name_of_class", CARTS)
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
    await asyncio.sleep(2)
    assert await shop.read() == {"ada": [[], [1, 2, 3]]}


class Catalogue(zc.GenServer, durable="rollback of parts.catalogues"):
    shelves: frozendict[str, list[int]] = frozendict()

    @zc.call
    def open(self) -> None:
        self.shelves = self._alias = frozendict(top=[], bottom=[])

    @zc.call(raises=ValueError)
    def add(self, cents: int) -> frozendict[str, list[int]]:
        self._alias["top"].append(cents)
        if cents < 0:
            raise ValueError("no")
        return self.shelves


async def test_change_within_a_shared_frozendict_is_rolled_back(node):
    catalogue = await Catalogue.start_link(name="catalogue")
    await catalogue.open()
    with pytest.raises(ValueError, match="no"):
        await catalogue.add(-100)
    assert repr(await catalogue.add(200)) == repr(frozendict(top=[200], bottom=[]))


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


def test_shared_constants_do_not_count():
    """Otherwise each call would set a savepoint."""

    class Price(pydantic.BaseModel, frozen=True):
        cents: int

    records = [Price(cents=1), FrozenCart((1,)), attrs.make_class("Unit", ["name"], frozen=True)("kg")]
    zc.encode(records[1])  # which gives the record a dict
    constants = [(1, ("a", 2)), frozenset({1}), Enum("Color", "RED").RED, uuid4(), *records]
    assert shared_parts(list(constants)) == set()


@zc.message
@dataclass(eq=False)
class Player:
    items: list[int] = field(default_factory=list)


@zc.message
@dataclass
class Basket:
    items: list[int] = field(default_factory=list)
    locks: list[Any] = field(default_factory=list, compare=False)

    @cached_property
    def total(self) -> int:
        return sum(self.items)


class Tally:
    def __init__(self, count: int = 0) -> None:
        self.count = count


zc.message(Tally, encode=lambda tally: tally.count, decode=Tally)


def append(held, number):
    held.items.append(number)


def add_to_array(held, number):
    held += number


def add_to_both(held, number):
    for each in held:
        each.append(number)


def add_to_tally(held, number):
    held.count += number


def note(held, number):
    setattr(held, f"note{number}", held.total)
    del held.total
    append(held, number)


def whole(value):
    return value


def first(value):
    return next(iter(value))


# The value of a field, the part of it to which another attribute refers, and a change of that part.
REFERENCES = {
    "array": (lambda: numpy.zeros(3), whole, add_to_array),
    "nested array": (lambda: [numpy.zeros(3)], first, add_to_array),
    "view": (lambda: [numpy.zeros((2, 3))], lambda value: value[0][1], add_to_array),
    "struct": (StructCart, whole, append),
    "frozen": (FrozenCart, whole, append),
    "hashable": (Player, whole, append),
    "nested hashable": (lambda: [Player()], first, append),
    "member of a set": (lambda: {Player()}, first, append),
    "key of a dict": (lambda: {Player(): 1}, first, append),
    "tuple": (lambda: ([], []), whole, add_to_both),
    "nested tuple": (lambda: [([], [])], first, add_to_both),
    "alias": (lambda: [Player()] * 2, first, append),
    "own encoding": (lambda: [Tally()], first, add_to_tally),
    "extra state": (lambda: [Basket()], first, note),
    "set": (lambda: [set(range(0, 640, 64))], first, lambda held, number: held.symmetric_difference_update({number})),
}


class Holder(zc.GenServer, durable="rollback of parts.holders"):
    value: Any = None

    @zc.call
    def hold(self, case: str) -> None:
        make, part_of, self._change = REFERENCES[case]
        self.value = make() if self.value is None else self.value
        self._held = part_of(self.value)

    @zc.call(raises=ValueError)
    def change(self, number: int) -> bytes:
        self._change(self._held, number)
        if number < 0:
            raise ValueError("no")
        return zc.encode(self.value)

    @zc.call(raises=ValueError)
    def spoil_neighbours(self) -> None:
        self.value[1].append(-1)
        raise ValueError("no")


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize("case", REFERENCES)
async def test_refusal_makes_no_difference_to_later_changes_through_a_reference(node, case, is_loaded):
    results = []
    for name in ("refuses", "control"):
        holder = await Holder.start(name=name)
        await holder.hold(case)
        if is_loaded:
            await zc.stop(holder)
            holder = await Holder.start(name=name)
            await holder.hold(case)
        before = await holder.change(1)
        if name == "refuses":
            with pytest.raises(ValueError, match="no"):
                await holder.change(-10)
        results.append(await holder.change(200))
        assert results[-1] != before
        await zc.stop(holder)
    assert results[0] == results[1]


async def test_reference_into_a_tuple_outlives_the_change_of_its_neighbour(node, monkeypatch):
    monkeypatch.setitem(REFERENCES, "pair", (lambda: (Player(), []), first, append))
    holder = await Holder.start_link(name="x")
    await holder.hold("pair")
    with pytest.raises(ValueError, match="no"):
        await holder.spoil_neighbours()
    assert await holder.change(1) == zc.encode((Player([1]), []))


async def test_rollback_leaves_the_contents_of_extra_state_that_is_not_saved(node, monkeypatch):
    locks = [Lock()]
    monkeypatch.setitem(REFERENCES, "locks", (lambda: [Basket([], locks)], first, append))
    holder = await Holder.start_link(name="x")
    await holder.hold("locks")
    with pytest.raises(ValueError, match="no"):
        await holder.change(-10)
    assert len(locks) == 1
