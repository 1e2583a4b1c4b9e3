"""Traces through letters, jobs, steps, signals and alarms, recorded by the SDK of OpenTelemetry."""

import asyncio
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest
from opentelemetry import baggage, propagate, trace
from opentelemetry import context as contexts
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import zmqcluster as zc
from zmqcluster.core import decode
from zmqcluster.durable import alarms
from zmqcluster.durable.jobs import pool
from zmqcluster.durable.state.tracing import Destination
from zmqcluster.stores.store import Key
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.tools.monitoring.workers import work_tracer

KIND = "traced"
PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-"
seen: dict[str, list[int]] = defaultdict(list)  # the trace ids at each place, 0 without a trace
tills = zc.Limit("traced-tills", running=1)


def note(place: str) -> None:
    seen[place].append(trace.get_current_span().get_span_context().trace_id)
    if place.startswith("flaky") and len(seen[place]) == 1:
        raise OSError("postgresql://shop:hunter2@db is down")


async def note_slowly(place: str) -> None:
    await asyncio.sleep(0.5)
    note(place)


class Order(zc.GenServer, durable=KIND):
    sleep_after_s = 5

    @zc.call
    def place(self, tag: str, delay_s: float = 0) -> str:
        orders["other"].tell.on_commit.after(delay_s)(f"{tag} letter")
        zc.set_alarm(f"{tag} alarm", delay_s)
        self.checkout.start(tag, delay_s)
        return zc.self().node.partition("@")[0]

    @zc.call
    def ask(self, place: str) -> None:
        note(place)

    @zc.cast
    def tell(self, place: str) -> None:
        note(place)

    @zc.cast
    async def tell_slowly(self, place: str) -> None:
        await note_slowly(place)

    @zc.cast
    def bounce(self, count: int) -> None:
        note("bounce")
        if not count:
            raise zc.Refusal(ValueError("enough"))
        orders["ada"].bounce.on_commit(count - 1)

    @zc.cast
    async def bounce_through(self, key: str, count: int) -> None:
        note("bounce")
        if count:
            await orders[key].send_back(count - 1)

    @zc.call
    def send_back(self, count: int) -> None:
        orders["ada"].bounce_through.on_commit(zc.own_key(), count)

    @zc.call
    def where(self) -> str:
        return zc.self().node

    @zc.call
    def arm(self, *names: str, **time: Any) -> None:
        for name in names:
            zc.set_alarm(name, **time)

    @zc.job
    async def checkout(order: Order, tag: str, delay_s: float) -> None:
        await zc.step("pay", note, f"{tag} thread")
        await zc.sleep("pause", delay_s)
        await zc.step("ship", note_slowly, f"{tag} limited", limit=tills)

    @zc.job
    async def once(order: Order, place: str, retries: int = 0) -> None:
        await zc.step("only \udc80", note_slowly, place, retries=retries)

    @zc.job
    async def delegate(order: Order) -> None:
        await zc.step("own", note_slowly, "parent")
        await order.once.result(await zc.step("start", order.once.start, "child"))

    @zc.job
    async def approval(order: Order) -> None:
        await zc.wait("approved")
        await zc.sleep("pause", 100)
        await zc.step("ship", note, "approved")

    def handle_info(self, alarm: zc.Alarm) -> None:
        note(alarm.name)
        if alarm.name == "again":
            zc.set_alarm("again", 1)

    def handle_undelivered(self, message: zc.Undelivered) -> None:
        note("undelivered")

    def handle_job_ended(self, job: zc.JobInfo) -> None:
        note("ended")


orders = zc.Workers(Order, shards=2)
ada = orders["ada"]


