"""A stored message loses an attempt only by its own failure."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import takes
from tests.support.bus.server_world import TILL, DurableTill, Till, tills
from zmqcluster.durable.jobs import host

FORMS = ["self", "name", "remote name", "remote pid", "worker", "remote worker", "shard", "remote shard"]


def consuming(**options):
    return lambda till, bus: bus.consume("t", till.take, queue="q", **options)


def register(world, form, **options):
    if "shard" not in form:
        return world.register(form, consuming(**options))
    workers = zc.Workers(DurableTill, shards=4)
    for name in "bc":
        world.supervise(name, workers)
    handle = world.worker_on("c" if "remote" in form else "b", workers)
    world.run("b", consuming(**options), handle, world.buses["b"])
    return handle


def enqueue(world, **values):
    for each, value in values.items():
        world.run("a", world.buses["a"].enqueue, "t", value, id=each)


def attempts(world):
    return [(each.id, each.tries) for each in world.messages]


# --- timeout_s


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("form", FORMS)
def test_hung_method_fails_only_its_message_and_its_late_success_counts(world, caplog, form, concurrency):
    register(world, form, timeout_s=5, retries=0, concurrency=concurrency)
    enqueue(world, hung=100.0, x="x", y="y", z="z")
    world.pass_s(10)
    world.store.requests.clear()
    world.pass_s(80)
    assert world.store.tasks("failed_count") == {"hung": 1, "x": 0, "y": 0, "z": 0}
    assert "running" not in world.store.tasks().values()
    assert "Till.take has not returned within 5 s, and it still runs" in world.store.tasks("error")["hung"]
    assert "all its calls to" in caplog.text
    assert world.store.requests["b"] < 80
    world.pass_s(20)
    assert world.store.tasks() == {}
    assert sorted(attempts(world)) == [("hung", 1), ("x", 1), ("y", 1), ("z", 1)]


@pytest.mark.parametrize("form", FORMS)
def test_time_in_the_mailbox_is_not_the_time_of_the_method(world, caplog, form):
    register(world, form, timeout_s=5, retries=0, concurrency=4)
    enqueue(world, **dict.fromkeys("12345678", 3.0))
    world.pass_s(26)
    assert world.store.tasks() == {}
    assert sorted(attempts(world)) == [(each, 1) for each in "12345678"]
    assert "has failed" not in caplog.text


def test_method_that_starts_late_fails_after_its_own_time(world):
    register(world, "remote name", timeout_s=5, retries=0, concurrency=2)
    enqueue(world, first=4.0, hung=100.0)
    world.pass_s(8.5)
    assert world.store.tasks() == {"hung": "running"}
    world.pass_s(1)
    assert world.store.tasks() == {"hung": "failed"}


@pytest.mark.parametrize("form", ["name", "remote worker"])
def test_slightly_slow_method_runs_once(world, form):
    register(world, form, timeout_s=5, concurrency=2)
    enqueue(world, slow=8.0)
    world.pass_s(5.5)
    world.store.requests.clear()
    world.pass_s(2)
    assert (world.store.tasks(), world.store.requests["b"] < 3) == ({"slow": "paused"}, True)
    world.pass_s(60)
    assert (world.store.tasks(), attempts(world)) == ({}, [("slow", 1)])


@pytest.mark.parametrize("ordered", [False, True])
def test_another_consumer_takes_over_from_a_hung_server(world, ordered):
    register(world, "name", timeout_s=5, concurrency=1 if ordered else 2, ordered=ordered)
    enqueue(world, hung=100.0, waiting="x")
    world.pass_s(1)
    world.consume("c", ordered=ordered)
    world.pass_s(4.5)
    assert sorted(world.begun()) == [("c", "hung", 2), ("c", "waiting", 1)]
    world.pass_s(100)
    assert (world.store.tasks(), attempts(world)) == ({}, [("hung", 1)])


def test_late_failure_frees_the_place_and_counts_once(world, monkeypatch):
    async def work(till, value):
        await asyncio.sleep(8 if len(world.messages) == 1 else 0)
        raise KeyError

    monkeypatch.setattr(Till, "work", work)
    register(world, "name", timeout_s=5, retries=1)
    enqueue(world, bad="x")
    world.pass_s(9)
    assert (world.store.tasks("failed_count"), attempts(world)) == ({"bad": 2}, [("bad", 1), ("bad", 2)])


@pytest.mark.parametrize("shards", [None, 4])
def test_slow_start_of_a_worker_costs_no_attempt(world, shards):
    workers = zc.Workers(DurableTill, shards=shards)
    world.in_init = lambda *_: asyncio.sleep(4)
    world.supervise("b", workers)
    world.run("b", consuming(timeout_s=1, retries=0), workers["main"], world.buses["b"])
    enqueue(world, x="x")
    world.pass_s(10)
    assert (world.store.tasks(), attempts(world)) == ({}, [("x", 1)])


def test_frozen_node_of_the_server_fails_the_attempt(world):
    register(world, "remote name", timeout_s=0.5, retries=0)
    world.cluster.stall("c")
    enqueue(world, x="x")
    world.pass_s(3)
    assert world.store.tasks() == {"x": "failed"}


def test_timeout_of_the_handle_follows_the_same_rule(world):
    world.register("name", lambda till, bus: bus.consume("t", till.take.within(2), queue="q", retries=0, concurrency=2))
    enqueue(world, hung=10.0, x="x")
    world.pass_s(5)
    assert world.store.tasks("failed_count") == {"hung": 1, "x": 0}
    world.pass_s(6)
    assert world.store.tasks() == {}


@pytest.mark.parametrize("form", ["name", "remote worker"])
@pytest.mark.parametrize(("timeout_s", "expected"), [(5, [pytest.approx(3, abs=0.1)]), (None, [None])])
def test_method_knows_its_time_left(world, monkeypatch, form, timeout_s, expected):
    async def work(till, value):
        await asyncio.sleep(2)
        left_s.append(zc.time_left_s())

    left_s = []
    monkeypatch.setattr("tests.support.bus.server_world.Methods.work", work)
    register(world, form, timeout_s=timeout_s)
    enqueue(world, x="x")
    world.pass_s(3)
    assert left_s == expected


class Forgetful(zc.GenServer):
    @zc.call
    async def take(self, message):
        Till.world.messages.append(message)
        if message.tries == 1:
            await asyncio.sleep(message.value)
            return zc.NoReply()
        return None


@pytest.mark.parametrize("node", "bc")
@pytest.mark.parametrize("method_s", [0.0, 8.0])
def test_deferred_reply_that_never_comes_frees_its_place(world, node, method_s):
    world.supervise(node, zc.ChildSpec("till", Forgetful, name="till"))
    world.run("b", consuming(timeout_s=5), Forgetful.at(("till", world.name_of(node))), world.buses["b"])
    enqueue(world, x=method_s)
    world.pass_s(5.5 + method_s)
    assert (world.store.tasks(), attempts(world)) == ({}, [("x", 1), ("x", 2)])


@pytest.mark.parametrize("policy", ["refuse", "drop_old", "drop_new"])
def test_full_mailbox_costs_no_attempt_and_no_place(world, policy):
    class Small(Till):
        mailbox_bound = 1
        mailbox_policy = policy

    world.supervise("b", zc.ChildSpec("till", Small, name="till"))
    world.run("b", consuming(timeout_s=5, retries=0, concurrency=4), Small.at("till"), world.buses["b"])
    enqueue(world, **dict.fromkeys("1234", 2.0))
    world.pass_s(20)
    assert (world.store.tasks(), sorted(attempts(world))) == ({}, [(each, 1) for each in "1234"])


# --- stops


class Sibling(zc.GenServer):
    @zc.cast
    def crash(self):
        raise ZeroDivisionError


@pytest.mark.parametrize("form", ["self", "name", "remote name", "worker"])
def test_crash_of_a_sibling_costs_no_attempt(world, form):
    node = "c" if "remote" in form else "b"
    handle = tills["main"] if form == "worker" else Till.at(("till", world.name_of(node)))
    if form == "self":
        world.in_init = consuming(retries=0)
    children = [tills if form == "worker" else TILL, zc.ChildSpec("sibling", Sibling, name="sibling")]
    world.supervise(node, *children, strategy="one_for_all")
    if form != "self":
        world.run("b", consuming(retries=0), handle, world.buses["b"])
    enqueue(world, x=3.0)
    world.pass_s(1)
    world.cluster.run_on(node, lambda: Sibling.at("sibling").crash())
    world.pass_s(15)
    runs_count = 1 if form == "worker" else 2  # a worker finishes its method before it stops
    assert (world.store.tasks(), attempts(world)) == ({}, [("x", 1)] * runs_count)


@pytest.mark.parametrize("form", ["name", "remote name", "worker"])
def test_method_that_exits_like_a_supervisor_loses_its_attempts(world, monkeypatch, form):
    async def work(till, value):
        zc.exit(zc.Shutdown())

    monkeypatch.setattr("tests.support.bus.server_world.Methods.work", work)
    register(world, form, retries=1)
    enqueue(world, x="x")
    world.pass_s(30)
    assert world.store.tasks() == {"x": "failed"}


# --- waiting for room


class Shop(zc.GenServer, durable="own_failures.shops"):
    total: int = 0

    @zc.call
    def start_first(self, order):
        self.ship.start()
        self.total += 1

    @zc.call
    async def change_first(self, order):
        self.total += 1
        self.ship.start()

    @zc.call(raises=zc.TooManyJobs)
    def declared(self, order):
        self.total += 1
        self.ship.start()

    @zc.call
    def too_many_alone(self, order):
        for _ in range(3):
            self.ship.start()

    @zc.call(read_only=True)
    def read(self):
        return self.total, zc.self()

    @zc.job
    async def ship(shop):
        await zc.sleep("transport", 100)


class CountingShop(Shop, durable="own_failures.counting"):
    roll_back_refusals = False


@pytest.fixture
def two_jobs(monkeypatch):
    monkeypatch.setattr(host, "JOBS_MAX", 2)


@pytest.mark.usefixtures("two_jobs")
@pytest.mark.parametrize("node", "bc")
@pytest.mark.parametrize(
    ("server", "method", "restarts"),
    [
        (Shop, "start_first", False),
        (Shop, "change_first", False),
        (CountingShop, "change_first", True),
        (Shop, "declared", False),
        (CountingShop, "declared", True),
    ],
)
def test_message_waits_for_room_and_its_change_is_undone(world, caplog, node, server, method, restarts):
    world.supervise(node, zc.ChildSpec("shop", server, name="shop"), max_restarts=1)
    shop = server.at(("shop", world.name_of(node)))
    _, first_pid = world.run("b", shop.read)
    world.run("b", world.buses["b"].consume, "t", getattr(shop, method), queue="q", retries=0, concurrency=2)
    world.enqueue(*"123456")
    world.pass_s(90)
    total, pid = world.run("b", shop.read)
    assert (total, pid != first_pid) == (2, restarts)
    assert world.store.tasks("failed_count") == dict.fromkeys("3456", 0)
    assert "waits for room, and runs again in 2 s" in caplog.text
    assert "ERROR" not in caplog.text
    world.pass_s(200)
    assert (world.store.tasks(), world.run("b", shop.read)[0]) == ({}, 6)


@pytest.mark.usefixtures("two_jobs")
def test_message_that_alone_starts_too_many_jobs_is_a_dead_letter(world):
    shops = zc.Workers(Shop)
    world.supervise("b", shops)
    world.run("b", world.buses["b"].consume, "t", shops["main"].too_many_alone, queue="q", retries=1)
    world.enqueue("x")
    world.pass_s(10)
    assert world.store.tasks() == {"x": "failed"}


@pytest.mark.usefixtures("two_jobs")
def test_function_waits_for_room_at_one_worker_and_serves_the_others(world):
    async def route(message):
        await shops[message.value].ship.start()

    shops = zc.Workers(Shop)
    world.supervise("b", shops)
    world.consume("b", route, retries=0)
    enqueue(world, a1="a", a2="a", a3="a", b1="b")
    world.pass_s(1)
    assert world.store.tasks("failed_count") == {"a3": 0}
    world.pass_s(140)
    assert world.store.tasks() == {}


# --- dead letters


@pytest.mark.parametrize("form", ["self", "remote name", "worker", "remote worker"])
@pytest.mark.parametrize(("value", "line"), [("crash", "raise ZeroDivisionError"), ("refuse", "raise KeyError(value)")])
def test_dead_letter_has_the_line_of_the_method(world, form, value, line):
    register(world, form, retries=0)
    enqueue(world, x=value)
    world.pass_s(1)
    assert line in world.store.tasks("error")["x"]


@pytest.mark.parametrize("callee", ["worker", "service"])
def test_dead_letter_of_a_function_has_the_line_of_what_it_has_called(world, callee):
    async def service(value):
        raise ZeroDivisionError

    async def route(message):
        await (tills["main"].answer("crash") if callee == "worker" else world.buses["b"].request("s", 1))

    world.supervise("b", tills)
    world.run("c", world.buses["c"].serve, "s", service)
    world.consume("b", route, retries=0)
    world.enqueue("x")
    world.pass_s(1)
    error = world.store.tasks("error")["x"]
    assert (error.count("raise ZeroDivisionError"), error.count("in route")) == (1, 1)


@pytest.mark.parametrize("way", ["request", "through a service", "task group", "enqueue"])
def test_outage_is_retried_whatever_retry_on_says(world, way):
    async def ask(_=None):
        await world.buses["b"].request("missing", timeout_s=1)

    async def work(message):
        if message.tries > 1:
            raise ValueError
        if way == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(ask())
        elif way == "enqueue":
            world.store.away.add("b")
            world.cluster.loop.call_later(2, world.store.away.clear)
            await world.buses["b"].enqueue("results", 1, timeout_s=1)
        else:
            await (ask() if way == "request" else world.buses["b"].request("relay"))

    world.run("b", world.buses["b"].serve, "relay", ask)
    world.consume("b", work, retry_on=KeyError)
    world.enqueue("x")
    world.pass_s(20)
    assert (world.store.tasks(), world.store.tasks("failed_count")) == ({"x": "failed"}, {"x": 2})


# --- cancel


@pytest.mark.parametrize(("value", "warns"), [(100.0, True), ("refuse", False), ("crash", False)])
def test_cancel_warns_after_a_timeout_of_a_method(world, caplog, value, warns):
    register(world, "worker", timeout_s=1)
    enqueue(world, x=value)
    world.pass_s(1.5)
    assert world.run("a", world.buses["a"].stored_queue("q").cancel, "x")
    assert ("may still take effect" in caplog.text) == warns


def test_cancel_warns_after_a_timeout_of_a_call_that_a_function_has_made(world, caplog):
    world.supervise("b", tills)
    world.consume("b", lambda _: tills["main"].answer(100.0), retries=0)
    world.enqueue("x")
    world.pass_s(6)
    assert world.run("a", world.buses["a"].stored_queue("q").cancel, "x")
    assert "may still take effect" in caplog.text


def test_cancel_warns_after_a_lost_lease(world, caplog):
    world.consume("b", takes(100))
    world.enqueue("x")
    world.pass_s(1)
    world.consume("c", takes(100))
    world.enqueue("keeps c busy")
    world.store.away.add("b")
    world.pass_s(30)
    assert world.run("a", world.buses["a"].stored_queue("q").cancel, "x")
    assert "may still take effect" in caplog.text
