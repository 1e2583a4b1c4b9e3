"""Spans of calls, casts and Buses, for OpenTelemetry: the extra ``zmqcluster[opentelemetry]``.

    node a  handler ── call ──> span CLIENT ──traceparent──> node b  span SERVER ── handler ── local call ──> handler
            handler ── cast ──> span PRODUCER ─────────────> node b  span CONSUMER ── handler

A call or cast inside a node has no span: the handler runs in the context of the caller. Between nodes the context has
the format of the program's propagator, by default that of the W3C. Names and attributes follow the semantic conventions
for RPC and messaging. The core calls the methods of ``CallTracer`` and ``CallSpan``: see native/scheduler/tracing.pxi.
"""

import inspect
import logging
from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from opentelemetry import context as contexts
from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import INVALID_SPAN, Span, SpanKind, StatusCode, TracerProvider

from zmqcluster.core import Call
from zmqcluster.durable.jobs.saved_errors import text_of
from zmqcluster.errors import ConfigError, Refusal, find_process_exit
from zmqcluster.exits import is_expected
from zmqcluster.ids import NodeName
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.support import constants

log = logging.getLogger("zmqcluster.bus")

SYSTEM = "zmqcluster"
BROKEN = "OpenTelemetry has raised an error, and a span is lost. The work continues. This is logged only once"
FUNCTION_CALLS = ("$call", "$spawn")  # of remote functions, whose name is the first part of the request


class CallTracer:
    """Starts the spans. ``provider`` is by default that of the program."""

    def __init__(self, provider: TracerProvider | None) -> None:
        self._tracer = trace.get_tracer(SYSTEM, constants.VERSION, provider)

    def current(self) -> Context | None:
        """Return the context of the running code; None if it belongs to no trace."""
        here = contexts.get_current()
        return here if trace.get_current_span(here).get_span_context().is_valid else None

    def start_call(self, name: str, request: Any, node: str) -> CallSpan:
        """Start the span of a call to another node."""
        name = request[0] if name in FUNCTION_CALLS else name
        return self._start(name, SpanKind.CLIENT, {**rpc_attributes(name), **address_attributes(node)})

    def start_cast(self, method: str | None, node: str) -> CallSpan:
        """Start the span of a cast to another node."""
        name = method or "handle_cast"
        attributes = {**messaging_attributes("send", name), **address_attributes(node)}
        return self._start(f"send {name}", SpanKind.PRODUCER, attributes)

    def start_handler(self, context: Any, name: str, is_call: bool) -> CallSpan:
        """Start the span of a handler on this node, for a message with the carrier or the local ``context``."""
        if isinstance(context, Context):
            return CallSpan(None, context)
        parent = propagate.extract(context, Context())
        if is_call:
            return self._start(name, SpanKind.SERVER, rpc_attributes(name), parent)
        return self._start(f"process {name}", SpanKind.CONSUMER, messaging_attributes("process", name), parent)

    def _start(self, name: str, kind: SpanKind, attributes: dict[str, Any], parent: Context | None = None) -> CallSpan:
        span = self._tracer.start_span(name, parent, kind, attributes)
        return CallSpan(span, trace.set_span_in_context(span, parent))


class CallSpan:
    """A span that the core ends, or none; and the context for what happens in it."""

    __slots__ = ("_context", "_span")

    def __init__(self, span: Span | None, context: Context) -> None:
        self._span = span
        self._context = context

    @property
    def carrier(self) -> dict[str, str]:
        """The context as it is sent to another node."""
        carrier: dict[str, str] = {}
        propagate.inject(carrier, self._context)
        return carrier

    def enter(self) -> None:
        """Let the plain handler that is called next run in the context. The core restores the one before."""
        contexts.attach(self._context)

    async def run[T](self, handling: Awaitable[T]) -> T:
        """Run an async handler in the context, and end the span with it."""
        token = contexts.attach(self._context)
        try:
            result = await handling
        except BaseException as error:
            self.end(error)
            raise
        finally:
            contexts.detach(token)
        self.end(None)
        return result

    def end(self, error: BaseException | None) -> None:
        """End the span. A Refusal is an answer, and an expected end no error of the server."""
        if self._span is None:
            return
        if error is not None and (end := find_process_exit(error)) is not None and is_expected(end.reason):
            error = None
        if isinstance(error, Refusal):
            self._span.set_attribute("error.type", type(error.error).__name__)
        elif error is not None:
            self._span.set_attribute("error.type", type(error).__name__)
            self._span.set_status(StatusCode.ERROR, text_of(error))
        self._span.end()

    def end_call(self, call: Call) -> None:
        """End the span with the outcome of its call; a done callback."""
        self.end(None if call.cancelled() else call.exception())


def rpc_attributes(name: str) -> dict[str, Any]:
    return {"rpc.system.name": SYSTEM, "rpc.method": name}


def messaging_attributes(operation: str, name: str, sort: str = "cast") -> dict[str, Any]:
    return {
        "messaging.system.name": SYSTEM,
        "messaging.operation.name": sort,
        "messaging.operation.type": operation,
        "messaging.destination.name": name,
    }


def address_attributes(node: str) -> dict[str, Any]:
    try:
        name = NodeName.parse(node)
    except ConfigError:  # the call fails, and says so
        return {"server.address": str(node)}
    return {"server.address": name.host, **({} if name.port is None else {"server.port": name.port})}


# --- the requests and messages of a Bus
#
#     request ──> span CLIENT "price" ──────────── the carrier of its call ──> span SERVER "price" ── served function
#     publish ──> span PRODUCER "publish orders" ── the headers ─────────────> span CONSUMER "process orders" ── handler
#
# Unlike calls, they have spans inside a node too. A span whose sender does not trace begins a new trace.
# Rule: an error of OpenTelemetry, such as that of a sampler, loses a span, but no request or message.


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
