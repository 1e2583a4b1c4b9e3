"""The ways of a value to a subscriber, without a node."""

from __future__ import annotations

from contextvars import copy_context
from typing import Any

from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.tools.gateway.frames import FORMATS
from zmqcluster.values.plain import IS_EXPORTING
from zmqcluster.values.rules import BUS, GATEWAY_JSON

BYTES_MAX = 2**20


def received(kind: Any, value: object) -> Any:
    """Return what a subscriber in the publisher's program gets."""
    return Decoder(kind).decode(encode_value(value))


def foreign(value: object, *classes: type) -> bytes:
    """Return the payload of ``value`` as if ``classes`` had other names, so that this program lacks them."""
    payload = encode_value(value)
    for cls in classes:
        name = f":{cls.__qualname__}".encode()
        payload = payload.replace(name, name.swapcase())
    return payload


def exported(payload: bytes, format_name: str = "json") -> bytes:
    """Return what the gateway sends to its peers."""
    context = copy_context()
    context.run(IS_EXPORTING.set, True)
    return FORMATS[format_name](BYTES_MAX).encode(context.run(Decoder().decode, payload))


def imported(kind: Any, frame: bytes, format_name: str = "json") -> Any:
    """Return what a subscriber gets of a peer's frame."""
    payload = encode_value(FORMATS[format_name](BYTES_MAX).decode(frame))
    return Decoder(kind, GATEWAY_JSON if format_name == "json" else BUS).decode(payload)
