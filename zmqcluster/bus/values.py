"""Values of a Bus: their payloads, and the decoder of a subscriber. All of it is thread-safe, and needs no node."""

from __future__ import annotations

from functools import partial
from typing import Any

from zmqcluster.core import BaseDecoder, allocate_slot
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import encode_declaring
from zmqcluster.native.json_number import NUMBER_TAG
from zmqcluster.native.long_payload import Payload
from zmqcluster.transport.shared_memory.sharing import PROCESS
from zmqcluster.values.converter import Misfit
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import Encoded, plain_by_parts, unknown_record
from zmqcluster.values.reader import HintReader, check_message_type
from zmqcluster.values.records import RecordConverter
from zmqcluster.values.rules import BUS

__all__ = ["Decoder", "allocate_shared", "encode_value"]

LONG_NUMBER = NUMBER_TAG.encode()

allocate_shared = partial(allocate_slot, PROCESS)  # a long broadcast is written where the subscribers of this host read


def encode_value(value: object) -> bytes:
    """Return the bytes of ``value``, whose classes need no declaration. Raises EncodeError."""
    return encode_declaring(value)


class Decoder(BaseDecoder):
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
        record = None
        fields = {}
        if type(converter) is RecordConverter:
            record = converter.cls
            fields = {name: part.exact for name, part in converter.fields.items()}
        super().__init__(converter.exact if self._is_typed else None, record, fields)

    # --- called by the core: see native/bus/decoder.pxi

    def convert(self, value: object, payload: Payload) -> Any:
        """After any exception, the payload is decoded by the annotations."""
        if self._has_decimal and LONG_NUMBER in bytes(payload):
            raise ValueError("the codec has dropped the digits of a long number")
        return self._convert(value)

    def decode_unknown(self, payload: Payload) -> Any:
        """Return the plain form of a class that this program lacks, or None if the payload has no such class."""
        record = unknown_record(bytes(payload))
        self.expects_unknown = record is not None
        return record

    def decode_by_annotations(self, payload: Payload) -> Any:
        try:
            if self._is_typed:
                return self._convert(Encoded(bytes(payload)))
            self.expects_unknown = True
            return plain_by_parts(Encoded(bytes(payload)))
        except Misfit as misfit:
            raise DecodeError(0, f"value{misfit}") from None
        except DecodeError:
            raise
        except Exception as error:  # of the program's code, such as a __hash__, or a RecursionError
            raise DecodeError(0, f"its conversion raised {error!r:.300}") from error
