"""Spans of letters, jobs, steps, signals and alarms, for OpenTelemetry: the Tracer of durable/state/tracing.py.

    handler ──> span PRODUCER ──the store──> span CONSUMER, for each attempt ──> span INTERNAL, for each try of a step

A stored trace is "TRACEPARENT HOPS" or "TRACEPARENT HOPS TRACESTATE", in the format of the W3C whatever the program's
propagator is. It has no baggage. HOPS is a hop limit: at 0 the work begins a new trace, with a link to the stored one.
So work that causes itself again and again makes no endless trace.

Rule: a failure of the tracing library never changes the outcome of the work.
"""

import logging
import re
from collections.abc import Callable, Coroutine, Sequence
from types import CoroutineType
from typing import Any

from opentelemetry import context as contexts
from opentelemetry.context import Context
from opentelemetry.trace import (
    INVALID_SPAN,
    Link,
    Span,
    SpanKind,
    StatusCode,
    TracerProvider,
    get_current_span,
    get_tracer,
    set_span_in_context,
)
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from zmqcluster.durable.jobs.saved_errors import text_of
from zmqcluster.durable.state.tracing import Destination
from zmqcluster.errors import Refusal, find_process_exit
from zmqcluster.exits import is_expected
from zmqcluster.support import constants
from zmqcluster.tools.monitoring.opentelemetry import BROKEN, SYSTEM, messaging_attributes

log = logging.getLogger("zmqcluster.durable")

HOPS_MAX = 32
TRACESTATE_LENGTH_MAX = 256  # a longer one is not stored
TEXT_LENGTH_MAX = 200  # of a key or a name in a span
HOPS = contexts.create_key("zmqcluster.hops")  # how many are left
STORED = re.compile(r"(\S+) ([0-9]{1,4}) ?(.*)")
W3C = TraceContextTextMapPropagator()


class WorkTracer:
    """``provider`` is by default that of the program."""

    def __init__(self, provider: TracerProvider | None) -> None:
        self._tracer = get_tracer(SYSTEM, constants.VERSION, provider)
        self._has_logged = False

    def send(self, to: Destination, *, is_linked: bool = False) -> str:
        here: Any = contexts.get_current()
        if not _is_traced(here):
            return ""
        span = self._start(*_describe("send", to), SpanKind.PRODUCER, here)
        self._end(span, None)
        return _encode(span, 0 if is_linked else here.get(HOPS, HOPS_MAX))

    def process(self, to: Destination, trace: str, function: Callable[[], Any]) -> Any:
        sender, hops = _decode(trace)
        if not _is_traced(sender):
            return self._call(INVALID_SPAN, Context(), function)
        parent, links = (sender, []) if hops else (Context(), _links_to(sender))
        span = self._start(*_describe("process", to), SpanKind.CONSUMER, parent, links)
        return self._call(span, contexts.set_value(HOPS, hops - 1 if hops else HOPS_MAX, Context()), function)

    def receive(self, to: Destination, trace: str) -> None:
        if _is_traced(sender := _decode(trace)[0]):
            links = _links_to(contexts.get_current())
            self._end(self._start(*_describe("process", to), SpanKind.CONSUMER, sender, links), None)

    def step(self, name: str, attempt: int, function: Callable[[], Any]) -> Any:
        if not _is_traced(here := contexts.get_current()):
            return function()
        attributes = {"zmqcluster.step.name": _exportable(name), "zmqcluster.attempt": attempt}
        return self._call(self._start(f"step {_exportable(name)}", attributes, SpanKind.INTERNAL, here), here, function)

    def fail(self, error_type: str, text: str) -> None:
        _mark_failed(get_current_span(), error_type, text)

    def _call(self, span: Span, outer: Context, function: Callable[[], Any]) -> Any:
        context = set_span_in_context(span, outer)
        token = contexts.attach(context)
        try:
            result = function()
        except BaseException as error:
            self._end(span, error)
            raise
        finally:
            contexts.detach(token)
        if isinstance(result, CoroutineType):
            return self._await(span, context, result)
        self._end(span, result if isinstance(result, Refusal) else None)
        return result

    async def _await(self, span: Span, context: Context, coroutine: Coroutine[Any, Any, Any]) -> Any:
        outer = contexts.get_current()
        contexts.attach(context)
        try:
            result = await coroutine
        except BaseException as error:
            self._end(span, error)
            raise
        finally:
            if get_current_span() is span:  # a coroutine of a killed process is closed in another context
                contexts.attach(outer)
        self._end(span, result if isinstance(result, Refusal) else None)
        return result

    def _start(
        self, name: str, attributes: dict[str, Any], kind: SpanKind, parent: Context, links: Sequence[Link] = ()
    ) -> Span:
        try:
            return self._tracer.start_span(name, parent, kind, attributes, links)
        except Exception:
            self._report()
            return INVALID_SPAN

    def _end(self, span: Span, error: BaseException | None) -> None:
        try:
            if isinstance(error, Refusal):
                span.set_attribute("error.type", type(error.error).__name__)
            elif error is not None and span.is_recording() and _is_failure(error):
                _mark_failed(span, type(error).__name__, text_of(error))
            span.end()
        except Exception:
            self._report()

    def _report(self) -> None:
        if not self._has_logged:
            self._has_logged = True
            log.exception(BROKEN)


def _encode(span: Span, hops: int) -> str:
    carrier: dict[str, str] = {}
    W3C.inject(carrier, set_span_in_context(span, Context()))
    if not carrier:
        return ""
    state = carrier.get("tracestate", "")
    return f"{carrier['traceparent']} {hops} {state if len(state) <= TRACESTATE_LENGTH_MAX else ''}".rstrip()


def _decode(trace: object) -> tuple[Context, int]:
    """A malformed trace counts as none."""
    if not isinstance(trace, str) or (found := STORED.fullmatch(trace)) is None:
        return Context(), 0
    return W3C.extract({"traceparent": found[1], "tracestate": found[3]}, Context()), int(found[2])


def _describe(operation: str, to: Destination) -> tuple[str, dict[str, Any]]:
    """Return the name and the attributes of a span. The names of alarms and signals often contain ids."""
    name = f"{to.worker.kind}.{to.name if to.sort in ('letter', 'job') else to.sort}"
    attributes = {
        **messaging_attributes(operation, name, to.sort),
        "messaging.message.id": to.id,
        "zmqcluster.worker.key": _exportable(to.worker.name),
        f"zmqcluster.{to.sort}.name": _exportable(to.name),
        "zmqcluster.attempt": to.attempt,
    }
    return f"{operation} {name}", {key: value for key, value in attributes.items() if value}


def _exportable(text: object) -> str:
    """A lone surrogate would fail the export of a whole batch."""
    return str(text)[:TEXT_LENGTH_MAX].encode(errors="replace").decode()


def _is_traced(context: Context) -> bool:
    return get_current_span(context).get_span_context().is_valid


def _links_to(context: Context) -> list[Link]:
    return [Link(get_current_span(context).get_span_context())] if _is_traced(context) else []


def _is_failure(error: BaseException) -> bool:
    """A cancellation is none, nor is the end of an attempt whose job sleeps or moves."""
    end = find_process_exit(error)
    return isinstance(error, Exception) if end is None else not is_expected(end.reason)


def _mark_failed(span: Span, error_type: str, text: str) -> None:
    span.set_attribute("error.type", error_type)
    span.set_status(StatusCode.ERROR, text)
