"""Converters of values without annotated parts, such as a number, a time, a path, an array or a member of an enum."""

import math
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, get_args

from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import ChoiceCheck, TypeCheck, decode
from zmqcluster.native.json_number import Number
from zmqcluster.native.message_types import MessageType
from zmqcluster.native.shapes.library_shape import SECRET, library_shape
from zmqcluster.support.constants import MASK
from zmqcluster.values.converter import BASIC, AnnotationReader, Converter, Making, Misfit, Plan
from zmqcluster.values.hint import Hint
from zmqcluster.values.parsers import Parser, pydantic_parser
from zmqcluster.values.plain import CLASS, SentMember, class_name, opened, plain, plain_copy
from zmqcluster.values.rules import SHELL
from zmqcluster.values.text_forms import FORMS, from_text

BYTES = (bytes, bytearray)
NUMBERS = (int, float, Number)
PROMOTED: dict[type, tuple[type, ...]] = {float: (int,), complex: (int, float)}  # as type checkers do


def single(value: Any) -> Any:
    """As ``plain``, but a number keeps its digits, and the name of a member does not pass for a text."""
    outer = opened(value)
    if type(outer) is SentMember:
        try:
            return decode(value.content)
        except DecodeError:
            if outer.value is not None:
                return outer.value
            raise Misfit(
                f" is {outer.name!r:.80} of the enum {outer.tag!r:.100}, whose value this program does not know: "
                "send the member's value, or annotate it with the enum"
            ) from None
    if type(outer) is Number or type(outer) in BASIC:
        return outer
    return plain(value)


def _item_of(value: Any) -> Any:
    """Return a scalar of numpy as one of Python, and any other value as it is."""
    if type(value).__module__ == "numpy" and value.shape == ():
        return value.item()
    return value


def _value_of_member(value: Any) -> Any:
    """Return the value that a member equals, as a program without its enum gets it; any other value as it is."""
    if not isinstance(value, Enum):
        return value
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int(value)
    return float(value) if isinstance(value, float) else value


def _duration(seconds: float) -> timedelta:
    if type(seconds) is Number and 1 < abs(seconds) < math.inf:  # a float may lack its microseconds
        return timedelta(microseconds=round(Decimal(seconds.text) * 10**6))
    return timedelta(seconds=seconds)


def _type_of_secret(cls: type[Any]) -> Hint:
    """Return the argument of its generic base, such as ``bytes`` for ``SecretBytes``."""
    arguments = (each for base in getattr(cls, "__orig_bases__", ()) for each in get_args(base))
    return Hint(next(arguments, Any))


class UndefinedConverter(Converter):
    """A name that is not defined at run time. Any value may fit it."""

    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        self._remark = reader.remark
        if not self.rules.is_printed:
            self.exact = BASIC

    def convert(self, value: Any) -> Any:
        self._remark(value, self.cls.__name__)
        return super().convert(value)


class StandInConverter(Converter):
    """A class of pydantic that stands for a constrained value of another class, such as ``AwareDatetime``."""

    @cached_property
    def _parser(self) -> Parser | None:
        return pydantic_parser(self.cls)

    def convert(self, value: Any) -> Any:
        value = plain_copy(single(value))
        if self._parser is None:
            return value
        return self.made(self._parser.parse, value)


class PandasConverter(Converter):
    """A scalar of pandas, which was sent as a datetime, a timedelta or None."""

    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        sent_classes = {"Timestamp": datetime, "Timedelta": timedelta}
        self._sent = reader.converter(Hint(sent_classes.get(self.cls.__name__, type(None))))

    def convert(self, value: Any) -> Any:
        if isinstance(value, self.cls):
            return value
        pandas = sys.modules["pandas"]
        if opened(value) is None:
            return pandas.NA if self.cls is type(pandas.NA) else pandas.NaT
        return self.made(self.cls, self._sent.convert(value))


class SingleConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        self.exact = frozenset((self.cls, *PROMOTED.get(self.cls, ())))
        if self.cls is float and self.rules.takes_subclasses:
            self.exact |= {bool}
        self._is_of_pydantic = self.cls.__module__.startswith("pydantic")
        self._base = next((each for each in self.cls.__mro__ if each in FORMS), None)  # it has a form as text
        self._secret: Converter | None = None  # of the value within a secret
        if getattr(library_shape(self.cls), "names", None) == (SECRET,):
            self._secret = reader.converter(arguments[0] if arguments else _type_of_secret(self.cls))

    def convert(self, value: Any) -> Any:
        cls = self.cls
        value = single(value)
        if type(value) is Number and float in self.exact:
            return float(value)
        if type(value) in self.exact or self._is_instance(value):
            return super().convert(value)
        value = _value_of_member(value)
        if type(item := _item_of(value)) in self.exact:
            return item
        if cls.__module__ == "numpy" and type(value) in (list, bool, *NUMBERS):
            return self._of_numpy(plain_copy(value))
        if self._is_of_pydantic or library_shape(cls) is not None:
            return self._of_library(value)
        if self._base is None:
            raise self.wrong(value, "null" if cls is type(None) else f"a {cls.__name__}, which has no form in JSON")
        return self._of_form(value, self._base)

    def _is_instance(self, value: Any) -> bool:
        if self._base is not None and not self.rules.takes_subclasses:
            return False
        try:
            return isinstance(value, self.cls)
        except TypeError:  # a protocol that cannot be checked
            return True

    def _of_form(self, value: Any, base: type[Any]) -> Any:
        if type(value) is base:
            return value
        if base is float and type(value) in NUMBERS:
            return plain_copy(value)
        if base is bytes and type(value) is bytearray:
            return bytes(value)
        with suppress(ValueError, OverflowError):
            if base is Decimal and type(value) in NUMBERS:
                return from_text(Decimal, value.text if type(value) is Number else repr(value))
            if base is timedelta and type(value) in NUMBERS and self.rules.takes_seconds:
                return _duration(value)
            if type(value) is str and base is bytes:
                return self.rules.bytes_from_text(value)
            if type(value) is str and (base not in BASIC or self.rules.parses_numbers):
                return from_text(base, value)
        if type(value) is str and base not in BASIC:  # a programmer needs the example too
            raise Misfit(SHELL.wording(base.__name__, FORMS[base].example, value))
        raise self.wrong(value, FORMS[base].example)

    def _of_numpy(self, value: Any) -> Any:
        numpy = sys.modules["numpy"]
        with suppress(ValueError, TypeError, OverflowError):  # such as for rows of different lengths
            array = numpy.array(value)[()]
            if isinstance(array, self.cls) and not array.dtype.hasobject:
                if type(array) is numpy.ndarray:
                    array.setflags(write=self.rules.has_writable_arrays)
                return array
            is_number = type(value) is int or (type(value) is float and issubclass(self.cls, numpy.inexact))
            if is_number and issubclass(self.cls, numpy.number):
                return self.cls(value)
        raise self.wrong(value, f"a {self.cls.__name__}")

    def _of_library(self, value: Any) -> Any:
        """Return a value such as a path or a URL, from its printed parts or from what its class is called with."""
        cls = self.cls
        shape = library_shape(cls)
        if self.names_class(value) and shape is not None and value.keys() == {CLASS, *shape.names}:
            parts = plain_copy(value)
            if cls is bytearray:
                parts["bytes"] = self._of_form(value["bytes"], bytes)
            return self.made(shape.assemble, parts, {}, False)
        if self._secret is not None and self._is_sent_secret(value):
            with suppress(Misfit):  # its text may show the value
                return self.made(cls, self._secret.convert(value[SECRET]))
            raise Misfit(f".{SECRET} does not fit {cls.__name__}")
        if self._is_of_pydantic and (self.rules.is_printed or type(value) in (*BASIC, Number)):
            self._refuse_mask(value)
            return self.made(lambda: self._adapter.validate_python(plain_copy(value)))
        if cls is bytearray:
            return bytearray(self._of_either_text(value))
        if type(value) is not str:
            raise self.wrong(value, "a text")
        return self.made(cls, value)

    def _of_either_text(self, value: Any) -> Any:
        """A bytearray takes the texts of the shell on a Bus too."""
        found = set()
        if type(value) is str:
            for rules in (self.rules, SHELL):
                with suppress(ValueError):
                    found.add(rules.bytes_from_text(value))
        if len(found) > 1:
            raise Misfit(" is ambiguous: its text is both hex and Base64. Send bytes")
        return found.pop() if found else self._of_form(value, bytes)

    def _is_sent_secret(self, outer: Any) -> bool:
        """Whether an opened value is the plain form of a secret."""
        return self._secret is not None and type(outer) is dict and list(map(opened, outer)) == [SECRET]

    @cached_property
    def _adapter(self) -> Any:
        return sys.modules["pydantic"].TypeAdapter(self.cls)

    def _refuse_mask(self, value: Any) -> None:
        if self._is_of_pydantic and type(value) is str and value == MASK:
            raise Misfit(f" takes the secret itself, not {MASK}")

    def is_planned(self, outer: Any, plan: Plan) -> bool:
        self._refuse_mask(outer)
        if self.cls in BYTES and type(outer) is str:
            return plan.decodes_bytes or (plan.converts and self.cls is bytearray)  # pydantic has no text for that
        if self._is_sent_secret(outer):
            return True
        return plan.converts or (self.cls in (Decimal, timedelta) and type(outer) is Number)


