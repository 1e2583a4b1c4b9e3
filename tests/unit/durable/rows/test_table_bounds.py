"""A prefix or a bound of another type than the keys is an error, in a handler and in ``zc.states``."""

from datetime import UTC, date, datetime
from typing import Any, NamedTuple
from uuid import UUID

import pytest

import zmqcluster as zc

KIND = "test table bounds"
DAY, NAIVE, AWARE = date(2030, 1, 2), datetime(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC)

pytestmark = pytest.mark.usefixtures("node")


class Seat(NamedTuple):
    row: str
    number: int


class Tables(zc.GenServer, durable=KIND):
    times: zc.Table[datetime, int]
    days: zc.Table[date, int]
    ids: zc.Table[UUID, int]
    visits: zc.Table[tuple[str, datetime], int]
    seats: zc.Table[Seat, int]
    paths: zc.Table[tuple[tuple[int, ...], str], int]
    mixed: zc.Table[tuple[str | int, Any], int]

    @zc.call
    async def read(self, name: str, added: list[Any], bounds: dict[str, Any]) -> list[Any] | str:
        getattr(self, name).update(dict.fromkeys(added, 0))
        return await keys_or_error(getattr(self, name), bounds)


async def keys_or_error(table: zc.Table[Any, int], bounds: dict[str, Any]) -> list[Any] | str:
    try:
        if list(bounds) == ["prefix"] and not await table.count(**bounds):
            return []
        return [key async for key in table.keys(**bounds)]
    except zc.UsageError as error:
        return str(error)


async def results(name: str, keys: list[Any], bounds: dict[str, Any]) -> list[list[Any] | str]:
    """Read before the commit, after it, and in a view."""
    server = await Tables.start(name="ada")
    found = [await server.read(name, keys, bounds), await server.read(name, [], bounds)]
    await zc.stop(server)
    return [*found, *[await keys_or_error(state[name], bounds) async for _, state in zc.states(KIND)]]


@pytest.mark.parametrize(
    ("name", "key", "bounds", "text"),
    [
        ("times", AWARE, {"start": NAIVE}, "start has a datetime without a time zone"),
        ("times", AWARE, {"stop": NAIVE}, "the keys have a datetime with a time zone"),
        ("times", NAIVE, {"start": AWARE, "stop": NAIVE}, "start has a datetime with a time zone"),
        ("times", AWARE, {"start": DAY, "reverse": True}, "start has a date where"),
        ("times", AWARE, {"prefix": "2030"}, "prefix has a str"),
        ("days", DAY, {"stop": NAIVE}, "the keys have a date"),
        ("ids", UUID(int=1), {"start": str(UUID(int=1))}, "the keys have a UUID"),
        ("visits", ("ada", AWARE), {"start": ("ada", NAIVE)}, "without a time zone"),
        ("visits", ("ada", AWARE), {"prefix": (1,)}, "prefix has an int"),
        ("visits", ("ada", AWARE), {"prefix": "ada"}, "tuple"),
        ("seats", ("a", 1), {"stop": ("a", "2")}, "the keys have an int"),
        ("paths", ((1, -2), "x"), {"start": ((1, "2"),)}, "the keys have an int"),
        ("mixed", (1, AWARE), {"start": (1, DAY)}, "start has a date where"),
    ],
)
async def test_another_type_is_an_error(name: str, key: Any, bounds: dict[str, Any], text: str) -> None:
    assert [text in each for each in await results(name, [key], bounds)] == [True] * 3


@pytest.mark.parametrize(
    ("name", "keys", "bounds", "count"),
    [
        ("times", [AWARE], {"start": AWARE}, 1),
        ("times", [AWARE], {"stop": AWARE}, 0),
        ("days", [NAIVE], {"start": NAIVE}, 1),
        ("visits", [("ada", AWARE)], {"start": ("a", AWARE), "stop": ("b",)}, 1),
        ("seats", [("a", 1)], {"start": ("a", -1)}, 1),
        ("paths", [((1,), "x")], {"stop": ((1, 2),)}, 1),
        ("mixed", [("a", 1), (1, 1)], {"prefix": (2,)}, 0),
    ],
)
async def test_the_type_of_some_key_is_accepted(name: str, keys: list[Any], bounds: dict[str, Any], count: int) -> None:
    assert await results(name, keys, bounds) == [keys[:count]] * 3


@pytest.mark.parametrize(
    ("name", "key", "bounds"),
    [
        ("times", AWARE, {"prefix": "secret"}),
        ("times", AWARE, {"prefix": ["secret"]}),
        ("visits", ("ada", AWARE), {"start": "secret"}),
        ("seats", ("a", 1), {"stop": ("a", "secret")}),
    ],
)
async def test_errors_have_no_value_of_a_bound(name: str, key: Any, bounds: dict[str, Any]) -> None:
    assert all(isinstance(each, str) and "secret" not in each for each in await results(name, [key], bounds))


async def test_a_union_allows_a_type_that_no_key_has_yet_except_in_a_view() -> None:
    *in_handler, in_view = await results("mixed", [(1, 1)], {"prefix": ("a",)})
    assert in_handler == [[], []] and "prefix has a str" in in_view


async def test_key_may_have_a_field_whose_type_is_imported_only_for_type_checkers() -> None:
    class Place(NamedTuple):
        row: Row  # noqa: F821
        number: int

    class Hall(zc.GenServer, durable="test hall"):
        places: zc.Table[Place, int]

        @zc.call
        async def book(self) -> int:
            self.places[Place("a", 1)] = 5
            return await self.places.count()

    hall = await Hall.start(name="main")
    assert await hall.book() == 1
    await zc.stop(hall)
