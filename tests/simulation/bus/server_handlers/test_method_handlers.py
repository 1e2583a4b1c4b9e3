"""A server's decorated method as the handler of ``on``, ``serve``, ``consume`` and ``watch_programs``."""

import asyncio
from dataclasses import dataclass
from functools import partial, update_wrapper

import pytest

import zmqcluster as zc
from tests.support.bus.server_world import TILL, DurableTill, Payment, Till, queue_for, tills

FORMS = ["self", "pid", "name", "remote pid", "remote name", "worker", "remote worker", "worker's self"]
each_form = pytest.mark.parametrize("form", FORMS)
main_forms = pytest.mark.parametrize("form", ["self", "remote name", "worker"])


@each_form
def test_method_gets_the_same_message_as_a_function(world, caplog, form):
    queues = (queue_for(form, name) for name in "xyz")

    async def register(till, bus):
        for handler in (till.take, till.note, world.messages.append):
            await bus.on("t", handler, Payment, queue=next(queues))
        for queue, handler in {"q": till.take, "r": world.messages.append}.items():
            await bus.consume("stored", handler, Payment, queue=queue)

    world.register(form, register)
    for send, topic, count in [(world.buses["a"].publish, "t", 3), (world.buses["a"].enqueue, "stored", 2)]:
        world.messages.clear()
        world.run("a", send, topic, {"cents": 5}, headers={"tenant": "x"})
        world.pass_s(3)
        got = [(each, each.headers, each.number, each.time_s, each.id, each.tries) for each in world.messages]
        assert got == [got[0]] * count
        assert got[0][:2] == (zc.Message(topic, Payment(5), world.name_of("a")), {"tenant": "x"})
    assert world.store.tasks() == {}
    assert caplog.text == ""


@each_form
def test_requests_streams_and_programs_reach_the_method(world, form):
    async def register(till, bus):
        await bus.serve("s", till.double)
        await bus.serve("count", till.count)
        await bus.watch_programs(till.on_program)

    async def read():
        async with world.buses["a"].stream("count", {"cents": 3}) as items:
            return [item async for item in items]

    world.register(form, register)
    lives_count = len(world.servers)
    checks_types = not form.endswith("worker")
    assert world.request({"cents": 4} if checks_types else Payment(4)) == 8
    assert world.run("a", read) == [0, 1, 2]
    assert sorted(world.seen) == [("a", True), ("b", True), ("c", True)]
    if checks_types:
        with pytest.raises(zc.RemoteError, match=r"argument 1 \(payment\)"):
            world.request("four")
    with pytest.raises(zc.RemoteError, match="TypeError"):
        world.request()
    assert len(world.servers) == lives_count


@pytest.mark.parametrize("till", [Till.at("till"), tills["k"], Till()], ids=["name", "worker", "self"])
def test_unsuitable_method_is_refused_at_registration(world, till):
    bus = world.buses["b"]
    for register, problem in [
        (lambda: bus.serve("s", till.note), "has @zc.cast"),
        (lambda: bus.consume("t", till.note, queue="q"), "has @zc.cast"),
        (lambda: bus.consume("t", till.count, queue="q"), "has @zc.stream"),
        (lambda: bus.on("t", till.count), "has @zc.stream"),
        (lambda: bus.on("t", till.on_program), "other parameters"),
        (lambda: bus.watch_programs(till.take), "other parameters"),
        (lambda: bus.on("t", Till.take), "needs a server"),
        (lambda: bus.on("t", Till().take), "does not run on the node"),
        (lambda: bus.on("t", partial(Till().on_program, "x")), "not a partial"),
    ]:
        with pytest.raises(zc.ConfigError, match=problem):
            world.run("b", register)


names = zc.ClusterRegistry("names")
SHARED_TILLS = {
    "worker": tills["k"],
    "worker by its name": DurableTill.at(tills.names.via("k")),
    "registry": Till.at(names.via("k")),
    "strong registry": Till.at(zc.StrongRegistry("strong").via("k")),
}


@pytest.mark.parametrize("method", ["take", "note"])
@pytest.mark.parametrize("form", SHARED_TILLS)
def test_on_refuses_a_server_that_each_node_would_subscribe(world, form, method):
    handler = getattr(SHARED_TILLS[form], method)
    advice = rf"Till.{method} of 'k' without queue=.*init.*self.{method}.*start=.*queue=.*no retained values or replays"
    with pytest.raises(zc.ConfigError, match=advice):
        world.run("b", world.buses["b"].on, "t", handler)


def test_worker_gets_each_message_once_through_a_queue_group(world):
    for name in "bc":
        world.supervise(name, tills)
        world.run(name, world.buses[name].on, "t", tills["k"].take, queue="tills")
    world.pass_s(1)
    world.publish("x", "y", every_ms=1_000)
    assert world.values() == ["x", "y"]


