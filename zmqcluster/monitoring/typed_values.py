"""Conversion of JSON to the type of an annotation, such as ``["19.99"]`` to a ``tuple[Decimal, ...]``.

Rules: a value that fits its annotation stays as it is, also in a union. Each value is accepted as the commands print
it. A dataclass or a model is made by its class, and so is validated. Anything else is refused. A value whose
type is not defined at run time may fit it, so it stays as it is, with a remark.
"""

from __future__ import annotations

import json
import sys
from collections import Counter, abc, defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any, Literal, NamedTuple, Self, Union

from zmqcluster.monitoring.hint import Hint, Undefined
from zmqcluster.monitoring.masking import MASK
from zmqcluster.monitoring.readable_state import CLASS
from zmqcluster.monitoring.text_values import FORMS, from_repr, from_text
from zmqcluster.native.annotations import Scope, annotations_of, scope_of
from zmqcluster.native.declarations import find_by_tag
from zmqcluster.native.message_types import MessageType
from zmqcluster.native.shapes.library_shape import FACTORIES, library_shape
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_fields import construct, has_fields, record_fields

__all__ = [
    "Misfit",
    "Number",
    "Place",
    "alias_of",
    "converted",
    "field_hints",
    "first_that_fits",
    "parse_json",
    "required_keys",
]

# A text is tried as these after the other members of a union: "5" is how a Decimal is printed, and a date has no time.
TRIED_LAST = (datetime, int, float, bool)


class Misfit(Exception):
    """A value does not fit its annotation. The text begins with its path, such as ``lines[0].price``."""


class Number(float):
    """A number of JSON with a fraction or an exponent. It keeps its ``text``, because 1.10 may be a Decimal."""

    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number


class Place(NamedTuple):
    """Where a value stands in an argument. If ``is_strict``, a value that needs a conversion is refused."""

    path: str
    remark: Callable[[str], object]  # tells the person who has typed the argument
    is_strict: bool = False

    def at(self, step: str) -> Place:
        return self._replace(path=self.path + step)

    def misfit(self, wanted: str, value: object) -> Misfit:
        text = json.dumps(value, default=str, ensure_ascii=False, skipkeys=True)
        return Misfit(f"{self.path} takes {wanted}, not {text:.80}")


def parse_json(text: str) -> Any:
    """Return ``text`` as JSON for ``converted``, or unchanged if it is not JSON."""
    try:
        return json.loads(text, parse_float=Number, parse_constant=Number)
    except (ValueError, RecursionError):
        return text


def converted(value: Any, hint: Hint, place: Place) -> Any:
    """Return a value of JSON with the type of ``hint``. Raises Misfit."""
    try:
        return _convert(value, hint, place)
    except RecursionError:
        raise Misfit(f"{place.path} is nested too deeply") from None


def first_that_fits(readings: Iterable[Any], convert: Callable[[Any], Any]) -> Any:
    """Return the first of ``readings`` that can be converted. Raises the Misfit of the first one."""
    problems = []
    for reading in readings:
        try:
            return convert(reading)
        except Misfit as problem:
            problems.append(problem)
    raise problems[0]


def _plain(value: Any) -> Any:
    if type(value) is list:
        return [_plain(each) for each in value]
    if type(value) is dict:
        return {key: _plain(each) for key, each in value.items()}
    return float(value) if type(value) is Number else value


def _convert(value: Any, hint: Hint, place: Place) -> Any:
    cls, arguments = hint.split()
    if cls is Union:
        return _union(value, arguments, place)
    if cls is Literal:
        choices = [each.annotation for each in arguments]
        return _choice(value, [(each, each) for each in choices], ", ".join(map(repr, choices)), place)
    if cls is Any or not isinstance(cls, type):
        return _plain(value)
    if issubclass(cls, Undefined):
        return _unchecked(value, cls, place)
    if cls is type(None):
        return _instance(value, cls, "null", place)
    if hasattr(cls, "__required_keys__"):
        return _typed_dict(value, cls, arguments, place)
    is_record = has_fields(cls) or is_model(cls) or (issubclass(cls, tuple) and hasattr(cls, "_fields"))
    is_library_class = library_shape(cls) is not None or cls.__module__.startswith("pydantic")
    if issubclass(cls, Enum) or is_record or is_library_class:
        is_real_for_complex = cls is complex and type(value) in (int, float, Number)
        if is_real_for_complex:
            return _plain(value)
        if place.is_strict:
            raise place.misfit(f"a {cls.__name__}", value)
        if issubclass(cls, Enum):
            return _member(value, cls, place)
        return (_record if is_record else _library_value)(value, cls, arguments, place)
    if (base := next((each for each in cls.__mro__ if each in FORMS), None)) is not None:
        return _scalar(value, base, place)
    if issubclass(cls, abc.Mapping) and issubclass(dict, cls):
        return _dict(value, arguments, place)
    if cls in (list, tuple, set, frozenset) or (cls.__module__ == abc.__name__ and issubclass(cls, abc.Iterable)):
        return _collection(value, cls, arguments, place)
    if isinstance(value, dict) and (subclass := _named_class(value, cls)) is not None and cls is not object:
        return _convert(value, Hint(subclass), place)
    return _instance(value, cls, f"a {cls.__name__}, which has no form in JSON", place)


