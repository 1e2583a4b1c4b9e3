"""``bus.proxy``: its arguments, its results and streams, its errors, and the types of plain requests."""

import asyncio
import copy
import inspect
import pickle
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Generator, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

import zmqcluster as zc
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error
from zmqcluster.native import declared_errors

if TYPE_CHECKING:
    from fractions import Fraction as OnlyForCheckers


@dataclass
class Quote:
    item: str
    total: Decimal


class UnknownItem(Exception):
    def __init__(self, item: str) -> None:
        super().__init__(f"we have no {item}")
        self.item = item


class Discontinued(UnknownItem):
    pass


class Negative(ValueError):
    pass


def price(item: str, *, count: int = 1) -> Quote:
    raise NotImplementedError


def price_of(item: str, *, count: int = 10):
    return {"item": item, "total": str(2 * count)}


@pytest.fixture
def bus(node):
    with zc.Bus("shop") as bus:
        yield bus


# --- arguments and results


def test_keywords_arrive_and_the_result_has_the_type_of_the_contract(bus):
    bus.serve("price", price_of)
    quote = bus.proxy("price", price)
    assert quote("bolt", count=3) == quote(count=3, item="bolt") == Quote("bolt", Decimal(6))
    assert quote("bolt") == Quote("bolt", Decimal(20))  # the service's default


def test_the_service_converts_each_kind_of_parameter(bus):
    def kinds(first: Decimal, /, second: Decimal, *more: Decimal, third: Decimal, **others: Quote):
        return [first, second, more, third, others]

    bus.serve("kinds", kinds)
    call = bus.proxy("kinds", lambda *arguments, **keywords: None)
    quote = {"item": "nut", "total": 1}
    expected = {"first": Quote("nut", Decimal(1)), "self": Quote("nut", Decimal(1))}
    assert call("1", "2", "3", third="4", first=quote, self=quote) == [1, 2, (3,), 4, expected]
    with pytest.raises(zc.RemoteError, match="argument 'third' of the service 'kinds'"):
        call(1, 2, third=[])
    with pytest.raises(zc.RemoteError, match=r"takes \(first, second, \*more, third=, \*\*others\), and got 2 arg"):
        call(1, second=2)


@pytest.mark.parametrize(
    ("arguments", "keywords", "text"),
    [
        ((), {}, "missing a required argument: 'item'"),
        (("bolt", 3), {}, "too many positional arguments"),
        (("bolt",), {"amount": 3}, "unexpected keyword argument 'amount'"),
        (("bolt",), {"item": "nut"}, "multiple values for argument 'item'"),
        ((7,), {}, r"argument 1 \(item\) of the service 'price': value must be str, not int"),
        (("bolt",), {"count": "3"}, "argument 'count' of the service 'price': value must be int, not str"),
    ],
)
def test_a_wrong_call_raises_before_it_is_sent(bus, arguments, keywords, text):
    calls = []
    bus.serve("price", lambda *arguments, **keywords: calls.append(arguments))
    quote = bus.proxy("price", price)
    for _ in range(2):
        with pytest.raises(TypeError, match=text):
            quote(*arguments, **keywords)
    assert calls == []


def test_the_check_accepts_what_the_service_converts_and_looks_into_fields(bus):
    def total(quotes: list[Quote], rate: float) -> Decimal:
        return sum(each.total for each in quotes)

    bus.serve("total", total)
    call = bus.proxy("total", total)
    assert call([Quote("a", Decimal(1)), {"item": "b", "total": "2"}, Quote("c", 3)], 1) == 6
    with pytest.raises(TypeError, match=r"value\[0\].item must be str"):
        call([Quote(1, Decimal(1))], 1.0)
    with pytest.raises(zc.EncodeError):
        call([object()], 1.0)


def test_a_keyword_that_a_partial_has_bound_needs_no_usable_annotation(bus, caplog):
    def look_up(item: str, connection: asyncio.Lock) -> str:
        return item

    function = partial(look_up, connection=asyncio.Lock())
    bus.serve("look up", function)
    assert bus.proxy("look up", function)(item="bolt") == "bolt"
    assert caplog.messages == []


