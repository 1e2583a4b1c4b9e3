"""Converters: each checks received values against one annotation, and converts those that have another form.

Annotations are read once, when the converter is made. A converter takes a decoded value or an Undecoded, and returns a
decoded value that fits as the same object. Single values are converted as by monitoring/typed_values.py, except that
a text is never a number.
"""

from __future__ import annotations

import sys
from collections import abc, deque
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from functools import partial
from itertools import groupby
from operator import is_
from types import GenericAlias, UnionType
from typing import Any, Literal, Protocol, Union, cast

from zmqcluster.bus.plain_values import SentMember, SentObject, opened, plain
from zmqcluster.constants import DEPTH_MAX
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.monitoring.hint import Hint, Undefined
from zmqcluster.monitoring.typed_values import Misfit, Number, Place, alias_of, converted, field_hints, required_keys
from zmqcluster.native.annotations import local_names, scope_of
from zmqcluster.native.declarations import declare_received
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.message_types import MESSAGE_TYPES, MESSAGE_TYPES_BY_TAG, STR_TYPES, can_register
from zmqcluster.native.notes import warn_once
from zmqcluster.native.shapes.custom_shape import CustomShape, hook_advice
from zmqcluster.native.shapes.library_shape import COLLECTIONS, LibraryShape
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_fields import construct, init_name, record_fields
from zmqcluster.native.shapes.shape import MISSING, FieldError

__all__ = ["Mismatch", "converter_for"]

SEQUENCES = (list, tuple, set, frozenset, deque)
NONE = type(None)
PLACE = Place("", warn_once)
SENDABLE_PACKAGES = ("builtins", "typing", "collections", "numbers", "numpy", "pydantic", "zmqcluster")


class Mismatch(Exception):
    """A value does not fit. The text follows the name of the value, as in ``.lines[0] must be int, not str``."""


def _wrong_type(wanted: str, value: object) -> Mismatch:
    if isinstance(value, SentObject | SentMember):
        return Mismatch(f" must be {wanted}, not {value.tag!r:.100}")
    return Mismatch(f" must be {wanted}, not {type(value).__name__}")


def _refused(cls: type[Any], error: Exception) -> Mismatch:
    if isinstance(error, FieldError):
        return Mismatch(f": {error}")
    return Mismatch(f" is refused by {cls.__name__}: {type(error).__name__}: {str(error)!r:.500}")


def _bare_name(name: str) -> str:
    """Return ``Page`` for ``shop.models:Outer.Page[int]``."""
    return name.partition("[")[0].rpartition(":")[2].rpartition(".")[2]


def _class_name(tag: str) -> str | None:
    """Return the bare name of the class with ``tag``; None for a chosen tag that this program does not know."""
    if tag in MESSAGE_TYPES_BY_TAG:
        return _bare_name(MESSAGE_TYPES_BY_TAG[tag].cls.__name__)
    if ":" in tag:
        return _bare_name(tag)
    return None


class Converter:
    """Base of converters, and that of ``Any``."""

    exact: frozenset[type] = frozenset((NONE, bool, int, float, str, bytes))  # all values of these types fit

    def __init__(self, cls: Any = object) -> None:
        self.cls = cls

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        """Make the converters of the parts. They may refer to this one."""

    def convert(self, value: Any) -> Any:
        """Raises Mismatch, or DecodeError for an Undecoded."""
        return plain(value)

    def exact_class(self) -> Any:
        """Return the class of the annotation if all its values fit, and otherwise None."""
        if self.cls in self.exact:
            return self.cls
        return None

    def part(self, value: Any, step: str, name: object) -> Any:
        """Convert a part of another value. ``step`` is the format of its place in that value."""
        if type(value) in self.exact:
            return value
        try:
            return self.convert(value)
        except Mismatch as mismatch:
            raise Mismatch(f"{step.format(name)}{mismatch}") from None

    def distance(self, value: Any) -> int:
        """Return how badly an opened value matches. A union tries the closest members first."""
        return 0


ANY = Converter()


