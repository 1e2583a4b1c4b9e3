"""``publish(wait=True)`` between simulated nodes: when it waits, and what the subscriptions then get."""

import asyncio
import inspect
from contextlib import contextmanager

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE, BusWorld, pair, world  # noqa: F401
from tests.support.bus.quiet_simulation import QuietSimulation
from zmqcluster.bus.subscriptions import receiver
from zmqcluster.runtime.broadcasts import link
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.back_pressure.publisher import Obstacle
from zmqcluster.runtime.broadcasts.protocol.notices import CLOSED, WindowState
from zmqcluster.tools.monitoring import inspect as inspector
from zmqcluster.tools.monitoring.traffic.collect import measure
from zmqcluster.tools.monitoring.traffic.findings import findings

MIB = 2**20
LAYOUTS = {
    "one_host": {"nodes": "abc", "hosts": [["a", "b", "c"]]},
    "three_hosts": {"nodes": "abc"},
    "relay": {"nodes": "c", "clients": ["a", "b"]},
}

in_each_layout = pytest.mark.parametrize("trio", LAYOUTS, indirect=True)
here_and_there = pytest.mark.parametrize("name", ["a", "b"], ids=["same_node", "other_node"])


@contextmanager
def world_of(nodes, **options):
    with QuietSimulation(1, list(nodes), of_buses="abc", timing=zc.Timing.lan(), **options) as cluster:
        world = BusWorld(cluster)
        for name in "cba":
            world.start(name)
        world.meet()
        yield world


@pytest.fixture
def trio(request):
    with world_of(**LAYOUTS[getattr(request, "param", "three_hosts")]) as world:  # noqa: F811
        yield world


class Producer:
    """A task that publishes ``values`` with ``wait=True``."""

    def __init__(self, world, values, *, name="a", topic="t", **options):  # noqa: F811
        self.world = world
        self.sent = []
        running = self._run(name, topic, values, options)
        self.task = world.cluster.at(name, lambda: world.cluster.loop.create_task(running))

    async def _run(self, name, topic, values, options):
        for value in values:
            await self.world.buses[name].publish(topic, value, wait=True, **options)
            self.sent.append(value)

    def count_after(self, duration_ms=500):
        self.world.cluster.run_ms(duration_ms)
        if self.task.done():
            self.task.result()
        return len(self.sent)


def take(reader, count=1):
    return [reader.world.run(reader.name, reader.subscription.get, 1).value for _ in range(count)]


def leave(reader):
    reader.world.run(reader.name, reader.subscription.__aexit__)


def handle(world, name, got, *, work_s=0.0, topic="t", **options):  # noqa: F811
    async def on_message(message):
        await asyncio.sleep(work_s)
        got.append(message.value)

    return world.run(name, world.buses[name].on, topic, on_message, on_lagged=got.append, **options)


# --- whom it waits for


@in_each_layout
@here_and_there
@pytest.mark.parametrize("queue", [None, "workers"])
def test_it_waits_for_a_subscription_and_then_for_room(trio, name, queue):
    producer = Producer(trio, range(50))
    assert producer.count_after() == 0
    reader = trio.subscribe(name=name, queue=queue, backlog_max=3)
    assert producer.count_after() == 3
    assert reader.read() == list(range(50))


@here_and_there
def test_each_message_that_is_read_makes_room(trio, name):
    reader = trio.subscribe(name=name, backlog_max=100)
    producer = Producer(trio, range(200))
    assert producer.count_after(5_000) == 100
    for count in (101, 102):
        take(reader)
        assert producer.count_after(200) == count


def test_a_message_counts_for_its_consumer_until_it_is_acknowledged(trio):
    reader = trio.subscribe(queue="workers", backlog_max=1)
    producer = Producer(trio, range(3))
    assert take(reader) == [0]
    assert producer.count_after() == 1
    assert take(reader) == [1]
    assert producer.count_after() == 2


def test_the_slowest_ordinary_subscription_sets_the_pace(trio):
    fast, slow = [], trio.subscribe(name="c", backlog_max=5)
    handle(trio, "b", fast)
    assert Producer(trio, range(20)).count_after() == 5
    assert slow.read() == fast == list(range(20))


