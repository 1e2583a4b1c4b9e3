"""Telemetry: named events, whose attached handlers are called synchronously.

A handler that raises is detached and reported by the event ``zmqcluster.telemetry.failed``; the emitter is not
affected. A ``span`` emits two events around a piece of work: ``<prefix>.start``, then ``<prefix>.stop`` or
``<prefix>.exception``.
Source: the telemetry library of Erlang and Elixir.
"""

import contextlib
import inspect
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

__all__ = ["attach", "detach", "emit", "span"]

Handler = Callable[[str, Mapping[str, Any]], None]

_log = logging.getLogger("zmqcluster.telemetry")
_handlers: dict[str, dict[str, Handler]] = {}

FAILED = "zmqcluster.telemetry.failed"


def attach(handler_id: str, event: str, handler: Handler) -> None:
    """Call a function each time that a telemetry event is emitted. docs/reference/telemetry.md lists the events.

    If the function raises an exception, the exception is logged and the function is detached.

    Example::

        zc.telemetry.attach("printer", "orders.charge.stop", lambda event, fields: print(fields["duration_ns"]))

    Args:
        handler_id: A name of your choice, which identifies the handler for ``detach``.
        event: The name of the event.
        handler: A plain function, which is called as ``handler(event, fields)`` with the event's name and a dict.
    Raises:
        ValueError: A handler with this id is already attached to this event.
        TypeError: ``handler`` is async, or is not callable.
    """
    if not callable(handler) or inspect.iscoroutinefunction(handler):
        raise TypeError(f"a handler is a plain function of an event and its fields, not {handler!r}")
    handlers = _handlers.setdefault(event, {})
    if handler_id in handlers:
        raise ValueError(f"a handler {handler_id!r} is attached to {event!r} already")
    handlers[handler_id] = handler


def detach(handler_id: str, event: str) -> bool:
    """Stop calling a telemetry handler, and return whether it was attached.

    Args:
        handler_id: The id that was passed to ``attach``.
        event: The name of the event.
    """
    return _handlers.get(event, {}).pop(handler_id, None) is not None


def emit(event: str, **fields: Any) -> None:
    """Emit a telemetry event, which calls its handlers in the order in which they were attached.

    Args:
        event: The name of the event.
        **fields: The values that the handlers receive.
    """
    for handler_id, handler in list(_handlers.get(event, {}).items()):
        try:
            handler(event, fields)
        except Exception as error:
            detach(handler_id, event)
            _log.warning("telemetry handler %r of %r raised and is detached", handler_id, event, exc_info=True)
            if event != FAILED:
                emit(FAILED, handler_id=handler_id, failed_event=event, error=error)


def _has_handlers(event: str) -> bool:
    return bool(_handlers.get(event))


@contextlib.contextmanager
def span(prefix: str, **fields: Any) -> Iterator[None]:
    """Emit telemetry events at the start and the end of a ``with`` block.

    The events are ``<prefix>.start``, followed by ``<prefix>.stop`` or ``<prefix>.exception``. All have
    ``monotonic_time_ns`` and the same ``span_context``. The last two also have ``duration_ns``. ``exception`` has the
    exception as ``error``, and the exception is raised again.

    Args:
        prefix: The first part of the events' names.
        **fields: Further values for all these events.
    """
    started_ns = time.monotonic_ns()
    fields = {**fields, "span_context": object()}
    emit(f"{prefix}.start", monotonic_time_ns=started_ns, **fields)
    try:
        yield
    except BaseException as error:
        _emit_end(f"{prefix}.exception", started_ns, error=error, **fields)
        raise
    _emit_end(f"{prefix}.stop", started_ns, **fields)


def _emit_end(event: str, started_ns: int, **fields: Any) -> None:
    now_ns = time.monotonic_ns()
    emit(event, monotonic_time_ns=now_ns, duration_ns=now_ns - started_ns, **fields)
