"""The three forms of a line of ``tap``. A *recording* has lines of the last two, which ``pub`` reads and replays.

    text     09:30:00.250  ticks.gold  Tick(price="2450.10")  from feed@127.0.0.1
    JSON     {"time": "...", "topic": "ticks.gold", "publisher": "...", "message": {"$class": "market:Tick", ...}}
    exact    {"time": "...", "topic": "ticks.gold", "publisher": "...", "payload": "its bytes in Base64"}

Invariant: each broadcast becomes one line, whatever its bytes are.
"""

import json
import struct
from base64 import b64decode, b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from math import inf
from typing import Any, TextIO

from zmqcluster.bus.checks import checked_topic
from zmqcluster.bus.headers import checked_headers
from zmqcluster.errors import ClusterError, ConfigError, DecodeError
from zmqcluster.native.codec import ENUM_HEADER, encode, split_parts
from zmqcluster.support.constants import MASK, MESSAGE_BYTES_MAX
from zmqcluster.support.shown_text import printable
from zmqcluster.tools.commands.arguments import STRICT_JSON
from zmqcluster.tools.commands.command import to_json
from zmqcluster.tools.monitoring.readable_state import readable_value, shown
from zmqcluster.tools.monitoring.shown_values import masked, sendable, written
from zmqcluster.values.plain import CLASS

LONG_INTEGER = 10**4300  # from here on, Python refuses to write or read the decimal digits
TEXT_BYTES_MAX = 4_000  # a terminal gets only the size of longer bytes
UNREADABLE = (DecodeError, TypeError, ValueError, RecursionError)

FIRST_COUNT = 6
DTYPES = ("b1", "f2", "f4", "f8", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8")  # without their byte order
STRUCT_CODES: dict[str, str] = dict(zip(DTYPES, "?efdbhiqBHIQ", strict=True))

LINE_CHARS_MAX = 2 * MESSAGE_BYTES_MAX
CONTENTS = ("message", "payload", "lost", "unreadable")
EXAMPLE = '{"topic": "ticks.gold", "message": 2650}'
USE_EXACT = "record with tap --exact"
LIST_OF_ONE = b"\x91"


# --- writing


@dataclass(slots=True)
class TappedBroadcast:
    """A broadcast, and when it has reached the command."""

    time_s: float
    topic: str
    publisher: str
    payload: bytes
    enum_values: str | None = None  # the header of native/encoding/payloads.pxi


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


# --- reading a recording
#
# Rule: a line that lacks a part of its message is refused. The content tells, so that also holds for the recordings of
# earlier releases, and a person can fill in what was masked.


@dataclass(frozen=True, slots=True)
class RecordedLine:
    """One line of a recording.

    Attributes:
        payload: None where the tap has lost broadcasts.
        time_s: 0 unless the times were asked for.
        is_inexact: a tap has turned its message into JSON.
        headers: those that the payload needs.
    """

    number: int
    topic: str = ""
    payload: bytes | None = None
    time_s: float = 0.0
    is_inexact: bool = False
    headers: dict[str, str] | None = None


def read_lines(file: TextIO, *, needs_time: bool) -> Iterator[RecordedLine]:
    """Yield the lines that are not empty. Raises ConfigError with the number of the first bad one."""
    for number, text in enumerate(iter(partial(file.readline, LINE_CHARS_MAX), ""), 1):
        if len(text) == LINE_CHARS_MAX:
            raise ConfigError(f"line {number}: it is longer than any message")
        bare = text.removeprefix("\ufeff").strip()  # files that were joined have a byte order mark each
        if not bare:
            continue
        try:
            yield _line_of(number, _fields_of(bare), needs_time)
        except ClusterError as error:
            raise ConfigError(f"line {number}: {error}") from None
        except RecursionError:
            raise ConfigError(f"line {number}: it is nested too deeply") from None


def _fields_of(text: str) -> dict[str, Any]:
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ConfigError("it is not UTF-8 text: save the recording as UTF-8") from None
    if not text.startswith("{"):
        raise ConfigError(f"it is not an object of JSON such as {EXAMPLE}, which tap writes to a file or a pipe")
    try:
        fields: dict[str, Any] = STRICT_JSON.decode(text)
    except json.JSONDecodeError as error:
        raise ConfigError(f"it is not one complete object of JSON ({error.msg}: column {error.colno})") from None
    return fields


def _line_of(number: int, fields: dict[str, Any], needs_time: bool) -> RecordedLine:
    if "topic" not in fields or sum(name in fields for name in CONTENTS) != 1:
        raise ConfigError(f"it needs a 'topic', and either a 'message' or a 'payload', but has {list(fields)!r:.200}")
    if "lost" in fields:
        return RecordedLine(number)
    if "unreadable" in fields:
        raise ConfigError(f"tap could not show this message: {USE_EXACT}")
    topic = checked_topic(fields["topic"])
    time_s = 0.0
    if needs_time:
        time_s = _time_s(fields.get("time"))
    if "payload" in fields:
        headers = checked_headers({ENUM_HEADER: fields["enums"]}) if "enums" in fields else None
        return RecordedLine(number, topic, _payload_of(fields["payload"]), time_s, headers=headers)
    return RecordedLine(number, topic, encode(_value_of(fields["message"])), time_s, is_inexact="time" in fields)


def _time_s(text: Any) -> float:
    try:
        moment = datetime.fromisoformat(text)
    except (TypeError, ValueError):
        raise ConfigError(f"--pace needs a 'time' such as 2030-01-31T09:00:00.250Z, not {text!r:.80}") from None
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


def _payload_of(text: Any) -> bytes:
    try:
        payload = b64decode(text, validate=True)
        split_parts(LIST_OF_ONE + payload)  # checks that it is one whole value, without building it
    except (TypeError, ValueError, DecodeError):
        raise ConfigError("its 'payload' is cut or damaged. A value in JSON belongs under 'message'") from None
    return payload


def _value_of(shown: Any) -> Any:
    """Return the value to publish, in which an object of a class is the dict of its fields."""
    match shown:
        case str() if MASK in shown:
            raise ConfigError(f"tap has masked a part of this message: replace the {MASK}, or {USE_EXACT}")
        case str() if shown.startswith(("b'", 'b"')) and shown.endswith(shown[1]):
            raise ConfigError(f"tap has turned the bytes in this message into text: {USE_EXACT}")
        case {"$class": str(tag)} if tag.startswith("numpy."):
            raise ConfigError(f"tap has cut the array in this message: {USE_EXACT}")
        case {"$class": "int", "hex": str(digits)}:
            return _long_integer(digits)
        case dict():
            return {_value_of(name): _value_of(part) for name, part in shown.items() if name != CLASS}
        case list():
            return [_value_of(part) for part in shown]
    return shown


def _long_integer(digits: str) -> int:
    try:
        return int(digits, 16)
    except ValueError:
        raise ConfigError(f"{digits!r:.40} is not a hexadecimal number") from None