def _unchecked(value: Any, cls: type[Undefined], place: Place) -> Any:
    if place.is_strict:
        raise place.misfit(f"a {cls.__name__}", value)
    plain = _plain(value)
    place.remark(
        f"{place.path} is passed as {type(plain).__name__}, and not converted or checked: its type {cls.__name__} "
        "is not defined at run time. Import it outside of TYPE_CHECKING"
    )
    return plain


def _instance(value: Any, cls: type[Any], wanted: str, place: Place) -> Any:
    with suppress(TypeError):  # of a protocol that cannot be checked
        if not isinstance(value, cls):
            raise place.misfit(wanted, value)
    return _plain(value)


def _union(value: Any, members: list[Hint], place: Place) -> Any:
    for member in members:
        with suppress(Misfit):
            return _convert(value, member, place._replace(is_strict=True))
    found: list[Any] = []
    problems: list[str] = []
    for member in sorted(members, key=_rank):
        if found and _is_undefined(member):
            break
        try:
            found.append(_convert(value, member, place))
        except Misfit as problem:
            problems.append(str(problem))
    if not found:
        raise Misfit("; or ".join(problems))
    classes = sorted({type(each).__name__ for each in found})
    if isinstance(value, dict) and CLASS not in value and len(classes) > 1:
        raise Misfit(f'{place.path} may be {" or ".join(classes)}: name its class, as in {{"{CLASS}": "{classes[0]}"}}')
    return found[0]


def _rank(member: Hint) -> tuple[bool, ...]:
    """Return the sort key for the order in which the members of a union are tried."""
    cls, _ = member.split()
    return _is_undefined(member), cls in TRIED_LAST, cls is float


def _is_undefined(hint: Hint) -> bool:
    cls, _ = hint.split()
    return isinstance(cls, type) and issubclass(cls, Undefined)


def _scalar(value: Any, cls: type[Any], place: Place) -> Any:
    if type(value) is cls or (cls is float and type(value) in (int, Number)):
        return _plain(value)
    is_number = cls is Decimal and type(value) in (int, Number)
    if not place.is_strict and (is_number or isinstance(value, str)):
        with suppress(ValueError):
            return from_text(cls, value.text if type(value) is Number else str(value))
    raise place.misfit(FORMS[cls].example, value)


def _member(value: Any, cls: type[Enum], place: Place) -> Any:
    """A name comes before a value, because members are printed by name."""
    if isinstance(value, str) and value in cls.__members__:
        return cls.__members__[value]
    if type(value) in (str, int) and (flags := MessageType("", cls, None).flags_of(str(value))) is not None:
        return flags
    return _choice(value, [(each.value, each) for each in cls], ", ".join(cls.__members__), place)


def _choice(value: Any, choices: list[tuple[Any, Any]], names: str, place: Place) -> Any:
    """Return the second of the pair whose first is ``value``, preferably without a conversion."""
    for attempt in (place._replace(is_strict=True), place):
        for written, result in choices:
            with suppress(Misfit):
                if _convert(value, Hint(type(written)), attempt) == written:
                    return result
    raise place.misfit(f"one of {names:.300}", value)


# --- containers


