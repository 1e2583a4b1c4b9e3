"""Spans of the requests and messages of a Bus, recorded by the SDK of OpenTelemetry."""

import asyncio
import logging

import pytest
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import zmqcluster as zc
from tests.support.bus.bus_world import world as world
from zmqcluster.bus.headers import HEADERS_BYTES_MAX
from zmqcluster.tools.monitoring.opentelemetry import BROKEN

places = pytest.mark.parametrize("name", ["a", "b"], ids=["same node", "other node"])


class Recording:
    def __init__(self):
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.span = self.provider.get_tracer("test").start_as_current_span

    def paths(self):
        """Return the names from the root to each span without children."""
        spans = {each.context.span_id: each for each in self.exporter.get_finished_spans()}

        def path(span):
            return span.name if span.parent is None else f"{path(spans[span.parent.span_id])} > {span.name}"

        parents = {each.parent.span_id for each in spans.values() if each.parent is not None}
        return sorted(path(each) for span_id, each in spans.items() if span_id not in parents)

    def only(self, kind):
        [span] = [each for each in self.exporter.get_finished_spans() if each.kind is kind]
        return span

    def error_of(self, kind):
        span = self.only(kind)
        assert (span.status.status_code is StatusCode.ERROR) == ("error.type" in span.attributes)
        return span.attributes.get("error.type")


@pytest.fixture
def traces(world):
    for name in "abc":
        world.start(name)
    world.meet()
    recording = Recording()
    zc.trace_calls(recording.provider)
    yield recording
    zc.trace_calls(enabled=False)


def in_span(world, traces, title, function):
    async def call():
        with traces.span(title):
            return await function()

    return world.run("a", call)


def as_plain(function):
    return function


def as_async(function):
    async def call(*arguments):
        await asyncio.sleep(0)
        return function(*arguments)

    return call


def as_plain_with_awaitable(function):
    return lambda *arguments: as_async(function)(*arguments)


styles = pytest.mark.parametrize("style", [as_plain, as_async, as_plain_with_awaitable])


# --- requests


@places
@styles
def test_trace_continues_into_a_served_function(world, traces, name, style):
    def price():
        with traces.span("lookup"):
            return 7

    world.run(name, world.buses[name].serve, "price", style(price))
    assert in_span(world, traces, "order", lambda: world.buses["a"].request("price")) == 7

    assert traces.paths() == ["order > price > price > lookup"]
    client, server = traces.only(SpanKind.CLIENT), traces.only(SpanKind.SERVER)
    assert server.parent.span_id == client.context.span_id
    assert server.attributes == {"rpc.system.name": "zmqcluster", "rpc.method": "price"}
    assert client.attributes.items() >= server.attributes.items() and "server.address" in client.attributes
    assert traces.error_of(SpanKind.CLIENT) is traces.error_of(SpanKind.SERVER) is None


def test_probes_of_several_servers_have_no_span(world, traces):
    for name in "abc":
        world.run(name, world.buses[name].serve, "price", as_async(int))
    world.meet(1)
    for _ in range(3):
        world.run("a", world.buses["a"].request, "price")
    assert traces.paths() == ["price > price"] * 3


@styles
@pytest.mark.parametrize(("function", "kind"), [(lambda: 1 / 0, "ZeroDivisionError"), (object, "EncodeError")])
def test_failure_marks_both_spans(world, traces, style, function, kind):
    world.run("b", world.buses["b"].serve, "price", style(function))
    with pytest.raises(zc.RemoteError):
        world.run("a", world.buses["a"].request, "price")
    assert (traces.error_of(SpanKind.CLIENT), traces.error_of(SpanKind.SERVER)) == ("RemoteError", kind)


def test_request_without_a_server_is_an_error(world, traces):
    with pytest.raises(zc.ClusterError) as raised:
        world.run("a", world.buses["a"].request, "price", timeout_s=1)
    assert traces.error_of(SpanKind.CLIENT) == raised.type.__name__


def test_cancelled_request_is_no_error(world, traces):
    with pytest.raises(TimeoutError):
        world.run("a", lambda: asyncio.wait_for(world.buses["a"].request("price"), 1))
    assert traces.error_of(SpanKind.CLIENT) is None


@styles
def test_no_request_sees_the_context_of_another(world, traces, style):
    def tenant():
        found = baggage.get_baggage("tenant")
        context.attach(baggage.set_baggage("tenant", "leaked"))
        return found

    async def ask(name):
        if name is not None:
            context.attach(baggage.set_baggage("tenant", name))
        return await world.buses["a"].request("tenant")

    names = ["x", None, "y", None]
    world.run("b", world.buses["b"].serve, "tenant", style(tenant))
    assert world.run("a", lambda: asyncio.gather(*map(ask, names))) == names
    assert traces.paths() == ["tenant > tenant"] * 4