def test_the_consumer_that_has_room_gets_the_message(trio):
    fast, stuck = [], trio.subscribe(name="c", queue="workers", backlog_max=2)
    handle(trio, "b", fast, queue="workers", backlog_max=2, work_s=0.001)
    assert Producer(trio, range(100)).count_after(2_000) == 100
    held = stuck.read()
    assert len(held) == 2
    assert sorted(held + fast) == list(range(100))


@pytest.mark.parametrize(("size_bytes", "count"), [(MIB, 8), (20 * MIB, 1)])
def test_a_subscription_holds_8_mib_or_one_larger_message(trio, size_bytes, count):
    reader = trio.subscribe(name="a")
    assert Producer(trio, [bytes(size_bytes)] * (count + 2)).count_after() == count
    assert len(reader.read()) == count + 2


def test_the_topics_of_a_pattern_share_its_window_and_take_turns(trio):
    reader = trio.subscribe("t.*", backlog_max=4)
    producers = [Producer(trio, [topic] * 30, topic=topic) for topic in ("t.x", "t.y")]
    assert sum(each.count_after() for each in producers) == 4
    values = take(reader, 24)
    assert min(values.count("t.x"), values.count("t.y")) >= 8


def test_a_subscription_to_many_topics_is_known_completely(trio):
    reader = trio.subscribe([f"t.{number}" for number in range(120)], backlog_max=1)
    assert Producer(trio, range(3), topic="t.119").count_after() == 1
    assert reader.read() == [0, 1, 2]


def test_a_late_subscriber_gets_no_more_than_it_has_room_for(trio):
    handle(trio, "b", [], work_s=0.001, backlog_max=50)
    producer = Producer(trio, range(2_000))
    producer.count_after(100)
    late = trio.subscribe(name="c", backlog_max=2)
    count = producer.count_after()
    assert take(late) == [count - 2]


@here_and_there
def test_latest_tools_and_pubsub_are_no_subscribers_and_never_full(trio, name):
    tool = zc.AsyncBus(SCOPE)
    tool._lifetime.use_for_tool()

    async def listen():
        await zc.Supervisor.start_link([zc.PubSub(SCOPE)])
        zc.PubSub(SCOPE).subscribe("t")
        await zc.forever()

    trio.cluster.at(name, lambda: zc.spawn(listen))
    latest = trio.subscribe(name=name, latest=True, backlog_max=1)
    bus, trio.buses[name] = trio.buses[name], trio.run(name, tool.__aenter__)
    tools = [trio.subscribe(name=name, backlog_max=1, queue=queue) for queue in (None, "tools")]
    trio.buses[name] = bus
    producer = Producer(trio, range(10))
    assert producer.count_after(3_000) == 0
    reader = trio.subscribe(name="c")
    assert producer.count_after() == 10
    assert reader.read() == list(range(10))
    assert latest.read() == [9]
    assert [each.read() for each in tools] == [["slow", 9]] * 2


def test_a_starting_publisher_first_meets_all_running_programs(world):  # noqa: F811
    readers = []
    for name in "bc":
        world.start(name)
        readers.append(world.subscribe(name=name, backlog_max=2))
    world.meet()
    world.start("a")
    Producer(world, range(10)).count_after()
    assert [take(each) for _ in range(10) for each in readers] == [[number] for number in range(10) for _ in "bc"]


def _block_a_peer_that_may_subscribe(world):  # noqa: F811
    """A PubSub wants its whole scope, so only an answer can say that it has no subscription of a Bus."""

    async def listen():
        await zc.Supervisor.start_link([zc.PubSub(SCOPE)])
        await zc.forever()

    world.cluster.at("b", lambda: zc.spawn(listen))
    world.subscribe(name="c")
    world.cluster.run_ms(100)
    world.cluster.block("b")


def test_a_silent_peer_delays_the_first_message_by_a_second(trio):
    _block_a_peer_that_may_subscribe(trio)
    producer = Producer(trio, range(3))
    assert [producer.count_after(950), producer.count_after(100)] == [0, 3]
    trio.cluster.resume("b")


