"""The parsers of pydantic and msgspec. A parser goes first, and gets the plain value.

    first attempt    the plain value, with Base64 decoded and the names of fields replaced by their aliases
    second attempt   also with the conversions of this package, such as from a member's name or a list to an array

Both attempts end in the parser, so nothing passes that its tags or constraints refuse. Each covers the whole value,
with the classes within it. A library is imported here only if the program has used its names.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from importlib.util import find_spec
from typing import Any, NamedTuple

from zmqcluster.native.notes import warn_once
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_fields import has_fields
from zmqcluster.values.converter import Converter, Plan
from zmqcluster.values.hint import Hint

__all__ = [
    "AnnotatedConverter",
    "Parser",
    "has_own_code",
    "library_of",
    "msgspec_parser",
    "pydantic_fields",
    "pydantic_parser",
]


class Parser(NamedTuple):
    parse: Callable[[Any], Any]
    knows: Callable[[type], bool]  # whether it can make a record of this class

    def run(self, converter: Converter, value: Any) -> Any:
        """Return what the library makes of ``value``. Raises Misfit with the cause of the second attempt."""
        prepared = converter.prepare(value, Plan(self.knows, converter.rules.names_members_first, converts=False))
        with suppress(Exception):  # the second attempt raises what remains of it
            return self.parse(prepared)
        return converter.made(self.parse, converter.prepare(value, Plan(self.knows, True, converts=True)))


def pydantic_fields(cls: type[Any]) -> dict[str, Any] | None:
    """Return the fields of a model or a dataclass of pydantic; None for any other class."""
    if is_model(cls):
        return dict(cls.model_fields)
    module = sys.modules.get("pydantic.dataclasses")
    if module is not None and module.is_pydantic_dataclass(cls):
        return dict(cls.__pydantic_fields__)
    return None


def pydantic_parser(annotation: Any, *, is_strict: bool = False) -> Parser | None:
    """Return None if pydantic cannot read the annotation."""
    import pydantic

    def knows(cls: type) -> bool:
        is_dataclass = dataclasses.is_dataclass(cls) and not is_strict  # in strict mode it takes only an instance
        return is_model(cls) or is_dataclass or issubclass(cls, tuple)

    if isinstance(annotation, type) and is_model(annotation):
        return Parser(getattr(annotation, "model_validate"), knows)  # noqa: B009 (mypy does not know the class)
    if is_strict:
        return Parser(lambda fields: annotation(**fields), knows)
    for config in (None, pydantic.ConfigDict(arbitrary_types_allowed=True)):
        with suppress(pydantic.PydanticUserError, NameError, ImportError):  # EmailStr needs a further package
            adapter = pydantic.TypeAdapter(annotation, config=config)
            if adapter.pydantic_complete if hasattr(adapter, "pydantic_complete") else True:
                return Parser(adapter.validate_python, knows)
    return None


def msgspec_parser(annotation: Any) -> Parser | None:
    """Return None if msgspec cannot read the annotation, as with a union of two dataclasses."""
    msgspec = sys.modules["msgspec"]
    try:
        msgspec.msgpack.Decoder(annotation)
    except (TypeError, NameError):
        return None
    return Parser(partial(msgspec.convert, type=annotation), has_fields)


def library_of(metadata: Sequence[Any]) -> str | None:
    """Return the library whose constraints or validators are among the metadata of ``Annotated``."""
    for each in metadata:
        package = type(each).__module__.partition(".")[0]
        if package == "msgspec":
            return package
        is_constraint = package == "annotated_types" and find_spec("pydantic") is not None
        if package == "pydantic" or is_constraint or hasattr(each, "__get_pydantic_core_schema__"):
            return "pydantic"
    return None


def has_own_code(metadata: Sequence[Any]) -> bool:
    """Whether code among the metadata of pydantic gets a value before its type is checked."""
    for each in metadata:
        if type(each).__name__ in ("BeforeValidator", "WrapValidator", "PlainValidator", "EncodedBytes", "Json"):
            return True
        if hasattr(each, "__get_pydantic_core_schema__") and not type(each).__module__.startswith("pydantic"):
            return True
    return False


class AnnotatedConverter(Converter):
    """``Annotated`` with the metadata of a library, around the converter of the bare type."""

    def __init__(self, inner: Converter, hint: Hint) -> None:
        super().__init__(inner.cls, inner.rules)
        self._inner = inner
        self._hint = hint

    @cached_property
    def _parser(self) -> Parser | None:
        annotation = self._hint.evaluated()
        library = library_of(annotation.__metadata__)
        parser = msgspec_parser(annotation) if library == "msgspec" else pydantic_parser(annotation)
        if parser is None:
            warn_once(f"{library} cannot read {annotation!r:.200}, so only its type is checked")
        return parser

    def convert(self, value: Any) -> Any:
        if self._parser is None:
            return self._inner.convert(value)
        return self._parser.run(self, value)

    def prepare(self, value: Any, plan: Plan) -> Any:
        if has_own_code(self._hint.metadata()):
            plan = plan.guarded(decodes_bytes=False)
        return self._inner.part(value, "", None, plan)

    def has_parts(self, outer: Any) -> bool:
        return self._inner.has_parts(outer)

    def distance(self, outer: Any) -> int | None:
        return self._inner.distance(outer)
