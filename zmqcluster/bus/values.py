# cython: language_level=3, annotation_typing=False
"""Values of a Bus: their payloads, and the decoder of a subscriber. All of it is thread-safe, and needs no node.

Compiled as a part of the path of a published message: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import decode, encode_declaring, encode_payload
from zmqcluster.native.json_number import NUMBER_TAG
from zmqcluster.native.long_payload import LongPayload, Payload
from zmqcluster.transport.shared_memory.sharing import PROCESS
from zmqcluster.values.converter import Misfit
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import Encoded, plain_by_parts, unknown_record
from zmqcluster.values.reader import HintReader, check_message_type
from zmqcluster.values.records import RecordConverter
from zmqcluster.values.rules import BUS

__all__ = ["Decoder", "decoder_for", "encode_published", "encode_value"]

LONG_NUMBER = NUMBER_TAG.encode()


def _allocate(size_bytes: int) -> LongPayload | None:
    """Like ``Arena.allocate``, this must call no interpreted code."""
    arena = PROCESS.arena
    if arena is None:
        return None
    return arena.allocate(size_bytes)


def encode_value(value: object) -> bytes:
    """Return the bytes of ``value``, whose classes need no declaration. Raises EncodeError."""
    return encode_declaring(value)


def encode_published(value: object) -> Payload:
    """``encode_value`` for a broadcast. A long one is written where the subscribers of this host read it."""
    return encode_payload(value, _allocate)


def decoder_for(kind: Any = None) -> Callable[[bytes], Any]:
    """Return ``Decoder(kind).decode``."""
    return Decoder(kind).decode


class Decoder:
    """Declares the classes of ``kind``, an annotation or a Hint, and decodes payloads as such values.

    Without ``kind``, a class that this program lacks has its plain form.

    Raises:
        ConfigError: ``kind`` is no type, or none that can be sent.
    """

    def __init__(self, kind: Any = None) -> None:
        if kind is None:
            kind = Any
        hint = kind if type(kind) is Hint else Hint(kind)
        check_message_type(hint)
        reader = HintReader(BUS)
        converter = reader.converter(hint)
        self._has_decimal = reader.has_decimal()
        self._is_typed = kind is not Any
        self._convert = converter.convert
        self._exact = converter.exact
        self._expects_unknown = False  # the codec has refused the last payload, and a refusal is slow
        self._cls = None
        self._checks = []
        if type(converter) is RecordConverter:
            self._cls = converter.cls
            for name, part in converter.fields.items():
                self._checks.append((name, part.exact, part.cls if part.cls in part.exact else None))

    def decode(self, payload: Payload) -> Any:
        """Raises only DecodeError."""
        try:
            if self._expects_unknown:
                record = unknown_record(bytes(payload))
                if record is not None:
                    return record
                self._expects_unknown = False
            value = decode(payload)
            if not self._is_typed or self._fits_as_it_is(value):
                return value
            has_long_number = self._has_decimal and LONG_NUMBER in bytes(payload)  # the codec has dropped its digits
            if not has_long_number:
                return self._convert(value)
        except Exception:  # the codec chooses classes by their tags, but the annotations decide
            pass
        return self._decode_by_annotations(payload)

    def _fits_as_it_is(self, value: object) -> bool:
        """A quick test for single values, and for records of them."""
        if type(value) is not self._cls:
            return type(value) in self._exact
        for check in self._checks:
            found = type(getattr(value, check[0], None))
            if found is check[2]:  # faster than the lookup in a set
                continue
            exact = check[1]
            if found not in exact:
                return False
        return True

    def _decode_by_annotations(self, payload: Payload) -> Any:
        try:
            if self._is_typed:
                return self._convert(Encoded(bytes(payload)))
            self._expects_unknown = True
            return plain_by_parts(Encoded(bytes(payload)))
        except Misfit as misfit:
            raise DecodeError(0, f"value{misfit}") from None
        except DecodeError:
            raise
        except Exception as error:  # of the program's code, such as a __hash__, or a RecursionError
            raise DecodeError(0, f"its conversion raised {error!r:.300}") from error
