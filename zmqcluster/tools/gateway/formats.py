"""The formats of payloads. Decoding returns only plain values, so a payload never names a class."""

import base64
import dataclasses
import json
import math
from collections import deque
from collections.abc import Mapping
from datetime import date, time, timedelta
from enum import Enum
from typing import Any

from zmqcluster.native.json_number import sendable_number
from zmqcluster.network.wire.msgpack_codec import pack_plain, unpack_plain
from zmqcluster.support.constants import MASK
from zmqcluster.tools.gateway.counts import MessageRefused

CODEC_ERRORS = (ValueError, TypeError, OverflowError, RecursionError)
MODULES_OF_TEXTS = ("decimal", "fractions", "uuid", "pathlib", "ipaddress", "zoneinfo")  # str() keeps their values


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
