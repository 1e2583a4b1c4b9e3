"""Values of a Bus: their payloads, and the decoder of a subscriber. All of it is thread-safe, and needs no node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zmqcluster.bus.converters import Mismatch, converter_for
from zmqcluster.bus.plain_values import plain_by_parts
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import decode, encode_noted
from zmqcluster.native.declarations import declaring_classes
from zmqcluster.native.notes import Undecoded

__all__ = ["decoder_for", "encode_value"]


def encode_value(value: object) -> bytes:
    """Return the payload of a broadcast of ``value``, whose classes need no declaration. Raises EncodeError."""
    return declaring_classes(encode_noted, value)[0]


def decoder_for(kind: Any = None) -> Callable[[bytes], Any]:
    """Declare the classes of the annotation ``kind``, and return a function that decodes a payload as such a value.

    That function raises only DecodeError. Without ``kind``, a class that this program lacks has its plain form.

    Raises:
        ConfigError: ``kind`` is no type, or none that can be sent.
    """
    if kind is None:
        kind = Any
    convert = converter_for(kind).convert

    def decode_payload(payload: bytes) -> Any:
        try:
            return convert(decode(payload))
        except Exception:  # the codec chooses classes by their tags, but the annotations decide
            return decode_by_annotations(payload)

    def decode_by_annotations(payload: bytes) -> Any:
        try:
            if kind is Any:
                return plain_by_parts(Undecoded(bytes(payload)))
            return convert(Undecoded(bytes(payload)))
        except Mismatch as mismatch:
            raise DecodeError(0, f"value{mismatch}") from None
        except DecodeError:
            raise
        except Exception as error:  # of the program's code, such as a __hash__, or a RecursionError
            raise DecodeError(0, f"its conversion raised {error!r:.300}") from error

    return decode_payload