@pytest.mark.parametrize("form", ["worker", "registry"])
def test_only_the_own_init_may_subscribe_a_shared_server(world, form):
    async def register(till, bus):
        with pytest.raises(zc.ConfigError, match="without queue="):
            await bus.on("t", tills["other"].take)
        await bus.on("t", SHARED_TILLS[form].take)

    world.in_init = register
    world.supervise("b", names, tills)
    world.run("b", tills["k"].time_left if form == "worker" else lambda: Till.start(name=names.via("k")))
    world.pass_s(1)
    world.publish("x", every_ms=1_000)
    assert world.values() == ["x"]


@pytest.mark.parametrize("form", ["self", "remote name", "worker's self"])
def test_unread_messages_stay_in_the_backlog_and_have_no_timeout(world, form):
    world.register(form, lambda till, bus: bus.on("t", till.note, latest=True))
    world.publish(20.0, "old", "older", "new", every_ms=6_000)
    world.pass_s(1)
    assert world.values() == [20.0, "new"]


@main_forms
def test_on_lagged_can_be_a_method(world, form):
    options = {"backlog_max": 1, "queue": queue_for(form)}
    world.register(form, lambda till, bus: bus.on("t", till.note, on_lagged=till.on_gap, **options))
    world.publish(1.0, "lost", "kept", every_ms=100)
    world.pass_s(2)
    assert world.values() == [1.0, "slow", "kept"]


@main_forms
@pytest.mark.parametrize(("within_s", "timeout_s", "left_s"), [(None, 40, 40), (None, None, None), (5.0, 40, 5)])
def test_timeout_is_that_of_the_request_unless_within_sets_one(world, form, within_s, timeout_s, left_s):
    world.register(form, lambda till, bus: bus.serve("s", till.time_left.within(5.0) if within_s else till.time_left))
    assert world.request(timeout_s=timeout_s) == pytest.approx(left_s, abs=0.1)


@pytest.mark.parametrize("caller", "ab")
def test_request_that_expires_in_the_mailbox_does_not_run(world, caplog, caller):
    till = world.register("self", lambda till, bus: bus.serve("s", till.answer))
    world.cluster.spawn("b", till.answer, 3.0)
    with pytest.raises(zc.CallTimeout):
        world.run(caller, world.buses[caller].request, "s", "late", timeout_s=1)
    world.pass_s(5)
    assert world.values() == [3.0]
    assert "a request failed" not in caplog.text


@main_forms
def test_declared_exception_fails_the_request_and_any_other_crashes_the_server(world, caplog, form):
    world.register(form, lambda till, bus: bus.serve("s", till.answer))
    with pytest.raises(zc.RemoteError, match="KeyError"):
        world.request("refuse")
    assert world.request("life") == 0
    assert caplog.text == ""
    with pytest.raises(zc.RemoteError, match="ZeroDivisionError"):
        world.request("crash")
    assert world.request("life") == 1


def test_request_is_not_repeated_if_the_method_passes_on_a_missing_process(world):
    class Relay(zc.GenServer):
        @zc.call(raises=zc.NoProcessError)
        async def relay(self):
            world.seen.append("ran")
            await Till.at("nobody").time_left()

    relay = world.run("c", Relay.start)
    world.run("b", world.buses["b"].serve, "s", relay.relay)
    with pytest.raises(zc.RemoteError, match="nobody"):
        world.request()
    assert world.seen == ["ran"]


@pytest.mark.parametrize(("form", "till", "child"), [("name", Till.at("till"), TILL), ("worker", tills["k"], tills)])
def test_messages_wait_for_a_server_that_starts_later(world, caplog, form, till, child):
    world.run("b", world.buses["b"].on, "t", till.note, queue=queue_for(form))
    world.publish("first", "second")
    world.pass_s(5)
    assert caplog.text.count("Till.note could not be called") == 1
    world.supervise("b", child)
    assert world.values() == ["first", "second"]


def test_requests_go_to_another_instance_while_the_server_is_missing(world):
    world.supervise("c", TILL)
    for name in "bc":
        world.run(name, world.buses[name].serve, "s", Till.at("till").answer)
    world.pass_s(1)
    assert [world.request(number) for number in range(10)] == [0] * 10


@pytest.mark.parametrize(("form", "till"), [("name", Till.at("till")), ("worker", tills["k"])])
def test_close_does_not_wait_for_a_missing_server(world, caplog, form, till):
    world.run("b", world.buses["b"].on, "t", till.note, queue=queue_for(form))
    world.publish("first", "second", every_ms=5_000)
    began_s = world.now_s()
    world.run("b", world.buses["b"].close)
    assert world.now_s() - began_s < 2
    assert ("has left 2 unread messages" if form == "worker" else "delivering its 2 remaining messages") in caplog.text


