"""An error that says "did not run" is never given for a call that ran, and no such call is repeated."""

import asyncio
from collections import Counter
from contextlib import suppress
from copy import copy
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.bus.services import ask, started
from tests.support.layouts import both_layouts
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.bus.services.instance import ServiceInstance
from zmqcluster.core import decode
from zmqcluster.otp import erpc
from zmqcluster.support.constants import BUFFER_BYTES_MAX

INVOICE = bytes(100_000)  # not sent in parts
COUNT = 3 * BUFFER_BYTES_MAX // 2 // len(INVOICE)
NESTED_ERRORS = {
    "LinkBusy": zc.LinkBusy("c", "it is slow"),
    "NoMember": zc.NoMember("nobody serves the ledger"),
    "NoProcessError": zc.NoProcessError("ledger"),
    "Overloaded": zc.Overloaded("ledger", 1.0, 9, "it is slow"),
}

runs: Counter[Any] = Counter()


@zc.remote
def invoice(number: int) -> bytes:
    runs[number] += 1
    return INVOICE


async def async_invoice(number: int) -> bytes:
    return invoice(number)


class Office(zc.GenServer):
    @zc.call
    def invoice(self, number: int) -> bytes:
        return invoice(number)

    @zc.call
    def pass_on(self, how: str, error_name: str) -> Any:
        try:
            raise copy(NESTED_ERRORS[error_name])
        except zc.ClusterError as error:
            if how == "raise":
                raise zc.Refusal(error) from None
            zc.caller().fail(error)
        return zc.NoReply()


class Clerk(zc.GenServer, durable="test clerks that pass errors on"):
    total: int = 0

    @zc.call
    async def delegate(self, node: str) -> Any:
        runs["delegate"] += 1
        await erpc.call(node, refuse, zc.caller())
        return zc.NoReply()

    @zc.call
    def where(self) -> str:
        return zc.node().name

    @zc.cast
    def note(self, number: int) -> None:
        runs[number] += 1

    @zc.call
    async def book(self) -> None:
        runs["book"] += 1
        await asyncio.sleep(1)


@zc.remote
def refuse(caller: Any) -> None:
    zc.reply(caller, zc.Refusal(zc.NoProcessError("ledger")))


clerks = zc.Workers(Clerk)


@pytest.fixture
def pool(monkeypatch):
    runs.clear()
    links = SlowLinks(monkeypatch)
    with started("ab", timing=zc.Timing.lan()) as pool:
        links.bytes_per_s["b"] = 50e6
        yield pool


def outcomes_on_b(pool, call, values) -> list[Any]:
    return pool.cluster.run_on("b", lambda: asyncio.gather(*map(call, values), return_exceptions=True))


def fill_connection(peer: str) -> None:
    with suppress(zc.LinkBusy):
        while True:
            zc.send(("nobody", peer), INVOICE)


# --- a full connection


@pytest.mark.parametrize("function", [invoice, async_invoice])
def test_requests_whose_replies_fill_the_connection_all_run_once(pool, function):
    pool.serve("a", function)
    assert pool.ask_at_once("b", range(COUNT)) == [INVOICE] * COUNT
    assert runs == Counter(range(COUNT))


def test_service_begins_no_request_of_a_caller_whose_connection_is_full(pool):
    async def watched_invoice(number: int) -> bytes:
        waiting_bytes.append(connection.buffered_bytes)
        return INVOICE

    waiting_bytes: list[int] = []
    pool.serve("a", watched_invoice)
    pool.cluster.run_ms(100)
    connection = pool.cluster.node("a").scheduler.connection_to(pool.cluster.full_name("b"))
    pool.ask_at_once("b", range(COUNT))
    assert BUFFER_BYTES_MAX - len(INVOICE) < max(waiting_bytes) <= BUFFER_BYTES_MAX


def test_exactly_the_calls_that_did_not_run_get_link_busy(pool):
    office = pool.cluster.run_on("a", Office.start)
    outcomes = outcomes_on_b(pool, office.invoice, range(COUNT))
    assert {type(each) for each in outcomes} == {bytes, zc.LinkBusy}
    assert runs == Counter(number for number, each in enumerate(outcomes) if each == INVOICE)


