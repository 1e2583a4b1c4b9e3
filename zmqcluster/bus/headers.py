"""The headers of ``bus.publish``: their check and their bound. native/bus/deliveries.pxi puts them in a payload."""

from collections.abc import Mapping
from contextlib import suppress
lazy import json

from zmqcluster.core import encode, headers_prefix
from zmqcluster.errors import ConfigError, EncodeError
from zmqcluster.native.codec import ENUM_HEADER

HEADERS_BYTES_MAX = 16 * 1024  # of one message, encoded
EXAMPLE = "write headers={'tenant': 'a'}"
TOO_LONG = f"the headers of a message have at most {HEADERS_BYTES_MAX // 1024} KiB: put long texts into its value"
RESERVED = f"the header {ENUM_HEADER!r} is reserved, and no receiver would see it: choose another name"
OF_TRACE = ("baggage", "tracestate")  # the headers of the W3C that belong to a ``traceparent``


def checked_headers(headers: object) -> dict[str, str]:
    """Return a copy with plain texts. Raises ConfigError, which shows no header's text, because it may be a secret."""
    if headers is None:
        return {}
    if not isinstance(headers, dict | Mapping):
        raise ConfigError(f"headers is a dict of texts, not a value of type {type(headers).__name__}: {EXAMPLE}")
    checked = {}
    length = 0
    for name, text in headers.items():
        if not isinstance(name, str):
            raise ConfigError(f"the name of a header is a str, not {type(name).__name__}: {EXAMPLE}")
        if not isinstance(text, str):
            raise ConfigError(f"the header {name!r:.100} must be a str, not {type(text).__name__}: {EXAMPLE}")
        length += len(name) + len(text)
        if length > HEADERS_BYTES_MAX:
            raise ConfigError(TOO_LONG)
        checked[str.__str__(name)] = str.__str__(text)
    if ENUM_HEADER in checked and not _is_json_object(checked[ENUM_HEADER]):  # a recording of ``tap`` may have one
        raise ConfigError(RESERVED)
    return checked


def _is_json_object(text: str) -> bool:
    try:
        return isinstance(json.loads(text), dict)
    except (ValueError, RecursionError):
        return False


def with_carrier(headers: dict[str, str], carrier: dict[str, str]) -> dict[str, str]:
    """Return the headers with the context of a trace. Those of a forwarded message keep nothing of another trace."""
    if "traceparent" in headers and "traceparent" in carrier and _trace_id(headers) != _trace_id(carrier):
        headers = {name: text for name, text in headers.items() if name not in OF_TRACE}
    return headers | carrier


def _trace_id(headers: dict[str, str]) -> str:
    _, _, after_version = headers["traceparent"].partition("-")
    return after_version.partition("-")[0]


def encode_headers(headers: dict[str, str], carrier: dict[str, str] | None) -> bytes | None:
    """Return what precedes the value; None without headers. The ``carrier`` of a trace is added if it fits.

    Raises ConfigError.
    """
    if carrier:
        with suppress(ConfigError):
            return encode_headers(with_carrier(headers, carrier), None)
    if not headers:
        return None
    try:
        encoded = encode(headers)
    except EncodeError:
        raise ConfigError("the headers of a message must be valid Unicode") from None
    if len(encoded) > HEADERS_BYTES_MAX:
        raise ConfigError(TOO_LONG)
    return headers_prefix(encoded)
