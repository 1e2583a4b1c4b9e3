"""Shape of a class with ``message(cls, encode=, decode=)``: its only part is what ``encode`` returns."""

from collections.abc import Callable, Sequence
from typing import Any

from zmqcluster.errors import EncodeError
from zmqcluster.native.shapes.shape import FieldError, Shape

ENCODED = "$encoded"  # the name of the part, which no field can have


def hook_advice(cls: type[Any]) -> str:
    return f"register it with zc.message({cls.__name__}, encode=..., decode=...)"


class CustomShape(Shape):
    is_newer = True

    def __init__(self, cls: type[Any], encode: Callable[[Any], object], decode: Callable[[Any], object]) -> None:
        super().__init__(cls, (ENCODED,))
        self._encode = encode
        self._decode = decode

    def values(self, value: Any) -> Sequence[object]:
        function = f"the encode function of {self.cls.__qualname__}"
        try:
            encoded = self._encode(value)
        except Exception as error:
            raise EncodeError("message", f"{function} raised {error!r:.300}") from error
        if type(encoded) is self.cls:
            raise EncodeError("message", f"{function} must return another type, such as bytes")
        return (encoded,)

    def missing(self, name: str) -> FieldError:
        return FieldError(f"{self.cls.__qualname__} has a decode function, but this value was encoded by its fields")

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        function = f"the decode function of {self.cls.__qualname__}"
        try:
            value = self._decode(fields[ENCODED])
        except Exception as error:
            raise FieldError(f"{function} raised {type(error).__name__}") from error
        if not isinstance(value, self.cls):
            raise FieldError(f"{function} returned a {type(value).__name__}")
        return value
