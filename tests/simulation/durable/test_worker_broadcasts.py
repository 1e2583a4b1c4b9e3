"""What a durable worker sends arrives in order, and each subscriber has its own copy of a broadcast."""

import asyncio
from dataclasses import dataclass

import numpy
import pytest

import zmqcluster as zc
from zmqcluster.testing import SimulatedStore, Simulation

bus = zc.PubSub("worker broadcasts")
groups = zc.Groups("worker broadcasts")
LONG = 3_000_000


async def announce(message):
    await asyncio.sleep(0)
    bus.broadcast("page", message)


WAYS = {
    "handler": lambda message: bus.broadcast("page", message),
    "from": lambda message: bus.broadcast_from("page", message),
    "timer": lambda message: asyncio.get_running_loop().call_later(0.01, bus.broadcast, "page", message),
    "create_task": lambda message: asyncio.create_task(announce(message)),
    "plain": lambda message: zc.after_commit(bus.broadcast, "page", message),
    "async": lambda message: zc.after_commit(announce, message),
    "group": lambda message: zc.after_commit(groups.broadcast, "page", message),
    "send": lambda message: zc.after_commit(zc.send, groups.get_members("page")[0], message),
}


@dataclass
class Undeclared:
    lines: list
    done: asyncio.Event


class Page(zc.GenServer, durable="worker broadcasts.pages"):
    edits: int = 0
    lines: list[str] = []

    @zc.call
    def edit(self, way: str, length: int) -> None:
        self.edits += 1
        WAYS[way]((self.edits, "x" * length))

    @zc.call
    async def append(self, way: str) -> None:
        self.lines.append("line")
        message = {"lines": self.lines}
        if way == "job":
            self.publish.start()
        elif way == "task":
            await asyncio.gather(announce(message))
        else:
            WAYS[way](message)

    @zc.call
    def append_plainly(self, way: str) -> None:
        self.lines.append("line")
        WAYS[way]({"lines": self.lines})

    @zc.job
    async def publish(self) -> None:
        await zc.step("announce", announce, {"lines": ["line"]})

    @zc.call
    def share_undeclared(self) -> None:
        bus.broadcast("page", Undeclared(self.lines, asyncio.Event()))

    @zc.call
    def read(self) -> list[str]:
        return self.lines


def started(nodes=2, **options):
    cluster = Simulation(nodes=nodes, store=SimulatedStore(), **options)
    for name in cluster.names:
        cluster.start(name)
        cluster.spawn(name, zc.Supervisor, [bus, groups])
    cluster.run_ms(1_000)
    return cluster


def start_page(cluster):
    return cluster.run_on("a", lambda: Page.start(name="home"))


def subscribe(cluster, name, *, pattern=None, watched=None):
    """Start a subscriber and group member, and return the list of its messages."""
    received = []

    async def read():
        bus.subscribe(None if pattern else "page", pattern=pattern)
        groups.join("page")
        if watched is not None:
            zc.monitor(watched)
        while True:
            message = await zc.receive()
            received.append(message[1] if pattern and type(message) is tuple else message)

    cluster.spawn(name, read)
    cluster.run_ms(200)
    return received


def edit(cluster, page, edits):
    cluster.run_on("a", lambda: asyncio.gather(*[page.edit(way, length) for way, length in edits]))


@pytest.mark.parametrize("way", ["plain", "async", "group", "send"])
def test_a_short_update_does_not_overtake_a_long_one(way):
    with started() as cluster:
        received = subscribe(cluster, "b")
        edit(cluster, start_page(cluster), [("handler", LONG), (way, 1), (way, LONG), (way, 1)])
        cluster.run_ms(2_000)
        assert [number for number, _ in received] == [1, 2, 3, 4]


@pytest.mark.parametrize("way", ["handler", "plain"])
def test_the_order_outlasts_a_restart_and_includes_the_exit(way):
    with started() as cluster:
        page = start_page(cluster)
        received = subscribe(cluster, "b", watched=page.pid)
        cluster.block("b")
        edit(cluster, page, [(way, 5 * LONG)])
        cluster.run_on("a", lambda: zc.exit(page.pid, zc.Kill()))
        edit(cluster, start_page(cluster), [(way, 1)])
        cluster.resume("b")
        cluster.run_ms(2_000)
        assert ["down" if isinstance(each, zc.Down) else each[0] for each in received] == [1, "down", 2]


class SleepyPage(Page, durable="worker broadcasts.sleepy pages"):
    sleep_after_s = 0.1

    @zc.call
    def own_pid(self) -> zc.Pid:
        return zc.self()


