"""``find`` and ``count`` on one node."""

import dataclasses
import enum
from base64 import urlsafe_b64decode
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from urllib.parse import quote

import pytest

import zmqcluster as zc
from zmqcluster.durable.indexes import index as index_module
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


class Order(zc.GenServer, durable="found orders"):
    customer: str = ""
    status: Status = Status.OPEN
    placed: datetime | None = None
    total: Decimal = Decimal(0)
    tags: list[str] = dataclasses.field(default_factory=list)
    note: str = ""
    events: zc.Log[str]
    by_customer = zc.Index("customer", "placed")
    by_status = zc.Index("status", columns=("total", "tags"))
    by_total = zc.Index("total")

    @zc.call
    def set(self, **values):
        vars(self).update(values)

    @zc.call
    def tag(self, tag):
        self.tags.append(tag)
        self.events.append(tag)

    @zc.call
    async def siblings(self):
        return await keys(self.by_customer.find(self.customer))

    @zc.call
    def begin_audit(self):
        return self.audit.start()

    @zc.job
    async def audit(order):
        return await zc.step("count", Order.by_status.count, Status.OPEN)


class Door(zc.StateMachine, durable="found doors"):
    by_state = zc.Index("state")

    def initial(self):
        return self.closed

    def closed(self, event):
        return zc.Keep()


orders = zc.Workers(Order)


class Shop(zc.Supervisor):
    children = [orders]


@pytest.fixture
async def store(node):
    await Shop.start_link()
    return node.store


async def keys(found):
    return [key async for key, _ in found]


async def place(count):
    for day in range(count):
        await orders[f"o{day}"].set(customer="ada", placed=NOON + timedelta(day))


async def test_whoever_has_the_reply_finds_the_change(store):
    assert await Order.by_status.count() == 0
    await orders["a"].set(customer="ada")
    await orders["b"].set(customer="adam")
    await orders["never saved"].set()
    assert await keys(Order.by_customer.find("ada")) == ["a"]
    await orders["a"].set(status=Status.PAID)
    assert await keys(Order.by_status.find(Status.OPEN)) == ["b"]
    assert await keys(Order.by_status.find("paid")) == ["a"]
    await zc.forget("found orders", "a")
    assert await Order.by_status.count() == 1


async def test_a_range_has_its_start_and_neither_its_stop_nor_none(store):
    await place(4)
    await orders["unplaced"].set(customer="ada")
    find = Order.by_customer.find
    assert await keys(find("ada", start=NOON + timedelta(1), stop=NOON + timedelta(3))) == ["o1", "o2"]
    assert await keys(find("ada", stop=NOON + timedelta(2), reverse=True)) == ["o1", "o0"]
    assert await keys(find("ada", start=NOON + timedelta(3), stop=NOON)) == []
    assert await keys(find("ada", None)) == ["unplaced"]
    assert await Order.by_customer.count("ada", start=NOON) == 4


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [1, 3, 4, 6])
async def test_pages_have_each_hit_once_and_the_last_has_no_cursor(store, monkeypatch, reverse, limit):
    monkeypatch.setattr(index_module, "PAGE_HITS", 2)
    await place(6)
    pages, cursor = [], ""
    while cursor is not None:
        assert quote(cursor, safe="") == cursor
        page = Order.by_status.find("open", limit=limit, reverse=reverse, after=cursor)
        pages.append(await keys(page))
        cursor = page.cursor
    wanted = sorted((f"o{day}" for day in range(6)), reverse=reverse)
    assert pages == [wanted[first : first + limit] for first in range(0, 6, limit)]


async def test_a_cursor_hides_its_hit_and_outlasts_it(store):
    await place(3)
    assert await keys(page := Order.by_status.find("open", limit=2)) == ["o0", "o1"]
    assert b"\0\0o1" not in urlsafe_b64decode(page.cursor + "==")
    await orders["o1"].set(status=Status.PAID)
    assert await keys(Order.by_status.find("open", after=page.cursor)) == ["o2"]


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_plain_cursor_must_name_an_entry_and_another_secret_is_refused(store, reverse):
    await place(3)
    _, query = Order.by_status._query(["open"], None, None)

    def page_after(name, secret=None):
        cursor = query.cursors.after((query.range.start, name), secret)
        return keys(Order.by_status.find("open", reverse=reverse, after=cursor))

    pages = [await page_after(name) for name in ("o0", "o1", "o2")]
    assert pages == ([[], ["o0"], ["o1", "o0"]] if reverse else [["o1", "o2"], ["o2"], []])
    for forged in (("a",), ("o11",), ("z",), ("o1", b"of another store")):
        with pytest.raises(zc.UsageError, match="no cursor"):
            await page_after(*forged)


