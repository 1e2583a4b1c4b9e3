"""Payloads of a Bus: their decoder without a type, which spares a caller the import of values.py. It is thread-safe."""

import json
from typing import Any

from zmqcluster.core import BaseDecoder
from zmqcluster.errors import DecodeError
from zmqcluster.native.long_payload import Payload
from zmqcluster.values.plain import Content, Encoded, plain_by_parts, unknown_record


def _content_of(payload: Payload | memoryview) -> Content:
    return payload if type(payload) is memoryview else bytes(payload)


class PlainDecoder(BaseDecoder):
    """Decodes any value. A class that this program lacks has its plain form."""

    # --- called by the core: see native/bus/reader.pxi

    def convert(self, value: object, payload: Payload | memoryview) -> Any:
        """Without a type, each value stays as it was decoded."""
        return value

    def decode_unknown(self, payload: Payload | memoryview) -> Any:
        """Return the plain form of a class that this program lacks, or None if the payload has no such class."""
        record = unknown_record(_content_of(payload))
        self.expects_unknown = record is not None
        return record

    def decode_by_annotations(self, payload: Payload | memoryview, enum_values: str | None) -> Any:
        try:
            return self._from_parts(Encoded(_content_of(payload), json.loads(enum_values) if enum_values else {}))
        except DecodeError:
            raise
        except Exception as error:  # of the program's code, such as a __hash__, or a RecursionError
            raise DecodeError(0, f"its conversion raised {error!r:.300}") from error

    def _from_parts(self, encoded: Encoded) -> Any:
        self.expects_unknown = True
        return plain_by_parts(encoded)