def _collection(value: Any, cls: type[Any], arguments: list[Hint], place: Place) -> Any:
    made = next((each for each in (list, tuple, set, frozenset) if issubclass(each, cls)), None)
    item = arguments[0] if arguments else Hint(Any)
    is_plain_text = isinstance(value, str) and not value.startswith("[")  # and no list that is wrong or mistyped
    if (is_plain_text or isinstance(value, dict)) and isinstance(value, cls):  # both are a Collection[str]
        with suppress(Misfit):
            _convert("", item, place._replace(is_strict=True))
            return _plain(value)
    if isinstance(value, str) and made is not list:
        with suppress(ValueError):
            value = from_repr(value)
    if made is None or not isinstance(value, list | tuple | set | frozenset) or (place.is_strict and made is not list):
        raise place.misfit("a JSON list", value)
    is_fixed = cls is tuple and arguments and arguments[-1].annotation is not ...
    hints = arguments if is_fixed else [item] * len(value)
    if len(hints) != len(value):
        raise place.misfit(f"a JSON list of {len(hints)}", value)
    items = [_convert(each, hints[index], place.at(f"[{index}]")) for index, each in enumerate(value)]
    return _made(partial(made, items), place)


def _dict(value: Any, arguments: list[Hint], place: Place) -> dict[Any, Any]:
    if not isinstance(value, dict):
        raise place.misfit("a JSON object", value)
    key_hint, item_hint, *_ = *arguments, Hint(Any), Hint(Any)
    convert_key = partial(_convert, hint=key_hint, place=place._replace(path=f"a key of {place.path}"))
    pairs = []
    for text, item in value.items():
        key = first_that_fits([text, parse_json(text)] if isinstance(text, str) else [text], convert_key)
        pairs.append((key, _convert(item, item_hint, place.at(f"[{text!r}]"))))
    found: dict[Any, Any] = _made(partial(dict, pairs), place)
    if len(found) < len(pairs):
        raise place.misfit("each key once", value)
    return found


def _typed_dict(value: Any, cls: type[Any], arguments: list[Hint], place: Place) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise place.misfit("a JSON object", value)
    hints = field_hints(cls, arguments)
    missing = required_keys(cls, hints) - value.keys()
    if missing:
        raise Misfit(f"{place.path}.{min(missing)} is missing")
    return {name: _convert(part, hints.get(name, Hint(Any)), place.at(f".{name}")) for name, part in value.items()}


def required_keys(cls: type[Any], hints: dict[str, Hint]) -> set[str]:
    """Return those of a TypedDict. Python overlooks ``NotRequired`` in an annotation that is text."""
    return {name for name in cls.__required_keys__ if "NotRequired[" not in str(hints[name].annotation)}


# --- classes


def _record(value: Any, cls: type[Any], arguments: list[Hint], place: Place) -> Any:
    """Return a dataclass, a model or a NamedTuple."""
    if isinstance(value, dict) and CLASS in value:
        if (named := _named_class(value, cls)) is None:
            raise place.misfit(f"a {cls.__name__}", value)
        cls = named
    elif getattr(cls, "__pydantic_root_model__", False):
        value = {"root": value}
    elif issubclass(cls, tuple) and isinstance(value, list) and len(value) <= len(field_hints(cls, arguments)):
        value = dict(zip(field_hints(cls, arguments), value, strict=False))
    if not isinstance(value, dict):
        raise place.misfit(f"a JSON object with the fields of {cls.__name__}", value)
    given = {name: part for name, part in value.items() if name != CLASS}
    if is_model(cls):
        return _model(given, cls, place)
    hints = {each.name: Hint(each.type or Any) for each in record_fields(cls)} | field_hints(cls, arguments)
    if unknown := given.keys() - hints.keys():
        raise Misfit(f"{place.path}: {cls.__name__} has no field {min(unknown)!r}")
    fields = {name: _convert(part, hints[name], place.at(f".{name}")) for name, part in given.items()}
    return _made(partial(construct, cls, fields), place)


def _named_class(value: dict[str, Any], base: type[Any]) -> type[Any] | None:
    """Return the class that an object names by its tag, if that is ``base`` or a subclass; ``base`` also by name."""
    tag = value.get(CLASS)
    if tag == base.__name__:
        return base
    found = find_by_tag(tag) if isinstance(tag, str) else None
    return found.cls if found is not None and base in found.cls.__mro__ else None


