"""The parsers of pydantic and msgspec. A parser goes first, and gets the plain value.

    first attempt    the plain value, with the gateway's Base64 decoded, and aliases for the names of fields
    second attempt   also with the conversions of this package, such as from a member's name or a list to an array

Both attempts end in the parser, so nothing passes that its tags or constraints refuse. Each covers the whole value,
with the classes within it. A library is imported here only if the program has used its names.

*Own code* is the program's code that gets a field before its type is checked: a validator of pydantic, or a converter
of attrs. Own code gets the plain value too. Where the plan decodes Base64, a text stays a text for own code that
decodes hex or Base64 itself.
"""

import base64
import dataclasses
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from importlib.util import find_spec
from typing import Annotated, Any, NamedTuple, get_args

lazy import pydantic

from zmqcluster.native.notes import warn_once
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import has_fields
from zmqcluster.values.converter import Converter, Misfit, Plan
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import opened, plain_copy

BEFORE_THE_CHECK = ("BeforeValidator", "WrapValidator", "PlainValidator", "EncodedBytes", "Json")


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


# --- the program's own code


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
    if isinstance(value, dict | frozendict):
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
    """``run`` calls the validators or the converter of one field."""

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
        annotated: Any = Annotated
        return pydantic.TypeAdapter(annotated[self._parts])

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
