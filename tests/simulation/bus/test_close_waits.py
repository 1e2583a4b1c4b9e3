"""Whom the close of a Bus waits for between hosts, for how long, and whom it then reports."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.broadcast_world import list_only_nodes
from tests.support.bus.bus_world import BusWorld
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery, encode
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.stopping import BusRules
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.testing import Simulation

KINDS = {"all": {}, "latest": {"latest": True}, "queue": {"queue": "workers"}}

only_listening = pytest.mark.parametrize("world", ["a"], indirect=True)


class JobWorld(BusWorld):
    """``job`` publishes, on a node that stops as if its Bus had started it. One-letter names listen."""

    def __init__(self, cluster, job):
        super().__init__(cluster)
        self.job = job

    def start_job(self, time_left_s=60.0, **options):
        self.scheduler = self.cluster.start(self.job).scheduler
        self.stopping = self.scheduler.node_local[BROADCAST_DRIVER].stopping
        self.stopping.use_for_bus(BusRules(True, list, lambda: time_left_s, 0.0))
        self.open(self.job, **options)

    def start_reader(self, name="b", topic="t", **options):
        self.start(name)
        reader = self.subscribe(topic, name=name, **options)
        self.meet(3)
        return reader

    def send(self, *values):
        self.publish(*values, name=self.job, every_ms=50)

    def begin_fault(self, fault, name="b"):
        {"cut": self.cut, "stall": self.cluster.stall, "block": self.cluster.block}[fault](name)
        return self.cluster.heal if fault == "cut" else lambda: self.cluster.resume(name)

    def outcome(self, reader):
        """Return what it has got by the time that a lost publisher would have been reported."""
        self.meet(14)
        return reader.read()

    def close(self, end_fault=None, after_s=0):
        """Return the unreached programs, and set ``took_s``."""
        began_s = self.cluster.loop.time()
        self.run(self.job, self.buses[self.job].close)
        self.cluster.stop(self.job, wait=False)
        if end_fault is not None:
            self.cluster.run_ms(after_s * 1000)
            end_fault()
        self.cluster.eventually(lambda: self.scheduler.has_left, 70_000, step_ms=10)
        self.took_s = self.cluster.loop.time() - began_s
        return [name.partition("@")[0] for name in self.stopping.unreached]


@pytest.fixture(params=["a", "job"])
def world(request, monkeypatch):
    list_only_nodes(monkeypatch)
    with Simulation(1, ["a", "b", "c"], clients=["job", "web"], timing=zc.Timing.lan()) as cluster:
        yield JobWorld(cluster, request.param)


def running_job(world, name="b", topic="t", **options):
    reader = world.start_reader(name, topic, **options)
    world.start_job()
    world.meet()
    return reader


@pytest.mark.parametrize("kind", KINDS)
def test_close_beside_a_healthy_subscriber_waits_for_no_timer(world, kind):
    reader = running_job(world, **KINDS[kind])
    world.publish(1, name=world.job)
    assert world.close() == []
    assert world.took_s < 0.05
    assert reader.read() == [1]


@pytest.mark.parametrize("name", ["b", "web"])
@pytest.mark.parametrize("fault", ["stall", "cut", "block"])
@pytest.mark.parametrize("kind", ["all", "latest"])
def test_job_that_ends_in_a_short_fault_delivers(world, kind, fault, name):
    if name == "web":
        world.start("c")
    reader = running_job(world, name, **KINDS[kind])
    end_fault = world.begin_fault(fault, name)
    world.send(*range(70))
    assert world.close(end_fault, after_s=2) == []
    assert world.outcome(reader) == ([69] if kind == "latest" else list(range(70)))


@pytest.mark.parametrize("fault", ["stall", "cut", "block"])
@pytest.mark.parametrize("kind", KINDS)
def test_close_names_a_subscriber_that_stays_away_for_ten_seconds(world, kind, fault):
    reader = running_job(world, **KINDS[kind])
    world.send(0)
    assert reader.read() == [0]
    end_fault = world.begin_fault(fault)
    world.send(1)
    assert world.close() == ["b"]
    holds = fault == "block" and kind != "latest"  # until ``shutdown_s`` is over
    assert world.took_s > 20 if holds else 10 <= world.took_s < 12
    end_fault()
    assert world.outcome(reader)  # the message, or a gap


@pytest.mark.parametrize("fault", ["stall", "cut", "block"])
@pytest.mark.parametrize("topic", ["t", "other"])
def test_close_does_not_wait_for_a_program_that_lacks_nothing(world, topic, fault):
    running_job(world, topic=topic)
    world.send(0)
    world.meet(1)
    world.begin_fault(fault)
    world.meet(4)
    world.publish(1, name=world.job, topic="unwanted")
    assert world.close() == []
    assert world.took_s < 1.5


@pytest.mark.parametrize("options", [{"queue": "workers"}, {"replay_s": 0}])
@pytest.mark.parametrize("lost_for_s", [0, 4])
def test_close_names_a_subscriber_that_returns_to_a_gap(world, options, lost_for_s):
    reader = running_job(world, **options)
    end_fault = world.begin_fault("cut")
    world.meet(lost_for_s)
    world.send(1)
    assert world.close(end_fault, after_s=4) == ["b"]
    assert set(reader.read()) == {"lost"}


def test_close_succeeds_after_a_replay_to_several_subscriptions(world):
    """Their size query has counts in place of payloads, as the report of a loss has."""
    reader = running_job(world)
    world.subscribe("other")
    end_fault = world.begin_fault("cut")
    world.send(1)
    assert world.close(end_fault, after_s=4) == []
    assert reader.read() == [1]


def test_close_does_not_wait_for_a_lost_member_whose_queue_has_another(world):
    world.start_reader("b", queue="workers")
    reader = running_job(world, "c", queue="workers")
    world.begin_fault("stall")
    world.meet(4)
    world.send(1, 2)
    assert world.close() == []
    assert reader.read()[-2:] == [1, 2]


@pytest.mark.parametrize("name", ["b", "web"])
@pytest.mark.parametrize("kind", KINDS)
def test_script_waits_for_a_busy_program_that_a_peer_names(world, kind, name):
    """They meet after the script's first ten seconds."""
    world.start("c")
    reader = world.start_reader(name, **KINDS[kind])
    end_fault = world.begin_fault("block", name)
    world.start_job()
    world.send(1)
    world.meet(4)
    assert world.close(end_fault, after_s=7) == []
    assert world.outcome(reader) == [1]