class Shop:
    """Two nodes and a client, with all that they have exported and committed."""

    def __init__(self, simulation: Simulation, store: SimulatedStore) -> None:
        self.simulation, self.provider, self.exporter = simulation, TracerProvider(), InMemorySpanExporter()
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.changes: list[Any] = []
        store.on_commit.append(lambda commit: self.changes.extend(commit.changes))
        self.result: Any = None

    def request(self, work: Callable[[], Any], then_s: float = 0, parent: Any = None) -> int:
        """Run ``work`` on the client in a span, and return its trace id."""

        async def view() -> int:
            contexts.attach(parent or contexts.Context())
            with self.provider.get_tracer("web").start_as_current_span("view") as span:
                self.result = await work()
                return span.get_span_context().trace_id

        trace_id = self.simulation.run_on("web", view)
        self.simulation.run_ms(then_s * 1000)
        return trace_id

    def spans(self, name: str) -> list[Any]:
        return [span for span in self.exporter.get_finished_spans() if span.name == name]

    def ancestors(self, span: Any) -> list[str]:
        by_id = {each.context.span_id: each for each in self.exporter.get_finished_spans()}
        return [] if span.parent is None else [(parent := by_id[span.parent.span_id]).name, *self.ancestors(parent)]

    def stored(self) -> bytes:
        writes = [getattr(each, "rows", None) for each in self.changes]
        letters = [letter.body for each in writes if each is not None for letter in each.sent]
        return b"".join([*letters, *(each.state or b"" for each in self.changes)])

    def states(self) -> list[Any]:
        return [decode(each.state) for each in self.changes if each.key == (KIND, "ada") and each.state]


@pytest.fixture
def shop() -> Iterator[Shop]:
    seen.clear()
    with Simulation(seed=1, nodes=2, clients=["web"], store=(store := SimulatedStore())) as simulation:
        for name in simulation.names:
            simulation.start(name)
            simulation.spawn(name, zc.Supervisor, [orders.client_spec()] if name == "web" else [tills, orders])
        simulation.run_ms(1_000)
        shop = Shop(simulation, store)
        zc.trace_calls(shop.provider)
        yield shop
        zc.trace_calls(enabled=False)


def everywhere(tag: str, trace_id: int) -> dict[str, list[int]]:
    return {f"{tag} {place}": [trace_id] for place in ("letter", "alarm", "thread", "limited")}


