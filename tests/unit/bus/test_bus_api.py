"""``Bus`` and ``AsyncBus`` under the test kit: their behaviour, and their errors for mistakes of habit."""

import asyncio
import inspect
import pickle
import re
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, get_overloads, get_type_hints
from unittest.mock import Mock

import pytest

import zmqcluster as zc
from zmqcluster.bus.outbox import OUTBOX_MAX, Outbox
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery
from zmqcluster.testing import Simulation

OF_MODULE = zc.Bus("factory", name="web", topologies=[zc.Static(["hub@127.0.0.1:1"])])
ASYNC_OF_MODULE = zc.AsyncBus("factory")


@dataclass
class Reading:
    celsius: float


class Topic(StrEnum):
    OSLO = "sensor.oslo"


def advises(text: str) -> Any:
    return pytest.raises((zc.UsageError, zc.ConfigError), match=re.escape(text))


def test_blocking_bus_publishes_the_value_as_it_was(node: zc.Node) -> None:
    with zc.Bus("factory") as bus, bus.subscribe("sensor.*", Reading) as readings:
        reading = Reading(4.5)
        bus.publish(Topic.OSLO, reading)
        reading.celsius = 0
        assert next(readings) == zc.Message("sensor.oslo", Reading(4.5), node.name)
        with pytest.raises(TimeoutError):
            readings.get(timeout_s=0)
        with pytest.raises(zc.EncodeError):
            bus.publish("sensor.oslo", object())
    with advises("closed"):
        bus.publish("sensor.oslo", 1)


@pytest.mark.parametrize("value", [1, 2])
def test_bus_of_a_module_uses_the_node_of_each_test(node: zc.Node, value: int) -> None:
    OF_MODULE.serve("value", lambda: value)
    assert OF_MODULE.request("value") == value


@pytest.mark.parametrize("value", [1, 2])
async def test_async_bus_of_a_module_needs_no_block(cluster: Simulation, value: int) -> None:
    await ASYNC_OF_MODULE.publish("settings", value, retain=True)
    async with ASYNC_OF_MODULE.subscribe("settings") as settings:
        message = await settings.get(1)
    assert (message.value, message.retained) == (value, True)
    ASYNC_OF_MODULE.unretain("settings")
    async with ASYNC_OF_MODULE.subscribe("settings") as settings:
        with pytest.raises(TimeoutError):
            await settings.get(1)


def test_cell_that_runs_again_replaces_only_its_earlier_servers(node: zc.Node) -> None:
    cell = "bus = zc.Bus('factory')\nfor n in {}: bus.serve('value', lambda n=n: n)"
    notebook: dict[str, Any] = {"zc": zc}
    for values in ({1, 2}, {3, 4}):
        exec(cell.format(values), notebook)
        assert {notebook["bus"].request("value") for _ in range(8)} == values


def test_bus_as_an_argument_of_a_process_pool_gets_advice() -> None:
    with pytest.raises(TypeError, match="in the other process"):
        pickle.dumps(OF_MODULE)


async def test_function_can_stop_its_service_and_close_its_bus(node: zc.Node) -> None:
    async with zc.AsyncBus("factory") as bus, zc.AsyncBus("factory") as caller:

        async def once() -> None:
            await service.stop()

        service = await bus.serve("once", once)
        await bus.serve("quit", bus.close)
        for name in ("once", "quit"):
            await caller.request(name)
            await asyncio.sleep(1)
            with pytest.raises(zc.NoMember):
                await caller.request(name)


def test_lifespan_runs_under_a_test_client(node: zc.Node) -> None:
    fastapi = pytest.importorskip("fastapi")
    bus = zc.AsyncBus("factory")
    app = fastapi.FastAPI(lifespan=bus)

    @app.get("/")
    async def visit() -> None:
        await bus.publish("visits", 1)

    client = pytest.importorskip("fastapi.testclient").TestClient(app)
    with client, zc.Bus("factory") as other, other.subscribe("visits") as visits:
        client.get("/")
        assert visits.get().value == 1


