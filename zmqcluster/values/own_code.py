"""The program's code that gets a field before its type is checked: a validator of pydantic, or a converter of attrs.

It gets the plain value. Where the plan decodes Base64, a text stays a text for code that decodes hex or Base64 itself.
"""

import base64
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Annotated, Any

from zmqcluster.values.converter import Converter, Misfit, Plan
from zmqcluster.values.plain import opened, plain_copy

BEFORE_THE_CHECK = ("BeforeValidator", "WrapValidator", "PlainValidator", "EncodedBytes", "Json")


def validators_in(metadata: Sequence[Any]) -> list[Any]:
    """Return the metadata of pydantic that gets a value before its type is checked."""
    return [
        each
        for each in metadata
        if type(each).__name__ in BEFORE_THE_CHECK
        or (hasattr(each, "__get_pydantic_core_schema__") and not type(each).__module__.startswith("pydantic"))
    ]


def _items(value: Any) -> list[Any]:
    """Return the items of a collection, or else the value itself."""
    value = opened(value)
    if isinstance(value, dict):
        value = list(value.values())
    return list(map(opened, value)) if isinstance(value, list | tuple | set | frozenset) else [value]


def _decodings(text: str) -> set[bytes]:
    found = set()
    with suppress(ValueError):
        found.add(bytes.fromhex(text.removeprefix("0x")))
    with suppress(ValueError):
        found.add(base64.b64decode(text))
    return found


class OwnCode:
    def __init__(self, run: Callable[[Any], Any]) -> None:
        self.run = run

    def prepare(self, converter: Converter, value: Any, plan: Plan) -> Any:
        """Return the input of this code. ``converter`` is that of the annotated type."""
        found = converter.part(value, "", None, plan.guarded())
        if any(isinstance(each, bytes | bytearray) for each in _items(found)) and self._decodes(value):
            return plain_copy(value)
        return found

    def _decodes(self, value: Any) -> bool:
        """Only a trial can tell, because most texts in hex are also Base64."""
        texts = [each for each in _items(value) if type(each) is str]
        if not texts:
            return False
        try:
            made = {bytes(each) for each in _items(self.run(plain_copy(value))) if isinstance(each, bytes | bytearray)}
        except Exception:  # it does not take these texts
            return False
        return all(made & _decodings(text) for text in texts)


class Validators(OwnCode):
    """``metadata`` is that of pydantic for a value of the type ``annotation``."""

    def __init__(self, annotation: Any, metadata: list[Any]) -> None:
        super().__init__(lambda value: self._adapter.validate_python(value))
        self._parts = (annotation, *metadata)
        self._encoder = next((each.encoder for each in metadata if type(each).__name__ == "EncodedBytes"), None)

    @cached_property
    def _adapter(self) -> Any:
        return sys.modules["pydantic"].TypeAdapter(Annotated[self._parts])

    def prepare(self, converter: Converter, value: Any, plan: Plan) -> Any:
        if self._encoder is None:
            return super().prepare(converter, value, plan)
        found = converter.part(value, "", None, plan.guarded()._replace(decodes_bytes=False))
        if type(found) is not bytes:
            return found
        # For ``Base64Bytes``, msgpack has the content itself, whereas ``model_dump()`` has its Base64.
        if _is_encoded(self._encoder, found.replace(b"\n", b"")):
            raise Misfit(" is ambiguous: these bytes may be the content or its encoding. Send the encoding as a str")
        return self._encoder.encode(found)


def _is_encoded(encoder: Any, content: bytes) -> bool:
    try:
        return bool(content) and encoder.encode(encoder.decode(content)).replace(b"\n", b"") == content
    except ValueError:
        return False
