"""A request that has not begun goes to the first server that is free."""

import asyncio
import heapq
import random
from statistics import mean, quantiles

import pytest

import zmqcluster as zc
from tests.support.bus.services import ask, started
from zmqcluster.bus.services import caller, instance
from zmqcluster.bus.services.instance import WAITING_BYTES_MAX, WAITING_MAX
from zmqcluster.network.node_identity import capabilities_of
from zmqcluster.testing import Conditions

FOR_EVER_S = 1_000


class Shop:
    """Numbered requests that say how long they take. The servers are a, b and c, and the callers x and y."""

    def __init__(self, pool):
        self.pool = pool
        self.cluster = pool.cluster
        self.servers = {}
        self.asked_count = 0
        self.waits_s = {}  # by number, in the order in which they have begun
        self.outcomes = {}

    def serve(self, names):
        async def work(number, asked_s, work_s):
            assert number not in self.waits_s
            self.waits_s[number] = self.cluster.loop.time() - asked_s
            await asyncio.sleep(work_s)
            return "done"

        for name in names:
            self.servers[name] = self.pool.serve(name, work)
        self.cluster.run_ms(100)

    def ask(self, name, work_s, *, then_ms=10, timeout_s=None, patience_s=None):
        number = self.asked_count
        self.asked_count += 1

        async def request():
            arguments = (number, self.cluster.loop.time(), work_s)
            try:
                async with asyncio.timeout(patience_s):
                    self.outcomes[number] = await ask(self.pool.services[name], *arguments, timeout_s=timeout_s)
            except (zc.ClusterError, TimeoutError) as error:
                self.outcomes[number] = type(error).__name__

        self.cluster.spawn(name, request)
        if then_ms:
            self.cluster.run_ms(then_ms)
        return number

    def occupy(self, **seconds):
        """Start these servers, each with one request of c."""
        for name, work_s in seconds.items():
            self.serve(name)
            self.ask("c", work_s, then_ms=100)

    def outcomes_after(self, duration_ms, numbers):
        self.cluster.run_ms(duration_ms)
        return [self.outcomes.get(number) for number in numbers]

    def waiting_count(self):
        return sum(server.instance().waiting_count() for server in self.servers.values())


@pytest.fixture
def shop():
    with started("abcx", clients=["y"], conditions=Conditions(latency_ms=(0.1, 0.3))) as pool:
        shop = Shop(pool)
        for name in "cxy":  # the first request of a node looks for the servers
            shop.ask(name, 0, timeout_s=0.05, then_ms=100)
        yield shop


@pytest.mark.parametrize("fault", [None, "block", "crash"])
def test_hung_server_collects_no_requests(shop, fault):
    shop.occupy(a=FOR_EVER_S, b=1)
    numbers = [shop.ask(name, 0.05) for name in "xybx"]
    if fault:
        getattr(shop.cluster, fault)("a")
    numbers += [shop.ask(name, 0.05) for name in "cxyb"]
    assert shop.outcomes_after(1_400, numbers) == ["done"] * 8


def test_hung_server_collects_no_requests_without_a_full_mesh(monkeypatch):
    capabilities = capabilities_of(hidden=False, connect_all=False)
    monkeypatch.setattr("zmqcluster.runtime.node.capabilities_of", lambda **options: capabilities)
    with started("abc") as pool:
        shop = Shop(pool)
        shop.ask("c", 0, timeout_s=0.05, then_ms=100)
        shop.occupy(a=FOR_EVER_S, b=1)
        numbers = [shop.ask("c", 0.05) for _ in range(8)]
        assert shop.outcomes_after(1_400, numbers) == ["done"] * 8


@pytest.mark.parametrize("busy", ["a", "ab"])
def test_server_that_starts_later_takes_the_waiting_requests(shop, busy):
    shop.occupy(**dict.fromkeys(busy, FOR_EVER_S))
    numbers = [shop.ask(name, 0.05, then_ms=200) for name in "xyax"]
    shop.serve("c")
    assert shop.outcomes_after(400, numbers) == ["done"] * 4