@pytest.mark.parametrize("name", ["b", "web"])
def test_script_names_a_program_that_a_peer_names_and_that_stays_busy(world, name):
    world.start("c")
    world.start_reader(name)
    world.begin_fault("block", name)
    world.start_job()
    world.send(1)
    assert world.close() == [name]


def job_in_handshake_with(world, name):
    """The session is up for the job, but the greeting of the subscriber has not arrived."""
    world.start("c")
    reader = world.start_reader(name)
    world.start_job()
    links = world.scheduler.node_local[BROADCAST_DRIVER].publishing.links
    world.cluster.eventually(lambda: world.name_of(name) in links, 2_000, step_ms=0.05)
    assert not links[world.name_of(name)].account.has_greeted
    return reader


@pytest.mark.parametrize("name", ["b", "web"])
def test_close_waits_for_a_subscriber_that_is_cut_off_during_its_handshake(world, name):
    reader = job_in_handshake_with(world, name)
    end_fault = world.begin_fault("cut", name)
    world.send(1)
    assert world.close(end_fault, after_s=4) == []
    assert world.outcome(reader) == [1]


@pytest.mark.parametrize(("name", "fault"), [("b", "stall"), ("b", "cut"), ("web", "cut")])
def test_close_names_a_subscriber_that_stays_away_from_its_handshake_on(world, name, fault):
    job_in_handshake_with(world, name)
    world.begin_fault(fault, name)
    world.send(1)
    assert world.close() == [name]


@pytest.mark.parametrize("world", ["job"], indirect=True)
def test_close_does_not_wait_for_a_program_that_stops_during_its_handshake(world):
    job_in_handshake_with(world, "b")
    world.cluster.stop("b", wait=False)
    world.send(1)
    assert world.close() == []
    assert world.took_s < 0.05


def script_that_web_cannot_dial(world):
    """The hub c has named the client web, which has never published."""
    world.start_reader("web")
    world.cluster.cut(["web"], [world.job])
    world.start_job()
    world.send(1)


