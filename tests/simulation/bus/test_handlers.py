"""``bus.on``: a function that gets each message, survives its exceptions, and stops gracefully."""

import asyncio
import contextvars
import logging
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import world as world
from zmqcluster.bus.handlers.handler import ENDLESS


@pytest.fixture
def trio(world):
    """The publisher a, and b and c."""
    for name in "abc":
        world.start(name)
    world.meet()
    return world


def on(world, function, *kind, name="b", **options):
    return world.run(name, world.buses[name].on, "t", function, *kind, **options)


def finish(world, stop):
    async def wait():
        await stop()

    world.cluster.run_on("b", wait, within_ms=30_000)


def taking(seconds, handled):
    async def handle(message):
        await asyncio.sleep(seconds)
        handled.append(message.value)

    return handle


def texts(caplog):
    return [each.getMessage() for each in caplog.records if each.name == "zmqcluster.bus"]


@pytest.mark.parametrize("form", ["plain", "async", "returns a coroutine"])
@pytest.mark.parametrize("error", [KeyError, SystemExit, asyncio.CancelledError])
def test_exception_is_logged_and_the_next_message_is_handled(trio, caplog, form, error):
    handled = []

    def plain(message):
        if message.value == 1:
            raise error
        handled.append(message.value)

    async def awaited(message):
        plain(message)

    on(trio, {"plain": plain, "async": awaited, "returns a coroutine": lambda message: awaited(message)}[form], int)
    trio.publish(0, 1, 2)
    trio.cluster.run_ms(500)
    assert handled == [0, 2]
    (record,) = [each for each in caplog.records if each.levelno == logging.ERROR]
    assert "the handler of 't'" in record.getMessage()
    assert record.exc_info[0] is error


def test_tracebacks_are_bounded_and_the_others_counted(trio, caplog):
    async def handle(message):
        raise KeyError if message.value < 100 else OSError

    handler = on(trio, handle)
    trio.publish(*range(101), 0)
    trio.cluster.run_ms(500)
    trio.run("b", handler.stop)
    assert [each.exc_info[0] for each in caplog.records if each.exc_info] == [KeyError] * 5 + [OSError]
    assert texts(caplog)[-1] == "Bus('plant'): the handler of 't': 96 more failures were not logged"


def test_logged_traceback_has_no_secret(trio, caplog):
    async def connect(message):
        raise OSError(message.value)

    on(trio, connect)
    trio.publish("postgres://ada:hunter2@db")
    trio.cluster.run_ms(500)
    assert "in connect" in caplog.text
    assert "hunter2" not in caplog.text


def test_gap_is_told_in_order_and_on_lagged_may_raise(trio):
    seen = []

    def on_lagged(gap):
        seen.append(gap.cause)
        raise KeyError

    on(trio, taking(0, seen), int, on_lagged=on_lagged)
    trio.publish(0, "one", 2)
    trio.cluster.run_ms(500)
    assert seen == [0, "invalid", 2]


def test_call_changes_neither_the_variables_nor_the_task_of_the_next(trio):
    tenant = contextvars.ContextVar("tenant", default=None)
    seen = []

    async def handle(message):
        await asyncio.sleep(0)
        seen.append(tenant.get())
        if message.value == 0:
            tenant.set("a")
        else:
            asyncio.current_task().cancel()

    on(trio, handle)
    trio.publish(0, 1, 2)
    trio.cluster.run_ms(500)
    assert seen == [None] * 3


@pytest.mark.parametrize("queue", [None, "q"])
@pytest.mark.parametrize("end", ["stop", "close", "node"])
def test_end_waits_for_what_has_arrived(trio, caplog, end, queue):
    handled = []
    handler = on(trio, taking(4, handled), queue=queue)
    trio.publish(*range(5))
    trio.cluster.run_ms(100)
    if end == "node":
        trio.cluster.stop("b")
    else:
        finish(trio, handler.stop if end == "stop" else trio.buses["b"].close)
    assert handled == [0, 1, 2, 3, 4]
    trio.publish(5)
    trio.cluster.run_ms(5_000)
    assert len(handled) == 5
    assert texts(caplog) == []


def test_member_finishes_a_long_message_and_hands_over_the_rest(trio, caplog):
    slow, quick = [], []
    on(trio, taking(20, slow), queue="q")
    trio.publish(*range(5))
    on(trio, taking(0, quick), name="c", queue="q")
    finish(trio, trio.buses["b"].close)
    trio.cluster.run_ms(1_000)
    assert (slow, quick) == ([0], [1, 2, 3, 4])
    assert texts(caplog) == []


def test_members_that_all_stop_at_once_lose_nothing(trio):
    handled = []
    for name in "bc":
        on(trio, taking(0.5, handled), name=name, queue="q")
    trio.publish(*range(20))
    trio.cluster.run_ms(100)

    async def begin_close(name):
        return asyncio.ensure_future(trio.buses[name].close())

    closes = [trio.run(name, begin_close, name) for name in "bc"]
    trio.cluster.run_ms(20_000)
    assert [each.result() for each in closes] == [None, None]
    assert sorted(handled) == list(range(20))


def test_deadline_cancels_the_handler_and_says_what_is_left(world, caplog):
    world.start("a", shutdown_s=5)
    cancelled = []

    async def hang(message):
        try:
            await asyncio.sleep(3600)
        finally:
            cancelled.append(message.value)

    on(world, hang, name="a")
    world.publish(0, 1, 2)
    world.run("a", world.buses["a"].close)
    world.cluster.run_ms(100)
    assert cancelled == [0]
    (text,) = texts(caplog)
    assert "is cut off during a message" in text
    assert "2 more were not handled" in text


