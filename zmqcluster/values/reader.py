"""Reads an annotation, which may contain itself, and makes its converter."""

from collections import abc, deque
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Literal, Protocol, Union

from zmqcluster.errors import ConfigError
from zmqcluster.native.declarations import declare_received
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.message_types import MESSAGE_TYPES, STR_TYPES, can_register
from zmqcluster.native.pandas_scalars import is_pandas_scalar
from zmqcluster.native.shapes.library_shape import COLLECTIONS, LibraryShape, hook_advice, library_shape
from zmqcluster.support.constants import DEPTH_MAX
from zmqcluster.values.containers import SEQUENCES, MappingConverter, SequenceConverter, TypedDictConverter
from zmqcluster.values.converter import Converter, Making
from zmqcluster.values.hint import Hint, Undefined
from zmqcluster.values.parsers import AnnotatedConverter, library_of
from zmqcluster.values.record_layout import is_record
from zmqcluster.values.records import RecordConverter
from zmqcluster.values.rules import Rules
from zmqcluster.values.singles import (
    EnumConverter,
    LiteralConverter,
    PandasConverter,
    SingleConverter,
    StandInConverter,
    UndefinedConverter,
)
from zmqcluster.values.text_forms import FORMS
from zmqcluster.values.unions import UnionConverter

STAND_IN_MODULES = ("pydantic.types", "pydantic.networks")
SENDABLE_PACKAGES = ("builtins", "typing", "collections", "numbers", "numpy", "pydantic", "zmqcluster")


class HintReader:
    """Makes the converters of one annotation. By the rules of the Bus, it also declares the classes in it.

    Args:
        remark: is called with each value whose type is not defined at run time, and with the name of that type.
    """

    def __init__(
        self,
        rules: Rules,
        remark: Callable[[Any, str], object] = lambda value, name: None,
        making: Making = Making.BY_PARSERS,
    ) -> None:
        self.remark = remark
        self.making = making
        self._rules = rules
        self._of_classes: dict[Any, Converter] = {}  # without arguments
        self._unfinished: list[tuple[object, Converter]] = []
        self._of_object = False  # the fields of an object were validated when it was made: metadata does not count

    def fresh(self, rules: Rules, making: Making) -> HintReader:
        """Return a reader for what is needed only during a conversion, which may run in any thread."""
        return HintReader(rules, self.remark, making)

    def has_decimal(self) -> bool:
        """Whether an annotation that was read has a class with more digits than a float."""
        return any(cls in (Decimal, timedelta) for cls, _ in self._of_classes)

    def has_bytes(self) -> bool:
        """Whether an annotation that was read has a class that the gateway's JSON writes in Base64."""
        return any(cls in (bytes, bytearray) for cls, _ in self._of_classes)

    def field_converter(self, hint: Hint, *, of_object: bool) -> Converter:
        outer = self._of_object
        self._of_object = of_object
        converter = self.converter(hint)
        self._of_object = outer
        return converter

    def converter(self, hint: Hint) -> Converter:
        hint = hint.unwrapped()
        converter = self._bare_converter(*hint.split())
        if not self._of_object and library_of(hint.metadata()) is not None:
            return AnnotatedConverter(converter, hint)
        return converter

    def _bare_converter(self, cls: Any, arguments: list[Hint]) -> Converter:
        kind = _converter_class(cls, self._rules)
        is_unchecked = kind is Converter or (kind is StandInConverter and self._of_object)
        if is_unchecked or len(self._unfinished) > DEPTH_MAX:
            return Converter(Any, self._rules)
        place = (cls, self._of_object and kind is not RecordConverter)  # a record reads its fields in both ways
        if not arguments and place in self._of_classes:
            return self._of_classes[place]
        bound = [(each.annotation, [value.annotation for value in each.variables.values()]) for each in arguments]
        for key, other in self._unfinished:
            if key == (place, bound):
                return other
        converter = kind(cls, self._rules)
        if not arguments:
            self._of_classes[place] = converter
        self._unfinished.append(((place, bound), converter))
        converter.read(arguments, self)
        self._unfinished.pop()
        return converter


def _converter_class(cls: Any, rules: Rules) -> type[Converter]:
    if cls is Union:
        return UnionConverter
    if cls is Literal:
        return LiteralConverter
    if cls in (Any, object) or not isinstance(cls, type):
        return Converter
    if issubclass(cls, Undefined):
        return UndefinedConverter
    if is_pandas_scalar(cls) and cls not in MESSAGE_TYPES:
        return PandasConverter
    if not rules.is_printed:
        declare_received(cls, is_of_service=rules.is_of_service)
    if hasattr(cls, "__required_keys__"):
        return TypedDictConverter
    if cls in (dict, abc.Mapping, abc.MutableMapping) or (cls in COLLECTIONS and cls is not deque):
        return MappingConverter
    if cls is frozendict and MESSAGE_TYPES[cls].is_declared:  # else the program has given it an encoding
        return MappingConverter
    is_abstract = cls.__module__ == abc.__name__ and issubclass(cls, abc.Iterable)
    if cls in SEQUENCES or (is_abstract and any(issubclass(each, cls) for each in SEQUENCES)):
        return SequenceConverter
    if issubclass(cls, Enum) and cls.__module__ != "enum":
        return EnumConverter
    if rules.is_printed:
        return _class_for_printed(cls)
    return _class_for_decoded(cls)


def _class_for_printed(cls: type[Any]) -> type[Converter]:
    if is_record(cls):
        return RecordConverter
    has_form = library_shape(cls) is not None or any(each in FORMS for each in cls.__mro__)
    if has_form or Protocol in cls.__bases__ or cls.__module__.partition(".")[0] in SENDABLE_PACKAGES:
        return SingleConverter
    return RecordConverter  # a base, of which a value may name a subclass


def _class_for_decoded(cls: type[Any]) -> type[Converter]:
    if cls.__module__ == "enum":  # a base, whose members are those of any enum
        return Converter
    if cls in MESSAGE_TYPES:
        shape = MESSAGE_TYPES[cls].shape
        if shape is None or isinstance(shape, LibraryShape):
            return SingleConverter
        return RecordConverter
    is_stand_in = hasattr(cls, "__get_pydantic_core_schema__")  # such as EmailStr, whose values are str
    if is_stand_in and cls.__module__ in STAND_IN_MODULES and not hasattr(cls, "__class_getitem__"):
        return StandInConverter
    if is_stand_in or Protocol in cls.__bases__:
        return Converter
    if cls in STR_TYPES:  # its values arrive as str
        return Converter
    if cls in TO_PAYLOAD or cls.__module__.partition(".")[0] in SENDABLE_PACKAGES:
        return SingleConverter
    return RecordConverter


def check_message_type(hint: Hint, rules: Rules) -> None:
    """Raise ConfigError if no message could fit the annotation."""
    problem = f"a type is a class or an annotation, such as Reading or list[Reading], not {hint.annotation!r:.100}"
    if isinstance(hint.annotation, str) and not hint.scope:
        raise ConfigError(problem)
    cls, arguments = hint.split()
    if cls is Union:
        for member in arguments:
            check_message_type(member, rules)
    elif not isinstance(cls, type):
        if cls is not Literal:
            raise ConfigError(problem)
    elif _converter_class(cls, rules) is RecordConverter and not _can_arrive(cls):
        raise ConfigError(f"values of {cls.__qualname__} cannot be sent: make it a @dataclass, or {hook_advice(cls)}")


def _can_arrive(cls: type[Any]) -> bool:
    return can_register(cls) or cls in MESSAGE_TYPES or any(map(_can_arrive, type.__subclasses__(cls)))