@only_listening
@pytest.mark.parametrize(("end", "limit_s"), [("stop", 0.1), ("crash", 5)])
def test_script_stops_waiting_for_a_named_client_that_ends(world, caplog, end, limit_s):
    world.start("b")  # it names the client too
    reader = world.start_reader("c")
    script_that_web_cannot_dial(world)
    assert world.close(lambda: getattr(world.cluster, end)("web")) == []
    assert world.took_s < limit_s
    assert reader.read() == [1]
    assert "may not have reached" not in caplog.text


@only_listening
@pytest.mark.parametrize("paused", ["web", "c"])
def test_pause_is_not_taken_for_the_end_of_a_named_client(world, paused):
    world.start("c")
    script_that_web_cannot_dial(world)
    world.cluster.stall(paused)
    assert world.close() == ["web"]


@only_listening
def test_script_only_warns_of_a_client_whose_end_no_peer_would_report(world, caplog):
    world.cluster.start("c")
    script_that_web_cannot_dial(world)
    world.cluster.stop("c")
    assert world.close() == []
    assert world.took_s < 3
    assert f"may not have reached {world.name_of('web')}" in caplog.text


def test_history_outlasts_a_close_of_more_than_ten_seconds(world):
    """The return of the first subscriber is progress."""
    readers = [world.start_reader("c", replay_s=30), running_job(world, replay_s=30)]
    world.cluster.stall("b")
    world.cluster.stall("c")
    world.meet(4)
    world.send(1)

    def resume_in_turn():
        world.cluster.resume("b")
        world.meet(6)
        world.cluster.resume("c")

    assert world.close(resume_in_turn, after_s=6) == []
    assert [each.read() for each in readers] == [[1], [1]]


@pytest.mark.parametrize("is_new", [False, True], ids=["confirmed", "new"])
def test_long_close_does_not_begin_to_wait_for_a_late_subscription(world, is_new):
    readers = [world.start_reader("c", replay_s=30), running_job(world, replay_s=30)]
    if not is_new:
        world.start_reader("web")
    world.cluster.block("c")
    world.cluster.block("b")
    world.send(1)

    def subscribe_late():
        world.cluster.resume("b")
        world.meet(6)
        if is_new:
            world.start("web")
        subscription = world.buses["web"].subscribe("t", past_s=60)
        world.cluster.run_on("web", lambda: zc.spawn(subscription.__aenter__))
        replays = world.scheduler.node_local[BROADCAST_DRIVER].publishing.replays
        web = world.name_of("web")
        world.cluster.eventually(lambda: web in replays and replays[web].is_pending, 2_000, step_ms=0.1)
        world.cluster.block("web")
        world.cluster.resume("c")

    assert world.close(subscribe_late, after_s=6) == []
    assert world.took_s < 16
    assert [each.read() for each in readers] == [[1], [1]]


@pytest.mark.parametrize(("busy_s", "unreached"), [(1, []), (12, []), (70, ["b"])])
def test_close_waits_for_a_replay_that_is_asked_for_just_before_the_goodbye(world, monkeypatch, busy_s, unreached):
    """The node stops its other parts between the end of the wait and the goodbye."""
    running_job(world, topic="other")
    world.send(1)
    replays = world.scheduler.node_local[BROADCAST_DRIVER].publishing.replays[world.name_of("b")]
    leave = world.stopping.leave

    async def leave_when_asked():
        await wait_until(lambda: replays.is_pending, None)
        await leave()

    def subscribe_while_busy():
        subscription = world.buses["b"].subscribe("t", past_s=60)
        world.cluster.run_on("b", lambda: zc.spawn(subscription.__aenter__))
        world.cluster.eventually(lambda: replays.is_pending, 2_000, step_ms=0.1)
        world.cluster.block("b")
        world.meet(busy_s)
        world.cluster.resume("b")

    monkeypatch.setattr(world.stopping, "leave", leave_when_asked)
    assert world.close(subscribe_while_busy, after_s=0.1) == unreached


def test_hub_gets_its_goodbye_at_the_deadline_although_a_relayed_program_is_busy(world):
    reader = world.start_reader()
    world.start("web")
    world.start_job(time_left_s=0.0)
    world.meet()
    world.send(1)
    world.cluster.block("web")
    assert world.close() == []
    assert world.outcome(reader) == [1]


def test_pause_of_the_closing_program_does_not_use_up_its_patience(world):
    reader = running_job(world, replay_s=30)
    world.cluster.block("b")
    world.send(1)

    def pause_job():
        world.cluster.block(world.job)
        world.meet(12)
        world.cluster.resume(world.job)
        world.meet(2)
        world.cluster.resume("b")

    assert world.close(pause_job, after_s=1) == []
    assert reader.read() == [1]