def test_served_function_continues_the_trace_in_its_own_requests_and_messages(world, traces):
    async def pack():
        await world.buses["b"].publish("packed", await world.buses["b"].request("price"))

    world.run("b", world.buses["b"].serve, "pack", pack)
    world.run("c", world.buses["c"].serve, "price", int)
    in_span(world, traces, "order", lambda: world.buses["a"].request("pack"))
    assert traces.paths() == ["order > pack > pack > price > price", "order > pack > pack > publish packed"]


# --- messages


@places
def test_reader_finds_the_context_in_the_headers(world, traces, name):
    reader = world.subscribe(name=name)
    in_span(world, traces, "order", lambda: world.buses["a"].publish("t", 1, headers={"tenant": "a"}))
    reader.read()
    [message] = reader.messages
    with traces.span("pack", propagate.extract(message.headers)):
        assert message.headers.keys() == {"tenant", "traceparent"}

    assert traces.paths() == ["order > publish t > pack"]
    assert traces.only(SpanKind.PRODUCER).attributes == {
        "messaging.system.name": "zmqcluster",
        "messaging.operation.name": "publish",
        "messaging.operation.type": "send",
        "messaging.destination.name": "t",
    }


@places
@styles
def test_trace_continues_into_a_handler(world, traces, name, style):
    def pack(message):
        with traces.span("lookup"):
            pass

    world.run(name, world.buses[name].on, "orders.*", style(pack), queue="packers")
    in_span(world, traces, "order", lambda: world.buses["a"].publish("orders.new", 1))
    world.meet(1)

    assert traces.paths() == ["order > publish orders.new > process orders.* > lookup"]
    assert traces.only(SpanKind.CONSUMER).attributes == {
        "messaging.system.name": "zmqcluster",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "orders.new",
        "messaging.destination.template": "orders.*",
        "messaging.consumer.group.name": "packers",
    }


@styles
def test_failure_of_a_handler_marks_its_span(world, traces, style):
    world.run("b", world.buses["b"].on, "t", style(lambda message: 1 / 0))
    world.publish(1, every_ms=1_000)
    assert (traces.error_of(SpanKind.PRODUCER), traces.error_of(SpanKind.CONSUMER)) == (None, "ZeroDivisionError")


@styles
def test_no_message_sees_the_context_of_another(world, traces, style):
    tenants = []

    def note(message):
        tenants.append(baggage.get_baggage("tenant"))
        context.attach(baggage.set_baggage("tenant", "leaked"))

    world.run("b", world.buses["b"].on, "t", style(note))
    for headers in ({"baggage": "tenant=x"}, None, {"traceparent": "malformed"}):
        world.publish(1, headers=headers)
    world.meet(1)
    assert tenants == ["x", None, None]
    assert traces.paths() == ["publish t > process t"] * 3


def test_handler_continues_the_trace_in_its_own_requests_and_messages(world, traces):
    async def pack(message):
        await world.buses["b"].publish("packed", await world.buses["b"].request("price"))

    world.run("b", world.buses["b"].on, "t", pack)
    world.run("c", world.buses["c"].serve, "price", int)
    world.publish(1, every_ms=1_000)
    assert traces.paths() == ["publish t > process t > price > price", "publish t > process t > publish packed"]


def test_headers_that_are_passed_on_continue_their_trace(world, traces):
    reader = world.subscribe()
    world.publish(1)
    reader.read()
    world.publish(1, name="b", topic="u", headers=reader.messages[0].headers)
    assert traces.paths() == ["publish t > publish u"]


@pytest.mark.parametrize("value", [object(), bytes(17 * 2**20)], ids=["at the call", "at the await"])
def test_failed_publish_is_an_error(world, traces, value):
    with pytest.raises(zc.ClusterError) as raised:
        world.publish(value, retain=True)
    assert traces.error_of(SpanKind.PRODUCER) == raised.type.__name__


def test_context_that_does_not_fit_is_left_out(world, traces):
    headers = {"note": "x" * (HEADERS_BYTES_MAX - 20)}
    reader = world.subscribe()
    world.publish(1, headers=headers)
    reader.read()
    assert reader.messages[0].headers == headers


# --- OpenTelemetry itself


@pytest.mark.parametrize("method", ["on_start", "on_end"])
def test_error_of_a_span_processor_loses_no_work(world, traces, caplog, method):
    processor = SpanProcessor()
    setattr(processor, method, lambda *_, **__: 1 / 0)
    traces.provider.add_span_processor(processor)
    reader = world.subscribe()
    world.run("b", world.buses["b"].serve, "price", lambda: 7)
    world.publish(world.run("a", world.buses["a"].request, "price"))
    assert reader.read() == [7]
    assert caplog.messages.count(BROKEN) <= 1  # a recent SDK logs it itself


