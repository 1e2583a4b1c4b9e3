"""Which crashes count towards a restart limit, and what a crash by a message leaves behind."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.server_world import TILL, DurableTill, Till, queue_for
from zmqcluster.bus.handlers import binding


def listening(till, bus):
    return bus.on("t", till.note)


def is_running(world, program, node="b"):
    return world.cluster.node(node).scheduler.is_alive(program)


def crash_by_messages(world, count=8):
    world.publish(*["crash"] * count, every_ms=100)


def test_dynamic_supervisor_outlasts_bad_messages(world):
    async def main():
        await (await zc.DynamicSupervisor.start_link()).start_child(Till)
        await zc.forever()

    world.in_init = listening
    world.cluster.spawn("b", main)
    world.pass_s(1)
    crash_by_messages(world)
    assert len(world.servers) == 9


@pytest.mark.parametrize("form", ["remote name", "remote worker"])
@pytest.mark.parametrize("verb", ["on", "serve", "consume"])
def test_server_on_another_node_outlasts_bad_messages(world, caplog, form, verb):
    def register(till, bus):
        options = {"consume": {"queue": "q", "retries": 0}, "on": {"queue": queue_for(form)}, "serve": {}}[verb]
        return getattr(bus, verb)("s", till.answer if verb == "serve" else till.take, **options)

    world.register(form, register)
    lives_count = len(world.servers)
    for number in range(8):
        if verb == "serve":
            with pytest.raises(zc.RemoteError, match="ZeroDivisionError"):
                world.request("crash")
        else:
            world.run("a", getattr(world.buses["a"], "publish" if verb == "on" else "enqueue"), "s", "crash")
        world.pass_s(0.2)
        assert len(world.servers) == lives_count + number + 1
    assert "restart limit" not in caplog.text


def test_served_method_sees_its_own_name_and_its_crash_still_does_not_count(world, caplog):
    class Auditor(Till):
        @zc.call
        def audit(self, value):
            self.world.seen.append((self.life, zc.caller().method))
            return 1 // value

    world.in_init = lambda till, bus: bus.serve("s", till.audit)
    program = world.supervise("b", Auditor)
    for _ in range(5):
        with pytest.raises(zc.RemoteError):
            world.request(0)
    assert world.values() == ["audit"] * 5
    assert "last message: Call(audit(int))" in caplog.text
    assert is_running(world, program)


def test_monitor_gets_an_ordinary_crash(world):
    world.register("self", listening)

    async def watch():
        zc.monitor(world.servers[0])
        await world.buses["a"].publish("t", "crash")
        return (await zc.receive(zc.Down)).reason

    reason = world.run("a", watch)
    assert (type(reason), reason.kind) == (zc.Crashed, "ZeroDivisionError")
    assert reason.trace.endswith("ZeroDivisionError\n")
    assert reason.bus_handler == "Till.note"


def test_no_restart_is_allowed_with_a_limit_of_zero(world):
    world.in_init = listening
    program = world.supervise("b", TILL, max_restarts=0)
    crash_by_messages(world, 1)
    assert not is_running(world, program)


def test_temporary_child_stays_stopped(world):
    world.in_init = listening
    world.supervise("b", zc.ChildSpec("till", Till, restart="temporary"))
    crash_by_messages(world)
    assert len(world.servers) == 1


def test_backoff_delays_the_restart(world):
    world.in_init = listening
    world.supervise("b", TILL, backoff=zc.Backoff(first_s=5))
    crash_by_messages(world, 1)
    assert len(world.servers) == 1
    world.pass_s(5)
    assert len(world.servers) == 2


def test_direct_call_counts(world):
    world.in_init = lambda till, bus: bus.serve("s", till.answer)
    program = world.supervise("b", TILL)
    for _ in range(4):
        with pytest.raises(zc.ServerExited):
            world.run("b", Till.at("till").answer, "crash")
        world.pass_s(0.1)
    assert not is_running(world, program)


class Fragile(Till):
    @zc.call
    def fail(self, *_):
        raise ZeroDivisionError


def test_crash_in_watch_programs_counts(world):
    world.in_init = lambda till, bus: bus.watch_programs(till.fail)
    assert not is_running(world, world.supervise("b", Fragile))


def test_crash_in_on_lagged_counts(world):
    world.publish("no number", retain=True)
    world.in_init = lambda till, bus: bus.on("t", till.note, int, on_lagged=till.fail)
    assert not is_running(world, world.supervise("b", Fragile))


class Bystander(zc.GenServer):
    async def init(self):
        await Till.world.buses["b"].on("other", lambda message: None)


class LinkedParent(Bystander):
    async def init(self):
        await super().init()
        await Till.start_link()


def subscriptions_count(world, topic):
    return len(world.run("a", world.buses["a"].subscribers, topic))


@pytest.mark.parametrize(
    ("children", "strategy"),
    [
        ([TILL, Bystander], "one_for_all"),
        ([TILL, (zc.Supervisor, [Bystander])], "rest_for_one"),
        ([LinkedParent], "one_for_one"),
    ],
)
def test_restart_does_not_multiply_the_lambda_of_another_server(world, children, strategy):
    world.in_init = listening
    program = world.supervise("b", *children, strategy=strategy)
    world.publish(*["crash", "x"] * 8)
    world.pass_s(2)
    assert is_running(world, program)
    assert world.values() == ["crash", "x"] * 8
    assert subscriptions_count(world, "other") == 1


class StartsTask(Till):
    """Its plain ``init`` starts a task that registers a function."""

    def init(self):
        self.life = len(self.world.servers)
        self.world.servers.append(zc.self())
        self.task = asyncio.create_task(self.register(self.world.buses["b"]))

    async def register(self, bus):
        await bus.on("t", self.note)
        await bus.on("other", lambda message: self.world.messages.append("other"))


class AwaitsTask(StartsTask):
    async def init(self):
        await asyncio.sleep(0)
        super().init()
        await self.task


@pytest.mark.parametrize("server", [StartsTask, AwaitsTask])
def test_restart_does_not_multiply_the_registration_of_a_task(world, server):
    program = world.supervise("b", server)
    crash_by_messages(world, 20)
    assert is_running(world, program)
    assert subscriptions_count(world, "other") == 1


def test_late_stop_by_an_earlier_instance_leaves_the_next_its_subscription(world):
    class Tidy(StartsTask):
        async def register(self, bus):
            await bus.on("t", self.note)
            handler = await bus.on("other", lambda message: None)
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.01)  # so the next instance registers first
                await handler.stop()

        def terminate(self, reason):
            self.task.cancel()

    program = world.supervise("b", Tidy)
    crash_by_messages(world, 20)
    assert is_running(world, program)
    assert subscriptions_count(world, "other") == 1


def test_registration_for_a_message_lets_no_crash_count(world):
    class Subscriber(Till):
        @zc.cast
        async def note(self, message):
            await self.world.buses["b"].on("other", lambda message: None)
            await self.work(message.value)

    world.in_init = listening
    program = world.supervise("b", Subscriber)
    crash_by_messages(world, 20)
    assert is_running(world, program)


def test_server_that_causes_its_own_bad_message_restarts_at_a_slow_pace(world):
    is_broken = True

    async def register(till, bus):
        await bus.on("t", till.note)
        await bus.publish("t", "crash" if is_broken and till.life < 500 else "repaired")

    world.in_init = register
    program = world.supervise("b", TILL)
    lives_count = len(world.servers)
    world.pass_s(3)
    assert 25 <= len(world.servers) - lives_count <= 31
    is_broken = False
    world.pass_s(1)
    assert world.values()[-1] == "repaired"
    assert is_running(world, program)
    world.publish("crash")
    world.pass_s(0.05)
    assert world.values()[-2:] == ["crash", "repaired"], "the streak has ended, so there is no pause"


def test_message_that_crashes_a_sibling_becomes_a_dead_letter(world):
    class Clerk(zc.GenServer):
        async def init(self):
            await world.buses["b"].consume("orders", self.take, queue="q", retries=0)

        @zc.call
        async def take(self, message):
            await world.buses["b"].publish("t", message.value)
            await asyncio.sleep(0.1)

    world.in_init = listening
    world.supervise("b", TILL, Clerk, strategy="one_for_all")
    world.enqueue("crash", "good", topic="orders")
    world.pass_s(30)
    assert world.values().index("good") < 4
    assert world.values().count("crash") == 11
    assert world.store.tasks() == {"crash": "failed"}


def test_flood_of_bad_messages_is_not_slowed_down(world):
    world.register("self", listening)
    world.publish(*["crash"] * 200, "x")
    world.pass_s(0.05)
    assert world.values() == ["crash"] * 200 + ["x"]


def test_method_of_a_handle_does_not_pause_after_a_bad_message(world):
    world.register("name", listening)
    world.publish(*["crash"] * 200, "x")
    world.pass_s(0.05)
    assert world.values() == ["crash"] * 200 + ["x"]


def test_consumer_that_fails_everything_is_noticed_across_restarts(world, caplog):
    world.register("self", lambda till, bus: bus.consume("t", till.take, queue="q", retries=0))
    world.run("a", world.buses["a"].enqueue_many, "t", ["crash"] * 30)
    world.pass_s(5)
    assert world.values() == ["crash"] * 30
    assert caplog.text.count("has failed 20 different messages in a row") == 1


def test_log_is_bounded_and_counts_the_rest(world, caplog):
    world.register("self", listening)
    crash_by_messages(world, 50)
    world.pass_s(60)
    assert sorted(each.levelname for each in caplog.records) == ["ERROR"] * 5 + ["WARNING"]
    assert "raises=" in caplog.messages[0]
    assert caplog.messages[-1] == "Till: 45 more crashes by messages were not logged"


@pytest.mark.parametrize("verb", ["serve", "consume"])
def test_log_of_failed_work_is_bounded_across_restarts(world, caplog, verb):
    options = {"queue": "q", "retries": 0} if verb == "consume" else {}
    world.register("self", lambda till, bus: getattr(bus, verb)("s", till.take if options else till.answer, **options))
    for _ in range(15):
        if verb == "serve":
            with pytest.raises(zc.RemoteError):
                world.request("crash")
        else:
            world.run("a", world.buses["a"].enqueue, "s", "crash")
        world.pass_s(0.2)
    assert len(caplog.records) == (8 if verb == "consume" else 5)


# --- unread publications


def test_next_instance_gets_a_replay_that_was_due(world):
    till = world.register("self", listening)
    world.cut()
    world.publish("x", "y")
    world.pass_s(3)
    world.cluster.run_on("b", lambda: till.crash_after(0))
    world.pass_s(1)
    world.heal()
    assert world.seen == [(1, "x"), (1, "y")]


@pytest.mark.parametrize("is_nested", [False, True])
def test_sibling_keeps_its_messages_and_gets_a_gap_for_the_interrupted_one(world, is_nested):
    class Desk(zc.Supervisor):
        children = (TILL,)

    class Sibling(zc.GenServer):
        @zc.cast
        def crash(self):
            raise ZeroDivisionError

    world.in_init = lambda till, bus: bus.on("t", till.note, on_lagged=till.on_gap)
    children = [Desk if is_nested else TILL, zc.ChildSpec("sibling", Sibling, name="sibling")]
    world.supervise("b", *children, strategy="one_for_all")
    world.publish(100.0, "x", "y")
    world.pass_s(1)
    world.cluster.run_on("b", lambda: Sibling.at("sibling").crash())
    world.pass_s(10)
    assert world.seen == [(0, 100.0), (1, "lost"), (1, "x"), (1, "y")]


def test_message_that_kills_every_instance_is_delivered_once(world):
    class Doomed(Till):
        @zc.cast
        async def note(self, message):
            await self.work(message.value)
            if message.value == "kill":
                zc.exit(zc.self(), zc.Kill())
                await zc.forever()

    world.in_init = listening
    world.supervise("b", Doomed)
    world.publish("kill", "x")
    world.pass_s(2)
    assert world.seen == [(0, "kill"), (1, "x")]


@pytest.mark.parametrize("shards", [None, 4])
def test_worker_whose_init_fails_after_it_has_subscribed_loses_no_message(world, shards):
    async def listen_and_fail_once(till, bus):
        await listening(till, bus)
        await asyncio.sleep(0.1)
        assert len(world.servers) != 2

    world.in_init = listen_and_fail_once
    world.supervise("b", zc.Workers(DurableTill, shards=shards, start=["k"]))
    world.pass_s(2)
    world.publish("crash", "x", "y")
    world.pass_s(10)
    assert world.seen == [(0, "crash"), (2, "x"), (2, "y")]


def test_latest_value_survives_a_crash(world):
    till = world.register("self", lambda till, bus: bus.on("t.*", till.note, latest=True))
    world.cluster.run_on("b", lambda: till.crash_after(1))
    world.publish("first", topic="t.a", every_ms=100)
    world.publish("old", "new", topic="t.b")
    world.pass_s(2)
    assert world.seen == [(1, "first"), (1, "new")]


def test_final_stop_releases_the_backlog_at_once(world, caplog):
    world.in_init = listening
    world.supervise("b", zc.ChildSpec("till", Till, restart="transient", shutdown_s=0.1))
    world.publish(5.0, "x", "y")
    world.pass_s(1)
    world.cluster.run_on("b", lambda: zc.exit(world.servers[0], zc.Shutdown()))
    world.pass_s(0.5)
    assert subscriptions_count(world, "t") == 0
    assert "its unread publications are lost: 2" in caplog.text


def test_method_that_was_registered_after_init_logs_its_unread_publications(world, caplog):
    class Late(Till):
        @zc.call
        async def register(self):
            await world.buses["b"].on("t", self.note)

    till = world.run("b", Late.start)
    world.run("b", till.register)
    world.cluster.run_on("b", lambda: till.crash_after(1))
    world.publish("x", "y")
    world.pass_s(2)
    assert "its unread publications are lost: 2" in caplog.text


def test_backlog_is_released_if_no_instance_comes_and_a_late_one_gets_a_gap(world, caplog):
    world.in_init = lambda till, bus: bus.on("t", till.note, on_lagged=till.on_gap)
    world.supervise("b", TILL, backoff=zc.Backoff(first_s=70, max_s=70))
    world.publish("crash", "x", "y")
    world.pass_s(59)
    assert subscriptions_count(world, "t") == 1
    world.pass_s(6)
    assert subscriptions_count(world, "t") == 0
    assert "is released with 2 unread publications" in caplog.text
    world.publish("z")
    world.pass_s(6)
    assert world.values() == ["crash", "lost", "z"]


@pytest.mark.parametrize("wait", [False, True])
def test_backlog_is_bounded_while_its_server_is_down(world, wait):
    async def publish():
        for number in range(100):
            await world.buses["a"].publish("t", number, wait=wait)
            published.append(number)

    published = []
    world.in_init = lambda till, bus: bus.on("t", till.note, on_lagged=till.on_gap, backlog_max=10)
    world.supervise("b", TILL, backoff=zc.Backoff(first_s=30, max_s=30))
    world.publish("crash", every_ms=100)
    world.cluster.spawn("a", publish)
    world.pass_s(25)
    assert len(published) == (10 if wait else 100)
    world.pass_s(10)
    assert world.values() == ["crash", *(range(100) if wait else ["slow", *range(90, 100)])]


def test_server_that_is_stopped_while_it_subscribes_takes_no_message_with_it(world):
    async def start_and_stop():
        starting = asyncio.ensure_future(Till.start())
        await asyncio.sleep(0.3)
        zc.exit(world.servers[0], zc.Shutdown("redistributed"))
        await asyncio.wait([starting])
        assert isinstance(starting.exception(), zc.StartFailed)
        await Till.start()

    world.in_init = lambda till, bus: bus.on("t", till.note, queue="g", backlog_max=5)
    world.run("c", world.buses["c"].publish, "other", None)
    world.cluster.spawn("a", lambda: asyncio.gather(*[world.buses["a"].publish("t", n, wait=True) for n in range(20)]))
    world.pass_s(1)
    world.cluster.block("c")
    world.run("b", start_and_stop)
    world.cluster.resume("c")
    world.pass_s(10)
    assert sorted(world.values()) == list(range(20))


# --- retained values


class Flaky(Till):
    """The first lives fail at every message."""

    failing_count = 0

    @zc.cast
    def note(self, message):
        if self.life < self.failing_count:
            raise OSError
        self.world.seen.append((self.life, message.value))


def test_transient_error_leaves_the_server_its_settings(world, monkeypatch):
    monkeypatch.setattr(Flaky, "failing_count", 2)
    world.in_init = listening
    world.supervise("b", Flaky)
    world.publish("settings", retain=True, every_ms=2_000)
    assert world.seen == [(2, "settings")]


def test_success_clears_the_crashes_of_a_retained_value(world, monkeypatch):
    world.in_init = listening
    world.publish("settings", retain=True)
    world.supervise("b", Flaky)
    for _ in range(3):
        monkeypatch.setattr(Flaky, "failing_count", len(world.servers) + 2)
        world.cluster.run_on("b", lambda: Flaky.at(world.servers[-1]).crash_after(0))
        world.pass_s(10)
    assert world.values() == ["settings"] * 4


def test_crashes_of_siblings_without_names_do_not_add_up(world, monkeypatch):
    async def main():
        await (await zc.DynamicSupervisor.start_link()).start_children([Flaky] * 4)
        await zc.forever()

    monkeypatch.setattr(Flaky, "failing_count", 4)
    world.in_init = listening
    world.cluster.spawn("b", main)
    world.pass_s(1)
    world.publish("settings", retain=True, every_ms=2_000)
    assert world.values() == ["settings"] * 4


def test_only_the_bad_value_is_skipped_and_only_for_its_server(world, caplog):
    world.in_init = lambda till, bus: bus.on("t.*", till.note, on_lagged=till.on_gap)
    world.publish("crash", topic="t.bad", retain=True)
    world.publish("good", topic="t.good", retain=True)
    world.supervise("b", TILL)
    assert [value for life, value in world.seen if life == 4] == ["invalid", "good"]
    assert caplog.text.count("skips a message to 't.bad'") == 1
    world.seen.clear()
    world.supervise("b", Flaky)
    world.publish("repaired", topic="t.bad", retain=True, every_ms=100)
    assert sorted(world.seen) == [(4, "repaired"), (5, "crash"), (5, "good"), (5, "repaired")]


def test_memory_of_bad_messages_is_bounded(world, monkeypatch):
    monkeypatch.setattr(binding, "MESSAGES_MAX", 2)
    world.register("self", listening)
    world.publish(*["crash"] * 5, retain=True, every_ms=1_000)
    known = world.cluster.run_on("b", binding.bad_messages)
    assert len(known._crashes) == sum(map(len, known._repeated.values())) == 2


# --- workers that register in init


@pytest.mark.parametrize("shards", [None, 4])
@pytest.mark.parametrize(
    ("options", "is_started"), [({}, True), ({"max_restarts": 0}, False), ({"restart": "temporary"}, False)]
)
def test_worker_is_started_again_after_its_restart_limit(world, shards, options, is_started):
    workers = zc.Workers(DurableTill, shards=shards, **options)
    world.in_init = listening
    world.supervise("b", workers)
    for _ in range(4 if is_started else 1):
        world.cluster.run_on("b", lambda: workers["k"].crash_after(0))
        world.pass_s(0.2)
    world.pass_s(6)
    world.publish("x", every_ms=100)
    assert world.values() == (["x"] if is_started else [])


@pytest.mark.parametrize("shards", [None, 4])
def test_worker_that_is_stopped_after_a_crash_stays_stopped(world, shards):
    workers = zc.Workers(DurableTill, shards=shards)
    world.in_init = listening
    world.supervise("b", workers)
    world.run("b", workers.start, "k")
    crash_by_messages(world, 1)
    world.run("b", zc.stop, world.servers[-1])
    world.pass_s(30)
    assert len(world.servers) == 2


@pytest.mark.parametrize("is_method", [True, False])
def test_workers_in_shards_follow_a_node_that_joins(world, is_method):
    async def note(message):
        world.seen.append((None, message.value))

    workers = zc.Workers(DurableTill, shards=8)
    world.in_init = lambda till, bus: bus.on("t", till.note if is_method else note)
    world.supervise("b", workers)
    world.run("b", workers.start_many, "klmnopqr")
    world.supervise("c", workers)
    world.pass_s(30)
    world.publish("x", every_ms=100)
    assert len(world.servers) > 8
    assert world.values() == ["x"] * 8
