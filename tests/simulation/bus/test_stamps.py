"""A message arrives with its publisher's number and time."""

import pytest

import zmqcluster as zc
from tests.support.bus.endpoint_world import LONG_VALUE
from tests.support.bus.endpoint_world import world as world

subscriptions = pytest.mark.parametrize(
    "options", [{}, {"queue": "workers"}, {"latest": True}], ids=["plain", "queue", "latest"]
)
values = pytest.mark.parametrize("value", [1, LONG_VALUE], ids=["short", "long"])


def stamp_and_value(message):
    return message.number, message.time_ns, zc.decode(message.payload)


def publish_first(world, value, options):
    """Publish before the nodes have met. Return the message, and what arrives."""
    world.cluster.cut(["a"], ["b"])
    backlog = world.subscribe("b", **options)
    world.cluster.run_ms(100)
    world.start("a")
    message = world.publish(value)
    world.cluster.run_ms(100)
    assert len(backlog) == 0
    world.cluster.heal()
    world.cluster.eventually(lambda: len(backlog), 5_000)
    return message, world.read(backlog)


@subscriptions
@values
def test_a_message_has_the_number_and_the_time_of_its_publisher(world, options, value):
    world.start("a", "b")
    world.cluster.run_ms(3_000)
    backlog = world.subscribe("b", **options)
    for _ in range(2):
        now_ns = world.cluster.loop.time() * 1e9
        message = world.publish(value)
        assert message.number > 0 and message.time_ns == pytest.approx(now_ns, abs=1)
        assert [stamp_and_value(each) for each in world.read(backlog)] == [stamp_and_value(message)]


@subscriptions
@values
def test_a_first_broadcast_keeps_its_number_and_its_time(world, options, value):
    world.start("b")
    message, arrived = publish_first(world, value, options)
    assert message.number > 0 and message.time_ns > 0
    assert [stamp_and_value(each) for each in arrived] == [stamp_and_value(message)]


def test_a_broadcast_of_a_pubsub_has_no_stamp(world):
    world.start("a", "b")
    world.cluster.run_ms(3_000)
    backlog = world.subscribe("b")
    world.publish(1)
    world.cluster.at("a", lambda: world.endpoints["a", "bus"].topics.broadcast("t", 2))
    assert stamp_and_value(world.read(backlog)[-1]) == (0, 0, 2)
