"""The commands ``find`` and ``indexes``; and after each command that writes, ``find`` is complete or fails."""

import asyncio
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

import zmqcluster as zc
from tests.support.postgres_server import new_database
from tests.support.running import run
from tests.unit.tools.commands.stored_business import Terminal
from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.tools.commands.workers import find, indexes
from zmqcluster.tools.commands.workers.find import parse_value

KIND = "test found orders"


class Order(zc.GenServer, durable=KIND):
    customer: str = ""
    placed: datetime | None = None
    cents: int = 0
    by_customer = zc.Index("customer", "placed")
    by_cents = zc.Index("cents")

    @zc.call
    def place(self, customer: str, day: int) -> None:
        self.customer, self.cents = customer, 100 * day
        self.placed = datetime(2030, 1, day, tzinfo=UTC) if day else None


orders = zc.Workers(Order)


def run_node(store: Any, *customers: str) -> None:
    """Place an order a day, and give the backfill its time."""

    async def main() -> None:
        await zc.Supervisor.start([orders])
        for day, customer in enumerate(customers):
            await orders[str(day)].place(customer, day)
        await asyncio.sleep(30)

    run(main, store=store)


@pytest.fixture(params=["sqlite", "postgresql"])
def store(terminal: Terminal, request: pytest.FixtureRequest) -> str:
    run_node(SqliteStore("shop.db"), "ada", "ada", "007", "ada", "ada")
    name = new_database() if request.param == "postgresql" else "copy.db"
    assert terminal.run("restore", "shop.db", store=name) == 0
    return name


def names(terminal: Terminal, store: str, *arguments: str) -> str:
    return "".join(line["name"] for line in terminal.lines("find", KIND, *arguments, store=store))