class SingleConverter(Converter):
    """A class without annotated parts, such as a number, an enum, a path or an array."""

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        promoted = {float: (int, bool), complex: (int, float)}.get(self.cls, ())
        self.exact = frozenset((self.cls, *promoted))

    def convert(self, value: Any) -> Any:
        cls = self.cls
        if issubclass(cls, Enum):
            value = opened(value)
            if type(value) is SentMember and _class_name(value.tag) in (None, cls.__name__):
                value = value.name
        value = plain(value)
        if type(value) in self.exact or isinstance(value, cls):
            return value
        if type(value).__module__ == "numpy" and value.shape == () and type(value.item()) in self.exact:
            return value.item()
        if cls in (bytes, bytearray) and type(value) in (bytes, bytearray):
            return cls(value)
        if cls.__module__ == "numpy" and type(value) in (list, int, float, bool):
            return self._of_numpy(value)
        if cls in ANY.exact or type(value) not in ANY.exact:
            raise _wrong_type(cls.__name__, value)
        if type(value) is float:
            value = Number(repr(value))
        try:
            return converted(value, Hint(cls), PLACE)
        except Misfit as misfit:
            raise Mismatch(str(misfit)) from None

    def _of_numpy(self, value: Any) -> Any:
        numpy = sys.modules["numpy"]
        with suppress(ValueError, TypeError, OverflowError):  # such as for rows of different lengths
            array = numpy.array(value)[()]
            if isinstance(array, self.cls) and not array.dtype.hasobject:
                return array
            is_number = type(value) is int or (type(value) is float and issubclass(self.cls, numpy.inexact))
            if is_number and issubclass(self.cls, numpy.number):
                return self.cls(value)
        raise _wrong_type(self.cls.__name__, value)


class LiteralConverter(Converter):
    exact = frozenset()

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        self.choices = [(each.annotation, reader.converter(Hint(type(each.annotation)))) for each in arguments]

    def convert(self, value: Any) -> Any:
        for choice, converter in self.choices:
            with suppress(Mismatch):
                found = converter.convert(value)
                if found == choice:
                    return found
        raise Mismatch(f" must be one of {[choice for choice, _ in self.choices]}")


class UnionConverter(Converter):
    exact = frozenset()

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        self.members = [reader.converter(each) for each in arguments]
        self.exact = frozenset(cls for member in self.members for cls in member.exact)
        self.records = {member.cls: member for member in self.members if type(member) is RecordConverter}

    def convert(self, value: Any) -> Any:
        if type(value) in self.exact:
            return value
        if type(value) in self.records:
            return self.records[type(value)].convert(value)
        outer = opened(value)

        def rank(member: Converter) -> tuple[bool, int]:
            if type(outer) is SentMember:
                return not isinstance(member.cls, type(Enum)), 0
            if type(outer) is SentObject:
                return type(member) is not RecordConverter, 0
            return member.cls is not type(outer) and type(outer) not in member.exact, member.distance(outer)

        problems = []
        for _, members in groupby(sorted(self.members, key=rank), rank):
            found = []
            for member in members:
                try:
                    found.append(member.convert(value))
                except Mismatch as mismatch:
                    problems.append(f"{mismatch!s:.500}")
            if found:
                return self._choose(value, found)
        # A member that has failed within the value is the one that was meant.
        inner = [problem for problem in problems if problem.startswith((".", "["))]
        raise Mismatch("; or ".join(inner) or "; or".join(problems))

    def _choose(self, value: Any, found: list[Any]) -> Any:
        if any(each is value for each in found):
            return value
        names = {type(each).__name__ for each in found if type(each) in self.records or isinstance(each, Enum)}
        if len(names) > 1:
            raise Mismatch(f" is ambiguous: it may be {' or '.join(sorted(names))}")
        return found[0]


def _opened_collection(value: Any) -> Any:
    """As ``opened``, also for a deque or another class of ``collections``."""
    value = opened(value)
    if type(value) is not SentObject:
        return value
    known = MESSAGE_TYPES_BY_TAG.get(value.tag)
    if known is None or known.shape is None or known.cls not in COLLECTIONS:
        return value
    try:
        return known.shape.by_name({name: opened(part) for name, part in value.parts.items()})
    except Exception as error:
        raise DecodeError(0, known.build_problem(error)) from None