def test_requests_behind_an_unexpectedly_long_one_move(shop):
    shop.serve("ab")
    for _ in range(10):
        shop.ask("x", 0)
    shop.ask("x", FOR_EVER_S, then_ms=0)
    numbers = [shop.ask("x", 0, then_ms=0) for _ in range(20)]
    assert shop.outcomes_after(60, numbers) == ["done"] * 20


def test_oldest_request_of_all_callers_begins_first(shop):
    shop.occupy(a=1.05, b=1)
    numbers = [shop.ask(name, 0.1) for name in "xxxyxcyyxcxy"]
    shop.cluster.run_ms(50)
    assert shop.waiting_count() == len(numbers)
    shop.cluster.run_ms(2_000)
    assert list(shop.waits_s)[2:] == numbers


def test_requests_that_are_given_up_never_run_and_leave_nothing(shop):
    shop.occupy(a=1, b=1)
    numbers = [shop.ask("x", 0, timeout_s=0.1), shop.ask("x", 0, patience_s=0.2), shop.ask("y", 0)]
    shop.cluster.run_on("y", shop.pool.services["y"].close)
    assert shop.outcomes_after(300, numbers) == ["Overloaded", "TimeoutError", "UsageError"]
    assert shop.waiting_count() == 0
    shop.cluster.run_ms(1_000)
    assert len(shop.waits_s) == 2


def test_frozen_caller_idles_a_server_only_briefly(shop):
    shop.occupy(a=FOR_EVER_S, b=0.3)
    frozen = [shop.ask("x", 0.02) for _ in range(5)]
    others = [shop.ask("y", 0.02) for _ in range(5)]
    shop.cluster.block("x")
    assert shop.outcomes_after(300, others) == ["done"] * 5
    shop.cluster.resume("x")
    assert shop.outcomes_after(200, frozen) == ["done"] * 5


def test_waiting_request_survives_the_end_of_its_sessions(shop):
    shop.occupy(a=1, b=1)
    number = shop.ask("x", 0)
    shop.cluster.cut(["x"], ["a", "b", "c", "y"])
    shop.cluster.eventually(lambda: not shop.cluster.run_on("x", zc.nodes), 60_000)
    shop.cluster.heal()
    shop.cluster.eventually(lambda: shop.outcomes.get(number) == "done", 60_000)


def test_waiting_requests_do_not_prolong_a_stop_and_go_to_the_next_server(shop):
    shop.occupy(a=1, b=1)
    numbers = [shop.ask("x", 0.5) for _ in range(4)]
    for name in "ab":
        shop.cluster.spawn(name, shop.servers[name].stop)
    shop.cluster.run_ms(1_100)
    assert [server.instance() for server in shop.servers.values()] == [None, None]
    shop.serve("c")
    assert shop.outcomes_after(2_100, numbers) == ["done"] * 4


def test_distant_caller_does_not_starve_beside_near_ones():
    with started("abx", conditions=Conditions(latency_ms=(80, 80))) as pool:
        for name in "ab":
            pool.serve(name, work_s=0.3)
            for _ in range(3):
                pool.keep_asking(name, timeout_s=None)
        pool.cluster.run_ms(2_000)
        assert [pool.ask("x", -1, timeout_s=4) for _ in range(3)] == [-1] * 3


@pytest.mark.parametrize("latency_ms", [1, 30])
def test_quick_requests_keep_the_servers_busy(latency_ms):
    with started("abx", conditions=Conditions(latency_ms=(latency_ms, latency_ms))) as pool:
        for name in "ab":
            pool.serve(name, work_s=0.004)
        pool.cluster.run_ms(500)
        pool.ask_in_background("x", 1_200, timeout_s=None)
        pool.cluster.run_ms(1_000)
        pool.shares.clear()
        pool.cluster.run_ms(1_000)
        assert pool.shares.total() >= 0.95 * 500


def test_running_request_of_a_lost_caller_keeps_no_other_from_moving(shop):
    shop.occupy(a=FOR_EVER_S)
    number = shop.ask("x", 0)
    shop.cluster.crash("c")
    shop.cluster.run_ms(5_000)
    shop.serve("b")
    assert shop.outcomes_after(200, [number]) == ["done"]