def test_find_by_value_and_range_in_pages(terminal: Terminal, store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(find, "PAGE_HITS", 2)
    assert names(terminal, store, "by_customer") == "20134"
    assert names(terminal, store, "by_customer", "007") == "2" and '"cents": 200' in terminal.out
    assert names(terminal, store, "by_customer", "ada", "null") == "0"
    assert names(terminal, store, "by_customer", "ada", "--start", "2030-01-03T01:00+01:00") == "34"
    assert names(terminal, store, "by_cents", "--start", "99.5", "--stop", "300") == "12"
    assert names(terminal, store, "by_cents", "-1") == "" and "no saved state matches" in terminal.err
    page = ("by_customer", "ada", "--reverse", "--limit", "2")
    assert names(terminal, store, *page) == "43"
    assert names(terminal, store, *page, terminal.err.split()[-1]) == "10" and not terminal.err
    assert terminal.lines("find", KIND, "by_customer", "ada", "--count", store=store) == [4]


def test_find_is_complete_or_fails_after_each_command(terminal: Terminal, store: str) -> None:
    def is_refused(index: str) -> bool:
        codes = [terminal.run("find", KIND, index, *more, store=store) for more in ([], ["--count"])]
        return codes == [1, 1] and not terminal.out

    (line,) = terminal.lines("states", KIND, "2", "--all", store=store)
    assert terminal.run("forget", KIND, "1", store=store) == terminal.run("upgrade", store=store) == 0
    assert terminal.lines("find", KIND, "by_cents", "--count", store=store) == [4]
    assert terminal.run("indexes", KIND, "--rebuild", "by_cents", store=store) == 0
    assert "by_cents(cents): waiting" in terminal.out and "by_customer(customer, placed): complete" in terminal.out
    assert is_refused("by_cents") and not is_refused("by_customer")
    assert terminal.load([line | {"name": "0"}, line | {"name": "9"}], store) == 0 and "will rebuild" in terminal.err
    assert is_refused("by_customer") and "imported" in terminal.err
    assert terminal.run("backup", "later.db", store=store) == 0
    assert terminal.run("restore", "shop.db", "--replace", store=store) == 0
    assert is_refused("by_customer") and "restored" in terminal.err  # a running node may lack it
    assert terminal.run("restore", "later.db", "--replace", store=store) == 0 and is_refused("by_customer")
    run_node(SqliteStore("later.db"))
    assert names(terminal, "later.db", "by_customer") == "02934"
    assert terminal.run("restore", "shop.db", "--replace", store="later.db") == 0
    assert names(terminal, "later.db", "by_customer") == "20134"


def test_wrong_arguments_are_errors(terminal: Terminal) -> None:
    run_node(terminal.stores["old"], "ada", "ada")
    for arguments, code, text in [
        ("by_cent", 1, "the kind has by_cents, by_customer"),
        ("by_cents many", 2, "a number such as"),
        ("by_cents 1 2", 2, "too many"),
        ("by_cents --after x", 2, "is no cursor"),
        ("by_cents --count --limit 1", 2, "leave out"),
        ("by_customer ada --stop 2030-01-05", 2, "needs a time zone"),
    ]:
        assert terminal.run("find", KIND, *arguments.split()) == code and text in terminal.err and not terminal.out
    assert terminal.run("indexes", "--rebuild") == 2
    assert terminal.run("indexes", KIND, "--rebuild", "by_cent") == terminal.run("indexes", "x", "--rebuild") == 1
    assert terminal.load(terminal.lines("find", KIND, "by_cents")) == 2  # its times would become texts


def test_wait_ends_when_the_indexes_are_complete(terminal: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    assert terminal.run("indexes", "--wait", "--timeout", "0") == 1 and "no node has declared" in terminal.err
    run_node(store := terminal.stores["old"], "ada")
    assert terminal.run("indexes", KIND, "--wait", "by_other", "--timeout", "0") == 1
    answers = [dict(store.entry_table.catalogs)]
    assert terminal.run("indexes", KIND, "--rebuild", "--wait", "--timeout", "0") == 1 and "incomplete" in terminal.err
    answers += [store.entry_table.catalogs] * 2
    monkeypatch.setattr(indexes, "EVERY_S", 0)
    monkeypatch.setattr(store, "catalogs", lambda _: asyncio.sleep(0, answers.pop()))
    assert terminal.run("indexes", "--wait") == 0
    assert (terminal.out.count(": waiting"), terminal.out.count(": complete")) == (2, 2)


@pytest.mark.parametrize("is_answered", [True, False])
def test_an_import_withdraws_before_and_after_a_batch(terminal: Terminal, is_answered: bool) -> None:
    run_node(store := terminal.stores["old"], "ada")
    catalogs, save = store.entry_table.catalogs, store.save
    complete = catalogs[KIND]

    async def save_after_a_backfill(changes: Any) -> Any:
        assert Catalog.of(catalogs[KIND]).has_outside_writer and not Catalog.of(catalogs[KIND]).names_with("complete")
        catalogs[KIND] = complete
        answers = await save(changes)
        if not is_answered:
            raise OSError("the answer is lost")
        return answers

    store.save = save_after_a_backfill
    assert terminal.load(terminal.lines("states", KIND), "old") == (0 if is_answered else 1)
    catalog = Catalog.of(catalogs[KIND])
    assert len(catalog.names_with("waiting")) == 2 and catalog.has_outside_writer != is_answered


@pytest.mark.parametrize(
    ("text", "types", "value"),
    [
        ('"null"', "str", "null"),
        ("5", "number str", 5),
        ('"5"', "number str", "5"),
        ("True", "bool", True),
        ("0x00ff", "bytes", b"\0\xff"),
        (str(UUID(int=5)), "uuid", UUID(int=5)),
        ('["5", 0.1, ["2030-01-02"]]', "date number str tuple", ("5", Decimal("0.1"), (date(2030, 1, 2),))),
    ],
)
def test_a_value_gets_a_type_of_its_attribute(text: str, types: str, value: object) -> None:
    assert parse_value(text, "attribute", types.split()) == value