class SequenceConverter(Converter):
    exact = frozenset()

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        self.is_fixed = self.cls is tuple and bool(arguments) and arguments[-1].annotation is not ...
        self.items = [reader.converter(each) for each in arguments] or [ANY]

    def convert(self, value: Any) -> Any:
        outer = _opened_collection(value)
        if not isinstance(outer, SEQUENCES):
            outer = plain(value)  # such as a NamedTuple, or a str for a Sequence
            if not isinstance(outer, self.cls):
                raise _wrong_type(self.cls.__name__, outer)
        has_class = isinstance(outer, self.cls)
        converters = self.items
        if not self.is_fixed:
            if has_class and converters[0].exact.issuperset(map(type, outer)):
                return outer
            converters = converters[:1] * len(outer)
        if len(converters) != len(outer):
            raise Mismatch(f" must have {len(converters)} items, not {len(outer)}")
        items = [converters[index].part(each, "[{}]", index) for index, each in enumerate(outer)]
        if has_class and all(map(is_, items, outer)):
            return outer
        if has_class and type(outer) is deque:
            return deque(items, outer.maxlen)
        made = next(each for each in (type(outer), *SEQUENCES) if each in SEQUENCES and issubclass(each, self.cls))
        try:
            return made(items)
        except Exception as error:
            raise _refused(made, error) from None


class MappingConverter(Converter):
    exact = frozenset()

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        converters = [*map(reader.converter, arguments), ANY, ANY]
        self.key = converters[0]
        self.item = converters[1]

    def convert(self, value: Any) -> Any:
        value = _opened_collection(value)
        if type(value) is SentObject:
            value = value.fields()
        if not isinstance(value, dict):
            raise _wrong_type("dict", value)
        has_class = isinstance(value, self.cls)
        has_exact_keys = self.key.exact.issuperset(map(type, value))
        if has_class and has_exact_keys and self.item.exact.issuperset(map(type, value.values())):
            return value
        keys = [self.key.part(key, " has a key that", None) for key in value]
        items = [self.item.part(item, "[{!r:.80}]", key) for key, item in zip(keys, value.values(), strict=True)]
        if has_class and all(map(is_, keys, value)) and all(map(is_, items, value.values())):
            return value
        if has_class:
            found = value.copy()  # a defaultdict keeps its factory
            found.clear()
        else:
            found = self.cls()
        try:
            found.update(dict(zip(keys, items, strict=True)))
        except Exception as error:
            raise _refused(dict, error) from None
        if len(found) < len(value):
            raise Mismatch(" has keys that are equal after their conversion")
        return found


def _by_name(value: dict[Any, Any]) -> dict[str, Any]:
    found = {}
    for key, part in value.items():
        name = plain(key)
        if not isinstance(name, str):
            raise Mismatch(f" has a key that must be str, not {type(name).__name__}")
        found[name] = part
    return found


class TypedDictConverter(Converter):
    exact = frozenset()

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        hints = field_hints(self.cls, arguments, local_names(self.cls))
        self.fields = {name: reader.converter(hint) for name, hint in hints.items()}
        self.required = required_keys(self.cls, hints)

    def convert(self, value: Any) -> Any:
        value = opened(value)
        if type(value) is SentObject:
            value = value.fields()
        if not isinstance(value, dict):
            raise _wrong_type(self.cls.__name__, value)
        given = _by_name(value)
        if not self.required <= given.keys():
            raise Mismatch(f".{min(self.required - given.keys())} is missing")
        found = {name: self.fields.get(name, ANY).part(part, ".{}", name) for name, part in given.items()}
        if all(map(is_, found.values(), value.values())):
            return value
        return found