@pytest.mark.parametrize("form", ["self", "name", "worker"])
@pytest.mark.parametrize("verb", ["on", "serve", "consume"])
def test_stop_inside_the_server_does_not_wait_for_its_mailbox(world, form, verb):
    options = {"consume": {"queue": "q"}, "on": {"queue": queue_for(form)}, "serve": {}}[verb]
    method = "answer" if verb == "serve" else "take"
    till = world.register(form, lambda till, bus: getattr(bus, verb)("s", getattr(till, method), **options))

    async def send():
        await getattr(world.buses["a"], "request" if verb == "serve" else "enqueue")("s", "in the mailbox")

    world.cluster.spawn("a", send)
    world.run("b", till.stop_after.within(1.5), 1)
    world.pass_s(1)
    world.enqueue("too late", topic="s")
    with pytest.raises(zc.NoMember):
        world.request("too late")
    assert world.values() == ["in the mailbox"]


@main_forms
def test_stream_waits_for_a_busy_server_as_long_as_its_reader_does(world, form):
    till = world.register(form, lambda till, bus: bus.serve("count", till.count))

    async def read():
        async with world.buses["a"].stream("count", {"cents": 2}, timeout_s=20) as items:
            return [item async for item in items]

    world.cluster.spawn("b", till.answer.within(None), 8.0)
    assert world.run("a", read) == [0, 1]


@main_forms
def test_failed_calls_in_a_burst_disturb_neither_the_order_nor_the_other_messages(world, caplog, form):
    async def register(till, bus):
        await bus.on("t", till.take, queue=queue_for(form))
        await bus.serve("s", till.answer)

    world.register(form, register)
    values = ["refuse" if number % 100 == 50 else str(number) for number in range(300)]

    async def send():
        for value in values:
            await world.buses["a"].publish("t", value)
        await asyncio.sleep(10)
        return await asyncio.gather(*[world.buses["a"].request("s", each) for each in values], return_exceptions=True)

    outcomes = world.run("a", send)
    assert world.values() == values * 2
    assert [isinstance(each, zc.RemoteError) for each in outcomes] == [each == "refuse" for each in values]
    assert caplog.text.count("has raised an exception, and continues") == 3


def test_reply_that_cannot_be_encoded_fails_only_its_request(world):
    class Maker(zc.GenServer):
        @zc.call
        def make(self, is_plain):
            world.seen.append(is_plain)
            return 1 if is_plain else object()

    world.run("b", world.buses["b"].serve, "s", world.run("b", Maker.start).make)
    with pytest.raises(zc.RemoteError, match="cannot be"):
        world.request(False)
    assert (world.request(True), world.seen) == (1, [False, True])


@pytest.mark.parametrize("fault", ["cut", "stall"])
def test_messages_wait_while_the_node_of_the_server_is_unreachable(world, fault):
    world.register("remote name", lambda till, bus: bus.on("t", till.note))
    world.cluster.cut("ab", "c") if fault == "cut" else world.cluster.stall("c")
    world.cluster.eventually(lambda: len(world.cluster.peers()[world.name_of("b")]) == 1, 120_000, step_ms=500)
    world.publish(*"xyz", every_ms=20_000)
    world.cluster.heal() if fault == "cut" else world.cluster.resume("c")
    world.cluster.eventually(lambda: world.values() == list("xyz"), 60_000, step_ms=500)


def test_stop_waits_for_a_slow_method_only_until_its_deadline(world, caplog):
    world.register("name", lambda till, bus: bus.on("t", till.note))
    world.publish(100.0, "never")
    world.pass_s(1)
    world.run("b", world.registration.stop)
    world.pass_s(120)
    assert world.values() == [100.0]
    assert "1 more were not handled" in caplog.text


def test_declared_exception_of_a_stream_reaches_its_reader_and_not_the_log(world, caplog):
    class Archive(zc.GenServer):
        @zc.stream(raises=KeyError)
        async def pages(self):
            yield 1
            raise KeyError("no further page")

    async def read():
        async with world.buses["a"].stream("s") as items:
            return [item async for item in items]

    world.run("b", world.buses["b"].serve, "s", world.run("b", Archive.start).pages)
    with pytest.raises(zc.RemoteError, match="no further page"):
        world.run("a", read)
    world.pass_s(1)
    assert caplog.text == ""


def test_served_method_of_a_worker_gets_its_arguments_unchecked_as_in_0_7(world):
    world.register("worker", lambda till, bus: bus.serve("s", till.describe))
    assert [world.request(each) for each in (2.5, "3", None)] == ["2.5", "'3'", "None"]


def test_method_may_be_wrapped_in_an_object_that_cannot_be_hashed(world):
    @dataclass
    class Counted:
        function: object
        calls_count: int = 0

        def __post_init__(self):
            update_wrapper(self, self.function)

        def __call__(self, *arguments):
            self.calls_count += 1
            return self.function(*arguments)

    class Scale(zc.GenServer):
        @zc.cast
        @Counted
        def load(self, message):
            self.grams = message.value

        @zc.call
        @Counted
        def weight(self):
            return self.grams

    scale = world.run("b", Scale.start)
    world.run("b", world.buses["b"].on, "t", scale.load)
    world.run("b", world.buses["b"].serve, "s", scale.weight)
    world.pass_s(1)
    world.publish(250)
    world.pass_s(1)
    assert world.request() == 250