def field_hints(cls: type[Any], arguments: list[Hint], local: Scope | None = None) -> dict[str, Hint]:
    """Return the fields of a class and of its bases. ``arguments`` are the values of its type variables."""
    scope = scope_of(cls, {**(local or {}), cls.__name__: cls})
    variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    generic_bases = dict(Hint(each, scope, variables).split() for each in vars(cls).get("__orig_bases__", ()))
    hints: dict[str, Hint] = {}
    for base in reversed(cls.__bases__):
        hints |= field_hints(base, generic_bases.get(base, []), local)
    annotations = dict.fromkeys(vars(cls).get("_fields", ()), Any) | annotations_of(cls)
    return hints | {name: Hint(annotation, scope, variables) for name, annotation in annotations.items()}


def _model(given: dict[str, Any], cls: type[Any], place: Place) -> Any:
    """Fields are printed by their names in Python, and pydantic takes them by their aliases."""
    aliases = {name: alias_of(name, field, cls) for name, field in cls.model_fields.items()}
    names = {alias: name for name, alias in aliases.items()} | {name: name for name in aliases}
    takes_unknown = cls.model_config.get("extra") == "allow"
    fields = {}
    for written, part in given.items():
        if written not in names and not takes_unknown:  # pydantic would ignore a misspelt field
            raise Misfit(f"{place.path}: {cls.__name__} has no field {written!r}")
        name = names.get(written, written)
        hint = Hint(cls.model_fields[name].annotation if written in names else Any, scope_of(cls, {}))
        try:
            fields[aliases.get(name, name)] = _convert(part, hint, place.at(f".{name}"))
        except Misfit:
            if not _has_own_parser(cls, name):
                raise
            fields[aliases[name]] = _plain(part)
    return _made(partial(cls.model_validate, fields.get("root") if cls.__pydantic_root_model__ else fields), place)


def alias_of(name: str, field: Any, cls: type[Any]) -> str:
    """Return the key under which a model takes a field."""
    choices = getattr(field.validation_alias, "choices", [field.validation_alias])
    takes_aliases = cls.model_config.get("validate_by_alias", True)
    return next((each for each in choices if takes_aliases and isinstance(each, str)), name)


def _has_own_parser(cls: type[Any], name: str) -> bool:
    """Whether the model has code that may accept other forms of this field than those of its type."""
    decorators, field = cls.__pydantic_decorators__, cls.model_fields[name]
    of_field = [each for each in decorators.field_validators.values() if {name, "*"} & {*each.info.fields}]
    is_before = any(each.info.mode != "after" for each in (*of_field, *decorators.model_validators.values()))
    has_schema = hasattr(field.annotation, "__get_pydantic_core_schema__") and not is_model(field.annotation)
    is_custom = has_schema and not field.annotation.__module__.startswith("pydantic")
    return is_before or is_custom or any(hasattr(each, "func") for each in field.metadata)


def _library_value(value: Any, cls: type[Any], arguments: list[Hint], place: Place) -> Any:
    """Return a value such as a deque, a path or a URL, from its printed parts or from what its class is called with."""
    shape = library_shape(cls)
    is_container = shape is not None and "items" in shape.names
    if shape is not None and isinstance(value, dict) and value.keys() == {CLASS, *shape.names}:
        parts = _plain(value)
        if is_container:
            parts["items"] = _items(value["items"], cls, arguments, place)
        elif cls is bytearray:
            parts["bytes"] = _scalar(value["bytes"], bytes, place)
        return _made(partial(shape.assemble, parts, {}, False), place)
    if shape is not None and is_container:
        parts = {**dict.fromkeys(shape.names), "items": _items(value, cls, arguments, place)}
        if cls is defaultdict and arguments and (factory := arguments[-1].split()[0]) in FACTORIES.values():
            parts["factory"] = next(name for name, each in FACTORIES.items() if each is factory)
        return _made(partial(shape.assemble, parts, {}, False), place)
    if cls.__module__.startswith("pydantic"):
        if value == MASK:
            raise place.misfit("the secret itself", value)
        return _made(lambda: sys.modules["pydantic"].TypeAdapter(cls).validate_python(_plain(value)), place)
    content = _scalar(value, bytes if cls is bytearray else str, place)
    return _made(lambda: cls(content), place)


def _items(value: Any, cls: type[Any], arguments: list[Hint], place: Place) -> Any:
    if not issubclass(cls, dict):
        return _collection(value, list, arguments, place)
    return _dict(value, [*arguments, Hint(int)] if cls is Counter and arguments else arguments, place)


def _made(make: Callable[[], Any], place: Place) -> Any:
    try:
        return make()
    except Exception as error:  # the class validates its values
        raise Misfit(f"{place.path}: {type(error).__name__}: {error}") from None
