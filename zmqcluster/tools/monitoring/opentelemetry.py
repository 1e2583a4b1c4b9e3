"""Spans of calls and casts between nodes, for OpenTelemetry: the extra ``zmqcluster[opentelemetry]``.

    node a  handler ── call ──> span CLIENT ──traceparent──> node b  span SERVER ── handler ── local call ──> handler
            handler ── cast ──> span PRODUCER ─────────────> node b  span CONSUMER ── handler

A call or cast inside a node has no span: the handler runs in the context of the caller. Between nodes the context has
the format of the program's propagator, by default that of the W3C. Names and attributes follow the semantic conventions
for RPC and messaging. The core calls the methods of ``CallTracer`` and ``CallSpan``: see native/scheduler/tracing.pxi.
"""

from collections.abc import Awaitable
from typing import Any

from opentelemetry import context as contexts
from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanKind, StatusCode, TracerProvider

from zmqcluster.core import Call
from zmqcluster.durable.jobs.saved_errors import text_of
from zmqcluster.errors import ConfigError, Refusal, find_process_exit
from zmqcluster.exits import is_expected
from zmqcluster.ids import NodeName
from zmqcluster.support import constants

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
