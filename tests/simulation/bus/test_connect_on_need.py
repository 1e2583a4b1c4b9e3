"""The Buses of one host connect only if their needs meet, and lose nothing silently in the races that this opens."""

import asyncio
import json
import logging
import random
from collections import Counter
from contextlib import contextmanager
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.bus.host_simulation import HostSimulation
from tests.support.bus.queue_world import ObservedStore, QueueWorld, takes
from tests.support.bus.quiet_simulation import let_clients_use_ipc
from zmqcluster.bus.stored_queues.wakeups import Wakeups
from zmqcluster.cluster.replica import Replica
from zmqcluster.network.discovery import meetings
from zmqcluster.network.discovery.node_entries import NodeEntries
from zmqcluster.network.discovery.protocol import dial_plan
from zmqcluster.network.discovery.protocol.needs import PATHS_MAX
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.connections.relay.driver import RelayDriver
from zmqcluster.runtime.connections.relay.outbox import encode_packet
from zmqcluster.runtime.connections.relay.protocol import UP, Packet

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
        settings = {"listeners": listeners, "timing": zc.Timing.lan(), "store": ObservedStore()}
        with HostSimulation(seed, labels, tmp_path, **settings) as cluster:
            world = QueueWorld(cluster)
            for name in (*listeners, *labels):
                world.start(name, **options)
            world.meet(age_s)
            yield world

    return start


def partners(world, labels="abc"):
    return ["".join(world.cluster.partners(each)) for each in labels]


def begin_to_publish(world, topic, value, **options):
    """An AsyncBus returns only when its message has left. That of a Bus may still wait when ``publish`` returns."""
    world.cluster.spawn("a", lambda: world.buses["a"].publish(topic, value, **options))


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


def test_overloaded_host_has_its_census_only_afterwards(host, monkeypatch):
    overload = [True]
    monkeypatch.setattr(PeerConnections, "is_host_overloaded", lambda _: bool(overload))
    with host(age_s=5, small_max=3) as world:
        assert partners(world) == ["", "", ""]
        overload.clear()
        world.meet(1.5)
        assert partners(world) == ["bc", "ac", "ab"]


def test_listening_bus_does_not_introduce_its_clients_to_each_other(host):
    with host(listeners="h") as world:
        reader = world.subscribe()
        world.publish(1)
        assert reader.read() == [1]
        assert partners(world, "abch") == ["bh", "ah", "h", "abc"]


def test_client_looks_up_each_incarnation_of_a_peer_once_although_each_listener_introduces_it(host, monkeypatch):
    capabilities_in = RelayDriver._capabilities_in
    lookups = Counter()

    def count_lookup(driver, introduction):
        lookups[driver, introduction.peer] += 1
        return capabilities_in(driver, introduction)

    monkeypatch.setattr(RelayDriver, "_capabilities_in", count_lookup)
    with host(listeners="ghi") as world:
        assert partners(world) == ["ghi", "ghi", "ghi"]
        assert set(lookups.values()) == {1}

        links, peer = world.cluster.node("a").links, world.cluster.node("b").links.own
        body = [list(peer.capabilities), list(peer.endpoints)]
        restart = encode_packet(Packet(UP, peer.name, 0, peer.incarnation + 1, body))
        for name in "gh":  # before any listener has reported the end of the earlier incarnation
            listener = links.peers.get(world.cluster.node(name).name)
            world.cluster.at("a", partial(links.relay.on_frame, listener, restart))
        assert lookups[links.relay, peer.name] == 2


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
        world.cluster.run_ms(1)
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


def test_crash_while_a_first_message_waits_is_a_gap_for_the_subscribers_of_all_that_wait(host):
    with host("abcde") as world:
        frozen, healthy = world.subscribe(), world.subscribe(name="c")
        of_later, also_frozen = world.subscribe("later", name="d"), world.subscribe("later", name="e")
        world.cluster.stall("b")
        world.cluster.stall("e")
        begin_to_publish(world, "t", 1)
        world.cluster.run_ms(200)
        begin_to_publish(world, "later", 2)
        world.cluster.run_ms(200)
        world.cluster.crash("a")
        world.cluster.resume("b")
        world.cluster.resume("e")
        world.cluster.run_ms(15_000)
        assert [each.read() for each in (frozen, healthy, of_later, also_frozen)] == [["unreachable"]] * 4


def test_notes_of_a_wait_are_gone_when_its_message_has_left(host, tmp_path):
    with host() as world:
        reader = world.subscribe()
        world.publish(1)
        world.cluster.run_ms(1)
        assert notes(tmp_path) == []
        world.cluster.stop("a")
        assert reader.read(NOTES_MS / 1000) == [1]


def test_frozen_subscribers_of_several_topics_delay_a_publisher_for_a_second_in_all(host):
    with host("abcde") as world:
        healthy = world.subscribe("last", name="e")
        for name in "bcd":
            world.subscribe(name, name=name)
            world.cluster.stall(name)
        for topic in ("b", "c", "d", "last"):
            begin_to_publish(world, topic, 1)
        assert world.run("e", healthy.subscription.get, 1.2).value == 1


