"""No counter of the Bus falls, whatever ends, and the labels stay few."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.runtime.metrics import LABELS_MAX, MetricTotals
from zmqcluster.tools.monitoring.metrics import METRICS
from zmqcluster.tools.monitoring.traffic.node_counts import scopes_of

OF_BUS = tuple(f"zmqcluster_{each}_" for each in ("scope", "topic", "subscription", "service"))


def scrape(node):
    """Return the sum of each counter, and the count of each histogram."""
    return {
        metric.name.removeprefix("zmqcluster_"): sum(
            value if metric.kind == "counter" else sum(value.counts) for _, value in metric.read(node)
        )
        for metric in METRICS
        if metric.name.startswith(OF_BUS) and metric.kind != "gauge"
    }


async def fail(value):
    raise ValueError


async def have_each_trouble(bus):
    await bus.on("orders", fail, int)
    await bus.serve("fail", fail)
    await bus.serve("sleep", asyncio.sleep)
    async with bus.subscribe("orders", backlog_max=1):
        await bus.publish("orders", "no number")
        await bus.publish("orders", 1)
        with pytest.raises(zc.RemoteError):
            await bus.request("fail", 1)
        with pytest.raises(TimeoutError):
            await bus.request("sleep", 2, timeout_s=1)
        await asyncio.sleep(2)


async def test_what_has_ended_between_two_scrapes_is_counted(node):
    async with zc.AsyncBus("shop"):
        scrapes = []
        for _ in range(2):
            async with zc.AsyncBus("shop") as bus:
                await have_each_trouble(bus)
            scrapes.append(scrape(node))
    first, second = scrapes
    assert [name for name in first if not first[name] and name.startswith(("subscription", "service"))] == []
    assert second == {name: 2 * count for name, count in first.items()}


async def test_scope_that_begins_again_goes_on_counting(node):
    for count in (1, 2):
        async with zc.AsyncBus("shop"):
            scrape(node)
            [scope] = scopes_of(node, 1)
            scope.topics.received.add("script", "orders", ())
            assert scrape(node)["scope_messages_total"] == count


async def test_topic_has_the_messages_of_all_its_publishers(node):
    async with zc.AsyncBus("shop"):
        [scope] = scopes_of(node, 1)
        for number in range(300):
            scope.topics.received.add(f"script-{number}", "orders", ())
        assert scrape(node)["topic_received_messages_total"] == 300


@pytest.mark.parametrize(
    ("scopes_count", "count", "labels_count"), [(1, 0, 0), (1, 1, LABELS_MAX + 1), (1_000, 1, 2 * LABELS_MAX + 1)]
)
def test_labels_are_bounded_and_all_is_counted(scopes_count, count, labels_count):
    totals = MetricTotals()
    for number in range(1_000):
        source = {"lost": count}.copy
        totals.add(source, f"scope-{number % scopes_count}", f"user.{number}")
        totals.end(source)
    assert len(totals.read()) == labels_count
    assert sum(counts["lost"] for counts in totals.read().values()) == 1_000 * count