def test_a_result_that_does_not_fit_names_the_service(bus):
    bus.serve("price", lambda item: {"item": item})
    with pytest.raises(zc.DecodeError, match=r"the result of the service 'price' does not fit its contract.*total"):
        bus.proxy("price", price)("bolt")


def unknown_result() -> list[OnlyForCheckers]: ...
def unsendable_result() -> asyncio.Lock: ...


@pytest.mark.parametrize(
    ("arguments", "options", "text"),
    [
        (("", price), {}, "name"),
        (("price", None), {}, "takes a function"),
        (("price", Quote), {}, "takes a function"),
        (("price", price), {"timeout_s": -1}, "timeout"),
        (("price", price), {"raises": [KeyError]}, "raises="),
        (("price", unknown_result), {}, "'OnlyForCheckers' is not defined"),
        (("price", unsendable_result), {}, "Lock cannot be sent"),
    ],
)
def test_a_bad_proxy_is_refused(bus, arguments, options, text):
    with pytest.raises(zc.ConfigError, match=text):
        bus.proxy(*arguments, **options)


def test_a_proxy_looks_like_its_contract_and_starts_nothing():
    blocking, awaited = zc.Bus("shop"), zc.AsyncBus("shop")

    class Client:
        quote = blocking.proxy("price", price)

    assert inspect.signature(Client().quote) == inspect.signature(price)
    assert Client.quote.__name__ == "price"
    assert inspect.iscoroutinefunction(awaited.proxy("price", price))
    assert not inspect.iscoroutinefunction(Client.quote)
    assert blocking._lifetime.current is None and awaited._lifetime.current is None


async def async_price(item: str, *, count: int = 1) -> Quote: ...
def awaitable_price(item: str, *, count: int = 1) -> Awaitable[Quote]: ...
def price_as_text(item: "str", *, count: "int" = 1) -> "Quote | None": ...  # noqa: UP037


@pytest.mark.parametrize("contract", [price, async_price, awaitable_price, price_as_text])
async def test_any_kind_of_contract_is_awaited_with_an_async_bus(node, contract):
    async def answer(item, count):
        return price_of(item, count=count)

    async with zc.AsyncBus("shop") as bus:
        await bus.serve("price", answer)
        quote = bus.proxy("price", contract)
        assert await asyncio.gather(quote("nut", count=1), quote("nut", count=2)) == [Quote("nut", 2), Quote("nut", 4)]


async def test_a_surplus_await_is_refused_before_the_request(node):
    with pytest.raises(zc.UsageError, match="without await"):
        await zc.Bus("shop").proxy("price", price)("bolt")


# --- streams


def quotes_of(item: str, *, count: int = 2):
    for number in range(count):
        yield {"item": item, "total": number}


def iterator(item: str, *, count: int = 1) -> Iterator[Quote]: ...
def generator(item: str, *, count: int = 1) -> Generator[Quote, None, int]: ...
def async_generator(item: str, *, count: int = 1) -> AsyncGenerator[Quote]: ...
async def async_iterator(item: str, *, count: int = 1) -> AsyncIterator[Quote]: ...
def iterable(item: str, *, count: int = 1) -> Iterable[Quote]:
    yield from ()


STREAMS = [iterator, generator, async_generator, async_iterator, iterable]


@pytest.mark.parametrize("contract", STREAMS)
def test_a_stream_has_keywords_and_typed_items(bus, contract):
    bus.serve("quotes", quotes_of)
    with bus.proxy("quotes", contract)("nut", count=3) as quotes:
        assert list(quotes) == [Quote("nut", Decimal(each)) for each in range(3)]


