"""Broadcasts between nodes that have not met: at a start, in a deploy, and from a publisher that has departed."""

import asyncio
import enum
import threading

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import (
    PADDING,
    Bus,
    as_hidden,
    bus,
    groups,
    list_only_nodes,
    start_with,
)
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.runtime.broadcasts.protocol import ledger
from zmqcluster.testing import Simulation

both_kinds = pytest.mark.parametrize("topic", ["t", "group"])


@pytest.fixture
def world(monkeypatch):
    with Simulation(1, ["a", "b", "c", "d"], clients=["web"], timing=zc.Timing.lan()) as cluster:
        yield Bus(cluster, SlowLinks(monkeypatch))


def start_feed(world, name, topic, messages):
    async def feed():
        await zc.Supervisor.start_link([bus, groups])
        for message in messages:
            (bus if topic == "t" else groups).broadcast(topic, message)
        await zc.forever()

    world.cluster.start(name, feed)


def start_reader(world, name, topic="t"):
    """Start a node that subscribes before it has met any other."""

    async def reader():
        await zc.Supervisor.start_link([bus, groups])
        bus.subscribe(topic) if topic == "t" else groups.join(topic)
        while True:
            message = await zc.receive()
            world.got[name].append(message[0] if type(message) is tuple else message)

    world.cluster.start(name, reader)


def cut_off(world, name):
    world.cluster.cut([name], [each for each in world.cluster.names if each != name])


def heal(world):
    world.cluster.heal()
    world.cluster.run_ms(25_000)


@both_kinds
@pytest.mark.parametrize("stops_at_once", [False, True])
def test_first_broadcasts_reach_running_nodes_and_clients(world, topic, stops_at_once, caplog):
    world.start("b", "web")
    world.subscribe("b", topic)
    world.subscribe("web", topic)
    world.cluster.weather(latency_ms=(40, 60))
    start_feed(world, "a", topic, [(number,) for number in range(100)])
    if stops_at_once:
        world.cluster.run_ms(10)
        world.cluster.stop("a")
    world.cluster.run_ms(15_000)
    assert world.got["b"] == list(range(100))
    assert world.got["web"] == list(range(100))
    assert "broadcasts" not in caplog.text


def test_first_broadcast_has_the_value_at_its_call(world):
    def changing():
        prices = []
        for number in range(2):
            prices.append(number)
            yield (prices,)

    world.start("b", subscribers="b")
    start_feed(world, "a", "t", changing())
    world.cluster.run_ms(1_000)
    assert world.got["b"] == [[0], [0, 1]]


def test_node_that_blocks_its_loop_at_its_start_still_keeps_them(world):
    world.start("b", subscribers="b")
    cut_off(world, "a")
    start_feed(world, "a", "t", [(0,)])
    world.cluster.run_ms(10)
    world.cluster.block("a")
    world.cluster.run_ms(30_000)
    world.cluster.resume("a")
    heal(world)
    assert world.got["b"] == [0]


@both_kinds
@pytest.mark.parametrize("count", [3, 100], ids=["kept", "too many"])
def test_node_that_starts_later_gets_neither_old_broadcasts_nor_lagged(world, topic, count):
    start_feed(world, "a", topic, [("old", PADDING)] * count)
    world.cluster.run_ms(1_000)
    start_reader(world, "b", topic)
    world.cluster.run_ms(1_000)
    world.publish(topic=topic)
    world.cluster.run_ms(15_000)
    assert world.got["b"] == [0]


def test_message_that_a_lone_node_cannot_encode_is_a_gap_for_its_first_peer(world, caplog):
    world.start("b", subscribers="b")
    start_feed(world, "a", "t", [(0,), threading.Lock(), (2,)])
    world.cluster.run_ms(1_000)
    assert world.got["b"] == [0, zc.Lagged("pubsub", "bus", "t", 1), 2]
    assert "cannot get one of its first broadcasts in 'bus'" in caplog.text
    with pytest.raises(zc.EncodeError):
        world.cluster.at("a", lambda: bus.broadcast("t", threading.Lock()))


@both_kinds
def test_hidden_node_never_makes_a_broadcast_fail(world, topic, monkeypatch):
    world.start("a")
    start_with(world, "c", monkeypatch, as_hidden)
    world.subscribe("a", topic)
    world.subscribe("c", topic)
    world.publish(topic=topic, padding=threading.Lock())
    world.publish(topic=topic)
    world.cluster.run_ms(100)
    assert world.got["a"] == [0, 1]
    assert [getattr(each, "count", "message") for each in world.got["c"]] == [1, "message"]


def test_hidden_node_that_was_listening_gets_the_first_broadcasts(world, monkeypatch):
    start_with(world, "c", monkeypatch, as_hidden)
    world.subscribe("c")
    start_feed(world, "a", "t", [(0,), (1,)])
    world.cluster.run_ms(3_000)
    assert world.got["c"] == [0, 1]


def test_script_waits_for_a_client_that_has_yet_to_dial_it(world, monkeypatch):
    list_only_nodes(monkeypatch)
    world.start("b", "web", subscribers=["web"])
    world.cluster.weather(latency_ms=(20, 20))
    start_feed(world, "a", "t", [(0,)])
    world.cluster.run_ms(1)
    world.cluster.stop("a")
    assert world.got["web"] == [0]


@pytest.mark.parametrize("running_ms", [10, 15_000])
def test_node_that_reaches_nobody_warns_at_its_stop(world, caplog, running_ms):
    world.start("b")
    cut_off(world, "a")
    start_feed(world, "a", "t", [(0,)])
    world.cluster.run_ms(running_ms)
    world.cluster.stop("a")
    assert f"its broadcasts may not have reached {world.cluster.full_name('b')}" in caplog.text


