"""Spans of the requests and messages of a Bus, for OpenTelemetry.

    request ──> span CLIENT "price" ──────────── the carrier of its call ──> span SERVER "price" ── served function
    publish ──> span PRODUCER "publish orders" ── the headers ─────────────> span CONSUMER "process orders" ── handler

Unlike calls, they have spans inside a node too. A span whose sender does not trace begins a new trace.
Rule: an error of OpenTelemetry, such as that of a sampler, loses a span, but no request or message.
"""

import inspect
import logging
from asyncio import CancelledError
from collections.abc import Callable, Coroutine
from typing import Any

from opentelemetry import context as contexts
from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import INVALID_SPAN, Span, SpanKind, TracerProvider

from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.tools.monitoring.opentelemetry import (
    BROKEN,
    CallSpan,
    CallTracer,
    address_attributes,
    messaging_attributes,
    rpc_attributes,
)

log = logging.getLogger("zmqcluster.bus")


class BusTracer(CallTracer):
    """Also starts the spans of Buses, in any thread."""

    def __init__(self, provider: TracerProvider | None) -> None:
        super().__init__(provider)
        self._has_logged = False

    def start_request(self, name: str) -> BusSpan:
        return self._start_safely(name, SpanKind.CLIENT, rpc_attributes(name), contexts.get_current())

    def start_service(self, name: str, carrier: dict[str, str] | None) -> BusSpan:
        return self._start_safely(name, SpanKind.SERVER, rpc_attributes(name), self._extract(carrier, Context()))

    def start_publish(self, topic: str, headers: dict[str, str]) -> BusSpan:
        """Outside of a trace it continues that of ``headers``, which may be those of a message that is passed on."""
        parent = self.current() or self._extract(headers, contexts.get_current())
        attributes = messaging_attributes("send", topic, "publish")
        return self._start_safely(f"publish {topic}", SpanKind.PRODUCER, attributes, parent)

    def start_process(
        self, topic: str, subscribed: tuple[str, ...], headers: dict[str, str], queue: str | None
    ) -> BusSpan:
        """The span is named after the ``subscribed`` topic or pattern that matches, because names must be few."""
        attributes = messaging_attributes("process", topic, "process")
        if queue is not None:
            attributes["messaging.consumer.group.name"] = queue
        if topic in subscribed:
            name = f"process {topic}"
        elif pattern := next((each for each in subscribed if matches(each, topic)), None):
            name = f"process {pattern}"
            attributes["messaging.destination.template"] = pattern
        else:  # the topics of a stored queue were changed
            name = "process"
        return self._start_safely(name, SpanKind.CONSUMER, attributes, self._extract(headers, Context()))

    def _extract(self, carrier: dict[str, str] | None, context: Context) -> Context:
        try:
            return propagate.extract(carrier, context) if carrier else context
        except Exception:
            self._report()
            return context

    def _start_safely(self, name: str, kind: SpanKind, attributes: dict[str, Any], parent: Context) -> BusSpan:
        try:
            span = self._tracer.start_span(name, parent, kind, attributes)
        except Exception:
            self._report()
            return BusSpan(INVALID_SPAN, parent, self._report)
        return BusSpan(span, trace.set_span_in_context(span, parent), self._report)

    def _report(self) -> None:
        if not self._has_logged:
            self._has_logged = True
            log.exception(BROKEN)


class BusSpan(CallSpan):
    """A ``with`` block ends it, but does not make it the current span. A caller that gives up is no error."""

    __slots__ = ("_report",)

    def __init__(self, span: Span, context: Context, report: Callable[[], None]) -> None:
        super().__init__(span, context)
        self._report = report

    @property
    def carrier(self) -> dict[str, str]:
        try:
            return super().carrier
        except Exception:
            self._report()
            return {}

    def set_server(self, node: str) -> None:
        if self._span is not None and self._span.is_recording():
            self._span.set_attributes(address_attributes(node))

    def end(self, error: BaseException | None) -> None:
        try:
            super().end(error)
        except Exception:
            self._report()

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Call ``function`` in the context. The span ends with it, or with the awaitable that it returns."""
        token = contexts.attach(self._context)
        try:
            result = function(*arguments)
        except BaseException as error:
            self.end(error)
            raise
        finally:
            contexts.detach(token)
        if inspect.isawaitable(result):
            return self.run(result)
        self.end(None)
        return result

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.end(None if isinstance(error, CancelledError | GeneratorExit) else error)

    async def end_after[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        with self:
            return await coroutine
