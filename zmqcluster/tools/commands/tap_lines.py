"""The three forms of a line of ``tap``. recording.py reads the last two.

    text     09:30:00.250  ticks.gold  Tick(price="2450.10")  from feed@127.0.0.1
    JSON     {"time": "...", "topic": "ticks.gold", "publisher": "...", "message": {"$class": "market:Tick", ...}}
    exact    {"time": "...", "topic": "ticks.gold", "publisher": "...", "payload": "its bytes in Base64"}

Invariant: each broadcast becomes one line, whatever its bytes are.
"""

import struct
from base64 import b64encode
from dataclasses import dataclass
from datetime import UTC, datetime
from math import inf
from typing import Any

from zmqcluster.errors import DecodeError
from zmqcluster.support.shown_text import printable
from zmqcluster.tools.commands.command import to_json
from zmqcluster.tools.monitoring.masking import masked
from zmqcluster.tools.monitoring.readable_state import readable_value, shown
from zmqcluster.tools.monitoring.shown_values import sendable, written
from zmqcluster.values.plain import CLASS

LONG_INTEGER = 10**4300  # from here on, Python refuses to write or read the decimal digits
TEXT_BYTES_MAX = 4_000  # a terminal gets only the size of longer bytes
UNREADABLE = (DecodeError, TypeError, ValueError, RecursionError)

FIRST_COUNT = 6
DTYPES = ("b1", "f2", "f4", "f8", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8")  # without their byte order
STRUCT_CODES: dict[str, str] = dict(zip(DTYPES, "?efdbhiqBHIQ", strict=True))


@dataclass(slots=True)
class TappedBroadcast:
    """A broadcast, and when it has reached the command."""

    time_s: float
    topic: str
    publisher: str
    payload: bytes
    enum_values: str | None = None  # the header of native/encoding/enum_values.pxi


@dataclass(slots=True)
class TappedGap:
    """Missing broadcasts. ``topic`` is the pattern, and ``count`` is 0 if it is unknown."""

    time_s: float
    topic: str
    count: int


def text_line(item: TappedBroadcast | TappedGap) -> str:
    if isinstance(item, TappedBroadcast):
        text = f"{_text_of(item.payload)}  from {item.publisher}"
    elif item.count:
        text = f"(lost broadcasts: {item.count:,})"
    else:
        text = "(broadcasts may have been lost)"
    moment = datetime.fromtimestamp(item.time_s, UTC).astimezone().time().isoformat("milliseconds")
    return printable(f"{moment}  {item.topic}  {text}")


def json_line(item: TappedBroadcast | TappedGap) -> str:
    if isinstance(item, TappedGap):
        return _json_of(item, lost=item.count or None)
    try:
        return _json_of(item, publisher=item.publisher, message=shown(masked(readable_message(item.payload))))
    except UNREADABLE as error:
        return _json_of(item, publisher=item.publisher, unreadable=_problem_of(error))


def exact_line(item: TappedBroadcast | TappedGap) -> str:
    if isinstance(item, TappedGap):
        return json_line(item)
    enums = {} if item.enum_values is None else {"enums": item.enum_values.rstrip()}
    return _json_of(item, publisher=item.publisher, payload=b64encode(item.payload).decode(), **enums)


def readable_message(payload: bytes, bytes_max: float = inf) -> Any:
    """Return a message without its classes, and with brief arrays. Raises one of UNREADABLE."""
    return _with_long_values(with_brief_arrays(readable_value(payload)), bytes_max)


def _with_long_values(value: Any, bytes_max: float) -> Any:
    if isinstance(value, int) and abs(value) >= LONG_INTEGER:
        return {CLASS: "int", "hex": hex(value)}
    if isinstance(value, bytes | bytearray) and len(value) > bytes_max:
        return {CLASS: "bytes", "size": len(value)}
    if isinstance(value, dict):
        return {name: _with_long_values(part, bytes_max) for name, part in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_with_long_values(part, bytes_max) for part in value]
    return value


def _text_of(payload: bytes) -> str:
    try:
        return sendable(written(masked(readable_message(payload, TEXT_BYTES_MAX))))
    except UNREADABLE as error:
        return f"(cannot be read: {_problem_of(error)})"


def _problem_of(error: Exception) -> str:
    if isinstance(error, DecodeError):
        return error.problem
    return type(error).__name__  # its text may show a secret


def _json_of(item: TappedBroadcast | TappedGap, **fields: object) -> str:
    moment = datetime.fromtimestamp(item.time_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return to_json({"time": moment, "topic": item.topic, **fields})


def with_brief_arrays(value: Any) -> Any:
    """Return a result of ``readable_value`` with the short form of each array and scalar of numpy.

        {"$class": "numpy.ndarray", "dtype": "<f8", "shape": [500, 1000], "first": [0.0, 0.0, 0.0, 0.0, 0.0, 0.0]}

    A scalar becomes its number. An array of other items, such as dates or structures, has only its dtype and shape.
    This works without numpy.
    """
    match value:
        case {"$class": "numpy.ndarray", "dtype": dtype, "shape": shape, "bytes": bytes(content)}:
            brief = {CLASS: value[CLASS], "dtype": dtype, "shape": shape}
            first = _first_items(dtype, content)
            return {**brief, "first": first} if first else brief
        case {"$class": str(tag), "dtype": dtype, "bytes": bytes(content)} if tag.startswith("numpy."):
            return next(iter(_first_items(dtype, content)), value)
        case dict():
            return {name: with_brief_arrays(part) for name, part in value.items()}
        case list() | tuple():
            return [with_brief_arrays(part) for part in value]
    return value


def _first_items(dtype: object, content: bytes) -> list[Any]:
    if not isinstance(dtype, str) or (code := STRUCT_CODES.get(dtype[1:])) is None:
        return []
    item = struct.Struct(f"{'>' if dtype[0] == '>' else '<'}{code}")
    count = min(FIRST_COUNT, len(content) // item.size)
    return [number for (number,) in item.iter_unpack(content[: count * item.size])]
