"""Services of a Bus: arguments, errors, the choice of a member, bounds, and stops."""

from __future__ import annotations

import asyncio
import threading
from dataclasses import dataclass
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.bus.services import ask, started
from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.services import instance as service_instance
from zmqcluster.bus.services.servers import Services
from zmqcluster.bus.services.start import serve


@dataclass
class Order:
    count: int


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


ERRORS = [SystemExit, KeyboardInterrupt, asyncio.CancelledError, GeneratorExit, Unprintable, zc.NoProcessError]


def fragile(number: int):
    if number < len(ERRORS):
        raise ERRORS[number]("\ud800" * 100_000)
    return {10: threading.Lock(), 11: "fine"}[number]


async def async_fragile(number: int):
    return fragile(number)


@pytest.fixture
def pool():
    with started() as pool:
        yield pool


def test_arguments_are_decoded_by_their_annotations(pool):
    def kinds(bound, order: Order, plain, unknown: Missing, *more: Order):  # noqa: F821
        return [type(each).__name__ for each in (order, plain, unknown, *more)]

    pool.serve("a", partial(kinds, None))
    assert pool.ask("b", *[{"count": 1}] * 4) == ["Order", "dict", "dict", "Order"]


@pytest.mark.parametrize("caller", "ab")
@pytest.mark.parametrize("function", [fragile, async_fragile, lambda number: async_fragile(number + 0)])
def test_no_request_ends_a_service(pool, function, caller):
    pool.serve("a", function)
    errors = pool.ask_at_once(caller, range(len(ERRORS)))
    assert [error.kind for error in errors] == [kind.__name__ for kind in ERRORS]
    for arguments in [(), (1, 2), ("one",), (10,)]:
        with pytest.raises(zc.RemoteError):
            pool.ask(caller, *arguments)
    with pytest.raises(zc.RemoteError, match="argument 1"):
        pool.cluster.run_on(caller, lambda: pool.services[caller].caller.request("work", (b"\xc1",), 1))
    assert pool.ask(caller, 11) == "fine"


def test_a_request_waits_for_a_first_server(pool):
    with pytest.raises(zc.NoMember, match="work"):
        pool.ask("b", 1)
    pool.keep_asking("b", timeout_s=None)
    pool.cluster.run_ms(3_000)
    pool.serve("a")
    pool.cluster.run_ms(200)
    assert 0 in pool.answers


def test_a_new_server_wakes_the_requests_that_wait_for_it(pool):
    pool.cluster.spawn("b", lambda: ask(pool.services["b"], 7, timeout_s=None))
    pool.cluster.run_ms(2_100)
    searches_count, _ = pool.services["b"].caller.requests.totals()
    assert searches_count < 8
    pool.serve("a")
    pool.cluster.run_ms(100)
    assert pool.runs == {7: 1}


def test_plain_functions_run_in_as_many_threads_as_allowed(pool):
    both = threading.Barrier(2)

    def meet(_):
        both.wait(30)
        return threading.get_ident()

    pool.serve("a", meet, concurrency=2)
    threads = set(pool.ask_at_once("b", range(4)))
    assert [type(each) for each in threads] == [int, int]


def test_equal_members_get_equal_shares(pool):
    for name in "abc":
        pool.serve(name)
    pool.cluster.run_ms(100)
    for number in range(30):
        pool.ask("a", number)
    assert list(pool.shares.values()) == [10] * 3
    pool.ask_at_once("a", range(90))
    assert list(pool.shares.values()) == pytest.approx([40] * 3, abs=2)


@pytest.mark.parametrize("work_s", [0.5, 1_000])
def test_a_slow_member_does_not_collect_the_sequential_callers(pool, work_s):
    pool.serve("a")
    pool.serve("b", work_s=work_s)
    for _ in range(8):
        pool.keep_asking("c")
        pool.cluster.run_ms(100)
    pool.cluster.run_ms(6_000)
    assert pool.shares["a"] > 280 and 0 < pool.shares["b"] < 15
    assert len(pool.errors) <= 1