def test_receiver_that_was_lost_long_ago_is_named_without_a_wait(world):
    running_job(world)
    world.cut()
    world.meet(20)
    world.send(1)
    assert world.close() == ["b"]
    assert world.took_s < 0.05


# --- messages that are best effort, as the copies of ``enqueue``


def offer(world, *values, topic="t"):
    async def offer_all():
        (topics,) = [each for each in world.scheduler.routes.values() if isinstance(each, Topics)]
        for value in values:
            topics.publish_best_effort(Delivery(topic, encode(value)))

    world.run(world.job, lambda: asyncio.create_task(offer_all()))  # a process would have its own queue in a link


@pytest.mark.parametrize("kind", KINDS)
def test_healthy_subscriber_gets_the_offer_of_a_short_script(world, kind):
    reader = world.start_reader(**KINDS[kind])
    world.start_job()
    offer(world, 1)
    assert world.close() == []
    assert world.outcome(reader) == [1]


@pytest.mark.parametrize("promised", [None, "other", "t"])
@pytest.mark.parametrize("stalled_s", [0, 4])
@pytest.mark.parametrize("kind", KINDS)
def test_close_waits_only_for_promised_messages(world, kind, stalled_s, promised):
    running_job(world, **KINDS[kind])
    world.begin_fault("stall")
    world.meet(stalled_s)
    offer(world, 1)
    if promised:
        world.publish(2, name=world.job, topic=promised)
    offer(world, 3)
    assert world.close() == (["b"] if promised == "t" else [])
    assert world.took_s < {None: 0.6, "other": 1.5, "t": 12}[promised]


@pytest.mark.parametrize("kind", KINDS)
def test_close_does_not_wait_for_a_subscriber_that_lacks_only_offers(world, kind):
    running_job(world, **KINDS[kind])
    world.publish(1, name=world.job)
    offer(world, 2)
    world.cluster.run_ms(20)
    world.begin_fault("stall")
    offer(world, 3)
    assert world.close() == []


@only_listening
@pytest.mark.parametrize("kind", ["all", "queue"])
def test_offers_leave_room_in_a_link_and_the_rest_is_a_gap(world, kind):
    reader = running_job(world, **KINDS[kind])
    end_fault = world.begin_fault("block")
    offer(world, *[bytes(2**20)] * 40)
    began_s = world.cluster.loop.time()
    world.publish("promised")
    assert world.cluster.loop.time() - began_s < 0.01
    end_fault()
    assert [each for each in reader.read() if each == "promised"] == ["promised"]
    assert reader.gaps
    assert len(reader.messages) < 20


@only_listening
@pytest.mark.parametrize("is_promised", [False, True])
@pytest.mark.parametrize("options", [{}, {"queue": "workers"}])
def test_close_ignores_a_gap_in_a_topic_that_has_only_offers(world, options, is_promised):
    reader = world.start_reader()
    copies = world.subscribe("copies", name="b", **options)
    world.start_job(history_bytes=2_000)
    world.meet(15)
    end_fault = world.begin_fault("cut")
    world.meet(4)
    if is_promised:
        world.publish(0, topic="copies")
    offer(world, *range(100), topic="copies")
    world.send(1)
    assert world.close(end_fault, after_s=1) == (["b"] if is_promised else [])
    assert reader.read() == [1]
    assert "lost" in copies.read()


# --- a Bus that is not the last of its scope


def test_concurrent_closes_are_quick_while_another_bus_keeps_publishing(world):
    running_job(world)

    async def keep_publishing():
        while True:
            await world.buses[world.job].publish("t", 0)
            await asyncio.sleep(0.0005)

    async def wait_for(awaited):
        await wait_until(lambda: not awaited(), 1)

    async def close_many():
        publishing = asyncio.create_task(keep_publishing())
        await asyncio.sleep(0.002)
        (scope,) = world.scheduler.publisher.promised_s
        closes = [world.stopping.close_scope(scope, 0, lambda: False, wait_for) for _ in range(50)]
        try:
            return await asyncio.wait_for(asyncio.gather(*closes), 0.05)
        finally:
            publishing.cancel()

    assert world.run(world.job, close_many) == [[]] * 50
