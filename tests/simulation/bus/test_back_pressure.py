"""A plain ``publish`` between simulated nodes: for which subscriptions it waits, and what they then get."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.simulation.bus.test_waiting_publishers import LAYOUTS, findings_of, handle, leave, take, world_of
from tests.support.bus.bus_world import SCOPE
from zmqcluster.bus.subscriptions import backlog, receiver
from zmqcluster.runtime.broadcasts import link
from zmqcluster.runtime.broadcasts.back_pressure import publisher, subscriber

LIMIT = 100  # in place of 250,000 messages
COUNT = 600

in_each_layout = pytest.mark.parametrize("trio", LAYOUTS, indirect=True)
here_and_there = pytest.mark.parametrize("name", ["a", "b"], ids=["same_node", "other_node"])
alone_and_in_a_group = pytest.mark.parametrize("queue", [None, "workers"])


@pytest.fixture
def trio(request, monkeypatch):
    monkeypatch.setattr(backlog, "BACKLOG_MAX", LIMIT)
    monkeypatch.setattr(backlog, "BACKLOG_BYTES_MAX", 1_000_000)
    monkeypatch.setattr(receiver, "BUDGET_BYTES", 2_000_000)
    monkeypatch.setattr(link, "PUBLISHER_BYTES_MAX", 400_000)
    monkeypatch.setattr(publisher, "PUBLISHER_BYTES_MAX", 400_000)
    with world_of(**LAYOUTS[getattr(request, "param", "three_hosts")]) as world:
        yield world


class Feed:
    """A task that publishes a value each millisecond, or as fast as it may."""

    def __init__(self, world, values, *, name="a", topic="t", **options):
        self.world = world
        self.sent = []
        self.longest_wait_s = 0.0
        running = self._run(world.buses[name], topic, values, options)
        self.task = world.cluster.at(name, lambda: world.cluster.loop.create_task(running))

    async def _run(self, bus, topic, values, options):
        now_s = self.world.cluster.loop.time
        for value in values:
            began_s = now_s()
            await bus.publish(topic, value, **options)
            self.longest_wait_s = max(self.longest_wait_s, now_s() - began_s)
            self.sent.append(value)
            await asyncio.sleep(0.001)

    def count_after(self, duration_ms=1_000):
        self.world.cluster.run_ms(duration_ms)
        if self.task.done():
            self.task.result()
        return len(self.sent)


def is_held(feed):
    return LIMIT < feed.count_after() < 1.5 * LIMIT


def numbers_in(got):
    return [each[0] if isinstance(each, tuple) else each for each in got]


def padded(count, size_bytes=20_000):
    return [(number, bytes(size_bytes)) for number in range(count)]


# --- subscriptions and publishers


@here_and_there
@pytest.mark.parametrize(
    ("subscription", "publication", "waits", "loses"),
    [
        ({}, {}, True, False),
        ({}, {"retain": True}, True, False),
        ({}, {"headers": {"k": "v"}}, True, False),
        ({}, {"wait": True}, True, False),
        ({}, {"wait": False}, False, True),
        ({"queue": "workers"}, {}, True, False),
        ({"queue": "workers"}, {"wait": False}, False, True),
        ({"queue": "workers", "backlog_max": LIMIT}, {}, False, True),
        ({"backlog_max": LIMIT}, {}, False, True),
        ({"backlog_max": LIMIT}, {"wait": True}, True, False),
        ({"latest": True}, {}, False, True),
    ],
)
def test_who_waits_and_who_loses(trio, name, subscription, publication, waits, loses):
    got = []
    handle(trio, name, got, work_s=0.01, **subscription)
    feed = Feed(trio, range(COUNT), **publication)
    assert (feed.count_after() < COUNT) == waits
    feed.count_after(8_000)
    assert (got != list(range(COUNT))) == loses
    assert got[-1] == COUNT - 1


@in_each_layout
@alone_and_in_a_group
@pytest.mark.parametrize("size_bytes", [10, 30_000])
def test_a_slow_reader_gets_everything_and_each_wait_is_short(trio, queue, size_bytes):
    slow, fast = [], []
    handle(trio, "b", slow, work_s=0.02, queue=queue)
    handle(trio, "c", fast)
    feed = Feed(trio, padded(300, size_bytes))
    feed.count_after(8_000)
    assert numbers_in(slow) == numbers_in(fast) == list(range(300))
    assert 0 < feed.longest_wait_s < 0.2


def test_nobody_waits_before_a_subscription_is_full_or_for_a_first_one(trio):
    assert Feed(trio, range(COUNT)).count_after() == COUNT
    reader = trio.subscribe()
    feed = Feed(trio, range(LIMIT))
    assert (feed.count_after(), feed.longest_wait_s) == (LIMIT, 0)
    assert reader.read() == feed.sent


def test_a_burst_that_is_on_its_way_is_accepted(trio):
    reader = trio.subscribe()
    trio.publish(*range(4 * LIMIT))
    feed = Feed(trio, range(4 * LIMIT, 5 * LIMIT))
    count = feed.count_after()
    values = take(reader, 10)
    assert count < feed.count_after() <= count + 10
    assert values + reader.read() == list(range(5 * LIMIT))


def test_each_wait_is_short_even_far_above_the_limit(trio):
    handle(trio, "b", [], work_s=0.5)
    for name in "ac":
        Feed(trio, [0], name=name).count_after(600)
    (subscription,) = trio.cluster.node("b").scheduler.node_local[receiver.BUDGET].receivers
    for value in padded(150):
        message = zc.core.Delivery("t", zc.encode(value), "script", can_wait=True)
        trio.cluster.at("b", lambda message=message: subscription.add(message))
    feed = Feed(trio, padded(10))
    assert feed.count_after(6_000) == 10


def test_several_publishers_take_turns(trio):
    got = []
    handle(trio, "b", got, work_s=0.01)
    feeds = [Feed(trio, [(name, number) for number in range(200)], name=name) for name in "abc"]
    trio.cluster.run_ms(2_000)
    assert all(70 < len(each.sent) < 140 for each in feeds)
    trio.cluster.run_ms(5_000)
    assert [[each for each in got if each[0] == name] for name in "abc"] == [each.sent for each in feeds]
    assert len(got) == 600


def test_a_flood_that_does_not_wait_evicts_only_its_own_messages(trio):
    reader = trio.subscribe()
    trio.publish("first", "second", every_ms=50)
    assert Feed(trio, range(COUNT), name="c", wait=False).count_after() == COUNT
    trio.publish("third")
    assert reader.read() == ["first", "second", "slow", *range(COUNT - LIMIT, COUNT), "third"]


def test_tools_and_pubsub_hold_nobody(trio):
    tool = zc.AsyncBus(SCOPE)
    tool._lifetime.use_for_tool()
    trio.buses["b"] = trio.run("b", tool.__aenter__)
    reader = trio.subscribe()
    assert Feed(trio, range(COUNT)).count_after() == COUNT
    assert reader.read() == ["slow", *range(COUNT - LIMIT, COUNT)]


def test_a_waiting_call_delays_no_other_topic_or_request(trio):
    trio.subscribe()
    other = trio.subscribe("u")
    trio.run("b", trio.buses["b"].serve, "double", lambda number: 2 * number)
    assert is_held(Feed(trio, range(COUNT)))
    began_s = trio.cluster.loop.time()
    trio.publish(1, topic="u")
    assert trio.run("a", trio.buses["a"].request, "double", 4) == 8
    assert take(other) == [1]
    assert trio.cluster.loop.time() - began_s < 0.1


def test_concurrent_calls_keep_their_order_and_a_cancelled_one_sends_nothing(trio):
    reader = trio.subscribe()
    trio.publish(*range(LIMIT + 1))
    trio.cluster.run_ms(100)
    feeds = [Feed(trio, [number]) for number in (101, "never", 102, 103)]
    assert feeds[0].count_after() == 0
    feeds[1].task.cancel()
    assert reader.read() == list(range(104))


# --- readers that are at work


class ReadingServer(zc.GenServer):
    async def init(self, bus, topic, function, options):
        self.function = function
        await bus.on(topic, self.take, **options)

    @zc.call
    async def take(self, message):
        await self.function(message)


def start_task(world, name, work):
    task = world.cluster.at(name, lambda: world.cluster.loop.create_task(work))
    world.cluster.run_ms(100)
    return task


def start_reader(world, name, kind, function, topic="t", **options):
    """Let a reader of that kind await ``function`` for each message, and return the list of its gaps."""
    bus, gaps = world.buses[name], []
    options["on_lagged"] = gaps.append

    async def read():
        async with bus.subscribe(topic, **options) as messages:
            if kind == "loop":
                async for message in messages:
                    await function(message)
            while kind == "get":
                await function(await messages.get())

    if kind == "handler":
        world.run(name, bus.on, topic, function, **options)
    elif kind == "method":
        world.run(name, ReadingServer.start, bus, topic, function, options)
    else:
        start_task(world, name, read())
    return gaps


def first_call_takes(duration_s, got):
    async def take(message):
        await asyncio.sleep(0 if got else duration_s)
        got.append(message.value)

    return take


@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize(
    ("kind", "name", "queue", "call_s"),
    [
        ("loop", "a", None, 13),
        ("loop", "b", None, 600),
        ("loop", "b", "workers", 70),
        ("handler", "a", "workers", 70),
        ("handler", "b", None, 13),
        ("method", "a", None, 13),
        ("method", "b", "workers", 70),
    ],
)
def test_a_reader_that_is_at_work_holds_its_publisher_without_a_limit(trio, kind, name, queue, call_s):
    got = []
    gaps = start_reader(trio, name, kind, first_call_takes(call_s, got), queue=queue)
    feed = Feed(trio, range(COUNT))
    assert feed.count_after((call_s - 1) * 1_000) < 1.5 * LIMIT
    feed.count_after(4_000)
    assert (got, gaps) == (list(range(COUNT)), [])


@pytest.mark.parametrize("end", ["break", "exception", "cancellation"])
def test_a_loop_that_has_ended_holds_nobody(trio, end):
    reader = trio.subscribe()

    async def read():
        with suppress(KeyError):
            async for _ in reader.subscription:
                await asyncio.sleep(20 if end != "cancellation" else 100)
                if end == "exception":
                    raise KeyError
                break

    task = start_task(trio, "b", read())
    feed = Feed(trio, range(COUNT))
    assert feed.count_after(20_000) < 1.5 * LIMIT
    if end == "cancellation":
        task.cancel()
    assert feed.count_after(9_000) < 1.5 * LIMIT
    assert feed.count_after(3_000) == COUNT


def test_a_loop_that_begins_late_holds_from_its_start(trio):
    reader, got = trio.subscribe(), []
    assert Feed(trio, range(COUNT)).count_after(12_000) == COUNT

    async def read():
        async for message in reader.subscription:
            await first_call_takes(20, got)(message)

    start_task(trio, "b", read())
    Feed(trio, range(COUNT, 2 * COUNT)).count_after(23_000)
    assert got == list(range(COUNT - LIMIT, 2 * COUNT))


@alone_and_in_a_group
def test_a_blocked_event_loop_holds_its_publisher_until_it_counts_as_down(trio, queue):
    got = []
    handle(trio, "b", got, queue=queue)
    trio.publish((0, b""))
    trio.cluster.run_ms(100)
    trio.cluster.block("b")
    feed = Feed(trio, padded(200)[1:])
    assert feed.count_after(50_000) < 199
    trio.cluster.resume("b")
    feed.count_after(3_000)
    assert numbers_in(got) == list(range(200))
    trio.cluster.block("b")
    assert Feed(trio, padded(200)).count_after(70_000) == 200
    trio.cluster.resume("b")


def test_the_end_of_a_script_waits_for_a_blocked_event_loop(trio):
    got = []
    handle(trio, "b", got)
    trio.publish((0, b""))
    trio.cluster.run_ms(100)
    trio.cluster.block("b")
    assert Feed(trio, padded(20)[1:]).count_after() == 19
    trio.cluster.stop("a", wait=False)
    trio.cluster.run_ms(30_000)
    assert "a" in trio.cluster.running
    trio.cluster.resume("b")
    trio.cluster.run_ms(3_000)
    assert (numbers_in(got), "a" in trio.cluster.running) == (list(range(20)), False)


@pytest.mark.parametrize("wait", [None, True])
def test_a_publisher_names_a_hung_subscriber_after_5_s_and_then_each_minute(trio, caplog, wait):
    handle(trio, "b", [], work_s=1_000)
    feed = Feed(trio, range(COUNT), wait=wait)
    feed.count_after(5_000)
    assert not caplog.messages
    feed.count_after(1_500)
    [text] = caplog.messages
    assert "a message to 't' has waited" in text and "room in the subscription of b. If that subscriber hangs" in text
    assert ("latest=True" in text) == (not wait)
    feed.count_after(123_000)
    assert len(caplog.messages) == 3


@pytest.mark.parametrize("name", "bc")
@alone_and_in_a_group
def test_a_publisher_that_has_put_little_into_a_full_backlog_passes(trio, monkeypatch, name, queue):
    monkeypatch.setattr(subscriber, "LITTLE_COUNT_SHARE", LIMIT // 5)
    handle(trio, "b", [], work_s=1_000, queue=queue)
    assert is_held(Feed(trio, range(COUNT)))
    assert 5 <= Feed(trio, range(COUNT), name=name).count_after(3_000) < 20


# --- subscriptions that are not read


@here_and_there
@pytest.mark.parametrize(("queue", "unread_s"), [(None, 10), ("workers", 60)])
def test_a_subscription_that_is_no_longer_read_holds_nobody(trio, name, queue, unread_s):
    reader = trio.subscribe(name=name, queue=queue)
    feed = Feed(trio, range(COUNT))
    assert is_held(feed)
    assert take(reader) == [0]
    assert feed.count_after(unread_s * 1_000 - 500) < 1.5 * LIMIT
    assert feed.count_after(2_000) == COUNT
    assert reader.read() == ["slow", *range(COUNT - LIMIT, COUNT)]


@pytest.mark.parametrize("was_read", [False, True])
def test_a_forgotten_subscription_never_stops_a_publisher(trio, was_read):
    reader = trio.subscribe()
    if was_read:
        trio.publish(0)
        take(reader)
    trio.cluster.run_ms(11_000)
    feed = Feed(trio, range(COUNT))
    assert feed.count_after() == COUNT
    assert feed.longest_wait_s < 0.05


def test_a_forgotten_subscription_lets_go_although_its_task_publishes(trio):
    handle(trio, "c", [], topic="u", work_s=0.5)

    async def read_once():
        async with trio.buses["b"].subscribe("t") as messages:
            await messages.get()
            for number in range(10_000):  # each call waits for half of the time
                await trio.buses["b"].publish("u", number)
                await asyncio.sleep(0.25 * (number > LIMIT))

    start_task(trio, "b", read_once())
    assert Feed(trio, range(COUNT)).count_after(30_000) == COUNT


@pytest.mark.parametrize("wait", [None, True], ids=["for room", "for a subscriber"])
def test_a_subscription_that_was_never_read_lets_go_although_its_program_always_waits(trio, wait):
    trio.subscribe()
    if not wait:
        handle(trio, "c", [], topic="u", work_s=0.5)
    Feed(trio, range(10_000), name="b", topic="u", wait=wait)
    assert Feed(trio, range(COUNT)).count_after(12_000) == COUNT


def test_a_forgotten_subscription_reports_its_drops_in_batches(trio, monkeypatch):
    reports = []
    monkeypatch.setattr(backlog, "BACKLOG_MAX", 5_120)
    monkeypatch.setattr(receiver.Receiver, "on_dropped", lambda _, dropped: reports.append(len(dropped)))
    reader = trio.subscribe(name="a")
    trio.cluster.run_ms(11_000)
    trio.publish(*range(5_200))
    trio.cluster.run_ms(100)
    reports.clear()
    trio.publish(*range(5_200, 5_310))
    trio.cluster.run_ms(100)
    assert reports == [11] * 10
    gap, *kept = reader.read()
    assert gap == "slow" and kept == list(range(kept[0], 5_310)) and 5_110 <= len(kept) <= 5_120


def test_a_reader_that_has_long_waited_for_messages_is_not_forgotten(trio):
    got = []
    handle(trio, "b", got, work_s=0.01)
    trio.cluster.run_ms(30_000)
    trio.publish(*range(3 * LIMIT))
    trio.cluster.run_ms(4_000)
    assert got == list(range(3 * LIMIT))


def test_it_holds_again_when_half_of_it_has_been_read(trio):
    reader = trio.subscribe()
    assert Feed(trio, range(COUNT)).count_after(12_000) == COUNT
    take(reader, LIMIT // 2 - 1)
    assert Feed(trio, range(COUNT)).count_after() == COUNT
    take(reader)
    assert Feed(trio, range(COUNT)).count_after() < LIMIT


def test_it_holds_again_although_it_has_dropped_more_than_half(trio):
    reader = trio.subscribe()
    trio.publish(*range(LIMIT + 1))
    assert Feed(trio, padded(20, 300_000)).count_after(12_000) == 20
    assert numbers_in(reader.read()) == ["slow", 17, 18, 19]
    trio.publish(*range(2 * LIMIT))
    trio.cluster.run_ms(100)
    assert reader.read() == list(range(2 * LIMIT))


def test_no_rule_drops_a_message_with_wait_true(trio):
    reader = trio.subscribe()
    trio.publish("kept", wait=True)
    assert Feed(trio, range(COUNT)).count_after(12_000) == COUNT
    assert reader.read()[:2] == ["kept", "slow"]


def test_a_group_follows_the_consumer_that_reads(trio):
    got, stuck = [], trio.subscribe(name="c", queue="workers")
    handle(trio, "b", got, queue="workers", work_s=0.2)
    assert Feed(trio, range(COUNT)).count_after(120_000) == COUNT
    held = stuck.read()
    assert len(held) < 1.5 * LIMIT
    assert sorted(got + held) == list(range(COUNT))


# --- events


@here_and_there
@alone_and_in_a_group
def test_the_end_of_a_full_subscription_ends_the_wait(trio, name, queue):
    reader = trio.subscribe(name=name, queue=queue)
    feed = Feed(trio, range(COUNT))
    assert is_held(feed)
    leave(reader)
    assert feed.count_after() == COUNT


def test_a_consumer_that_joins_or_leaves_loses_nothing(trio):
    first, got = trio.subscribe(queue="workers"), []
    feed = Feed(trio, range(COUNT))
    assert is_held(feed)
    handle(trio, "c", got, queue="workers", work_s=0.01)
    assert feed.count_after() > 2 * LIMIT
    leave(first)
    feed.count_after(8_000)
    assert sorted(got) == list(range(COUNT))


def test_consumers_that_come_and_go_do_not_overflow_the_one_that_stays(trio):
    got = []
    handle(trio, "b", got, queue="workers", work_s=0.05)
    feed = Feed(trio, padded(COUNT, 30_000))
    for _ in range(15):
        visitor = trio.subscribe(name="c", queue="workers")
        feed.count_after(200)
        leave(visitor)
    feed.count_after(31_000)
    assert sorted(numbers_in(got), key=str) == sorted(range(COUNT), key=str)


@pytest.mark.parametrize("event", ["crash", "stall", "cut"])
def test_a_peer_that_is_down_or_suspended_holds_nobody(trio, event):
    handle(trio, "b", [], work_s=1_000)
    feed = Feed(trio, range(COUNT))
    assert is_held(feed)
    trio.cut("b") if event == "cut" else getattr(trio.cluster, event)("b")
    assert feed.count_after(6_000) == COUNT
    if event == "stall":
        trio.cluster.resume("b")


def test_the_close_of_its_bus_ends_a_wait(trio):
    trio.subscribe()
    feed = Feed(trio, range(COUNT))
    assert is_held(feed)
    trio.run("a", trio.buses["a"].close)
    with pytest.raises(zc.UsageError, match="closed"):
        feed.count_after()


@alone_and_in_a_group
@pytest.mark.parametrize(("options", "loses"), [({}, False), ({"backlog_max": 10_000}, True)])
def test_a_fast_receiver_causes_no_drops_for_a_blocked_one(trio, queue, options, loses):
    blocked, fast = [], []
    handle(trio, "b", blocked, queue=queue, **options)
    handle(trio, "c", fast)
    trio.publish((0, b""))
    trio.cluster.run_ms(100)
    trio.cluster.block("b")
    feed = Feed(trio, padded(200)[1:])
    assert (feed.count_after(1_700) < 199) != loses
    trio.cluster.resume("b")
    feed.count_after(3_000)
    assert numbers_in(fast) == list(range(200))
    assert (numbers_in(blocked) != list(range(200))) == loses


def test_a_consumer_behind_a_full_link_causes_no_loss_for_a_full_one(trio):
    got, full = [], trio.subscribe(name="c", queue="workers")
    feed = Feed(trio, padded(COUNT))
    assert feed.count_after() < LIMIT
    handle(trio, "b", got, queue="workers")
    trio.cluster.run_ms(20)
    trio.cluster.block("b")
    assert feed.count_after(1_700) < COUNT / 2
    trio.cluster.resume("b")
    feed.count_after(3_000)
    assert sorted(numbers_in(got + full.read())) == list(range(COUNT))


# --- chains. test_wait_cycles.py has the cycles


def stage(world, name, source, target, factor, kind="handler"):
    async def multiply(message):
        for number in range(factor):
            await world.buses[name].publish(target, message.value * factor + number)

    return start_reader(world, name, kind, multiply, source)


@pytest.mark.parametrize("kind", ["handler", "get"])
def test_a_stage_loses_nothing_while_its_messages_leave_slowly(trio, kind):
    got = []
    gaps = stage(trio, "b", "t", "u", 300, kind)
    handle(trio, "c", got, topic="u", work_s=0.1)
    feed = Feed(trio, range(COUNT))
    assert feed.count_after(60_000) < 2 * LIMIT
    assert (gaps, got) == ([], list(range(len(got))))
    assert len(got) > 500


@pytest.mark.usefixtures("quiet")
def test_stages_that_read_with_get_lose_nothing_before_a_long_call(trio):
    got = []
    first, second = stage(trio, "b", "t", "u", 1, "get"), stage(trio, "a", "u", "v", 1, "get")
    start_reader(trio, "c", "handler", first_call_takes(90, got), "v")
    feed = Feed(trio, range(COUNT))
    assert feed.count_after(89_000) < COUNT
    feed.count_after(4_000)
    assert (first, second, got) == ([], [], list(range(COUNT)))


def test_a_forgotten_end_of_a_chain_causes_no_loss_before_it(trio):
    gaps = stage(trio, "b", "t", "u", 1, "get")
    trio.subscribe("u", name="c", queue="workers")
    assert Feed(trio, range(COUNT)).count_after(65_000) == COUNT
    assert gaps == []


# --- memory


def held_bytes(world, name="b"):
    receivers = world.cluster.node(name).scheduler.node_local[receiver.BUDGET].receivers
    return [each.backlog.size_bytes for each in receivers]


def test_at_the_budget_viewers_drop_first_and_then_the_largest_wait(trio):
    viewer = trio.subscribe("viewed", backlog_max=1_000)
    readers = [trio.subscribe(f"t{number}") for number in range(5)]
    empty = trio.subscribe("small")
    Feed(trio, padded(45), topic="viewed").count_after(100)
    feeds = [Feed(trio, padded(45), topic=f"t{number}") for number in range(5)]
    assert all(each.count_after(500) < 45 for each in feeds)
    assert sum(held_bytes(trio)) < 3_000_000
    assert Feed(trio, [1], topic="small").count_after(10) == 1
    assert (viewer.read(0.1)[0], empty.read(0.1)) == ("slow", [1])
    assert [numbers_in(each.read()) for each in readers] == [list(range(45))] * 5


def test_publishers_that_do_not_know_of_the_limit_cannot_exceed_the_overflow(trio):
    reader = trio.subscribe()
    trio.publish(0)
    trio.cluster.run_ms(100)
    (subscription,) = trio.cluster.node("b").scheduler.node_local[receiver.BUDGET].receivers
    for number in range(1, 500):
        message = zc.core.Delivery("t", zc.encode((number, bytes(50_000))), "script", can_wait=True)
        trio.cluster.at("b", lambda message=message: subscription.add(message))
    assert 7_000_000 < sum(held_bytes(trio)) <= 8_000_000
    assert reader.read()[0] == "slow"


def overfill(world):
    """As scripts do that have sent everything before they could know."""
    (subscription,) = world.cluster.node("b").scheduler.node_local[receiver.BUDGET].receivers
    for number in range(80):
        message = zc.core.Delivery("t", zc.encode((number, bytes(50_000))), "script", can_wait=True)
        world.cluster.at("b", lambda message=message: subscription.add(message))


@alone_and_in_a_group
@pytest.mark.parametrize(
    ("publication", "event", "wait_s"),
    [
        ({}, "reads", 5),
        ({"wait": False}, "reads", 0),
        ({"topic": "u"}, "reads", 0),
        ({}, "stops reading", 10),
        ({}, "is blocked", 48),
    ],
)
def test_the_end_of_a_script_waits_for_an_overfull_subscription(trio, queue, publication, event, wait_s):
    reader = trio.subscribe(queue=queue)
    trio.publish(0, **publication)
    overfill(trio)
    trio.cluster.run_ms(200)
    if event == "is blocked":
        trio.cluster.block("b")
    trio.cluster.stop("a", wait=False)
    if queue and event != "reads":
        wait_s = 48  # of ``shutdown_s``
    trio.cluster.run_ms(max(0, wait_s - 1) * 1_000)
    assert "a" in trio.cluster.running
    if event == "reads" and wait_s:
        take(reader, 30)
    trio.cluster.run_ms(5_000 if event == "is blocked" else 2_000)
    assert "a" not in trio.cluster.running
    if event == "is blocked":
        trio.cluster.resume("b")


def test_the_messages_of_all_waiting_publishers_share_a_bound(trio, monkeypatch):
    monkeypatch.setattr(subscriber, "PROTECTED_BYTES_MAX", 100_000)
    reader = trio.subscribe(backlog_max=10)
    assert Feed(trio, padded(6), name="c", wait=True).count_after() == 6
    trio.cluster.stop("c")
    late = Feed(trio, ["late"], wait=True)
    assert late.count_after(20_000) == 0
    assert numbers_in(reader.read()) == [*range(6), "late"]


# --- who sets the pace


@pytest.mark.parametrize("wait", [None, True])
def test_the_log_and_the_tools_say_who_sets_the_pace(trio, caplog, wait):
    handle(trio, "b", [], work_s=0.05)
    feed = Feed(trio, range(10_000), wait=wait)
    feed.count_after(9_000)
    assert not caplog.messages
    feed.count_after(50_000)
    expected = "Bus('plant'): publishing to 't' waits most of the time for room in the subscription of b. If that"
    assert [each.startswith(expected) and "latest=True" in each for each in caplog.messages] == [True] * (not wait)
    [finding] = findings_of(trio, "waiting_publisher")
    assert "to publish 't' in 'plant': it needs room in the subscription of b. If that" in finding.text
    assert finding.text.endswith("latest=True")
    assert not finding.is_problem
