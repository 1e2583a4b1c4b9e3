"""Fingerprints of calls: they tell the repetition of a call from another call with the same idempotency key.

The arguments of a call are not stored. Its reply is stored with two hashes of them, and a later call is the same call
if either hash matches:

- The *checksum* covers the arguments as the caller wrote them. It recognizes a literal repetition, even if a deploy has
  changed the method's parameters or their defaults. It is 0 for arguments that release 0.4.0 cannot encode.
- The *fingerprint* covers their *normal form*, which is the same for equal calls. Releases before 0.10 store none, and
  their checksum alone cannot show that two calls differ.

A pydantic model may have *generated* fields, which the caller has not set and a factory has filled, such as a time.
These differ in each retry, so such a call is stored with the *checksum as given*, which leaves them out, in place of
the checksum. Its fingerprint still covers them.

The normal form is a stored format, with these rules:

- A required parameter counts by its position, and any other by its name, however the caller has passed it.
- A parameter or a field that has its default is left out, so a deploy may add one.
- Numbers count by their value, aware times by their instant, and mappings and sets without their order.
- A list equals a tuple. An instance of a dataclass or a similar class counts by the name of its class, without the
  module, and by the fields that ``==`` compares.
- Values that cannot be encoded are all equal. They occur only as defaults and as the extra state of an object, because
  a call with such an argument is refused.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextvars import Context, ContextVar
from dataclasses import MISSING
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import lru_cache, partial
from math import isfinite
from sys import modules
from typing import Any, NamedTuple
from zlib import crc32

from zmqcluster.core import encode
from zmqcluster.errors import EncodeError
from zmqcluster.native.annotations import signature
from zmqcluster.native.message_types import MESSAGE_TYPES
from zmqcluster.native.newer_types import fingerprinting, without_field_classes
from zmqcluster.native.shapes.library_shape import CustomShape, library_shape
from zmqcluster.native.shapes.model_shape import generated_fields, is_model
from zmqcluster.native.shapes.record_shapes import has_fields, record_fields
from zmqcluster.native.shapes.shape import Shape

PLAIN = frozenset((type(None), int, str, bytes))  # their values are their own normal forms
CACHED_MAX = 1_024  # methods, and classes
EXPONENT_MAX = 400  # of a Decimal that is turned into a ratio. That of any float is smaller
DIGITS_MAX = 4_300  # likewise, because the time grows with their square. It is Python's limit for the text of an int
EMPTY_FACTORIES = (list, dict, set, frozenset, tuple)  # other factories may return another default each time
NO_DEFAULT = object()
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
LEFT_OUT: ContextVar[set[str]] = ContextVar("left_out")  # within ``checksum_as_given``: the generated fields so far

# Any other normal form is a tuple that begins with one of these.
SEQUENCE, MAPPING, SET, RATIO, NUMBER, INSTANT, TIME, RECORD, ENCODED, UNKNOWN = range(10)

Normalize = Callable[[Any], object]


def hashes_of(cls: Any, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> tuple[int, int]:
    """Return the checksum and the fingerprint of a call of a typed method. The fingerprint has 31 bits; 0 is none.

    Raises:
        FrameTooLarge: the arguments, or their normal form, exceed the size limit of a message.
    """
    parameters = _parameters_of(cls, method)
    try:
        if keywords or len(arguments) > len(parameters.required) or not PLAIN.issuperset(map(type, arguments)):
            return checksum_of(arguments, keywords), _fingerprint(crc32(parameters.normal_call(arguments, keywords)))
        checksum = crc32(encode((arguments, [])))  # as most calls are, it is in its normal form
    except (EncodeError, RecursionError):
        return 0, 0
    return checksum, _fingerprint(checksum)


def checksum_of(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> int:
    try:
        return crc32(without_field_classes(encode, (arguments, sorted(keywords.items()))))
    except EncodeError:
        return 0


def checksum_as_given(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> int:
    """Return the checksum without generated fields, or 0 if there are none. The call must have a fingerprint.

    Like the plain checksum, it does not depend on the parameters of the method.
    """
    values = (*arguments, *(keywords[name] for name in sorted(keywords)))
    if "pydantic.main" not in modules or PLAIN.issuperset(map(type, values)):
        return 0
    left_out: set[str] = set()
    with LEFT_OUT.set(left_out):
        normal = _normal_values(values)
    return crc32(encode((normal, sorted(keywords)))) if left_out else 0


def _fingerprint(crc: int) -> int:
    return crc >> 1 or 1


# --- calls


class Parameters(NamedTuple):
    """Those of a method, without ``self``."""

    required: tuple[str, ...]  # that can be passed by position
    optional: tuple[str, ...]  # likewise
    defaults: dict[str, object]  # in their normal form

    def normal_call(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> bytes:
        positional = _normal_values(arguments)
        start = len(self.required)
        if not keywords and len(positional) <= start:
            return encode((tuple(positional), []))
        named = dict(zip(keywords, _normal_values(keywords.values()), strict=True))
        positional += [named.pop(name) for name in self.required[len(positional) :] if name in named]
        named.update(zip(self.optional, positional[start:], strict=False))
        del positional[start : start + len(self.optional)]
        others = [(name, named[name]) for name in sorted(named) if named[name] != self.defaults.get(name, NO_DEFAULT)]
        return encode((tuple(positional), others))


@lru_cache(CACHED_MAX)
def _parameters_of(cls: type[Any], method: str) -> Parameters:
    parameters = [*signature(getattr(cls, method).function).parameters.values()][1:]
    positional = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
    return Parameters(
        required=tuple(each.name for each in positional if each.default is each.empty),
        optional=tuple(each.name for each in positional if each.default is not each.empty),
        defaults={each.name: _normal(each.default) for each in parameters if each.default is not each.empty},
    )


# --- values


def _normal(value: Any) -> object:
    cls: Any = type(value)
    return value if cls in PLAIN else _normalizer(cls)(value)


def _normal_values(values: Collection[Any]) -> list[object]:
    return [each if type(each) in PLAIN else _normalizer(type(each))(each) for each in values]  # type: ignore[arg-type]


@lru_cache(CACHED_MAX)
def _normalizer(cls: type[Any]) -> Normalize:
    """Return the function that gives the values of a class their normal form."""
    registered = MESSAGE_TYPES.get(cls)
    # The tag keeps the former name of a renamed class.
    name = (cls.__name__ if registered is None else registered.tag).partition("[")[0]
    name = name.rpartition(":")[2].rpartition(".")[2]
    if registered is not None and isinstance(registered.shape, CustomShape):
        return partial(_normal_parts, name, registered.shape)
    if issubclass(cls, Enum) and not issubclass(cls, int | str | float):
        return lambda member: (RECORD, name, member.name)
    if (defaults := _field_defaults(cls)) is not None:
        return partial(_normal_model if is_model(cls) else _normal_record, name, defaults)
    for bases, normalize in NORMALIZERS:
        if issubclass(cls, bases):
            return normalize
    if any(base.__module__ == "numpy" and base.__name__ == "generic" for base in cls.__mro__):
        return _normal_numpy_scalar
    shape = library_shape(cls)
    return _normal_encoding if shape is None else partial(_normal_parts, name, shape)


def _field_defaults(cls: Any) -> dict[str, object] | None:
    """Return the compared fields of a class by name, each with its default in normal form; None if it has no fields."""
    fields: dict[str, tuple[object, object]]
    if has_fields(cls):
        fields = {each.name: (each.default, each.default_factory) for each in record_fields(cls) if each.compare}
    elif is_model(cls):
        fields = {
            name: (MISSING if each.is_required() or each.default_factory else each.default, each.default_factory)
            for name, each in cls.model_fields.items()
        }
    elif tuple in cls.__mro__ and hasattr(cls, "_field_defaults"):
        fields = {name: (cls._field_defaults.get(name, MISSING), None) for name in cls._fields}
    else:
        return None
    return {name: _normal_default(*fields[name]) for name in sorted(fields)}


def _normal_default(default: object, factory: Any) -> object:
    if factory in EMPTY_FACTORIES:
        return _normal(factory())
    return NO_DEFAULT if default is MISSING else Context().run(_normal, default)  # it is cached, so without LEFT_OUT


def _normal_record(name: str, defaults: dict[str, object], value: Any) -> tuple[object, ...]:
    parts: list[object] = [RECORD, name]
    for field, default in defaults.items():
        part = getattr(value, field, None)
        if type(part) not in PLAIN:
            part = _normalizer(type(part))(part)  # type: ignore[arg-type]
        if part != default:
            parts += field, part
    return tuple(parts)


def _normal_model(name: str, defaults: dict[str, object], value: Any) -> object:
    if (left_out := LEFT_OUT.get(None)) is not None:
        generated = generated_fields(value)
        left_out |= generated
        given = value.model_fields_set  # these count even if they equal a default, which a deploy may change
        defaults = {each: NO_DEFAULT if each in given else defaults[each] for each in defaults if each not in generated}
    record = _normal_record(name, defaults, value)
    return (*record, _normal_mapping(value.model_extra)) if value.model_extra else record


def _normal_parts(name: str, shape: Shape, value: Any) -> object:
    return (RECORD, name, *_normal_values(fingerprinting(shape.values, value)))


def _normal_mapping(value: Mapping[Any, Any]) -> object:
    """The encoder sorts a set. The bytes keep nested mappings below its limit of depth."""
    return MAPPING, encode(frozenset(zip(_normal_values(value), _normal_values(value.values()), strict=True)))


def _normal_ratio(value: Any) -> object:
    numerator, denominator = value.as_integer_ratio()
    return numerator if denominator == 1 else (RATIO, numerator, denominator)


def _normal_float(value: float) -> object:
    return _normal_ratio(value) if isfinite(value) else (NUMBER, str(float(value)))


def _normal_decimal(value: Decimal) -> object:
    if not value.is_finite():
        return NUMBER, "nan" if value.is_nan() else str(float(value))
    if not value:
        return 0
    sign, all_digits, _ = value.as_tuple()
    digits = bytes(all_digits).rstrip(b"\0")
    if abs(value.adjusted()) > EXPONENT_MAX or len(digits) > DIGITS_MAX:
        return NUMBER, sign, digits, value.adjusted()
    if len(all_digits) > DIGITS_MAX:
        value = Decimal((sign, tuple(digits), value.adjusted() + 1 - len(digits)))
    return _normal_ratio(value)


def _normal_complex(value: complex) -> object:
    real = _normal_float(value.real)
    return (NUMBER, real, _normal_float(value.imag)) if value.imag else real


def _normal_datetime(value: datetime) -> object:
    """A Timestamp of pandas is a datetime with nanoseconds. Its NaT is unequal to itself, and is sent as None."""
    if value != value:
        return None
    is_aware = value.utcoffset() is not None
    since = datetime.__sub__(value, EPOCH if is_aware else EPOCH.replace(tzinfo=None))
    return INSTANT, is_aware, _normal_duration(since), getattr(value, "nanosecond", 0)


def _normal_time(value: time) -> object:
    local = timedelta(hours=value.hour, minutes=value.minute, seconds=value.second, microseconds=value.microsecond)
    offset = value.utcoffset()
    return TIME, offset is not None, local - (offset or timedelta())


def _normal_duration(value: timedelta) -> object:
    return TIME, value.days, value.seconds, value.microseconds, getattr(value, "nanoseconds", 0)


def _normal_numpy_scalar(value: Any) -> object:
    return _normal(value.item()) if value.dtype.kind in "biuf" and value.itemsize <= 8 else _normal_encoding(value)


def _normal_encoding(value: Any) -> object:
    try:
        return ENCODED, encode(value)
    except EncodeError:
        return (UNKNOWN,)


NORMALIZERS: tuple[tuple[Any, Normalize], ...] = (
    (int, int),
    (str, str.__str__),
    ((bytes, bytearray, memoryview), bytes),
    (float, _normal_float),
    (Decimal, _normal_decimal),
    (complex, _normal_complex),
    (Fraction, _normal_ratio),
    (datetime, _normal_datetime),
    (time, _normal_time),
    (timedelta, _normal_duration),
    (Mapping, _normal_mapping),
    ((set, frozenset), lambda value: (SET, frozenset(_normal_values(value)))),
    ((list, tuple, deque), lambda value: (SEQUENCE, *_normal_values(value))),
)