def test_waiting_publisher_waits_for_a_subscriber_whose_loop_is_blocked(host):
    with host() as world:
        readers = [world.subscribe(name=name, replay_s=0) for name in "bc"]
        world.cluster.stall("b")
        begin_to_publish(world, "t", 1, wait=True)
        world.cluster.run_ms(4_000)
        world.cluster.resume("b")
        assert [each.read(3) for each in readers] == [[1], [1]]


def test_waiting_publisher_goes_on_when_an_overdue_subscriber_is_killed(host):
    with host() as world:
        _, reader = [world.subscribe(name=name) for name in "bc"]
        world.cluster.stall("b")
        begin_to_publish(world, "t", 1, wait=True)
        world.cluster.run_ms(4_000)
        world.cluster.crash("b")
        assert reader.read(2) == [1]


def test_notes_for_a_frozen_subscriber_have_a_bound(host, tmp_path, monkeypatch):
    monkeypatch.setattr(meetings, "NOTES_MAX", 2)
    with host("abcdef") as world:
        reader = world.subscribe()
        world.cluster.stall("b")
        for name in "acdef":
            world.publish(1, name=name)
            world.cluster.run_ms(100)
            world.cluster.crash(name)
        assert len(notes(tmp_path)) == 3
        world.cluster.resume("b")
        world.cluster.run_ms(NOTES_MS)
        assert "unreachable" in reader.read()
        assert notes(tmp_path) == []


def test_starts_remove_the_files_of_killed_programs_that_nobody_needed(tmp_path, monkeypatch):
    let_clients_use_ipc(monkeypatch)
    with HostSimulation(1, "abcdefg", tmp_path, listeners=["h"]) as cluster:
        cluster.start("h")
        cluster.stall("h")  # it would remove them
        for name in "abcdefg":
            cluster.start(name)
            cluster.run_ms(100)
            cluster.crash(name)
        assert sorted(each.name[0] for each in tmp_path.glob("nodes/*@*")) == ["g", "h"]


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


def test_crash_of_a_consumer_is_a_gap_although_its_former_neighbours_have_left_the_group(host):
    with host("abcdefgp") as world:
        readers = {name: world.subscribe(name=name, queue="q") for name in "bcefgda"}
        assert "d" not in world.cluster.partners("a")
        for name in "bcefg":
            world.run(name, readers[name].subscription.__aexit__, None, None, None)
        world.publish(1, 2, name="p")
        world.cluster.run_ms(100)
        world.cluster.stop("p")
        world.cluster.crash("a")
        readers["d"].read(5)
        assert readers["d"].gaps


@any_age
@pytest.mark.parametrize("options", [{"queue": "q"}, {"replay_s": 0}])
def test_first_copy_of_an_enqueue_reaches_its_subscribers(host, age_s, options):
    with host(age_s=age_s) as world:
        reader = world.subscribe(**options)
        world.enqueue("first")
        world.publish("second")
        assert reader.read() == ["first", "second"]


def test_copy_of_an_enqueue_stays_behind_a_message_that_waits_for_a_subscriber(host):
    with host() as world:
        reader, _ = world.subscribe(["t", "job"]), world.subscribe(name="c")
        world.enqueue("first", topic="job")
        world.cluster.stall("c")
        begin_to_publish(world, "t", "second")
        world.enqueue("third", topic="job")
        assert reader.read(2) == ["first", "second", "third"]


def test_frozen_consumer_delays_no_enqueue(host):
    with host() as world:
        world.consume("b")
        world.consume("c")
        world.pass_s(1)
        world.cluster.stall("b")
        world.enqueue("first", timeout_s=0.2)
        world.pass_s(0.2)
        assert world.begun() == [("c", "first", 1)]


@pytest.mark.parametrize("seed", range(4))
def test_batch_wakes_idle_consumers_beyond_busy_neighbours(host, seed):
    names = "bcdefghijklmnopq"
    with host(f"a{names}", seed=seed, age_s=0) as world:
        for name in random.Random(seed).sample(names, len(names)):
            world.consume(name, takes(60))
        world.enqueue(*"12345678")
        world.pass_s(0.5)
        world.run("a", world.buses["a"].enqueue_many, "t", list(range(8)))
        world.pass_s(0.5)
        assert len(world.tries) == len(names)


def test_wake_up_that_nobody_accepts_goes_round_only_once(host, monkeypatch):
    names = "bcdefghi"
    with host(f"a{names}", age_s=0) as world:
        for name in names:
            world.consume(name, takes(60))
        hops = []
        pass_round = Wakeups._pass_round
        monkeypatch.setattr(Wakeups, "_pass_round", lambda *given: (hops.append(given), pass_round(*given)))
        world.run("a", world.buses["a"].enqueue_many, "t", list(range(20)))
        world.pass_s(1)
        assert len(world.tries) == len(names)
        assert len(names) <= len(hops) == len(set(hops))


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


