"""The counts of topics and services, their bounds, and the findings.

See also tests/cluster/commands/test_topics_command.py.
"""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

import zmqcluster as zc
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.core import Tallies
from zmqcluster.testing import Simulation
from zmqcluster.tools.commands.topics import Tables
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.prometheus import exposition
from zmqcluster.tools.monitoring.traffic.collect import collect, measure
from zmqcluster.tools.monitoring.traffic.findings import findings
from zmqcluster.tools.monitoring.traffic.report import (
    HAS_LEFT,
    NO_INSPECTOR,
    Count,
    NodeTraffic,
    ScopeTraffic,
    Subscribed,
)
from zmqcluster.tools.monitoring.traffic.rows import Summary
from zmqcluster.tools.monitoring.traffic.summary import Snapshot, program_names, summarize

pubsub = zc.PubSub("plant")


@zc.message
class Room(StrEnum):
    HALL = "hall"


@dataclass
class Login:
    word: str

    def __post_init__(self) -> None:
        raise ValueError(f"{self.word} is too short")


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    async def main() -> None:
        await inspect.serve()
        await zc.forever()

    with Simulation(seed=1, nodes=3) as simulation:
        for name in "abc":
            simulation.start(name, main)
        simulation.run_ms(2_000)
        yield simulation


async def publish(topic: str, value: object = 1, every_s: float = 0.1, scope: str = "plant") -> None:
    async with zc.AsyncBus(scope) as bus:
        while True:
            await bus.publish(topic, value)
            await asyncio.sleep(every_s)


async def read(topic: str | list[str], *kind: Any, pause_s: float = 0, **options: Any) -> None:
    async with zc.AsyncBus("plant") as bus, bus.subscribe(topic, *kind, **options) as messages:
        async for _ in messages:
            await asyncio.sleep(pause_s)


def look(cluster: Simulation) -> Summary:
    cluster.run_ms(2_030)
    return cluster.run_on("c", lambda: measure([cluster.full_name("c")]), within_ms=30_000)


def problems(summary: Summary) -> set[str]:
    return {each.kind for each in findings(summary) if each.is_problem}


def exported(cluster: Simulation, node: str, name: str, label: str = "topic") -> dict[str, float]:
    families = text_string_to_metric_families(exposition(cluster.node(node), "")[1].decode())
    samples = [sample for family in families for sample in family.samples]
    return {each.labels[label]: each.value for each in samples if each.name == f"zmqcluster_{name}"}


def test_links_show_the_share_of_each_member_of_a_queue(cluster: Simulation) -> None:
    for name in "bc":
        cluster.spawn(name, lambda: read("jobs.>", queue="pool"))
    cluster.run_ms(100)  # or they may miss the first message, and have a gap
    cluster.spawn("a", publish, "jobs.new", bytes(1000))
    summary = look(cluster)
    assert findings(summary) == []
    assert summary.topics[0].bytes_per_s == pytest.approx(10_000, rel=0.1)
    assert [each.per_s for each in summary.links] == pytest.approx([5, 5], rel=0.1)


@pytest.mark.parametrize(("name", "reason"), [("client-7-abcdef", HAS_LEFT), ("plain", NO_INSPECTOR)])
def test_client_without_its_inspector_is_ending_and_needs_no_zc_run(name: str, reason: str) -> None:
    with Simulation(seed=1, nodes=["a", name]) as simulation:
        simulation.start("a", zc.forever)
        simulation.start(name, zc.forever)
        simulation.run_ms(2_000)
        full_name = simulation.full_name(name)
        assert simulation.run_on("a", lambda: collect([full_name])).silent == {full_name: reason}


def test_looking_subscribes_to_nothing(cluster: Simulation) -> None:
    cluster.spawn("a", publish, "lonely")
    summary = look(cluster)
    assert [each.kind for each in findings(summary)] == ["no_subscriber"]
    assert summary.links == []
    assert cluster.node("c").scheduler.routes == {}


