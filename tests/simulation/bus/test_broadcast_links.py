"""Broadcasts to nodes that are slow, blocked, lost or still connecting: who is paused, and who is told of a loss."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import BURST, PADDING, Bus, bus, groups, start_with
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.core import Delivery
from zmqcluster.network.node_identity import capabilities_of
from zmqcluster.runtime.broadcasts import link
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER, SessionSource
from zmqcluster.runtime.broadcasts.protocol.ledger import RETURN_S
from zmqcluster.testing import Simulation


@pytest.fixture
def world(monkeypatch):
    with Simulation(1, ["a", "b", "c"], clients=["web"], timing=zc.Timing.lan()) as cluster:
        yield Bus(cluster, SlowLinks(monkeypatch))


# --- back pressure


@pytest.mark.parametrize("subscribers", ["b", "bc"])
def test_burst_to_receivers_that_are_all_slower_loses_nothing(world, subscribers):
    """The client takes everything at once, but has no subscriber."""
    world.start("a", "b", "c", "web", subscribers=subscribers)
    world.links.bytes_per_s.update(b=10e6, c=10e6)
    world.cluster.run_on("a", world.burst, 60_000)
    world.cluster.run_ms(5_000)
    assert all(world.got[name] == list(range(BURST)) for name in subscribers)


def test_node_that_has_listened_long_ago_does_not_set_the_pace(world):
    world.start("a", "b", subscribers="b")
    world.start("c")
    world.subscribe("c", "other")
    world.publish(topic="other")
    world.cluster.run_ms(61_000)
    world.links.bytes_per_s["b"] = 10e6
    world.cluster.run_on("a", world.burst, 60_000)
    world.cluster.run_ms(5_000)
    assert world.got["b"] == list(range(BURST))


def test_plain_task_that_outruns_all_receivers_gets_link_busy_and_may_retry(world):
    world.start("a", "b", "c", subscribers="bc")
    world.links.bytes_per_s.update(b=10e6, c=11e6)
    refused_count = number = 0
    while number < BURST:
        try:
            world.cluster.at("a", lambda number=number: bus.broadcast("t", (number, PADDING)))
            number += 1
        except zc.LinkBusy:
            refused_count += 1
            world.cluster.run_ms(100)
    world.cluster.run_ms(5_000)
    assert refused_count > 0 and world.got["b"] == world.got["c"] == list(range(BURST))


@pytest.mark.parametrize("healthy", ["a", "b"])
def test_slow_node_delays_the_others_once_and_is_told_exactly_what_it_lost(world, healthy):
    world.start("a", "b", "c", subscribers=[healthy, "c"])
    world.links.bytes_per_s["c"] = 2e6
    world.cluster.run_on("a", lambda: world.burst(size=2_000, pause_s=0.01), 21_000)
    world.cluster.run_ms(30_000)
    assert world.got[healthy] == list(range(2_000))
    expected = 0
    for each in world.got["c"]:
        assert type(each) is zc.Lagged or each == expected
        expected += each.count if type(each) is zc.Lagged else 1
    assert world.lagged("c") and expected == 2_000


def test_node_that_has_recovered_sets_the_pace_when_another_is_slower(world):
    world.start("a", "b", "c", subscribers="bc")
    world.cluster.spawn("a", world.burst, "t", 3_000)
    world.links.bytes_per_s.update(b=1e6, c=10e6)
    world.cluster.run_ms(2_000)
    world.links.bytes_per_s.update(b=30e6, c=1e6)
    world.cluster.run_ms(22_000)
    assert world.got["b"][-1] == 2_999


def test_slow_sole_member_of_one_group_does_not_delay_another_group(world):
    async def router():
        for number in range(400):
            groups.broadcast("group.slow", (number, PADDING))
            groups.broadcast("group.fast", (number,))
            await asyncio.sleep(0.01)

    world.start("a", "b", "c")
    world.subscribe("b", "group.fast")
    world.subscribe("c", "group.slow")
    world.links.bytes_per_s["c"] = 200e3
    world.cluster.run_on("a", router, 5_000)
    assert world.longest_wait_s("b") <= 1


def test_slow_node_does_not_delay_a_topic_with_few_broadcasts(world):
    async def feed():
        for number in range(3):
            bus.broadcast("rare", (number,))
            await asyncio.sleep(6)
            await world.burst(size=100, pause_s=0.04)

    world.start("a", "b", "c", subscribers="c")
    world.subscribe("b", "rare")
    world.links.bytes_per_s["c"] = 200e3
    world.cluster.run_on("a", feed, 33_000)
    assert world.longest_wait_s("b") <= 11


def test_slow_node_that_reconnects_delays_the_others_only_once(world):
    world.start("a", "b", "c", subscribers="bc")
    world.links.bytes_per_s["c"] = 1e6
    world.cluster.spawn("a", world.burst, "t", 1_500, 0.01)
    for _ in range(4):
        world.cluster.run_ms(4_000)
        world.cluster.at("c", lambda: zc.disconnect(world.cluster.full_name("a")))
    assert world.got["b"] == list(range(1_500))


def test_blocked_sole_receiver_pauses_a_publisher_for_at_most_a_second(world):
    world.start("a", "b", subscribers="b")
    world.cluster.block("b")
    world.cluster.run_on("a", world.burst, 1_000)
    world.cluster.resume("b")
    world.cluster.run_ms(2_000)
    *numbers, first, rest = world.got["b"]
    assert numbers == list(range(len(numbers)))
    assert [first, rest] == [zc.Lagged("pubsub", "bus", "t", count) for count in (1, BURST - len(numbers) - 1)]


def test_losses_of_further_topics_of_one_gap_have_no_count(world, monkeypatch):
    async def publish():
        await world.burst(size=30)
        bus.broadcast("second", (0,))
        bus.broadcast("third", (0,))

    monkeypatch.setattr(link, "PUBLISHER_BYTES_MAX", 1_000_000)
    monkeypatch.setattr(link, "GAP_KEYS_MAX", 2)
    world.start("a", "b", subscribers="ab")
    for topic in ("second", "third"):
        world.subscribe("b", topic, label=topic)
    world.cluster.block("b")
    world.cluster.run_on("a", publish)
    world.cluster.resume("b")
    world.cluster.run_ms(2_000)
    assert sum(each.count for each in world.got["second"]) == 1
    assert world.got["third"] == [zc.Lagged("pubsub", "bus", "third", 0)]


def test_call_of_a_plain_task_waits_behind_the_broadcasts_of_another(world):
    async def numbers_before_reply():
        await zc.erpc.call(world.cluster.full_name("b"), pong)
        return list(world.got["b"])

    async def in_two_tasks():
        await asyncio.create_task(world.burst(size=30))
        return await asyncio.create_task(numbers_before_reply())

    world.start("a", "b", subscribers="b")
    world.links.bytes_per_s["b"] = 3e6
    assert world.cluster.run_on("a", in_two_tasks) == list(range(30))


def test_others_pass_the_broadcasts_of_a_flooding_publisher(world):
    """Its own direct message stays behind them, and behind a report of the gap."""

    async def flood(pid):
        await world.burst()
        zc.send(pid, ("direct",))

    async def bystander():
        for number in range(10):
            bus.broadcast("quiet", (number,))
            assert await zc.erpc.call(world.cluster.full_name("b"), pong, timeout_s=0.5) == "pong"
            await asyncio.sleep(0.5)

    world.start("a", "b", subscribers="ab")
    world.subscribe("b", "quiet", label="quiet")
    world.links.bytes_per_s["b"] = 3e6
    world.cluster.spawn("a", flood, world.cluster.at("b", lambda: bus.subscribers("t")[0]))
    world.cluster.run_on("a", bystander)
    assert world.got["quiet"] == list(range(10)) and "direct" not in world.got["b"]
    world.cluster.run_ms(15_000)
    assert [type(each) for each in world.got["b"][-4:]] == [int, zc.Lagged, str, zc.Lagged]


@zc.remote
def pong():
    return "pong"


def test_direct_messages_have_room_of_their_own(world):
    world.start("a", "b", subscribers="ab")
    pid = world.cluster.at("b", lambda: bus.subscribers("t")[0])
    world.cluster.block("b")
    for _ in range(BURST):
        world.publish(padding=PADDING)
    for _ in range(300):
        world.cluster.at("a", lambda: zc.send(pid, ("direct", PADDING)))
    with pytest.raises(zc.LinkBusy):
        for _ in range(100):
            world.cluster.at("a", lambda: zc.send(pid, ("direct", PADDING)))
    assert world.cluster.node("a").scheduler.connection_to(pid.node).buffered_bytes < 70e6


def test_many_publishers_share_one_bound(world, monkeypatch):
    monkeypatch.setattr(link, "EXCUSED_BYTES_MAX", 4_000_000)
    world.start("a", "b", subscribers="b")
    world.cluster.block("b")
    for _ in range(20):
        world.cluster.spawn("a", world.burst, "t", 20, 1)
    world.cluster.run_ms(21_000)
    assert world.cluster.node("a").scheduler.connection_to(world.cluster.full_name("b")).buffered_bytes < 5e6
    world.cluster.resume("b")
    world.cluster.run_ms(2_000)
    assert sum(each.count if type(each) is zc.Lagged else 1 for each in world.got["b"]) == 400


def test_memory_of_their_queues_counts_for_many_publishers_of_little(world, monkeypatch):
    monkeypatch.setattr(link, "EXCUSED_BYTES_MAX", 2_000_000)
    world.start("a", "b", subscribers="b")
    world.cluster.block("b")
    world.cluster.run_on("a", lambda: world.burst(size=10))
    world.cluster.run_ms(2_000)
    world.cluster.run_on("a", lambda: [zc.spawn(bus.broadcast, "t", (0,)) for _ in range(5_000)])
    world.cluster.run_ms(100)
    world.cluster.resume("b")
    world.cluster.run_ms(2_000)
    assert sum(each.count for each in world.lagged("b")) > 3_000


# --- lost sessions


def cut_for(world, ms, during=lambda: None):
    world.cluster.cut("a", "b")
    world.cluster.run_ms(ms)
    during()
    world.cluster.heal()
    world.cluster.run_ms(20_000)


@pytest.mark.parametrize("topic", ["t", "group"])
def test_first_broadcast_of_a_node_is_reported_if_a_cut_loses_it(world, topic):
    world.start("a", "b")
    world.subscribe("b", topic)
    cut_for(world, 4_000, lambda: world.publish(topic=topic))
    assert [(each.topic, each.count) for each in world.got["b"]] == [(topic, 0)]


def test_cut_without_a_broadcast_in_the_scope_causes_no_lagged(world):
    world.start("a", "b", subscribers="b")
    world.publish()
    world.cluster.run_ms(100)
    cut_for(world, 4_000, lambda: world.publish(topic="group"))
    assert world.got["b"] == [0]


def test_direct_broadcast_to_a_lost_node_is_reported_when_it_returns(world):
    world.start("a", "b", subscribers="b")
    b = world.cluster.full_name("b")
    cut_for(world, 4_000, lambda: world.cluster.at("a", lambda: bus.direct_broadcast(b, "t", (0,))))
    assert world.got["b"] == world.lagged("b") != []


def test_first_connection_graceful_restart_and_silent_client_cause_no_lagged(world):
    world.start("a", "web")
    world.publish()
    world.start("b", subscribers="b")
    world.publish()
    world.cluster.stop("a")
    world.cluster.restart("a")
    world.cluster.crash("web")
    world.cluster.run_ms(20_000)
    assert world.got["b"] == [1]


def test_publisher_that_is_killed_and_never_returns_is_reported(world):
    world.start("a", "b", subscribers="b")
    world.publish()
    world.cluster.run_ms(100)
    world.cluster.crash("a")
    world.cluster.run_ms(RETURN_S * 1000 + 100)
    assert world.got["b"] == [0, zc.Lagged("pubsub", "bus", "t", 0)]


def test_blocked_node_does_not_take_the_goodbye_from_the_others(world):
    world.start("a", "b", "c", subscribers="bc")
    world.cluster.block("c")
    world.cluster.run_on("a", lambda: world.burst(size=50))
    world.cluster.stop("a")
    world.cluster.resume("c")
    world.cluster.run_ms(20_000)
    assert world.got["b"] == list(range(50))
    assert world.lagged("c") == world.got["c"][-1:]


def test_graceful_stop_sends_what_waits_for_a_slow_node(world):
    world.start("a", "b", subscribers="b")
    world.links.bytes_per_s["b"] = 5e6
    for _ in range(200):
        world.publish(padding=PADDING)
    world.cluster.stop("a")
    world.cluster.run_ms(20_000)
    assert world.got["b"] == list(range(200))


# --- what a node does with a broadcast


def test_node_without_a_subscriber_does_not_decode_it(world, monkeypatch):
    """The message is malformed, so each attempt shows."""
    decoded = []
    monkeypatch.setattr(SessionSource, "on_undecodable", lambda *_: decoded.append(zc.node().name))
    world.start("a", "b", "c", "web", subscribers="b")
    world.cluster.at("a", lambda: bus.broadcast("t", Delivery("t", b"\xc1")))
    world.cluster.run_ms(100)
    assert decoded == [world.cluster.full_name("b")]


def listen_to_pattern(world, name, pattern):
    async def subscriber():
        bus.subscribe(pattern=pattern)
        while True:
            topic, message = await zc.receive()
            world.got[pattern].append((topic, message if type(message) is zc.Lagged else message[0]))

    world.cluster.spawn(name, subscriber)
    world.cluster.run_ms(500)


def test_pattern_matches_on_the_receiving_node(world):
    world.start("a", "b")
    listen_to_pattern(world, "b", "t.*")
    for topic in ("t.a", "u.a", "t.b"):
        world.publish(topic=topic)
    world.cluster.run_ms(100)
    assert world.got["t.*"] == [("t.a", 0), ("t.b", 2)]


def test_each_kind_of_loss_reaches_a_pattern_as_a_pair(world):
    world.start("a", "b", "c", subscribers="c")
    listen_to_pattern(world, "b", "*")
    listen_to_pattern(world, "b", "other.>")
    world.cluster.block("b")
    world.cluster.run_on("a", world.burst, 60_000)
    world.cluster.resume("b")
    world.cluster.run_ms(3_000)
    lost = [message.count for topic, message in world.got["*"] if topic == "*"]
    assert lost and sum(lost) + sum(topic == "t" for topic, _ in world.got["*"]) == BURST
    assert world.got["other.>"] == []
    world.cluster.crash("a")
    world.cluster.run_ms(30_000)
    assert world.got["other.>"] == [("other.>", zc.Lagged("pubsub", "bus", "other.>", 0))]


def test_broadcast_that_cannot_be_decoded_is_a_gap(world):
    world.start("a", "b", subscribers="b")
    connection = world.cluster.node("a").scheduler.connection_to(world.cluster.full_name("b"))
    world.cluster.at("a", lambda: connection.send_broadcast(zc.encode(("zmqcluster.pubsub:bus", "t", None)) + b"\xc1"))
    world.cluster.run_ms(100)
    assert world.got["b"] == [zc.Lagged("pubsub", "bus", "t", 1)]


def test_hidden_node_gets_broadcasts_once_it_listens_and_never_paces(world, monkeypatch):
    world.start("a")
    start_with(world, "c", monkeypatch, lambda _: capabilities_of(hidden=True, connect_all=False))
    world.publish(padding=PADDING)
    world.cluster.run_ms(100)
    assert world.links.sent_bytes["c"] < len(PADDING)
    world.subscribe("c")
    world.start("b")
    world.publish("a")
    world.cluster.run_ms(100)
    world.publish("b")
    world.cluster.run_ms(100)
    assert world.got["c"] == [1, 2]
    world.cluster.block("c")
    world.cluster.run_on("a", world.burst, 100)


def test_hidden_node_that_reads_too_slowly_is_told_what_it_lost(world, monkeypatch):
    monkeypatch.setattr(link, "PUBLISHER_BYTES_MAX", 1_000_000)
    world.start("a")
    start_with(world, "c", monkeypatch, lambda _: capabilities_of(hidden=True, connect_all=False))
    world.subscribe("c")
    world.links.bytes_per_s["c"] = 3e6
    world.cluster.run_on("a", lambda: world.burst(size=50), 100)
    world.cluster.run_ms(3_000)
    assert world.lagged("c")
    assert sum(each.count if type(each) is zc.Lagged else 1 for each in world.got["c"]) == 50


def test_member_on_a_hidden_node_gets_the_broadcasts_of_its_group(world, monkeypatch):
    world.start("a")
    start_with(world, "c", monkeypatch, lambda _: capabilities_of(hidden=True, connect_all=False))
    world.subscribe("c", "group")
    world.start("web")
    for name in ("a", "web"):
        world.publish(name, "group")
        world.cluster.run_ms(100)
    assert world.got["c"] == [0, 1]


# --- a client that has just started


def script(world, work):
    """Start the client, let it do ``work`` at once, and stop it. Return the nodes that it may not have reached."""

    async def main():
        await zc.Supervisor.start_link([bus, groups])
        work()
        await zc.forever()

    stopping = world.cluster.start("web", main).scheduler.node_local[BROADCAST_DRIVER].stopping
    world.cluster.run_ms(10)
    world.cluster.stop("web")
    world.cluster.run_ms(1_000)
    return [name.partition("@")[0] for name in stopping.unreached]


@pytest.mark.parametrize("topic", ["t", "group"])
def test_script_reaches_nodes_whose_handshake_is_slow_in_order(world, topic):
    def work():
        (bus if topic == "t" else groups).broadcast(topic, (0,))
        zc.send(pid, (1,))
        (bus if topic == "t" else groups).broadcast(topic, (2,))

    world.start("a", "b", "c")
    world.subscribe("b", topic)
    pid = world.cluster.at("b", lambda: [*bus.subscribers(topic), *groups.get_members(topic)][0])
    world.cluster.weather(latency_ms=(100, 120))
    assert script(world, work) == []
    assert world.got["b"] == [0, 1, 2]


def test_script_is_told_of_a_running_node_that_it_cannot_reach(world):
    world.start("a", "b", subscribers="ab")
    world.cluster.cut(["web"], ["b"])
    assert script(world, lambda: bus.broadcast("t", (0,))) == ["b"]
    assert world.got["a"] == [0]


def test_script_is_not_told_of_a_node_that_the_others_count_as_down(world):
    world.start("a", "b", subscribers="ab")
    world.cluster.cut(["b"], ["a", "web"])
    world.cluster.run_ms(5_000)
    assert script(world, lambda: bus.broadcast("t", (0,))) == []
    world.cluster.heal()
    world.cluster.eventually(lambda: world.lagged("b"), 15_000)
    assert world.got["a"] == [0]


@pytest.mark.parametrize("publisher", ["web", "c"])
@pytest.mark.parametrize("topic", ["t", "group"])
def test_node_that_was_down_is_told_of_a_publisher_that_came_and_left_meanwhile(world, publisher, topic):
    world.start("a", "b")
    world.subscribe("a", topic)
    world.subscribe("b", topic)
    world.subscribe("b", "group" if topic == "t" else "t", label="other scope")
    world.cluster.cut(["b"], ["a", "c", "web"])
    world.cluster.run_ms(5_000)
    world.start(publisher)
    world.publish(publisher, topic)
    world.cluster.stop(publisher)
    world.cluster.heal()
    world.cluster.run_ms(15_000)
    assert world.got["a"] == [0]
    assert [(each.topic, each.count) for each in world.got["b"]] == [(topic, 0)]
    assert world.got["other scope"] == []


def test_script_that_reaches_no_node_is_told(world):
    assert script(world, lambda: bus.broadcast("t", (0,))) == ["a", "b", "c"]


def test_client_tells_a_node_that_it_had_failed_to_reach_but_no_younger_one(world):
    world.start("a", subscribers="a")
    world.cluster.cut(["web"], ["a"])
    world.start("web")
    world.cluster.run_ms(15_000)
    world.publish("web")
    world.cluster.cut(["web"], ["b"])
    world.start("b", subscribers="b")
    world.cluster.heal()
    world.cluster.run_ms(15_000)
    assert world.got == {"a": [zc.Lagged("pubsub", "bus", "t", 0)]}


def test_client_tells_a_younger_node_that_has_long_been_cut_off_from_it(world):
    world.start("web")
    world.cluster.cut(["web"], ["b"])
    world.start("b", subscribers="b")
    world.cluster.run_ms(10_000)
    world.publish("web")
    world.cluster.heal()
    world.cluster.run_ms(15_000)
    assert world.got["b"] == world.lagged("b") != []


def test_client_that_outlives_all_nodes_is_not_told_of_one_that_crashed_before(world):
    world.start("a", "b", "web")
    stopping = world.cluster.node("web").scheduler.node_local[BROADCAST_DRIVER].stopping
    world.cluster.crash("b")
    world.cluster.run_ms(5_000)
    world.publish("web")
    world.cluster.stop("a")
    world.cluster.stop("web")
    assert stopping.unreached == []


def test_node_that_stops_during_a_cut_warns_of_its_broadcasts(world, caplog):
    world.start("a", "b", "c")
    world.cluster.cut(["a"], ["b"])
    world.cluster.run_ms(5_000)
    world.publish()
    world.cluster.stop("a")
    assert f"its broadcasts may not have reached {world.cluster.full_name('b')}" in caplog.text


def test_script_that_broadcasts_late_is_told_of_a_node_that_it_never_reached(world):
    world.start("a", "b")
    world.cluster.cut(["web"], ["b"])
    world.start("web")
    stopping = world.cluster.node("web").scheduler.node_local[BROADCAST_DRIVER].stopping
    world.cluster.run_ms(15_000)
    world.publish("web")
    world.cluster.stop("web")
    assert stopping.unreached == [world.cluster.full_name("b")]


def test_script_without_a_broadcast_is_told_nothing(world):
    world.start("a", "b")
    world.cluster.cut(["web"], ["b"])
    assert script(world, lambda: None) == []


@pytest.mark.parametrize("padding", [PADDING, 3 * PADDING], ids=["short", "in parts"])
def test_node_that_gets_only_the_start_of_a_large_early_burst_is_told(world, padding):
    world.start("a", "b", "c", subscribers="b")
    assert script(world, lambda: [bus.broadcast("t", (number, padding)) for number in range(60)]) == []
    assert 0 in world.got["b"] and type(world.got["b"][-1]) is zc.Lagged