async def test_gaps_are_reported_in_their_place(node: zc.Node, caplog: pytest.LogCaptureFixture) -> None:
    gaps: list[zc.Lagged] = []
    async with zc.AsyncBus("factory") as bus, bus.subscribe("n", int, on_lagged=gaps.append, backlog_max=2) as numbers:
        for value in (1, 2, 3, "four"):
            await bus.publish("n", value)
        assert (await numbers.get()).value == 3
        assert [gap.count for gap in gaps] == [2]
        with pytest.raises(TimeoutError):
            await numbers.get(1)
    assert [gap.count for gap in gaps] == [2, 1]
    assert "is skipped" in caplog.text


async def test_loops_that_never_wait_let_others_run(node: zc.Node) -> None:
    async def repeat(call: Callable[[], Any]) -> bool:
        other = asyncio.create_task(asyncio.sleep(0))
        for _ in range(2000):
            await call()
        return other.done()

    async with zc.AsyncBus("factory") as bus, bus.subscribe("n") as numbers:
        assert await asyncio.create_task(repeat(lambda: bus.publish("n", 1)))
        assert await asyncio.create_task(repeat(numbers.get))


def test_publisher_waits_for_a_busy_link(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[str] = []
    loop = cluster.loop
    free_s = loop.time() + 1

    def find_sinks(_: Topics, topic: str) -> tuple[()]:
        if loop.time() < free_s:
            raise zc.LinkBusy("b@host", "slow")
        sent.append(topic)
        return ()

    monkeypatch.setattr(Topics, "find_sinks", find_sinks)  # the core asks it for each new topic
    with zc.Bus("factory") as bus:
        for number in range(3000):
            bus.publish(str(number), None)
            assert number - len(sent) <= OUTBOX_MAX
    assert sent == list(map(str, range(3000)))


async def test_close_ends_loops_and_waits(node: zc.Node) -> None:
    async with zc.AsyncBus("factory") as bus, bus.subscribe("n") as numbers:
        waiting = asyncio.gather(anext(numbers, "ended"), bus.wait())
        await asyncio.sleep(1)
        await bus.close()
        assert await waiting == ["ended", None]


@pytest.mark.parametrize("end", ["stop", "crash"])
def test_each_simulated_node_has_its_own_bus(end: str) -> None:
    publishers = []

    async def listen() -> None:
        async with zc.AsyncBus("factory") as bus, bus.subscribe(">") as messages:
            await bus.serve("length", len)
            async for message in messages:
                publishers.append(message.publisher)

    async def publish() -> None:
        async with zc.AsyncBus("factory", name="sensor") as bus:
            await bus.publish("n", 1)
            assert await bus.request("length", "abc") == 3

    with Simulation(nodes=2, seed=1) as simulation:
        simulation.start("a")
        simulation.start("b")
        simulation.spawn("b", listen)
        simulation.run_ms(3000)
        simulation.run_on("a", publish)
        getattr(simulation, end)("b")
        simulation.run_ms(100)
        assert publishers == [simulation.full_name("a")]


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda bus: bus.subscribe("sensor/+/heat/#"), "bus.subscribe('sensor.*.heat.>')"),
        (lambda bus: bus.subscribe(""), "bus.subscribe('>')"),
        (lambda bus: bus.subscribe("sensor*"), "wildcard inside"),
        (lambda bus: bus.subscribe("n", print), "not a callback"),
        (lambda bus: bus.subscribe("n", latest=True, queue="q"), "bus.subscribe('n', queue='q')"),
        (lambda bus: bus.subscribe("n", backlog_max=0), "at least 1"),
        (lambda bus: iter(bus.subscribe("n")), "with bus.subscribe('n') as"),
        (lambda bus: aiter(bus.subscribe("n")), "with bus.subscribe('n') as"),
        (lambda bus: bus.publish("sensor.*", 1), "has a wildcard"),
        (lambda bus: bus.publish("n" * 257, 1), "at most 256"),
        (lambda bus: bus.publish(b"n", 1), "string"),
        (lambda bus: bus.request("n", timeout_s=-1), "seconds"),
        (lambda bus: bus.serve("n", 5), "bus.serve('n', function)"),
        (lambda bus: bus.serve("n", len, concurrency=0), "at least 1"),
        (lambda bus: bus.serve("n", len, concurrency="4"), "at least 1"),
        (lambda bus: bus.serve("price.*", len), "has a wildcard"),
        (lambda bus: bus.subscribe("n", on_lagged=lambda: None), "lambda gap"),
        (lambda bus: type(bus)("nats://127.0.0.1:4222"), "not a URL"),
        (lambda bus: type(bus)("factory", cokie="c"), "cookie?"),
    ],
)
@pytest.mark.parametrize("kind", [zc.Bus, zc.AsyncBus])
def test_bad_argument_gets_advice(kind: Any, mistake: Callable[[Any], object], advice: str) -> None:
    with advises(advice):
        mistake(kind("factory"))