@pytest.mark.parametrize(
    ("wanted", "published", "expected"),
    [
        ("sensors.>", "sensor.oven.top", {"mistyped_topic"}),
        ("Sensor/oven", "sensor.oven", {"mistyped_topic"}),
        ("sensor.ovne", "sensor.oven", {"mistyped_topic"}),
        ("sensor.*", "sensor.oven.top", {"mistyped_topic"}),
        ("sensor", "sensor.oven", set()),
        ("door.unlocked", "door.locked", set()),
        ("price.increased", "price.decreased", set()),
        ("room.101", "room.102", set()),
        ("orders.cancelled", "orders.created", set()),
    ],
)
def test_only_a_near_miss_is_a_problem(cluster: Simulation, wanted: str, published: str, expected: set[str]) -> None:
    cluster.spawn("a", publish, published)
    cluster.spawn("b", read, wanted)
    summary = look(cluster)
    assert problems(summary) == expected
    assert repr(published) in findings(summary)[0].text


@pytest.mark.parametrize(
    ("node", "published", "expected"),
    [("c", "sensro.hall", {"mistyped_topic"}), ("c", "motor.hall", set()), ("a", "sensors.hall", set())],
)
def test_one_of_two_publishers_may_have_mistyped_the_topic(
    cluster: Simulation, node: str, published: str, expected: set[str]
) -> None:
    """The subscription gets the messages of the other one, so only the unheard topic shows the mistake."""
    cluster.spawn("a", publish, "sensor.oven")
    cluster.spawn("b", read, "sensor.*")
    cluster.spawn(node, publish, published)
    summary = look(cluster)
    assert problems(summary) == expected
    (finding,) = findings(summary)
    assert finding.name == published
    assert ("'sensor.*'" in finding.text) == bool(expected)


def test_publisher_may_have_mistyped_the_scope(cluster: Simulation) -> None:
    cluster.spawn("a", lambda: publish("heat", scope="plnat"))
    cluster.spawn("b", read, "heat")
    assert problems(look(cluster)) == {"mistyped_scope"}


def test_dead_publisher_is_named_until_it_is_replaced(cluster: Simulation) -> None:
    cluster.spawn("a", publish, "heat")
    cluster.spawn("b", read, ">")
    cluster.run_ms(1_000)
    cluster.crash("a")
    cluster.run_ms(20_000)
    assert problems(look(cluster)) == {"dead_publisher", "unreachable"}
    cluster.spawn("c", publish, "heat")
    still_listed, note = findings(look(cluster))
    assert still_listed.kind == "unreachable"
    assert (note.kind, note.is_problem) == ("gaps", False) and note.text.endswith("because a crashed")


@pytest.mark.parametrize(
    ("label", "span_s", "age_of_oven_s", "is_problem"),
    [
        pytest.param("oven", 60, 70, True, id="one of two has died"),
        pytest.param("oven", 60, 5, False, id="restarted"),
        pytest.param("script", 0.01, 70, False, id="one burst"),
        pytest.param("pub", 60, 70, False, id="a replay"),
    ],
)
def test_not_every_former_publisher_is_missed(
    label: str, span_s: float, age_of_oven_s: float, is_problem: bool
) -> None:
    oven = "oven-client-2-abcdef@h"
    heard = Count("heat", f"{label}-client-1-abcdef@h", 50, 50, age_s=10 + span_s, idle_s=10)
    scopes = {
        "panel@h": ScopeTraffic("plant", received=(heard,), subscribed=(Subscribed("heat", is_pattern=False),)),
        oven: ScopeTraffic("plant", published=(Count("fan", oven, 1, 1, age_of_oven_s, age_of_oven_s),)),
    }
    reports = {node: NodeTraffic(node, 1, 0.0, (scope,), ()) for node, scope in scopes.items()}
    found = findings(summarize(None, Snapshot(reports, {})))
    assert [each.is_problem for each in found if each.kind == "dead_publisher"] == [is_problem]


def after_the_reader_has_ended(*stages: tuple[int, Subscribed]) -> Summary:
    """Each stage has received that many rows from a publisher that is gone."""
    reports = {}
    for number, (count, subscribed) in enumerate(stages):
        heard = Count("rows", "read-client-1-abcdef@h", count, 2 * count, age_s=60, idle_s=10 + number)
        scope = ScopeTraffic("job", received=(heard,), subscribed=(subscribed,))
        reports[f"{number}@h"] = NodeTraffic(f"{number}@h", 1, 0.0, (scope,), ())
    return summarize(None, Snapshot(reports, {}))