async def test_a_cursor_of_other_values_is_refused(store):
    await place(2)
    await keys(page := Order.by_customer.find("ada", limit=1))
    for cursor in (page.cursor, "nonsense", "é", 5):
        with pytest.raises(zc.UsageError, match="no cursor"):
            Order.by_customer.find("bob", after=cursor)


@pytest.mark.parametrize("bound", [NOON.replace(tzinfo=None), date(2030, 1, 1), "2030-01-01", 5])
async def test_a_bound_of_the_wrong_type_is_an_error(store, bound):
    await place(1)
    with pytest.raises(zc.UsageError, match="does not fit 'placed'"):
        await keys(Order.by_customer.find("ada", start=bound))
    with pytest.raises(zc.UsageError, match="does not fit 'placed'"):
        await Order.by_customer.count("ada", bound)


@pytest.mark.parametrize(
    "arguments", [{"start": "secret"}, {"start": datetime(1987, 1, 1)}, {"after": "secret"}]
)
async def test_errors_have_no_value_of_the_query(store, arguments):
    await place(1)
    with pytest.raises(zc.UsageError) as raised:
        await keys(Order.by_customer.find("ada", **arguments))
    assert "secret" not in str(raised.value) and "1987" not in str(raised.value)


async def test_naive_calls_say_what_to_write(store):
    with pytest.raises(zc.UsageError, match="async for"):
        await Order.by_status.find("open")
    with pytest.raises(zc.UsageError, match="too many"):
        Order.by_status.find("open", start=5)


async def test_long_values_are_found_exactly(store):
    for end in "ab":
        await orders[end].set(customer="x" * 10_000 + end)
    assert await keys(Order.by_customer.find("x" * 10_000 + "b")) == ["b"]


async def test_only_the_entries_that_have_changed_are_written(store, monkeypatch):
    await orders["a"].set(customer="ada")
    written, write = [], store.entry_table.write
    monkeypatch.setattr(store.entry_table, "write", lambda key, new: (written.append([*new]), write(key, new)))
    await orders["a"].set(note="ring twice", customer="ADA".lower())
    await orders["a"].tag("gift\0")
    await orders["a"].set(total=Decimal("10.50"))
    assert written == [["by_status"], ["by_status", "by_total"]]
    (columns,) = store.entry_table.by_server[Key("found orders", "a")]["by_status"].values()
    assert columns.decode() == '{"status":"open","total":10.50,"tags":["gift\ufffd"]}'


async def test_a_value_of_the_wrong_type_is_not_saved(store):
    await orders["a"].set(customer="ada")
    with pytest.raises(zc.ClusterError, match=r"Order\.customer in the index by_customer"):
        await orders["a"].set(customer=5, status=Status.PAID)
    assert await keys(Order.by_status.find("open")) == await keys(Order.by_customer.find("ada")) == ["a"]


async def test_handlers_and_jobs_find_and_a_hit_has_its_log(store):
    await place(2)
    await orders["o0"].tag("gift")
    assert await orders["o0"].siblings() == ["o0", "o1"]
    assert await orders["o0"].audit.result(await orders["o0"].begin_audit()) == 2
    _, state = await anext(Order.by_customer.find("ada"))
    assert [each async for each in state["events"]] == ["gift"]


async def test_a_machine_outside_of_workers_is_found_by_its_state(node):
    await Door.start_link(name="front")
    await zc.sys.get_state("front")
    assert await keys(Door.by_state.find("closed")) == ["front"]


def test_a_store_without_indexes_is_named():
    class Plain(MemoryStore):
        read_index = None

    with pytest.raises(zc.ClusterError, match=r"Order\.by_customer is an Index, and .* has no indexes"):
        zc.run(Shop, store=Plain())
