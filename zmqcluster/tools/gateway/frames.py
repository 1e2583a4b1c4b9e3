"""The contents of a ZeroMQ message: its *framing*, of ``--frames``, and the *format* of its payload, of ``--format``.

A framing lays out a name and a payload in frames:

               a message or a request     a reply
    two        [name] [payload]           [status] [payload]
    spaced     [name payload]             [status payload]
    bare       [payload]                  [payload]

The parsers raise only MessageRefused, and return nothing outside ``allowed``, the pattern of the endpoint. A format
decodes only plain values, so a payload never names a class.
"""

import base64
import dataclasses
import json
import math
from collections import deque
from collections.abc import Mapping
from datetime import date, time, timedelta
from enum import Enum
from functools import lru_cache
from typing import Any

from zmqcluster.bus.checks import TOPIC_LENGTH_MAX, checked_topic
from zmqcluster.errors import ConfigError
from zmqcluster.native.json_number import sendable_number
from zmqcluster.network.wire.msgpack_codec import pack_plain, unpack_plain
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, matches
from zmqcluster.support.constants import MASK
from zmqcluster.tools.gateway.counts import MessageRefused

CODEC_ERRORS = (ValueError, TypeError, OverflowError, RecursionError)
MODULES_OF_TEXTS = ("decimal", "fractions", "uuid", "pathlib", "ipaddress", "zoneinfo")  # str() keeps their values


# --- framings