def test_a_peer_that_subscribers_has_found_silent_delays_no_message(trio):
    _block_a_peer_that_may_subscribe(trio)
    assert trio.run("a", trio.buses["a"].subscribers, "t") == ["c"]
    assert Producer(trio, range(3)).count_after(100) == 3
    trio.cluster.resume("b")


def test_a_silent_peer_that_has_listed_the_topic_is_awaited(trio):
    readers = [trio.subscribe(name=name) for name in "bc"]
    trio.cluster.block("b")
    producer = Producer(trio, range(3))
    assert producer.count_after(1_500) == 0
    trio.cluster.resume("b")
    assert producer.count_after(100) == 3
    assert [each.read() for each in readers] == [[0, 1, 2]] * 2


# --- nothing is dropped


def test_many_publishers_each_have_their_own_window(trio):
    reader = trio.subscribe(backlog_max=2)
    producers = [Producer(trio, [(name, number) for number in range(20)], name=name) for name in "abc"]
    assert [each.count_after() for each in producers] == [2, 2, 2]
    values = reader.read()
    assert [[each for each in values if each[0] == name] for name in "abc"] == [each.sent for each in producers]
    assert len(values) == 60


@pytest.mark.parametrize("queue", [None, "workers"])
def test_a_flood_evicts_only_the_messages_that_did_not_wait(trio, queue):
    reader = trio.subscribe(backlog_max=2, queue=queue)
    for waited in ("first", "second"):
        trio.publish(waited, wait=True)
        trio.publish(*range(10))
    trio.cluster.run_ms(100)
    assert reader.read() == ["first", "slow", "second", "slow", 8, 9]
    assert [gap.count for gap in reader.gaps] == [10, 8]


def test_the_budget_of_a_node_evicts_no_waited_message(monkeypatch):
    monkeypatch.setattr(receiver, "BUDGET_BYTES", 100_000)
    with world_of("abc") as trio:
        reader = trio.subscribe()
        assert Producer(trio, [bytes(50_000)] * 20).count_after() == 20
        assert reader.read() == [bytes(50_000)] * 20


def test_a_full_link_drops_only_the_messages_that_did_not_wait(monkeypatch):
    monkeypatch.setattr(link, "PUBLISHER_BYTES_MAX", 200_000)
    with world_of("abc") as trio:
        reader = trio.subscribe()
        trio.publish(0, wait=True)
        trio.cluster.block("b")
        for number in (1, 2, 3):
            trio.publish(*[bytes(100_000)] * 40, wait=False)
            trio.publish(number, wait=True)
        trio.cluster.resume("b")
        values = reader.read()
        assert [each for each in values if type(each) is int] == [0, 1, 2, 3]
        assert "slow" in values


def test_waited_and_plain_messages_keep_their_order(trio):
    reader = trio.subscribe(["t", "done"])
    trio.publish("before", topic="done")
    trio.publish(*range(3), wait=True, headers={"part": "1"})
    trio.publish("after", topic="done")
    assert reader.read() == ["before", 0, 1, 2, "after"]
    assert reader.messages[1].headers == {"part": "1"}


def test_a_retained_value_waits_and_is_retained(trio):
    producer = Producer(trio, [1, 2], retain=True)
    assert producer.count_after() == 0
    assert trio.subscribe(backlog_max=1).read() == [1, 2]
    assert trio.subscribe(name="c").read() == [[2]]


def test_a_full_subscription_delays_no_other_topic_or_request(trio):
    trio.subscribe(backlog_max=1)
    other = trio.subscribe("u")
    trio.run("b", trio.buses["b"].serve, "double", lambda number: 2 * number)
    assert Producer(trio, range(5)).count_after() == 1
    trio.publish(1, topic="u")
    trio.publish(2, topic="u", wait=True)
    assert trio.run("a", trio.buses["a"].request, "double", 4) == 8
    assert other.read() == [1, 2]


# --- subscriptions that end


@here_and_there
def test_the_end_of_a_full_subscription_ends_the_wait(trio, name):
    full, other = trio.subscribe(name=name, backlog_max=1), trio.subscribe(name="c")
    producer = Producer(trio, range(5))
    assert producer.count_after() == 1
    leave(full)
    assert other.read() == list(range(5))


