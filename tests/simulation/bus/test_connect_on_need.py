"""The Buses of one host connect only if their needs meet, and lose nothing silently in the races that this opens."""

import asyncio
import random
from contextlib import contextmanager

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import BusWorld
from tests.support.bus.host_simulation import HostSimulation
from tests.support.bus.quiet_simulation import let_clients_use_ipc
from zmqcluster.network.discovery.protocol import dial_plan
from zmqcluster.network.discovery.protocol.needs import PATHS_MAX

pytestmark = pytest.mark.usefixtures("quiet")

NOTES_MS = 4_000  # until a program has read its notes
any_age = pytest.mark.parametrize("age_s", [0, 15], ids=["young", "old"])


@pytest.fixture
def host(tmp_path, monkeypatch):
    """Return a function that starts programs, by default as on a host with many others."""
    let_clients_use_ipc(monkeypatch)

    @contextmanager
    def start(labels="abc", *, seed=1, age_s=15, small_max=0, listeners=(), **options):
        monkeypatch.setattr(dial_plan, "SMALL_HOST_MAX", small_max)
        with HostSimulation(seed, labels, tmp_path, listeners=listeners, timing=zc.Timing.lan()) as cluster:
            world = BusWorld(cluster)
            for name in (*listeners, *labels):
                world.start(name, **options)
            world.meet(age_s)
            yield world

    return start


def partners(world, labels="abc"):
    return ["".join(world.cluster.partners(each)) for each in labels]


def notes(tmp_path):
    return [each.name for each in tmp_path.glob("nodes/*.notes/*")]


def test_only_programs_whose_needs_meet_are_connected(host):
    with host("abcd") as world:
        reader, other = world.subscribe("t.*"), world.subscribe("u", name="c")
        assert partners(world, "abcd") == ["", "", "", ""]
        world.publish(1, topic="t.x")
        assert (reader.read(), other.read()) == ([1], [])
        assert partners(world, "abcd") == ["b", "a", "", ""]


@pytest.mark.parametrize(("small_max", "expected"), [(3, ["bc", "ac", "ab"]), (2, ["", "", ""])])
def test_programs_of_a_small_host_all_connect_after_a_second(host, small_max, expected):
    with host(age_s=0.5, small_max=small_max) as world:
        assert partners(world) == ["", "", ""]
        world.meet(1)
        assert partners(world) == expected


def test_listening_bus_does_not_introduce_its_clients_to_each_other(host):
    with host(listeners="h") as world:
        reader = world.subscribe()
        world.publish(1)
        assert reader.read() == [1]
        assert partners(world, "abch") == ["bh", "ah", "h", "abc"]


@any_age
@pytest.mark.parametrize("options", [{}, {"queue": "q"}, {"replay_s": 0}, {"latest": True}])
def test_first_message_arrives_without_a_gap_after_many_on_other_topics(host, age_s, options):
    with host(age_s=age_s, history_bytes=2_000) as world:
        reader = world.subscribe(**options)
        world.publish(*range(200), topic="other")
        world.publish(1)
        assert reader.read() == [1]


@any_age
@pytest.mark.parametrize("options", [{}, {"queue": "q"}])
def test_late_subscriber_gets_neither_earlier_messages_nor_a_gap(host, age_s, options):
    with host(age_s=age_s) as world:
        world.publish(bytes(300_000), "too early")
        world.cluster.run_ms(100)
        reader = world.subscribe(**options)
        world.publish(1)
        assert reader.read() == [1]


@pytest.mark.parametrize("seed", range(12))
def test_message_that_follows_a_subscription_arrives_however_the_two_race(host, seed):
    chance = random.Random(seed)
    options = chance.choice([{}, {"queue": "q"}, {"replay_s": 0}])
    with host(seed=seed, age_s=chance.choice([0, 0.99, 15]), small_max=chance.choice([0, 32])) as world:
        published, due, got = [], [], []

        async def publish():
            await asyncio.sleep(chance.uniform(0, 0.01))
            for number in range(40):
                published.append(number)
                await world.buses["a"].publish("t", number)
                await asyncio.sleep(0.001)

        async def subscribe():
            await asyncio.sleep(chance.uniform(0, 0.01))
            async with world.buses["b"].subscribe("t", on_lagged=got.append, **options) as messages:
                due.extend(range(len(published), 40))
                async for message in messages:
                    got.append(message.value)

        world.cluster.spawn("a", publish)
        world.cluster.spawn("b", subscribe)
        world.cluster.run_ms(2_000)
        assert due and got[-len(due) :] == due and got == list(range(got[0], 40))


def test_first_message_waits_a_second_for_a_frozen_subscriber_and_is_replayed(host, tmp_path):
    with host() as world:
        frozen, healthy = world.subscribe(), world.subscribe(name="c")
        world.cluster.stall("b")
        began_ms = world.cluster.loop.now_ms
        world.publish(1)
        assert world.run("c", healthy.subscription.get, 2).value == 1
        assert 1_000 <= world.cluster.loop.now_ms - began_ms < 1_200
        assert len(notes(tmp_path)) == 1
        world.cluster.resume("b")
        assert frozen.read(3) == [1]
        assert notes(tmp_path) == []


