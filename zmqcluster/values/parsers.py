"""The parsers of pydantic and msgspec. A parser goes first, and gets the plain value.

    first attempt    the plain value, with the gateway's Base64 decoded, and aliases for the names of fields
    second attempt   also with the conversions of this package, such as from a member's name or a list to an array

Both attempts end in the parser, so nothing passes that its tags or constraints refuse. Each covers the whole value,
with the classes within it. A library is imported here only if the program has used its names.
"""

import dataclasses
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from importlib.util import find_spec
from typing import Any, NamedTuple, get_args

from zmqcluster.native.notes import warn_once
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_fields import has_fields
from zmqcluster.values.converter import Converter, Plan
from zmqcluster.values.hint import Hint
from zmqcluster.values.own_code import Validators, validators_in


class Parser(NamedTuple):
    parse: Callable[[Any], Any]
    knows: Callable[[type], bool]  # whether it can make a record of this class
    skips_other_code: bool = False  # it fills in the classes of other libraries, without their validators or converters

    def run(self, converter: Converter, value: Any) -> Any:
        """Return what the library makes of ``value``. Raises Misfit with the cause of the second attempt."""
        rules = converter.rules
        decodes_bytes = rules.decodes_bytes_for_parsers
        plan = Plan(self.knows, rules.names_members_first, converts=False, decodes_bytes=decodes_bytes)
        if self.skips_other_code:
            plan = plan._replace(made_by_others={})
        prepared = converter.prepare(value, plan)
        with suppress(Exception):  # the second attempt raises what remains of it
            return self.parse(prepared)
        return converter.made(self.parse, converter.prepare(value, plan._replace(names_members=True, converts=True)))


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
    return Parser(partial(msgspec.convert, type=annotation), has_fields, skips_other_code=True)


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

    @cached_property
    def _validators(self) -> Validators | None:
        metadata = validators_in(self._hint.metadata())
        return Validators(get_args(self._hint.evaluated())[0], metadata) if metadata else None

    def convert(self, value: Any) -> Any:
        if self._parser is None:
            return self._inner.convert(value)
        return self._parser.run(self, value)

    def prepare(self, value: Any, plan: Plan) -> Any:
        if plan.made_by_others is not None and library_of(self._hint.metadata()) == "pydantic":
            return self.convert_once(value, plan.made_by_others)
        if self._validators is not None:
            return self._validators.prepare(self._inner, value, plan)
        return self._inner.part(value, "", None, plan)

    def has_parts(self, outer: Any) -> bool:
        return self._inner.has_parts(outer)

    def distance(self, outer: Any) -> int | None:
        return self._inner.distance(outer)