def test_the_crash_of_a_full_subscriber_ends_the_wait(trio):
    trio.subscribe(backlog_max=1)
    other = trio.subscribe(name="c")
    producer = Producer(trio, range(5))
    assert producer.count_after() == 1
    trio.cluster.crash("b")
    assert producer.count_after(30_000) == 5
    assert other.read() == list(range(5))


@here_and_there
@pytest.mark.parametrize("queue", [None, "workers"])
def test_the_only_handler_restarts_without_a_loss(trio, name, queue):
    got = []
    producer = Producer(trio, range(400))
    for _ in range(4):
        handler = handle(trio, name, got, queue=queue, work_s=0.001, backlog_max=20)
        trio.cluster.run_ms(30)
        trio.run(name, handler.stop)
        assert producer.count_after() == len(got) < 400
    handle(trio, name, got, queue=queue)
    producer.count_after()
    assert got == list(range(400))


def test_a_call_in_the_outbox_gets_no_gate_for_a_subscription_that_ends(trio):
    """A thread may put its call there just before the node reads the notice of that end."""
    trio.subscribe()
    trio.publish(0, wait=True)
    windows = addressing_of(trio.cluster.node("a").scheduler).windows
    (window,) = windows._known(trio.name_of("b"), f"zmqcluster.pubsub:{SCOPE}").by_number.values()
    (outbox,) = windows.outboxes
    found = []

    def end_subscription():
        outbox.put(lambda: found.append(windows.gate_for(window.scope, "t", ())))
        windows.on_notice(window.node, WindowState(window.scope, window.subscription, (), 1, CLOSED))

    trio.cluster.loop.call_soon(end_subscription, context=trio.cluster.node("a").scheduler.context.copy())
    trio.cluster.run_ms(1)
    assert [type(each) for each in found] == [Obstacle]


def test_a_queue_group_stays_required_while_it_is_empty(trio):
    got, monitor = [], trio.subscribe(name="c")
    handler = handle(trio, "b", got, queue="workers")
    trio.publish(0, wait=True)
    trio.run("b", handler.stop)
    with pytest.raises(TimeoutError, match="a consumer of the queue group 'workers'"):
        trio.publish("never", wait=True, timeout_s=1)
    producer = Producer(trio, [1])
    handle(trio, "b", got, queue="workers")
    assert producer.count_after() == 1
    assert got == monitor.read() == [0, 1]


def test_messages_that_are_handed_over_stay_protected(trio):
    leaving = trio.subscribe(queue="workers", backlog_max=30)
    assert Producer(trio, range(30)).count_after() == 30
    staying = trio.subscribe(name="c", queue="workers", backlog_max=2)
    leave(leaving)
    assert staying.read() == list(range(30))


def test_the_window_still_counts_what_is_unread_after_an_outage(trio):
    reader = trio.subscribe(backlog_max=3)
    producer = Producer(trio, range(10))
    assert producer.count_after() == 3
    trio.cut("b")
    trio.cluster.run_ms(30_000)
    trio.heal()
    assert producer.count_after(10_000) == 3
    assert reader.read() == [0, 1, 2, "unreachable", *range(3, 10)]


def test_a_message_that_never_arrives_does_not_keep_its_place(trio):
    reader = trio.subscribe(backlog_max=2)
    trio.publish(0, wait=True)
    assert reader.read() == [0]
    (subscription,) = trio.cluster.node("b").scheduler.routes[f"zmqcluster.pubsub:{SCOPE}"].addressed.values()
    subscription.is_in_effect = False  # so it discards what arrives
    assert Producer(trio, range(10)).count_after(2_000) == 10


def test_a_publisher_forgets_the_windows_of_those_who_have_left(trio):
    for queue in (None, "workers"):
        reader = trio.subscribe(queue=queue)
        trio.publish(0, wait=True)
        reader.read()
        leave(reader)
    trio.cluster.run_ms(100)
    windows = addressing_of(trio.cluster.node("a").scheduler).windows
    assert not any(known.by_number for scopes in windows._by_node.values() for known in scopes.values())


# --- errors