@pytest.mark.parametrize("options", [{}, {"queue": "q"}])
def test_frozen_subscriber_gets_a_gap_for_a_publisher_that_it_has_never_met(host, tmp_path, options):
    with host() as world:
        reader = world.subscribe(**options)
        world.cluster.stall("b")
        world.publish(1)
        world.cluster.run_ms(1_500)
        world.cluster.crash("a")
        world.cluster.resume("b")
        world.cluster.run_ms(NOTES_MS)
        assert reader.read() == ["unreachable"]
        assert notes(tmp_path) == []


def test_notes_for_a_killed_subscriber_are_removed_with_its_entry(host, tmp_path):
    with host() as world:
        world.subscribe()
        world.cluster.stall("b")
        world.publish(1)
        world.cluster.run_ms(1_500)
        assert notes(tmp_path)
        world.cluster.crash("b")
        world.cluster.run_ms(2_000)
        assert list(tmp_path.glob("nodes/b-*")) == []


def test_subscriber_that_could_not_meet_a_publisher_reports_its_end(host):
    with host() as world:
        world.publish(0)
        world.cluster.run_ms(100)
        world.cluster.stall("a")
        reader = world.subscribe()
        world.cluster.crash("a")
        assert reader.read(3) == ["unreachable"]


def test_end_of_a_publisher_is_no_gap_for_a_program_that_it_did_not_need(host):
    with host(listeners="h") as world:
        reader = world.subscribe("other")
        world.publish(1)
        world.cluster.run_ms(100)
        world.cluster.stop("a")
        assert reader.read(3) == []


def test_publisher_with_many_topics_widens_its_needs_and_misses_nobody(host):
    with host() as world:
        reader = world.subscribe(f"t.{3 * PATHS_MAX - 1}", queue="q")
        world.subscribe("u", name="c")
        for number in range(3 * PATHS_MAX):
            world.publish(number, topic=f"t.{number}")
        assert reader.read() == [3 * PATHS_MAX - 1]
        assert partners(world) == ["b", "a", ""]


def test_consumer_hands_over_beyond_its_nearest_ones(host):
    with host("abcdefgp") as world:
        readers = {name: world.subscribe(name=name, queue="q") for name in "bcdefga"}
        assert world.cluster.partners("a") == list("bcfg")
        for name in "bcdefg":
            world.run(name, readers.pop(name).subscription.__aexit__, None, None, None)
        world.publish(1, 2, name="p")
        world.cluster.run_ms(100)
        heir = world.subscribe(name="d", queue="q")
        world.run("a", readers["a"].subscription.__aexit__, None, None, None)
        assert heir.read() == [1, 2]


def test_waiting_publisher_finds_all_subscribers_and_later_ones(host):
    with host() as world:
        readers = [world.subscribe(name=name, backlog_max=2) for name in "bc"]
        world.publish(1, wait=True)
        assert [each.read() for each in readers] == [[1], [1]]
        world.cluster.spawn("b", lambda: world.buses["b"].publish("later", 2, wait=True))
        world.cluster.run_ms(2_000)
        assert world.subscribe("later", name="c").read() == [2]


def test_requests_and_subscribers_find_programs_that_were_not_connected(host):
    with host() as world:
        for name in "bc":
            world.run(name, world.buses[name].serve, "who", _answering(name))
            world.subscribe(name=name)
        assert partners(world) == ["", "", ""]
        assert world.run("b", world.buses["b"].subscribers, "t") == ["b", "c"]
        assert [each.value for each in world.run("a", world.buses["a"].request_all, "who")] == ["b", "c"]


def test_request_waits_for_an_instance_that_starts_later(host):
    with host() as world:
        replies = []

        async def ask():
            replies.append(await world.buses["a"].request("who"))

        world.cluster.spawn("a", ask)
        world.cluster.run_ms(1_000)
        world.run("b", world.buses["b"].serve, "who", _answering("b"))
        world.cluster.run_ms(100)
        assert replies == ["b"]


def _answering(name):
    async def answer():
        return name

    return answer


def test_watcher_of_programs_connects_to_all(host):
    with host() as world:
        changes = []

        async def note(name, is_running):
            changes.append(name)

        world.run("a", world.buses["a"].watch_programs, note)
        world.cluster.run_ms(100)
        assert sorted(changes) == ["a", "b", "c"]
        assert partners(world) == ["bc", "a", "a"]


def test_nodes_lists_unconnected_programs_and_a_monitor_gets_only_changes(host):
    with host() as world:
        cluster, events = world.cluster, []

        async def monitor():
            zc.monitor_nodes()
            while event := await zc.receive():
                events.append((type(event), event.node))

        others = [world.name_of("b"), world.name_of("c")]
        states = cluster.run_on("a", lambda: {each: zc.node_state(each) for each in zc.nodes()})
        assert states == dict.fromkeys(others, "up")
        assert partners(world) == ["", "", ""]
        cluster.spawn("a", monitor)
        cluster.run_ms(100)
        cluster.stop("b")
        assert events == [(zc.NodeDown, others[0])]