@pytest.mark.parametrize("contract", STREAMS)
async def test_a_stream_of_an_async_bus(node, contract):
    async with zc.AsyncBus("shop") as bus:
        await bus.serve("quotes", quotes_of)
        async with bus.proxy("quotes", contract)(item="nut") as quotes:
            assert [each async for each in quotes] == [Quote("nut", 0), Quote("nut", 1)]


def test_a_stream_checks_its_arguments_and_its_items(bus):
    bus.serve("quotes", quotes_of)

    def texts(item: str, size: int = 0) -> Iterator[str]: ...

    stream = bus.proxy("quotes", texts)
    with pytest.raises(TypeError, match="must be str"):
        stream(1)
    with pytest.raises(zc.RemoteError, match="unexpected keyword argument 'size'"), stream("nut", size=1):
        pass
    with stream("nut") as items, pytest.raises(zc.DecodeError, match="an item of the service 'quotes'"):
        next(items)


# --- errors


class SoldOut(StopIteration, StopAsyncIteration):
    pass


async def test_an_expected_error_is_never_taken_for_the_end_of_a_stream(node):
    def items() -> Iterator[int]:
        yield 1
        raise zc.Refusal(SoldOut())

    async with zc.AsyncBus("shop") as bus:
        await bus.serve("items", items)
        async with bus.proxy("items", items, raises=SoldOut)() as stream:
            assert await anext(stream) == 1
            with pytest.raises(zc.RemoteError, match="SoldOut"):
                await anext(stream, None)


def fail(how):
    raise {
        "declared": UnknownItem("gold"),
        "subclass": Discontinued("tin"),
        "builtin": KeyError("gold"),
        "refusal": zc.Refusal(UnknownItem("gold")),
        "refusal of a builtin": zc.Refusal(ValueError("too many")),
        "refusal of a subclass": zc.Refusal(Negative("below zero")),
        "own": zc.ConfigError("bad"),
        "nested": zc.Overloaded("another service", 1, 5, "its queue is full"),
        "bug": OSError("disk"),
    }[how]


def fail_later(how):
    yield "first"
    fail(how)


def error_of(bus, function, how, raises):
    bus.serve("fail", function, raises=(UnknownItem, KeyError, zc.ClusterError))
    with pytest.raises(Exception) as raised:
        result = bus.proxy("fail", function, raises=raises)(how=how)
        with result as items:
            assert next(items) == "first"
            next(items)
    return raised.value


in_request_and_stream = pytest.mark.parametrize("function", [fail, fail_later])


@in_request_and_stream
@pytest.mark.parametrize(("how", "cls", "item"), [("declared", UnknownItem, "gold"), ("subclass", Discontinued, "tin")])
def test_an_error_that_both_declare_arrives_as_itself(bus, caplog, function, how, cls, item):
    error = error_of(bus, function, how, UnknownItem)
    assert (type(error), str(error), error.item) == (cls, f"we have no {item}", item)
    assert caplog.messages == []


@in_request_and_stream
@pytest.mark.parametrize(
    ("how", "raises", "cls", "kind", "text"),
    [
        ("declared", (), zc.RemoteError, "UnknownItem", "we have no gold"),
        ("builtin", (), KeyError, "KeyError", "'gold'"),
        ("refusal", (), zc.RemoteError, "UnknownItem", "we have no gold"),
        ("refusal", UnknownItem, UnknownItem, "UnknownItem", "we have no gold"),
        ("refusal of a builtin", (), ValueError, "ValueError", "too many"),
        ("refusal of a subclass", (), ValueError, "Negative", "below zero"),
    ],
)
def test_any_other_refusal_is_also_a_remote_error(bus, caplog, function, how, raises, cls, kind, text):
    raised = error_of(bus, function, how, raises)
    saved_by_a_job = decode_error(encode_error(raised, Shop))
    for error in (raised, copy.copy(raised), pickle.loads(pickle.dumps(raised)), saved_by_a_job):
        assert isinstance(error, cls) and isinstance(error, zc.RemoteError) and isinstance(error, zc.CallRefused)
        assert isinstance(error, UnknownItem) == (cls is UnknownItem)  # although ``serve`` has declared the class
        assert (error.kind, error.text, error.function, error.error) == (kind, text, "fail", None)
        assert str(error).endswith(text)
    assert caplog.messages == []