@pytest.mark.parametrize("end", ["stop", "close"])
def test_handler_that_ends_itself_gets_no_further_message(trio, end):
    handled, other = [], []

    async def handle(message):
        await (handler.stop() if end == "stop" else trio.buses["b"].close())
        await asyncio.sleep(1)
        handled.append(message.value)

    handler = on(trio, handle, queue="q")
    on(trio, taking(0.1, other), name="c", queue="q")
    trio.publish(*range(6))
    trio.cluster.run_ms(5_000)
    assert len(handled) == 1
    assert sorted(handled + other) == list(range(6))


def test_task_of_an_earlier_call_stops_its_handler_gracefully(trio):
    handled, tasks = [], []

    async def stop_later():
        await asyncio.sleep(0.25)
        await handler.stop()
        handled.append("stopped")

    async def handle(message):
        if message.value == 0:
            tasks.append(asyncio.create_task(stop_later()))
        await taking(0.1, handled)(message)

    handler = on(trio, handle)
    trio.publish(*range(10))
    trio.cluster.run_ms(3_000)
    assert handled == [*range(10), "stopped"]


@pytest.mark.parametrize("queue", [None, "q"])
@pytest.mark.parametrize("end", ["close", "node"])
def test_end_finishes_a_chain_of_handlers_even_beside_one_that_feeds_itself(trio, caplog, end, queue):
    bus = trio.buses["b"]
    stored = []

    def passing_to(topic):
        async def handle(message):
            await asyncio.sleep(0.01)
            await bus.publish(topic, message.value)

        return handle

    trio.run("b", bus.on, "packed", taking(0.01, stored), queue=queue)
    trio.run("b", bus.on, "checked", passing_to("packed"), queue=queue)
    trio.run("b", bus.on, "tick", passing_to("tick"))
    on(trio, passing_to("checked"), queue=queue)
    trio.publish(0, topic="tick")
    trio.publish(*range(50))
    trio.cluster.run_ms(20)
    if end == "node":
        trio.cluster.stop("b")
    else:
        trio.run("b", bus.close)
    assert stored == list(range(50))
    assert texts(caplog) == [ENDLESS % ("plant", "the handler of 'tick'")]


@pytest.mark.parametrize("form", ["two handlers", "one handler", "queues"])
def test_close_under_traffic_takes_no_new_work_and_finishes_the_chain(trio, caplog, form):
    bus = trio.buses["b"]
    checked, stored = [], []

    async def handle(message):
        await asyncio.sleep(0.02)
        if message.topic == "t":
            checked.append(message.value)
            await bus.publish("checked", message.value)
        else:
            stored.append(message.value)

    subscriptions = {
        "two handlers": [("t", None), ("checked", None)],
        "one handler": [(["t", "checked"], None)],
        "queues": [("t", "q"), ("checked", "r"), ("checked", "r")],
    }
    for topic, queue in subscriptions[form]:
        trio.run("b", bus.on, topic, handle, queue=queue)

    async def publish():
        for number in range(600):
            await trio.buses["a"].publish("t", number)
            await asyncio.sleep(0.01)

    trio.cluster.spawn("a", publish)
    trio.cluster.run_ms(1_000)
    trio.run("b", bus.close)
    assert 95 <= len(checked) <= 110
    assert sorted(stored) == checked
    assert texts(caplog) == []


def test_own_publisher_that_outruns_its_handler_does_not_hold_the_close_up(trio, caplog):
    bus = trio.buses["b"]

    async def publish():
        with suppress(zc.UsageError):
            while True:
                await bus.publish("t", 0)
                await asyncio.sleep(0.01)

    on(trio, taking(0.02, []))
    trio.cluster.spawn("b", publish)
    trio.cluster.run_ms(500)
    trio.run("b", bus.close)
    assert texts(caplog) == [ENDLESS % ("plant", "the handler of 't'")]


def test_next_member_gets_no_gap_for_what_the_last_one_has_handled_at_its_stop(trio):
    seen = []
    handler = on(trio, taking(0.1, seen), queue="q")
    trio.publish(0, 1, 2)
    trio.cluster.run_ms(20)
    trio.run("b", handler.stop)
    on(trio, taking(0, seen), name="c", queue="q", on_lagged=seen.append)
    trio.cluster.run_ms(3_000)
    assert seen == [0, 1, 2]


def test_handler_may_use_the_services_of_its_bus_during_the_close(trio):
    bus = trio.buses["b"]
    results = []

    async def double(number):
        return 2 * number

    async def handle(message):
        await asyncio.sleep(1)
        results.append(await bus.request("double", message.value))
        with pytest.raises(zc.UsageError, match="cannot start a handler"):
            await bus.on("u", print)
        results.append("refused")

    trio.run("b", bus.serve, "double", double)
    on(trio, handle)
    trio.publish(21)
    trio.cluster.run_ms(100)
    trio.run("b", bus.close)
    assert results == [42, "refused"]


def generator(message):
    yield message


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ((lambda client, userdata, message: None,), r"def handle\(message\)"),
        ((None,), r"def handle\(message\)"),
        ((generator,), "takes no generator"),
        ((int, generator), "not a callback"),
    ],
)
def test_wrong_function_is_refused(node, arguments, text):
    with pytest.raises(zc.ConfigError, match=text):
        zc.Bus("plant").on("t", *arguments)


def test_blocking_bus_calls_a_plain_function_in_the_test_kit(node):
    with zc.Bus("plant") as bus, bus.subscribe("doubled") as results:
        bus.serve("double", lambda number: 2 * number)
        bus.on("t", lambda message: bus.publish("doubled", bus.request("double", message.value)))
        bus.publish("t", 21)
        assert results.get(timeout_s=30).value == 42
