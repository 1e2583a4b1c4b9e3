"""Reading of a recording: the lines of JSON that ``tap`` has written, or a person. tap_lines.py shows their forms.

Rule: a line that lacks a part of its message is refused. The content tells, so that also holds for the recordings of
earlier releases, and a person can fill in what was masked.
"""

import json
from base64 import b64decode
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Any, TextIO

from zmqcluster.bus.checks import checked_topic
from zmqcluster.bus.headers import checked_headers
from zmqcluster.errors import ClusterError, ConfigError, DecodeError
from zmqcluster.native.codec import ENUM_HEADER, encode, split_parts
from zmqcluster.support.constants import MASK, MESSAGE_BYTES_MAX
from zmqcluster.tools.commands.shell_values import STRICT_JSON
from zmqcluster.values.plain import CLASS

LINE_CHARS_MAX = 2 * MESSAGE_BYTES_MAX
CONTENTS = ("message", "payload", "lost", "unreadable")
EXAMPLE = '{"topic": "ticks.gold", "message": 2650}'
USE_EXACT = "record with tap --exact"
LIST_OF_ONE = b"\x91"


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