@pytest.mark.parametrize("is_connected", [False, True])
@pytest.mark.parametrize(("busy_s", "expected"), [(2.5, "c"), (60, "NoMember")])
def test_first_request_all_does_not_omit_a_busy_instance(host, monkeypatch, is_connected, busy_s, expected):
    monkeypatch.setattr(NodeEntries, "is_suspended", lambda *_: False)  # its process runs, and has no core
    with host() as world:
        for name in "bc":
            world.run(name, world.buses[name].serve, "who", _answering(name))
        if is_connected:
            world.subscribe(name="c")
            world.publish(1)
            world.cluster.run_ms(100)
        world.cluster.block("c")
        resumption = world.cluster.loop.call_later(busy_s, world.cluster.resume, "c")
        replies = world.run("a", world.buses["a"].request_all, "who", timeout_s=6)
        assert [each.value or type(each.error).__name__ for each in replies] == ["b", expected]
        resumption.cancel()
        if expected != "c":
            world.cluster.resume("c")


@pytest.mark.parametrize("caller", ["a", "listener"])
def test_busy_instance_has_either_a_reply_or_a_warning(host, monkeypatch, caplog, caller):
    logging.disable(logging.NOTSET)  # the other tests of this file are quiet
    monkeypatch.setattr(NodeEntries, "is_suspended", lambda *_: False)
    with host(small_max=32, listeners=["listener"]) as world:
        for name in "bc":
            world.run(name, world.buses[name].serve, "who", _answering(name))
        world.meet(5)
        world.cluster.block("c")
        replies = world.run(caller, world.buses[caller].request_all, "who", timeout_s=3)
        world.cluster.resume("c")
        is_listed = caller == "a"
        assert [each.program for each in replies] == ["b", *["c"] * is_listed]
        assert (f"may have omitted instances of {world.cluster.full_name('c')}," in caplog.text) != is_listed


def test_first_request_all_does_not_omit_an_instance_that_connects_at_the_last_moment(host, monkeypatch):
    """The program c has greeted, but the list of its instances is still on its way."""
    on_peer_message = Replica._on_peer_message

    def unless_from_c(replica, peer, *rest):
        if not peer.startswith("c"):
            on_peer_message(replica, peer, *rest)

    monkeypatch.setattr(Replica, "_on_peer_message", unless_from_c)
    monkeypatch.setattr(NodeEntries, "is_suspended", lambda *_: False)
    with host() as world:
        for name in "bc":
            world.run(name, world.buses[name].serve, "who", _answering(name))
        world.subscribe()
        world.publish(1)
        world.cluster.run_ms(100)
        for name in "bc":
            world.cluster.block(name)
        world.cluster.loop.call_later(2.8, world.cluster.resume, "c")  # while the call waits for b for the last time
        replies = world.run("a", world.buses["a"].request_all, "who", min_count=0, timeout_s=6)
        world.cluster.resume("b")
        assert [(each.program, type(each.error)) for each in replies] == [("b", zc.NoMember), ("c", zc.NoMember)]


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


def test_methods_of_the_node_count_unconnected_programs_as_connected(host):
    with host() as world:
        cluster, events = world.cluster, []
        node, others = cluster.node("a"), [world.name_of("b"), world.name_of("c")]
        assert node.nodes() == others
        assert all(node.state(each) == "up" and node.is_client(each) and node.terms(each) for each in others)
        assert (node.nodes_without_clients(), node.alone_s) == ([], 0)
        assert partners(world) == ["", "", ""]
        cluster.run_on("a", lambda: node.watch(lambda event: events.append((type(event), event.node))))
        cluster.run_ms(100)
        cluster.stop("b")
        assert events == [(zc.NodeDown, others[0])]


def test_subscriber_of_gossip_hears_every_program(host):
    with host() as world:
        cluster, heard = world.cluster, []

        async def listen():
            zc.node().subscribe("news", zc.self())
            heard.append((await zc.receive()).message)

        cluster.spawn("b", listen)
        cluster.run_ms(1_000)
        cluster.run_on("a", lambda: zc.node().publish("news", 1))
        cluster.run_ms(1_000)
        assert heard == [1]


def test_each_new_need_is_in_the_entry_before_the_other_entries_are_read(host, tmp_path, monkeypatch):
    """The simulator runs one program at a time, so it cannot find this race of two real programs by itself."""
    read_needs = NodeEntries.read_needs
    looks = []

    def checked_read(entries):
        written = json.loads((tmp_path / "nodes" / entries._file_name).read_text())["needs"]
        looks.append(tuple(written) == entries.meetings.plan.needs.listed())
        return read_needs(entries)

    with host() as world:
        monkeypatch.setattr(NodeEntries, "read_needs", checked_read)
        world.subscribe()
        world.subscribe(name="c", queue="q")
        world.run("c", world.buses["c"].serve, "who", _answering("c"))
        world.consume("c")
        world.publish(1)
        world.enqueue("first", topic="job")
        assert world.run("a", world.buses["a"].request, "who") == "c"
        assert len(looks) >= 8 and all(looks)
