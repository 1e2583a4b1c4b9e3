"""A session caches the heads of broadcasts with their routes. A message still reaches exactly its subscriptions."""

import pytest

import zmqcluster as zc
from tests.support.bus.endpoint_world import world as world

SLOTS_COUNT = 64


@pytest.fixture(autouse=True)
def connected(world):
    world.start("a", "b")
    world.cluster.run_ms(3_000)


def read(world, backlog):
    return [(each.topic, zc.decode(each.payload)) for each in world.read(backlog)]


def test_topics_that_share_slots_are_not_confused(world):
    """There are more topics than slots, and their heads have the same length."""
    topics = [f"t.{number:03}" for number in range(3 * SLOTS_COUNT)]
    everything, one = world.subscribe("b", "t.>"), world.subscribe("b", topics[7])
    sent = [(topic, number) for number, topic in enumerate(topics + topics[::-1] + topics)]
    for topic, number in sent:
        world.publish(number, topic)
    assert read(world, everything) == sent
    assert read(world, one) == [each for each in sent if each[0] == topics[7]]


def test_topics_of_each_length_that_differ_in_one_place_are_not_confused(world):
    """The longest ones exceed what the cache takes."""
    backlog = world.subscribe("b", ">")
    sent = [("x" * length + end, length) for length in range(140) for end in "abab"]
    for topic, length in sent:
        world.publish(length, topic)
    assert read(world, backlog) == sent


def test_the_same_topic_in_two_scopes_is_not_confused(world):
    world.open("a", "lab")
    world.open("b", "lab")
    of_bus, of_lab = world.subscribe("b"), world.subscribe("b", scope="lab")
    for scope in ("bus", "lab") * 2:
        world.publish(scope, scope=scope)
    assert read(world, of_bus) == [("t", "bus")] * 2
    assert read(world, of_lab) == [("t", "lab")] * 2


@pytest.mark.parametrize("others_count", [0, 300], ids=["one route is stale", "all routes are dropped"])
def test_a_cached_head_reaches_a_later_subscription(world, others_count):
    earlier = world.subscribe("b", ">")
    for number in range(others_count):
        world.publish(0, f"other{number}")
    world.publish(1)
    assert read(world, earlier)[-1] == ("t", 1)
    later = world.subscribe("b", ">")
    world.publish(2)
    assert read(world, earlier) == read(world, later) == [("t", 2)]


def test_a_cached_head_reaches_a_scope_that_has_ended_and_started_again(world):
    earlier = world.subscribe("b")
    world.publish(1)
    assert read(world, earlier) == [("t", 1)]
    world.cluster.run_on("b", world.endpoints["b", "bus"].close)
    world.cluster.run_ms(200)
    world.open("b")
    later = world.subscribe("b")
    world.publish(2)
    assert read(world, later) == [("t", 2)]
    assert read(world, earlier) == []