def keep_asking_at_once(pool, name, callers_count):
    """Unlike those of ``keep_asking``, these callers share one Bus. Return the errors that they get."""
    errors = []

    async def caller():
        while True:
            try:
                await ask(pool.services[name], 0)
            except zc.ClusterError as error:
                errors.append(error)

    for _ in range(callers_count):
        pool.cluster.spawn(name, caller)
    return errors


def test_concurrent_requests_share_their_probes(pool, monkeypatch):
    probes = []

    class Counting(service_instance.ServiceInstance):
        def handle_call(self, request, caller):
            if request == "load":
                probes.append(self)
            return super().handle_call(request, caller)

    monkeypatch.setattr("zmqcluster.bus.services.start.ServiceInstance", Counting)
    for name in "ab":
        pool.serve(name, work_s=0, concurrency=100)
    pool.cluster.run_ms(100)
    errors = keep_asking_at_once(pool, "c", 50)
    pool.cluster.run_ms(100)
    assert not errors
    assert pool.shares["a"] == pytest.approx(pool.shares["b"], rel=0.2)
    assert 0 < len(probes) < pool.shares.total() / 20


def test_older_backlog_gets_most_of_a_new_member(pool):
    """Later quick requests get only the room that arises while an offer to the older caller is on its way."""
    pool.serve("a", work_s=0.002)
    pool.ask("c", 2)
    for _ in range(300):
        pool.cluster.spawn("a", lambda: ask(pool.services["a"], 1))
    pool.cluster.run_ms(10)
    pool.serve("b", work_s=0.002)
    pool.cluster.run_ms(150)  # until a has noticed b
    keep_asking_at_once(pool, "c", 8)
    pool.cluster.eventually(lambda: pool.runs[1] == 300, 300, step_ms=5)
    assert pool.runs[0] < pool.shares["b"] / 3


def test_a_member_that_hangs_gets_only_its_share_of_concurrent_requests(pool):
    for name in "ab":
        pool.serve(name, work_s=0.001, concurrency=100)
    pool.cluster.run_ms(100)
    keep_asking_at_once(pool, "c", 20)
    pool.cluster.run_ms(50)
    pool.cluster.block("b")
    pool.shares.clear()
    pool.cluster.run_ms(200)
    assert pool.shares["a"] > 200
    pool.cluster.block("a")
    pool.cluster.resume("b")
    pool.cluster.run_ms(1)
    assert pool.shares["b"] <= 10


def test_a_member_that_hangs_does_not_collect_quick_sequential_callers(pool):
    async def hang_once(number):
        pool.shares["b"] += 1
        if pool.shares["b"] == 20:
            await asyncio.sleep(1_000)
        return number

    pool.serve("a", work_s=0)
    pool.serve("b", hang_once)
    pool.cluster.run_ms(100)
    for _ in range(6):
        pool.keep_asking("c", timeout_s=0.3)
    pool.cluster.run_ms(500)
    assert 1 <= len(pool.errors) <= 4


def test_a_member_whose_loop_is_blocked_gets_nothing(pool):
    for name in "abc":
        pool.serve(name)
    pool.cluster.run_ms(100)
    pool.cluster.block("b")
    assert [pool.ask("c", number, timeout_s=0.1) for number in range(10)] == list(range(10))
    pool.cluster.resume("b")
    pool.cluster.run_ms(100)
    assert not pool.shares["b"]


@pytest.mark.parametrize("caller", "ab")
@pytest.mark.parametrize(("bound", "value"), [("WAITING_MAX", 2), ("WAITING_BYTES_MAX", 90)])
def test_waiting_requests_are_bounded_and_expire(pool, monkeypatch, caller, bound, value):
    monkeypatch.setattr(service_instance, bound, value)
    pool.serve("a", work_s=3)
    errors = pool.ask_at_once(caller, range(5), timeout_s=1)
    assert sorted(type(error).__name__ for error in errors) == ["CallTimeout"] * 3 + ["Overloaded"] * 2
    pool.cluster.run_ms(100)
    assert pool.ask(caller, 9, timeout_s=6) == 9
    assert pool.runs.total() == 2