@in_request_and_stream
def test_an_error_that_only_the_caller_declares_is_a_logged_failure(bus, caplog, function):
    error = error_of(bus, function, "bug", OSError)
    assert type(error) is zc.RemoteError and error.kind == "OSError"
    assert "OSError" in caplog.text


@pytest.mark.parametrize(
    ("how", "raises", "cls"),
    [("own", zc.ConfigError, zc.ConfigError), ("own", (), zc.RemoteError), ("nested", zc.Overloaded, zc.RemoteError)],
)
def test_an_error_of_the_package_is_not_taken_for_the_outcome_of_the_request(bus, caplog, how, raises, cls):
    assert type(error_of(bus, fail, how, raises)) is cls
    assert caplog.messages == []


def test_plain_requests_get_a_refusal_as_a_remote_error(bus):
    bus.serve("fail", fail, raises=UnknownItem)
    bus.proxy("fail", fail, raises=UnknownItem)
    with pytest.raises(zc.RemoteError, match=r"(?s)raised UnknownItem: we have no gold.*To get UnknownItem itself"):
        bus.request("fail", "declared")
    (reply,) = bus.request_all("fail", "refusal of a builtin")
    assert isinstance(reply.error, ValueError) and isinstance(reply.error, zc.RemoteError)


def test_a_declared_base_does_not_hide_an_argument_or_result_that_does_not_fit(bus, caplog, monkeypatch):
    def double(number: int):
        return object()

    monkeypatch.setattr(declared_errors, "_declared", {})  # or every error would count as declared in later tests
    bus.serve("double", double, raises=Exception)
    for argument, kind in [("1", "DecodeError"), (1, "EncodeError")]:
        with pytest.raises(zc.RemoteError, match=kind):
            bus.proxy("double", lambda number: None, raises=Exception)(argument)
        assert kind in caplog.text


# --- methods of servers


class Shop(zc.GenServer):
    @zc.call(raises=UnknownItem)
    def price(self, item: str, *, count: int = 10) -> Quote:
        if item != "bolt":
            fail(item)
        return Quote(item, Decimal(2 * count))

    @zc.call
    def later(self) -> zc.NoReply:
        zc.reply(zc.caller(), 7)
        return zc.NoReply()

    @zc.stream(raises=UnknownItem)
    async def quotes(self, item: str, *, count: int = 2) -> AsyncIterator[Quote]:
        for number in range(count):
            yield Quote(item, Decimal(number))
        if item != "bolt":
            fail(item)


class DurableShop(Shop, durable="proxy.shop"):
    sold_count: int = 0


@asynccontextmanager
async def shop_and_bus(kind):
    workers = zc.Workers(DurableShop)
    started = await (Shop.start() if kind == "server" else zc.Supervisor.start([workers]))
    async with zc.AsyncBus("shop") as bus:
        yield started if kind == "server" else workers["main"], bus
    await zc.stop(started)


of_server_and_worker = pytest.mark.parametrize("kind", ["server", "worker"])


@of_server_and_worker
async def test_a_method_takes_keywords_and_is_its_own_contract(node, caplog, kind):
    async with shop_and_bus(kind) as (shop, bus):
        for name in ("price", "later", "quotes"):
            await bus.serve(name, getattr(shop, name))
        for contract in (price, Shop.price, shop.price):
            quote = bus.proxy("price", contract)
            quotes = await asyncio.gather(quote("bolt", count=3), quote(item="bolt"))
            assert quotes == [Quote("bolt", 6), Quote("bolt", 20)]
            with pytest.raises(TypeError, match="must be int"):
                quote("bolt", count="3")
        for contract in (iterator, Shop.quotes, shop.quotes):
            async with bus.proxy("quotes", contract)("bolt", count=1) as quotes:
                assert [each async for each in quotes] == [Quote("bolt", 0)]
        assert await bus.proxy("later", Shop.later)() == 7
        with pytest.raises(zc.ConfigError, match=r"@zc.call\(raises=...\)"):
            await bus.serve("price", shop.price, raises=KeyError)
    assert caplog.messages == []


