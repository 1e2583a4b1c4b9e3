"""The only consumer of a queue group reports its handled messages rarely, unless a publisher depends on the reports."""

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import BusWorld
from zmqcluster.bus.subscriptions.queue_receiver import REPORT_INTERVAL_S
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable
from zmqcluster.testing import Simulation

INTERVAL_MS = REPORT_INTERVAL_S * 1000
SOON_MS = 10  # a few round trips


@pytest.fixture
def reports(monkeypatch):
    """The count in each report that a publisher gets."""
    counts, on_handled = [], QueueTable.on_handled

    def noted(table, node, subscription, count):
        counts.append(count)
        on_handled(table, node, subscription, count)

    monkeypatch.setattr(QueueTable, "on_handled", noted)
    return counts


@pytest.fixture
def world():
    with Simulation(1, ["a", "b", "c"], timing=zc.Timing.lan()) as cluster:
        world = BusWorld(cluster)
        for name in "abc":
            world.start(name)
        world.meet()
        yield world


@pytest.fixture
def consumer(world):
    return world.run("b", world.buses["b"].on, "t", ignore, queue="packers")


async def ignore(message):
    pass


def unreported_count(world):
    table = addressing_of(world.cluster.node("a").scheduler).table
    return sum(each.outstanding_count for each in table.members_on(world.name_of("b")))


def leave_unreported(world):
    world.publish(1, 2, 3, every_ms=3)
    assert unreported_count(world) == 2


def test_only_consumer_reports_once_in_each_interval(world, consumer, reports):
    world.publish(*range(100), every_ms=INTERVAL_MS / 10)
    world.cluster.run_ms(INTERVAL_MS + SOON_MS)
    assert (len(reports), sum(reports)) == (11, 100)


def test_message_after_a_pause_is_reported_at_once(world, consumer):
    for _ in range(3):
        world.publish(1, every_ms=SOON_MS)
        assert unreported_count(world) == 0
        world.cluster.run_ms(INTERVAL_MS)


def test_stuck_consumer_that_joins_gets_only_one_message(world, consumer):
    leave_unreported(world)
    stuck = world.subscribe(name="c", queue="packers")
    world.cluster.run_ms(SOON_MS)
    world.publish(*range(50), every_ms=5)
    assert len(stuck.read()) == 1


def test_messages_with_wait_are_reported_at_once(world, consumer):
    leave_unreported(world)
    for number in range(3):
        world.publish(number, wait=True, every_ms=SOON_MS)
        assert unreported_count(world) == 0


def test_consumer_that_leaves_has_reported_all_and_causes_no_gap(world, consumer, reports):
    leave_unreported(world)
    world.run("b", consumer.stop)
    world.cluster.run_ms(SOON_MS)
    assert sum(reports) == 3
    assert world.subscribe(name="c", queue="packers").read() == []