@pytest.mark.parametrize("timeout_s", [0, 0.1, 3])
def test_after_a_timeout_nobody_has_got_the_message(trio, timeout_s):
    with pytest.raises(TimeoutError, match="for a first subscriber; nobody got it"):
        trio.publish("never", wait=True, timeout_s=timeout_s)
    full, other = trio.subscribe(backlog_max=1), trio.subscribe(name="c")
    trio.publish(0, wait=True, timeout_s=timeout_s)
    began_s = trio.cluster.loop.time()
    with pytest.raises(TimeoutError, match="room in the subscription of b;"):
        trio.publish("never", wait=True, timeout_s=timeout_s)
    assert trio.cluster.loop.time() - began_s == pytest.approx(timeout_s, abs=0.02)
    assert full.read() == other.read() == [0]


def test_a_cancelled_call_sends_nothing(trio):
    reader = trio.subscribe(backlog_max=1)
    first, second = Producer(trio, [0, "never"]), Producer(trio, [1])
    first.count_after()
    first.task.cancel()
    assert reader.read() == [0, 1]
    assert second.sent == [1]


@pytest.mark.parametrize("options", [{"timeout_s": 1}, {"wait": 1}, {"wait": 0}, {"wait": True, "timeout_s": -1}])
def test_bad_arguments_raise_before_anything_is_sent(pair, options):  # noqa: F811
    reader = pair.subscribe()
    with pytest.raises(zc.ConfigError, match=r"wait|timeout_s"):
        pair.publish(0, **options)
    assert reader.read() == []


@pytest.mark.parametrize("bus_class", [zc.Bus, zc.AsyncBus])
def test_the_options_are_keyword_only(bus_class):
    parameters = inspect.signature(bus_class.publish).parameters
    assert list(parameters) == ["self", "topic", "value", "headers", "retain", "wait", "timeout_s", "queue"]
    assert parameters["wait"].kind is parameters["timeout_s"].kind is inspect.Parameter.KEYWORD_ONLY
    with pytest.raises(TypeError, match="positional arguments"):
        assert bus_class(SCOPE).publish("t", 1, None, False, True)


def test_each_queue_group_has_its_own_choice(trio):
    readers = [trio.subscribe(name=name, queue=queue, backlog_max=2) for queue in "xyz" for name in "bc"]
    assert Producer(trio, range(5)).count_after() == 4
    assert [len(take(each, 2)) for each in readers] == [2] * 6


@pytest.mark.parametrize("queue", [None, "workers"])
def test_a_handler_cannot_wait_for_its_own_subscription(trio, queue):
    errors = []

    async def echo(message):
        try:
            for number in range(5 if message.value == "go" else 0):
                await trio.buses["a"].publish("t", number, wait=True)
        except zc.UsageError as error:
            errors.append(str(error))

    trio.run("a", trio.buses["a"].on, "t", echo, queue=queue, backlog_max=2)
    trio.publish("go")
    trio.cluster.run_ms(100)
    assert ["its own subscription to 't' is full" in each for each in errors] == [True]


def test_a_long_wait_for_a_consumer_is_logged_once(trio, caplog):
    producer = Producer(trio, range(2), queue="workers")
    producer.count_after(9_000)
    assert not caplog.messages
    producer.count_after(90_000)
    awaited = "a consumer of the queue group 'workers'"
    assert caplog.messages == [f"Bus('plant'): a message to 't' has waited 10 s for {awaited}"]


def test_the_tools_show_a_long_wait_while_it_lasts(trio):
    def shown():
        summary = trio.cluster.run_on("c", lambda: measure([trio.name_of("c")], 0.01))
        return [(each.is_problem, each.text) for each in findings(summary) if each.kind == "waiting_publisher"]

    for name in "abc":
        trio.run(name, inspector.serve)
    producer = Producer(trio, range(2))
    producer.count_after(12_000)
    assert shown() == [(True, "a has waited 0m 12s to publish 't' in 'plant': it needs a first subscriber")]
    reader = trio.subscribe(backlog_max=1)
    producer.count_after(12_000)
    waiting = "a has waited 0m 12s to publish 't' in 'plant': it needs room in the subscription of b"
    assert shown() == [(False, f"{waiting}. If that subscriber may skip messages, subscribe with latest=True")]
    reader.read()
    assert shown() == []