class RecordConverter(Converter):
    """A class of the program, with its subclasses. Another program's class of the same name is a copy of it.

    An object is restored without its constructor, as by the codec. A dict goes through the constructor.
    """

    exact = frozenset()

    def read(self, arguments: list[Hint], reader: HintReader) -> None:
        cls = self.cls
        self.shape = getattr(MESSAGE_TYPES.get(cls), "shape", None)  # None for a base class without fields
        self.is_model = is_model(cls)
        self.keeps_fields = self.is_model and cls.model_config.get("use_enum_values", False)
        self.subclasses: dict[type, Converter] = {}
        self.fields = {name: reader.converter(hint) for name, hint in self._hints(arguments).items()}
        self.checks = [(name, converter.exact, converter) for name, converter in self.fields.items()]
        self.names = {name: name for name in self.fields}  # by their keys in a dict
        self.names |= {init_name(field): field.name for field in record_fields(cls)}
        if self.is_model:
            self.names |= {alias_of(name, field, cls): name for name, field in cls.model_fields.items()}
        elif hasattr(cls, "__struct_encode_fields__"):
            self.names |= zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True)

    def _hints(self, arguments: list[Hint]) -> dict[str, Hint]:
        cls = self.cls
        if self.shape is None or isinstance(self.shape, CustomShape):
            return {}
        if self.is_model:
            scope = scope_of(cls, local_names(cls))
            hints = {name: Hint(field.annotation, scope) for name, field in cls.model_fields.items()}
            defaults = {name: field.default for name, field in cls.model_fields.items()}
        else:
            hints = field_hints(cls, arguments, local_names(cls))
            defaults = {field.name: field.default for field in record_fields(cls)}
            defaults |= getattr(cls, "_field_defaults", {})
        found = {}
        for name in (*self.shape.names, *sorted(self.shape.all_names)):
            hint = hints.get(name, Hint(self.shape.annotation(name) or Any))
            if defaults.get(name, MISSING) is None:  # as in ``note: str = None``
                hint = hint._replace(annotation=GenericAlias(cast(type, UnionType), (hint.annotation, None)))
            found[name] = hint
        return found

    def convert(self, value: Any) -> Any:
        if type(value) is not self.cls:
            return self._convert_other(value)
        for name, exact, converter in self.checks:
            part = getattr(value, name, MISSING)
            if type(part) in exact or part is MISSING:
                continue
            if converter.part(part, ".{}", name) is not part and not self.keeps_fields:
                raise Mismatch(f".{name} needs a conversion")  # which the second attempt of values.py makes
        return value

    def distance(self, value: Any) -> int:
        if type(value) is not dict:
            return 0
        return sum(str(plain(key)) not in self.names for key in value)

    def _convert_other(self, value: Any) -> Any:
        if self.cls in type(value).__mro__:
            return self._subclass(type(value)).convert(value)
        outer = _opened_collection(value)
        if type(outer) is SentObject:
            cls = self._class_of(outer)
            if cls is not self.cls:
                return self._subclass(cls).convert(value)
            return self._restore(outer)
        if self.shape is None or isinstance(self.shape, CustomShape):
            raise _wrong_type(self.cls.__name__, outer)
        if getattr(self.cls, "__pydantic_root_model__", False):
            outer = {"root": value}
        elif issubclass(self.cls, tuple) and type(outer) in (list, tuple) and len(outer) <= len(self.fields):
            outer = dict(zip(self.fields, outer, strict=False))
        if not isinstance(outer, dict):
            raise _wrong_type(self.cls.__name__, outer)
        return self._construct(_by_name(outer))

    def _subclass(self, cls: type[Any]) -> Converter:
        if cls not in self.subclasses:
            self.subclasses[cls] = HintReader().converter(Hint(cls))
        return self.subclasses[cls]

    def _class_of(self, sent: SentObject) -> Any:
        known = MESSAGE_TYPES_BY_TAG.get(sent.tag)
        if known is not None and self.cls in known.cls.__mro__:
            return known.cls
        name = _class_name(sent.tag)
        if name is None and self.fields.keys() & sent.parts.keys():
            return self.cls
        classes = [self.cls]
        while classes:
            cls = classes.pop()  # the newest definition first
            if _bare_name(cls.__name__) == name:
                return cls
            classes += type.__subclasses__(cls)
        raise _wrong_type(self.cls.__name__, sent)

    def _restore(self, sent: SentObject) -> Any:
        if self.shape is None:
            raise _wrong_type(f"a subclass of {self.cls.__name__}", sent)
        parts = {name: self.fields.get(name, ANY).part(part, ".{}", name) for name, part in sent.parts.items()}
        try:
            return self.shape.by_name(parts)
        except Exception as error:
            raise _refused(self.cls, error) from None

    def _construct(self, given: dict[str, Any]) -> Any:
        cls = self.cls
        unknown = given.keys() - self.names.keys()
        ignores_unknown = not self.is_model or cls.model_config.get("extra") in (None, "ignore")
        if unknown and len(unknown) == len(given) and ignores_unknown:
            raise Mismatch(f" has none of the fields of {cls.__name__}: {', '.join(self.fields)}")
        if self.is_model:
            make = self._model_maker(given)
        else:
            named = {self.names[key]: part for key, part in given.items() if key not in unknown}
            fields = {name: self.fields[name].part(part, ".{}", name) for name, part in named.items()}
            make = partial(construct, cls, fields)
        try:
            value = make()
        except Exception as error:
            raise _refused(cls, error) from None
        if unknown and ignores_unknown:
            warn_once(f"{cls.__qualname__} lacks these keys of a dict, which are dropped: {sorted(unknown)!r:.200}")
        return value

    def _model_maker(self, given: dict[str, Any]) -> Callable[[], Any]:
        cls = self.cls
        fields = {}
        for key, part in given.items():
            if key not in self.names:
                fields[key] = plain(part)
                continue
            name = self.names[key]
            alias = alias_of(name, cls.model_fields[name], cls)
            try:
                fields[alias] = self.fields[name].convert(part)
            except Mismatch:  # the model decides, because its validators may accept other forms
                fields[alias] = plain(part)
        if cls.__pydantic_root_model__:
            return partial(cls.model_validate, fields["root"])
        return partial(cls.model_validate, fields)