def test_rolling_deploy_of_publishers_causes_no_lagged(world):
    async def program():
        await zc.Supervisor.start_link([bus, groups])
        async with bus.listen("t") as messages:
            while True:
                bus.broadcast("t", (next(world.numbers),))
                await asyncio.sleep(0.02)
                while messages._reader.has_messages:
                    world.got["nodes"].append(await anext(messages))

    world.start("web", subscribers=["web"])
    for name in "abc":
        world.cluster.start(name, program)
    for pause_ms in (12_000, 500):
        for name in "abc":
            world.cluster.run_ms(pause_ms)
            world.cluster.stop(name)
            world.cluster.restart(name)
    world.cluster.run_ms(12_000)
    for name in "abc":
        world.cluster.stop(name)
    assert world.lagged("nodes") == []
    assert sorted(world.got["web"]) == list(range(next(world.numbers)))


@both_kinds
@pytest.mark.parametrize("starter", ["publisher", "subscriber"])
def test_node_that_starts_during_a_long_cut_causes_lagged(world, topic, starter):
    cut_off(world, "b")
    if starter == "subscriber":
        world.start("a")
    start_reader(world, "b", topic)
    if starter == "publisher":
        world.start("a")
    world.cluster.run_ms(1_000)
    world.publish(topic=topic)
    world.cluster.run_ms(15_000)
    heal(world)
    assert world.got["b"] == world.lagged("b") != []


@both_kinds
@pytest.mark.parametrize("end", ["stop", "crash"])
@pytest.mark.parametrize("cut", ["from all", "from the publisher", "since its start"])
def test_survivors_report_a_publisher_that_the_subscriber_never_met(world, topic, end, cut):
    if cut == "since its start":
        cut_off(world, "b")
    world.start("b", "c", "d")
    world.subscribe("b", topic)
    world.cluster.run_ms(5_000)
    world.cluster.cut(["b"], ["a"] if cut == "from the publisher" else ["a", "c", "d"])
    world.start("a")
    world.publish(topic=topic)
    world.cluster.run_ms(100)
    getattr(world.cluster, end)("a")
    heal(world)
    assert len(world.got["b"]) == len(world.lagged("b")) == 1


def test_lost_node_that_hears_of_no_departure_still_gets_lagged(world, monkeypatch):
    monkeypatch.setattr(ledger, "DEPARTURES_MAX", 0)
    world.start("b")
    world.start("c", subscribers="b")
    cut_off(world, "b")
    world.start("a")
    world.publish()
    world.cluster.stop("a")
    heal(world)
    assert len(world.got["b"]) == len(world.lagged("b")) == 1


def test_node_that_returns_from_a_long_cut_alarms_nobody_else(world):
    world.start("a", "b", "c", subscribers="abc")
    world.publish()
    world.cluster.run_ms(100)
    cut_off(world, "c")
    world.cluster.run_ms(30_000)
    heal(world)
    assert world.got["a"] == world.got["b"] == [0]


def test_member_that_joins_in_a_cut_that_nobody_has_noticed_gets_lagged(world):
    world.start("a", "b")
    world.publish(topic="group")
    world.cluster.run_ms(100)
    cut_off(world, "b")
    world.subscribe("b", "group")
    world.publish(topic="group")
    world.cluster.run_ms(4_000)
    heal(world)
    assert world.got["b"] == world.lagged("b") != []


def test_after_joined_a_node_knows_the_members_of_its_peers(world):
    async def buyer():
        await zc.Supervisor.start_link([groups])
        await zc.joined(1, 5)
        world.got["picked"].append(groups.pick("group").node)
        await zc.forever()

    world.start("b")
    world.subscribe("b", "group")
    world.cluster.weather(latency_ms=(40, 60))
    world.cluster.start("a", buyer)
    world.cluster.run_ms(2_000)
    assert world.got["picked"] == [world.cluster.full_name("b")]


def test_groups_that_start_on_a_connected_node_reach_members_at_once(world):
    async def late():
        await groups.start_link()
        groups.broadcast("group", (0,))
        await zc.forever()

    world.cluster.start("a")
    world.start("b")
    world.subscribe("b", "group")
    world.cluster.run_ms(61_000)
    world.cluster.spawn("a", late)
    world.cluster.run_ms(100)
    assert world.got["b"] == [0]


@zc.message
class Metal(enum.StrEnum):
    GOLD = "gold"


def test_topic_that_cannot_be_decoded_is_a_gap_for_patterns_and_further_fields_are_ignored(world):
    async def listen():
        async with bus.listen(pattern=">") as messages:
            world.got["b"] = [await anext(messages), await anext(messages)]

    world.start("a", "b")
    world.cluster.spawn("b", listen)
    world.cluster.run_ms(100)
    connection = world.cluster.node("a").scheduler.connection_to(world.cluster.full_name("b"))
    unknown = zc.encode(("zmqcluster.pubsub:bus", Metal.GOLD, None)).replace(b"Metal", b"Stone")
    longer = zc.encode(("zmqcluster.pubsub:bus", "t", None, "of a later release"))
    world.cluster.at("a", lambda: [connection.send_broadcast(head + zc.encode(1)) for head in (unknown, longer)])
    world.cluster.run_ms(100)
    assert world.got["b"] == [(">", zc.Lagged("pubsub", "bus", ">", 0)), ("t", 1)]
