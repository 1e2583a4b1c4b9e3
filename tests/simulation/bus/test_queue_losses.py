"""What a queue loses before a publisher has met its member is a gap, and nothing else is."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.endpoint_world import EndpointWorld
from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState
from zmqcluster.core import Delivery, Gap
from zmqcluster.testing import Simulation


class QueueWorld(EndpointWorld):
    """The publisher a, whose start is over, and the node b. A member on c meets them only after ``meet``."""

    def join_unmet(self, topic="t"):
        self.cluster.cut("c", "ab")
        self.start("c")
        member = self.subscribe("c", topic, queue="q")
        self.cluster.run_ms(500)
        return member

    def meet(self):
        self.cluster.run_ms(500)
        self.cluster.heal()
        self.cluster.run_ms(4_000)
        assert self.cluster.full_name("a") in self.cluster.node("c").nodes()

    def leave(self, name, member, ack_state=AckState.HANDLED):
        subscriptions = self.endpoints[name, "bus"].subscriptions
        self.cluster.run_on(name, lambda: subscriptions.unsubscribe(member, ack_state), 20_000)

    def values(self, member):
        return [zc.decode(each.payload) if isinstance(each, Delivery) else "gap" for each in self.read(member)]


@pytest.fixture
def world():
    with Simulation(1, ["a", "b", "c", "d"], timing=zc.Timing.lan()) as cluster:
        world = QueueWorld(cluster)
        world.start("a", "b")
        world.finish_start()
        world.publish("before all members")
        cluster.run_ms(500)
        yield world


@pytest.mark.parametrize("wanted", ["orders.eu", "orders.>"])
@pytest.mark.parametrize(("topic", "expected"), [("orders.eu", ["gap"]), ("prices.eu", [])])
def test_young_member_gets_a_gap_only_for_its_topic(world, wanted, topic, expected):
    world.publish("too early", "orders.eu")
    world.cluster.run_ms(500)
    member = world.join_unmet(wanted)
    world.publish(1, topic)
    world.meet()
    assert world.values(member) == expected


def test_only_member_that_starts_beside_a_busy_publisher_gets_no_gap(world):
    """Its block begins when its node has met the publisher."""

    async def keep_publishing():
        for number in range(1_000):
            world.endpoints["a", "bus"].topics.publish(Delivery("t", zc.encode(number)))
            published.append(number)
            await asyncio.sleep(0.001)

    published = []
    world.cluster.weather(latency_ms=(5, 20))
    world.cluster.spawn("a", keep_publishing)
    world.start("c")
    member = world.subscribe("c", queue="q")
    earlier_count = len(published)
    world.cluster.run_ms(1_000)
    values = world.values(member)
    assert "gap" not in values
    assert set(published[earlier_count:]) <= set(values)


def test_member_that_starts_with_its_publisher_gets_the_first_messages(world):
    world.cluster.weather(latency_ms=(5, 20))
    world.start("c", "d")
    member = Backlog("bus", "t", is_pattern=False, queue="q")
    world.cluster.spawn("c", world.endpoints["c", "bus"].subscriptions.subscribe, member)
    world.cluster.run_ms(25)
    assert not world.cluster.node("d").nodes()
    world.cluster.at("d", lambda: world.endpoints["d", "bus"].topics.publish(Delivery("t", zc.encode(1))))
    world.cluster.run_ms(2_000)
    assert world.values(member) == [1]


def test_gap_comes_even_if_the_publisher_has_closed_its_bus(world):
    member = world.join_unmet()
    world.publish(1)
    world.cluster.run_on("a", world.endpoints["a", "bus"].close)
    world.meet()
    assert world.values(member) == ["gap"]


def test_gap_comes_even_if_a_younger_member_was_met_first(world):
    older = world.join_unmet()
    world.publish(1)
    world.cluster.run_ms(500)
    younger = world.subscribe("b", queue="q")
    world.meet()
    assert world.values(older) == ["gap"]
    assert world.values(younger) == []


@pytest.mark.parametrize("leaves", [False, True])
def test_what_another_member_has_handled_is_no_gap(world, leaves):
    old = world.subscribe("b", queue="q")
    new = world.join_unmet()
    world.publish(1)
    assert world.values(old) == [1]
    if leaves:
        world.leave("b", old)
    world.meet()
    assert world.values(new) == []


@pytest.mark.parametrize("loss", ["unread", "unacked", "crash", "after it has left"])
def test_what_the_only_known_member_has_lost_is_a_gap_for_the_next(world, loss):
    """The node of the old member ends before it has met the new one, so only the publisher can tell."""
    old = world.subscribe("b", queue="q")
    new = world.join_unmet()
    if loss != "after it has left":
        world.publish(1)
        world.cluster.run_ms(100)
    if loss == "unacked":
        old.take()
        world.leave("b", old, AckState.FAILED)
    if loss == "crash":
        world.cluster.crash("b")
    else:
        world.cluster.stop("b")
    if loss == "after it has left":
        world.publish(1)
    world.cluster.heal()
    world.cluster.run_ms(4_000)
    assert world.values(new) == ["gap"]


def test_gap_that_is_sent_to_a_member_that_has_left_is_sent_again(world):
    old = world.subscribe("b", queue="q")
    new = world.join_unmet()
    world.cluster.crash("b")
    topics = world.endpoints["a", "bus"].topics
    assert world.cluster.at("a", lambda: topics.addressing.tell_queue_of_gap(topics.scope, "q"))
    world.cluster.heal()
    world.cluster.run_ms(4_000)
    assert world.values(old) == []
    assert world.values(new) == ["gap"]


def test_node_that_begins_to_publish_before_it_knows_a_member_hides_no_loss(world):
    """It has run no Bus so far, so the member does not wait for it."""

    def publish():
        Endpoint("bus").topics.publish(Delivery("t", zc.encode(1)))

    world.cluster.stop("a")
    world.cluster.start("d")
    world.cluster.run_ms(12_000)
    world.cluster.weather(latency_ms=(100, 100))
    member = world.subscribe("b", queue="q")
    world.cluster.at("d", publish)
    world.cluster.run_ms(1_000)
    assert world.values(member) == ["gap"]


def test_member_that_leaves_takes_the_first_messages_that_wait_for_others(world, caplog):
    """The starting publisher is still dialling a, so it has not assigned them yet."""
    member = world.subscribe("b", queue="q")
    world.cluster.block("a")
    world.start("d")
    world.cluster.at("d", lambda: world.endpoints["d", "bus"].topics.publish(Delivery("t", zc.encode(1))))
    world.cluster.run_ms(200)
    assert len(member) == 0
    world.leave("b", member)
    assert "has left 1 unread messages" in caplog.text


def test_member_of_a_starting_node_hands_over_to_one_that_it_has_yet_to_meet(world):
    staying = world.subscribe("b", queue="q")
    world.cluster.weather(latency_ms=(20, 20))
    world.start("d")
    leaving = world.subscribe("d", queue="q")
    world.cluster.at("d", lambda: world.endpoints["d", "bus"].topics.publish(Delivery("t", zc.encode(1))))
    assert len(leaving) == 1
    world.leave("d", leaving)
    assert world.values(staying) == [1]


def test_what_the_publisher_has_dropped_is_a_gap_for_a_member_that_it_meets_later(world):
    member = world.join_unmet()
    world.cluster.at("a", lambda: world.endpoints["a", "bus"].report_unsent({"t": 1}))
    world.meet()
    assert world.values(member) == ["gap"]


# --- what a gap says


def test_gap_names_the_publisher_that_has_skipped_the_queue(world):
    member = world.join_unmet()
    world.publish(1)
    world.meet()
    assert world.read(member) == [Gap(0, "lost", world.cluster.full_name("a"))]


def test_gap_does_not_name_a_member_that_has_failed_as_the_publisher(world):
    failing = world.subscribe("b", queue="q")
    world.publish(1)
    world.cluster.run_ms(100)
    assert failing.take() is not None
    other = world.subscribe("a", queue="q")
    world.leave("b", failing, AckState.FAILED)
    assert world.read(other) == [Gap(0, "lost")]


@pytest.mark.parametrize(("fault", "cause"), [("cut", "unreachable"), ("reset", "lost")])
def test_lost_member_is_unreachable_only_if_it_is_silent(world, fault, cause):
    world.start("c")
    world.subscribe("c", queue="q")
    member = world.subscribe("b", queue="q")
    getattr(world.cluster, fault)("b", "c")
    world.cluster.run_ms(5_000)
    assert world.read(member) == [Gap(0, cause)]