@of_server_and_worker
@pytest.mark.parametrize(("how", "cls"), [("declared", UnknownItem), ("refusal of a builtin", ValueError)])
async def test_the_refusals_of_a_method_reach_the_caller(node, caplog, kind, how, cls):
    async with shop_and_bus(kind) as (shop, bus):
        await bus.serve("price", shop.price)
        await bus.serve("quotes", shop.quotes)
        with pytest.raises(cls):
            await bus.proxy("price", price, raises=UnknownItem)(how, count=1)
        with pytest.raises(cls):
            async with bus.proxy("quotes", iterator, raises=UnknownItem)(how, count=0) as quotes:
                await anext(quotes)
        with pytest.raises(zc.RemoteError) as raised:
            await bus.request("price", how)
        assert raised.value.kind == cls.__name__
    assert caplog.messages == []


@of_server_and_worker
async def test_a_keyword_that_a_method_lacks_is_a_failure_that_does_not_crash_it(node, caplog, kind):
    async with shop_and_bus(kind) as (shop, bus):
        await bus.serve("price", shop.price)
        quote = bus.proxy("price", lambda item, **keywords: None)
        with pytest.raises(zc.RemoteError, match="unexpected keyword argument 'amount'"):
            await quote("bolt", amount=1)
        assert await quote("bolt", count=1) == Quote("bolt", 2)
    assert len(caplog.messages) == 1


# --- the types of a plain request, which must not depend on where the service runs


def new_class(name, **fields):
    """Declarations last as long as the OS process, so each test has classes of its own."""
    return make_dataclass(name, list(fields.items()), module=__name__)


def results_of(bus, value):
    def items():
        yield value

    services = [bus.serve("one", lambda: value), bus.serve("items", items)]
    with bus.stream("items") as stream:
        results = [bus.request("one"), bus.request_all("one")[0].value, bus.proxy("one", lambda: None)(), *stream]
    for service in services:
        service.stop()
    return results


def test_a_class_that_only_a_service_has_sent_arrives_in_its_plain_form(bus):
    token = new_class("SentToken", text=str, kind=Any)
    kind = Enum("SentKind", ["WORD"], module=__name__)
    assert results_of(bus, token("a", None)) == [{"text": "a", "kind": None}] * 4
    assert results_of(bus, [token("a", kind.WORD)]) == [[{"text": "a", "kind": "WORD"}]] * 4
    assert results_of(bus, (bytearray(b"a"), 1j)) == [(bytearray(b"a"), 1j)] * 4


def test_the_annotation_of_a_service_declares_nothing_for_callers(bus):
    line = new_class("AnnotatedLine", count=int)
    order = new_class("AnnotatedOrder", line=line)

    def echo(value: order):
        assert type(value.line) is line
        return value

    bus.serve("echo", echo)
    assert bus.request("echo", {"line": {"count": 1}}) == {"line": {"count": 1}}


@pytest.mark.parametrize("how", ["message", "subscribe", "publish", "argument", "contract"])
def test_a_class_that_the_caller_declares_arrives_as_itself(bus, how):
    token = new_class(f"TokenOf{how.title()}", text=str)
    assert results_of(bus, token("a")) == [{"text": "a"}] * 4

    def contract() -> list[token]: ...

    bus.serve("ignore", lambda value: None)
    {
        "message": lambda: zc.message(token),
        "subscribe": lambda: bus.on("tokens", print, token).stop(),
        "publish": lambda: bus.publish("tokens", token("b")),
        "argument": lambda: bus.request("ignore", token("b")),
        "contract": lambda: bus.proxy("tokens", contract),
    }[how]()
    assert results_of(bus, token("a")) == [token("a")] * 4