class LiteralConverter(Converter):
    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        self._choices = [(each.annotation, reader.converter(Hint(type(each.annotation)))) for each in arguments]

    def convert(self, value: Any) -> Any:
        outer = opened(value)
        for choice, _ in self._choices:
            if type(choice) is type(outer) and choice == outer:
                return outer
        for choice, converter in self._choices:
            with suppress(Misfit):
                found = converter.convert(value)
                if found == choice:
                    return found
        single(value)  # raises for a member whose value is not known
        choices = ", ".join(repr(choice) for choice, _ in self._choices)
        raise self.wrong(outer, f"one of {choices:.300}", f"one of [{choices}]")

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        return ChoiceCheck(choice for choice, _ in self._choices), ()

    def is_planned(self, outer: Any, plan: Plan) -> bool:
        return any(converter.is_planned(outer, plan) for _, converter in self._choices)


class EnumConverter(Converter):
    """A name comes before a value, because members are sent and printed by name."""

    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        self.exact = frozenset((self.cls,))
        self._reader = reader

    def convert(self, value: Any) -> Any:
        cls = self.cls
        value = opened(value)
        if isinstance(value, cls):
            return value
        if type(value) is SentMember and class_name(value.tag) in (None, cls.__name__):
            value = value.name
        if type(value) not in (*BASIC, Number) and not self.rules.is_printed:
            raise self.wrong(value, f"a {cls.__name__}")
        if type(value) is str and value in cls.__members__:
            if self._reader.making is Making.WITHOUT_MSGSPEC:
                self._refuse_ambiguous(value)
            return cls.__members__[value]
        if type(value) in (str, int) and (flags := MessageType("", cls, None).flags_of(str(value))) is not None:
            return flags
        with suppress(Misfit):
            written = self._values.convert(value)
            return self.made(cls, written)
        raise Misfit(SHELL.wording(cls.__name__, f"one of {', '.join(cls.__members__):.300}", value))

    def _refuse_ambiguous(self, text: str) -> None:
        """The gateway sends the name of a member, but a parser expects its value."""
        named = self.cls.__members__.get(text)
        if named is None or self.rules.names_members_first:
            return
        for member in self.cls:
            if member is not named and type(member.value) is str and member.value == text:
                raise Misfit(
                    f" is ambiguous: {text!r} is a name in {self.cls.__name__}, and the value of {member.name}"
                )

    @cached_property
    def _values(self) -> Converter:
        values = LiteralConverter(self.cls, SHELL)
        values.read([Hint(member.value) for member in self.cls], self._reader.fresh(SHELL, self._reader.making))
        return values

    def is_planned(self, outer: Any, plan: Plan) -> bool:
        if type(outer) is not str:
            return plan.converts
        if self.rules.names_members_first:
            return True
        self._refuse_ambiguous(outer)
        if any(outer == member.value for member in self.cls):  # a parser takes a value before a name
            return plan.converts and outer not in self.cls.__members__
        return plan.names_members