@pytest.mark.parametrize("way", ["handler", "plain"])
def test_the_order_outlasts_sleep(way):
    pages = zc.Workers(SleepyPage)
    with started() as cluster:
        cluster.spawn("a", zc.Supervisor, [pages])
        cluster.run_ms(5_000)
        received = subscribe(cluster, "b")
        before = cluster.run_on("a", lambda: pages["home"].own_pid())
        cluster.block("b")
        cluster.run_on("a", lambda: pages["home"].edit(way, 5 * LONG))
        cluster.run_ms(6_000)  # idle workers are found by a periodic round
        cluster.run_on("a", lambda: pages["home"].edit(way, 1))
        assert cluster.run_on("a", lambda: pages["home"].own_pid()) != before
        assert received == []
        cluster.resume("b")
        cluster.run_ms(2_000)
        assert [number for number, _ in received] == [1, 2]


@pytest.mark.parametrize("way", ["plain", "send"])
def test_the_callbacks_of_one_commit_may_exceed_the_bound_of_one_process(way):
    with started() as cluster:
        received = subscribe(cluster, "b")
        edit(cluster, start_page(cluster), [(way, LONG)] * 18)
        cluster.run_ms(5_000)
        assert [each[0] for each in received] == list(range(1, 19))


@pytest.mark.parametrize("way", ["handler", "from", "plain", "async", "group", "job", "task"])
def test_a_subscriber_changes_a_workers_message_for_nobody_else(way):
    with started() as cluster:
        subscribers = [subscribe(cluster, name, pattern=pattern) for name in "ab" for pattern in (None, None, "*")]
        page = start_page(cluster)
        cluster.run_on("a", lambda: page.append(way))
        cluster.run_ms(500)
        for (message,) in subscribers:
            assert message == {"lines": ["line"]}
            message["lines"].clear()
        assert cluster.run_on("a", page.read) == ["line"]


@pytest.mark.parametrize("way", ["timer", "create_task"])
def test_what_a_plain_handler_starts_broadcasts_copies(way):
    with started(1) as cluster:
        received = subscribe(cluster, "a")
        page = start_page(cluster)
        cluster.run_on("a", lambda: page.append_plainly(way))
        cluster.run_ms(100)
        received[0]["lines"].clear()
        assert cluster.run_on("a", page.read) == ["line"]


class Ticker(zc.GenServer, durable="worker broadcasts.tickers"):
    lines: list[str] = []

    @zc.call
    def read(self) -> list[str]:
        return self.lines

    def init(self) -> None:
        WAYS["create_task"](self.lines)


class AsyncTicker(Ticker, durable="worker broadcasts.async tickers"):
    async def init(self) -> None:
        super().init()


@pytest.mark.parametrize("cls", [Ticker, AsyncTicker])
def test_a_task_of_init_broadcasts_copies(cls):
    with started(1) as cluster:
        received = subscribe(cluster, "a")
        ticker = cluster.run_on("a", lambda: cls.start(name="home"))
        cluster.run_ms(100)
        received[0].append("changed")
        assert cluster.run_on("a", ticker.read) == []


def test_after_commit_broadcasts_the_state_of_its_own_handler():
    with started(1) as cluster:
        received = subscribe(cluster, "a")
        page = start_page(cluster)
        cluster.run_on("a", lambda: asyncio.gather(page.append("plain"), page.append("plain")))
        cluster.run_ms(100)
        assert [len(message["lines"]) for message in received] == [1, 2]


def test_the_data_in_a_message_that_cannot_be_encoded_is_copied_too():
    with started(1) as cluster:
        first = subscribe(cluster, "a")
        second = subscribe(cluster, "a")
        page = start_page(cluster)
        cluster.run_on("a", page.share_undeclared)
        first[0].lines.append("changed")
        assert second[0].lines == cluster.run_on("a", page.read) == []
        assert first[0].done is second[0].done


@pytest.mark.parametrize("scope", [bus, groups], ids=["pubsub", "groups"])
@pytest.mark.parametrize("make", [numpy.array, bytearray])
def test_each_subscriber_has_its_own_array_from_another_node(scope, make):
    with started() as cluster:
        subscribers = [subscribe(cluster, "b", pattern=pattern) for pattern in (None, None, "*")]
        cluster.run_on("a", lambda: scope.broadcast("page", {"frames": [make([7])]}))
        cluster.run_ms(100)
        for (message,) in subscribers:
            assert message["frames"][0][0] == 7
            message["frames"][0][0] = 0


@pytest.mark.parametrize("copy_messages", [False, True])
def test_other_messages_are_shared_in_production_and_in_tests(copy_messages):
    with started(copy_messages=copy_messages) as cluster:
        subscribers = [subscribe(cluster, name) for name in "aabb"]
        sent = {"price": 1}
        cluster.run_on("a", lambda: bus.broadcast("page", sent))
        cluster.run_ms(100)
        assert subscribers[0][0] is subscribers[1][0]
        assert subscribers[2][0] is subscribers[3][0]
        assert (subscribers[0][0] is sent) == (not copy_messages)
