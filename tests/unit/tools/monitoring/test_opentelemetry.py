"""Spans of calls and casts between two nodes, recorded by the SDK of OpenTelemetry."""

from collections.abc import Iterator
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import zmqcluster as zc
from tests.support.running import arriving, run
from zmqcluster.testing import Simulation

PROVIDER = TracerProvider()
seen: list[int] = []  # the trace id in each handler, 0 without a trace


def note() -> None:
    seen.append(trace.get_current_span().get_span_context().trace_id)


class Ledger(zc.GenServer):
    """Notes the trace that its handlers run in."""

    @zc.call
    async def deposit(self, amount: int) -> int:
        note()
        if amount < 0:
            raise zc.Refusal(ValueError("nothing to deposit"))
        return await Ledger.at("helper").add(amount)

    @zc.call
    def add(self, amount: int) -> int:
        note()
        return amount + 1

    @zc.cast
    def remark(self, text: str) -> None:
        note()

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        note()
        return request

    def handle_cast(self, request: Any) -> None:
        note()


@zc.remote
async def double(number: int) -> int:
    note()
    return 2 * number


@pytest.fixture
def exporter() -> Iterator[InMemorySpanExporter]:
    exporter = InMemorySpanExporter()
    PROVIDER.add_span_processor(SimpleSpanProcessor(exporter))
    zc.trace_calls(PROVIDER)
    seen.clear()
    yield exporter
    zc.trace_calls(enabled=False)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.eventually(lambda: len(simulation.node("a").nodes()) == 1, within_ms=5_000)
        simulation.run_on("b", start_servers)
        yield simulation


async def start_servers() -> None:
    await Ledger.start(name="ledger")
    await Ledger.start(name="helper")


def by_kind(exporter: InMemorySpanExporter) -> dict[SpanKind, ReadableSpan]:
    return {span.kind: span for span in exporter.get_finished_spans()}


def test_call_is_a_client_and_a_server_span_and_its_context_continues(
    exporter: InMemorySpanExporter, simulation: Simulation
) -> None:
    assert simulation.run_on("a", lambda: Ledger.at(("ledger", simulation.full_name("b"))).deposit(10)) == 11
    spans = by_kind(exporter)
    client, server = spans[SpanKind.CLIENT], spans[SpanKind.SERVER]
    assert client.name == server.name == f"{__name__}:Ledger.deposit"
    assert server.parent is not None and client.context is not None
    assert (server.parent.span_id, server.parent.is_remote) == (client.context.span_id, True)
    assert seen == [client.context.trace_id] * 2  # the second one is of the local call of the handler
    assert dict(client.attributes or {}) == {
        "rpc.system.name": "zmqcluster",
        "rpc.method": client.name,
        "server.address": simulation.node("b").name.host,
        "server.port": simulation.node("b").name.port,
    }
    assert len(exporter.get_finished_spans()) == 2


def test_cast_is_a_producer_and_a_consumer_span(exporter: InMemorySpanExporter, simulation: Simulation) -> None:
    async def main() -> None:
        Ledger.at(("ledger", simulation.full_name("b"))).remark("noted")
        zc.cast(("ledger", simulation.full_name("b")), "noted")

    simulation.run_on("a", main)
    simulation.run_ms(100)
    names = [(span.kind, span.name) for span in exporter.get_finished_spans()]
    assert sorted(names, key=str) == [
        (SpanKind.CONSUMER, f"process {__name__}:Ledger.handle_cast"),
        (SpanKind.CONSUMER, f"process {__name__}:Ledger.remark"),
        (SpanKind.PRODUCER, "send handle_cast"),
        (SpanKind.PRODUCER, "send remark"),
    ]
    assert 0 not in seen and len(set(seen)) == 2


def test_remote_function_runs_in_the_context_of_its_caller(
    exporter: InMemorySpanExporter, simulation: Simulation
) -> None:
    assert simulation.run_on("a", lambda: zc.erpc.call(simulation.full_name("b"), double, 4)) == 8
    assert {span.name for span in exporter.get_finished_spans()} == {f"{__name__}:double"}
    assert 0 not in seen


def test_refused_call_is_an_error_of_the_client_alone(exporter: InMemorySpanExporter, simulation: Simulation) -> None:
    async def main() -> None:
        with pytest.raises(zc.CallRefused):
            await Ledger.at(("ledger", simulation.full_name("b"))).deposit(-1)

    simulation.run_on("a", main)
    spans = by_kind(exporter)
    assert spans[SpanKind.CLIENT].status.status_code is StatusCode.ERROR
    assert spans[SpanKind.SERVER].status.status_code is StatusCode.UNSET
    assert (spans[SpanKind.SERVER].attributes or {})["error.type"] == "ValueError"


def test_other_handlers_do_not_see_the_context(exporter: InMemorySpanExporter, simulation: Simulation) -> None:
    simulation.run_on("a", lambda: Ledger.at(("ledger", simulation.full_name("b"))).add(1))
    simulation.run_on("b", lambda: Ledger.at("ledger").add(1))
    assert seen[0] != 0 and seen[1] == 0


def test_trace_begun_in_a_handler_follows_its_cast_to_itself(
    exporter: InMemorySpanExporter,
) -> None:
    class Starter(zc.GenServer):
        @zc.call
        def begin(self) -> None:
            with trace.get_tracer("test", tracer_provider=PROVIDER).start_as_current_span("begun"):
                zc.cast(zc.self(), "continue")

        def handle_cast(self, request: Any) -> None:
            note()

    async def main() -> None:
        starter = await Starter.start()
        await starter.begin()
        await arriving()

    run(main)
    (begun,) = exporter.get_finished_spans()
    assert begun.context is not None
    assert seen == [begun.context.trace_id]


def test_without_the_switch_nothing_is_traced(simulation: Simulation) -> None:
    seen.clear()
    simulation.run_on("a", lambda: zc.call(("ledger", simulation.full_name("b")), "hello"))
    assert seen == [0]