def test_api_without_an_sdk_adds_no_headers(world, traces):
    zc.trace_calls(trace.NoOpTracerProvider())
    reader = world.subscribe()
    world.run("b", world.buses["b"].serve, "price", lambda: 7)
    world.publish(world.run("a", world.buses["a"].request, "price"))
    assert reader.read() == [7] and reader.messages[0].headers == {}


@places
@pytest.mark.parametrize("is_async", [False, True])
def test_trace_continues_into_a_generator(world, traces, name, is_async):
    def scan():
        for step in ("first", "second"):
            with traces.span(step):
                yield step
        raise KeyError("gain")

    async def async_scan():
        for step in scan():
            yield step

    async def read():
        with pytest.raises(zc.RemoteError):
            async with zc.AsyncBus("lab") as bus, bus.stream("scan") as steps:
                assert [step async for step in steps]

    world.run(name, lambda: zc.AsyncBus("lab").serve("scan", async_scan if is_async else scan))
    in_span(world, traces, "click", read)
    assert traces.paths() == ["click > scan > scan > first", "click > scan > scan > second"]
    assert (traces.error_of(SpanKind.CLIENT), traces.error_of(SpanKind.SERVER)) == ("RemoteError", "KeyError")


def test_record_of_the_log_has_no_span_whose_export_could_log_the_next(node):
    class BusHandler(logging.Handler):
        def emit(self, record):
            bus.publish("logs", record.getMessage())

    recording = Recording()
    logger = logging.Logger("exporter")
    logger.addHandler(BusHandler())
    zc.trace_calls(recording.provider)
    try:
        with zc.Bus("plant") as bus, bus.subscribe("logs") as records:
            logger.warning("exported")
            assert records.get().value == "exported"
    finally:
        zc.trace_calls(enabled=False)
    assert recording.paths() == []


# --- stored queues


@styles
def test_trace_continues_through_the_store_into_each_try(world, traces, style):
    def pack(message):
        with traces.span(f"try {message.tries}"):
            assert message.tries == 2

    def errors():
        spans = traces.exporter.get_finished_spans()
        return [each.attributes.get("error.type") for each in spans if each.kind is SpanKind.CONSUMER]

    in_span(world, traces, "order", lambda: world.buses["a"].enqueue("orders", 1))
    world.run("b", world.buses["b"].consume, "orders", style(pack), queue="packers")
    world.cluster.eventually(lambda: len(errors()) == 2, 30_000)

    assert errors() == ["AssertionError", None]
    assert traces.paths() == [f"order > publish orders > process orders > try {number}" for number in (1, 2)]


@pytest.fixture
def local_traces(cluster):
    recording = Recording()
    zc.trace_calls(recording.provider)
    yield recording
    zc.trace_calls(enabled=False)


def connect(bus, topics, function, *, is_stored):
    """Return the method that sends to ``function``."""
    if is_stored:
        bus.consume(topics, function, queue="q")
        return bus.enqueue
    bus.on(topics, function)
    return bus.publish


@pytest.mark.parametrize("is_stored", [False, True])
def test_span_is_named_after_the_filter_that_matches(cluster, local_traces, is_stored):
    seen = []
    with zc.Bus("shop") as bus:
        send = connect(bus, ["orders.*", "orders.all", "users.>"], seen.append, is_stored=is_stored)
        for topic in ("orders.1", "orders.all", "users.1.name"):
            send(topic, None)
        cluster.eventually(lambda: len(seen) == 3, 30_000)
    assert [path.partition("process ")[2] for path in local_traces.paths()] == ["orders.*", "orders.all", "users.>"]


@pytest.mark.parametrize("is_stored", [False, True])
def test_forwarded_message_keeps_its_baggage_only_in_its_trace(cluster, local_traces, is_stored):
    old = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "a=b", "baggage": "user=x", "tenant": "a"}
    seen = {}
    with zc.Bus("shop") as bus:
        send = connect(bus, "t", lambda each: seen.update({each.value: set(each.headers)}), is_stored=is_stored)
        send("t", "same", headers=old)
        with local_traces.span("batch"):
            send("t", "other", headers=old)
            send("t", "own", headers={"baggage": "user=y"})
        cluster.eventually(lambda: len(seen) == 3, 30_000)
    assert seen == {"same": set(old), "other": {"traceparent", "tenant"}, "own": {"traceparent", "baggage"}}