class Framing:
    """Base class."""

    frames_count = 1

    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        """Return the topic of a message or the service of a request, and its payload."""
        raise NotImplementedError

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        """Return the frames for a peer. ``name`` is a topic, or the status of a reply. Raises MessageRefused."""
        raise NotImplementedError

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        """Return a pattern that matches the topics of all messages whose first frame may begin with ``prefix``."""
        raise NotImplementedError

    def arguments(self, payload: bytes, payload_format: Format) -> list[Any]:
        """A program that was not written for the gateway sends one value, and not always a list."""
        value = payload_format.decode(payload)
        return value if type(value) is list else [value]

    def split_envelope(self, frames: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Split what a ROUTER has received into the frames that the reply repeats, and the request."""
        length = max(1, len(frames) - self.frames_count)
        if b"" in frames[1:-1]:  # the delimiter, without which a REQ ignores the reply
            length = frames.index(b"", 1) + 1
        return frames[:length], frames[length:]


class Two(Framing):
    frames_count = 2

    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        if len(frames) != 2:
            rule = f"a message must have 2 frames, a name and a payload, not {len(frames)}"
            raise MessageRefused("malformed", f"{rule}. For one frame, add --frames spaced or --frames bare")
        return _checked_name(frames[0], allowed), frames[1]

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        return [name, payload]

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        return _widened(prefix, allowed)

    def arguments(self, payload: bytes, payload_format: Format) -> list[Any]:
        return payload_format.decode_arguments(payload)


class Spaced(Framing):
    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        name, space, payload = _only_frame(frames).partition(b" ")
        if not space:
            raise MessageRefused("malformed", "with --frames spaced, a message is a name, a space and a payload")
        return _checked_name(name, allowed), payload

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        if b" " in name:
            raise MessageRefused("unencodable", "with --frames spaced, a topic cannot contain a space")
        return [name + b" " + payload]

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        name, space, _ = prefix.partition(b" ")
        if space:  # the topic is complete, and the rest is the beginning of a payload
            return _checked_name(name, allowed)
        return _widened(prefix, allowed)


class Bare(Framing):
    """The pattern of an endpoint that receives has no wildcard: it is the name of all messages."""

    def split(self, frames: list[bytes], allowed: str) -> tuple[str, bytes]:
        return allowed, _only_frame(frames)

    def join(self, name: bytes, payload: bytes) -> list[bytes]:
        return [payload]

    def pattern_for(self, prefix: bytes, allowed: str) -> str:
        return allowed  # the prefix is that of a payload


FRAMINGS: Mapping[str, Framing] = {"two": Two(), "spaced": Spaced(), "bare": Bare()}


def _only_frame(frames: list[bytes]) -> bytes:
    if len(frames) != 1:
        raise MessageRefused(
            "malformed", f"with --frames spaced or bare, a message must have 1 frame, not {len(frames)}"
        )
    return frames[0]


@lru_cache(maxsize=4096)
def _checked_name(frame: bytes, allowed: str) -> str:
    try:
        name = checked_topic(frame.decode())
    except (UnicodeDecodeError, ConfigError):
        rule = f"a name is 1 to {TOPIC_LENGTH_MAX} characters in UTF-8, without wildcards"
        raise MessageRefused("malformed", f"{rule}, not {frame[:60]!r}") from None
    if not matches(allowed, name):
        raise MessageRefused("forbidden", f"{name!r} does not match {allowed!r}")
    return name


def _widened(prefix: bytes, allowed: str) -> str:
    """Return a pattern within ``allowed`` that matches all of its topics that begin with ``prefix``.

    A prefix may end inside a token, so it is widened at its last dot. The XPUB socket filters the surplus.
    """
    text = prefix.decode(errors="replace")
    if len(text) > TOPIC_LENGTH_MAX or ONE in text or REST in text:
        rule = "a SUB subscribes to the beginning of a topic, such as 'sensor.', without wildcards"
        raise MessageRefused("malformed", f"{rule}, not to {prefix[:60]!r}")
    forbidden = MessageRefused("forbidden", f"no topic that begins with {text!r} matches {allowed!r}")
    complete = text.split(".")[:-1]
    tokens = allowed.split(".")
    while tokens[-1] == REST and len(tokens) <= len(complete):
        tokens.insert(-1, ONE)
    if len(tokens) <= len(complete):
        raise forbidden
    for index, token in enumerate(complete):
        if tokens[index] not in (ONE, token):
            raise forbidden
        tokens[index] = token or ONE  # a topic may have an empty token, but a pattern may not
    following = tokens[len(complete)]
    if following not in (ONE, REST) and not following.encode().startswith(prefix.rpartition(b".")[2]):
        raise forbidden
    return ".".join(tokens)


# --- formats


class Format:
    """Base class. Its public methods raise only MessageRefused."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max

    def decode(self, payload: bytes) -> Any:
        self._check_size(len(payload))
        try:
            return self._decode(payload)
        except CODEC_ERRORS as error:
            problem = f"the payload cannot be decoded: {type(error).__name__}: {error}"
            raise MessageRefused("malformed", f"{problem}. For plain text or bytes, use --format raw") from None

    def decode_arguments(self, payload: bytes) -> list[Any]:
        arguments = self.decode(payload)
        if type(arguments) is not list:
            raise MessageRefused("malformed", f"the arguments must be a list, not {type(arguments).__name__}")
        return arguments

    def encode(self, value: object) -> bytes:
        try:
            payload = self._encode(value)
        except CODEC_ERRORS as error:
            raise MessageRefused("unencodable", str(error)) from None
        self._check_size(len(payload))
        return payload

    def encode_error(self, kind: str, message: str) -> bytes:
        return self._encode({"type": kind, "message": message})

    def _decode(self, payload: bytes) -> Any:
        raise NotImplementedError

    def _encode(self, value: Any) -> bytes:
        raise NotImplementedError

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self.bytes_max:
            raise MessageRefused(
                "oversized", f"the payload needs {size_bytes:,} bytes, but --max-bytes is {self.bytes_max:,}"
            )

    def _simplified(self, value: Any) -> Any:
        """Return a substitute for a value whose type the format lacks. Its parts may need substitutes too."""
        module = type(value).__module__.partition(".")[0]
        if isinstance(value, bytes | bytearray | memoryview):
            return base64.b64encode(value).decode()
        if isinstance(value, date | time):
            return value.isoformat()
        if isinstance(value, timedelta):
            return _seconds(value)
        if isinstance(value, set | frozenset | deque):
            return list(value)
        if isinstance(value, Enum):
            return value.name
        if hasattr(value, "get_secret_value"):
            return MASK
        if module in MODULES_OF_TEXTS:
            return str(value)
        if module == "numpy" and hasattr(value, "tolist"):
            self._check_size(math.prod(max(1, length) for length in value.shape))  # before the slow conversion
            return value.tolist()
        if isinstance(value, frozendict):
            return dict(value)
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        raise TypeError(f"the format cannot represent this {type(value).__name__}")


def _seconds(duration: timedelta) -> float:
    seconds = duration.total_seconds()
    if duration != timedelta.max and timedelta(seconds=seconds) != duration:  # the maximum stands for "never"
        raise ValueError(f"a float cannot hold the microseconds of the timedelta {duration}: round it to seconds")
    return seconds


class Json(Format):
    def __init__(self, bytes_max: int) -> None:
        super().__init__(bytes_max)
        self._decoder = json.JSONDecoder(parse_constant=_refuse_constant, parse_float=sendable_number)
        self._encoder = json.JSONEncoder(
            separators=(",", ":"), allow_nan=False, check_circular=False, default=self._simplified
        )

    def _decode(self, payload: bytes) -> Any:
        return self._decoder.decode(payload.decode())

    def _encode(self, value: Any) -> bytes:
        try:
            return self._encoder.encode(value).encode()
        except (ValueError, TypeError):
            return self._encoder.encode(self._strict(value)).encode()

    def _strict(self, value: Any) -> Any:
        """Replace what the encoder has no hook for: keys, and the floats that JavaScript also writes as null."""
        if isinstance(value, float) and not math.isfinite(value):
            return None
        if isinstance(value, str | int | float | None):
            return value
        if isinstance(value, list | tuple):
            return [self._strict(each) for each in value]
        if isinstance(value, dict):
            strict = {self._strict(key): self._strict(each) for key, each in value.items()}
            if len(strict) < len(value):
                raise ValueError("two keys of a dict are equal in JSON")
            return strict
        return self._strict(self._simplified(value))


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not JSON")


class Msgpack(Format):
    def _decode(self, payload: bytes) -> Any:
        return unpack_plain(payload)

    def _encode(self, value: Any) -> bytes:
        return pack_plain(value, self._simplified)


class Raw(Format):
    def decode_arguments(self, payload: bytes) -> list[Any]:
        return [self.decode(payload)]

    def encode_error(self, kind: str, message: str) -> bytes:
        return f"{kind}: {message}".encode()

    def _decode(self, payload: bytes) -> Any:
        return payload

    def _encode(self, value: Any) -> bytes:
        if value is None:  # the result of a service that returns nothing
            return b""
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
        raise TypeError(f"--format raw takes bytes or a str, not {type(value).__name__}")


FORMATS: Mapping[str, type[Format]] = {"json": Json, "msgpack": Msgpack, "raw": Raw}
