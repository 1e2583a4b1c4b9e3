"""Values of a Bus: the decoder of a subscriber or a server. All of it is thread-safe, and needs no node."""

from typing import Any

from zmqcluster.bus.payloads import PlainDecoder
from zmqcluster.core import Scheduler
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import encode_declaring
from zmqcluster.native.json_number import NUMBER_TAG
from zmqcluster.native.long_payload import Payload
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.values.converter import Misfit
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import Encoded
from zmqcluster.values.reader import HintReader, check_message_type
from zmqcluster.values.rules import BUS, GATEWAY_JSON, Rules

LONG_NUMBER = NUMBER_TAG.encode()


def encode_value(value: object) -> bytes:
    """Return the payload for ``value``, whose classes need no declaration. Raises EncodeError."""
    return encode_declaring(value)


class Decoder(PlainDecoder):
    """Declares the classes of ``kind``, an annotation or a Hint, and decodes payloads as such values.

    Without ``kind``, a class that this program lacks has its plain form. ``copy`` is that of ``Bus.subscribe``.

    Raises:
        ConfigError: ``kind`` is no type, or none that can be sent.
    """

    def __init__(self, kind: Any = None, rules: Rules = BUS, *, copy: bool = True) -> None:
        self.makes_views = not copy
        self._is_typed = kind is not None and kind is not Any
        if not self._is_typed:
            super().__init__(None)
            return
        hint = kind if isinstance(kind, Hint) else Hint(kind)
        check_message_type(hint, rules)
        reader = HintReader(rules._replace(has_writable_arrays=copy))
        converter = reader.converter(hint)
        self._has_decimal = reader.has_decimal()
        self._convert = converter.convert
        super().__init__(converter.type_check({}))
        if not rules.decodes_bytes_for_parsers and reader.has_bytes():
            self._of_base64 = Decoder(hint, GATEWAY_JSON._replace(is_of_service=rules.is_of_service), copy=copy)
            self.for_sender = self._for_sender

    # --- called by the core: see native/bus/reader.pxi

    def _for_sender(self, scheduler: Scheduler, sender: str) -> Decoder:
        driver = scheduler.node_local.get(BROADCAST_DRIVER)
        return self._of_base64 if driver is not None and sender in driver.base64_senders.names else self

    def convert(self, value: object, payload: Payload | memoryview) -> Any:
        """After any exception, the payload is decoded by the annotations."""
        if self._has_decimal and LONG_NUMBER in bytes(payload):
            raise ValueError("the codec has dropped the digits of a long number")
        return self._convert(value)

    def _from_parts(self, encoded: Encoded) -> Any:
        if not self._is_typed:
            return super()._from_parts(encoded)
        try:
            return self._convert(encoded)
        except Misfit as misfit:
            raise DecodeError(0, f"value{misfit}") from None