def test_line_is_bounded(shop, monkeypatch):
    monkeypatch.setattr(caller, "REQUESTS_PER_INSTANCE_MAX", 2)
    shop.occupy(a=1, b=1)
    numbers = [shop.ask("x", 0) for _ in range(5)]
    assert shop.outcomes_after(1_000, numbers) == ["done"] * 4 + ["Overloaded"]


def test_burst_of_large_requests_may_exceed_the_bytes_of_all_servers(shop):
    async def size_of(data):
        await asyncio.sleep(0.05)
        return len(data)

    async def ask_all():
        return await asyncio.gather(*[ask(shop.pool.services["x"], data, timeout_s=None) for _ in range(count)])

    data = bytes(1024 * 1024)
    count = 2 * WAITING_BYTES_MAX // len(data) + 10
    for name in "ab":
        shop.pool.serve(name, size_of)
    shop.cluster.run_ms(100)
    for _ in range(2):
        shop.cluster.spawn("x", lambda: ask(shop.pool.services["x"], b""))
    shop.cluster.run_ms(200)
    assert shop.cluster.run_on("x", ask_all, within_ms=60_000) == [len(data)] * count


def test_burst_of_quick_requests_may_exceed_the_queues_of_all_servers(shop):
    for name in "ab":
        shop.pool.serve(name, work_s=0)
    shop.cluster.run_ms(100)
    numbers = list(range(2 * WAITING_MAX + 100))
    assert set(shop.pool.ask_at_once("x", numbers)) == set(numbers)


def test_thousands_of_waiting_requests_share_their_tickets(shop, monkeypatch):
    tickets = []
    on_ticket = instance.Offers.on_ticket
    monkeypatch.setattr(instance.Offers, "on_ticket", lambda *arguments: tickets.append(on_ticket(*arguments)))
    shop.occupy(a=1, b=1)
    numbers = [shop.ask("x", 0, then_ms=0) for _ in range(2_000)]
    shop.cluster.run_ms(500)
    assert len(tickets) == 2
    assert set(shop.outcomes_after(500, numbers)) == {"done"}
    assert len(tickets) < 200


def test_stream_moves_to_a_server_that_starts_later(shop):
    cluster = shop.cluster
    buses = {name: cluster.run_on(name, lambda: zc.AsyncBus("scans").__aenter__()) for name in "abx"}
    read = []

    async def scan(work_s):
        yield work_s
        await asyncio.sleep(work_s)

    async def reader(work_s):
        async with buses["x"].stream("scan", work_s, timeout_s=None) as items:
            async for item in items:
                read.append(item)

    cluster.run_on("a", lambda: buses["a"].serve("scan", scan))
    for work_s in (2, 0.1, 0.2):
        cluster.spawn("x", reader, work_s)
        cluster.run_ms(200)
    cluster.run_on("b", lambda: buses["b"].serve("scan", scan))
    cluster.run_ms(500)
    assert read == [2, 0.1, 0.2]
    cluster.run_ms(2_000)
    assert len(read) == 3


def test_waits_are_those_of_a_central_queue(shop):
    """Three servers at 70 % load. One request in ten takes 1 s, and the others 20 ms."""
    draw = random.Random(0)
    shop.serve("abc")
    free_s = [0.0] * 3
    ideal_s = []
    for _ in range(600):
        work_s = 1 if draw.random() < 0.1 else 0.02
        now_s = shop.cluster.loop.time()
        ideal_s.append(max(0, free_s[0] - now_s))
        heapq.heapreplace(free_s, now_s + ideal_s[-1] + work_s)
        shop.ask(draw.choice("cxy"), work_s, then_ms=1_000 * draw.expovariate(3 * 0.7 / 0.118))
    shop.cluster.eventually(lambda: len(shop.waits_s) == len(ideal_s), 10_000)
    waits_s = shop.waits_s.values()
    assert mean(waits_s) < 1.1 * mean(ideal_s)
    assert quantiles(waits_s, n=100)[-1] < 1.1 * quantiles(ideal_s, n=100)[-1]