@pytest.mark.parametrize(
    ("queues", "total"),
    [(["a", "a", "a"], 600), (["a", "a", "b"], 500), ([None, "a", "a"], 300), ([None, None, None], 300)],
)
def test_total_of_a_former_publisher_adds_up_a_queue_group(queues: list[str | None], total: int) -> None:
    subscriptions = [Subscribed("*", is_pattern=True, queue=queue) for queue in queues]
    (topic,) = after_the_reader_has_ended(*zip([300, 200, 100], subscriptions, strict=True)).topics
    assert (topic.count, topic.size_bytes, topic.idle_s) == (total, 2 * total, 10)


@pytest.mark.parametrize(
    ("subscriptions", "is_problem"),
    [
        ([{"backlog": 500}], False),
        ([{"backlog": 500, "queue": "work"}, {"backlog": 0, "queue": "work"}], False),
        ([{"backlog": 500}, {"backlog": 0}], True),
        ([{"backlog": 1, "latest": True}], True),
    ],
)
def test_former_publisher_is_not_missed_while_its_messages_last(subscriptions: list[Any], is_problem: bool) -> None:
    """The first stage of a job ends long before the others."""
    summary = after_the_reader_has_ended(*((900, Subscribed("rows", False, **each)) for each in subscriptions))
    assert [each.is_problem for each in findings(summary) if each.kind == "dead_publisher"] == [is_problem]


def test_program_that_ends_during_the_look_is_no_problem(cluster: Simulation) -> None:
    summaries = []

    async def watch() -> None:
        summaries.append(await measure([cluster.full_name("a"), cluster.full_name("c")], interval_s=20))

    cluster.spawn("a", read, "heat")
    cluster.run_ms(1_000)
    cluster.spawn("c", watch)
    cluster.run_ms(1_000)
    cluster.crash("a")
    cluster.run_ms(30_000)
    assert [(each.kind, each.is_problem) for each in findings(summaries[0])] == [("not_answering", False)]


def test_quiet_subscriptions_hide_neither_a_mistyped_one_nor_a_busy_one(cluster: Simulation) -> None:
    for number in range(510):
        cluster.spawn("b", read, f"alarm.{number}")
    cluster.run_ms(1_000)
    cluster.spawn("b", read, "heat")
    cluster.spawn("c", read, "wieght")
    cluster.spawn("a", publish, "heat")
    cluster.spawn("a", publish, "weight")
    summary = look(cluster)
    assert [each.name for each in findings(summary) if each.is_problem] == ["wieght"]
    assert [each.name for each in summary.topics if each.subscribers] == ["heat"]


def test_subscriber_that_came_too_late_is_noted(cluster: Simulation) -> None:
    cluster.spawn("a", publish, "heat", 1, 3_600)
    cluster.run_ms(1_000)
    cluster.spawn("b", read, "heat")
    assert [each.kind for each in findings(look(cluster))] == ["late_subscriber"]


def test_heaviest_topic_of_a_slow_link_is_named(monkeypatch: pytest.MonkeyPatch, cluster: Simulation) -> None:
    SlowLinks(monkeypatch).bytes_per_s["b"] = 1_000_000
    cluster.spawn("b", read, "sent.>")
    cluster.spawn("a", publish, "sent.small", 1, 0.02)
    cluster.spawn("a", publish, "sent.large", bytes(300_000))
    cluster.spawn("a", publish, "unheard", bytes(400_000))
    cluster.run_ms(3_000)
    assert [(each.kind, each.name) for each in findings(look(cluster)) if each.is_problem] == [
        ("full_link", "sent.large")
    ]