class HintReader:
    """Makes the converters of one annotation, which may contain itself, and declares its classes."""

    def __init__(self) -> None:
        self._of_classes: dict[Any, Converter] = {}  # without arguments
        self._unfinished: list[tuple[object, Converter]] = []

    def converter(self, hint: Hint) -> Converter:
        cls, arguments = hint.split()
        kind = _converter_class(cls)
        if kind is Converter or len(self._unfinished) > DEPTH_MAX:
            return ANY
        if not arguments and cls in self._of_classes:
            return self._of_classes[cls]
        key = (cls, [(each.annotation, [bound.annotation for bound in each.variables.values()]) for each in arguments])
        for other_key, other in self._unfinished:
            if other_key == key:
                return other
        converter = kind(cls)
        if not arguments:
            self._of_classes[cls] = converter
        self._unfinished.append((key, converter))
        converter.read(arguments, self)
        self._unfinished.pop()
        return converter


def _converter_class(cls: Any) -> type[Converter]:
    if cls is Union:
        return UnionConverter
    if cls is Literal:
        return LiteralConverter
    if cls in (Any, object) or not isinstance(cls, type) or issubclass(cls, Undefined):
        return Converter
    declare_received(cls)
    if hasattr(cls, "__required_keys__"):
        return TypedDictConverter
    if cls in (dict, abc.Mapping, abc.MutableMapping) or (cls in COLLECTIONS and cls is not deque):
        return MappingConverter
    is_abstract = cls.__module__ == abc.__name__ and issubclass(cls, abc.Iterable)
    if cls in SEQUENCES or (is_abstract and any(issubclass(each, cls) for each in SEQUENCES)):
        return SequenceConverter
    if cls.__module__ == "enum":  # a base, whose members are those of any enum
        return Converter
    if cls in MESSAGE_TYPES:
        shape = MESSAGE_TYPES[cls].shape
        if shape is None or isinstance(shape, LibraryShape):
            return SingleConverter
        return RecordConverter
    is_stand_in = hasattr(cls, "__get_pydantic_core_schema__")  # such as EmailStr, whose values are str
    if is_stand_in or Protocol in cls.__bases__:
        return Converter
    if cls in STR_TYPES:  # its values arrive as str
        return Converter
    if cls in TO_PAYLOAD or cls.__module__.partition(".")[0] in SENDABLE_PACKAGES:
        return SingleConverter
    return RecordConverter


def converter_for(kind: Any) -> Converter:
    """Return the converter of an annotation. Raises ConfigError if no value could fit it."""
    _check_type(Hint(kind))
    return HintReader().converter(Hint(kind))


def _check_type(hint: Hint) -> None:
    problem = f"a type is a class or an annotation, such as Reading or list[Reading], not {hint.annotation!r:.100}"
    if isinstance(hint.annotation, str):
        raise ConfigError(problem)
    cls, arguments = hint.split()
    if cls is Union:
        for member in arguments:
            _check_type(member)
    elif not isinstance(cls, type):
        if cls is not Literal:
            raise ConfigError(problem)
    elif _converter_class(cls) is RecordConverter and not _can_arrive(cls):
        raise ConfigError(f"values of {cls.__qualname__} cannot be sent: make it a @dataclass, or {hook_advice(cls)}")


def _can_arrive(cls: type[Any]) -> bool:
    return can_register(cls) or cls in MESSAGE_TYPES or any(map(_can_arrive, type.__subclasses__(cls)))