def findings_of(world, kind):  # noqa: F811
    for name in "abc":
        world.run(name, inspector.serve)
    summary = world.cluster.run_on("c", lambda: measure([world.name_of("c")]))
    return [each for each in findings(summary) if each.kind == kind]


@pytest.mark.parametrize("queue", [None, "workers"])
@pytest.mark.parametrize("plain_count", [0, 50])
def test_a_backlog_is_a_problem_for_the_tools_only_if_it_may_drop(trio, queue, plain_count):
    handle(trio, "b", [], work_s=0.2, queue=queue, backlog_max=100)
    Producer(trio, range(1_000)).count_after()
    trio.publish(*range(plain_count))
    [finding] = findings_of(trio, "slow_subscriber")
    assert finding.is_problem == ("too slowly" in finding.text) == (plain_count > 0)


def test_the_tools_say_that_a_hanging_handler_may_be_waiting_to_publish(trio):
    async def forward(message):
        if message.value == "forward":
            await trio.buses["b"].publish("results", 1, wait=True)

    trio.run("b", trio.buses["b"].on, "t", forward)
    trio.publish("ignore", "forward", "ignore")
    trio.cluster.run_ms(15_000)
    [finding] = findings_of(trio, "hung_handler")
    assert finding.text.endswith("Its program is waiting to publish 'results', which may be the cause")
    trio.subscribe("results")


def test_a_node_stops_while_one_of_its_processes_waits(trio):
    async def wait():
        await trio.buses["a"].publish("t", 1, wait=True)

    trio.cluster.spawn("a", wait)
    trio.cluster.run_ms(2_000)
    trio.cluster.stop("a")
    assert sorted(trio.cluster.running) == ["b", "c"]


# --- closing


def forward(world, errors):  # noqa: F811
    async def pass_on(message):
        try:
            await world.buses["b"].publish("u", message.value, wait=True)
        except zc.NoConnectionError:
            errors.append(world.cluster.loop.time())

    world.run("b", world.buses["b"].on, "t", pass_on, backlog_max=5)


def test_pressure_passes_through_a_chain_that_closes(trio):
    got = []
    forward(trio, [])
    handle(trio, "c", got, topic="u", work_s=0.5, backlog_max=2)
    producer = Producer(trio, range(100))
    assert producer.count_after(400) == 5 + 1 + 2 + 1
    trio.run("b", trio.buses["b"].close)
    assert got[:5] == list(range(5))
    producer.count_after(5_000)
    assert got == producer.sent


@pytest.mark.parametrize("queue", [None, "workers"])
def test_a_supervised_stage_restarts_without_a_loss(world, queue):  # noqa: F811
    bus = zc.AsyncBus(SCOPE)

    class Stage(zc.GenServer):
        async def init(self):
            await bus.on("t", self.pass_on, queue=queue, backlog_max=20)

        @zc.call
        async def pass_on(self, message):
            await bus.publish("u", message.value, wait=True)

    async def program():
        await zc.Supervisor.start_link([bus, Stage])
        await zc.forever()

    got = []
    for name in "ac":
        world.start(name)
    handle(world, "c", got, topic="u", work_s=0.01, backlog_max=2)
    world.cluster.start("b", program)
    producer = Producer(world, range(600))
    for _ in range(2):
        assert producer.count_after(1_500) < 600
        world.cluster.stop("b")
        world.cluster.restart("b")
    producer.count_after(10_000)
    assert got == list(range(600))


def test_a_closing_bus_waits_5_s_in_all_for_a_subscriber(trio):
    async def close():
        await trio.buses["b"].close()

    errors = []
    forward(trio, errors)
    Producer(trio, range(4)).count_after(30_000)
    began_s = trio.cluster.loop.time()
    trio.cluster.at("b", lambda: zc.spawn(close))
    trio.cluster.run_ms(20_000)
    assert [each - began_s for each in errors] == pytest.approx([5.5] * 4, abs=0.6)


def test_the_close_of_its_bus_ends_a_wait(trio):
    producer = Producer(trio, [0])
    producer.count_after()
    trio.run("a", trio.buses["a"].close)
    with pytest.raises(zc.UsageError, match="closed"):
        producer.count_after()
