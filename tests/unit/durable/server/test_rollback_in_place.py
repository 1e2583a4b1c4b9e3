"""In a server that does not restart, a rollback restores the objects that a task or another attribute refers to."""

import asyncio
from collections import Counter, deque
from dataclasses import dataclass, field

import pydantic
import pytest

import zmqcluster as zc

pytestmark = pytest.mark.usefixtures("node")


@dataclass(slots=True)
class Sum:
    cents: int = 0


class Model(pydantic.BaseModel):
    cents: int = 0


def add_to(value, cents):
    match value:
        case list() | deque():
            value.append(cents)
        case set():
            value.add(cents)
        case dict():
            value[cents] = 1
        case _:
            value.cents += cents


def total_of(value):
    return value.cents if isinstance(value, Sum | Model) else sum(value)


FIELDS = ["a_list", "a_deque", "a_set", "a_dict", "a_counter", "a_dataclass", "a_model"]
PRESET = [1, 2]


class Till(zc.GenServer, durable="rollback in place.tills"):
    a_list: list[int] = []
    a_deque: deque[int] = field(default_factory=deque)
    a_set: set[int] = set()
    a_dict: dict[int, int] = {}
    a_counter: Counter[int] = field(default_factory=Counter)
    a_dataclass: Sum = field(default_factory=Sum)
    a_model: Model = field(default_factory=Model)

    def init(self) -> None:
        self._drawer = getattr(self, zc.own_key())

    @zc.call(raises=ValueError)
    def add(self, cents: int) -> None:
        add_to(self._drawer, cents)
        if cents < 0:
            raise ValueError("no")

    @zc.call(raises=ValueError)
    async def add_later(self, cents: int) -> None:
        await asyncio.sleep(1)
        Till.add.function(self, cents)

    @zc.call(raises=ValueError)
    async def add_after_saving(self, cents: int) -> None:
        await zc.saved()
        Till.add.function(self, cents)

    @zc.call
    def hand_to_task(self) -> None:
        async def tip(drawer) -> None:
            for cents in (1, 2):
                await asyncio.sleep(1)
                add_to(drawer, cents)

        self._task = asyncio.create_task(tip(vars(self).pop("_drawer")))

    @zc.call(raises=ValueError)
    def spoil(self) -> None:
        add_to(getattr(self, zc.own_key()), -100)
        raise ValueError("no")

    @zc.call(raises=ValueError)
    def preset(self) -> None:
        self.a_list = PRESET
        raise ValueError("no")

    @zc.call
    def total(self) -> int:
        return total_of(getattr(self, zc.own_key()))


@pytest.mark.parametrize("method", ["add", "add_later", "add_after_saving"])
@pytest.mark.parametrize("name", FIELDS)
async def test_call_through_an_alias_is_saved_after_a_refusal(name, method):
    till = await Till.start_link(name=name)
    add = getattr(till, method)
    await add(10)
    with pytest.raises(ValueError, match="no"):
        await (add if method == "add_after_saving" else add.once("key"))(-100)
    await add(200)
    assert await till.total() == 210


@pytest.mark.parametrize("name", FIELDS)
async def test_task_keeps_its_changes_before_and_after_a_refusal(name):
    till = await Till.start_link(name=name)
    await till.hand_to_task()
    await asyncio.sleep(1.5)
    with pytest.raises(ValueError, match="no"):
        await till.spoil()
    await asyncio.sleep(1)
    assert await till.total() == 3


async def test_object_that_the_refused_call_has_assigned_is_left_alone():
    till = await Till.start_link(name="a_list")
    await till.add(10)
    with pytest.raises(ValueError, match="no"):
        await till.preset()
    await till.add(5)
    assert (await till.total(), PRESET) == (15, [1, 2])