def test_spans_are_children_with_the_attributes_of_messaging(shop: Shop) -> None:
    shop.request(lambda: ada.place.enqueue("x"), 3)
    trunk = ["process traced.place", "send traced.place", "view"]
    for name in ("tell", "alarm", "checkout"):
        (sent,), (span,) = shop.spans(f"send traced.{name}"), shop.spans(f"process traced.{name}")
        assert (sent.kind, span.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
        assert shop.ancestors(span) == [sent.name, *trunk]
    assert shop.ancestors(*shop.spans("step ship")) == ["process traced.checkout", "send traced.checkout", *trunk]
    assert dict(span.attributes) == {
        "messaging.system.name": "zmqcluster",
        "messaging.operation.name": "job",
        "messaging.operation.type": "process",
        "messaging.destination.name": "traced.checkout",
        "messaging.message.id": sent.attributes["messaging.message.id"],
        "zmqcluster.worker.key": "ada",
        "zmqcluster.job.name": "checkout",
        "zmqcluster.attempt": 1,
    }


@pytest.mark.parametrize("event", ["sleep", "stop", "crash"])
def test_each_trace_continues_and_none_leaks(shop: Shop, event: str) -> None:
    first = shop.request(lambda: ada.place("first", 100))
    shop.simulation.run_on("web", lambda: ada.place.enqueue("untraced", 100))
    second = shop.request(lambda: ada.place("second", 100), 1)
    if event == "sleep":
        shop.simulation.eventually(lambda: not shop.simulation.pids_by_id(Order, repr), 60_000)
    else:
        getattr(shop.simulation, event)(shop.result)
    shop.simulation.run_ms(115_000)
    assert seen == everywhere("first", first) | everywhere("untraced", 0) | everywhere("second", second)
    assert len(shop.spans("step pay")) == 2  # its replay makes no span
    assert [span.status.status_code for span in shop.spans("process traced.checkout")] == [StatusCode.UNSET] * 4
    assert "trace" not in repr(shop.states()[-1])


def test_step_that_is_killed_runs_again_in_its_trace(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.place("x"), 0.4)
    assert "x thread" in seen and "x limited" not in seen
    shop.simulation.crash(shop.result)
    shop.simulation.eventually(lambda: "x limited" in seen, 120_000)
    assert seen == everywhere("x", trace_id)


def test_later_requests_add_no_span_to_the_first_trace(shop: Shop) -> None:
    """The first one starts the processes that all of them share."""

    async def view() -> None:
        with shop.provider.get_tracer("web").start_as_current_span("view"):
            note("view")
            await ada.place.enqueue("first")

    shop.simulation.at("web", lambda: zc.spawn(view))
    shop.simulation.run_ms(3_000)
    (first,) = seen["view"]
    shop.exporter.clear()
    shop.request(lambda: ada.place.enqueue("second"), 30)
    assert [span.name for span in shop.exporter.get_finished_spans() if span.context.trace_id == first] == []


def test_async_handler_of_a_letter_with_a_key(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.tell_slowly.enqueue.once("key")("x"))
    shop.simulation.run_on("web", lambda: ada.tell_slowly.enqueue("x"))
    shop.simulation.run_ms(3_000)
    assert seen["x"] == [trace_id, 0]


def test_job_does_not_inherit_a_trace_with_its_place(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "RUNNING_MAX", 1)
    trace_id = shop.request(ada.delegate.start)
    shop.simulation.run_on("web", lambda: ada.once.start.enqueue("untraced"))
    shop.simulation.run_ms(6_000)
    assert seen == {"parent": [trace_id], "untraced": [0], "child": [trace_id]}


@pytest.mark.parametrize(
    ("work", "name"),
    [
        (lambda: ada.tell.enqueue("flaky"), "process traced.tell"),
        (lambda: ada.arm("flaky", after_s=0), "process traced.alarm"),
        (lambda: ada.once.start("flaky", 1), "step only ?"),
    ],
)
def test_each_try_has_a_span(shop: Shop, work: Callable[[], Any], name: str) -> None:
    assert [shop.request(work, 8)] * 2 == seen["flaky"]
    spans = shop.spans(name)
    found = [(span.attributes["zmqcluster.attempt"], span.attributes.get("error.type")) for span in spans]
    assert found == [(1, "OSError"), (2, None)]
    assert "is down" in spans[0].status.description and "hunter2" not in spans[0].status.description


def test_failed_job_is_reported_and_retried_in_its_trace(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.once.start("flaky"), 2)
    shop.request(lambda: ada.once.retry(shop.result), 2)
    assert seen == {"flaky": [trace_id] * 2, "ended": [trace_id]}
    assert [span.status.is_ok for span in shop.spans("process traced.once")] == [False, True]


@pytest.mark.parametrize("after_s", [0, 100])
def test_signal_is_received_once_in_the_trace_of_its_sender(shop: Shop, after_s: float) -> None:
    of_job = shop.request(ada.approval.start, after_s)
    of_signal = shop.request(lambda: ada.approval.signal("approved"), 110)
    (span,) = shop.spans("process traced.signal")
    assert (span.context.trace_id, span.links[0].context.trace_id) == (of_signal, of_job)
    assert seen["approved"] == [of_job]


def test_repeating_alarm_links_to_the_trace_that_has_set_it(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.arm("tick", every_s=1), 3.5)
    assert len(set(seen["tick"]) - {0, trace_id}) == 3
    assert [span.links[0].context.trace_id for span in shop.spans("process traced.alarm")] == [trace_id] * 3


def test_alarm_that_sets_itself_links_to_its_last_ring(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.arm("again", after_s=1), 3.5)
    assert seen["again"][0] == trace_id and len(set(seen["again"])) == 3
    assert [span.links[0].context.trace_id for span in shop.spans("process traced.alarm")[1:]] == seen["again"][:2]


def test_replaced_alarm_loses_its_trace(shop: Shop) -> None:
    shop.request(lambda: ada.arm("x", after_s=2))
    shop.simulation.run_on("web", lambda: ada.arm.enqueue("x", after_s=2))
    shop.simulation.run_ms(4_000)
    assert seen["x"] == [0]


def test_traces_of_alarms_are_bounded_and_cause_no_commit(shop: Shop) -> None:
    names, at = [*map(str, range(alarms.TRACES_MAX + 1))], datetime(2060, 1, 1, tzinfo=UTC)
    for _ in range(2):
        shop.request(lambda: ada.arm(*names, at=at))
    assert [len(each[alarms.TRACES]) for each in shop.states()] == [alarms.TRACES_MAX]


def test_chain_of_letters_begins_a_new_trace_at_the_hop_limit(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.bounce.enqueue(work_tracer.HOPS_MAX + 1), 10)
    (following,) = seen["undelivered"]
    assert following not in (0, trace_id)
    assert seen["bounce"] == [trace_id] * work_tracer.HOPS_MAX + [following] * 2


def test_call_to_another_node_resets_the_hop_limit(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    def home_of(key: str) -> str:
        return shop.simulation.run_on("web", orders[key].where)

    monkeypatch.setattr(work_tracer, "HOPS_MAX", 2)
    remote = next(key for key in "uvwxyz" if home_of(key) != home_of("ada"))
    trace_id = shop.request(lambda: ada.bounce_through.enqueue(remote, 4), 1)
    assert seen["bounce"] == [trace_id] * 5


@pytest.mark.parametrize(("length", "is_stored"), [(10, True), (250, False)])
def test_short_tracestate_is_stored_and_baggage_is_not(shop: Shop, length: int, is_stored: bool) -> None:
    parent = propagate.extract({"traceparent": PARENT + "01", "tracestate": f"vendor={'v' * length}"})
    shop.request(lambda: ada.place("x"), 3, baggage.set_baggage("card", "private", parent))
    assert b"private" not in shop.stored()
    assert ("vendor" in shop.spans("step pay")[0].context.trace_state) == (b"vendor" in shop.stored()) == is_stored


def test_trace_that_is_not_sampled_stays_so(shop: Shop) -> None:
    trace_id = shop.request(lambda: ada.place("x"), 3, propagate.extract({"traceparent": PARENT + "00"}))
    assert seen == everywhere("x", trace_id) and not shop.spans("step pay")


@pytest.mark.parametrize("hook", ["on_start", "on_end"])
def test_work_is_done_once_if_a_span_processor_raises(shop: Shop, hook: str, caplog: pytest.LogCaptureFixture) -> None:
    def fail(_: object, span: Any, **__: object) -> None:
        if span.name.startswith(("step", "process traced.tell", "send traced.alarm")):
            raise RuntimeError("broken")

    shop.provider.add_span_processor(type("Broken", (SpanProcessor,), {hook: fail})())
    shop.request(lambda: ada.place("x"), 3)
    assert [*map(len, seen.values())] == [1] * 4
    assert "RuntimeError: broken" in caplog.text
    assert caplog.messages.count(work_tracer.BROKEN) <= 1  # a recent SDK logs it itself


def test_spans_of_a_failed_call_have_no_password(shop: Shop) -> None:
    with pytest.raises(zc.ClusterError):
        shop.request(lambda: ada.ask("flaky"))
    shop.simulation.run_ms(100)
    spans = [each for each in shop.exporter.get_finished_spans() if each.name.endswith(".ask")]
    assert {each.kind for each in spans if "is down" in each.to_json()} == {SpanKind.CLIENT, SpanKind.SERVER}
    assert not any("hunter2" in each.to_json() for each in spans)


def test_work_is_done_if_a_sampler_raises(caplog: pytest.LogCaptureFixture) -> None:
    sampler = Mock(should_sample=Mock(side_effect=RuntimeError))
    tracer, to = work_tracer.WorkTracer(TracerProvider(sampler)), Destination("job", Key(KIND, "ada"), "checkout")
    assert [tracer.process(to, PARENT + "01 3", lambda: "done") for _ in range(2)] == ["done"] * 2
    assert caplog.messages == [work_tracer.BROKEN]


@pytest.mark.parametrize("stored", ["nonsense 3", PARENT + "01", PARENT + "01 " + "\n", 7])
def test_malformed_trace_counts_as_none(stored: Any) -> None:
    tracer, to = work_tracer.WorkTracer(TracerProvider()), Destination("job", Key(KIND, "ada"), "checkout")
    assert tracer.process(to, stored, trace.get_current_span) is trace.INVALID_SPAN


def test_without_the_switch_nothing_is_stored_or_called(shop: Shop) -> None:
    zc.trace_calls(enabled=False)
    called: set[Any] = set()
    sys.setprofile(lambda frame, *_: called.add(frame.f_code))
    try:
        trace_id = shop.request(lambda: ada.place.enqueue("x"), 2)
    finally:
        sys.setprofile(None)
    assert seen.keys() == everywhere("x", 0).keys()
    assert b"x letter" in shop.stored() and f"{trace_id:032x}".encode() not in shop.stored()
    assert b"trace" not in shop.stored().replace(KIND.encode(), b"")
    assert [code for code in called if "/durable/" in code.co_filename and "trace" in code.co_name] == []