def test_losses_and_wrong_types_are_counted_without_values(cluster: Simulation) -> None:
    cluster.spawn("b", lambda: read("login", pause_s=1, backlog_max=1))
    cluster.spawn("c", read, "login", Login)
    cluster.spawn("a", publish, "login", {"word": "hunter2"})
    summary = look(cluster)
    assert problems(summary) == {"slow_subscriber", "wrong_type"}
    assert "hunter2" not in repr(summary)
    assert exported(cluster, "b", "subscription_lost_messages_total")["login"] > 20
    assert exported(cluster, "c", "subscription_rejected_messages_total")["login"] > 20


def test_requests_and_their_failures_are_counted(cluster: Simulation) -> None:
    async def double(number: int) -> int:
        return 2 * number

    async def ask() -> None:
        async with zc.AsyncBus("plant") as bus:
            await bus.serve("double", double)
            await bus.request("double", 1)
            with pytest.raises(zc.RemoteError):
                await bus.request("double", "one")
            await bus.request("duoble", 1, timeout_s=None)

    cluster.spawn("a", ask)
    [finding] = findings(look(cluster))
    assert finding.text.endswith("requested by a. The most similar service is 'double' in 'plant'")
    assert exported(cluster, "a", "service_requests_total", "service") == {"double": 2}
    assert exported(cluster, "a", "service_failed_requests_total", "service") == {"double": 1}


def test_process_that_does_not_read_its_pubsub_is_slow(cluster: Simulation) -> None:
    async def stuck() -> None:
        await pubsub.start_link()
        async with pubsub.listen(Room.HALL, backlog_max=5):
            for number in range(10):
                pubsub.broadcast(Room.HALL, number)
                pubsub.local_broadcast(Room.HALL, number)
            await zc.forever()

    cluster.spawn("a", stuck)
    summary = look(cluster)
    assert problems(summary) == {"slow_subscriber"}
    assert [(each.name, each.count) for each in summary.topics] == [("hall", 20)]
    assert [(each.now.backlog, each.now.dropped) for each in summary.subscriptions] == [(5, 15)]


def test_text_of_a_topic_stays_text(cluster: Simulation) -> None:
    topic = '\x1b[2J"}\n\\\u202e'
    cluster.spawn("a", publish, topic)
    summary = look(cluster)
    assert all(line.isprintable() for line in [*Tables(summary).lines(), findings(summary)[0].text])
    assert list(exported(cluster, "a", "topic_published_messages_total")) == [topic]


def test_table_of_a_million_topics_keeps_the_busiest_and_the_total(cluster: Simulation) -> None:
    tallies = Tallies(cluster.node("a").scheduler)
    for number in range(1_000_000):
        tallies.add("a", str(number), (b"x",))
        if number >= 500_000 and number % 1_000 == 0:
            tallies.add("a", "busy", (b"x",))
    assert len(tallies) <= 70_000
    assert [(each.name, each.count) for each in tallies.busiest(1)] == [("busy", 500)]
    assert tallies.totals() == (1_000_500, 1_000_500)


def test_report_and_labels_of_many_topics_are_bounded(cluster: Simulation) -> None:
    async def flood() -> None:
        await pubsub.start_link()
        for number in range(2_000):
            pubsub.broadcast(f"user.{number}", 1)
            pubsub.broadcast("busy", 1)
        await zc.forever()

    cluster.spawn("a", flood)
    summary = look(cluster)
    assert (len(summary.topics), summary.topics[0].name, summary.partial_scopes) == (500, "busy", ["plant"])
    assert exported(cluster, "a", "topic_published_messages_total") == {"busy": 2_000}
    assert exported(cluster, "a", "scope_messages_total", "way") == {"published": 4_000, "received": 0}


def test_programs_have_their_shortest_unique_names() -> None:
    names = {
        "my-cam-client-7-abcdef@h": "my-cam",
        "twin-client-8-abcdef@h": "twin[8]",
        "twin-client-9-abcdef@h": "twin[9]",
        "client-5-abcdef@h": "client[5]",
        "web@one": "web@one",
        "web@two": "web@two",
    }
    assert program_names(names) == names


def test_bus_of_a_test_opens_no_port_for_its_metrics(node: object) -> None:
    with zc.Bus("plant", health="not even an address") as bus, bus.subscribe("heat") as messages:
        bus.publish("heat", 1)
        assert messages.get().value == 1