def test_remote_functions_whose_results_fill_the_connection_return_them(pool):
    server = pool.cluster.full_name("a")
    assert outcomes_on_b(pool, lambda number: erpc.call(server, invoice, number), range(COUNT)) == [INVOICE] * COUNT


def test_request_whose_reply_its_server_has_dropped_is_not_repeated(pool, monkeypatch):
    class Dropping(ServiceInstance):
        def handle_call(self, request, caller):
            pool.runs[decode(request[0])] += 1
            caller.fail(zc.UnsendableReply(zc.self(), "the connection to the caller is full"))
            return zc.NoReply()

    monkeypatch.setattr("zmqcluster.bus.services.start.ServiceInstance", Dropping)
    pool.serve("a")
    with pytest.raises(zc.RemoteError, match=r"UnsendableReply.*handled the request"):
        pool.ask("b", 7)
    assert pool.runs == {7: 1}


# --- workers


@pytest.fixture
def key(pool) -> str:
    """The key of a clerk that runs on ``a``."""

    async def host() -> None:
        await zc.Supervisor.start_link([clerks])
        await zc.forever()

    async def find() -> str:
        nodes = {await clerks[key].where(): key for key in "stuvwxyz"}
        return nodes[pool.cluster.full_name("a")]

    for name in "ab":
        pool.cluster.spawn(name, host)
    pool.cluster.run_ms(3_000)
    return pool.cluster.run_on("b", find)


@both_layouts
def test_cast_runs_once_although_the_connection_of_its_receipt_is_full(pool, key):
    pool.cluster.run_on("b", lambda: clerks[key].note(1))
    pool.cluster.at("a", lambda: fill_connection(pool.cluster.full_name("b")))
    pool.cluster.run_ms(3_000)
    assert runs == {1: 1}


@both_layouts
def test_refused_retry_does_not_deny_that_the_first_try_may_have_run(pool, key, monkeypatch):
    async def refuse_retry(retries, place):
        raise zc.LinkBusy(place, "it has no room for a reply")

    async def book() -> None:
        booking = asyncio.ensure_future(clerks[key].book.within(30).once("booking")())
        await asyncio.sleep(0.5)
        monkeypatch.setattr("zmqcluster.durable.workers.call.CallRetries._send_to", refuse_retry)
        zc.node().disconnect(pool.cluster.full_name("a"))
        await booking

    with pytest.raises(zc.NoConnectionError):
        pool.cluster.run_on("b", book)
    assert runs == {"book": 1}


# --- the errors of nested calls


@both_layouts
@pytest.mark.parametrize("node", "ab")
def test_worker_whose_call_is_refused_with_no_process_is_not_called_again(pool, key, node):
    with pytest.raises(zc.NoProcessError, match="ledger"):
        pool.cluster.run_on("b", lambda: clerks[key].delegate(pool.cluster.full_name(node)))
    assert runs == {"delegate": 1}


@pytest.mark.parametrize("caller", "ab")
@pytest.mark.parametrize("how", ["raise", "fail"])
def test_error_that_is_passed_on_is_about_the_inner_call(pool, how, caller):
    office = pool.cluster.run_on("a", Office.start)
    with pytest.raises(zc.NoProcessError, match="ledger"):
        pool.cluster.run_on(caller, lambda: office.pass_on(how, "NoProcessError"))
    with pytest.raises(zc.CallTimeout, match="ledger") as raised:
        pool.cluster.run_on(caller, lambda: office.pass_on(how, "Overloaded"))
    assert type(raised.value) is zc.CallTimeout


@pytest.mark.parametrize("error", NESTED_ERRORS.values(), ids=list(NESTED_ERRORS))
def test_served_function_that_raises_such_an_error_is_not_called_again(pool, error):
    async def pay() -> None:
        runs["pay"] += 1
        raise copy(error)

    for name in "ab":
        pool.serve(name, pay)
    with pytest.raises(zc.RemoteError) as raised:
        pool.cluster.run_on("b", lambda: ask(pool.services["b"]))
    assert type(raised.value.error) is type(error)
    assert runs == {"pay": 1}
