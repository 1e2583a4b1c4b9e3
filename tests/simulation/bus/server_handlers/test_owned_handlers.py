"""Which registrations end with the server that has made them, and what becomes of their work."""

import asyncio
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.bus.server_world import TILL, DurableTill, Till


def crash(world, till, after_s=0):
    world.cluster.run_on("b", lambda: till.crash_after(after_s))


def exit_server(world, reason):
    world.run("b", zc.stop, world.servers[-1], reason)
    world.pass_s(1)


def is_alive(world, pid):
    return world.cluster.node("b").scheduler.server_of(pid) is not None


@pytest.mark.parametrize("reason", [zc.Normal(), zc.Shutdown("for a test"), zc.Killed()], ids=repr)
@pytest.mark.parametrize("is_decorated", [True, False])
def test_only_the_restarted_server_gets_work(world, caplog, reason, is_decorated):
    def register(till, bus):
        take, answer = (till.take, till.answer) if is_decorated else (till.undecorated, till.work)
        return asyncio.gather(bus.on("t", take), bus.serve("s", answer), bus.consume("stored", take, queue="q"))

    world.register("self", register)
    exit_server(world, reason)
    for each in "uvwxyz":
        world.publish(each)
        world.request(each)
        world.enqueue(each, topic="stored")
    world.pass_s(1)
    assert [life for life, _ in world.seen] == [1] * 18
    assert caplog.text.count("Methods.undecorated is a handler of a Bus, but has no decorator") == (not is_decorated)


def test_task_of_the_server_can_register_its_method(world):
    async def register(till, bus):
        await bus.on("t", till.note)

    world.register("self", lambda till, bus: asyncio.create_task(register(till, bus)))
    exit_server(world, zc.Normal())
    assert world.run("a", world.buses["a"].subscribers, "t") == ["b"]


@pytest.mark.parametrize("form", ["self", "name"])
def test_requests_that_have_not_started_go_to_the_restarted_server(world, form):
    till = world.register(form, lambda till, bus: bus.serve("s", till.answer, concurrency=3))
    crash(world, till, after_s=1)
    lives = world.run("a", lambda: asyncio.gather(*[world.buses["a"].request("s", each) for each in range(8)]))
    assert lives == [1] * 8
    assert sorted(world.values()) == list(range(8))


@pytest.mark.parametrize("form", ["self", "name", "remote name"])
def test_unread_publications_outlast_a_crash(world, form):
    crash(world, world.register(form, lambda till, bus: bus.on("t", till.take)), after_s=1)
    world.pass_s(0.1)
    world.publish(1, 2)
    world.pass_s(2)
    world.publish(3, every_ms=100)
    assert world.values() == [1, 2, 3]


def test_queue_group_hands_over_all_unread_messages_including_that_in_the_mailbox(world):
    crash(world, world.register("self", lambda till, bus: bus.on("t", till.note, queue="g")), after_s=5)
    world.publish(*range(5))
    world.supervise("c", TILL)
    assert world.seen == []
    world.pass_s(10)
    assert sorted(world.values()) == list(range(5))


@pytest.mark.parametrize("method", ["answer", "work"])
@pytest.mark.parametrize("reason", [zc.Normal(), zc.Shutdown("redistributed"), zc.Killed()], ids=repr)
def test_no_registration_of_init_outlives_a_final_stop(world, method, reason):
    world.in_init = lambda till, bus: bus.serve("s", getattr(till, method))
    world.run("b", Till.start)
    exit_server(world, reason)
    with pytest.raises(zc.NoMember):
        world.request("x")


@pytest.mark.parametrize("method", ["answer", "work"])
def test_singleton_that_has_moved_gets_no_requests(world, method):
    world.in_init = lambda till, bus: bus.serve("s", getattr(till, method))
    hosts = zc.ClusterSupervisor("hosts")
    singleton = zc.Singleton(hosts, "till", Till)
    programs = {world.name_of(name): world.supervise(name, hosts, singleton) for name in "bc"}
    world.pass_s(10)
    (first,) = world.servers
    world.cluster.run_on("a", lambda: zc.exit(programs[first.node], zc.Shutdown("a deploy")))
    world.pass_s(20)
    assert [world.request(each) for each in range(6)] == [1] * 6


def test_undecorated_method_that_was_registered_after_init_survives_a_crash(world):
    class Late(Till):
        @zc.call
        async def register(self):
            await world.buses["b"].serve("s", self.work)

    world.run("b", world.run("b", Late.start).register)
    exit_server(world, zc.Killed())
    assert world.request("x") == 0


def test_lambda_from_init_ends_with_a_server_of_another_node_than_the_bus(world):
    async def register(till, _):
        await world.buses["c"].on("t", lambda message, life=till.life: world.seen.append((life, message.value)))

    world.register("self", register)
    exit_server(world, zc.Killed())
    world.publish("x", every_ms=1_000)
    assert world.seen == [(1, "x")]


def test_lambda_from_init_ends_with_its_server(world, caplog):
    world.register("self", lambda till, bus: bus.on("t", lambda message: till.work(message.value)))
    assert caplog.text == ""
    exit_server(world, zc.Killed())
    exit_server(world, zc.Killed())
    world.publish("x", every_ms=1_000)
    assert world.seen == [(2, "x")]


@pytest.mark.parametrize(
    "register",
    [
        lambda till, bus: bus.on("t", till.undecorated),
        lambda till, bus: bus.on("t", till.note, on_lagged=till.undecorated),
        lambda till, bus: bus.consume("t", till.undecorated, queue="q"),
        lambda till, bus: bus.serve("s", partial(till.undecorated)),
        lambda till, bus: bus.watch_programs(partial(till.undecorated)),
    ],
)
def test_undecorated_method_of_a_durable_server_is_refused(world, register):
    world.in_init = register
    with pytest.raises(zc.StartFailed, match=r"ConfigError.*Write `@zc.call` above `def undecorated`"):
        world.run("b", lambda: DurableTill.start(name="k"))


def test_refusal_of_an_undecorated_generator_names_the_decorator_of_streams(world):
    class Counter(DurableTill, durable="owned_handlers.counters"):
        async def numbers(self):
            yield self.total

    world.in_init = lambda till, bus: bus.serve("s", till.numbers)
    with pytest.raises(zc.StartFailed, match=r"Write `@zc.stream` above `def numbers`"):
        world.run("b", lambda: Counter.start(name="k"))


@pytest.mark.parametrize("is_method", [True, False])
def test_worker_stays_awake_while_it_owns_a_registration(world, is_method):
    till = world.register("worker's self", lambda till, bus: bus.on("t", till.note if is_method else lambda _: None))
    world.pass_s(70)
    assert is_alive(world, world.servers[0])
    world.run("b", till.stop_after, 0)
    world.pass_s(70)
    assert not is_alive(world, world.servers[0])


def test_method_of_a_handle_outlasts_the_sleep_of_its_worker(world):
    world.register("worker", lambda till, bus: bus.on("t", till.note, queue="g"))
    world.pass_s(70)
    assert not is_alive(world, world.servers[0])
    world.publish("x", every_ms=1_000)
    assert world.seen == [(1, "x")]