async def test_wrong_await_or_block_gets_advice(node: zc.Node) -> None:
    blocking: Any = zc.Bus("factory")
    bus: Any = zc.AsyncBus("factory")
    with advises("`bus.publish(topic, value)` without await"):
        await blocking.publish("n", 1)
    with advises("await bus.publish("):
        bus.publish("n", 1)
    with advises("async with bus.subscribe('n')"):
        await bus.subscribe("n")
    with advises("async with zc.AsyncBus('factory')"), bus:
        pass
    with advises("with zc.Bus('factory')"):
        async with blocking:
            pass
    message = bus.subscribe("n").get()
    with advises("await messages.get()"):
        print(message.value)
    message.close()


@pytest.mark.parametrize("returns_count", range(1, 7))
def test_ctrl_c_in_a_caller_that_waits_does_not_block_the_loop(returns_count: int) -> None:
    """A signal handler can raise after the last call of any Python function, such as the one that takes a lock."""
    left = [None] * returns_count

    def interrupt(frame, event: str, _: object) -> None:
        if event == "return":
            left.pop()
            if not left:
                raise KeyboardInterrupt

    outbox = Outbox()
    sent = outbox.put(list, confirm=True)
    assert sent is not None
    profiler = sys.getprofile()
    with suppress(KeyboardInterrupt):
        sys.setprofile(interrupt)
        try:
            sent.add_done_callback(id)
            sent.cancel()
        finally:
            sys.setprofile(profiler)
    loop_thread = threading.Thread(target=outbox.flush, daemon=True)
    loop_thread.start()
    loop_thread.join(10)
    assert outbox.is_empty


def test_ctrl_c_at_the_start_of_a_subscription_is_raised_as_it_is(
    node: zc.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zmqcluster.bus.subscriptions.plan.Backlog", Mock(side_effect=KeyboardInterrupt))
    with zc.Bus("factory") as bus, pytest.raises(KeyboardInterrupt), bus.subscribe("n"):
        pass


def test_value_that_has_waited_for_a_busy_link_is_retained(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    refusals = [zc.LinkBusy("b@host", "slow")]
    publish = Topics.publish

    def publish_then_refuse_once(topics: Topics, message: Delivery) -> None:
        publish(topics, message)
        if refusals:
            raise refusals.pop()

    monkeypatch.setattr(Topics, "publish", publish_then_refuse_once)
    with zc.Bus("factory") as bus:
        bus.publish("speed", 7, retain=True)
        with bus.subscribe("speed") as speeds:
            assert speeds.get(1).value == 7


@pytest.mark.parametrize("bus_class", [zc.Bus, zc.AsyncBus])
def test_type_hints_of_public_methods_resolve(bus_class: type) -> None:
    methods = dict(inspect.getmembers(bus_class, inspect.isfunction))
    assert {"publish", "subscribe", "on", "stream"} <= methods.keys()
    for name, method in methods.items():
        if name == "__init__" or not name.startswith("_"):
            for form in (method, *get_overloads(method)):
                assert "return" in get_type_hints(form), name
