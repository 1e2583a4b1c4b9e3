"""Converter: checks values against one annotation, and converts those that have another form.

A converter takes a decoded value, an ``Encoded`` or the JSON of the shell, and has two operations:

- ``convert`` returns the value with the annotated type. A decoded value that fits is returned as the same object.
- ``prepare`` returns the input for the parser of a class around the value. It leaves the checks to that parser.
"""

import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum
from typing import Any, NamedTuple, Protocol

from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import TypeCheck, decode
from zmqcluster.native.shapes.library_shape import COLLECTIONS
from zmqcluster.native.shapes.shape import FieldError
from zmqcluster.values.hint import Hint
from zmqcluster.values.plain import CLASS, SentMember, SentObject, opened_collection, plain, plain_copy
from zmqcluster.values.rules import Rules

BASIC: frozenset[type] = frozenset((type(None), bool, int, float, str, bytes))


class Misfit(Exception):
    """A value does not fit. The text follows the name of the value, as in ``.lines[0] must be int, not str``."""


class Plan(NamedTuple):
    """What ``prepare`` changes in a plain value, besides the names of fields, which become their aliases."""

    knows: Callable[[type], bool]  # whether the parser can make a record of this class
    names_members: bool
    converts: bool  # all that a converter can
    decodes_bytes: bool = True
    is_guarded: bool = False  # the program's own code gets the value before it is checked
    keeps_objects: bool = False  # that do not fit: pydantic alone decides what a model takes
    is_in_union: bool = False  # the parser may choose another member
    # Only for msgspec, which skips the code of other libraries: what that code has made, by converter and value.
    made_by_others: dict[tuple[int, int], Any] | None = None

    def guarded(self) -> Plan:
        """Return the plan below such code, which may give 1999 another meaning than ``Decimal(1999)``."""
        return self._replace(converts=False, is_guarded=True, made_by_others=None)


class Making(Enum):
    """How a tree of converters makes records. A second attempt has its own tree, or each level would repeat it."""

    BY_PARSERS = 1
    WITHOUT_MSGSPEC = 2
    NEVER = 3  # it only checks objects


class AnnotationReader(Protocol):
    """What a converter needs of reader.py."""

    remark: Callable[[Any, str], object]
    making: Making

    def converter(self, hint: Hint) -> Converter: ...
    def field_converter(self, hint: Hint, *, of_object: bool) -> Converter: ...
    def fresh(self, rules: Rules, making: Making) -> AnnotationReader: ...


def refused(cls: Any, error: Exception, rules: Rules) -> Misfit:
    """Return the Misfit for an error of the code that makes a ``cls``."""
    text = _text_of(error)
    if rules.is_printed:
        return Misfit(f": {type(error).__name__}: {text}")
    if isinstance(error, FieldError):
        return Misfit(f": {error}")
    return Misfit(f" is refused by {getattr(cls, '__name__', cls)}: {type(error).__name__}: {text!r:.500}")


def _text_of(error: Any) -> str:
    """The text of pydantic's own error shows the input, which may hold a secret."""
    core: Any = sys.modules.get("pydantic_core")
    if core is None or not isinstance(error, core.ValidationError):
        return str(error)
    problems = [(".".join(map(str, each["loc"])), each["msg"]) for each in error.errors()]
    return "; ".join(f"{place}: {problem}" if place else problem for place, problem in problems)


class Converter:
    """Base of converters, and that of ``Any``."""

    exact: frozenset[type] = frozenset()  # all values of these types fit

    def __init__(self, cls: Any, rules: Rules) -> None:
        self.cls = cls
        self.rules = rules
        if type(self) is Converter:
            self.exact = BASIC

    def read(self, arguments: list[Hint], reader: AnnotationReader) -> None:
        """Make the converters of the parts. They may refer to this one."""

    def convert(self, value: Any) -> Any:
        """Raises Misfit, or DecodeError for an Encoded."""
        if self.rules.is_printed:
            return plain_copy(value)
        return plain(value)

    def type_check(self, made: dict[Converter, TypeCheck]) -> TypeCheck:
        """Return the compiled check that accepts decoded values which ``convert`` would return unchanged."""
        if self not in made:
            made[self], parts = self.new_check()
            made[self].parts = tuple(part.type_check(made) for part in parts)
        return made[self]

    def new_check(self) -> tuple[TypeCheck, Iterable[Converter]]:
        """Return a check without its parts, and the converters of those: see native/encoding/type_checks.pxi."""
        return TypeCheck(None if type(self) is Converter else self.exact), ()

    def prepare(self, value: Any, plan: Plan) -> Any:
        """Return a copy, because a parser may change its input. Raises Misfit only for what a parser cannot see."""
        outer = opened_collection(value)
        if type(outer) in (SentObject, SentMember):
            return self._prepare_object(value, outer, plan)
        if self.names_class(outer):
            return self.convert(value)
        is_opaque = plan.converts and self.cls in COLLECTIONS  # msgspec does not look into a deque
        if self.has_parts(outer) and not is_opaque:
            return self.prepare_parts(outer, plan)
        if self.is_planned(outer, plan):
            with suppress(Misfit):
                return self.convert(value)
        return plain_copy(value)

    def _prepare_object(self, value: Any, outer: SentObject | SentMember, plan: Plan) -> Any:
        try:
            return self.convert(value)
        except Misfit:
            if plan.is_guarded and type(outer) is SentObject:
                return plain(value)
            with suppress(DecodeError, Misfit):  # a parser may take an object of another class that this program has
                found = decode(value.content)
                return found if plan.keeps_objects else self.prepare(found, plan)
            raise

    def convert_once(self, value: Any, made: dict[tuple[int, int], Any]) -> Any:
        """``convert`` for both attempts of a parser. Else each level of a value would double the work."""
        if type(value) in BASIC:  # one object may stand in many places
            return self.convert(value)
        key = (id(self), id(value))
        if key not in made:
            made[key] = (value, self.convert(value))  # the value keeps its id in use
        return made[key][1]

    def names_class(self, outer: Any) -> bool:
        """Whether an opened value is an object as the commands print it."""
        return self.rules.is_printed and type(outer) is dict and CLASS in outer

    def has_parts(self, outer: Any) -> bool:
        """Whether an opened value has the structure of the annotation."""
        return False

    def prepare_parts(self, outer: Any, plan: Plan) -> Any:
        raise NotImplementedError

    def is_planned(self, outer: Any, plan: Plan) -> bool:
        """Whether ``prepare`` converts an opened value without such parts."""
        return plan.converts

    def part(self, value: Any, step: str, name: object, plan: Plan | None = None) -> Any:
        """Convert a part of another value, or prepare it by ``plan``. ``step`` is the format of its place."""
        if type(value) in self.exact:
            return value
        try:
            if plan is None:
                return self.convert(value)
            return self.prepare(value, plan)
        except Misfit as misfit:
            raise Misfit(f"{step.format(name)}{misfit}") from None

    def distance(self, outer: Any) -> int | None:
        """Return how badly an opened value matches, for the choice in a union; None if it is not meant."""
        return 0

    def wrong(self, value: Any, example: str, name: str | None = None) -> Misfit:
        """Return the Misfit for a value of the wrong kind. ``example`` tells a person what to type instead."""
        return Misfit(self.rules.wording(name or self.cls.__name__, example, value))

    def made(self, make: Callable[..., Any], *arguments: Any) -> Any:
        """Return the result of a class's own code, which may refuse its arguments with any exception."""
        try:
            return make(*arguments)
        except Exception as error:
            raise refused(self.cls, error, self.rules) from None
