"""The format of server-sent events. All data is JSON in ASCII, so no text of a user can end a line or add a field."""

import json
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from zmqcluster.errors import UsageError
from zmqcluster.native.shapes.record_fields import has_fields, record_fields
from zmqcluster.otp.streams.resumable import ResumePosition

HEADERS = {
    "Content-Type": "text/event-stream",
    "Cache-Control": "no-store, no-transform",
    "Content-Encoding": "identity",  # compressing middleware, which may buffer, skips a response with an encoding
    "X-Accel-Buffering": "no",  # for nginx
}
RETRY_MS = 500  # until an EventSource reconnects by itself; its default of about 3 s would be a visible pause
HEARTBEAT = b":\n\n"
END = b"event: end\ndata: null\n\n"
RESET = b"event: reset\ndata: null\nid:\n\n"  # the empty id clears the browser's Last-Event-ID


def message(item: object) -> bytes:
    """Return the event of an item; that of a Log has its position as the id. Raises UsageError."""
    match item:
        case (ResumePosition() as position, value):
            return f"data: {_json(value)}\nid: {position!s}\n\n".encode()
        case _:
            return f"data: {_json(item)}\n\n".encode()


def position_of(item: object) -> str | None:
    """Return the id that ``message`` gives an item, if any."""
    match item:
        case (ResumePosition() as position, _):
            return str(position)
        case _:
            return None


def resume(after: str) -> bytes:
    """Return the event that asks the browser to reconnect, and to continue after this position."""
    return f"event: resume\ndata: null\nid: {after}\nretry: {RETRY_MS}\n\n".encode()


def failed(cause: str) -> bytes:
    return f"event: failed\ndata: {_json(cause)}\n\n".encode()


def _json(value: object) -> str:
    try:
        return _ENCODER.encode(value)
    except (TypeError, ValueError) as error:
        raise UsageError(f"an event is sent as JSON: {error}. Convert the items in an async generator") from None


def _plain(value: Any) -> object:
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Decimal | UUID):
        return str(value)
    if isinstance(value, set | frozenset):
        return list(value)
    if hasattr(value, "model_dump"):  # pydantic
        return value.model_dump(mode="json", by_alias=True)
    if has_fields(type(value)):
        return {field.name: getattr(value, field.name) for field in record_fields(type(value))}
    raise TypeError(f"it has no form for {type(value).__name__}")


_ENCODER = json.JSONEncoder(default=_plain, allow_nan=False)