def test_a_stop_that_reaches_its_limit_passes_on_what_has_not_begun(pool):
    server = pool.serve("a", work_s=1_000)
    for _ in range(2):
        pool.keep_asking("c", timeout_s=None)
    pool.cluster.run_ms(200)
    pool.serve("b")
    pool.cluster.run_on("a", server.stop, 60_000)
    pool.cluster.run_ms(200)
    assert [type(error) for error in pool.errors] == [zc.ServerExited]
    assert pool.runs[0] == pool.runs[1] == 1


def test_a_function_may_stop_its_own_server(pool):
    async def last():
        await server.stop()
        return "bye"

    server = pool.serve("a", last)
    assert pool.ask("b") == "bye"
    with pytest.raises(zc.NoMember):
        pool.ask("b")


@pytest.mark.parametrize("seed", range(8))
def test_a_caller_that_has_the_last_reply_of_a_server_that_stopped_itself_knows_of_the_stop(seed):
    async def last():
        await service.stop()
        return "bye"

    with started(seed=seed) as pool:
        bus = pool.cluster.run_on("a", lambda: zc.AsyncBus("shop").__aenter__())
        service = pool.cluster.run_on("a", lambda: bus.serve("work", last))
        assert pool.ask("b") == "bye"
        with pytest.raises(zc.NoMember):
            pool.ask("b")


async def test_buses_share_a_nameless_node_and_leave_no_leak(node):
    first, second = Services("shop"), Services("shop")
    await asyncio.gather(serve(first, "work", lambda: 1), serve(second, "work", lambda: 2))
    assert {await ask(first), await ask(first)} == {1, 2}
    await first.close()
    assert {await ask(second), await ask(second)} == {2}
    await second.close()
    with pytest.raises(zc.UsageError, match="closed"):
        await serve(second, "work", max)


async def test_first_request_and_server_during_the_close_are_refused(node):
    endpoint = Endpoint("shop")
    await endpoint.close_services(1.0)
    assert endpoint.services is None
    with pytest.raises(zc.UsageError, match="closed; the request to 'work' did not run"):
        await ask(endpoint.start_services(Services), timeout_s=None)
    with pytest.raises(zc.UsageError, match="closed, so it cannot serve"):
        await serve(endpoint.start_services(Services), "work", max)
    await endpoint.close()


@pytest.mark.parametrize("turns", range(8))
async def test_a_cancelled_serve_leaves_nothing(node, turns):
    services = Services("shop")
    cancelled = asyncio.create_task(serve(services, "other", max))
    serving = asyncio.create_task(serve(services, "work", max))
    for _ in range(turns):
        await asyncio.sleep(0)
    cancelled.cancel()
    await serving
    assert await ask(services, 1, 2) == 2
    await services.close()


def test_own_requests_do_not_prolong_the_stop_of_the_only_server(pool):
    pool.serve("a")
    for _ in range(3):
        pool.keep_asking("a")
    pool.cluster.run_ms(200)
    began_s = pool.cluster.loop.time()
    pool.cluster.stop("a")
    assert pool.cluster.loop.time() - began_s < 1


def test_requests_of_a_frozen_caller_pause_while_its_results_wait(pool):
    async def large(number):
        pool.runs[number] += 1
        await asyncio.sleep(0.01)
        return bytes(8 * 2**20)

    async def fetch(number):
        pool.answers[number] = len(await ask(pool.services["b"], number, timeout_s=60))

    pool.serve("a", large, concurrency=2)
    for number in range(24):
        pool.cluster.spawn("b", fetch, number)
    pool.cluster.eventually(lambda: pool.runs, 1_000, step_ms=5)
    pool.cluster.block("b")
    pool.cluster.run_ms(500)
    assert len(pool.runs) == 20 + 2  # 160 MiB, and the requests that had begun by then
    pool.cluster.resume("b")
    pool.cluster.eventually(lambda: len(pool.answers) == 24, 30_000)
    assert pool.runs.total() == 24
